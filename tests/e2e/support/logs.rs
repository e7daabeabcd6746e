//! Reads etcd's logs from the nodes' disks.

use std::path::PathBuf;
use std::time::SystemTime;

use super::Fixture;

impl Fixture {
    /// The etcd logs of the operator's members, one per node.
    #[must_use]
    pub fn etcd_logs(&self) -> Vec<String> {
        self.bed
            .options()
            .all()
            .iter()
            .map(|node| self.pod_log(node, "etcd-kube-etcd", SystemTime::UNIX_EPOCH))
            .collect()
    }

    /// The etcd log of this static pod on a node, from the files modified after `since`.
    #[must_use]
    pub fn pod_log(
        &self,
        node: &etcd_operator_bed::layout::Node,
        pod: &str,
        since: SystemTime,
    ) -> String {
        let folders = std::fs::read_dir(self.bed.layout.disk(node, "var/log/pods")).unwrap();
        let name = format!("/kube-system_{pod}-");
        let etcds = folders
            .map(|e| e.unwrap().path().join("etcd"))
            .filter(|f| f.to_string_lossy().contains(&name));
        let files = etcds
            .flat_map(|f| std::fs::read_dir(f).into_iter().flatten())
            .map(|e| e.unwrap().path());
        let written =
            |log: PathBuf| Some((std::fs::metadata(&log).and_then(|m| m.modified()).ok()?, log));
        let mut logs: Vec<_> = files.filter_map(written).filter(|(at, _)| *at >= since).collect();
        logs.sort();
        logs.iter().map(|(_, log)| std::fs::read_to_string(log).unwrap_or_default()).collect()
    }

    /// What the operator's pods and its members have logged after an RFC 3339 time, in order.
    #[must_use]
    pub fn timeline(&self, since: &str) -> String {
        let children = |dir: PathBuf| std::fs::read_dir(dir).into_iter().flatten().flatten();
        let mut lines = Vec::new();
        for node in self.bed.options().all() {
            let pods = children(self.bed.layout.disk(&node, "var/log/pods"));
            let ours = pods.filter(|it| it.file_name().to_string_lossy().contains("etcd"));
            for container in ours.flat_map(|pod| children(pod.path())) {
                let name = container.file_name().to_string_lossy().into_owned();
                for file in children(container.path()) {
                    let text = std::fs::read_to_string(file.path()).unwrap_or_default();
                    let new =
                        text.lines().filter_map(|it| it.split_once(' ')).filter(|it| it.0 > since);
                    lines.extend(
                        new.map(|(time, it)| format!("{time:.23} {} {name} {it}", node.name)),
                    );
                }
            }
        }
        lines.sort();
        lines.join("\n")
    }

    /// etcd's latest log lines about slow disks, late heartbeats and leader changes. They show
    /// whether the test machine stalled.
    pub(super) fn stall_warnings(&self, since: SystemTime) -> Vec<String> {
        const PATTERNS: [&str; 4] = [
            "slow fdatasync",
            "leader failed to send out heartbeat",
            "lost leader",
            "elected leader",
        ];
        let mut lines = Vec::new();
        for node in self.bed.options().all() {
            let logs =
                ["boot-etcd", "etcd-kube-etcd"].map(|pod| self.pod_log(&node, pod, since)).concat();
            let matching: Vec<_> = logs
                .lines()
                .filter(|line| PATTERNS.iter().any(|what| line.contains(what)))
                .collect();
            lines.extend(
                matching.iter().rev().take(4).rev().map(|line| format!("{}: {line}", node.name)),
            );
        }
        lines
    }

    /// How often each node's etcd logged the removal of this member.
    #[must_use]
    pub fn removals_logged(&self, id: &str) -> Vec<usize> {
        let removals = |log: &String| {
            log.lines().filter(|l| l.contains("\"removed member\"") && l.contains(id)).count()
        };
        self.etcd_logs().iter().map(removals).collect()
    }
}
