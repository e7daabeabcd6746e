//! `revert`: overwrites one live object with an earlier version.
//!
//! It reads that version from the past, shows the differences, asks, and replaces the object. Versions
//! are compared by their essence, which leaves out the status and what the API server maintains. The
//! replacement fails if the essence has changed since the user saw the differences.

use clap::Args;
use etcd_operator_backup::history::Moment;
use etcd_operator_command::moment::parse_moment;
use etcd_operator_command::output::{confirm, errln, print, say};
use etcd_operator_past::{Question, Span};
use etcd_operator_types::json::text;
use etcd_operator_undo::diff::{self, Field};
use etcd_operator_undo::object::{
    CLAIM, DEFINITION, STATEFUL_SET, VOLUME, gitops_controller, is_deleted_with_claim,
    is_terminating,
};
use etcd_operator_undo::{Object, Query, Selector};
use http::StatusCode;
use k8s_openapi::api::core::v1::Pod;
use kube::api::ListParams;
use kube::{Api, Client, ResourceExt as _};
use serde_json::{Value, json};

use super::error::KubectlError;
use super::past::history::object_after;
use super::past::resources::{describe, get, has_code, merge, read_at, replace};
use super::past::target::{ObjectNamespace, Target};
use super::past::{Consumer, Past, Place, SourceFlags, failed, shown, start_of};
use super::session::Session;
use super::verdict::Verdict;

/// How often the update is tried. It conflicts if a controller writes the status after the read.
const ATTEMPTS: u32 = 5;

#[derive(Args)]
pub(crate) struct Revert {
    /// The object, as for kubectl: `KIND/NAME` or `KIND NAME`. -n is its namespace.
    #[arg(required = true, num_args = 1..=2, value_name = "KIND/NAME")]
    object: Vec<String>,
    #[command(flatten)]
    namespace: ObjectNamespace,
    /// Take the object from this moment, as for `at`. Default: its last version that differs.
    #[arg(long, value_name = "MOMENT", value_parser = parse_moment)]
    to: Option<Moment>,
    #[command(flatten)]
    source: SourceFlags,
    /// Do not hide the values of a Secret.
    #[arg(long)]
    show_secrets: bool,
    /// Only show the differences.
    #[arg(long)]
    dry_run: bool,
    /// Do not ask for confirmation.
    #[arg(long, short, conflicts_with = "dry_run")]
    yes: bool,
}

impl Revert {
    pub(crate) async fn run(self, session: &Session) -> Result<Verdict, KubectlError> {
        let target = Target::resolve(session, &self.object, &self.namespace).await?;
        let path = target.resource.path_of(&target.key.namespace, &target.key.name);
        let before = Object {
            resource: target.resource.clone(),
            value: read_live(session, &target, &path).await?,
            is_named: true,
            revision: 0,
        };
        let old = self.earlier(session, &target, &before).await?;
        // Reading the past took a while, and may have used another API version.
        let live = read_live(session, &target, &old.path()).await?;
        let fields = diff::fields(&old.with(live.clone()).essence(), &old.essence());
        if fields.is_empty() {
            say!("{target} is as it was then. Nothing was changed.");
            return Ok(Verdict::Healthy);
        }
        if is_deleted_with_claim(&old.value)
            && live.pointer("/status/phase") == Some(&"Released".into())
        {
            return Err(failed(format!(
                "{target} has no claim, so that reclaim policy would delete its data; first bind a claim to it"
            )));
        }
        self.show_differences(fields, &old, &live);
        if self.dry_run {
            say!("Nothing was changed.");
            return Ok(Verdict::Healthy);
        }
        if !self.yes && !confirm(&format!("Overwrite {target}?")) {
            return Err(failed("nothing was changed: it was not confirmed; --yes confirms it"));
        }
        self.overwrite(session, &target, &old, live).await
    }

    /// Also names the tools that would undo the change.
    fn show_differences(&self, mut fields: Vec<Field>, old: &Object, live: &Value) {
        if old.is("secret") && !self.show_secrets {
            fields.iter_mut().for_each(Field::redact);
        }
        print(&fields.iter().map(ToString::to_string).collect::<String>());
        if let Some(controller) = gitops_controller(live) {
            errln!("Note: {controller} manages it, and may undo this. Revert its source too.");
        }
        if live.pointer("/metadata/annotations/meta.helm.sh~1release-name").is_some() {
            errln!("Note: it is part of a Helm release. To undo an upgrade, use `helm rollback`.");
        }
    }

