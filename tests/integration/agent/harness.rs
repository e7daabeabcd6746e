//! A real kube-apiserver and real etcd members on loopback. Each process is killed when its handle is
//! dropped.

use std::os::unix::fs::symlink;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::{Duration, Instant};

use etcd_operator_agent::AgentArgs;
use etcd_operator_api::member::{Certificates, EtcdMember, EtcdMemberSpec};
use etcd_operator_client::{ApiServers, ClientOptions};
use etcd_operator_etcd::client::{EtcdClient, Tls};
use etcd_operator_etcd::yaml;
use etcd_operator_test_etcd::{Member, Timeouts, etcd_bin, temp_dir};
use k8s_openapi::api::core::v1::Namespace;
use k8s_openapi::api::rbac::v1::{ClusterRole, ClusterRoleBinding};
use k8s_openapi::apiextensions_apiserver::pkg::apis::apiextensions::v1::CustomResourceDefinition;
use kube::api::{Patch, PatchParams, PostParams};
use kube::{Api, CustomResourceExt as _};
use rcgen::{CertificateSigningRequestParams, ExtendedKeyUsagePurpose};
use serde_json::{Value, json};

use crate::api_server::ApiServer;
use crate::wait::{PATIENCE, eventually};

pub const NAMESPACE: &str = "etcd-system";
pub const NODE: &str = "cp1";
pub const CLUSTER: &str = "kube-etcd";

pub struct Bed {
    pub api_server: ApiServer,
    pub admin: kube::Client,
    agent_config: PathBuf,
    root: tempfile::TempDir,
}

impl Bed {
    /// Starts the API server, and creates the CRD, the namespace and the agent's RBAC rules.
    pub async fn up() -> Self {
        etcd_operator_tls::install_provider();
        let _ = init_test_logging();
        let root = temp_dir();
        std::fs::write(root.path().join("keeper"), "a keeper that never runs").unwrap();
        let api_server = ApiServer::started(root.path());
        let admin_config = root.path().join("admin.kubeconfig");
        let agent_config = api_server.add_user("agent", "agents");
        let servers = ApiServers::connect(&ClientOptions {
            api_servers: Vec::new(),
            kubeconfig: Some(admin_config),
        })
        .await
        .unwrap();
        let admin = servers.client();
        let bed = Self { api_server, admin, agent_config, root };
        bed.install().await;
        bed
    }

    pub fn path(&self, name: &str) -> PathBuf {
        self.root.path().join(name)
    }

    async fn install(&self) {
        let namespaces: Api<Namespace> = Api::all(self.admin.clone());
        namespaces
            .create(&PostParams::default(), &from(json!({ "metadata": { "name": NAMESPACE } })))
            .await
            .unwrap();
        let crds: Api<CustomResourceDefinition> = Api::all(self.admin.clone());
        crds.create(&PostParams::default(), &EtcdMember::crd()).await.unwrap();
        // The agent gets only the permissions that it needs.
        let roles: Api<ClusterRole> = Api::all(self.admin.clone());
        let rules = json!([
            {
                "apiGroups": ["etcd.database.coreos.com"],
                "resources": ["etcdmembers"],
                "verbs": ["get", "list", "watch"],
            },
            {
                "apiGroups": ["etcd.database.coreos.com"],
                "resources": ["etcdmembers/status"],
                "verbs": ["patch"],
            },
        ]);
        roles
            .create(
                &PostParams::default(),
                &from(json!({ "metadata": { "name": "agent" }, "rules": rules })),
            )
            .await
            .unwrap();
        let bindings: Api<ClusterRoleBinding> = Api::all(self.admin.clone());
        let binding = json!({
            "metadata": { "name": "agent" },
            "roleRef": {
                "apiGroup": "rbac.authorization.k8s.io", "kind": "ClusterRole", "name": "agent",
            },
            "subjects": [{
                "kind": "User", "apiGroup": "rbac.authorization.k8s.io", "name": "agent",
            }],
        });
        bindings.create(&PostParams::default(), &from(binding)).await.unwrap();
        let served =
            || async { self.members().list(&kube::api::ListParams::default()).await.is_ok() };
        eventually("the API server serves EtcdMembers", served).await;
    }

