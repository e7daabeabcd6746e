//! Two agents pass on the keys of CAs. The test copies between their EtcdMembers, as the controller does.

use std::os::unix::fs::PermissionsExt as _;
use std::path::PathBuf;

use etcd_operator_agent::AgentArgs;
use etcd_operator_api::member::{CaKeysStatus, EtcdMemberSpec, EtcdMemberStatus, Role};
use etcd_operator_node::ca_keys::{CaKeys, DIR, ROOT};
use etcd_operator_pki::{Ca, key_id};
use serde_json::{Value, json};

use super::harness::{Agent, Bed};
use super::spec;

struct Node<'a> {
    bed: &'a Bed,
    name: &'static str,
    args: AgentArgs,
    _agent: Agent,
}

impl<'a> Node<'a> {
    async fn start(bed: &'a Bed, name: &'static str) -> Self {
        let args =
            AgentArgs { node_name: name.into(), host_root: bed.path(name), ..bed.agent_args() };
        for mount in [ROOT, "/mnt/kubeadm-etcd-pki"] {
            std::fs::create_dir_all(args.local_path(mount.as_ref())).unwrap();
        }
        std::fs::create_dir_all(args.static_pods()).unwrap();
        bed.create(name, EtcdMemberSpec { node_name: name.into(), ..spec(Role::Candidate) }).await;
        let node = Self { bed, name, _agent: Agent::start(args.clone()), args };
        bed.certify(name).await;
        node
    }

    fn path(&self, path: &str) -> PathBuf {
        self.args.local_path(path.as_ref())
    }

    fn key(&self, ca: &str) -> Option<Vec<u8>> {
        CaKeys::new(self.path(DIR)).read(ca).unwrap()
    }

    /// Sets `spec.caKeys`, and returns the agent's answer.
    async fn order(&self, keys: Value) -> (CaKeysStatus, EtcdMemberStatus) {
        self.bed.patch(self.name, json!({"caKeys": keys})).await;
        let answered = self.bed.wait(self.name, "an answer", |member| {
            member.status.as_ref().unwrap().observed_generation == member.metadata.generation
        });
        let status = answered.await.status.unwrap();
        assert_eq!(status.problem_message, "");
        (status.ca_keys.clone().unwrap(), status)
    }
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs etcd and Kubernetes"]
async fn a_key_travels_encrypted_and_is_deleted_only_beside_the_one_that_signs() {
    let bed = Bed::up().await;
    let (cp1, cp2) = (Node::start(&bed, "cp1").await, Node::start(&bed, "cp2").await);
    let (_, old_key) = Ca::generate("old", etcd_operator_client::clock::now()).unwrap();
    let old = key_id(old_key.as_bytes()).unwrap();
    std::fs::write(cp1.path("/mnt/kubeadm-etcd-pki/ca.key"), &old_key).unwrap();
    let (keys, _) = cp1.order(json!({"wanted": [old], "generate": "1"})).await;
    let new = keys.generated.unwrap().id;
    assert_eq!(keys.held.len(), 2, "kubeadm's key is taken, and one is generated");
    let mode = std::fs::metadata(cp1.path(ROOT)).unwrap().permissions().mode();
    assert_eq!(mode & 0o777, 0o700);

    let recipient = cp2.order(json!({"wanted": [old, new]})).await.1.agent_recipient;
    let request = |ca: &str| json!({"ca": ca, "recipient": recipient});
    let (keys, status) = cp1.order(json!({"requests": [request(&old), request(&new)]})).await;
    assert_eq!(keys.generated.unwrap().id, new, "one request makes one CA");
    let secret_line = old_key.lines().nth(2).unwrap();
    let readable = serde_json::to_string(&status).unwrap();
    assert!(!readable.contains(secret_line));
    assert!(!readable.contains(&etcd_operator_types::hex(secret_line.as_bytes())));

    let mislabeled = json!({"request": request(&new), "ciphertext": keys.outgoing[0].ciphertext});
    assert_eq!(cp2.order(json!({"incoming": [mislabeled]})).await.0.held.len(), 0);
    cp2.order(json!({"incoming": keys.outgoing})).await;
    assert_eq!((cp2.key(&old), cp2.key(&new)), (Some(old_key.into_bytes()), cp1.key(&new)));

    let of_old_backup = json!({"wanted": ["0123456789abcdef"], "incoming": null});
    assert_eq!(cp2.order(of_old_backup).await.0.held.len(), 2);
    assert_eq!(cp2.order(json!({"wanted": [new]})).await.0.held, [new]);
    assert_eq!(cp2.key(&old), None);
}
