//! The states that a scenario starts from. Each is made once per build of the operator and frozen; scenarios thaw a copy.

use std::path::Path;
use std::time::Duration;

use etcd_operator_bed::faults::{self, Process};
use etcd_operator_bed::{
    ApiServerEtcd, Bed, Layout, Operator, Options, TestBed, binaries, down, wait_for_lock,
};
use sha2::{Digest, Sha256};

use super::Stage;

/// For the pods of a thawed bed to start.
const LIMIT: Duration = Duration::from_secs(180);

impl Stage {
    /// Three nodes, boot on `boot_node`.
    #[must_use]
    pub fn with_boot_on(boot_node: &str) -> Self {
        Self::new(&Options { boot_node: boot_node.to_owned(), ..Options::default() })
    }

    /// So many nodes, boot on `cp1`.
    #[must_use]
    pub fn on(nodes: u8) -> Self {
        Self::new(&Options { nodes, ..Options::default() })
    }

    /// The same, with an API server that uses its relay.
    #[must_use]
    pub fn relayed(nodes: u8) -> Self {
        Self::new(&relayed(nodes))
    }

    /// The same, with API servers that list only boot.
    #[must_use]
    pub fn with_api_server_on_boot_only() -> Self {
        Self::new(&Options { api_server_etcd: ApiServerEtcd::BootOnly, ..Options::default() })
    }

    /// Three nodes, boot on `cp1`, and an operator that dies or stands still where [`Stage::faults`] says.
    #[must_use]
    pub fn with_crashing_operator() -> Self {
        Self::with_crashing_operator_on(3)
    }

    /// The same on this many nodes.
    #[must_use]
    pub fn with_crashing_operator_on(nodes: u8) -> Self {
        let stage =
            Self::new(&Options { nodes, operator: Operator::Crashing, ..Options::default() });
        stage.faults().clear().unwrap();
        stage
    }

    /// So many nodes, before a relayed pivot, and an operator whose own long timers are short ([`etcd_operator_crash_plan::short`]).
    #[must_use]
    pub fn with_short_timers(nodes: u8) -> Self {
        let stage = Self::new(&Options { operator: Operator::Crashing, ..relayed(nodes) });
        stage.faults().clear().unwrap();
        stage.set("SHORT_TIMERS", "true");
        stage
            .bed
            .kubectl(&["rollout", "restart", "-n", "kube-system", "daemonset/etcd-operator-agent"])
            .unwrap();
        stage.wait_for_operator();
        stage
    }

    /// Three nodes, before the pivot, with neither the operator nor its image nor the CA's Secret.
    #[must_use]
    pub fn without_operator() -> Self {
        Self::up(&Options::default())
    }

    /// Three nodes, before the pivot, with the binary and the manifests of the released commit.
    #[must_use]
    pub fn released() -> Self {
        let stage = Self::without_operator();
        stage.bed.install_release().unwrap();
        stage
    }

    /// So many nodes, each with a member, after a relayed pivot.
    #[must_use]
    pub fn pivoted(nodes: u8) -> Self {
        let options = relayed(nodes);
        let stage = Self::frozen("pivoted", &options, || {
            let stage = Self::new(&options);
            stage.pivot(nodes.into());
            stage.wait_for("Ready", LIMIT);
            stage
        });
        stage.until("all members serve", LIMIT, || {
            stage.bed.etcdctl(&stage.endpoints().join(","), &["endpoint", "health"]).is_ok()
        });
        stage.wait_for("Ready", LIMIT);
        stage
    }

    /// Three nodes, each with a member, a relay and an API server that uses it.
    #[must_use]
    pub fn handed_over() -> Self {
        let stage = Self::frozen("handed-over", &relayed(3), || {
            let mut stage = Self::pivoted(3);
            stage.bed.handover(&[]).unwrap();
            stage
        });
        stage.until_api_servers_are_ready();
        stage.wait_for("Ready", LIMIT);
        stage
    }

    /// Before the pivot, with the operator running.
    pub fn new(options: &Options) -> Self {
        Self::frozen("installed", options, || {
            let stage = Self::up(options);
            stage.bed.install().unwrap();
            stage
        })
    }

    fn up(options: &Options) -> Self {
        let layout = Layout::find(None).unwrap();
        down(&layout).unwrap();
        // Nodes would import the image that an earlier scenario left.
        let _ = std::fs::remove_dir_all(layout.path("images"));
        Self { bed: TestBed::new(Bed::up(layout, options.clone()).unwrap()) }
    }

    /// A copy of the bed that `make` makes.
    fn frozen(state: &str, options: &Options, make: impl FnOnce() -> Self) -> Self {
        let layout = Layout::find(None).unwrap();
        let binary = binaries::built(options.operator.package()).unwrap();
        let name = format!("scenario-{state}-{}", fingerprint(&layout, options, &binary));
        let lock = wait_for_lock(&layout.frozen().join(format!("{name}.lock"))).unwrap();
        if !Bed::is_frozen(&layout, &name) {
            make().bed.freeze(&name).unwrap();
        }
        drop(lock);
        down(&layout).unwrap();
        Bed::stage_binary(&layout, &binary).unwrap();
        let since = etcd_operator_bed::now();
        let stage = Self { bed: TestBed::new(Bed::thaw(layout, &name).unwrap()) };
        // The status of the pods may date from before the freeze, so look at the processes and at the Lease.
        let lease = [
            "get",
            "lease",
            "etcd-operator",
            "-n",
            "kube-system",
            "-o",
            "jsonpath={.spec.renewTime}",
        ];
        stage.until("the operator runs", LIMIT, || {
            let agents = stage
                .bed
                .options()
                .all()
                .iter()
                .all(|node| !faults::find(node, Process::Agent).unwrap().is_empty());
            agents && stage.bed.kubectl(&lease).is_ok_and(|renewed| renewed > since)
        });
        stage.wait_for_operator();
        stage
    }
}

fn relayed(nodes: u8) -> Options {
    Options { nodes, api_server_etcd: ApiServerEtcd::Relay, ..Options::default() }
}

/// Of all that a frozen copy depends on: the operator's binary, the manifests, the bed and its options.
fn fingerprint(layout: &Layout, options: &Options, binary: &Path) -> String {
    let mut digest = Sha256::new();
    digest.update(format!("{options:?}"));
    digest.update(std::fs::read(binary).unwrap());
    for folder in
        ["deploy", "crds", "tests/bed/src", "tests/bed/overlay", options.operator.overlay()]
    {
        let mut files: Vec<_> = std::fs::read_dir(layout.checkout.join(folder))
            .unwrap()
            .map(|e| e.unwrap().path())
            .collect();
        files.sort();
        files.iter().filter(|f| f.is_file()).for_each(|f| digest.update(std::fs::read(f).unwrap()));
    }
    digest.finalize().iter().take(6).map(|b| format!("{b:02x}")).collect()
}
