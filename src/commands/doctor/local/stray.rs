//! Notices a *stray*: a running etcd that has taken the client port of the machine's real etcd, and
//! has other data. For example, a distribution's package may start an empty etcd before kubeadm's.
//!
//! The running etcd may also be the right one, and the stopped one a leftover. So it counts as a
//! stray only if the stopped etcd has more writes, or is set up more firmly (see `Setup`).

use std::net::{Ipv4Addr, SocketAddr};
use std::os::unix::fs::MetadataExt as _;

use etcd_operator_etcd::db::Db;
use etcd_operator_etcd::wal;
use etcd_operator_node::sockets::covers;
use etcd_operator_plan::diagnosis::{Instance, Stray};
use etcd_operator_types::url;

use super::machine::{Candidate, Runner};
use super::program::{CLIENT_PORT, Program};

/// The revision of an etcd to which nothing was written.
const EMPTY: i64 = 1;

/// How clearly the machine is set up to run an etcd. A unit may be disabled, and a static pod cannot.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Setup {
    Unknown,
    Unit,
    StaticPod,
}

impl Setup {
    fn of(runner: &Runner) -> Self {
        match runner {
            Runner::Kubelet(_) | Runner::Keeper(_) => Self::StaticPod,
            Runner::Unit(_) => Self::Unit,
            Runner::Other => Self::Unknown,
        }
    }
}

/// Compares `etcd` with `all` etcds that were found, as processes or in files.
pub(super) fn find(etcd: &Program, all: &[Candidate]) -> Option<Stray> {
    let process = etcd.process?;
    let with_data = |data| all.iter().filter(move |other| data_dir_id(&other.etcd) == Some(data));
    // The running etcd may have been found several times: as a process, and in its pod or unit.
    let setup = with_data(data_dir_id(etcd)?).map(|same| Setup::of(&same.runner)).max()?;
    all.iter().find_map(|Candidate { etcd: other, runner }| {
        let port = shared_port(etcd, other)?;
        let is_in_use = with_data(data_dir_id(other)?).any(|same| same.etcd.is_running);
        if is_in_use || wal::owner(&other.wal_dir()).is_err() {
            return None;
        }
        let running = describe(etcd);
        let configured = describe(other);
        let revisions = configured.revision.zip(running.revision);
        let has_more_writes = revisions.is_some_and(|(stopped, live)| stopped > live);
        let was_never_used = configured.revision == Some(EMPTY) && running.revision != Some(EMPTY);
        let is_meant = has_more_writes || (Setup::of(runner) > setup && !was_never_used);
        is_meant.then_some(Stray { port, process, running, configured })
    })
}

/// The device and the inode of the data directory, which has another path in each container.
fn data_dir_id(etcd: &Program) -> Option<(u64, u64)> {
    etcd.data_dir().path.metadata().ok().map(|dir| (dir.dev(), dir.ino()))
}

fn describe(etcd: &Program) -> Instance {
    let revision = Db::open(&etcd.database()).and_then(|mut database| database.revision());
    Instance {
        origin: etcd.origin.clone(),
        data_dir: etcd.data_dir().shown,
        revision: revision.ok().map(|revision| revision.max(EMPTY)),
    }
}

/// A client port on which only one of the two can listen.
fn shared_port(first: &Program, second: &Program) -> Option<u16> {
    let taken = listeners(first);
    let is_taken = |wanted: &SocketAddr| {
        taken.iter().any(|bound| covers(*bound, *wanted) || covers(*wanted, *bound))
    };
    listeners(second).into_iter().find(is_taken).map(|address| address.port())
}

fn listeners(etcd: &Program) -> Vec<SocketAddr> {
    let urls = etcd.list("listen-client-urls");
    if urls.is_empty() {
        return vec![(Ipv4Addr::LOCALHOST, CLIENT_PORT).into()];
    }
    urls.iter().filter_map(|url| url::address(&url.replace("localhost", "127.0.0.1"))).collect()
}
