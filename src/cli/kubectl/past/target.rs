//! The object that the user names, and its keys in etcd.

use clap::{ArgMatches, Args, FromArgMatches};
use etcd_operator_backup::history::{Change, Keys};
use etcd_operator_etcd::usage::RENAMED;
use serde_json::Value;

use super::resources::{Resource, Selection, discover};
use super::{Past, failed};
use crate::kubectl::error::KubectlError;
use crate::kubectl::session::Session;

/// Helm stores each revision of a release in a Secret with this name, the release's name, `.v` and a
/// number.
const RELEASE_SECRET: &str = "sh.helm.release.v1.";

/// The global flag `--namespace`, which here is the object's. So its default does not apply.
pub(in crate::kubectl) struct ObjectNamespace(Option<String>);

impl ObjectNamespace {
    pub(in crate::kubectl) fn or_default(&self, session: &Session) -> String {
        self.0.clone().unwrap_or_else(|| session.context_namespace().to_owned())
    }
}

impl FromArgMatches for ObjectNamespace {
    fn from_arg_matches(matches: &ArgMatches) -> Result<Self, clap::Error> {
        let is_given =
            matches.value_source("namespace") == Some(clap::parser::ValueSource::CommandLine);
        Ok(Self(matches.get_one::<String>("namespace").filter(|_| is_given).cloned()))
    }

    fn update_from_arg_matches(&mut self, matches: &ArgMatches) -> Result<(), clap::Error> {
        Self::from_arg_matches(matches).map(|parsed| *self = parsed)
    }
}

impl Args for ObjectNamespace {
    fn augment_args(command: clap::Command) -> clap::Command {
        command
    }

    fn augment_args_for_update(command: clap::Command) -> clap::Command {
        command
    }
}

#[derive(Args)]
pub(in crate::kubectl) struct TargetArgs {
    /// The object, as for kubectl: `KIND/NAME` or `KIND NAME`. -n is its namespace.
    #[arg(required = true, num_args = 1..=2, value_name = "KIND/NAME")]
    object: Vec<String>,
    #[command(flatten)]
    namespace: ObjectNamespace,
}

pub(in crate::kubectl) struct Target {
    pub(in crate::kubectl) resource: Resource,
    /// Empty if the resource has none.
    pub(in crate::kubectl) namespace: String,
    pub(in crate::kubectl) name: String,
    /// Whether the name is that of a Helm release, whose resource is Secrets.
    pub(in crate::kubectl) is_release: bool,
}

impl TargetArgs {
    pub(in crate::kubectl) async fn resolve(
        &self,
        session: &Session,
    ) -> Result<Target, KubectlError> {
        let words = self.object.join("/");
        let parts =
            words.split_once('/').filter(|(_, name)| !name.is_empty() && !name.contains('/'));
        let usage =
            || failed(format!("{words:?} names no object; use KIND/NAME, such as deployment/web"));
        let (kind, name) = parts.ok_or_else(usage)?;
        let all =
            discover(&session.client()).await.map_err(|it| session.explain("resources", it))?;
        let (kind, is_release) = if kind == "helm" { ("secrets", true) } else { (kind, false) };
        let resource = find(all, kind).ok_or_else(|| {
            failed(format!(
                "the cluster has no resource {kind:?}; if its definition was deleted, bring that \
                 back with its objects: kubectl etcd undelete crd/PLURAL.GROUP"
            ))
        })?;
        let namespace =
            if resource.is_namespaced { self.namespace.or_default(session) } else { String::new() };
        Ok(Target { resource, namespace, name: name.to_owned(), is_release })
    }
}

/// Resolves `NAME`, `NAME.GROUP` or `NAME.VERSION.GROUP`.
fn find(all: Vec<Resource>, kind: &str) -> Option<Resource> {
    let kind = kind.to_lowercase();
    let (name, group) = kind.split_once('.').unwrap_or((&kind, ""));
    all.into_iter().find(|it| {
        let without_version =
            it.versions.iter().find_map(|version| group.strip_prefix(version)?.strip_prefix('.'));
        let is_named = it.plural == name
            || it.kind.eq_ignore_ascii_case(name)
            || it.short_names.iter().any(|it| it == name);
        is_named && it.group.starts_with(without_version.unwrap_or(group))
    })
}

impl Target {
    pub(in crate::kubectl) fn keys(&self, prefix: &str) -> Keys {
        let Resource { group, plural, .. } = &self.resource;
        let name = if self.is_release {
            format!("{RELEASE_SECRET}{}.v*", self.name)
        } else {
            self.name.clone()
        };
        let object = format!("{}/{name}", self.namespace).trim_start_matches('/').to_owned();
        let mut dirs = vec![format!("{group}/{plural}/")];
        // Most built-in resources are stored without their group. Some groups of CRDs end alike.
        if !group.contains('.') || group.ends_with(".k8s.io") {
            let renamed = RENAMED.iter().find(|(_, resource)| resource == plural);
            dirs.push(renamed.map_or_else(|| format!("{plural}/"), |(dir, _)| (*dir).to_owned()));
        }
        Keys(dirs.iter().map(|dir| format!("{prefix}/{dir}{object}")).collect())
    }

    /// The object as a change has left it.
    pub(in crate::kubectl) async fn after(
        &self,
        change: &Change,
        past: &Past,
    ) -> Result<Option<Value>, KubectlError> {
        if change.version == 0 {
            return Ok(None);
        }
        let name = change.key.rsplit('/').next().unwrap_or_default();
        // What was written before the oldest snapshot's compaction is read at that.
        let revision = change.revision.max(past.answer.compacted);
        let selection =
            Selection { revision, namespace: &self.namespace, name, only_metadata: false };
        let found = self.resource.list(&past.client, selection, Some).await;
        Ok(found
            .map_err(|error| failed(format!("cannot read {self} at revision {revision}: {error}")))?
            .pop())
    }
}

impl std::fmt::Display for Target {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        let kind = if self.is_release { "helm".into() } else { self.resource.singular() };
        write!(f, "{kind}/{}", self.name)?;
        if self.namespace.is_empty() {
            Ok(())
        } else {
            write!(f, " in namespace {}", self.namespace)
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_name_is_resolved_as_by_kubectl_and_a_custom_resource_has_no_built_in_key() {
        let resource = |group: &str| Resource {
            group: group.into(),
            plural: "services".into(),
            kind: "Service".into(),
            versions: vec!["v1".into()],
            short_names: vec!["svc".into()],
            is_namespaced: true,
        };
        let keys = |kind: &str| {
            let resource = find(vec![resource(""), resource("serving.knative.dev")], kind)?;
            let target =
                Target { resource, namespace: "a".into(), name: "b".into(), is_release: false };
            target.keys("/registry").0.pop()
        };
        for kind in ["svc", "Service", "services"] {
            assert_eq!(keys(kind).unwrap(), "/registry/services/specs/a/b");
        }
        for kind in
            ["service.serving.knative.dev", "svc.serving", "services.v1.serving.knative.dev"]
        {
            assert_eq!(keys(kind).unwrap(), "/registry/serving.knative.dev/services/a/b");
        }
        assert_eq!(keys("services.other"), None);
    }
}
