//! Finds etcd and the API servers in the node's `/proc`, and signals them.
//!
//! An etcd is recognized by its program's name and its `--listen-client-urls`. It is the operator's
//! if its parent is a keeper, and otherwise counts as boot etcd.

use std::net::{IpAddr, Ipv4Addr, SocketAddr};
use std::path::Path;

use etcd_operator_node::boot::default_address;
use etcd_operator_node::control_plane::{self, parent_id, process_ids, runs_program};
use etcd_operator_node::proc::stat;
use etcd_operator_types::url::{canonical, https};

use rustix::process::{Pid, PidfdFlags, Signal, pidfd_open, pidfd_send_signal};

use super::command_line::{flag, serves};

/// The PIDs of the etcd processes that serve clients at `endpoint` and that no keeper started.
pub(crate) fn boot_etcds(proc: &Path, endpoint: SocketAddr) -> Vec<i32> {
    let mut pids = etcds(proc, endpoint);
    pids.retain(|pid| !parent_is_keeper(proc, *pid));
    pids
}

/// The PIDs of all etcd processes that serve clients at `endpoint`.
pub(crate) fn etcds(proc: &Path, endpoint: SocketAddr) -> Vec<i32> {
    let mut pids: Vec<i32> = pids(proc).filter(|pid| is_etcd(proc, *pid, endpoint)).collect();
    pids.sort_unstable();
    pids
}

/// Whether it is certain that no etcd serves clients at `endpoint`. Any unreadable process could be
/// one.
pub(crate) fn is_etcd_absent(proc: &Path, endpoint: SocketAddr) -> bool {
    // If `/proc` hides other users' processes, it hides PID 1.
    let Ok(_) = std::fs::read(proc.join("1/cmdline")) else { return false };
    let Ok(entries) = std::fs::read_dir(proc) else { return false };
    let mut pids = entries.map(|entry| {
        entry.map(|entry| entry.file_name().to_str().and_then(|name| name.parse::<i32>().ok()))
    });
    pids.all(|pid| match pid {
        Ok(Some(pid)) => match std::fs::read(proc.join(pid.to_string()).join("cmdline")) {
            Ok(_) => !is_etcd(proc, pid, endpoint),
            Err(error) => error.kind() == std::io::ErrorKind::NotFound,
        },
        Ok(None) => true,
        Err(_) => false,
    })
}

fn is_etcd(proc: &Path, pid: i32, endpoint: SocketAddr) -> bool {
    let arguments = command_line(proc, pid);
    let listens =
        flag(&arguments, "listen-client-urls").is_some_and(|urls| serves(&urls, endpoint));
    runs_program(&arguments, "etcd") && listens
}

/// Whether a process was started from a program in this directory.
pub(crate) fn runs_from(proc: &Path, dir: &Path) -> bool {
    let is_inside = |program: &String| Path::new(program).starts_with(dir);
    pids(proc).any(|pid| command_line(proc, pid).first().is_some_and(is_inside))
}

/// `--etcd-servers` of the API servers that run on the node.
pub(crate) fn api_servers(proc: &Path) -> Vec<Vec<String>> {
    let servers = pids(proc).filter_map(|pid| {
        let arguments = command_line(proc, pid);
        let list = flag(&arguments, "etcd-servers")?;
        runs_program(&arguments, "kube-apiserver").then(|| {
            list.split(',').map(|url| canonical(url.trim().trim_end_matches('/'))).collect()
        })
    });
    servers.collect()
}

/// Which of an API server's files for etcd are in a directory.
pub(crate) struct FilesInDir {
    pub(crate) has_ca: bool,
    pub(crate) has_certificate: bool,
}

/// One entry for each API server that runs on the node.
pub(crate) fn api_server_files(proc: &Path, dir: &Path) -> Vec<FilesInDir> {
    let of_server = |(_, arguments): (i32, Vec<String>)| {
        let is_inside =
            |name| flag(&arguments, name).is_some_and(|file| Path::new(&file).starts_with(dir));
        FilesInDir { has_ca: is_inside("etcd-cafile"), has_certificate: is_inside("etcd-certfile") }
    };
    api_server_commands(proc).map(of_server).collect()
}

fn api_server_commands(proc: &Path) -> impl Iterator<Item = (i32, Vec<String>)> {
    let all = pids(proc).map(|pid| (pid, command_line(proc, pid)));
    all.filter(|(_, arguments)| runs_program(arguments, "kube-apiserver"))
}

/// One run of a program. PIDs are reused, so its start time belongs to it.
#[derive(Clone, Debug, PartialEq, Eq, serde::Serialize, serde::Deserialize)]
pub struct Instance {
    pub(super) pid: i32,
    /// In clock ticks since the machine booted.
    started: u64,
}

impl Instance {
    fn of(proc: &Path, pid: i32) -> Option<Self> {
        Some(Self { pid, started: stat(&proc.join(pid.to_string())).ok()?.starttime })
    }

