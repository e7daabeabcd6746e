//! `revert`: overwrites one live object with an earlier version.

use clap::Args;
use etcd_operator_backup::history::{Moment, Question, Span};
use etcd_operator_command::moment::parse_moment;
use etcd_operator_command::output::{confirm, errln, print, say};
use etcd_operator_undo::diff::{self, Field};
use etcd_operator_undo::json::text;
use etcd_operator_undo::object::{
    CLAIM, DEFINITION, STATEFUL_SET, VOLUME, gitops_controller, is_deleted_with_claim,
    is_terminating,
};
use etcd_operator_undo::{Object, Query, Selector};
use k8s_openapi::api::core::v1::Pod;
use kube::api::ListParams;
use kube::{Api, Client, ResourceExt as _};
use serde_json::{Value, json};

use super::error::KubectlError;
use super::past::history::after;
use super::past::resources::{describe, get, has_code, merge, read_at, replace};
use super::past::target::{ObjectNamespace, Target};
use super::past::{Interrupt, Past, Place, SourceFlags, failed, shown, start_of};
use super::session::Session;
use super::verdict::Verdict;

/// A controller may write the status between the read and the update.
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
        let (client, key) = (session.client(), &target.key);
        let read = async |path: &str| {
            let live = get(&client, path).await.map_err(|it| session.explain("objects", it))?;
            live.filter(|it| !is_terminating(it)).ok_or_else(|| {
                failed(format!(
                    "{target} does not exist, or is being deleted; see `kubectl etcd undelete {}`",
                    key.arguments()
                ))
            })
        };
        let before = read(&target.resource.path_of(&key.namespace, &key.name)).await?;
        let before = Object {
            resource: target.resource.clone(),
            value: before,
            is_named: true,
            revision: 0,
        };
        let old = self.earlier(session, &target, &before).await?;
        let mut live = read(&old.path()).await?;
        let current = old.with(live.clone()).essence();
        let mut fields = diff::fields(&current, &old.essence());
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
        if old.is("secret") && !self.show_secrets {
            fields.iter_mut().for_each(Field::redact);
        }
        print(&fields.iter().map(ToString::to_string).collect::<String>());
        if let Some(controller) = gitops_controller(&live) {
            errln!("Warning: {controller} manages it, and may undo this. Revert its source too.");
        }
        if live.pointer("/metadata/annotations/meta.helm.sh~1release-name").is_some() {
            errln!(
                "Warning: it is part of a Helm release. To undo an upgrade, use `helm rollback`."
            );
        }
        if self.dry_run {
            say!("Nothing was changed.");
            return Ok(Verdict::Healthy);
        }
        if !self.yes && !confirm(&format!("Overwrite {target}?")) {
            return Err(failed("nothing was changed: it was not confirmed; --yes confirms it"));
        }
        for _ in 0..ATTEMPTS {
            let result = replace(&client, &old.path(), &old.to_replace(&live)).await;
            if !has_code(&result, 409) {
                let advice =
                    has_code(&result, 422).then(|| self.recreation(&target, &old)).flatten();
                let refused = |it| {
                    format!("nothing was changed: {}{}", describe(&it), advice.unwrap_or_default())
                };
                let written = result.map_err(refused).map_err(failed)?;
                // Otherwise this program would own the fields, and the next server-side apply would conflict.
                let managers = json!({"metadata": {"managedFields": old.value.pointer("/metadata/managedFields")}});
                if let Err(error) = merge(&client, &old.path(), &managers).await {
                    errln!(
                        "Warning: its field managers are not as they were: {}",
                        describe(&error)
                    );
                }
                let verdict = compare(&target, &old, written);
                let is_stuck = tell_stuck_pods(&client, &old, &live).await;
                return Ok(if is_stuck { Verdict::Unhealthy } else { verdict });
            }
            live = read(&old.path()).await?;
            if old.with(live.clone()).essence() != current {
                break;
            }
        }
        Err(failed(format!("nothing was changed: {target} has changed again; run this again")))
    }

    /// The way around a field that cannot be changed, unless a deletion would take data with it.
    fn recreation(&self, target: &Target, old: &Object) -> Option<String> {
        let (object, from) = (target.key.arguments(), self.source.repeated());
        let has_data =
            [CLAIM, VOLUME, DEFINITION, "namespace", STATEFUL_SET].iter().any(|it| old.is(it));
        (!has_data && !old.is_custom()).then(|| format!(
            ". To recreate it, run `kubectl delete {object}`, and then `kubectl etcd undelete {object} --to {}{from}`",
            old.revision
        ))
    }

    async fn earlier(
        &self,
        session: &Session,
        target: &Target,
        live: &Object,
    ) -> Result<Object, KubectlError> {
        let place = Place::find(session, self.to.unwrap_or(Moment::Latest), &self.source).await?;
        let question = match self.to.or(place.is_snapshot().then_some(Moment::Latest)) {
            Some(moment) => {
                let (prefix, patterns) = (place.prefix(), vec![target.pattern()]);
                let query = Query { prefix, patterns, selector: Selector::default() };
                Question::Undo(query, Span::At(moment))
            }
            None => Question::Changes(target.keys(&place.prefix())),
        };
        let is_at_moment = matches!(question, Question::Undo(..));
        let read = async |past: &Past| {
            if is_at_moment {
                let (pattern, revision) = (target.pattern(), past.answer.last);
                let found = past.answer.deletions.iter().find(|it| pattern.matches(&it.key, None));
                let version = found.and_then(|it| it.versions.last());
                let none = || failed(format!("{target} did not exist at revision {revision}"));
                let version = *version.ok_or_else(none)?;
                let value = read_at(&past.client, &target.resource, &target.key, version).await;
                errln!("Reverting {target} to revision {revision}:");
                return value.map(|it| Object { revision, ..live.with(it) }).map_err(failed);
            }
            for change in past.answer.changes.iter().rev() {
                let value = after(target, change, past).await?.filter(|it| !is_terminating(it));
                let object = value.map(|it| live.with(it));
                if let Some(object) = object.filter(|it| it.essence() != live.essence()) {
                    let time = change.time.map(|it| format!(", of {}", shown(it)));
                    let (revision, time) = (change.revision, time.unwrap_or_default());
                    errln!("Reverting {target} to revision {revision}{time}:");
                    return Ok(Object { revision: revision.max(past.answer.start), ..object });
                }
            }
            Err(failed(format!(
                "{target} has had no other content since {}, or in its last {} changes; give --to, \
                 or an older backup with --from",
                start_of(&past.answer),
                past.answer.changes.len()
            )))
        };
        Past::with(session, &place, question, ("default", Interrupt::Ends), read).await
    }
}

