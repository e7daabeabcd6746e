//! The objects that a user means, as the arguments of `kubectl delete` name them.

use std::collections::BTreeMap;
use std::str::FromStr;

use serde::{Deserialize, Serialize};

use crate::key::Key;
use crate::meta::Meta;
use crate::resource::Resource;

/// The objects that match one of the patterns, and the selector.
#[derive(Clone, Debug, Default, PartialEq, Eq, Deserialize, Serialize)]
pub struct Query {
    /// The start of the objects' keys, such as `/registry`.
    pub prefix: String,
    /// What they are.
    pub patterns: Vec<Pattern>,
    /// The labels that they have.
    pub selector: Selector,
}

/// What is absent matches anything.
#[derive(Clone, Debug, Default, PartialEq, Eq, Deserialize, Serialize)]
pub struct Pattern {
    /// The resource.
    pub kind: Kind,
    /// With a kind, it says nothing about objects that have no namespace.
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
    /// The plural name or the kind, in lower case, and the start of the group. Its definition may be
    /// among what was deleted.
    Unknown(String, String),
    /// The name is that of a Helm release.
    Release,
}

impl Query {
    /// Whether an object with this key can match.
    #[must_use]
    pub fn may_match(&self, key: &Key) -> bool {
        self.patterns.iter().any(|it| it.matches(key, None))
    }
}

impl Pattern {
    /// Its resource, if that is one of these.
    #[must_use]
    pub fn resource<'a>(&self, served: &'a [Resource]) -> Option<&'a Resource> {
        let Kind::Served(plural, group) = &self.kind else { return None };
        served.iter().find(|it| it.plural == *plural && it.group == *group)
    }

    /// Without the metadata, it says whether the object can match.
    #[must_use]
    pub fn matches(&self, key: &Key, meta: Option<&Meta>) -> bool {
        let is_of_kind = match &self.kind {
            Kind::Any | Kind::Release => true,
            Kind::Served(plural, group) => key.resource == *plural && key.is_in(group),
            Kind::Unknown(word, group) => {
                let is_named = key.resource == *word || meta.is_none_or(|it| it.kind == *word);
                is_named && !key.group.is_empty() && key.group.starts_with(group)
            }
        };
        let is_in_place = self.namespace.as_ref().is_none_or(|it| match &self.kind {
            _ if !key.namespace.is_empty() => key.namespace == *it,
            Kind::Any => key.is("namespaces") && key.name == *it,
            Kind::Served(..) | Kind::Unknown(..) | Kind::Release => true,
        });
        let name = if self.kind == Kind::Release { key.release() } else { Some(&*key.name) };
        is_of_kind && is_in_place && self.name.as_deref().is_none_or(|it| Some(it) == name)
    }
}

/// A label selector.
#[derive(Clone, Debug, Default, PartialEq, Eq, Deserialize, Serialize)]
pub struct Selector(Vec<Requirement>);

/// Whether the label must or must not have one of the values. Without values it may have any.
#[derive(Clone, Debug, PartialEq, Eq, Deserialize, Serialize)]
struct Requirement {
    label: String,
    values: Option<Vec<String>>,
    holds: bool,
}

impl Selector {
    pub(crate) fn matches(&self, labels: &BTreeMap<String, String>) -> bool {
        self.0.iter().all(|Requirement { label, values, holds }| {
            let is_listed = |value| values.as_ref().is_none_or(|all| all.contains(value));
            labels.get(label).is_some_and(is_listed) == *holds
        })
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.0.is_empty()
    }
}

/// A part of a label selector that cannot be parsed.
#[derive(Debug, thiserror::Error)]
#[error("{0:?} is no requirement; use app=web, app!=web, app, !app or 'app in (a,b)'")]
pub struct SelectorError(String);

impl FromStr for Selector {
    type Err = SelectorError;

    fn from_str(text: &str) -> Result<Self, SelectorError> {
        let mut is_in_set = false;
        let parts = text.split(|it| {
            is_in_set = it == '(' || is_in_set && it != ')';
            it == ',' && !is_in_set
        });
        let parse = |part: &str| requirement(part.trim()).ok_or_else(|| SelectorError(part.into()));
        parts.map(parse).collect::<Result<_, _>>().map(Self)
    }
}

fn requirement(text: &str) -> Option<Requirement> {
    let is_plain = |it: char| it.is_ascii_alphanumeric() || "-_./".contains(it);
    let (is_absent, text) = text.strip_prefix('!').map_or((false, text), |it| (true, it.trim()));
    let (label, rest) = text.split_at(text.find(|it| !is_plain(it)).unwrap_or(text.len()));
    let rest = rest.trim();
    let operators = [("==", true), ("=", true), ("!=", false), ("in", true), ("notin", false)];
    let (values, holds) = match operators.iter().find(|(it, _)| rest.starts_with(it)) {
        None if rest.is_empty() => (None, !is_absent),
        Some((operator, holds)) if !is_absent => {
            let list = rest.strip_prefix(operator)?.trim();
            let is_set = operator.ends_with("in");
            let list = if is_set { list.strip_prefix('(')?.strip_suffix(')')? } else { list };
            (Some(Vec::from_iter(list.split(',').map(|it| it.trim().to_owned()))), *holds)
        }
        _ => return None,
    };
    let is_valid = !label.is_empty() && values.iter().flatten().all(|it| it.chars().all(is_plain));
    is_valid.then(|| Requirement { label: label.into(), values, holds })
}
