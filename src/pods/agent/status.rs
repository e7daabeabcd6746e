//! Writes the status when it differs from the stored one, so that a steady state causes no writes.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use etcd_operator_api::member::{EtcdMember, EtcdMemberStatus};
use etcd_operator_client::{clock, retry};
use kube::api::{Patch, PatchParams};
use kube::{Api, Resource as _, ResourceExt as _};
use serde_json::{Value, json};
use tokio::sync::watch;

/// The owner of the fields in server-side apply.
const FIELD_MANAGER: &str = "etcd-operator-agent";
/// How often a status is sent again while the CRD lacks some of its fields. Nothing else shows that
/// the CRD was updated.
const SCHEMA_RECHECK: Duration = Duration::from_secs(15);
/// The pause after replacing another writer's status. Two agents on one node would otherwise
/// overwrite each other as fast as the API allows, and fill etcd with revisions.
const CONFLICT_PAUSE: Duration = Duration::from_secs(1);

/// Writes each new status that differs from the object's. Returns when the worker stops.
pub(crate) async fn write(
    api: Api<EtcdMember>,
    mut members: watch::Receiver<Arc<EtcdMember>>,
    mut statuses: watch::Receiver<Option<EtcdMemberStatus>>,
) {
    // The status that was sent last, and the API server's response.
    let mut last: Option<(EtcdMemberStatus, EtcdMember)> = None;
    let mut undeclared = BTreeSet::new();
    let mut pauses = retry::pauses();
    let mut has_failed_before = false;
    loop {
        let status = statuses.borrow_and_update().clone();
        let member = Arc::clone(&members.borrow_and_update());
        let mut retry = None;
        if let Some(status) = status
            && differs(&status, &member, last.as_ref())
        {
            match apply(&api, &member, &status, &mut undeclared).await {
                Ok(response) => {
                    // A failed write may have been stored, and would look like another client's.
                    if !has_failed_before
                        && last.is_some_and(|(_, own)| is_overwritten(&own, &member))
                    {
                        tracing::warn!(
                            member = %member.name_any(),
                            "another client has changed the status; if this repeats, check that \
                             only one agent runs on this node"
                        );
                        clock::sleep(CONFLICT_PAUSE).await;
                    }
                    last = Some((status, response));
                    pauses.reset();
                    has_failed_before = false;
                }
                Err(kube::Error::Api(error)) if error.code == 404 => {
                    tracing::debug!(
                        member = %member.name_any(),
                        "the EtcdMember is gone; not writing its status"
                    );
                }
                Err(error) => {
                    let member = member.name_any();
                    tracing::warn!(%error, %member, "failed to write the status; retrying");
                    retry = Some(pauses.next_pause());
                    has_failed_before = true;
                }
            }
        }
        let retry_timer = async {
            match retry.or((!undeclared.is_empty()).then_some(SCHEMA_RECHECK)) {
                Some(backoff) => clock::sleep(backoff).await,
                None => std::future::pending().await,
            }
        };
        tokio::select! {
            // A new status does not cut the backoff short. News from the watch does, because it
            // shows that the API is back.
            outcome = statuses.changed(), if retry.is_none() => if outcome.is_err() { return },
            outcome = members.changed() => if outcome.is_err() { return },
            () = retry_timer => if !undeclared.is_empty() { last = None },
        }
    }
}

/// Whether `status` must be written, given the newest known version of the object.
fn differs(
    status: &EtcdMemberStatus,
    member: &EtcdMember,
    last: Option<&(EtcdMemberStatus, EtcdMember)>,
) -> bool {
    let newest = match last {
        // The response to our last write may be newer than what the watch has delivered.
        Some((_, response))
            if response.uid() == member.uid() && version(response) > version(member) =>
        {
            response
        }
        _ => member,
    };
    if newest.status.as_ref() == Some(status) {
        return false;
    }
    // A server with an older CRD stores less than the full status. Writing the same status again
    // would not help.
    !last.is_some_and(|(sent, response)| {
        sent == status && response.uid() == newest.uid() && response.status == newest.status
    })
}

/// Whether `member` has a status that was written after the one in `own`.
fn is_overwritten(own: &EtcdMember, member: &EtcdMember) -> bool {
    own.uid() == member.uid() && version(member) > version(own) && member.status != own.status
}

fn version(member: &EtcdMember) -> u64 {
    member.resource_version().and_then(|version| version.parse().ok()).unwrap_or(0)
}

/// Applies the status, without the fields that the installed CRD does not declare.
///
/// Restoring a backup also restores the CRDs in it, which may be older than this agent. Server-side
/// apply then rejects the whole patch, and the controller would take the agent for unresponsive.
/// `undeclared` holds the fields that were already logged.
async fn apply(
    api: &Api<EtcdMember>,
    member: &EtcdMember,
    status: &EtcdMemberStatus,
    undeclared: &mut BTreeSet<String>,
) -> kube::Result<EtcdMember> {
    let name = member.name_any();
    let mut patch = json!({
        "apiVersion": EtcdMember::api_version(&()),
        "kind": EtcdMember::kind(&()),
        // The UID keeps the status off a re-created object of the same name.
        "metadata": { "name": name, "uid": member.uid() },
        "status": status,
    });
    let params = PatchParams::apply(FIELD_MANAGER).force();
    let mut removed = BTreeSet::new();
    loop {
        let error = match api.patch_status(&name, &params, &Patch::Apply(&patch)).await {
            Ok(response) => {
                *undeclared = removed;
                return Ok(response);
            }
            Err(kube::Error::Api(error)) => error,
            Err(error) => return Err(error),
        };
        let mut fields = undeclared_fields(&error.message);
        fields.retain(|field| remove_field(&mut patch, field));
        if fields.is_empty() {
            return Err(kube::Error::Api(error));
        }
        for field in fields {
            removed.insert(field.to_owned());
            if undeclared.insert(field.to_owned()) {
                tracing::warn!(
                    member = %name,
                    field,
                    "the installed EtcdMember CRD lacks a status field, which is left out; apply \
                     the current CRDs (`etcd-operator install`, or `kubectl apply -k crds`)"
                );
            }
        }
    }
}