/// A StatefulSet waits for a pod to be ready before it replaces any, so it never rolls back one that
/// is not. Returns whether there is such a pod of the template that was `undone`.
async fn tell_stuck_pods(client: &Client, old: &Object, undone: &Value) -> bool {
    if !old.is(STATEFUL_SET)
        || undone.pointer("/spec/template") == old.value.pointer("/spec/template")
    {
        return false;
    }
    let revision = format!("controller-revision-hash={}", text(undone, "/status/updateRevision"));
    let api = Api::<Pod>::namespaced(client.clone(), old.namespace());
    let pods = api.list(&ListParams::default().labels(&revision)).await;
    let pods = pods.inspect_err(|it| errln!("Warning: cannot check its pods: {}", describe(it)));
    let is_ready = |pod: &Pod| {
        let mut conditions = pod.status.iter().flat_map(|it| it.conditions.iter().flatten());
        conditions.any(|it| it.type_ == "Ready" && it.status == "True")
    };
    let stuck = pods.into_iter().flatten().filter(|it| !is_ready(it)).map(|it| it.name_any());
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

/// Admission may have changed what was written.
fn compare(target: &Target, old: &Object, written: Value) -> Verdict {
    let fields = diff::fields(&old.with(written).essence(), &old.essence());
    if fields.is_empty() {
        say!("Reverted {target}.");
        return Verdict::Healthy;
    }
    say!("Reverted {target}, but the API server has changed {}.", diff::paths(&fields));
    Verdict::Unhealthy
}
