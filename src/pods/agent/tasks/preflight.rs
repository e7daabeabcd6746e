//! Checks the node before anything is changed. The checks leave no files behind.

use std::convert::Infallible;
use std::fs::{self, File};
use std::io::Write as _;
use std::net::SocketAddr;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use etcd_operator_api::member::{BootSpec, Check, PreflightSpec, PreflightStatus};
use etcd_operator_client::clock;
use etcd_operator_types::Bytes;
use futures::future::join_all;

use crate::agent::Agent;
use crate::args::AgentArgs;
use crate::boot;
use crate::context::MemberContext;
use crate::host::{files, processes, sockets};
use crate::problem::Problem;
use crate::task::Task;
use crate::validate::allow_image;

/// etcd's recommendation for the 99th percentile of a WAL fsync ("Hardware recommendations"). A
/// slower disk gets a warning.
const FSYNC_RECOMMENDED: Duration = Duration::from_millis(10);
/// A slower fsync takes more than two heartbeats, which causes leader elections.
const FSYNC_LIMIT: Duration = Duration::from_millis(250);
/// The number of writes that are timed. Each has the size of a small WAL record.
const FSYNC_WRITES: usize = 20;
/// How many writes may exceed the limit. An fsync may wait for unrelated writes, such as those of
/// an image pull.
const FSYNC_OUTLIERS: usize = 2;
/// Enough for a small cluster's database, its WAL and an incoming snapshot.
const MIN_FREE_BYTES: u64 = 1 << 30;

/// How long a terminating keeper may still hold its ports: the grace period of its pod.
const PORT_RELEASE_TIMEOUT: Duration = Duration::from_secs(30);
const PORT_POLL_INTERVAL: Duration = Duration::from_millis(500);

/// Runs the checks once per request ID, and returns `status.preflight`.
pub(crate) fn reconcile(
    context: &MemberContext,
    task: &Task<PreflightStatus>,
) -> Option<PreflightStatus> {
    let spec = context.member.spec.preflight.as_ref()?;
    let mut reported = context.reported().filter_map(|status| status.preflight.as_ref());
    if let Some(status) = reported.find(|status| status.id == spec.id) {
        return Some(status.clone());
    }
    task.run(context, &spec.id, check_node(context.clone(), spec.clone()))?.ok()
}

async fn check_node(
    context: MemberContext,
    spec: PreflightSpec,
) -> Result<PreflightStatus, Infallible> {
    // A keeper of this cluster has run here, and may be about to exit.
    if context.paths().order().exists() {
        wait_for_ports(context.args(), &spec.ports).await;
    }
    let boot = context.member.spec.boot.clone().map(|spec| (boot::Context::of(&context), spec));
    Ok(run(context.agent, spec, boot).await)
}

async fn wait_for_ports(args: &AgentArgs, ports: &[String]) {
    let started = clock::instant();
    while started.elapsed() < PORT_RELEASE_TIMEOUT
        && check_ports(args, ports).iter().any(|check| !check.ok)
    {
        clock::sleep(PORT_POLL_INTERVAL).await;
    }
}

async fn run(
    agent: Arc<Agent>,
    spec: PreflightSpec,
    boot: Option<(boot::Context, BootSpec)>,
) -> PreflightStatus {
    let PreflightSpec { id, image, need_bytes, seats, ports, reach } = spec;
    let reach = join_all(reach.iter().map(|address| check_reachable(&agent, address))).await;
    let args = agent.args.clone();
    let local = tokio::task::spawn_blocking(move || {
        let mut checks = check_ports(&args, &ports);
        checks.push(check_fsync(&args));
        checks.push(check_free_space(&args, need_bytes));
        checks.push(check_static_pod_path(&args));
        checks.push(check_api_servers(&args, &seats));
        checks.extend(image.map(|image| check_image(&args, &image)));
        checks.extend(boot.map(|(context, spec)| check_boot(&context, &spec)));
        checks
    });
    let mut checks = local.await.unwrap_or_else(|error| {
        vec![failed("Node", format!("the checks were interrupted: {error}; see the agent's log"))]
    });
    checks.extend(reach);
    PreflightStatus { id, checks }
}

fn passed(name: &str, message: String) -> Check {
    Check { name: name.into(), ok: true, message }
}

fn failed(name: &str, message: String) -> Check {
    Check { name: name.into(), ok: false, message }
}

