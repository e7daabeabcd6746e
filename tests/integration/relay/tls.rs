//! The relay and the operator's etcd client take the certificates that etcd and etcdctl take, and
//! no others. Each verdict is compared with theirs.

use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::sync::Arc;

use etcd_operator_etcd::client::EtcdClient;
use etcd_operator_relay::files::TlsPolicy;
use etcd_operator_relay::status::CRL_FILE;
use rustls::ClientConfig;
use rustls::sign::{CertifiedKey, SingleCertAndKey};

use super::harness::{Member, Relay, cluster};
use crate::keeper::common::{Bed, PATIENCE, etcd_bin, wait_for};

/// What `certificates.sh` writes, and a member and a relay that trust its CAs.
struct Setup {
    relay: Relay,
    member: Member,
    dir: PathBuf,
    _bed: Bed,
}

impl Setup {
    fn new() -> Self {
        let bed = Bed::new();
        let dir = bed.tmp.path().to_owned();
        fs::write(dir.join("root.crt"), &bed.ca.certificate).unwrap();
        fs::write(dir.join("root.key"), &bed.ca.key).unwrap();
        let script =
            Path::new(env!("CARGO_MANIFEST_DIR")).join("tests/integration/relay/certificates.sh");
        let made = Command::new(script).current_dir(&dir).output().unwrap();
        assert!(made.status.success(), "{}", String::from_utf8_lossy(&made.stderr));
        let trusted = format!("--trusted-ca-file={}", dir.join("ca.crt").display());
        let member = cluster(&bed, 1, &[&trusted]).remove(0);
        let mut relay = Relay::started(&bed, "n0", &member.url);
        fs::copy(dir.join("ca.crt"), relay.paths.pki().join("ca.crt")).unwrap();
        relay.restart();
        Self { relay, member, dir, _bed: bed }
    }

    fn names(&self, prefix: &str) -> Vec<String> {
        let files = fs::read_dir(&self.dir).unwrap().map(|entry| entry.unwrap().file_name());
        let names = files.filter_map(|file| Some(file.to_str()?.strip_suffix(".crt")?.to_owned()));
        let names: Vec<String> = names.filter(|name| name.starts_with(prefix)).collect();
        assert!(names.len() > 10);
        names
    }

    fn read(&self, name: &str, extension: &str) -> Vec<u8> {
        fs::read(self.dir.join(name).with_extension(extension)).unwrap()
    }

    /// Makes this certificate the `role` in a directory of certificates.
    fn install(&self, name: &str, pki: &Path, role: &str) {
        for extension in ["crt", "key"] {
            fs::write(pki.join(role).with_extension(extension), self.read(name, extension))
                .unwrap();
        }
    }

    fn config(&self, name: &str) -> ClientConfig {
        let own = (&*self.read(name, "crt"), &*self.read(name, "key"));
        etcd_operator_tls::client_config(&self.read("ca", "crt"), Some(own)).expect(name)
    }

    fn serves(&self, url: &str, name: &str) -> bool {
        serves(url, self.config(name))
    }

    fn serves_etcdctl(&self, url: &str, name: &str) -> bool {
        let mut command = Command::new(etcd_bin("etcdctl"));
        command.args(["get", "any", "--endpoints", url, "--cacert=ca.crt", "--command-timeout=1s"]);
        command.args([format!("--cert={name}.crt"), format!("--key={name}.key")]);
        command.current_dir(&self.dir).output().unwrap().status.success()
    }

    fn wait_for_etcdctl(&self, url: &str, name: &str) {
        let what = format!("{url} to serve etcdctl with {name}");
        wait_for(&what, || self.relay.log(), || self.serves_etcdctl(url, name).then_some(()));
    }

    fn set_policy(&mut self, flags: &[(&str, &str)]) {
        let value = |name: &str| flags.iter().find(|flag| flag.0 == name).map(|flag| flag.1.into());
        self.relay.change_config(|config| config.tls = TlsPolicy::of(value));
        self.relay.restart();
    }

    fn serves_openssl(&self, options: &[&str]) -> bool {
        let mut command = Command::new("openssl");
        command.args(["s_client", "-cert", "good-p384.crt", "-key", "good-p384.key", "-connect"]);
        command.arg(format!("127.0.0.1:{}", self.relay.port)).args(options);
        command.current_dir(&self.dir).output().unwrap().status.success()
    }
}

fn serves(url: &str, tls: ClientConfig) -> bool {
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap();
    let result = runtime.block_on(async {
        EtcdClient::like_etcdctl(url, Some(tls)).await.unwrap().get("any", PATIENCE).await
    });
    result.inspect_err(|error| eprintln!("{error}")).is_ok()
}

