//! Connects to the API as kubectl does, and explains its errors.

use std::fmt::Debug;
use std::path::PathBuf;

use clap::Args;
use etcd_operator_api::EtcdCluster;
use etcd_operator_client::retry::{is_slow, lacks_permission};
use etcd_operator_client::{ApiServers, list};
use etcd_operator_command::api_error;
use etcd_operator_command::output::{errln, root_cause};
use etcd_operator_types::names::CLUSTER_LABEL;
use k8s_openapi::NamespaceResourceScope;
use kube::api::ListParams;
use kube::core::error_boundary::InvalidObject;
use kube::{Api, Resource, ResourceExt};
use serde::de::DeserializeOwned;

use super::bindings;
use super::error::KubectlError;

/// The default among several EtcdClusters: the Kubernetes datastore.
const DEFAULT_CLUSTER: &str = "kube-etcd";

const GLOBAL_OPTIONS: &str = "Global options";

/// The global flags.
#[derive(Args)]
pub(crate) struct ConnectionFlags {
    /// Path to a kubeconfig. Default: $KUBECONFIG, or ~/.kube/config.
    #[arg(long, global = true, help_heading = GLOBAL_OPTIONS, value_name = "FILE")]
    kubeconfig: Option<PathBuf>,
    /// The kubeconfig context to use. Default: the current context.
    #[arg(long, global = true, help_heading = GLOBAL_OPTIONS, value_name = "NAME")]
    context: Option<String>,
    /// Namespace of the operator. For `at`, `history`, `undelete` and `revert` it is that of the object, and
    /// defaults to the context's.
    #[arg(short, long, global = true, help_heading = GLOBAL_OPTIONS, default_value = "kube-system")]
    namespace: String,
    /// Name of the EtcdCluster. Default: the only one, or kube-etcd.
    #[arg(long, global = true, help_heading = GLOBAL_OPTIONS, value_name = "NAME")]
    cluster: Option<String>,
}

/// The API connection and the selected EtcdCluster.
pub(crate) struct Session {
    servers: ApiServers,
    pub(crate) namespace: String,
    cluster: Option<String>,
    /// The flags with which kubectl makes the same connection.
    kubectl_flags: Vec<String>,
}

impl ConnectionFlags {
    pub(crate) async fn connect(self) -> Result<Session, KubectlError> {
        let servers =
            ApiServers::of_kubectl(self.kubeconfig.as_deref(), self.context.as_deref()).await?;
        let mut kubectl_flags = vec![format!("--namespace={}", self.namespace)];
        kubectl_flags
            .extend(self.kubeconfig.map(|file| format!("--kubeconfig={}", file.display())));
        kubectl_flags.extend(self.context.map(|name| format!("--context={name}")));
        Ok(Session { servers, namespace: self.namespace, cluster: self.cluster, kubectl_flags })
    }
}

impl Session {
    pub(crate) fn api<K>(&self) -> Api<K>
    where
        K: Resource<DynamicType = (), Scope = NamespaceResourceScope>,
    {
        Api::namespaced(self.client(), &self.namespace)
    }

    pub(crate) fn client(&self) -> kube::Client {
        self.servers.reconnecting_client()
    }

    /// The client for a caller that repeats its requests by itself.
    pub(crate) fn client_without_reconnects(&self) -> kube::Client {
        self.servers.client()
    }

    /// The default namespace of the kubeconfig's context.
    pub(crate) fn context_namespace(&self) -> &str {
        self.servers.namespace()
    }

    /// kubectl, with the same API and namespace.
    pub(crate) fn kubectl(&self) -> tokio::process::Command {
        let mut command = tokio::process::Command::new("kubectl");
        command.args(&self.kubectl_flags).kill_on_drop(true);
        command
    }

    /// All objects of a kind in the namespace.
    pub(crate) async fn list<K>(&self, params: &ListParams) -> Result<Vec<K>, KubectlError>
    where
        K: Resource<DynamicType = (), Scope = NamespaceResourceScope>
            + Clone
            + DeserializeOwned
            + Debug,
    {
        let skipped = |object: &InvalidObject| {
            let name = object.metadata.name.as_deref().unwrap_or_default();
            errln!(
                "Warning: skipping {} {name}, which this program cannot read: {}",
                K::kind(&()),
                object.error
            );
        };
        // Many small objects, such as Events, should not take many requests.
        let params = params.clone().limit(500);
        list::readable(&self.api(), &params, skipped)
            .await
            .map_err(|error| self.explain(&K::plural(&()), error))
    }

