//! Restarts the API servers for a new CA: one at a time, and only while the others serve.
//!
//! A request names one process, so a request that comes back with a backup, or that outlives a
//! reboot, restarts nothing.

use etcd_operator_types::NodeName;

/// A node that runs an API server.
#[derive(Clone, Debug)]
pub struct ApiServer {
    /// The node's name.
    pub node: NodeName,
    /// Whether the rotation waits for its restart, and a restart would give it the new CA.
    pub is_outdated: bool,
    /// Its process. It is unknown while none runs, and while the node does not report.
    pub process: Option<Process>,
    /// The ID of the process whose restart has been requested.
    pub requested: Option<String>,
}

/// One run of an API server.
#[derive(Clone, Debug)]
pub struct Process {
    /// No other run has this ID.
    pub id: String,
    /// Whether it serves.
    pub is_ready: bool,
}

/// Whether the only API server may be restarted, which pauses the API.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Pause {
    /// The administrator has overridden `ToleranceTooLow`.
    Allowed,
    /// The default.
    Refused,
}

/// What the restarts need now.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Decision {
    /// This process is to be restarted, or its successor is not ready yet. No other node has a request.
    Restart {
        /// Its node.
        node: NodeName,
        /// Its ID.
        process: String,
    },
    /// The API servers on these nodes are not known to serve.
    WaitFor(Vec<NodeName>),
    /// The only API server needs a restart, and the administrator has not allowed the pause.
    NeedsPause,
    /// No API server is left that the operator could restart.
    Done,
}

/// Chooses the one request that may exist.
#[must_use]
pub fn decide(servers: &[ApiServer], pause: Pause) -> Decision {
    let open = servers.iter().filter_map(|server| Some((&server.node, server.open_request()?)));
    if let Some((node, process)) = open.min() {
        return Decision::Restart { node: node.clone(), process: process.clone() };
    }
    let outdated = servers.iter().filter(|server| server.is_outdated);
    // The restart of one that does not serve costs nothing, and the others would wait for it.
    let Some(next) = outdated.min_by_key(|server| (server.is_ready(), &server.node)) else {
        return Decision::Done;
    };
    let unready = servers.iter().filter(|other| other.node != next.node && !other.is_ready());
    let unready = Vec::from_iter(unready.map(|other| other.node.clone()));
    match &next.process {
        _ if !unready.is_empty() => Decision::WaitFor(unready),
        None => Decision::WaitFor(vec![next.node.clone()]),
        Some(_) if servers.len() == 1 && pause == Pause::Refused => Decision::NeedsPause,
        Some(process) => Decision::Restart { node: next.node.clone(), process: process.id.clone() },
    }
}

impl ApiServer {
    fn is_ready(&self) -> bool {
        self.process.as_ref().is_some_and(|process| process.is_ready)
    }

    /// A request stays until the node has an API server that is ready and needs no restart, or is
    /// another process. Its agent may act on it late, so no second request may be made meanwhile.
    fn open_request(&self) -> Option<&String> {
        let requested = self.requested.as_ref()?;
        let is_same = self.process.as_ref().is_some_and(|process| process.id == *requested);
        (!self.is_ready() || is_same && self.is_outdated).then_some(requested)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Each word is one node: `o` is outdated, `r` ready, `?` without a process, `!` has a request for its
    /// process, and `~` has one for an earlier process.
    fn decision(nodes: &str, pause: Pause) -> Decision {
        let server = |(flags, number): (&str, u8)| ApiServer {
            node: name(number),
            is_outdated: flags.contains('o'),
            process: (!flags.contains('?'))
                .then(|| Process { id: "now".into(), is_ready: flags.contains('r') }),
            requested: [('!', "now"), ('~', "earlier")]
                .into_iter()
                .find_map(|(flag, id)| flags.contains(flag).then(|| id.to_owned())),
        };
        let mut servers = Vec::from_iter(nodes.split(' ').zip(1..).map(server));
        servers.reverse();
        decide(&servers, pause)
    }

    fn name(number: u8) -> NodeName {
        format!("cp{number}").as_str().into()
    }

    fn restart(number: u8, process: &str) -> Decision {
        Decision::Restart { node: name(number), process: process.into() }
    }

    #[test]
    fn one_api_server_restarts_at_a_time_and_only_while_the_others_serve() {
        let wait_for = |number| Decision::WaitFor(vec![name(number)]);
        for (what, nodes, expected) in [
            ("the first by name", "or or or", restart(1, "now")),
            ("it has not stopped yet", "or! or or", restart(1, "now")),
            ("it has stopped", "?~ or or", restart(1, "earlier")),
            ("its successor starts", "~ or or", restart(1, "earlier")),
            ("its successor is ready", "r~ or or", restart(2, "now")),
            ("the last one starts", "r r ~", restart(3, "earlier")),
            ("all are ready", "r r r~", Decision::Done),
            ("another one is not ready", "or - or", wait_for(2)),
            ("another one does not report", "or or ?", wait_for(3)),
            ("the next one does not report", "o? or or", wait_for(1)),
            ("one that is not ready goes first", "or o or", restart(2, "now")),
            ("two are not ready", "o o or", wait_for(2)),
            ("a request is not moved to another node", "o or! or", restart(2, "now")),
            ("a request from a backup", "r~ r r", Decision::Done),
            ("the rotation was undone", "r! r r", Decision::Done),
        ] {
            for pause in [Pause::Refused, Pause::Allowed] {
                assert_eq!(decision(nodes, pause), expected, "{what}");
            }
        }
    }

    #[test]
    fn the_only_api_server_restarts_only_if_a_pause_is_allowed() {
        assert_eq!(decision("or", Pause::Refused), Decision::NeedsPause);
        assert_eq!(decision("or", Pause::Allowed), restart(1, "now"));
    }
}
