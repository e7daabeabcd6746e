//! The loss of all control-plane machines of a kubeadm cluster, with their disks, and the spare
//! machines on which that is rehearsed.

use std::fs;

use crate::bed::Bed;
use crate::cmd::progress;
use crate::error::{At, Result};
use crate::faults::{Direction, partition};
use crate::layout::Node;
use crate::{binaries, images, lb, network, node};

impl Bed {
    /// Destroys the machines of the control plane, and returns as many blank ones, which are off.
    /// They have the next names and addresses, and are behind the same load balancer. The worker
    /// keeps running.
    pub fn replace_control_plane(&mut self) -> Result<Vec<Node>> {
        let lost = self.options().all();
        self.power_cut(&lost)?;

        let options = &mut self.state.options;
        options.lost_nodes += options.nodes;
        options.boot_node = Node::new(options.lost_nodes + 1).name;
        self.state.save(&self.layout)?;

        let programs = binaries::build(&self.layout, self.options())?;
        let store = images::seed(&self.layout, &programs)?;
        let blank = self.options().all();
        for (old, new) in lost.iter().zip(&blank) {
            node::create_disk(&self.layout, self.options(), new, &store)?;
            network::reroute(self.options(), new)?;
            self.destroy_disk(old, new)?;
            progress(format!("{} is destroyed, and {} is blank", old.name, new.name));
        }
        lb::restart(&self.layout, self.options())?;
        Ok(blank)
    }

    /// Gives the machines of the control plane new, blank disks. The machines keep their names and
    /// addresses, and are off. Only their logs stay, in `var/log/wiped`, so that a failed test has them.
    pub fn wipe_control_plane(&self) -> Result<()> {
        let nodes = self.options().all();
        self.power_cut(&nodes)?;
        let store = images::seed(&self.layout, &binaries::build(&self.layout, self.options())?)?;
        let kept_logs = self.layout.path("nodes/kept-logs");
        for node in &nodes {
            let logs = self.layout.disk(node, "var/log");
            fs::rename(&logs, &kept_logs).at(&logs)?;
            node::create_disk(&self.layout, self.options(), node, &store)?;
            fs::rename(&kept_logs, logs.join("wiped")).at(&kept_logs)?;
            progress(format!("{} is wiped", node.name));
        }
        Ok(())
    }

    /// Starts a blank machine that reaches the host, but neither the cluster nor its load balancer.
    pub fn add_spare(&mut self) -> Result<Node> {
        self.state.options.spares += 1;
        self.state.save(&self.layout)?;
        let options = self.options();
        let spare = options.spare(options.spares);
        let store = images::seed(&self.layout, &binaries::build(&self.layout, options)?)?;
        node::create_disk(&self.layout, options, &spare, &store)?;
        network::reroute(options, &spare)?;
        self.start_blank(&spare)?;
        for other in options.all().iter().map(|node| node.name.as_str()).chain(["lb"]) {
            partition(options, &spare.name, other, Direction::Both)?;
        }
        Ok(spare)
    }

    /// Only the logs stay, among those of the successor, so that a failed test has them.
    fn destroy_disk(&self, node: &Node, successor: &Node) -> Result<()> {
        let logs = self.layout.disk(node, "var/log");
        fs::rename(&logs, self.layout.disk(successor, "var/log").join(&node.name)).at(&logs)?;
        let disk = self.layout.disk(node, "");
        fs::remove_dir_all(&disk).at(&disk)
    }
}
