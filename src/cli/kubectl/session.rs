//! Connects to the API as kubectl does, and explains its errors.

use std::fmt::Debug;
use std::path::PathBuf;

use clap::Args;
use etcd_operator_api::EtcdCluster;
use etcd_operator_client::{ApiServers, ClientError, list};
use etcd_operator_types::names::CLUSTER_LABEL;
use k8s_openapi::NamespaceResourceScope;
use kube::api::ListParams;
use kube::core::error_boundary::InvalidObject;
use kube::{Api, Resource, ResourceExt};
use serde::de::DeserializeOwned;

use crate::links::{self, KUBECTL_PLUGIN, QUORUM_LOST};
use crate::output::errln;

/// The default among several EtcdClusters: the Kubernetes datastore.
const USUAL: &str = "kube-etcd";

/// The global flags.
#[derive(Args)]
pub(super) struct Place {
    /// Path to a kubeconfig. Default: $KUBECONFIG, or ~/.kube/config.
    #[arg(long, global = true, value_name = "FILE")]
    kubeconfig: Option<PathBuf>,
    /// The kubeconfig context to use. Default: the current context.
    #[arg(long, global = true, value_name = "NAME")]
    context: Option<String>,
    /// Namespace of the operator.
    #[arg(short, long, global = true, default_value = "kube-system")]
    namespace: String,
    /// Name of the EtcdCluster. Default: the only one, or kube-etcd.
    #[arg(long, global = true, value_name = "NAME")]
    cluster: Option<String>,
}

/// Why a command failed.
#[derive(Debug, thiserror::Error)]
pub(super) enum Failure {
    #[error(transparent)]
    Client(#[from] ClientError),
    #[error(
        "the Kubernetes API at {url} is unreachable: {why}\nCheck that --context selects the right cluster. If etcd has \
         lost quorum, run as root on a control-plane node:\n  /var/lib/etcd-operator/{namespace}/{cluster}/bin/keeper \
         recover inspect --namespace {namespace} --cluster {cluster}\nSee {QUORUM_LOST}"
    )]
    Silent { url: String, why: String, namespace: String, cluster: String },
    #[error("authentication failed ({0}); check the credentials in the kubeconfig")]
    Unknown(String),
    #[error("{0}\nSee {KUBECTL_PLUGIN} for the required permissions")]
    Forbidden(String),
    #[error(
        "the API has no {0}: the operator is not installed (etcd-operator install), or --context selects another cluster"
    )]
    NotInstalled(String),
    #[error("the API rejected the request: {0}")]
    Refused(String),
    #[error("{0}")]
    NotThere(String),
    #[error("{0}")]
    Local(String),
}

/// The API connection and the selected EtcdCluster.
pub(super) struct Here {
    servers: ApiServers,
    pub(super) namespace: String,
    cluster: Option<String>,
}

impl Place {
    pub(super) async fn connect(self) -> Result<Here, Failure> {
        let servers =
            ApiServers::of_kubectl(self.kubeconfig.as_deref(), self.context.as_deref()).await?;
        Ok(Here { servers, namespace: self.namespace, cluster: self.cluster })
    }
}

impl Here {
    pub(super) fn api<K>(&self) -> Api<K>
    where
        K: Resource<DynamicType = (), Scope = NamespaceResourceScope>,
    {
        Api::namespaced(self.servers.client(), &self.namespace)
    }

    pub(super) fn client(&self) -> kube::Client {
        self.servers.client()
    }

    /// All objects of a kind in the namespace.
    pub(super) async fn list<K>(&self, params: &ListParams) -> Result<Vec<K>, Failure>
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
            .map_err(|error| self.failure(&K::plural(&()), error))
    }

    /// The selected EtcdCluster.
    pub(super) async fn cluster(&self) -> Result<EtcdCluster, Failure> {
        choose(self.list(&ListParams::default()).await?, self.cluster.as_deref(), &self.namespace)
    }

    /// Explains a failed request for the resource `what`.
    pub(super) fn failure(&self, what: &str, error: kube::Error) -> Failure {
        let cluster = self.cluster.as_deref().unwrap_or(USUAL);
        explain(what, &error, &self.servers.current(), &self.namespace, cluster)
    }
}

/// Selects the objects of one EtcdCluster.
pub(super) fn of_cluster(cluster: &str) -> ListParams {
    ListParams::default().labels(&format!("{CLUSTER_LABEL}={cluster}"))
}

fn choose(
    mut all: Vec<EtcdCluster>,
    named: Option<&str>,
    namespace: &str,
) -> Result<EtcdCluster, Failure> {
    let names = all.iter().map(ResourceExt::name_any).collect::<Vec<_>>().join(", ");
    let at = match (named, all.len()) {
        (_, 0) => {
            return Err(Failure::NotThere(format!(
                "there is no EtcdCluster in namespace {namespace}: the pivot has not started (etcd-operator pivot), the \
                 operator is in another namespace (-n), or the object was deleted (see {})",
                links::alert("EtcdNotManaged")
            )));
        }
        (None, 1) => Some(0),
        (named, _) => all.iter().position(|cluster| cluster.name_any() == named.unwrap_or(USUAL)),
    };
    match (at, named) {
        (Some(at), _) => Ok(all.swap_remove(at)),
        (None, Some(named)) => Err(Failure::NotThere(format!(
            "there is no EtcdCluster {named} in namespace {namespace}, only: {names}"
        ))),
        (None, None) => Err(Failure::NotThere(format!(
            "there are several EtcdClusters; select one with --cluster: {names}"
        ))),
    }
}

