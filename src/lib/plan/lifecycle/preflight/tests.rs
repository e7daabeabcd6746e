use super::*;
use crate::lifecycle::member_sync::Listed;
use crate::tests::{NOW, assert_contains, id, secs};
use etcd_operator_types::EtcdVersion;

type Change = fn(&mut Checks<'_>);

/// Checks that pass, for two nodes whose agents were asked 20 s ago, after a change.
fn judged(peer_url: &str, change: impl Fn(&mut Checks<'_>)) -> Preflight {
    let node = |n: u8| EligibleNode {
        name: format!("cp{n}"),
        is_ready: true,
        addresses: vec![[10, 0, 0, n].into()],
    };
    let agent = |node| Agent {
        node,
        is_asked: true,
        clock: Some(NOW),
        failed_checks: Vec::new(),
        problem: None,
    };
    let peer_urls = [peer_url.to_owned()];
    let version = EtcdVersion::parse("3.6.16");
    let boot = BootEtcd {
        members: vec![Listed {
            id: id(1),
            name: "boot",
            peer_urls: &peer_urls,
            client_urls: &[],
            responds: true,
        }],
        status: Some(BootStatus { version: version.clone(), database: 800 << 20 }),
        quota: 1000 << 20,
        wanted: version,
        client: Some(ApiServerClient { minor: 34, retries: true }),
        is_restored: false,
    };
    let mut checks = Checks {
        now: NOW,
        cluster: ClusterFacts {
            namespace: "ns",
            size: 2,
            nodes: vec![node(1), node(2)],
            pod_security: Some("privileged"),
            ..ClusterFacts::default()
        },
        boot: Some(boot),
        boot_process: Some(BootProcess {
            endpoint: "e",
            node: "cp1",
            has_process: true,
            has_manifest: true,
            message: "",
        }),
        requested_at: Some(NOW - secs(20)),
        previous_failure: None,
        agents: vec![agent("cp1"), agent("cp2")],
    };
    change(&mut checks);
    checks.judge()
}

fn after(change: impl Fn(&mut Checks<'_>)) -> Preflight {
    judged("https://10.0.0.1:12380", change)
}

fn with_boot(change: impl Fn(&mut BootEtcd<'_>)) -> Preflight {
    after(|checks| checks.boot.iter_mut().for_each(&change))
}

fn run(boot: &mut BootEtcd<'_>, version: &str, minor: u32) {
    boot.wanted = EtcdVersion::parse(version);
    boot.status = Some(BootStatus { version: boot.wanted.clone(), database: 0 });
    boot.client = Some(ApiServerClient { minor, retries: true });
}

#[track_caller]
fn fails(result: Preflight, expected: HoldReason, text: &str) {
    let Preflight::Failed { reason, message, .. } = result else { panic!("{result:?}") };
    assert_eq!(reason, expected, "{message}");
    assert_contains(Some(message), text);
}

#[test]
fn problems_of_the_cluster_are_named_with_a_remedy() {
    use HoldReason::{
        CaSecretUnusable, InvalidSpec, NoControlNode, NotEnoughNodes, PreflightFailed,
    };
    assert_eq!(after(|_| ()), Preflight::Passed);
    let table: [(Change, HoldReason, &str); 8] = [
        (|c| c.cluster.ca_error = Some("no CA".into()), CaSecretUnusable, "no CA"),
        (|c| c.cluster.nodes.clear(), NoControlNode, "label the control-plane nodes"),
        (
            |c| {
                c.cluster.nodes.clear();
                c.cluster.without_address.push("cp1".into());
            },
            NoControlNode,
            "InternalIP address yet: cp1; start their kubelets with --node-ip",
        ),
        (|c| c.cluster.size = 3, NotEnoughNodes, "only 2 node(s) match"),
        (|c| c.cluster.nodes[1].is_ready = false, NotEnoughNodes, "not Ready: cp2; start them"),
        (
            |c| c.cluster.nodes[1].addresses.push([10, 0, 0, 1].into()),
            PreflightFailed,
            "cp1 and cp2 both claim 10.0.0.1",
        ),
        (|c| c.cluster.pod_security = Some("baseline"), PreflightFailed, "Pod Security"),
        (|c| c.cluster.pod_error = Some("bad pod".into()), InvalidSpec, "bad pod"),
    ];
    for (change, reason, text) in table {
        fails(after(change), reason, text);
    }
}

#[test]
fn problems_of_boot_etcd_are_named_with_a_remedy() {
    fails(
        with_boot(|boot| boot.members.push(boot.members[0])),
        HoldReason::BootNotAlone,
        "boot (https",
    );
    for url in ["https://127.0.0.1:1", "https://localhost:1", "https://[::1]:1"] {
        fails(judged(url, |_| ()), HoldReason::BootPeerUrlLoopback, "etcdctl member update");
    }
    fails(
        judged("https://boot.example:1", |_| ()),
        HoldReason::PreflightFailed,
        "must be https://<IP>",
    );
    let large = with_boot(|boot| boot.status.iter_mut().for_each(|status| status.database += 1));
    fails(
        large,
        HoldReason::PreflightFailed,
        "is 800.0 MiB, more than 80 % of the members' quota of 1000.0 MiB",
    );
    fails(with_boot(|boot| run(boot, "3.5.25", 33)), HoldReason::BootTooOld, "3.5.26 or newer");
    fails(
        with_boot(|boot| boot.wanted = EtcdVersion::parse("3.7.0")),
        HoldReason::InvalidSpec,
        "to 3.6.x",
    );
    let no_process = after(|c| c.boot_process.iter_mut().for_each(|boot| boot.has_process = false));
    fails(no_process, HoldReason::BootProcessNotFound, "finds no etcd process");
    let no_manifest =
        after(|c| c.boot_process.iter_mut().for_each(|boot| boot.has_manifest = false));
    fails(no_manifest, HoldReason::BootProcessNotFound, "finds no static pod manifest");
}

#[test]
fn the_api_servers_must_retry_what_a_learner_rejects() {
    const MIX: HoldReason = HoldReason::ClientVersionMix;
    for (minor, version) in [(30, "3.5.26"), (33, "3.5.33"), (34, "3.6.4"), (37, "3.7.0")] {
        assert_eq!(with_boot(|boot| run(boot, version, minor)), Preflight::Passed, "{version}");
    }
    fails(with_boot(|boot| run(boot, "3.6.16", 33)), MIX, "a boot etcd of version 3.5");
    fails(with_boot(|boot| run(boot, "3.5.33", 34)), MIX, "a boot etcd of version 3.6");
    let restored = with_boot(|boot| {
        run(boot, "3.5.33", 34);
        boot.is_restored = true;
    });
    assert_eq!(restored, Preflight::Passed);
    let tracing =
        || with_boot(|boot| boot.client = Some(ApiServerClient { minor: 34, retries: false }));
    fails(tracing(), MIX, "APIServerTracing");
    fails(tracing(), MIX, "overrule=ClientVersionMix");
}

#[test]
fn the_agents_are_asked_and_awaited_for_a_minute() {
    assert_eq!(after(|c| c.requested_at = None), Preflight::NotRun);
    assert_eq!(after(|c| c.agents[0].is_asked = false), Preflight::NotRun);
    let silent =
        |age| after(|c| (c.agents[1].clock, c.requested_at) = (None, Some(NOW - secs(age))));
    assert_eq!(silent(60), Preflight::Pending { missing: "cp2".into() });
    fails(silent(61), HoldReason::PreflightFailed, "the agent on cp2 does not respond");
    assert_eq!(
        after(|c| (c.agents[1].clock, c.previous_failure) = (None, Some(failed("x")))),
        failed("x")
    );
    assert_eq!(
        after(|c| (c.agents[1].is_asked, c.previous_failure) = (false, Some(failed("x")))),
        failed("x")
    );
    assert_eq!(after(|c| c.previous_failure = Some(failed("x"))), Preflight::Passed);
}

#[test]
fn each_failure_on_a_node_is_reported_once() {
    let result = after(|c| {
        c.agents[0].failed_checks = vec![FailedCheck { name: "Disk", message: "full" }];
        c.agents[1].problem = Some("Bad: manifest".into());
        c.agents.push(c.agents[0].clone());
    });
    assert_eq!(result, failed("cp1: Disk: full; cp2: Bad: manifest"));
    let at = |clock| after(|c| c.agents[0].clock = Some(clock));
    assert_eq!((at(NOW - secs(30)), at(NOW + secs(10))), (Preflight::Passed, Preflight::Passed));
    fails(at(NOW - secs(31)), HoldReason::PreflightFailed, "by 31 s");
    fails(at(NOW + secs(11)), HoldReason::PreflightFailed, "by 11 s");
}

#[test]
fn failed_checks_are_repeated_after_thirty_seconds() {
    assert!(repeats(&failed("x"), NOW, NOW + secs(31)));
    assert!(!repeats(&failed("x"), NOW, NOW + secs(30)));
    assert!(!repeats(&Preflight::Passed, NOW, NOW + secs(31)));
}

#[test]
fn a_member_needs_twice_its_database_and_space_for_the_log() {
    assert_eq!(space_for(100 << 20), 456 << 20);
}

#[test]
fn only_a_check_of_the_configuration_fails_permanently() {
    for (name, expected) in [
        ("Reach", Persistence::Transient),
        ("Disk", Persistence::Transient),
        ("BootData", Persistence::Permanent),
        ("Image", Persistence::Permanent),
    ] {
        let result = after(|checks| {
            checks.agents[1].failed_checks = vec![FailedCheck { name, message: "" }]
        });
        let Preflight::Failed { persistence, .. } = result else { panic!("{result:?}") };
        assert_eq!(persistence, expected, "{name}");
    }
}
