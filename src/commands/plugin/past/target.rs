//! The objects that the user names, as for kubectl.
//!
//! A [`Target`] is one object of a resource that the cluster serves, for `history` and `revert`.
//! [`Objects`] are the arguments of `undelete`. They become patterns, and may name a kind that the
//! cluster no longer knows, because its CRD was deleted too.

use std::process::Stdio;

use clap::{ArgMatches, Args, FromArgMatches};
use etcd_operator_etcd::usage::RENAMED;
use etcd_operator_past::Keys;
use etcd_operator_types::json::text;
use etcd_operator_undo::{Key, Kind, Pattern, Resource, Selector};
use serde_json::Value;

use super::failed;
use super::resources::discover;
use crate::error::KubectlError;
use crate::session::Session;

/// The global flag `--namespace`, for the commands in which it names the object's namespace. Its
/// default, which is the operator's namespace, is ignored.
pub(crate) struct ObjectNamespace(Option<String>);

impl ObjectNamespace {
    pub(crate) fn or_default(&self, session: &Session) -> String {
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

/// Splits `KIND/NAME ...` or `KIND[,KIND] [NAME ...]` into pairs.
fn pairs(words: &[String]) -> Result<Vec<(&str, Option<&str>)>, KubectlError> {
    let Some((kinds, names)) = words.split_first() else { return Ok(Vec::new()) };
    let mut all = Vec::new();
    if kinds.contains('/') {
        for word in words {
            let (kind, name) = word.split_once('/').unwrap_or((word, ""));
            all.push((kind, Some(name)));
        }
    } else {
        for kind in kinds.split(',') {
            if names.is_empty() {
                all.push((kind, None));
            }
            all.extend(names.iter().map(|name| (kind, Some(name.as_str()))));
        }
    }
    let is_valid = |word: &str| !word.is_empty() && !word.contains('/');
    if !all.iter().all(|(kind, name)| is_valid(kind) && name.is_none_or(is_valid)) {
        return Err(failed(format!(
            "{:?} names no object; use KIND/NAME or KIND NAME, such as deployment/web",
            words.join(" ")
        )));
    }
    Ok(all)
}

/// One object of a resource that the cluster serves.
pub(crate) struct Target {
    pub(crate) resource: Resource,
    pub(crate) key: Key,
}

impl Target {
    pub(crate) async fn resolve(
        session: &Session,
        words: &[String],
        namespace: &ObjectNamespace,
    ) -> Result<Self, KubectlError> {
        let [(kind, Some(name))] = *pairs(words)? else {
            return Err(failed("name one object as KIND/NAME, such as deployment/web"));
        };
        if kind == "helm" {
            return Err(failed(
                "Helm keeps the history of a release; use `helm history` and `helm rollback`",
            ));
        }
        let all = discover(&session.client())
            .await
            .map_err(|error| session.explain("resources", error))?;
        let [resource] = *Resource::named(&all, kind) else {
            return Err(failed(format!(
                "the cluster has no resource {kind:?}; if its definition was deleted, bring that \
                 back with its objects: kubectl etcd undelete crd/PLURAL.GROUP"
            )));
        };
        let key = Key {
            resource: resource.plural.clone(),
            group: resource.group.clone(),
            namespace: if resource.is_namespaced {
                namespace.or_default(session)
            } else {
                String::new()
            },
            name: name.to_owned(),
        };
        Ok(Self { resource: resource.clone(), key })
    }

    pub(crate) fn pattern(&self) -> Pattern {
        let Key { resource, group, namespace, name } = self.key.clone();
        Pattern {
            kind: Kind::Served(resource, group),
            namespace: Some(namespace),
            name: Some(name),
        }
    }

    /// The keys in etcd under which the object may be stored.
    pub(crate) fn keys(&self, prefix: &str) -> Keys {
        let Key { resource: plural, group, namespace, name } = &self.key;
        let object = format!("{namespace}/{name}").trim_start_matches('/').to_owned();
        let mut dirs = vec![format!("{group}/{plural}/")];
        // Most built-in resources are stored without their group. Some CRDs' groups end in
        // `.k8s.io` too, so both keys are tried.
        if !group.contains('.') || group.ends_with(".k8s.io") {
            let renamed = RENAMED.iter().find(|(_, resource)| resource == plural);
            dirs.push(renamed.map_or_else(|| format!("{plural}/"), |(dir, _)| (*dir).to_owned()));
        }
        Keys(dirs.iter().map(|dir| format!("{prefix}/{dir}{object}")).collect())
    }
}

impl std::fmt::Display for Target {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        let Key { namespace, name, .. } = &self.key;
        let place = if namespace.is_empty() { "" } else { " in namespace " };
        write!(f, "{}/{name}{place}{namespace}", self.resource.singular())
    }
}

/// Whether the user has limited the deletions with `--since`.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum TimeSpan {
    /// The span already limits the choice, so a kind without a name is accepted, as with `--all`.
    Given,
    Omitted,
}