fn check_ports(args: &AgentArgs, ports: &[String]) -> Vec<Check> {
    let sockets = match sockets::read(args) {
        Ok(sockets) => sockets,
        Err(problem) => return vec![failed("Port", problem.message)],
    };
    let check = |port: &String| {
        let address = port.parse::<SocketAddr>().ok();
        match address.and_then(|address| sockets::listener(&sockets, &address)) {
            None => passed("Port", format!("{port} is free")),
            Some(socket) => failed(
                "Port",
                format!(
                    "{port} is in use: a process of UID {} listens on {}; stop it, unless it is \
                     the etcd that serves this cluster",
                    socket.uid, socket.local
                ),
            ),
        }
    };
    ports.iter().map(check).collect()
}

fn check_image(args: &AgentArgs, image: &str) -> Check {
    match allow_image("spec.repository", image, &args.allowed_image_prefixes) {
        Ok(()) => passed("Image", format!("{image} is allowed")),
        Err(problem) => failed("Image", problem.message),
    }
}

fn check_boot(context: &boot::Context, spec: &BootSpec) -> Check {
    match boot::preflight::check(context, spec) {
        Ok(Some(data)) => {
            passed("BootData", format!("boot etcd's data {} can be archived", data.display()))
        }
        Ok(None) => passed("BootData", "boot etcd stores no data on this node".into()),
        Err(error) => failed("BootData", error.to_string()),
    }
}

async fn check_reachable(agent: &Agent, address: &str) -> Check {
    match agent.host.reach(address).await {
        Ok(()) => passed("Reach", format!("{address} accepts connections")),
        Err(why) => failed(
            "Reach",
            format!(
                "{address} {why}; check that the process listens on that address, and check \
                 firewalls and routes"
            ),
        ),
    }
}

fn check_fsync(args: &AgentArgs) -> Check {
    match time_fsyncs(args) {
        Ok(times) => judge_fsyncs(&times),
        Err(problem) => failed("Disk", problem.message),
    }
}

fn time_fsyncs(args: &AgentArgs) -> Result<Vec<Duration>, Problem> {
    let root = args.local_path(&args.data_root);
    files::make_dir(&root, 0o755)?;
    let path = root.join(unique_file_name(".preflight"));
    let cannot_write = |error: std::io::Error| Problem::file("write", &path, &error);
    let mut file = File::create(&path).map_err(cannot_write)?;
    let mut times = Vec::with_capacity(FSYNC_WRITES);
    let written = (0..FSYNC_WRITES).try_for_each(|_| {
        let started = clock::instant();
        file.write_all(&[0x5a; 2048])?;
        file.sync_data()?;
        times.push(started.elapsed());
        Ok(())
    });
    let removed = fs::remove_file(&path);
    written.and(removed).map_err(cannot_write)?;
    Ok(times)
}

fn judge_fsyncs(times: &[Duration]) -> Check {
    let count = times.len();
    let slow = times.iter().filter(|time| **time > FSYNC_LIMIT).count();
    let slowest = times.iter().max().copied().unwrap_or_default();
    let summary = format!("the slowest of {count} fsyncs took {} ms", slowest.as_millis());
    if slow > FSYNC_OUTLIERS {
        let limit = FSYNC_LIMIT.as_millis();
        failed(
            "Disk",
            format!("{slow} of {count} fsyncs took more than {limit} ms: etcd needs a faster disk"),
        )
    } else if slowest > FSYNC_RECOMMENDED {
        let recommended = FSYNC_RECOMMENDED.as_millis();
        passed("Disk", format!("{summary}; etcd recommends at most {recommended} ms"))
    } else {
        passed("Disk", summary)
    }
}

fn check_free_space(args: &AgentArgs, requested: Option<i64>) -> Check {
    let requested = requested.and_then(|bytes| u64::try_from(bytes).ok()).unwrap_or(0);
    let needed = MIN_FREE_BYTES.max(requested);
    let root = args.local_path(&args.data_root);
    let free = match files::free_bytes(&root) {
        Ok(free) => free,
        Err(problem) => return failed("Space", problem.message),
    };
    let summary = format!("{} are free for {}", Bytes(free), root.display());
    if free >= needed {
        return passed("Space", summary);
    }
    let needed = Bytes(needed);
    failed("Space", format!("{summary}, but at least {needed} are needed; free disk space"))
}

/// Writes a hidden file, which the kubelet ignores.
fn check_static_pod_path(args: &AgentArgs) -> Check {
    const NAME: &str = "StaticPodPath";
    let dir = args.static_pods();
    let path = dir.join(unique_file_name(".etcd-operator-preflight"));
    let shown = dir.display();
    if !dir.is_dir() {
        return failed(
            NAME,
            format!(
                "{shown} is not a directory; set the kubelet's staticPodPath, or set the agent's \
                 --static-pod-path to it"
            ),
        );
    }
    match fs::write(&path, b"").and_then(|()| fs::remove_file(&path)) {
        Ok(()) => passed(NAME, format!("{shown} is writable")),
        Err(error) => failed(NAME, Problem::file("write to", &dir, &error).message),
    }
}

