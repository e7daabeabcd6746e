//! Puts a member's files in place from its spec: certificates, data directory, seat and relay.

use std::path::Path;

use etcd_operator_api::member::{Certificates, Csr, EtcdMemberStatus, Role, TrustStatus};
use etcd_operator_relay::status::Status;

use crate::context::MemberContext;
use crate::host::files;
use crate::host::key_dirs::KeyDirs;
use crate::host::static_pods::Priority;
use crate::member::certificates::{self, CaChange};
use crate::member::keys::{self, KeySet};
use crate::member::seat::{self, QuorumCheck};
use crate::member::{disk, key_switch, trust};
use crate::problem::Problem;
use crate::relay::{self, Relay};

/// A way to put a member's files in place. It blocks on the disk.
pub(crate) type Provision = fn(&MemberContext, &Inputs, &mut Report);

/// What is known before the node's files are touched.
pub(crate) struct Inputs {
    /// The priority of the member's pod.
    pub(crate) priority: Priority,
    /// The check for a pending rollout or release.
    pub(crate) quorum: Option<QuorumCheck>,
    /// The status of the node's relay, if it responds.
    pub(crate) relay: Option<Status>,
    /// Whether the seat was released just now, so that a new member may still use its pod.
    pub(crate) keeps_pod: bool,
}

/// What the steps of a reconcile have found so far.
#[derive(Default)]
pub(crate) struct Report {
    pub(crate) status: EtcdMemberStatus,
    pub(crate) problems: Vec<Problem>,
}

impl Report {
    /// Returns the value of a step, or records its problem.
    pub(crate) fn record<T>(&mut self, result: Result<T, Problem>) -> Option<T> {
        result.map_err(|problem| self.problems.push(problem)).ok()
    }

    /// Records a second manifest of a pod. It is not among the problems, because those block the
    /// healing of this member.
    pub(crate) fn record_duplicate(&mut self, check: Result<(), Problem>) {
        let Err(problem) = check else { return };
        let message = &mut self.status.duplicate_manifest;
        let separator = if message.is_empty() { "" } else { "; " };
        *message += &format!("{separator}{problem}");
    }
}

/// Provisions a member whose pod and certificates come from the controller. No pod is written
/// before the certificates are on disk.
pub(crate) fn from_spec(context: &MemberContext, inputs: &Inputs, report: &mut Report) {
    let args = context.args();
    let spec = &context.member.spec;
    let has_certificates = sync_pki(context, &context.paths().pki(), KeySet::Member, report);
    sync_api_server_pki(context, report);
    if spec.role == Role::Candidate {
        if let Some(seat) = &spec.seat {
            report.record(match inputs.keeps_pod {
                true => seat::stop(args, &context.member, seat).map(drop),
                false => seat::release(args, &context.member, seat),
            });
        }
    } else {
        let located = disk::choose_data_dir(args, &context.paths());
        report.status.file_system =
            report.record(located.and_then(|()| disk::prepare(&context.paths())));
        let is_ready = has_certificates && report.status.file_system.is_some();
        if let Some(seat) = spec.seat.as_ref().filter(|_| is_ready) {
            report.record(seat::apply(context, seat, inputs.priority, inputs.quorum.as_ref()));
        }
    }
    let relay = spec.relay.as_ref().filter(|_| has_certificates);
    report.status.relay = relay::reconcile(context, relay, None, inputs.relay.clone());
    // During an upgrade, the previous worker has connections that the status does not cover.
    let is_upgrading = report.status.relay.as_ref().is_some_and(|relay| relay.upgrading);
    let reported =
        inputs.relay.as_ref().filter(|relay| !relay.trusted_cas.is_empty() && !is_upgrading);
    if let Some(trust) = &mut report.status.trust {
        trust.relay = reported.map(|relay| relay.trusted_cas.iter().cloned().collect());
    }
}

/// Generates the keys, and installs the spec's certificates. Returns whether those are on disk.
pub(crate) fn sync_pki(
    context: &MemberContext,
    pki: &Path,
    keys: KeySet,
    report: &mut Report,
) -> bool {
    let spec = &context.member.spec;
    let args = context.args();
    let cluster = context.cluster();
    if report.record(KeyDirs::new(args, cluster).link(pki)).is_none() {
        return false;
    }
    let offer = spec.certificates.clone().map(|certificates| {
        let is_in_use = keys == KeySet::Member
            && (seat::has_member(args, cluster) || Relay::new(args, cluster).has_reached_etcd());
        (certificates, if is_in_use { CaChange::Refused } else { CaChange::Allowed })
    });
    let synced = sync_keys(pki, &spec.node_name, keys, offer, report);
    (report.status.csr, report.status.trust) = synced.requests.unzip();
    report.status.certificates_expire_at = certificates::first_expiry(pki);
    synced.is_installed && pki.join("client.crt").exists()
}