    /// Applies a JSON patch to the EtcdMember CRD.
    pub async fn patch_crd(&self, operations: Value) {
        let crds = "/apis/apiextensions.k8s.io/v1/customresourcedefinitions";
        let request = http::Request::patch(format!("{crds}/{}", EtcdMember::crd_name()))
            .header(http::header::CONTENT_TYPE, "application/json-patch+json")
            .body(operations.to_string().into_bytes())
            .unwrap();
        self.admin.request_text(request).await.unwrap();
    }

    pub fn members(&self) -> Api<EtcdMember> {
        Api::namespaced(self.admin.clone(), NAMESPACE)
    }

    pub async fn create(&self, name: &str, spec: EtcdMemberSpec) {
        self.members().create(&PostParams::default(), &EtcdMember::new(name, spec)).await.unwrap();
    }

    pub async fn patch(&self, name: &str, spec: Value) {
        let patch = json!({ "spec": spec });
        self.members().patch(name, &PatchParams::default(), &Patch::Merge(&patch)).await.unwrap();
    }

    /// Waits until the object satisfies `wanted`.
    pub async fn wait(
        &self,
        name: &str,
        what: &str,
        wanted: impl Fn(&EtcdMember) -> bool,
    ) -> EtcdMember {
        let members = self.members();
        let started = Instant::now();
        loop {
            let last = members.get(name).await;
            if let Ok(member) = &last
                && wanted(member)
            {
                return last.unwrap();
            }
            assert!(
                started.elapsed() < PATIENCE,
                "not within {PATIENCE:?}: {what}; last seen: {last:#?}"
            );
            tokio::time::sleep(Duration::from_millis(50)).await;
        }
    }

    /// Signs the agent's CSRs and puts the certificates into the spec, as the controller does.
    pub async fn certify(&self, name: &str) {
        let member = self
            .wait(name, "CSRs in the status", |member| {
                member.status.as_ref().is_some_and(|status| status.csr.is_some())
            })
            .await;
        let csr = member.status.unwrap().csr.unwrap();
        let certificates = Certificates {
            api_server: None,
            ca: self.api_server.ca.certificate.clone(),
            peer: csr.peer.as_deref().map(|csr| self.sign(csr)),
            server: csr.server.as_deref().map(|csr| self.sign(csr)),
            client: self.sign(&csr.client),
        };
        self.patch(name, json!({ "certificates": certificates })).await;
    }

    /// Signs a CSR as the controller does: for a client, without SANs.
    fn sign(&self, csr: &str) -> String {
        let mut request = CertificateSigningRequestParams::from_pem(csr).unwrap();
        request.params.extended_key_usages = vec![ExtendedKeyUsagePurpose::ClientAuth];
        request.signed_by(&self.api_server.ca.issuer).unwrap().pem()
    }

    pub fn agent_args(&self) -> AgentArgs {
        let static_pod_path = self.path("manifests");
        std::fs::create_dir_all(&static_pod_path).unwrap();
        AgentArgs {
            node_name: NODE.into(),
            namespace: NAMESPACE.into(),
            kubeconfig: Some(self.agent_config.clone()),
            static_pod_path,
            operator_root: self.path("operator"),
            data_root: self.path("data"),
            allowed_image_prefixes: vec!["registry.example/etcd".into()],
            // The test machine's disk may be fuller than a node's should be.
            backup_reserve: 1,
            // The default is this large test binary, which the agent would hash, copy and sync
            // before it starts any task.
            keeper_binary: self.path("keeper"),
            ..AgentArgs::default()
        }
    }

    /// Starts an agent in a runtime of its own, so that it can be "killed" with all of its tasks.
    pub fn agent(&self) -> Agent {
        Agent::start(self.agent_args())
    }

