//! Reads the node's TCP sockets from `/proc/net/tcp` and `tcp6` (see `docs/design/pivot.md`). The
//! agent runs in the node's network namespace, so its `/proc/net` is the node's.

use std::collections::{BTreeMap, BTreeSet};
use std::net::SocketAddr;
use std::path::Path;

use etcd_operator_api::member::{ClientCount, OwnCount};
pub(crate) use etcd_operator_node::sockets::Socket;
use etcd_operator_node::sockets::{TcpState, covers, read_table};

use crate::args::AgentArgs;
use crate::problem::Problem;

/// Counts each listener's established connections by remote IP. Connections to the same port on
/// loopback are counted under the loopback address.
pub(crate) fn clients(sockets: &[Socket], listeners: &[SocketAddr]) -> Vec<ClientCount> {
    listeners
        .iter()
        .map(|listener| {
            // A Service's address never appears in a socket, because it is translated to the node's.
            let listens_on_all_addresses = self::listener(sockets, listener)
                .is_some_and(|socket| socket.local.ip().is_unspecified());
            let mut remotes = BTreeMap::new();
            let is_client = |socket: &&Socket| {
                let local = socket.local;
                socket.state == TcpState::Established
                    && local.port() == listener.port()
                    && (listens_on_all_addresses
                        || local.ip() == listener.ip()
                        || local.ip().is_loopback())
            };
            for socket in sockets.iter().filter(is_client) {
                *remotes.entry(socket.remote.ip().to_string()).or_insert(0) += 1;
            }
            ClientCount { listener: listener.to_string(), remotes }
        })
        .collect()
}

/// Counts the operator's established connections to each address by local IP: those with the
/// controller's UID, and those of this process.
pub(crate) fn operator_connections(
    sockets: &[Socket],
    to: &[SocketAddr],
    controller_uid: u32,
    inodes: &BTreeSet<u64>,
) -> Vec<OwnCount> {
    to.iter()
        .map(|to| {
            let mut locals = BTreeMap::new();
            let is_operators = |socket: &&Socket| {
                socket.state == TcpState::Established
                    && socket.remote == *to
                    && (socket.uid == controller_uid || inodes.contains(&socket.inode))
            };
            for socket in sockets.iter().filter(is_operators) {
                *locals.entry(socket.local.ip().to_string()).or_insert(0) += 1;
            }
            OwnCount { to: to.to_string(), locals }
        })
        .collect()
}

/// The socket that listens on the address, or on its port on all addresses.
pub(crate) fn listener<'a>(sockets: &'a [Socket], address: &SocketAddr) -> Option<&'a Socket> {
    sockets.iter().find(|socket| socket.state == TcpState::Listen && covers(socket.local, *address))
}

/// All TCP sockets of the node.
pub(crate) fn read(args: &AgentArgs) -> Result<Vec<Socket>, Problem> {
    let mut all = Vec::new();
    for name in ["net/tcp", "net/tcp6"] {
        let path = args.proc.join(name);
        match read_table(&path) {
            Ok(table) => all.extend(table),
            // The kernel has no IPv6.
            Err(error) if error.kind() == std::io::ErrorKind::NotFound && name == "net/tcp6" => {}
            Err(error) => return Err(Problem::file("read", &path, &error)),
        }
    }
    Ok(all)
}

/// Inodes of this process's sockets.
pub(crate) fn own_inodes(proc: &Path) -> BTreeSet<u64> {
    let Ok(entries) = std::fs::read_dir(proc.join("self/fd")) else { return BTreeSet::new() };
    entries
        .flatten()
        .filter_map(|entry| std::fs::read_link(entry.path()).ok())
        .filter_map(|target| {
            target.to_str()?.strip_prefix("socket:[")?.strip_suffix(']')?.parse().ok()
        })
        .collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    const TCP: &str = include_str!("sockets/tcp.txt");
    const TCP6: &str = include_str!("sockets/tcp6.txt");

    fn parse(table: &str) -> Vec<Socket> {
        let file = tempfile::NamedTempFile::new().unwrap();
        std::fs::write(&file, table).unwrap();
        read_table(file.path()).unwrap()
    }

    fn all() -> Vec<Socket> {
        let mut all = parse(TCP);
        all.extend(parse(TCP6));
        all
    }

    fn at(text: &str) -> SocketAddr {
        text.parse().unwrap()
    }

    #[test]
    fn clients_are_counted_by_remote_address() {
        let counts = clients(
            &all(),
            &[at("192.0.2.11:2379"), at("[2001:db8::1]:2379"), at("192.0.2.99:2379")],
        );
        let expected = BTreeMap::from([("192.0.2.10".to_owned(), 2), ("192.0.2.13".to_owned(), 1)]);
        assert_eq!(
            counts[0],
            ClientCount { listener: "192.0.2.11:2379".into(), remotes: expected }
        );
        assert_eq!(counts[1].remotes, BTreeMap::from([("2001:db8::2".to_owned(), 1)]));
        // A listener without clients is reported too, which shows that it was checked.
        assert!(counts[2].remotes.is_empty());
    }

    #[test]
    fn loopback_clients_are_counted_separately() {
        let loopback = "  sl
   0: 0100007F:094B 0100007F:D431 01 00000000:00000000 02:000005D6 00000000 \
      0 0 101 2 0000000000000000 20 4 30 10 -1
   1: 0100007F:094C 0100007F:D432 01 00000000:00000000 02:000005D6 00000000 \
      0 0 102 2 0000000000000000 20 4 30 10 -1";
        let counts = clients(&parse(loopback), &[at("192.0.2.11:2379")]);
        assert_eq!(counts[0].remotes, BTreeMap::from([("127.0.0.1".to_owned(), 1)]));
    }

    #[test]
    fn clients_that_come_through_a_service_are_counted() {
        let socket = |local, remote, state| Socket {
            local: at(local),
            remote: at(remote),
            state,
            uid: 0,
            inode: 1,
        };
        let sockets = [
            socket("[::]:12379", "[::]:0", TcpState::Listen),
            socket("192.0.2.11:12379", "192.0.2.12:40000", TcpState::Established),
        ];
        let counts = clients(&sockets, &[at("10.3.0.20:12379")]);
        assert_eq!(counts[0].remotes, BTreeMap::from([("192.0.2.12".to_owned(), 1)]));
    }

    #[test]
    fn operator_connections_are_those_of_the_controller_and_the_agent() {
        let counts =
            operator_connections(&all(), &[at("192.0.2.10:12379")], 23790, &BTreeSet::from([104]));
        assert_eq!(counts[0].locals, BTreeMap::from([("192.0.2.11".to_owned(), 2)]));
    }

    #[test]
    fn a_listener_on_the_wildcard_address_is_found() {
        assert_eq!(listener(&all(), &at("192.0.2.11:2379")).unwrap().inode, 100);
        assert_eq!(listener(&all(), &at("192.0.2.11:8080")).unwrap().inode, 200);
        assert!(listener(&all(), &at("192.0.2.12:2379")).is_none());
    }

    #[test]
    fn this_machines_own_table_is_readable() {
        let socket = std::net::TcpListener::bind("127.0.0.1:0").unwrap();
        let args = AgentArgs::default();
        let found = read(&args).unwrap();
        let entry = listener(&found, &socket.local_addr().unwrap()).expect("our own listener");
        assert!(own_inodes(&args.proc).contains(&entry.inode));
    }
}
