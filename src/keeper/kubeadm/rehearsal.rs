//! Tries what a takeover needs of the keeper's own pod, while kubeadm's pod still runs the member.

use std::net::{Ipv4Addr, TcpListener};
use std::path::Path;
use std::{fs, io};

use etcd_operator_node::contract::{Order, Paths};

/// What would keep the keeper from taking over, each with the way out.
pub fn findings(held: &Path, paths: &Paths, order: &Order) -> Vec<String> {
    let unwritable = |dir: &Path| {
        let error = try_writing(dir).err()?;
        Some(format!(
            "the keeper cannot write to {}: {error}; free space there, or allow the access in the \
             node's security policy",
            dir.display()
        ))
    };
    let port = order.etcd.client_http_port;
    let taken = TcpListener::bind((Ipv4Addr::LOCALHOST, port)).err().map(|error| {
        format!("etcd needs 127.0.0.1:{port}: {error}; stop the process that uses this port")
    });
    let dirs = held.parent().into_iter().chain([paths.dir.as_path(), paths.data.as_path()]);
    dirs.filter_map(unwritable).chain(taken).collect()
}

/// The file gets no name where the file system allows that, so that a crash leaves nothing.
fn try_writing(dir: &Path) -> io::Result<()> {
    use rustix::fs::{Access, Mode, OFlags, access, open};
    match open(dir, OFlags::TMPFILE | OFlags::WRONLY | OFlags::CLOEXEC, Mode::RUSR) {
        Ok(file) => io::Write::write_all(&mut fs::File::from(file), b"\n"),
        Err(rustix::io::Errno::OPNOTSUPP) => Ok(access(dir, Access::WRITE_OK)?),
        Err(error) => Err(error.into()),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn all_findings_are_reported_and_nothing_is_left_behind() {
        let dir = tempfile::tempdir().unwrap();
        let paths = Paths::of(dir.path().into(), dir.path().into());
        let text = include_str!("../../../tests/fixtures/format-1/documents/order.json");
        let mut order: Order = serde_json::from_str(text).unwrap();
        order.etcd.client_http_port = 0;
        assert_eq!(findings(&dir.path().join("held"), &paths, &order), [""; 0]);
        assert_eq!(fs::read_dir(dir.path()).unwrap().count(), 0);

        let other = TcpListener::bind((Ipv4Addr::LOCALHOST, 0)).unwrap();
        order.etcd.client_http_port = other.local_addr().unwrap().port();
        let found = findings(&dir.path().join("missing/held"), &paths, &order);
        assert!(found[0].contains("cannot write") && found[1].contains("this port"), "{found:?}");
    }
}