/// The status fields that a server-side apply error names, such as `.status.relay`. The API server
/// reports them only as text: one after a prefix, or several on indented lines.
fn undeclared_fields(message: &str) -> Vec<&str> {
    message
        .lines()
        .filter_map(|line| {
            let line = line.trim_end().strip_suffix(": field not declared in schema")?;
            line.get(line.rfind(" .status.")? + 1..)
        })
        .collect()
}

/// Removes the field at a path such as `.status.backups[0].taken`, and returns whether it existed.
/// All items of a list have one schema, so the field is removed from each of them.
fn remove_field(value: &mut Value, path: &str) -> bool {
    if path.starts_with('[') {
        let (Some((_, rest)), Some(items)) = (path.split_once(']'), value.as_array_mut()) else {
            return false;
        };
        return items.iter_mut().map(|item| usize::from(remove_field(item, rest))).sum::<usize>()
            > 0;
    }
    let (Some(path), Some(object)) = (path.strip_prefix('.'), value.as_object_mut()) else {
        return false;
    };
    match path.find(['.', '[']).map(|end| path.split_at(end)) {
        Some((name, rest)) => object.get_mut(name).is_some_and(|child| remove_field(child, rest)),
        None => object.remove(path).is_some(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::testing;

    fn object(version: &str, nonce: &str) -> EtcdMember {
        let mut member = testing::member();
        member.metadata.uid = Some("u".into());
        member.metadata.resource_version = Some(version.into());
        member.status = Some(status(nonce));
        member
    }

    fn status(nonce: &str) -> EtcdMemberStatus {
        EtcdMemberStatus { observed_nonce: nonce.into(), ..EtcdMemberStatus::default() }
    }

    #[tokio::test]
    async fn new_statuses_do_not_hasten_the_retries_against_a_failing_api() {
        const STATUSES: usize = 30;
        let listener = tokio::net::TcpListener::bind("127.0.0.1:0").await.unwrap();
        let url = format!("http://{}", listener.local_addr().unwrap());
        let mut config = kube::Config::new(url.parse().unwrap());
        config.default_retry = false;
        let api = Api::default_namespaced(config.try_into().unwrap());
        let (_member, members) = watch::channel(Arc::new(object("5", "a")));
        let (sender, statuses) = watch::channel(Some(status("b")));
        tokio::spawn(write(api, members, statuses));
        drop(listener.accept().await.unwrap());
        let mut retries = 0;
        for nonce in 0..STATUSES {
            sender.send_replace(Some(status(&nonce.to_string())));
            let attempt = clock::within(Duration::from_millis(20), listener.accept()).await;
            retries += usize::from(attempt.is_some());
        }
        assert!(retries < STATUSES / 3, "{retries}");
    }

    #[test]
    fn an_unchanged_status_is_not_written() {
        assert!(!differs(&status("a"), &object("5", "a"), None));
        assert!(differs(&status("b"), &object("5", "a"), None));
        // The watch is behind our own write.
        assert!(!differs(&status("b"), &object("5", "a"), Some(&(status("b"), object("6", "b")))));
        // Another client changed it after our write.
        assert!(differs(&status("b"), &object("7", "x"), Some(&(status("b"), object("6", "b")))));
    }

    #[test]
    fn a_lagging_watch_or_a_new_spec_is_not_taken_for_another_writer() {
        assert!(!is_overwritten(&object("6", "b"), &object("5", "a")));
        assert!(!is_overwritten(&object("6", "b"), &object("7", "b")));
        assert!(is_overwritten(&object("6", "b"), &object("7", "x")));
    }

    #[test]
    fn a_server_that_drops_fields_causes_no_write_loop() {
        assert!(!differs(&status("b"), &object("6", ""), Some(&(status("b"), object("6", "")))));
        assert!(differs(&status("c"), &object("6", ""), Some(&(status("b"), object("6", "")))));
    }

    #[test]
    fn undeclared_fields_are_parsed_from_one_error_and_from_several() {
        let prefix = "failed to create typed patch object (/kube-etcd-cp1; \
                      etcd.database.coreos.com/v1beta2, Kind=EtcdMember):";
        let one = format!("{prefix} .status.relay: field not declared in schema");
        assert_eq!(undeclared_fields(&one), [".status.relay"]);
        let several = format!(
            "{prefix} errors:\n  .status.directClients: field not declared in schema\n  \
             .status.clockMs: expected numeric\n  .status.pod.runs: field not declared in schema"
        );
        assert_eq!(undeclared_fields(&several), [".status.directClients", ".status.pod.runs"]);
        let in_spec = format!("{prefix} .spec.relay: field not declared in schema");
        assert!(undeclared_fields(&in_spec).is_empty());
        assert!(undeclared_fields("etcdserver: request timed out").is_empty());
    }

    #[test]
    fn only_the_named_field_is_removed() {
        let mut patch = json!({ "status": {
            "relay": {}, "pod": { "runs": true, "image": "i" }, "backups": [{ "a": 1 }, { "a": 2 }],
        } });
        for field in [".status.relay", ".status.pod.runs", ".status.backups[0].a"] {
            assert!(remove_field(&mut patch, field), "{field}");
            assert!(!remove_field(&mut patch, field), "{field} was already removed");
        }
        assert_eq!(patch, json!({ "status": { "pod": { "image": "i" }, "backups": [{}, {}] } }));
    }
}
