//! Restarts nodes with other addresses, and waits for what `kubectl etcd status` says of that.

use etcd_operator_bed::Bed;
use etcd_operator_bed::layout::Node;

use super::backups::has_recorded;
use super::kubeadm::LIMIT;
use super::objects::{NAMESPACE, kubectl};
use super::{Fixture, text_of};

impl Fixture {
    /// Restarts all nodes, `old` with another address, and waits for the API. Kubernetes is
    /// configured for that address, and etcd is not.
    pub fn restart_with_another_address(&mut self, old: &Node) -> Node {
        let mut others = self.bed.options().all();
        self.bed.power_cut(&others).unwrap();
        others.retain(|other| other != old);
        self.bed.replace_address(old, &old.readdressed()).unwrap();
        let moved = self.bed.readdress(old).unwrap();
        self.reload_addresses();
        self.bed.renew_api_certificates(&moved).unwrap();
        self.bed.start(&others).unwrap();
        self.bed.wait_api().unwrap();
        moved
    }

    /// Makes the fixture use the nodes' current addresses.
    pub fn reload_addresses(&mut self) {
        *self.bed = Bed::open(self.bed.layout.clone()).unwrap();
    }

    /// Waits until `kubectl etcd status` exits with this code and prints these phrases.
    pub fn until_status(&self, code: i32, phrases: &[&str]) {
        let mut text = String::new();
        self.until(&format!("the status exits with {code} and says {phrases:?}"), LIMIT, || {
            let output = self.operator_command(&["ctl", "status"]).output().unwrap();
            text = text_of(&output);
            output.status.code() == Some(code) && phrases.iter().all(|phrase| text.contains(phrase))
        });
        println!("--- kubectl etcd status\n{text}");
    }

    /// Creates a ConfigMap, and waits until the default backup on a node has it. This needs no
    /// connection to etcd.
    pub fn until_backup_goes_on(&self, node: &Node, marker: &str) {
        let output = "--output=jsonpath={.metadata.resourceVersion}";
        let revision = kubectl(self, &["create", "configmap", marker, "-n", NAMESPACE, output]);
        let revision = revision.trim().parse().unwrap();
        self.until(&format!("the backup has {marker}"), LIMIT, || {
            has_recorded(self, node, revision)
        });
    }

    /// Waits until a node's member serves clients at the node's address, and is listed there.
    pub fn until_listed_at(&self, node: &Node) {
        self.until(&format!("etcd lists a member at {}", node.ip()), LIMIT, || {
            let list = self.bed.etcdctl(&node.url(2379), &["member", "list"]);
            list.is_ok_and(|list| list.contains(&node.url(2380)))
        });
    }
}
