//! A member of an etcd that its administrator runs by hand.

use std::path::Path;

use etcd_operator_test_etcd::{Member, Timeouts};

use super::installation::{Installation, NAMESPACE};
use crate::install::harness::{ROOT, Run, Shell};
use crate::wait::timeout_flag;

/// The flag with the private key of [`RECIPIENT`].
pub const IDENTITY: &str =
    concat!("--identity '", env!("CARGO_MANIFEST_DIR"), "/tests/fixtures/format-3/test-key.txt'");
pub const RECIPIENT: &str = "age1m73s6jam29hxs4pduaywjsery0p92fpvs9snnw04r7a63rfd05cqmg8feh";

pub struct Etcd<'a> {
    member: Member,
    installation: &'a Installation,
    /// The directory with its data and its certificates.
    pub shell: Shell,
}

impl<'a> Etcd<'a> {
    /// A member at `127.0.0.HOST` that has not started. Its address is also its name.
    pub fn new(installation: &'a Installation, host: u8) -> Self {
        let ip = format!("127.0.0.{host}");
        let url = |port: u16| format!("http://{ip}:{port}");
        let mut member =
            Member::at(&ip, &url(installation.client_port), &url(installation.peer_port));
        let shell = Shell::new();
        member.set_flag("data-dir", shell.path("data").display());
        member.set_timeouts(Timeouts::Stable);
        Self { member, installation, shell }
    }

    /// A running cluster of one member, without TLS.
    pub fn up(installation: &'a Installation, host: u8) -> Self {
        let mut etcd = Self::new(installation, host);
        etcd.start();
        etcd
    }

    /// Makes a new CA. From its next start on, the member requires a client certificate of that CA.
    pub fn issue_certificates(&self) {
        self.shell
            .run(&format!(
                "'{ROOT}'/tests/fixtures/kubespray/certificates.sh . cp1 {}",
                self.member.name
            ))
            .ok();
    }

    /// Applies a Secret with the CA, the client certificate and its key under these keys.
    pub fn apply_secret(&self, name: &str, [ca, certificate, key]: [&str; 3]) {
        let script = format!(
            "cd {}; kubectl create secret generic {name} -n {NAMESPACE} --dry-run=client -o json \
             --from-file={ca}=ca.pem,{certificate}=node-cp1.pem,{key}=node-cp1-key.pem \
             | kubectl apply -f -",
            self.shell.path("").display()
        );
        self.installation.cluster.run(&script).ok();
    }

    pub fn url(&self) -> String {
        format!("{}://{}:{}", self.scheme(), self.member.name, self.installation.client_port)
    }

    /// Starts the member, or kills and restarts it.
    pub fn start(&mut self) {
        self.member.stop();
        self.configure();
        self.member.start_alone();
    }

    /// Adds a voter to this cluster of one.
    pub fn add_member(&self, host: u8) -> Self {
        let mut new = Self::new(self.installation, host);
        new.configure();
        new.member.join_anew(&self.member);
        new
    }

    /// Takes the leadership from the other member, and removes it.
    pub fn remove_member(&self, old: Self) {
        old.ctl(&format!("move-leader {:x}", self.member.id())).ok();
        self.ctl(&format!("member remove {:x}", old.member.id())).ok();
    }

    /// Replaces the data with a backup's, and starts on it. The token decides the cluster's ID.
    pub fn restore(&mut self, backup: &Path, token: &str) {
        self.member.stop();
        let script = format!(
            "rm -rf data; etcd-operator snapshot restore {} data {IDENTITY} \
             --etcdutl $ETCD_BIN/etcdutl -- --name {} --initial-cluster {} \
             --initial-advertise-peer-urls {} --initial-cluster-token {token}",
            backup.display(),
            self.member.name,
            self.member.as_peer(),
            self.member.peer
        );
        self.shell.run(&script).ok();
        self.start();
    }

    pub fn put(&self, key: &str) {
        self.ctl(&format!("put {key} value")).ok();
    }

    pub fn keys(&self) -> Vec<String> {
        self.ctl("get '' --prefix --keys-only").ok().split_whitespace().map(str::to_owned).collect()
    }

    pub fn ctl(&self, arguments: &str) -> Run {
        let certificates = "--cacert ca.pem --cert node-cp1.pem --key node-cp1-key.pem";
        self.shell.run(&format!(
            "$ETCD_BIN/etcdctl --endpoints {} {} {} {arguments}",
            self.url(),
            if self.has_tls() { certificates } else { "" },
            timeout_flag("command-timeout")
        ))
    }

    /// Every member also advertises a URL that the controller must not follow.
    fn configure(&mut self) {
        let url = self.url();
        let forbidden = self.installation.forbidden_url(self.scheme());
        self.member.set_flag("listen-client-urls", &url);
        self.member.set_flag("advertise-client-urls", format!("{url},{forbidden}"));
        if self.has_tls() {
            self.member.set_flag("client-cert-auth", "true");
            self.member.set_flag("trusted-ca-file", self.shell.path("ca.pem").display());
            self.member.set_flag("cert-file", self.shell.path("member-cp1.pem").display());
            self.member.set_flag("key-file", self.shell.path("member-cp1-key.pem").display());
        }
    }

    fn has_tls(&self) -> bool {
        self.shell.path("ca.pem").exists()
    }

    fn scheme(&self) -> &'static str {
        if self.has_tls() { "https" } else { "http" }
    }
}

/// The keys that a new etcd at `127.0.0.HOST` serves after a restore of this backup.
pub fn restored_keys(installation: &Installation, backup: &Path, host: u8) -> Vec<String> {
    let mut copy = Etcd::new(installation, host);
    copy.restore(backup, "copy");
    copy.keys()
}
