//! Fault injection: partitions, degraded links, and paused or killed processes. Faults are applied
//! from the host, never through the API.

use std::collections::BTreeMap;
use std::fs;
use std::process::{Child, Command};
use std::time::Duration;

use procfs_core::FromRead as _;
use procfs_core::process::Stat;

use crate::cmd::{run, succeeds};
use crate::error::{Error, Result};
use crate::family::Network;
use crate::layout::{Node, Options};
use crate::network::lb_netns;

/// Our chain in a network namespace's raw table: it sees every packet first, those to pods too.
const CHAIN: &str = "EB-FAULT";

/// One end of a link: a node or the load balancer.
struct End {
    netns: String,
    /// Its own addresses and its pod CIDRs.
    sources: Vec<(Network, String)>,
}

fn end(options: &Options, name: &str) -> Result<End> {
    let networks = options.family.networks().iter().copied();
    if name == "lb" {
        let sources = networks.map(|it| (it, it.ip(Network::LB).to_string())).collect();
        return Ok(End { netns: lb_netns(), sources });
    }
    let node =
        options.node(name).map_err(|e| Error::State(format!("{e}, or `lb`, the load balancer")))?;
    let sources = networks.clone().zip(node.ips()).chain(networks.zip(node.pod_cidrs())).collect();
    Ok(End { netns: node.netns(), sources })
}

fn iptables(network: Network, netns: &str, args: &[&str]) -> Result<String> {
    let netns = format!("--net=/run/netns/{netns}");
    let mut command = vec!["nsenter", &netns, network.iptables(), "-w", "-t", "raw"];
    command.extend(args);
    run(&command)
}

fn chain(network: Network, netns: &str) -> Result<()> {
    if iptables(network, netns, &["-n", "-L", CHAIN]).is_err() {
        iptables(network, netns, &["-N", CHAIN])?;
        iptables(network, netns, &["-I", "PREROUTING", "-j", CHAIN])?;
        iptables(network, netns, &["-I", "OUTPUT", "-j", CHAIN])?;
        if network == Network::V6 {
            // Like ARP, neighbour discovery passes, so that a sender gets no error.
            iptables(network, netns, &["-A", CHAIN, "-p", "ipv6-icmp", "-j", "ACCEPT"])?;
        }
    }
    Ok(())
}

/// In which direction a link is cut.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Direction {
    /// Packets are dropped in both directions.
    Both,
    /// The first end drops packets from the second.
    OneWay,
}

/// Cuts the link between two nodes (or a node and `lb`) by silently dropping packets.
///
/// # Errors
/// If one is unknown or off.
pub fn partition(options: &Options, a: &str, b: &str, direction: Direction) -> Result<()> {
    let (first, second) = (end(options, a)?, end(options, b)?);
    if first.netns == second.netns {
        return Err(Error::State(format!("partition {a} {b}: name two different ends")));
    }
    let drop_from = |receiver: &End, sender: &End| -> Result<()> {
        sender.sources.iter().try_for_each(|(network, source)| {
            chain(*network, &receiver.netns)?;
            iptables(*network, &receiver.netns, &["-A", CHAIN, "-s", source, "-j", "DROP"])
                .map(drop)
        })
    };
    drop_from(&first, &second)?;
    match direction {
        Direction::Both => drop_from(&second, &first),
        Direction::OneWay => Ok(()),
    }
}

/// Degrades a node's link in both directions with random packet loss, a rate limit, or both.
///
/// # Errors
/// If the node is off or a value is invalid.
pub fn link(node: &Node, loss: Option<&str>, rate: Option<&str>) -> Result<()> {
    let netns = node.netns();
    if let Some(loss) = loss {
        let percent =
            loss.trim_end_matches('%').parse::<f64>().ok().filter(|p| (0.0..=100.0).contains(p));
        let percent =
            percent.ok_or_else(|| Error::State(format!("--loss {loss}: a percentage like 30%")))?;
        let probability = format!("{:.4}", percent / 100.0);
        for side in ["-i", "-o"] {
            let random = ["-m", "statistic", "--mode", "random", "--probability", &probability];
            // -o has no meaning in PREROUTING, so each direction has a rule in the hook that knows
            // its interface.
            let hook = if side == "-i" { "PREROUTING" } else { "OUTPUT" };
            let mut rule = vec!["-A", hook, side, "eth0"];
            rule.extend(random);
            rule.extend(["-m", "comment", "--comment", CHAIN, "-j", "DROP"]);
            for network in node.family.networks() {
                chain(*network, &netns)?;
                iptables(*network, &netns, &rule)?;
            }
        }
    }
    if let Some(rate) = rate {
        let shape = ["root", "tbf", "rate", rate, "burst", "32kbit", "latency", "400ms"];
        let mut out = vec!["tc", "-n", &netns, "qdisc", "replace", "dev", "eth0"];
        out.extend(shape);
        run(&out)?;
        let veth = node.veth();
        let mut back = vec!["tc", "qdisc", "replace", "dev", &veth];
        back.extend(shape);
        run(&back)?;
    }
    Ok(())
}

