//! The processes and sockets in a node's `/proc`.

use std::fs;
use std::net::Ipv4Addr;
use std::path::Path;

use etcd_operator_model::raft::ProcessState;
use etcd_operator_model::world::ip;
use etcd_operator_model::{BOOT, World, nodes};
use etcd_operator_relay::{DEFAULT_PORT, url};
use etcd_operator_types::MemberId;

use super::{Disks, boot_ip, boot_node};

/// The connections of etcd's gateway to its own server, which the controller subtracts.
const GATEWAY_CONNECTIONS: u32 = 2;

/// The first PID for API servers.
const API_SERVER_PIDS: u64 = 100;

/// The first PIDs for boot etcd and for members. A later start gets a higher PID.
const BOOT_PIDS: u64 = 1_000;

pub(super) const MEMBER_PIDS: u64 = 1_000_000_000;

/// Updates boot etcd's entry in `/proc`.
pub(crate) fn boot_process(root: &Path, world: &World, node: usize) {
    etcd_process(root, world, node, Some(BOOT), BOOT_PIDS);
}

/// Updates a member's entry in its node's `/proc`.
pub(super) fn etcd_process(
    root: &Path,
    world: &World,
    node: usize,
    id: Option<MemberId>,
    pids: u64,
) {
    let proc = root.join(nodes::name(node)).join("proc");
    let pid = match id.and_then(|id| world.raft.processes.get(&id)).map(|p| p.state) {
        Some(ProcessState::Up { since }) => Some(pids + since / 50),
        // A draining process keeps its PID.
        Some(ProcessState::Draining { .. }) => existing(&proc, pids),
        Some(ProcessState::Down) | None => None,
    };
    let old = existing(&proc, pids);
    if old == pid {
        return;
    }
    if let Some(old) = old {
        let _ = fs::remove_dir_all(proc.join(old.to_string()));
    }
    if let Some(pid) = pid {
        let dir = proc.join(pid.to_string());
        let serves = if pids == BOOT_PIDS {
            format!("{}:12379", ip(node))
        } else {
            format!("{}:2379", world.address(node))
        };
        let listen = format!("etcd\0--listen-client-urls=https://{serves}\0");
        let stat = format!("{pid} (etcd) S 1{}", " 0".repeat(48));
        let made = fs::create_dir_all(&dir)
            .and_then(|()| fs::write(dir.join("stat"), stat))
            .and_then(|()| fs::write(dir.join("cmdline"), listen));
        assert!(made.is_ok(), "{made:?}");
    }
}

fn existing(proc: &Path, pids: u64) -> Option<u64> {
    let mut all =
        fs::read_dir(proc).ok()?.flatten().filter_map(|e| e.file_name().to_str()?.parse().ok());
    all.find(|pid| *pid >= BOOT_PIDS && (*pid >= MEMBER_PIDS) == (pids == MEMBER_PIDS))
}

impl Disks {
    /// Writes the API servers' command lines.
    pub(super) fn api_servers(&self, world: &World) -> std::io::Result<()> {
        let direct = world.servers.iter().map(|server| {
            let seats = (0..world.nodes.len()).filter(|_| !server.lists_only_boot());
            let mut urls = vec![format!("https://{}:12379", boot_ip(world))];
            urls.extend(seats.map(|node| format!("https://{}:2379", ip(node))));
            (server.node, urls.join(","))
        });
        let relayed = world.relays.iter().map(|relay| (relay.node, url(DEFAULT_PORT)));
        for (pid, (node, urls)) in (API_SERVER_PIDS..).zip(direct.chain(relayed)) {
            let dir = self.agent_args(node).proc.join(pid.to_string());
            fs::create_dir(&dir)?;
            fs::write(dir.join("cmdline"), format!("kube-apiserver\0--etcd-servers={urls}\0"))?;
        }
        Ok(())
    }

    /// `/proc/net/tcp` of a node: its etcds' listeners, and their clients' connections.
    pub(super) fn sockets(&mut self, world: &World, node: usize) {
        let boot = (boot_node(world) == Some(node)).then_some((BOOT, 12_379));
        let member = world.nodes[node].keeper.as_ref().and_then(|k| Some((k.data?, 2_379)));
        let etcds = boot.into_iter().chain(member);
        let listeners: Vec<_> =
            etcds.filter_map(|(id, port)| Listener::of(world, node, id, port)).collect();
        if self.sockets[node].as_ref() == Some(&listeners) {
            return;
        }
        let mut text = String::from(
            "  sl  local_address rem_address   st tx_queue rx_queue tr tm->when retrnsmt   uid  \
             timeout inode\n",
        );
        text.extend(listeners.iter().flat_map(Listener::lines));
        let wrote = fs::write(self.agent_args(node).proc.join("net/tcp"), text);
        assert!(wrote.is_ok(), "{wrote:?}");
        self.sockets[node] = Some(listeners);
    }
}

/// An etcd's client port.
#[derive(Clone, PartialEq)]
pub(super) struct Listener {
    ip: Ipv4Addr,
    port: u16,
    /// Each client's address, and its number of connections.
    clients: Vec<(Ipv4Addr, u32)>,
}

impl Listener {
    fn of(world: &World, node: usize, id: MemberId, port: u16) -> Option<Self> {
        let ProcessState::Up { .. } = world.raft.processes.get(&id)?.state else { return None };
        let address = |node| world.address(node).parse().expect("an IPv4 address");
        let mut clients = vec![(address(node), GATEWAY_CONNECTIONS)];
        let direct = (0..).zip(&world.servers);
        clients.extend(direct.map(|(n, it)| (Ipv4Addr::new(10, 0, 1, n), it.sockets_to(id))));
        clients.extend(world.relays.iter().map(|it| (address(it.node), it.sockets_to(id))));
        Some(Self { ip: address(node), port, clients })
    }

    fn lines(&self) -> Vec<String> {
        let hex =
            |ip: Ipv4Addr, port| format!("{:08X}:{port:04X}", u32::from_ne_bytes(ip.octets()));
        let line = |ip, port: u16, state: &str| {
            let (local, remote) = (hex(self.ip, self.port), hex(ip, port));
            format!(
                "0: {local} {remote} {state} 00000000:00000000 00:00000000 00000000 0 0 9 1 0\n"
            )
        };
        let remotes = self.clients.iter().flat_map(|(ip, count)| (0..*count).map(|_| *ip));
        let established = remotes.zip(40_000..).map(|(ip, port)| line(ip, port, "01"));
        established.chain([line(Ipv4Addr::UNSPECIFIED, 0, "0A")]).collect()
    }
}