/// Renews the certificate with which the node's API server reaches etcd, if `etcd-operator boot`,
/// `kubeadm join` or the administrator has created its directory. The API server reads its key and
/// certificate again for each connection.
fn sync_api_server_pki(context: &MemberContext, report: &mut Report) {
    let spec = &context.member.spec;
    let paths = context.paths();
    let pki = paths.api_server_pki();
    if !pki.is_dir() {
        return;
    }
    report.record(KeyDirs::new(context.args(), context.cluster()).link(&pki));
    let offer = spec.certificates.clone().map(|Certificates { ca, api_server, .. }| {
        let client = api_server.unwrap_or_default();
        (Certificates { ca, peer: None, server: None, client, api_server: None }, CaChange::Refused)
    });
    let synced = sync_keys(&pki, &spec.node_name, KeySet::ClientOnly, offer, report);
    let status = &mut report.status;
    let (request, files) = synced.requests.unzip();
    // A certificate whose key is unreadable for a moment must not lose its CA.
    let files = files.or_else(|| trust::of_files(&pki).ok());
    if let Some(((csr, of_node), files)) = status.csr.as_mut().zip(status.trust.as_mut()).zip(files)
    {
        // Without its record, no API server counts as restarted.
        let loaded = trust::loaded_by_api_servers(&context.args().proc, &paths, &files.installed);
        of_node.api_server = Some(loaded.unwrap_or_default());
        // Files from before a rotation must neither have their key signed, nor delay the node's own.
        if !trust::are_unrelated(of_node, &files) {
            csr.api_server = request.map(|request| request.client);
            trust::add_api_server(of_node, files);
        }
    }
    let expiries = [status.certificates_expire_at, certificates::first_expiry(&pki)];
    status.certificates_expire_at = expiries.into_iter().flatten().min();
}

/// The state of one directory of keys.
#[derive(Default)]
struct SyncedKeys {
    /// Whether the offered certificates were accepted.
    is_installed: bool,
    /// The requests come with the report that says for which CA they are meant, or not at all.
    requests: Option<(Csr, TrustStatus)>,
}

fn sync_keys(
    pki: &Path,
    node: &str,
    keys: KeySet,
    offer: Option<(Certificates, CaChange)>,
    report: &mut Report,
) -> SyncedKeys {
    if report.record(key_switch::settle(pki)).is_none() {
        return SyncedKeys::default();
    }
    // Missing keys are generated first, so that certificates for lost keys show as a mismatch.
    let has_keys = report.record(keys::requests(pki, node, keys)).is_some();
    let installed = offer.and_then(|(certificates, ca_change)| {
        report.record(certificates::install(pki, &certificates, ca_change))
    });
    let requests = has_keys.then(|| report.record(requests(pki, node, keys))).flatten();
    SyncedKeys { is_installed: installed.is_some(), requests }
}

/// A new CA gets requests for new keys, because a leaked key would work with its next certificate.
fn requests(pki: &Path, node: &str, keys: KeySet) -> Result<(Csr, TrustStatus), Problem> {
    // A switch that has failed halfway may have put the next keys into use.
    key_switch::settle(pki)?;
    let trust = trust::of_files(pki)?;
    let next = key_switch::next_dir(pki);
    if trust.signer.as_ref().is_some_and(|signer| trust.issuers.iter().any(|ca| ca != signer)) {
        return Ok((keys::requests(&next, node, keys)?, trust));
    }
    files::remove_dir(&next)?;
    Ok((keys::requests(pki, node, keys)?, trust))
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use etcd_operator_client::clock;
    use etcd_operator_pki::{self as pki, Ca, Names, Usage};

    use super::*;

    #[test]
    fn a_new_ca_gets_new_keys_and_the_old_ca_stays_until_they_are_in_use() {
        let root = tempfile::tempdir().unwrap();
        let dir = root.path().join("pki");
        let generate = |now| {
            let (certificate, key) = Ca::generate("etcd-ca", now).unwrap();
            Ca::from_pem("a test", certificate, key).unwrap()
        };
        let old = generate(clock::now());
        let new = generate(clock::now());
        let future = generate(clock::now() + Duration::from_secs(7 * 86_400));
        let sign = |ca: &Ca, request: &str| {
            ca.sign(request, "cp1", Usage::Client, Names::default(), clock::now()).unwrap()
        };
        let sync = |cas: &[&Ca], client: &str| {
            let ca = cas.iter().map(|ca| ca.pem()).collect();
            let offer = Certificates { ca, client: client.to_owned(), ..Certificates::default() };
            let offer = (!cas.is_empty()).then_some((offer, CaChange::Refused));
            let synced = sync_keys(&dir, "cp1", KeySet::ClientOnly, offer, &mut Report::default());
            let (request, trust) = synced.requests.unwrap();
            (synced.is_installed, request.client, trust.issuers)
        };
        let issued_by = |ca: &Ca| vec![ca.id().to_owned()];
        let (_, old_request, _) = sync(&[], "");
        let old_certificate = sign(&old, &old_request);
        for cas in [&[&old][..], &[&old, &new]] {
            assert_eq!(sync(cas, &old_certificate), (true, old_request.clone(), issued_by(&old)));
        }

        let (_, request, _) = sync(&[&new, &old], &old_certificate);
        assert!(!pki::matches(&old_certificate, &request));
        let waiting = (false, request.clone(), issued_by(&old));
        assert_eq!(sync(&[&new], ""), waiting, "the old CA is in use");
        assert_eq!(sync(&[&future, &old], &sign(&future, &request)), waiting, "not valid yet");

        let certificate = sign(&new, &request);
        for cas in [&[&new, &old][..], &[&new]] {
            assert_eq!(sync(cas, &certificate), (true, request.clone(), issued_by(&new)));
        }
        let from_backup = (false, request, issued_by(&new));
        assert_eq!(sync(&[&old], &old_certificate), from_backup);
        assert_eq!(sync(&[&old, &new], &old_certificate), from_backup);
        assert_eq!(trust::of_files(&dir).unwrap().installed, issued_by(&new));
    }
}
