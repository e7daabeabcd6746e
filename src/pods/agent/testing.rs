//! Fixtures for the unit tests.

use std::collections::BTreeMap;
use std::path::Path;
use std::sync::Arc;

use etcd_operator_api::member::{
    BootSpec, EtcdMember, EtcdMemberSpec, OrderSpec, Role, RunSpec, Seat,
};
use etcd_operator_node::contract::{Order, Paths};
use rcgen::{
    BasicConstraints, CertificateParams, CertificateSigningRequestParams, CertifiedIssuer, IsCa,
    KeyPair,
};

use crate::agent::Agent;
use crate::args::AgentArgs;
use crate::boot::Context;
use crate::context::MemberContext;
use crate::host::{Linux, files};

pub(crate) fn args(root: &Path) -> AgentArgs {
    AgentArgs {
        node_name: "cp1".into(),
        namespace: "etcd-system".into(),
        static_pod_path: root.join("manifests"),
        operator_root: root.join("operator"),
        data_root: root.join("data"),
        // Unit tests must not see this machine's processes.
        proc: root.join("proc"),
        allowed_image_prefixes: vec!["registry.example/etcd".into(), "mirror.example/".into()],
        ..AgentArgs::default()
    }
}

/// Like [`args`], and creates the static pod directory and a stand-in for the agent's binary.
pub(crate) fn node(root: &Path) -> AgentArgs {
    let args = AgentArgs { keeper_binary: root.join("binary"), ..args(root) };
    std::fs::create_dir_all(&args.static_pod_path).unwrap();
    std::fs::write(&args.keeper_binary, "binary").unwrap();
    args
}

pub(crate) fn member() -> EtcdMember {
    let mut member = EtcdMember::new(
        "kube-etcd-cp1",
        EtcdMemberSpec {
            cluster_name: "kube-etcd".into(),
            node_name: "cp1".into(),
            role: Role::Member,
            generation: 1,
            lineage: 0,
            nonce: "n1".into(),
            certificates: None,
            seat: Some(seat()),
            boot: None,
            kubeadm: None,
            relay: None,
            count_clients: Vec::new(),
            count_operator_connections: Vec::new(),
            preflight: None,
            restore: None,
            drill: None,
            evicted: None,
            backups: Vec::new(),
            stored_backups: Vec::new(),
            recordings: Vec::new(),
            former_recordings: Vec::new(),
            keys: None,
            recipients: Vec::new(),
            evictions: 0,
            node_gone: false,
            ca_keys: None,
            ca_rotation: None,
        },
    );
    member.metadata.namespace = Some("etcd-system".into());
    member
}

fn seat() -> Seat {
    Seat {
        pod: etcd_operator_api::member::Pod {
            image: "registry.example/etcd:v3.6.16".into(),
            labels: BTreeMap::from([("team".into(), "infra".into())]),
            annotations: BTreeMap::from([(
                "example.com/note".into(),
                "a: \"b\" # {not} [yaml]".into(),
            )]),
            requests: BTreeMap::from([
                ("cpu".into(), "250m".into()),
                ("memory".into(), "512Mi".into()),
            ]),
            limits: BTreeMap::new(),
            template: 0,
        },
        roll_out: None,
        rolled_back: None,
        check_image: None,
        snapshot: None,
        probe_port: 2383,
        measure_data: false,
        keeper: None,
        order: OrderSpec {
            sequence: 4,
            run: RunSpec::Run,
            cluster_id: Some("cdf818194e3a8c32".into()),
            member_id: Some("8e9e05c52164694d".into()),
            member_name: "cp1-1".into(),
            peer_url: "https://192.0.2.11:2380".into(),
            client_url: "https://192.0.2.11:2379".into(),
            metrics_port: 2381,
            client_http_port: 2382,
            max_learners: 0,
            settings: None,
            restart: None,
            peers: vec!["https://192.0.2.10:12379".into()],
            bootstrap: None,
            drain: None,
            archive: None,
            retire: false,
            skip_peer_address_check: false,
            adopt: None,
            release: None,
        },
    }
}

pub(crate) fn boot() -> EtcdMember {
    let mut member = member();
    member.metadata.name = Some("kube-etcd--boot".into());
    member.spec.role = Role::Boot;
    member.spec.seat = None;
    member.spec.boot = Some(BootSpec {
        client_endpoint: "https://192.0.2.10:12379".into(),
        snapshot: None,
        drain: None,
        tombstone: None,
    });
    member
}

/// Adds a process to a fake `/proc`.
pub(crate) fn process(proc: &Path, pid: i32, parent: i32, arguments: &[&str]) {
    let dir = proc.join(pid.to_string());
    std::fs::create_dir_all(&dir).unwrap();
    std::fs::write(
        dir.join("cmdline"),
        arguments.iter().map(|argument| format!("{argument}\0")).collect::<String>(),
    )
    .unwrap();
    let other_fields = " 0".repeat(48);
    std::fs::write(dir.join("stat"), format!("{pid} (a (b) c) S {parent}{other_fields}")).unwrap();
}

/// The order on disk.
pub(crate) fn written_order(paths: &Paths) -> Order {
    files::read_json(&paths.order()).unwrap().unwrap()
}

/// Signs a CSR, as the controller does.
pub(crate) fn sign(request: &str, issuer: &CertifiedIssuer<'_, KeyPair>) -> String {
    CertificateSigningRequestParams::from_pem(request).unwrap().signed_by(issuer).unwrap().pem()
}

pub(crate) fn ca() -> CertifiedIssuer<'static, KeyPair> {
    let mut params = CertificateParams::default();
    params.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
    CertifiedIssuer::self_signed(params, KeyPair::generate().unwrap()).unwrap()
}

pub(crate) fn context(args: AgentArgs, member: EtcdMember) -> MemberContext {
    MemberContext {
        agent: Agent::new(args, Arc::new(Linux)),
        member: Arc::new(member),
        last_status: Arc::default(),
        changed: Arc::default(),
    }
}

pub(crate) fn boot_context(root: &Path) -> Context {
    let args = args(root);
    std::fs::create_dir_all(&args.static_pod_path).unwrap();
    Context::new(&Agent::new(args, Arc::new(Linux)), "kube-etcd", &Arc::default())
}

/// The manifest of a boot etcd whose data is in `data`.
pub(crate) fn boot_manifest(data: &Path) -> String {
    format!(
        "{{kind: Pod, spec: {{containers: [{{name: etcd, command: [etcd, \
         --listen-client-urls=https://192.0.2.10:12379, --data-dir=/data], volumeMounts: [{{name: \
         d, mountPath: /data}}]}}], volumes: [{{name: d, hostPath: {{path: \"{}\"}}}}]}}}}",
        data.display()
    )
}
