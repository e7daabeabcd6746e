//! The API objects with which a case starts.

use base64::Engine as _;
use etcd_operator_model::World;
use etcd_operator_model::world::ip;
use serde_json::json;

use crate::api_server::Store;
use crate::case::{BootIs, Case};
use crate::versions::VERSION;
use crate::{CLUSTER, NAMESPACE, REPOSITORY, disk};

/// Creates what an installer leaves: the Nodes, the CA and the EtcdCluster.
pub(crate) fn install(store: &Store, world: &World, case: &Case) {
    for (node, machine) in world.nodes[..case.setup.nodes].iter().enumerate() {
        let name = machine.name.clone();
        let object = json!({
            "apiVersion": "v1", "kind": "Node",
            "metadata": {"labels": {
                "node-role.kubernetes.io/control-plane": "", "kubernetes.io/hostname": name,
            }},
            "spec": {},
            "status": {
                "addresses": [{"type": "InternalIP", "address": ip(node)}],
                "conditions": [{"type": "Ready", "status": "True"}],
            },
        });
        store.put("nodes", "", &name, object);
    }
    if case.standalone {
        let cluster = json!({
            "apiVersion": "etcd.database.coreos.com/v1beta2", "kind": "EtcdCluster", "metadata": {},
            "spec": {"size": case.setup.size, "version": VERSION, "repository": REPOSITORY},
        });
        store.put("etcdclusters", NAMESPACE, CLUSTER, cluster);
        return;
    }
    let (cert, key) = ca();
    let text = |pem: &str| base64::engine::general_purpose::STANDARD.encode(pem);
    let secret = json!({"apiVersion": "v1", "kind": "Secret", "type": "kubernetes.io/tls",
        "metadata": {}, "data": {"tls.crt": text(&cert), "tls.key": text(&key)}});
    store.put("secrets", NAMESPACE, "etcd-ca", secret);
    let endpoint = format!("https://{}:12379", disk::boot_ip(world));
    let mut cluster = json!({
        "apiVersion": "etcd.database.coreos.com/v1beta2", "kind": "EtcdCluster", "metadata": {},
        "spec": {"size": case.setup.size, "version": VERSION, "repository": REPOSITORY,
            "selfHosted": {"bootMemberClientEndpoint": endpoint}},
    });
    if case.boot_is != BootIs::Default {
        cluster["spec"]["selfHosted"]["stopBoot"] = json!("Command");
    }
    store.put("etcdclusters", NAMESPACE, CLUSTER, cluster);
}

/// All cases share one CA, because generating keys is slow.
fn ca() -> (String, String) {
    static CA: std::sync::OnceLock<(String, String)> = std::sync::OnceLock::new();
    let made = CA.get_or_init(|| {
        let key = rcgen::KeyPair::generate().expect("a key");
        let mut params = rcgen::CertificateParams::new(Vec::new()).expect("parameters");
        params.is_ca = rcgen::IsCa::Ca(rcgen::BasicConstraints::Unconstrained);
        params.distinguished_name.push(rcgen::DnType::CommonName, "etcd-ca");
        let certificate = params.self_signed(&key).expect("a certificate");
        (certificate.pem(), key.serialize_pem())
    });
    made.clone()
}
