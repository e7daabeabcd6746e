//! An etcd without a keeper, which the tests use as boot etcd.

use std::fs;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};

use rustix::process::Signal;

use super::bed::Bed;
use super::{etcd_bin, kill, port};

/// Plain etcd without a keeper.
pub struct Plain {
    pub process: Child,
    pub client: String,
    pub peer: String,
    pub data: PathBuf,
}

impl Plain {
    pub fn start(bed: &Bed, name: &str) -> Self {
        let [client, peer] = [port(), port()].map(|port| format!("https://127.0.0.1:{port}"));
        Self::start_at(bed, name, &client, &peer)
    }

    /// A new cluster at these URLs.
    pub fn start_at(bed: &Bed, name: &str, client: &str, peer: &str) -> Self {
        let pki = bed.tmp.path().join(format!("{name}-pki"));
        bed.ca.write(&pki, &["127.0.0.1".parse().unwrap()]);
        let data = bed.tmp.path().join(format!("{name}-data"));
        let process = Command::new(etcd_bin("etcd"))
            .args(plain_flags(name, &data, &pki, client, peer))
            .arg(format!("--initial-cluster={name}={peer}"))
            .stdout(Stdio::null())
            .stderr(fs::File::create(bed.tmp.path().join(format!("{name}.log"))).unwrap())
            .spawn()
            .unwrap();
        let plain = Self { process, client: client.to_owned(), peer: peer.to_owned(), data };
        bed.etcdctl(&plain.client, &["endpoint", "health"]);
        plain
    }

    pub fn signal(&self, signal: Signal) {
        kill(self.process.id(), signal);
    }

    pub fn kill(&mut self) {
        let _ = self.process.kill();
        let _ = self.process.wait();
    }
}

pub fn plain_flags(name: &str, data: &Path, pki: &Path, client: &str, peer: &str) -> Vec<String> {
    let file = |f: &str| pki.join(f).display().to_string();
    let mut flags = vec![
        format!("--name={name}"),
        format!("--data-dir={}", data.display()),
        format!("--listen-client-urls={client}"),
        format!("--advertise-client-urls={client}"),
        format!("--listen-peer-urls={peer}"),
        format!("--initial-advertise-peer-urls={peer}"),
        "--client-cert-auth".into(),
        "--peer-client-cert-auth".into(),
        format!("--trusted-ca-file={}", file("ca.crt")),
        format!("--cert-file={}", file("server.crt")),
        format!("--key-file={}", file("server.key")),
        format!("--peer-trusted-ca-file={}", file("ca.crt")),
        format!("--peer-cert-file={}", file("peer.crt")),
        format!("--peer-key-file={}", file("peer.key")),
    ];
    // The keeper sets the same limit. etcd 3.5 has a fixed limit of one learner.
    let version = Command::new(etcd_bin("etcd")).arg("--version").output().unwrap();
    if !String::from_utf8_lossy(&version.stdout).contains("Version: 3.5.") {
        flags.push("--max-learners=9".into());
    }
    flags
}

impl Drop for Plain {
    fn drop(&mut self) {
        self.kill();
    }
}