    /// Replaces `live` with `old`. A conflict is retried as long as the essence stays the same.
    async fn overwrite(
        &self,
        session: &Session,
        target: &Target,
        old: &Object,
        mut live: Value,
    ) -> Result<Verdict, KubectlError> {
        let client = session.client();
        let confirmed = old.with(live.clone()).essence();
        for _ in 0..ATTEMPTS {
            let result = replace(&client, &old.path(), &old.to_replace(&live)).await;
            if has_code(&result, StatusCode::CONFLICT) {
                live = read_live(session, target, &old.path()).await?;
                if old.with(live.clone()).essence() != confirmed {
                    break;
                }
                continue;
            }
            let is_invalid = has_code(&result, StatusCode::UNPROCESSABLE_ENTITY);
            let written = result.map_err(|error| {
                let advice =
                    self.recreation(target, old).filter(|_| is_invalid).unwrap_or_default();
                failed(format!("nothing was changed: {}{advice}", describe(&error)))
            })?;
            let has_managers = restore_field_managers(&client, old).await;
            let verdict = compare(target, old, written);
            let is_stuck = tell_stuck_pods(&client, old, &live).await;
            return Ok(if is_stuck || !has_managers { Verdict::Unhealthy } else { verdict });
        }
        Err(failed(format!("nothing was changed: {target} has changed again; run this again")))
    }

    /// Advice to delete and undelete the object, for when an immutable field differs. There is none
    /// for an object whose deletion could take data with it.
    fn recreation(&self, target: &Target, old: &Object) -> Option<String> {
        let object = target.key.arguments();
        let from = self.source.repeated();
        let has_data =
            [CLAIM, VOLUME, DEFINITION, "namespace", STATEFUL_SET].iter().any(|kind| old.is(kind));
        (!has_data && !old.is_custom()).then(|| format!(
            ". To recreate it, run `kubectl delete {object}`, and then `kubectl etcd undelete {object} --to {}{from}`",
            old.revision
        ))
    }

    /// The version to go back to. A single snapshot has only one to offer.
    async fn earlier(
        &self,
        session: &Session,
        target: &Target,
        live: &Object,
    ) -> Result<Object, KubectlError> {
        let place = Place::find(session, self.to.unwrap_or(Moment::Latest), &self.source).await?;
        let question = match self.to.or(place.is_snapshot().then_some(Moment::Latest)) {
            Some(moment) => {
                let prefix = place.prefix();
                let patterns = vec![target.pattern()];
                let query = Query { prefix, patterns, selector: Selector::default() };
                Question::Undo(query, Span::At(moment))
            }
            None => Question::Changes(target.keys(&place.prefix())),
        };
        let is_at_moment = matches!(question, Question::Undo(..));
        let read = async |past: &Past| {
            if is_at_moment {
                version_at_moment(past, target, live).await
            } else {
                last_differing_version(past, target, live).await
            }
        };
        Past::with(session, &place, question, Consumer::Plugin, read).await
    }
}

async fn read_live(session: &Session, target: &Target, path: &str) -> Result<Value, KubectlError> {
    let live =
        get(&session.client(), path).await.map_err(|error| session.explain("objects", error))?;
    live.filter(|live| !is_terminating(live)).ok_or_else(|| {
        failed(format!(
            "{target} does not exist, or is being deleted; see `kubectl etcd undelete {}`",
            target.key.arguments()
        ))
    })
}

async fn version_at_moment(
    past: &Past,
    target: &Target,
    live: &Object,
) -> Result<Object, KubectlError> {
    let pattern = target.pattern();
    let revision = past.answer.last;
    // The question was about one point in time (`Span::At`). The answer then uses its field
    // `deletions` for the objects that existed at that time, whether or not they were ever deleted.
    let found = past.answer.deletions.iter().find(|entry| pattern.matches(&entry.key, None));
    let Some(written) = found.and_then(|entry| entry.versions.last()) else {
        return Err(failed(format!("{target} did not exist at revision {revision}")));
    };
    let value = read_at(&past.client, &target.resource, &target.key, *written).await;
    errln!("Reverting {target} to revision {revision}:");
    Ok(Object { revision, ..live.with(value.map_err(failed)?) })
}