/// Removes all network faults from the running nodes.
///
/// # Errors
/// If a rule cannot be removed.
pub fn heal(options: &Options) -> Result<()> {
    let nodes = options.machines();
    let mut spaces: Vec<_> = nodes.iter().map(Node::netns).collect();
    spaces.push(lb_netns());
    for netns in spaces.iter().filter(|n| std::path::Path::new("/run/netns").join(n).exists()) {
        // Only the bed uses the raw table.
        for network in options.family.networks() {
            iptables(*network, netns, &["-F"])?;
            let _ = iptables(*network, netns, &["-X", CHAIN]);
        }
    }
    for node in &nodes {
        for command in [
            vec!["tc", "-n", &node.netns(), "qdisc", "delete", "dev", "eth0", "root"],
            vec!["tc", "qdisc", "delete", "dev", &node.veth(), "root"],
        ] {
            // This fails if there is no qdisc.
            succeeds(&command);
        }
    }
    Ok(())
}

/// The active faults of a node, for `status`.
#[must_use]
pub fn active(node: &Node) -> Vec<String> {
    let netns = node.netns();
    if !std::path::Path::new("/run/netns").join(&netns).exists() {
        return Vec::new();
    }
    let mut found = Vec::new();
    let networks = node.family.networks().iter();
    let rules: Vec<_> = networks.filter_map(|it| iptables(*it, &netns, &["-S"]).ok()).collect();
    for line in rules.iter().flat_map(|it| it.lines()).filter(|l| l.ends_with("-j DROP")) {
        let words: Vec<_> = line.split_whitespace().collect();
        let after = |flag: &str| words.iter().skip_while(|w| **w != flag).nth(1).copied();
        match (after("-s"), after("--probability"), after("-i")) {
            (Some(source), ..) => found.push(format!("hears nothing of {source}")),
            (None, Some(p), Some(_)) => found.push(format!("loses packets with probability {p}")),
            _ => (),
        }
    }
    let shaped = run(&["tc", "-n", &netns, "qdisc", "show", "dev", "eth0"]).unwrap_or_default();
    found.extend(shaped.lines().filter(|l| l.contains("tbf")).map(|l| l.trim().to_owned()));
    found
}

/// A process of a node.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Process {
    /// Any etcd except boot etcd.
    Etcd,
    /// Boot etcd.
    BootEtcd,
    /// `etcd-operator keeper`.
    Keeper,
    /// The relay's worker.
    Relay,
    /// `etcd-operator agent`.
    Agent,
    /// `etcd-operator controller`.
    Controller,
    /// Any API server, the temporary one too.
    KubeApiserver,
    /// The kubelet.
    Kubelet,
    /// kube-proxy.
    KubeProxy,
    /// containerd, without its shims.
    Containerd,
}

impl std::str::FromStr for Process {
    type Err = String;
    fn from_str(name: &str) -> std::result::Result<Self, String> {
        Ok(match name {
            "etcd" => Self::Etcd,
            "boot-etcd" => Self::BootEtcd,
            "keeper" => Self::Keeper,
            "relay" => Self::Relay,
            "agent" => Self::Agent,
            "controller" => Self::Controller,
            "kube-apiserver" => Self::KubeApiserver,
            "kubelet" => Self::Kubelet,
            "kube-proxy" => Self::KubeProxy,
            "containerd" => Self::Containerd,
            other => {
                return Err(format!(
                    "`{other}`: etcd, boot-etcd, keeper, relay, agent, controller, \
                     kube-apiserver, kubelet, kube-proxy or containerd"
                ));
            }
        })
    }
}

impl Process {
    /// Whether a command line is this process's.
    fn matches(self, arguments: &[String]) -> bool {
        let Some((program, rest)) = arguments.split_first() else {
            return false;
        };
        let program = program.rsplit('/').next().unwrap_or_default();
        let operator = |verb: &str| {
            let first = rest.iter().find(|a| !a.starts_with('-'));
            program.starts_with("etcd-operator") && first.is_some_and(|a| a == verb)
                // The keeper's binary on a node may be called by its role.
                || program == verb
        };
        let boot = rest.iter().any(|a| a == "--name=boot");
        match self {
            Self::Etcd => program == "etcd" && !boot,
            Self::BootEtcd => program == "etcd" && boot,
            Self::Keeper => operator("keeper") && rest.first().is_none_or(|a| a != "stand-in"),
            Self::Relay => {
                program.starts_with("relay") && rest.get(1).is_some_and(|verb| verb == "worker")
            }
            Self::Agent => operator("agent"),
            Self::Controller => operator("controller"),
            Self::KubeApiserver => program == "kube-apiserver",
            Self::Kubelet => program == "kubelet",
            Self::KubeProxy => program == "kube-proxy",
            Self::Containerd => program == "containerd",
        }
    }
}

