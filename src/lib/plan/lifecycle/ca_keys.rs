//! Which node gets the key of which CA, and from where.
//!
//! Each control-plane node has the keys, so that a controller can sign there without a write to the
//! API. A worker has none, even if it runs a member.

use std::collections::BTreeSet;

/// The nodes of a cluster, and its CAs by their IDs.
#[derive(Clone, Debug, Default)]
pub struct Cluster<'a> {
    /// The CAs in the Secret. The first one signs.
    pub trusted: Vec<&'a str>,
    /// The CA whose key this controller has.
    pub loaded: Option<&'a str>,
    /// The ID of the request for a new CA, if there is one.
    pub request: Option<&'a str>,
    /// The CA that the status has announced for that request.
    pub announced: Option<&'a str>,
    /// The nodes whose agents report their keys.
    pub nodes: Vec<Node<'a>>,
}

/// One node.
#[derive(Clone, Debug, Default)]
pub struct Node<'a> {
    /// Its name.
    pub name: &'a str,
    /// Whether the Node has the control-plane label, which a kubelet cannot give itself.
    pub is_control_plane: bool,
    /// Whether the Node is not known to be down.
    pub is_present: bool,
    /// The CAs whose keys it has.
    pub held: Vec<&'a str>,
    /// The CA that it has generated for the cluster's request.
    pub generated: Option<&'a str>,
}

/// What a control-plane node is told.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Order<'a> {
    /// The CAs whose keys it keeps.
    pub wanted: Vec<&'a str>,
    /// Those whose keys it lacks.
    pub lacks: Vec<&'a str>,
    /// The keys that it encrypts for other nodes, as pairs of the CA and the node.
    pub sends: Vec<(&'a str, &'a str)>,
    /// Whether it is the node that generates the new CA.
    pub generates: bool,
}

impl<'a> Cluster<'a> {
    /// The order for a node, unless the node must have no key.
    #[must_use]
    pub fn order(&self, name: &str) -> Option<Order<'a>> {
        let node = self.control_plane().find(|node| node.name == name)?;
        // Every node that has a key is asked for it, so no single node is needed.
        let sends = self.control_plane().flat_map(|other| {
            let can_send = |ca: &&str| node.held.contains(ca) && self.loaded != Some(*ca);
            self.lacks(other).into_iter().filter(can_send).map(|ca| (ca, other.name))
        });
        Some(Order {
            wanted: self.wanted(),
            lacks: self.lacks(node),
            sends: sends.collect(),
            generates: self.generator().is_some_and(|generator| generator.name == name),
        })
    }

    /// The new CA, once it may enter the Secret. A node that is down gets the key on its return.
    #[must_use]
    pub fn ready(&self) -> Option<&'a str> {
        let is_everywhere = |ca: &&str| {
            self.control_plane().filter(|node| node.is_present).all(|node| node.held.contains(ca))
        };
        self.announced.or(self.next().filter(is_everywhere))
    }

    fn control_plane(&self) -> impl Iterator<Item = &Node<'a>> {
        self.nodes.iter().filter(|node| node.is_control_plane)
    }

    /// A node that fails before the announcement is not waited for: another one generates a CA.
    fn generator(&self) -> Option<&Node<'a>> {
        self.request.filter(|_| self.announced.is_none())?;
        let present = self.control_plane().filter(|node| node.is_present);
        present.min_by_key(|node| (node.generated.is_none(), node.name))
    }

    fn next(&self) -> Option<&'a str> {
        self.announced.or_else(|| self.generator()?.generated)
    }

    fn wanted(&self) -> Vec<&'a str> {
        let mut seen = BTreeSet::new();
        self.trusted.iter().copied().chain(self.next()).filter(|ca| seen.insert(*ca)).collect()
    }

    fn lacks(&self, node: &Node<'a>) -> Vec<&'a str> {
        self.wanted().into_iter().filter(|ca| !node.held.contains(ca)).collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn node(name: &'static str, held: &[&'static str]) -> Node<'static> {
        let is_control_plane = name.starts_with("cp");
        Node { name, is_control_plane, is_present: true, held: held.to_vec(), generated: None }
    }

    fn cluster() -> Cluster<'static> {
        let nodes = vec![node("a-worker", &[]), node("cp1", &["old"]), node("cp2", &["old"])];
        Cluster { trusted: vec!["old"], nodes, ..Cluster::default() }
    }

    #[test]
    fn each_holder_sends_a_key_to_a_new_control_plane_node_and_none_to_a_worker() {
        let mut cluster = cluster();
        cluster.nodes.push(node("cp3", &[]));
        assert_eq!(cluster.order("a-worker"), None);
        assert_eq!(cluster.order("cp3").unwrap().lacks, ["old"]);
        for holder in ["cp1", "cp2"] {
            assert_eq!(cluster.order(holder).unwrap().sends, [("old", "cp3")]);
        }
        cluster.loaded = Some("old");
        assert_eq!(cluster.order("cp1").unwrap().sends, [], "the controller sends it itself");
    }

    #[test]
    fn a_new_ca_is_generated_once_and_announced_when_the_nodes_have_its_key() {
        let mut cluster = Cluster { request: Some("1"), ..cluster() };
        let generators = |cluster: &Cluster<'static>| {
            let generates = |name: &&str| cluster.order(name).is_some_and(|order| order.generates);
            Vec::from_iter(["a-worker", "cp1", "cp2"].into_iter().filter(generates))
        };
        cluster.nodes[0].generated = Some("of-a-worker");
        assert_eq!((generators(&cluster), cluster.ready()), (vec!["cp1"], None));

        cluster.nodes[1].is_present = false;
        assert_eq!(generators(&cluster), ["cp2"]);
        cluster.nodes[2] = Node { generated: Some("new"), ..node("cp2", &["old", "new"]) };
        cluster.nodes[1].is_present = true;
        assert_eq!((generators(&cluster), cluster.ready()), (vec!["cp2"], None));
        assert_eq!(cluster.order("cp2").unwrap().sends, [("new", "cp1")]);

        cluster.nodes[1].held.push("new");
        assert_eq!(cluster.ready(), Some("new"));
        cluster.announced = Some("new");
        cluster.nodes.pop();
        assert_eq!((generators(&cluster), cluster.ready()), (vec![], Some("new")));
        assert_eq!(cluster.order("cp1").unwrap().wanted, ["old", "new"]);
    }
}