    /// The selected EtcdCluster.
    pub(crate) async fn cluster(&self) -> Result<EtcdCluster, KubectlError> {
        choose(self.list(&ListParams::default()).await?, self.cluster.as_deref(), &self.namespace)
    }

    /// Explains a failed request for the resource `what`.
    pub(crate) fn explain(&self, what: &str, error: kube::Error) -> KubectlError {
        if let kube::Error::Api(status) = &error
            && let Some(advice) = bindings::advice(&status.message)
        {
            return KubectlError::NoBinding { refusal: status.message.clone(), advice };
        }
        let is_slow = is_slow(&error);
        let url = self.servers.current();
        let lacks_permission = lacks_permission(&error);
        match error {
            kube::Error::Api(status) if is_slow => {
                KubectlError::Slow(format!("the Kubernetes API is slow: {}", status.message))
            }
            kube::Error::Service(timeout) if is_slow => KubectlError::Slow(timeout.to_string()),
            kube::Error::Api(status) => match status.code {
                401 => KubectlError::Unauthenticated(status.message),
                403 if lacks_permission => KubectlError::Forbidden(status.message),
                // The object is missing, not its resource type.
                404 if status.details.as_ref().is_some_and(|details| !details.name.is_empty()) => {
                    KubectlError::NotFound(status.message)
                }
                404 => KubectlError::NotInstalled(what.to_owned()),
                _ => KubectlError::Rejected(status.message),
            },
            kube::Error::SerdeError(source) => KubectlError::Unparsable { url, source },
            other if api_error::is_certificate_mismatch(&other) => {
                KubectlError::NameMismatch { url, why: api_error::describe(&other) }
            }
            other => KubectlError::Unreachable {
                url,
                why: root_cause(&other),
                namespace: self.namespace.clone(),
                cluster: self.cluster.as_deref().unwrap_or(DEFAULT_CLUSTER).to_owned(),
            },
        }
    }
}

/// Selects the objects of one EtcdCluster.
pub(crate) fn cluster_selector(cluster: &str) -> ListParams {
    ListParams::default().labels(&format!("{CLUSTER_LABEL}={cluster}"))
}

fn choose(
    mut all: Vec<EtcdCluster>,
    named: Option<&str>,
    namespace: &str,
) -> Result<EtcdCluster, KubectlError> {
    let names = all.iter().map(ResourceExt::name_any).collect::<Vec<_>>().join(", ");
    let index = match (named, all.len()) {
        (_, 0) => return Err(KubectlError::NoCluster { namespace: namespace.to_owned() }),
        (None, 1) => Some(0),
        (named, _) => {
            all.iter().position(|cluster| cluster.name_any() == named.unwrap_or(DEFAULT_CLUSTER))
        }
    };
    match (index, named) {
        (Some(index), _) => Ok(all.swap_remove(index)),
        (None, Some(name)) => Err(KubectlError::NoSuchCluster {
            name: name.to_owned(),
            namespace: namespace.to_owned(),
            names,
        }),
        (None, None) => Err(KubectlError::SeveralClusters { names }),
    }
}

#[cfg(test)]
pub(crate) mod tests {
    use serde_json::{Value, json};

    use super::*;

    /// The session sends no request.
    fn explain(error: kube::Error) -> String {
        etcd_operator_tls::install_provider();
        let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap();
        let listener = std::net::TcpListener::bind("127.0.0.1:0").unwrap();
        let url = format!("https://{}", listener.local_addr().unwrap());
        let session = runtime.block_on(session(&url));
        session.explain("etcdclusters", error).to_string()
    }

    fn explained(code: u16, message: &str, details: Value) -> String {
        let status = serde_json::from_value(
            json!({"status": "Failure", "code": code, "message": message, "details": details}),
        )
        .unwrap();
        explain(kube::Error::Api(Box::new(status)))
    }

    #[test]
    fn a_slow_api_is_called_slow_and_the_quorum_is_not_blamed() {
        for code in [429, 504] {
            let message = explained(code, "try again later", json!(null));
            assert!(message.contains("is slow") && !message.contains("quorum"), "{message}");
        }
    }

