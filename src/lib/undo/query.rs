//! The objects that a user means, as the arguments of `kubectl delete` name them.
//!
//! `undelete` starts from the deletions that match, and adds what those have caused.

use serde::{Deserialize, Serialize};

use crate::key::Key;
use crate::meta::Meta;
use crate::resource::Resource;
use crate::selector::Selector;

/// The objects that match one of the patterns, and the selector.
#[derive(Clone, Debug, Default, PartialEq, Eq, Deserialize, Serialize)]
pub struct Query {
    /// The start of the objects' keys, such as `/registry`.
    pub prefix: String,
    /// Their kinds, namespaces and names.
    pub patterns: Vec<Pattern>,
    /// The labels that they have.
    pub selector: Selector,
}

/// One argument, such as `deployment/web -n shop`. A part that is absent matches anything.
#[derive(Clone, Debug, Default, PartialEq, Eq, Deserialize, Serialize)]
pub struct Pattern {
    /// The resource.
    pub kind: Kind,
    /// The namespace. As for kubectl, a kind that has no namespaces ignores it.
    pub namespace: Option<String>,
    /// The name.
    pub name: Option<String>,
}

/// A resource, as far as it is known.
#[derive(Clone, Debug, Default, PartialEq, Eq, Deserialize, Serialize)]
#[serde(rename_all = "camelCase")]
pub enum Kind {
    /// Any.
    #[default]
    Any,
    /// The plural name and the group of one that the cluster serves.
    Served(String, String),
    /// A resource that the cluster does not serve, perhaps because its CRD was deleted too. The
    /// fields are the plural name or the kind, in lower case, and the start of the group.
    Unknown(String, String),
    /// The name is that of a Helm release.
    Release,
}

impl Query {
    /// Whether an object with this key can match.
    #[must_use]
    pub fn may_match(&self, key: &Key) -> bool {
        self.patterns.iter().any(|pattern| pattern.matches(key, None))
    }
}

impl Pattern {
    /// Its resource, if that is one of these.
    #[must_use]
    pub fn resource<'a>(&self, served: &'a [Resource]) -> Option<&'a Resource> {
        let Kind::Served(plural, group) = &self.kind else { return None };
        served.iter().find(|resource| resource.plural == *plural && resource.group == *group)
    }

    /// Whether it has the name of an object, as opposed to none or that of a Helm release.
    #[must_use]
    pub fn names_one_object(&self) -> bool {
        self.name.is_some() && self.kind != Kind::Release
    }

    /// Whether an object matches. Without the metadata, it says whether the object can match.
    #[must_use]
    pub fn matches(&self, key: &Key, meta: Option<&Meta>) -> bool {
        self.matches_kind(key, meta) && self.matches_namespace(key) && self.matches_name(key)
    }

    fn matches_kind(&self, key: &Key, meta: Option<&Meta>) -> bool {
        match &self.kind {
            Kind::Any | Kind::Release => true,
            Kind::Served(plural, group) => key.resource == *plural && key.is_in(group),
            Kind::Unknown(word, group) => {
                let is_named = key.resource == *word || meta.is_none_or(|meta| meta.kind == *word);
                is_named && !key.group.is_empty() && key.group.starts_with(group)
            }
        }
    }

    fn matches_namespace(&self, key: &Key) -> bool {
        let Some(namespace) = &self.namespace else { return true };
        if !key.namespace.is_empty() {
            return key.namespace == *namespace;
        }
        // "Everything in a namespace" includes that namespace, and no other cluster-scoped object.
        self.kind != Kind::Any || key.is("namespaces") && key.name == *namespace
    }

    fn matches_name(&self, key: &Key) -> bool {
        let Some(name) = &self.name else { return true };
        if self.kind == Kind::Release { key.release() == Some(name) } else { key.name == *name }
    }
}
