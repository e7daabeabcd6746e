//! A machine of a cluster with three members loses its power, and comes back.

use std::collections::BTreeSet;

use etcd_operator_bed::layout::Node;
use serde_json::Value;

use super::page::{Admin, LIMIT};
use crate::support::objects::{NAMESPACE, wait_ready};

impl Admin {
    /// Waits until the controllers run on two nodes, so that either node may die.
    pub fn until_controllers_are_spread(&self) {
        let selector = "--selector=app.kubernetes.io/component=controller";
        let running = "--field-selector=status.phase=Running";
        let nodes = "--output=jsonpath={.items[*].spec.nodeName}";
        self.fixture.until("the controllers run on two nodes", LIMIT, || {
            let listed = self
                .fixture
                .bed
                .kubectl(&["get", "pods", "-n", NAMESPACE, selector, running, nodes]);
            listed.is_ok_and(|names| BTreeSet::from_iter(names.split_whitespace()).len() == 2)
        });
    }

    /// Cuts a machine's power under requests to the other API servers, and waits until the status
    /// says that its member is missing.
    pub fn lose(&self, victim: &Node) {
        let survivors = self.control_plane_without(victim);
        self.unnoticed(&format!("the loss of {}", victim.name), &survivors, || {
            self.fixture.bed.power_cut(std::slice::from_ref(victim)).unwrap();
            self.until_loss_is_reported(victim, &survivors[0]);
        });
    }

    /// Reads the status from the API server of `survivor`.
    pub fn until_loss_is_reported(&self, victim: &Node, survivor: &Node) {
        let server = self.api_server(survivor);
        let get = ["get", "etcd/kube-etcd", "-n", NAMESPACE, "-o", "json", "--server", &server];
        self.fixture.until("the status reports the loss", LIMIT, || {
            let listed = self.fixture.bed.kubectl(&get).unwrap_or_default();
            let cluster: Value = serde_json::from_str(&listed).unwrap_or_default();
            let members = cluster["status"]["memberStates"].as_array().cloned().unwrap_or_default();
            let is_right = |member: &Value| member["healthy"] == (member["node"] != victim.name);
            members.len() == 3 && members.iter().all(is_right)
        });
    }

    /// Switches a lost machine on under requests to the other API servers, and waits for three
    /// healthy members.
    pub fn bring_back(&self, machine: &Node) {
        let survivors = self.control_plane_without(machine);
        self.unnoticed(&format!("the return of {}", machine.name), &survivors, || {
            self.fixture.bed.start(std::slice::from_ref(machine)).unwrap();
            wait_ready(&self.fixture, "kube-etcd", 3, LIMIT);
        });
        self.fixture.until_api_servers_are_ready();
    }

    fn control_plane_without(&self, machine: &Node) -> Vec<Node> {
        let mut nodes = self.fixture.bed.options().all();
        nodes.retain(|node| node != machine);
        nodes
    }
}