fn explain(what: &str, error: &kube::Error, url: &str, namespace: &str, cluster: &str) -> Failure {
    match error {
        kube::Error::Api(status) => match status.code {
            401 => Failure::Unknown(status.message.clone()),
            403 => Failure::Forbidden(status.message.clone()),
            // The object is missing, not its resource type.
            404 if status.details.as_ref().is_some_and(|details| !details.name.is_empty()) => {
                Failure::NotThere(status.message.clone())
            }
            404 => Failure::NotInstalled(what.to_owned()),
            _ => Failure::Refused(status.message.clone()),
        },
        kube::Error::SerdeError(why) => Failure::Local(format!(
            "cannot parse the response from {url} ({why}): this program may be older than the operator, or that is not an \
             API server"
        )),
        other => {
            let causes =
                std::iter::successors(Some(other as &(dyn std::error::Error + 'static)), |error| {
                    error.source()
                });
            let why = causes.last().map(ToString::to_string).unwrap_or_default();
            Failure::Silent {
                url: url.to_owned(),
                why,
                namespace: namespace.to_owned(),
                cluster: cluster.to_owned(),
            }
        }
    }
}

#[cfg(test)]
pub(super) mod tests {
    use serde_json::{Value, json};

    use super::*;

    fn words(code: u16, message: &str, details: Value) -> String {
        let status = serde_json::from_value(
            json!({"status": "Failure", "code": code, "message": message, "details": details}),
        )
        .unwrap();
        explain(
            "etcdclusters",
            &kube::Error::Api(Box::new(status)),
            "https://10.0.0.1:6443",
            "kube-system",
            USUAL,
        )
        .to_string()
    }

    #[test]
    fn each_refusal_names_the_way_out() {
        let forbidden = r#"etcdclusters.etcd.database.coreos.com is forbidden: User "jane" cannot list resource "etcdclusters" in API group "etcd.database.coreos.com" in the namespace "kube-system""#;
        assert_eq!(
            words(403, forbidden, json!(null)),
            format!(
                "{forbidden}\nSee docs/reference/kubectl-plugin.md for the required permissions"
            )
        );
        assert_eq!(
            words(401, "Unauthorized", json!(null)),
            "authentication failed (Unauthorized); check the credentials in the kubeconfig"
        );
        assert!(
            words(404, "404 page not found", json!(null))
                .starts_with("the API has no etcdclusters: the operator is not installed")
        );
        assert_eq!(
            words(404, "pods \"etcd-x\" not found", json!({"name": "etcd-x"})),
            "pods \"etcd-x\" not found"
        );
        assert_eq!(
            words(422, "spec.size: too much", json!(null)),
            "the API rejected the request: spec.size: too much"
        );
        let page = kube::Error::SerdeError(serde_json::from_str::<Value>("<html>").unwrap_err());
        let said = explain("etcdclusters", &page, "https://10.0.0.1:6443", "kube-system", USUAL)
            .to_string();
        assert!(
            said.contains("cannot parse the response from https://10.0.0.1:6443")
                && said.contains("not an API server"),
            "{said}"
        );
    }

    /// By a kubeconfig that names this server.
    pub(crate) async fn here(url: &str) -> Here {
        let dir = tempfile::tempdir().unwrap();
        let kubeconfig = dir.path().join("config");
        let config = json!({"apiVersion": "v1", "kind": "Config", "current-context": "c", "contexts": [{"name": "c", "context": {"cluster": "c", "user": "u"}}],
                            "clusters": [{"name": "c", "cluster": {"server": url}}], "users": [{"name": "u", "user": {}}]});
        std::fs::write(&kubeconfig, config.to_string()).unwrap();
        let place = Place {
            kubeconfig: Some(kubeconfig),
            context: None,
            namespace: "kube-system".into(),
            cluster: None,
        };
        place.connect().await.unwrap()
    }

    #[tokio::test]
    async fn an_api_that_is_not_reached_sends_its_reader_to_a_control_node() {
        let _ = rustls::crypto::ring::default_provider().install_default();
        let listener = std::net::TcpListener::bind("127.0.0.1:0").unwrap();
        let url = format!("https://{}", listener.local_addr().unwrap());
        drop(listener);
        let failure = here(&url).await.cluster().await.unwrap_err().to_string();
        let wanted = format!(
            "the Kubernetes API at {url} is unreachable: Connection refused (os error 111)
Check that --context selects the right cluster. If etcd has lost quorum, run as root on a control-plane node:
  /var/lib/etcd-operator/kube-system/kube-etcd/bin/keeper recover inspect --namespace kube-system --cluster kube-etcd
See docs/runbooks/quorum-lost.md"
        );
        assert_eq!(failure, wanted);
    }

    #[test]
    fn the_cluster_is_the_one_that_is_named_or_the_only_one_or_the_apis_own() {
        let choice = |all: &[&str], named: Option<&str>| {
            let cluster = |name: &&str| {
                serde_json::from_value(json!({"apiVersion": "etcd.database.coreos.com/v1beta2", "kind": "EtcdCluster", "metadata": {"name": name}, "spec": {}})).unwrap()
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