    /// Starts the agent of a further node, whose files are in the directory of that name.
    pub fn agent_on(&self, node: &str) -> Agent {
        let dir = self.path(node);
        std::fs::create_dir_all(dir.join("manifests")).unwrap();
        Agent::start(AgentArgs {
            node_name: node.into(),
            static_pod_path: dir.join("manifests"),
            operator_root: dir.join("operator"),
            data_root: dir.join("data"),
            ..self.agent_args()
        })
    }

    /// Starts an agent that sees no process but this test's API server. With the machine's `/proc`,
    /// the agent would also report the API servers that other tests start and stop.
    pub fn isolated_agent(&self) -> Agent {
        let proc = self.path("proc");
        std::fs::create_dir(&proc).unwrap();
        for entry in ["net", "self", &self.api_server.pid().to_string()] {
            symlink(Path::new("/proc").join(entry), proc.join(entry)).unwrap();
        }
        Agent::start(AgentArgs { proc, ..self.agent_args() })
    }

    /// Starts boot etcd as a single member, and writes a static pod manifest that matches it.
    pub fn boot(&self) -> Member {
        let mut boot = self.etcd("boot");
        boot.set_flag("data-dir", self.path("boot").display());
        boot.start_alone();
        let listen = format!("--listen-client-urls={}", boot.url);
        let manifest = json!({
            "apiVersion": "v1", "kind": "Pod",
            "metadata": { "name": "boot-etcd", "namespace": "kube-system" },
            "spec": {
                "hostNetwork": true,
                "containers": [{
                    "name": "etcd", "image": "registry.example/etcd:v3.6.16",
                    "command": ["etcd", listen, "--data-dir=/data"],
                    "volumeMounts": [{ "name": "data", "mountPath": "/data" }],
                }],
                "volumes": [{ "name": "data", "hostPath": { "path": self.path("boot") } }],
            },
        });
        let folder = self.agent_args().static_pod_path;
        std::fs::write(folder.join("boot-etcd.yaml"), yaml::encode(&manifest).unwrap()).unwrap();
        boot
    }

    /// Adds a second voter to boot etcd's cluster.
    pub fn second(&self, boot: &Member) -> Member {
        let mut second = self.etcd("second");
        second.join_anew(boot);
        second
    }

    pub async fn client(&self, etcd: &Member) -> EtcdClient {
        EtcdClient::new(&etcd.url, &Tls::read(&etcd.pki()).unwrap()).await.unwrap()
    }

    fn etcd(&self, name: &str) -> Member {
        let mut member = Member::new(name, "https").with_certificates(&self.api_server.ca);
        member.set_timeouts(Timeouts::Stable);
        member
    }

    /// Asserts that etcd fails when it is told to start a new cluster in this data directory.
    pub fn assert_refuses_to_start(&self, data: &Path) {
        let mut etcd = Member::new("restarted", "http");
        etcd.set_flag("data-dir", data.display());
        etcd.fail_to_start();
    }

    /// Asks etcdutl whether a file is a complete snapshot.
    pub fn is_valid_snapshot(&self, file: &Path) -> bool {
        let output = Command::new(etcd_bin("etcdutl"))
            .args(["snapshot", "status", "-w", "json"])
            .arg(file)
            .output()
            .unwrap();
        output.status.success()
    }
}

/// A running agent. Dropping it kills it.
pub struct Agent(Option<tokio::runtime::Runtime>);

impl Agent {
    pub fn start(args: AgentArgs) -> Self {
        let runtime = tokio::runtime::Builder::new_multi_thread()
            .worker_threads(2)
            .enable_all()
            .build()
            .unwrap();
        runtime.spawn(etcd_operator_agent::run(args));
        Self(Some(runtime))
    }
}

impl Drop for Agent {
    fn drop(&mut self) {
        if let Some(runtime) = self.0.take() {
            runtime.shutdown_background();
        }
    }
}

pub fn from<T: serde::de::DeserializeOwned>(value: Value) -> T {
    serde_json::from_value(value).unwrap()
}

/// Prints the agent's log if `AGENT_TEST_LOG` is set.
fn init_test_logging() -> Option<()> {
    std::env::var_os("AGENT_TEST_LOG")?;
    tracing_subscriber::fmt().with_test_writer().try_init().ok()
}