/// The arguments of `kubectl delete`.
#[derive(Args)]
pub(crate) struct Objects {
    /// The objects, as for kubectl: `KIND/NAME ...` or `KIND[,KIND] [NAME ...]`. -n is their namespace.
    #[arg(value_name = "KIND/NAME", required_unless_present_any = ["filename", "kustomize", "since"])]
    object: Vec<String>,
    /// The objects in a file, a directory or a URL, or in the standard input for `-`.
    #[arg(short, long, conflicts_with = "object")]
    filename: Vec<String>,
    /// Read the directories of -f with their subdirectories.
    #[arg(short = 'R', long)]
    recursive: bool,
    /// The objects of a kustomization.
    #[arg(short, long, value_name = "DIR", conflicts_with_all = ["object", "filename"])]
    kustomize: Option<String>,
    /// Only those that had these labels.
    #[arg(short = 'l', long)]
    selector: Option<Selector>,
    /// All of these kinds that the last accident has deleted.
    #[arg(long)]
    all: bool,
    /// In all namespaces, and cluster-scoped objects too.
    #[arg(short = 'A', long)]
    all_namespaces: bool,
    #[command(flatten)]
    namespace: ObjectNamespace,
}

impl Objects {
    pub(crate) fn selector(&self) -> Selector {
        self.selector.clone().unwrap_or_default()
    }

    pub(crate) fn are_in_files(&self) -> bool {
        !self.filename.is_empty() || self.kustomize.is_some()
    }

    /// Turns the arguments into patterns. `served` are the cluster's resources.
    pub(crate) async fn patterns(
        &self,
        session: &Session,
        served: &[Resource],
        time_span: TimeSpan,
    ) -> Result<Vec<Pattern>, KubectlError> {
        let mut all = self.as_given(session, served, time_span).await?;
        for pattern in &mut all {
            let is_global =
                pattern.resource(served).is_some_and(|resource| !resource.is_namespaced);
            pattern.namespace.take_if(|_| is_global);
        }
        Ok(all)
    }

    /// The patterns, each with the namespace of the flags even if its kind has none.
    async fn as_given(
        &self,
        session: &Session,
        served: &[Resource],
        time_span: TimeSpan,
    ) -> Result<Vec<Pattern>, KubectlError> {
        let default = self.namespace.or_default(session);
        if self.are_in_files() {
            let objects = self.in_files(session).await?;
            return Ok(objects.iter().map(|object| pattern_of(object, served, &default)).collect());
        }
        // With `-A` the pattern has no namespace. It then matches objects in every namespace, and
        // also cluster-scoped objects, such as PersistentVolumes.
        let namespace = (!self.all_namespaces).then_some(default);
        let may_omit_name = self.all || self.selector.is_some() || time_span == TimeSpan::Given;
        let mut all = Vec::new();
        for (word, name) in pairs(&self.object)? {
            if name.is_none() && (word == "helm" || !may_omit_name) {
                return Err(failed(format!(
                    "give the name of the {word}, or --all, -l or --since"
                )));
            }
            for kind in kinds_named(word, served) {
                all.push(Pattern {
                    kind,
                    namespace: namespace.clone(),
                    name: name.map(str::to_owned),
                });
            }
        }
        if all.is_empty() {
            all.push(Pattern { kind: Kind::Any, namespace, name: None });
        }
        Ok(all)
    }

    /// The objects in the files of `-f` or `-k`. kubectl parses them, with an `annotate --local`
    /// that changes nothing and needs none of their CRDs to exist.
    async fn in_files(&self, session: &Session) -> Result<Vec<Value>, KubectlError> {
        let mut command = session.kubectl();
        // The objects may be in other namespaces than the operator's.
        command.args(["annotate", "--local", "--namespace=", "--output=json", "unused-"]);
        command.args(self.filename.iter().map(|file| format!("--filename={file}")));
        command.args(self.kustomize.iter().map(|dir| format!("--kustomize={dir}")));
        command.args(self.recursive.then_some("--recursive")).stdin(Stdio::inherit());
        let child = command.stdout(Stdio::piped()).stderr(Stdio::piped()).spawn();
        let output = child.map_err(KubectlError::NoKubectl)?.wait_with_output().await;
        let output = output.map_err(KubectlError::NoKubectl)?;
        let all = serde_json::Deserializer::from_slice(&output.stdout).into_iter();
        match all.collect::<Result<Vec<Value>, _>>()? {
            _ if !output.status.success() => {
                Err(failed(format!("kubectl: {}", String::from_utf8_lossy(&output.stderr).trim())))
            }
            all if all.is_empty() => Err(failed("the files have no objects")),
            all => Ok(all),
        }
    }
}

/// The pattern that names an object from a file.
fn pattern_of(object: &Value, served: &[Resource], default_namespace: &str) -> Pattern {
    let kind = text(object, "/kind");
    let group = text(object, "/apiVersion").rsplit_once('/').map_or("", |(group, _)| group);
    let resource = served.iter().find(|resource| resource.group == group && resource.kind == kind);
    let namespace = match text(object, "/metadata/namespace") {
        "" => default_namespace,
        own => own,
    };
    Pattern {
        kind: resource.map_or(Kind::Unknown(kind.to_lowercase(), group.into()), served_kind),
        namespace: Some(namespace.into()),
        name: Some(text(object, "/metadata/name").into()),
    }
}

/// The kinds that a word means. A category such as `all` means several.
fn kinds_named(word: &str, served: &[Resource]) -> Vec<Kind> {
    let known = Vec::from_iter(Resource::named(served, word).into_iter().map(served_kind));
    let word = word.to_lowercase();
    match word.split_once('.').unwrap_or((&word, "")) {
        ("helm", "") => vec![Kind::Release],
        (kind, group) if known.is_empty() => vec![Kind::Unknown(kind.into(), group.into())],
        _ => known,
    }
}

fn served_kind(resource: &Resource) -> Kind {
    Kind::Served(resource.plural.clone(), resource.group.clone())
}
