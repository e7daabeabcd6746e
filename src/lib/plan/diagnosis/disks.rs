//! The findings about the file systems that etcd needs: one that is read-only, or out of space or inodes.
//!
//! The data's file system needs 128 MiB free for etcd's log, and the runtime's 1 MiB. It is a warning
//! if the data's has that much, but no room for the second database that a defragmentation writes.

use etcd_operator_types::Bytes;

use super::Severity::{Critical, Warning};
use super::evidence::Missing;
use super::node::LOG_RESERVE;
use super::{Content, Disk, Facts, Finding, Mount, Node, Problem};

/// The free space that `/run` and the pods' logs need. The start of a container or a service writes
/// only a few small files.
const RUNTIME_RESERVE: u64 = 1 << 20;
const FREE_SPACE: &str =
    "free space there, or grow it; delete nothing in etcd's directory `member`";

impl Node {
    pub(super) fn disks(&self) -> impl Iterator<Item = &Disk> {
        self.disk.iter().chain(&self.other_disks)
    }
}

impl Disk {
    /// Why the file system cannot take the writes that it is needed for.
    pub(super) fn obstacle(&self) -> Option<String> {
        let reserve = match self.content {
            Content::Data => LOG_RESERVE,
            Content::Runtime => RUNTIME_RESERVE,
        };
        if self.mount == Mount::ReadOnly {
            Some(format!("the file system of {} is read-only", self.path))
        } else if self.is_out_of_inodes {
            Some(format!("the file system of {} has no free inode", self.path))
        } else {
            (self.free < reserve).then(|| self.free_space())
        }
    }

    /// The evidence with which this file system passes the check `Machine`.
    pub(super) fn observation(&self) -> Result<String, Missing> {
        match self.mount {
            Mount::Writable => Ok(format!("{}, and is mounted for writing", self.free_space())),
            Mount::ReadOnly | Mount::Unknown => Err(format!(
                "{} is read-only for this command; run it as root on the machine itself",
                self.path
            )),
        }
    }

    fn free_space(&self) -> String {
        let free = Bytes(self.free);
        format!("the file system of {} has {free} of {} free", self.path, Bytes(self.size))
    }
}

pub(super) fn findings(facts: &Facts) -> Vec<Finding> {
    let Some(node) = &facts.node else { return Vec::new() };
    let unusable = node.disks().filter_map(|disk| unusable(node, disk));
    unusable.chain(no_room_for_a_copy(facts, node)).collect()
}

fn unusable(node: &Node, disk: &Disk) -> Option<Finding> {
    let obstacle = disk.obstacle()?;
    let (severity, effect) = match disk.content {
        Content::Data => (Critical, "etcd stops when it cannot extend its log"),
        Content::Runtime if node.may_serve => (Warning, "etcd may not start again"),
        Content::Runtime => (Critical, "containers and services need it to start"),
    };
    let (problem, next) = match disk.mount {
        Mount::ReadOnly => (
            Problem::DiskReadOnly,
            "look for disk errors in `dmesg`. If there are any, copy etcd's data to another disk \
             before you repair the file system. Otherwise remount it for writing, and check \
             /etc/fstab",
        ),
        Mount::Writable | Mount::Unknown => (Problem::DiskFull, FREE_SPACE),
    };
    Some(Finding::new(problem, severity, format!("{obstacle}: {effect}"), next))
}

fn no_room_for_a_copy(facts: &Facts, node: &Node) -> Option<Finding> {
    let disk = node.disk.as_ref().filter(|disk| disk.obstacle().is_none())?;
    let database = facts.space.of(node.member?)?;
    (disk.free < LOG_RESERVE + database.in_use).then(|| {
        let effect = "a defragmentation or a snapshot from the leader would not fit";
        let evidence = format!("{}: {effect}", disk.free_space());
        Finding::new(Problem::DiskFull, Warning, evidence, FREE_SPACE)
    })
}
