//! CAs made by other tools. OpenSSL verifies the certificates that the operator signs with them.

use etcd_operator_pki::Ca;

use crate::install::harness::Shell;

#[test]
#[ignore = "needs openssl"]
fn certificates_from_any_common_ca_pass_strict_verification() {
    let shell = Shell::new();
    for (generate, subject) in [
        ("openssl genrsa -traditional -out ca.key 2048", "/CN=etcd-ca"),
        ("openssl ecparam -genkey -name prime256v1 -out ca.key", "/DC=com/DC=example/CN=etcd-ca"),
        (
            "openssl ecparam -genkey -name secp384r1 -out ca.key",
            "/O=Größe/OU=a/OU=b+L=c/CN=etcd-ca/emailAddress=ca@example.com",
        ),
        ("openssl genpkey -algorithm ed25519 -out ca.key", "/O=Example"),
    ] {
        let request = format!(
            "openssl req -x509 -key ca.key -utf8 -subj '{subject}' -addext keyUsage=keyCertSign \
             -out ca.crt"
        );
        let windows =
            r"{ openssl x509 -in ca.crt -text; cat ca.key; } | sed 's/$/\r/' > windows.pem";
        shell.run(&format!("{generate}; {request}; {windows}")).ok();
        let read = |name: &str| std::fs::read_to_string(shell.path(name)).unwrap();
        for (cert, key) in [("ca.crt", "ca.key"), ("windows.pem", "windows.pem")] {
            let ca = Ca::from_pem("the Secret", read(cert), read(key)).unwrap();
            assert_eq!(
                ca.pem(),
                read("ca.crt"),
                "the agents get the plain certificate, and never the key"
            );
            let (leaf, _) = ca.client("client", etcd_operator_client::clock::now()).unwrap();
            std::fs::write(shell.path("leaf.crt"), leaf).unwrap();
            shell
                .run("openssl verify -x509_strict -purpose sslclient -CAfile ca.crt leaf.crt")
                .ok();
        }
    }
}

#[test]
#[ignore = "needs openssl"]
fn a_ca_of_version_1_signs_but_a_leaf_of_version_1_does_not() {
    let shell = Shell::new();
    shell
        .run(
            "openssl genrsa -out key 2048
             openssl req -new -key key -subj /CN=ca | openssl x509 -req -signkey key -out ca.crt
             openssl req -new -key key -subj /CN=leaf |
               openssl x509 -req -CA ca.crt -CAkey key -out leaf.crt",
        )
        .ok();
    let read = |name: &str| std::fs::read_to_string(shell.path(name)).unwrap();
    assert!(Ca::from_pem("the Secret", read("leaf.crt"), read("key")).is_err());
    let ca = Ca::from_pem("the Secret", read("ca.crt"), read("key")).unwrap();
    let (client, _) = ca.client("client", etcd_operator_client::clock::now()).unwrap();
    std::fs::write(shell.path("client.crt"), client).unwrap();
    shell.run("openssl verify -purpose sslclient -CAfile ca.crt client.crt").ok();
}

/// Members that loaded a CA with another key would distrust the rest, and a rollout would split them.
#[test]
fn only_a_valid_ca_with_the_same_key_and_name_is_a_renewal() {
    let (key, other) = (rcgen::KeyPair::generate().unwrap(), rcgen::KeyPair::generate().unwrap());
    let ca = |key: &rcgen::KeyPair, name: &str, until: i32| {
        let mut params = rcgen::CertificateParams::default();
        params.is_ca = rcgen::IsCa::Ca(rcgen::BasicConstraints::Unconstrained);
        params.distinguished_name.push(rcgen::DnType::CommonName, name);
        params.not_after = rcgen::date_time_ymd(until, 1, 1);
        params.self_signed(key).unwrap().pem()
    };
    let (old, in_2027) = (ca(&key, "etcd", 2030), 1_800_000_000);
    let renews = |new: &str| etcd_operator_tls::is_renewal(old.as_bytes(), new.as_bytes(), in_2027);
    assert!(renews(&ca(&key, "etcd", 2040)));
    assert!(renews(&(old.clone() + &ca(&other, "next", 2040))));
    let others = [ca(&other, "etcd", 2040), ca(&key, "next", 2040), ca(&key, "etcd", 2020)];
    for new in others.iter().map(String::as_str).chain([old.as_str(), "", "half a file"]) {
        assert!(!renews(new), "{new}");
    }
}