    pub(crate) fn runs(&self, proc: &Path) -> bool {
        Self::of(proc, self.pid).as_ref() == Some(self)
    }
}

/// The API servers that run on the node.
pub(crate) fn api_server_instances(proc: &Path) -> Vec<Instance> {
    api_server_commands(proc).filter_map(|(pid, _)| Instance::of(proc, pid)).collect()
}

/// An API server's process.
pub(crate) struct RunningApiServer {
    pub(crate) instance: Instance,
    /// Names the instance, and the boot of the machine in which it runs.
    pub(crate) id: String,
    pub(crate) local_url: String,
    /// Its URL for other nodes.
    pub(crate) url: String,
    /// Whether its CA file for etcd is the one that the operator maintains.
    pub(crate) has_own_files: bool,
}

/// The node's API server. Of several, it is the one whose CA file for etcd is in `pki`.
pub(crate) fn main_api_server(proc: &Path, pki: &Path) -> Option<RunningApiServer> {
    let boot = std::fs::read_to_string(proc.join("sys/kernel/random/boot_id")).unwrap_or_default();
    let of_process = |(pid, arguments): (i32, Vec<String>)| {
        let instance = Instance::of(proc, pid)?;
        let (ip, port) = local_address(&arguments)?;
        let advertised = address(&arguments, "advertise-address")
            .or(address(&arguments, "bind-address"))
            .or_else(default_address)?;
        let ca_file = flag(&arguments, "etcd-cafile");
        Some(RunningApiServer {
            id: format!("{pid}/{}/{}", instance.started, boot.trim()),
            instance,
            local_url: https(ip, port),
            url: https(advertised, port),
            has_own_files: ca_file.is_some_and(|file| Path::new(&file).starts_with(pki)),
        })
    };
    api_server_commands(proc).filter_map(of_process).max_by_key(|server| server.has_own_files)
}

/// The URL of an API server that runs on the node.
pub(crate) fn api_server_url(proc: &Path) -> Option<String> {
    let (ip, port) = api_server_commands(proc).find_map(|(_, words)| local_address(&words))?;
    Some(https(ip, port))
}

/// Where the node reaches the API server with these arguments.
fn local_address(arguments: &[String]) -> Option<(IpAddr, u16)> {
    let ip = address(arguments, "bind-address").unwrap_or(Ipv4Addr::LOCALHOST.into());
    Some((ip, flag(arguments, "secure-port").map_or(Some(6443), |port| port.parse().ok())?))
}

fn address(arguments: &[String], name: &str) -> Option<IpAddr> {
    flag(arguments, name)?.parse().ok().filter(|ip: &IpAddr| !ip.is_unspecified())
}

pub(crate) fn has_kubelet(proc: &Path) -> bool {
    pids(proc).any(|pid| runs_program(&command_line(proc, pid), "kubelet"))
}

fn pids(proc: &Path) -> impl Iterator<Item = i32> {
    process_ids(proc).filter_map(|id| i32::try_from(id).ok())
}

pub(crate) fn command_line(proc: &Path, pid: i32) -> Vec<String> {
    let mut words = control_plane::command_line(&proc.join(pid.to_string()));
    words.retain(|word| !word.is_empty());
    words
}

fn parent_is_keeper(proc: &Path, pid: i32) -> bool {
    let parent = parent_id(&proc.join(pid.to_string())).and_then(|id| i32::try_from(id).ok());
    let Some(parent) = parent else { return false };
    let arguments = command_line(proc, parent);
    let is_keeper_binary =
        runs_program(&arguments, "keeper") || runs_program(&arguments, "keeper.next");
    is_keeper_binary && arguments.get(1).is_some_and(|subcommand| subcommand == "keeper")
}

/// The result of sending a signal.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Signalled {
    /// The signal was delivered.
    Yes,
    /// The process has exited, or its PID now belongs to another one.
    Gone,
}

/// Signals boot etcd.
pub(crate) fn signal(
    proc: &Path,
    pid: i32,
    endpoint: SocketAddr,
    signal: Signal,
) -> std::io::Result<Signalled> {
    signal_if(pid, signal, || is_etcd(proc, pid, endpoint) && !parent_is_keeper(proc, pid))
}

/// Signals through a pidfd, so that a reused PID is never hit.
pub(super) fn signal_if(
    pid: i32,
    signal: Signal,
    is_meant: impl Fn() -> bool,
) -> std::io::Result<Signalled> {
    let Some(number) = Pid::from_raw(pid) else { return Ok(Signalled::Gone) };
    let handle = match pidfd_open(number, PidfdFlags::empty()) {
        Ok(handle) => handle,
        Err(rustix::io::Errno::SRCH) => return Ok(Signalled::Gone),
        Err(error) => return Err(error.into()),
    };
    // The handle refers to the process that has the PID now, so check it again.
    if !is_meant() {
        return Ok(Signalled::Gone);
    }
    match pidfd_send_signal(&handle, signal) {
        Ok(()) => Ok(Signalled::Yes),
        Err(rustix::io::Errno::SRCH) => Ok(Signalled::Gone),
        Err(error) => Err(error.into()),
    }
}