/// A node may have two EtcdMembers, its own and boot etcd's, whose checks run concurrently.
fn unique_file_name(prefix: &str) -> String {
    static NEXT: AtomicU64 = AtomicU64::new(0);
    format!("{prefix}-{}.tmp", NEXT.fetch_add(1, Ordering::Relaxed))
}

/// This check only warns. Such an API server is detected again before boot etcd is removed, and its
/// other endpoints are the installer's choice.
fn check_api_servers(args: &AgentArgs, seats: &[String]) -> Check {
    let lists = processes::api_servers(&args.proc);
    let mut missing: Vec<&str> = seats
        .iter()
        .filter(|seat| lists.iter().any(|list| !list.contains(seat)))
        .map(String::as_str)
        .collect();
    missing.sort_unstable();
    let message = match (lists.len(), missing.as_slice()) {
        (0, _) => "no API server runs on this node".to_owned(),
        (_, []) => "the API server lists all potential members in --etcd-servers".to_owned(),
        (_, missing) => format!(
            "WARNING: the API server on this node does not list {} in --etcd-servers; if members \
             are placed there, the pivot is blocked before it removes boot etcd \
             (ApiServerOnBootMember)",
            missing.join(", ")
        ),
    };
    passed("ApiServer", message)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::host::Linux;
    use crate::testing;

    #[tokio::test]
    async fn a_good_node_passes_and_no_files_are_left() {
        let root = tempfile::tempdir().unwrap();
        // The test needs this machine's real listeners.
        let args = AgentArgs { proc: "/proc".into(), ..testing::args(root.path()) };
        fs::create_dir_all(&args.static_pod_path).unwrap();
        let listener = std::net::TcpListener::bind("127.0.0.1:0").unwrap();
        let reach = vec![listener.local_addr().unwrap().to_string()];
        let status = run(
            Agent::new(args.clone(), Arc::new(Linux)),
            PreflightSpec {
                id: "p1".into(),
                image: None,
                need_bytes: None,
                seats: Vec::new(),
                ports: vec!["127.0.0.1:1".into()],
                reach,
            },
            None,
        )
        .await;
        assert_eq!(status.id, "p1");
        for name in ["Port", "Disk", "Space", "StaticPodPath", "ApiServer", "Reach"] {
            assert!(status.checks.iter().any(|check| check.name == name), "{name}");
        }
        // The speed of this machine's disk is not under test.
        assert!(
            status.checks.iter().filter(|check| check.name != "Disk").all(|check| check.ok),
            "{status:?}"
        );
        assert_eq!(fs::read_dir(&args.static_pod_path).unwrap().count(), 0);
        assert_eq!(
            fs::read_dir(&args.data_root).unwrap().count(),
            0,
            "the fsync test ran on etcd's disk"
        );
    }

    #[test]
    fn a_few_slow_fsyncs_are_tolerated() {
        let times = |slow: usize| {
            [
                vec![Duration::from_millis(3); FSYNC_WRITES - slow],
                vec![Duration::from_millis(333); slow],
            ]
            .concat()
        };
        assert_eq!(
            judge_fsyncs(&times(0)),
            passed("Disk", "the slowest of 20 fsyncs took 3 ms".into())
        );
        assert_eq!(
            judge_fsyncs(&times(2)),
            passed(
                "Disk",
                "the slowest of 20 fsyncs took 333 ms; etcd recommends at most 10 ms".into()
            )
        );
        assert_eq!(
            judge_fsyncs(&times(3)),
            failed("Disk", "3 of 20 fsyncs took more than 250 ms: etcd needs a faster disk".into())
        );
    }

    #[tokio::test]
    async fn each_failed_check_is_reported() {
        let root = tempfile::tempdir().unwrap();
        // The test needs this machine's real listeners.
        let args = AgentArgs { proc: "/proc".into(), ..testing::args(root.path()) };
        let taken = std::net::TcpListener::bind("127.0.0.1:0").unwrap();
        let ports = vec![taken.local_addr().unwrap().to_string()];
        let status = run(
            Agent::new(args, Arc::new(Linux)),
            PreflightSpec {
                id: "p2".into(),
                image: None,
                need_bytes: None,
                seats: Vec::new(),
                ports,
                reach: vec!["127.0.0.1:1".into()],
            },
            None,
        )
        .await;
        let failed: Vec<_> = status
            .checks
            .iter()
            .filter(|check| !check.ok && check.name != "Disk")
            .map(|check| check.name.as_str())
            .collect();
        assert_eq!(failed, ["Port", "StaticPodPath", "Reach"]);
    }
}