    #[test]
    fn each_api_error_says_what_to_do() {
        let forbidden = "etcdclusters.etcd.database.coreos.com is forbidden: User \"jane\" cannot \
            list resource \"etcdclusters\" in API group \"etcd.database.coreos.com\" in the \
            namespace \"kube-system\"";
        assert_eq!(
            explained(403, forbidden, json!(null)),
            format!("{forbidden}\nSee docs/security.md for the required permissions")
        );
        let quota = "etcdbackups \"now\" is forbidden: exceeded quota: none";
        assert_eq!(
            explained(403, quota, json!(null)),
            format!("the API rejected the request: {quota}")
        );
        assert_eq!(
            explained(401, "Unauthorized", json!(null)),
            "authentication failed (Unauthorized); check the credentials in the kubeconfig"
        );
        assert!(
            explained(404, "404 page not found", json!(null))
                .starts_with("the API has no etcdclusters: the operator is not installed")
        );
        assert_eq!(
            explained(404, "pods \"etcd-x\" not found", json!({"name": "etcd-x"})),
            "pods \"etcd-x\" not found"
        );
        assert_eq!(
            explained(422, "spec.size: too much", json!(null)),
            "the API rejected the request: spec.size: too much"
        );
        let page = kube::Error::SerdeError(serde_json::from_str::<Value>("<html>").unwrap_err());
        let message = explain(page);
        assert!(
            message.contains("cannot parse the response from https://127.0.0.1:")
                && message.contains("not an API server"),
            "{message}"
        );
    }

    /// Connects with a kubeconfig that names this server.
    pub(crate) async fn session(url: &str) -> Session {
        let dir = tempfile::tempdir().unwrap();
        let kubeconfig = dir.path().join("config");
        let config = json!({
            "apiVersion": "v1",
            "kind": "Config",
            "current-context": "c",
            "contexts": [{"name": "c", "context": {"cluster": "c", "user": "u"}}],
            "clusters": [{"name": "c", "cluster": {"server": url}}],
            "users": [{"name": "u", "user": {}}],
        });
        std::fs::write(&kubeconfig, config.to_string()).unwrap();
        let flags = ConnectionFlags {
            kubeconfig: Some(kubeconfig),
            context: None,
            namespace: "kube-system".into(),
            cluster: None,
        };
        flags.connect().await.unwrap()
    }

    #[tokio::test]
    async fn an_unreachable_api_refers_the_user_to_a_control_plane_node() {
        etcd_operator_tls::install_provider();
        // A socket that does not listen refuses connections, and keeps other tests off its port.
        let socket = tokio::net::TcpSocket::new_v4().unwrap();
        socket.bind("127.0.0.1:0".parse().unwrap()).unwrap();
        let url = format!("https://{}", socket.local_addr().unwrap());
        let error = session(&url).await.cluster().await.unwrap_err().to_string();
        let expected = format!(
            "the Kubernetes API at {url} is unreachable: Connection refused (os error 111)
Check that --context selects the right cluster. To find the cause, run as root on a \
control-plane node:
  etcd-operator doctor
If it says that etcd has lost quorum for good (see docs/runbooks/quorum-lost.md):
  etcd-operator recover
A member's node has that program as /var/lib/etcd-operator/kube-system/kube-etcd/bin/keeper"
        );
        assert_eq!(error, expected);
    }

    #[test]
    fn the_cluster_is_the_named_one_the_only_one_or_the_datastore() {
        let choice = |all: &[&str], named: Option<&str>| {
            let cluster = |name: &&str| {
                serde_json::from_value(json!({
                    "apiVersion": "etcd.database.coreos.com/v1beta2",
                    "kind": "EtcdCluster",
                    "metadata": {"name": name},
                    "spec": {},
                }))
                .unwrap()
            };
            choose(all.iter().map(cluster).collect(), named, "kube-system")
                .map(|chosen| chosen.name_any())
                .map_err(|why| why.to_string())
        };
        assert_eq!(choice(&["events"], None).unwrap(), "events");
        assert_eq!(choice(&["events", "kube-etcd"], None).unwrap(), "kube-etcd");
        assert_eq!(choice(&["events", "kube-etcd"], Some("events")).unwrap(), "events");
        assert_eq!(
            choice(&["a", "b"], None).unwrap_err(),
            "there are several EtcdClusters; select one with --cluster: a, b"
        );
        assert_eq!(
            choice(&["a"], Some("b")).unwrap_err(),
            "there is no EtcdCluster b in namespace kube-system, only: a"
        );
        assert!(choice(&[], None).unwrap_err().starts_with(
            "there is no EtcdCluster in namespace kube-system: the pivot has not started"
        ));
    }
}
