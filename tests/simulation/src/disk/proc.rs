//! The processes and sockets in a node's `/proc`.

use std::fs;
use std::path::Path;

use etcd_operator_model::raft::ProcessState;
use etcd_operator_model::world::ip;
use etcd_operator_model::{BOOT, World, nodes};
use etcd_operator_types::MemberId;

use super::{Disks, boot_node};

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
        let made = fs::create_dir_all(&dir)
            .and_then(|()| fs::write(dir.join("stat"), format!("{pid} (etcd) S 1 1 1 0")))
            .and_then(|()| fs::write(dir.join("cmdline"), listen));
        debug_assert!(made.is_ok(), "{made:?}");
    }
}

fn existing(proc: &Path, pids: u64) -> Option<u64> {
    let mut all =
        fs::read_dir(proc).ok()?.flatten().filter_map(|e| e.file_name().to_str()?.parse().ok());
    all.find(|pid| (*pid >= MEMBER_PIDS) == (pids == MEMBER_PIDS))
}

impl Disks {
    /// `/proc/net/tcp` of a node: the API servers' connections.
    pub(super) fn sockets(&mut self, world: &World, node: usize) {
        let mut text = String::from(
            "  sl  local_address rem_address   st tx_queue rx_queue tr tm->when retrnsmt   uid  \
             timeout inode\n",
        );
        let here = |id: MemberId, port: u16, text: &mut String| {
            for (index, server) in world.servers.iter().enumerate() {
                for n in 0..server.sockets_to(id) {
                    let (local, remote) =
                        (hex(&[10, 0, 0, octet(node + 1)]), hex(&[10, 0, 1, octet(index)]));
                    text.push_str(&format!(
                        "   0: {local}:{port:04X} {remote}:{:04X} 01 00000000:00000000 \
                         00:00000000 00000000     0        0 {} 1 0\n",
                        40_000 + n,
                        900_000 + index * 1_000 + n as usize
                    ));
                }
            }
        };
        if boot_node(world) == Some(node) {
            here(BOOT, 12_379, &mut text);
        }
        if let Some(id) = world.nodes[node].keeper.as_ref().and_then(|k| k.data) {
            here(id, 2_379, &mut text);
        }
        let file = self.agent_args(node).proc.join("net/tcp");
        if let Some(shown) = self.sockets.get_mut(node).filter(|shown| **shown != text) {
            let wrote = fs::write(&file, &text);
            debug_assert!(wrote.is_ok(), "{wrote:?}");
            *shown = text;
        }
    }
}

fn octet(n: usize) -> u8 {
    u8::try_from(n).unwrap_or(u8::MAX)
}

fn hex(ip: &[u8; 4]) -> String {
    format!("{:08X}", u32::from_ne_bytes(*ip))
}