async fn last_differing_version(
    past: &Past,
    target: &Target,
    live: &Object,
) -> Result<Object, KubectlError> {
    for change in past.answer.changes.iter().rev() {
        let Some(value) = object_after(target, change, past).await? else { continue };
        let version = live.with(value);
        if is_terminating(&version.value) || version.essence() == live.essence() {
            continue;
        }
        let revision = change.revision;
        let time = change.time.map(|time| format!(", of {}", shown(time))).unwrap_or_default();
        errln!("Reverting {target} to revision {revision}{time}:");
        // The revision is printed in commands, which cannot go back before the history's start.
        return Ok(Object { revision: revision.max(past.answer.start), ..version });
    }
    Err(failed(format!(
        "{target} has had no other content since {}, or in its last {} changes; give --to, or an \
         older backup with --from",
        start_of(&past.answer),
        past.answer.changes.len()
    )))
}

/// Puts the old `managedFields` back. Otherwise this program would own the reverted fields, and the
/// next server-side apply would conflict. Returns whether that worked.
async fn restore_field_managers(client: &Client, old: &Object) -> bool {
    let managers = old.value.pointer("/metadata/managedFields");
    let patch = json!({"metadata": {"managedFields": managers}});
    let merged = merge(client, &old.path(), &patch).await;
    merged
        .inspect_err(|error| errln!("Its field managers are not as they were: {}", describe(error)))
        .is_ok()
}

/// Names the pods of a reverted StatefulSet that the user must delete, and returns whether there
/// may be any. These have the template that was `undone`, and are not ready. A StatefulSet waits for
/// such a pod before it replaces any, so it never rolls that pod back.
async fn tell_stuck_pods(client: &Client, old: &Object, undone: &Value) -> bool {
    if !old.is(STATEFUL_SET)
        || undone.pointer("/spec/template") == old.value.pointer("/spec/template")
    {
        return false;
    }
    let revision = format!("controller-revision-hash={}", text(undone, "/status/updateRevision"));
    let api = Api::<Pod>::namespaced(client.clone(), old.namespace());
    let pods = api.list(&ListParams::default().labels(&revision)).await;
    let Ok(pods) = pods.inspect_err(|error| errln!("Cannot check its pods: {}", describe(error)))
    else {
        return true;
    };
    let is_ready = |pod: &Pod| {
        let mut conditions =
            pod.status.iter().flat_map(|status| status.conditions.iter().flatten());
        conditions.any(|condition| condition.type_ == "Ready" && condition.status == "True")
    };
    let stuck = pods.into_iter().filter(|pod| !is_ready(pod)).map(|pod| pod.name_any());
    let names = Vec::from_iter(stuck).join(" ");
    if !names.is_empty() {
        say!(
            "Kubernetes does not roll back a pod that is not ready. To finish, run `kubectl delete pod \
             {names} -n {}`",
            old.namespace()
        );
    }
    !names.is_empty()
}

/// Reports whether the written object equals the old version. Admission may have changed it.
fn compare(target: &Target, old: &Object, written: Value) -> Verdict {
    let fields = diff::fields(&old.with(written).essence(), &old.essence());
    if fields.is_empty() {
        say!("Reverted {target}.");
        return Verdict::Healthy;
    }
    say!("Reverted {target}, but the API server has changed {}.", diff::paths(&fields));
    Verdict::Unhealthy
}

#[cfg(test)]
mod tests {
    use etcd_operator_undo::{Key, Resource};

    use super::*;

    #[test]
    fn a_revert_that_admission_has_changed_needs_attention() {
        let resource = Resource {
            group: String::new(),
            plural: "configmaps".into(),
            kind: "ConfigMap".into(),
            versions: vec!["v1".into()],
            short_names: Vec::new(),
            categories: Vec::new(),
            is_namespaced: true,
        };
        let target = Target { resource: resource.clone(), key: Key::default() };
        let with = |version: &str, data: &str| json!({"metadata": {"name": "web", "resourceVersion": version}, "data": {"a": data}});
        let old = Object { resource, value: with("1", "old"), is_named: true, revision: 1 };
        assert_eq!(compare(&target, &old, with("2", "old")).exit_code(), 0);
        assert_eq!(compare(&target, &old, with("2", "mutated")).exit_code(), 3);
    }
}
