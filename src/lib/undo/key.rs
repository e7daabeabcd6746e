//! What a key in etcd says about its object. A key is `PREFIX/[GROUP/]RESOURCE/[NAMESPACE/]NAME`.
//!
//! A key is readable even if its value is encrypted. An object whose key is not parsed is unknown
//! to `undelete` and to the summary of `history`.

use std::fmt;

use etcd_operator_etcd::usage::RENAMED;
use serde::{Deserialize, Serialize};

/// The API server's own records, which are no objects.
const INTERNAL: [&str; 3] = ["masterleases", "peerserverleases", "ranges"];

/// The resources whose objects describe the present, or would act again if they came back.
const TRANSIENT: [&str; 10] = [
    "events",
    "nodes",
    "csinodes",
    "leases",
    "volumeattachments",
    "csistoragecapacities",
    "ipaddresses",
    "certificatesigningrequests",
    "etcdmembers.etcd.database.coreos.com",
    "etcdrestores.etcd.database.coreos.com",
];

/// The resources whose objects the controllers of Kubernetes create and delete as they go.
const REPLACEABLE: [&str; 7] = [
    "pods",
    "replicasets",
    "controllerrevisions",
    "jobs",
    "endpointslices",
    "resourceclaims",
    "apiservices.apiregistration.k8s.io",
];

const OPERATOR_GROUP: &str = "etcd.database.coreos.com";
/// How the names of the objects that install the operator start.
const OPERATOR_NAME: &str = "etcd-operator";

const DEFINITIONS: &str = "customresourcedefinitions";
const DEFINITIONS_GROUP: &str = "apiextensions.k8s.io";

/// The place of an object.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash, PartialOrd, Ord, Deserialize, Serialize)]
pub struct Key {
    /// The plural name of its resource.
    pub resource: String,
    /// Empty for most built-in resources, whichever group they are in.
    pub group: String,
    /// The object's namespace, which is empty for a cluster-scoped object.
    pub namespace: String,
    /// Its name.
    pub name: String,
}

impl Key {
    /// Returns `None` unless it is an object's key below this prefix, such as `/registry`.
    #[must_use]
    pub fn parse(key: &[u8], prefix: &str) -> Option<Self> {
        let path = str::from_utf8(key).ok()?.strip_prefix(prefix)?.strip_prefix('/')?;
        // A few resources are stored in a directory with another name, such as nodes in `minions/`.
        // `RENAMED` pairs each such directory with its resource.
        let renamed =
            RENAMED.iter().find_map(|(dir, resource)| Some((*resource, path.strip_prefix(dir)?)));
        let (first, rest) = renamed.or_else(|| path.split_once('/'))?;
        if INTERNAL.contains(&first) {
            return None;
        }
        // Only the name of an API group has a dot.
        let group = if first.contains('.') { first } else { "" };
        let (resource, rest) = if group.is_empty() { (first, rest) } else { rest.split_once('/')? };
        let (namespace, name) = rest.split_once('/').unwrap_or(("", rest));
        Some(Self { namespace: namespace.into(), ..Self::cluster_scoped(resource, group, name) })
    }

    fn cluster_scoped(resource: &str, group: &str, name: &str) -> Self {
        Self {
            resource: resource.into(),
            group: group.into(),
            namespace: String::new(),
            name: name.into(),
        }
    }

    /// Whether it is of this built-in resource.
    #[must_use]
    pub fn is(&self, resource: &str) -> bool {
        self.group.is_empty() && self.resource == resource
    }

    /// Whether it is a CustomResourceDefinition's.
    #[must_use]
    pub fn is_definition(&self) -> bool {
        self.resource == DEFINITIONS && self.group == DEFINITIONS_GROUP
    }

    /// Whether the object is one of this operator's custom resources, or a part of its installation.
    #[must_use]
    pub fn is_of_operator(&self) -> bool {
        self.group == OPERATOR_GROUP
            || self.is_definition() && self.name.ends_with(OPERATOR_GROUP)
            || self.name.starts_with(OPERATOR_NAME)
    }

    /// Whether the object is a namespace or a CRD. Deleting such a *container* deletes the objects
    /// in it. This has nothing to do with a pod's containers.
    pub(crate) fn is_container(&self) -> bool {
        self.is("namespaces") || self.is_definition()
    }

    /// Whether its resource is in an API group that is not Kubernetes's own.
    pub(crate) fn is_custom(&self) -> bool {
        !self.group.is_empty() && !self.group.ends_with(".k8s.io")
    }

    /// Whether its deletion takes other objects, or the data in a volume.
    pub(crate) fn holds_data(&self) -> bool {
        self.is_container() || self.is("persistentvolumeclaims") || self.is("persistentvolumes")
    }

    /// Whether its resource is in this API group.
    pub(crate) fn is_in(&self, group: &str) -> bool {
        let is_built_in = !group.contains('.') || group.ends_with(".k8s.io");
        self.group == group || self.group.is_empty() && is_built_in
    }

    /// The resource with its group, such as `widgets.example.com`. That is also the name of its
    /// CRD.
    #[must_use]
    pub fn qualified(&self) -> String {
        format!("{}.{}", self.resource, self.group).trim_end_matches('.').to_owned()
    }

    /// Whether the object's deletion is always routine. `undelete` selects it only if the user
    /// names its kind, and never together with its namespace or owner.
    pub(crate) fn is_transient(&self) -> bool {
        // The plugin starts these temporary pods to read a backup, and deletes them afterwards.
        // Their deletion is no accident to undo.
        let reads_the_past = self.is("pods") && self.name.starts_with("etcd-past-");
        reads_the_past || TRANSIENT.contains(&&*self.qualified())
    }

    /// Whether such an object returns by itself if it has a controller, so that it is no loss.
    pub(crate) fn is_replaceable(&self) -> bool {
        REPLACEABLE.contains(&&*self.qualified())
    }

    /// The keys of the object's namespace and CRD, without which the object cannot exist.
    pub(crate) fn containers(&self) -> Vec<Self> {
        let mut containers = Vec::new();
        if !self.namespace.is_empty() {
            containers.push(Self::cluster_scoped("namespaces", "", &self.namespace));
        }
        if !self.group.is_empty() {
            containers.push(Self::cluster_scoped(
                DEFINITIONS,
                DEFINITIONS_GROUP,
                &self.qualified(),
            ));
        }
        containers
    }

    /// If the object is a Secret named `sh.helm.release.v1.NAME.vN`: the name of that Helm release.
    pub(crate) fn release(&self) -> Option<&str> {
        let name = self.name.strip_prefix("sh.helm.release.v1.").filter(|_| self.is("secrets"))?;
        Some(name.rsplit_once(".v")?.0)
    }

    /// The `N` of a Secret named `sh.helm.release.v1.NAME.vN`, which is Helm's revision and not
    /// etcd's.
    pub(crate) fn release_revision(&self) -> Option<u64> {
        self.name.rsplit_once(".v")?.1.parse().ok()
    }

    /// Its arguments for kubectl, such as `configmaps/web -n shop`.
    #[must_use]
    pub fn arguments(&self) -> String {
        let flag = if self.namespace.is_empty() { "" } else { " -n " };
        format!("{}/{}{flag}{}", self.qualified(), self.name, self.namespace)
    }
}

impl fmt::Display for Key {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let place = if self.namespace.is_empty() { "" } else { " in " };
        write!(f, "{}/{}{place}{}", self.qualified(), self.name, self.namespace)
    }
}