/// Sends SIGURG, with the system calls of [`signal`]. Signal 0 would prove nothing, because AppArmor's
/// profiles always allow it. SIGURG is harmless: Go's runtime keeps sending it to its own threads,
/// and a process without a handler ignores it.
pub(crate) fn may_signal(pid: i32) -> std::io::Result<()> {
    let Some(pid) = Pid::from_raw(pid) else { return Ok(()) };
    let handle = pidfd_open(pid, PidfdFlags::empty());
    match handle.and_then(|handle| pidfd_send_signal(&handle, Signal::URG)) {
        Ok(()) | Err(rustix::io::Errno::SRCH) => Ok(()),
        Err(error) => Err(error.into()),
    }
}

#[cfg(test)]
mod tests {
    use std::fs;
    use std::io::Read as _;
    use std::process::{Command, Stdio};

    use super::*;
    use crate::testing::process;

    fn endpoint() -> SocketAddr {
        "192.0.2.10:12379".parse().unwrap()
    }

    #[test]
    fn the_trial_signal_is_delivered() {
        let script = "trap 'exit 7' URG; echo; read -r; exit 0";
        let mut bash = Command::new("bash");
        bash.args(["-c", script]).stdin(Stdio::piped()).stdout(Stdio::piped());
        let mut child = bash.spawn().unwrap();
        // The line break says that the trap is set.
        child.stdout.as_mut().unwrap().read_exact(&mut [0]).unwrap();
        may_signal(child.id().try_into().unwrap()).unwrap();
        assert_eq!(child.wait().unwrap().code(), Some(7));
    }

    #[test]
    fn an_api_servers_list_is_read_from_its_arguments() {
        let proc = tempfile::tempdir().unwrap();
        for (pid, line) in [
            (
                "7",
                "/usr/bin/kube-apiserver\0\
                 --etcd-servers=https://192.0.2.10:12379,https://192.0.2.11:2379/\0",
            ),
            ("8", "etcd\0"),
        ] {
            fs::create_dir(proc.path().join(pid)).unwrap();
            fs::write(proc.path().join(pid).join("cmdline"), line).unwrap();
        }
        assert_eq!(
            super::api_servers(proc.path()),
            [["https://192.0.2.10:12379", "https://192.0.2.11:2379"]]
        );
    }

    #[test]
    fn only_boot_etcd_is_found_among_similar_processes() {
        let proc = tempfile::tempdir().unwrap();
        let proc = proc.path();
        let listen = "--listen-client-urls=https://192.0.2.10:12379";
        process(proc, 1, 0, &["/sbin/init"]);
        process(proc, 10, 1, &["/usr/local/bin/etcd", "--name=boot", listen]);
        process(proc, 11, 1, &["sh", "-c", "etcd", listen]);
        process(proc, 12, 1, &["/usr/local/bin/etcdctl", listen]);
        process(proc, 13, 1, &["kube-apiserver", "--etcd-servers=https://192.0.2.10:12379"]);
        process(
            proc,
            14,
            1,
            &["/usr/local/bin/etcd", "--listen-client-urls=https://192.0.2.10:2379"],
        );
        process(proc, 20, 1, &["/var/lib/etcd-operator/ns/c/bin/keeper", "keeper", "--dir", "/x"]);
        process(proc, 21, 20, &["/usr/local/bin/etcd", listen]);
        // A kernel thread, and a process that exited during the scan.
        process(proc, 30, 2, &[]);
        fs::create_dir_all(proc.join("31")).unwrap();
        fs::create_dir_all(proc.join("net")).unwrap();
        assert_eq!(boot_etcds(proc, endpoint()), [10]);
    }

    #[test]
    fn etcd_is_absent_only_if_all_processes_are_readable() {
        let proc = tempfile::tempdir().unwrap();
        let proc = proc.path();
        let own = "192.0.2.11:2379".parse().unwrap();
        assert!(!is_etcd_absent(&proc.join("absent"), own));
        process(proc, 8, 1, &["sleep"]);
        assert!(!is_etcd_absent(proc, own), "other users' processes are hidden");
        process(proc, 1, 0, &["init"]);
        assert!(is_etcd_absent(proc, own));
        process(proc, 9, 8, &["/bin/etcd", "--listen-client-urls=https://192.0.2.11:2379"]);
        assert!(!is_etcd_absent(proc, own));
        // An unreadable process could be etcd.
        fs::remove_file(proc.join("9/cmdline")).unwrap();
        fs::create_dir(proc.join("9/cmdline")).unwrap();
        assert!(!is_etcd_absent(proc, own));
    }
}