#[test]
#[ignore = "needs etcd and openssl"]
fn the_relay_accepts_exactly_the_clients_that_etcd_accepts() {
    let mut setup = Setup::new();
    let (good, bad) = (setup.names("good-"), setup.names("bad-"));
    let mut cases = vec![("only-client", true), ("other-host", true), ("only-server", false)];
    cases.extend(
        good.iter().map(|name| (&**name, true)).chain(bad.iter().map(|name| (&**name, false))),
    );
    for (name, is_good) in &cases {
        assert_eq!(setup.serves(&setup.member.etcd.url, name), *is_good, "etcd and {name}");
    }
    for version in ["TLS1.3", "TLS1.2"] {
        setup.set_policy(&[("tls-max-version", version)]);
        let url = setup.relay.url();
        for (name, is_good) in &cases {
            assert_eq!(setup.serves(&url, name), *is_good, "{version} and {name}");
        }
        good.iter().for_each(|name| setup.wait_for_etcdctl(&url, name));

        // A certificate is public, so it proves nothing without its key.
        let [own, other] = ["good-v1", "good-ca-true"]
            .map(|name| setup.config(name).client_auth_cert_resolver.resolve(&[], &[]).unwrap());
        let mut config = setup.config("good-v1");
        let mixed = CertifiedKey::new(own.cert.clone(), Arc::clone(&other.key));
        config.client_auth_cert_resolver = Arc::new(SingleCertAndKey::from(mixed));
        assert!(!serves(&url, config), "{version}");
        assert!(setup.relay.status().refused.contains("BadSignature"));
    }
}

#[test]
#[ignore = "needs etcd and openssl; long"]
fn our_client_accepts_exactly_the_servers_that_etcdctl_accepts() {
    let setup = Setup::new();
    let (good, bad) = (setup.names("good-"), setup.names("bad-"));
    let mut cases = vec![("only-server", true), ("only-client", false), ("other-host", false)];
    // Version 1 has no place for a host's name.
    cases.extend(good.iter().map(|name| (&**name, !name.starts_with("good-v1"))));
    cases.extend(bad.iter().map(|name| (&**name, false)));
    let url = &setup.member.etcd.url;
    for (name, is_good) in cases {
        // etcd reads its certificate for each handshake.
        setup.install(name, &setup.member.etcd.pki(), "server");
        assert_eq!(setup.serves(url, "good-v1"), is_good, "{name}");
        if is_good {
            setup.wait_for_etcdctl(url, "good-v1");
        } else {
            assert!(!setup.serves_etcdctl(url, "good-v1"), "etcdctl and {name}");
        }
    }
}

#[test]
#[ignore = "needs etcd and openssl; long"]
fn the_relays_own_certificates_may_have_any_form_that_etcds_may_have() {
    let mut setup = Setup::new();
    setup.install("good-ca-true", &setup.member.etcd.pki(), "server");
    for (server, client) in [("good-chain", "good-v1"), ("good-one-file", "good-v1-chain")] {
        setup.install(server, &setup.relay.paths.pki(), "server");
        setup.install(client, &setup.relay.paths.pki(), "client");
        setup.relay.restart();
        setup.wait_for_etcdctl(&setup.relay.url(), "good-v1");
    }
}

#[test]
#[ignore = "needs etcd and openssl; long"]
fn etcds_revocation_list_versions_cipher_suites_and_allowed_hosts_hold_at_the_relay() {
    let mut setup = Setup::new();
    let (url, list) = (setup.relay.url(), setup.relay.paths.pki().join(CRL_FILE));
    assert!(setup.serves(&url, "good-v1"));
    fs::write(&list, setup.read("v1-revoked", "crl")).unwrap();
    setup.relay.until("it is revoked", |_| !setup.serves(&url, "good-v1"));
    assert!(setup.relay.status().refused.contains("Revoked"));
    assert!(setup.serves(&url, "good-chain"));
    fs::write(&list, "not a list").unwrap();
    setup.relay.until("all are refused, as by etcd", |_| !setup.serves(&url, "good-chain"));
    fs::remove_file(list).unwrap();

    let with_suite = |name| ["-tls1_2", "-cipher", name];
    let (chacha, aes) = ("ECDHE-ECDSA-CHACHA20-POLY1305", "ECDHE-ECDSA-AES128-GCM-SHA256");
    setup.set_policy(&[]);
    assert!(setup.serves_openssl(&with_suite(aes)));
    setup.set_policy(&[(
        "cipher-suites",
        "TLS_RSA_WITH_AES_128_CBC_SHA,TLS_ECDHE_ECDSA_WITH_CHACHA20_POLY1305",
    )]);
    assert!(setup.serves_openssl(&with_suite(chacha)) && setup.serves_openssl(&["-tls1_3"]));
    assert!(!setup.serves_openssl(&with_suite(aes)));
    setup.set_policy(&[("tls-min-version", "TLS1.3")]);
    assert!(setup.serves_openssl(&["-tls1_3"]) && !setup.serves_openssl(&["-tls1_2"]));
    setup.set_policy(&[("tls-max-version", "TLS1.2")]);
    assert!(!setup.serves_openssl(&["-tls1_3"]) && setup.serves_openssl(&["-tls1_2"]));
    setup.set_policy(&[("tls-min-version", "TLS1.3")]);
    let only_cbc = ("cipher-suites", "TLS_ECDHE_ECDSA_WITH_AES_128_CBC_SHA");
    setup.set_policy(&[("tls-max-version", "TLS1.2"), only_cbc]);
    assert!(setup.serves_openssl(&with_suite(aes)));

    setup.relay.change_config(|config| {
        config.tls.client_cert_allowed_hostname.push("api.example.com".into())
    });
    setup.relay.until("other hosts are refused", |_| !setup.serves(&url, "good-chain"));
    assert!(setup.serves(&url, "other-host"));
}