/// The host PIDs of the matching processes among the descendants of a node's init.
///
/// # Errors
/// If the node is off.
pub fn find(node: &Node, process: Process) -> Result<Vec<i32>> {
    let init = crate::node::init_pid(node).ok_or_else(|| {
        Error::State(format!("node {} is off: bed start {}", node.name, node.name))
    })?;
    let mut parents = BTreeMap::new();
    for entry in fs::read_dir("/proc").into_iter().flatten().flatten() {
        let Some(pid) = entry.file_name().to_str().and_then(|n| n.parse::<i32>().ok()) else {
            continue;
        };
        let stat = Stat::from_file(entry.path().join("stat"));
        parents.extend(stat.ok().map(|stat| (pid, stat.ppid)));
    }
    let of_node = |pid: i32| {
        let mut above = Some(pid);
        // The walk is bounded: a process table that changes while it is read can contain a cycle.
        for _ in 0..parents.len() {
            match above {
                Some(pid) if pid == init => return true,
                Some(pid) => above = parents.get(&pid).copied(),
                None => return false,
            }
        }
        false
    };
    let arguments = |pid: i32| -> Vec<String> {
        let text = fs::read(format!("/proc/{pid}/cmdline")).unwrap_or_default();
        let words = text.split(|b| *b == 0).filter(|a| !a.is_empty());
        words.map(|a| String::from_utf8_lossy(a).into_owned()).collect()
    };
    Ok(parents
        .keys()
        .copied()
        .filter(|pid| of_node(*pid) && process.matches(&arguments(*pid)))
        .collect())
}

/// What to do to a process.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Signal {
    /// SIGSTOP.
    Pause,
    /// SIGCONT.
    Resume,
    /// SIGKILL.
    Kill,
    /// SIGTERM.
    Terminate,
}

/// Signals all processes of that kind on the node and returns their PIDs.
///
/// # Errors
/// If there is none, or the node is off.
pub fn signal(node: &Node, process: Process, signal: Signal) -> Result<Vec<i32>> {
    let pids = find(node, process)?;
    if pids.is_empty() {
        return Err(Error::State(format!("no {process:?} runs on {}", node.name)));
    }
    let signal = match signal {
        Signal::Pause => rustix::process::Signal::STOP,
        Signal::Resume => rustix::process::Signal::CONT,
        Signal::Kill => rustix::process::Signal::KILL,
        Signal::Terminate => rustix::process::Signal::TERM,
    };
    for pid in &pids {
        if let Some(pid) = rustix::process::Pid::from_raw(*pid) {
            rustix::process::kill_process(pid, signal)
                .map_err(|e| Error::State(format!("signal to {pid:?}: {e}")))?;
        }
    }
    Ok(pids)
}

/// Delays a process's disk syncs until it is dropped.
#[derive(Debug)]
pub struct SlowDisk(Vec<Child>);

/// Adds `delay` to each fsync and fdatasync of the matching processes.
///
/// # Errors
/// If there is none, the node is off, or `strace` is not installed.
pub fn slow_disk(node: &Node, process: Process, delay: Duration) -> Result<SlowDisk> {
    let pids = find(node, process)?;
    if pids.is_empty() {
        return Err(Error::State(format!("no {process:?} runs on {}", node.name)));
    }
    let mut slow = SlowDisk(Vec::new());
    for pid in pids {
        let inject = format!("inject=fsync,fdatasync:delay_enter={}", delay.as_micros());
        let mut strace = Command::new("strace");
        strace.args([
            "-f",
            "-q",
            "-o",
            "/dev/null",
            "-e",
            "trace=fsync,fdatasync",
            "-e",
            &inject,
            "-p",
            &pid.to_string(),
        ]);
        let error = |e| Error::State(format!("strace: {e}: tests/packages.sh strace"));
        slow.0.push(strace.spawn().map_err(error)?);
    }
    Ok(slow)
}

impl Drop for SlowDisk {
    fn drop(&mut self) {
        for strace in &mut self.0 {
            // On SIGTERM strace detaches from its process before it exits.
            if let Some(pid) =
                i32::try_from(strace.id()).ok().and_then(rustix::process::Pid::from_raw)
            {
                let _ = rustix::process::kill_process(pid, rustix::process::Signal::TERM);
            }
            let _ = strace.wait();
        }
    }
}

#[cfg(test)]
mod tests {
    use super::Process;

    fn matches(process: Process, line: &str) -> bool {
        process.matches(&line.split(' ').map(str::to_owned).collect::<Vec<_>>())
    }

    #[test]
    fn processes_are_told_apart_by_their_command_line() {
        assert!(matches(Process::BootEtcd, "/usr/local/bin/etcd --name=boot"));
        assert!(!matches(Process::Etcd, "/usr/local/bin/etcd --name=boot"));
        assert!(matches(Process::Etcd, "etcd --config-file=/x"));
        assert!(!matches(Process::Etcd, "/etcd-operator keeper"));
        assert!(matches(Process::Keeper, "/x/bin/etcd-operator keeper --dir=/y"));
        assert!(matches(Process::Agent, "/etcd-operator agent"));
        assert!(!matches(Process::Agent, "/etcd-operator controller"));
        assert!(!matches(Process::Containerd, "/usr/bin/containerd-shim-runc-v2 -id containerd"));
    }
}
