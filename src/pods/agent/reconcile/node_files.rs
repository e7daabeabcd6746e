//! The blocking steps of a reconcile, which read and write the node's files.

use etcd_operator_api::member::Role;

use super::api_servers;
use crate::args::boot_pki;
use crate::context::MemberContext;
use crate::host::processes::{self, FilesInDir};
use crate::member::keys::KeySet;
use crate::member::seat::{self, QuorumCheck};
use crate::member::{data_size, image_check, keeper_status, leftovers, manifest};
use crate::mode::Mode;
use crate::provision::{self, Inputs, Report};
use crate::tasks::{Tasks, copies, drill, restore};
use crate::{ca_keys, relay};

/// Whether a reconcile includes the expensive observations: API servers, direct clients and
/// leftover data.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Scan {
    Full,
    Quick,
}

/// Applies the spec to the node's files, and reads their state.
pub(super) fn sync(
    context: &MemberContext,
    mode: Mode,
    inputs: &Inputs,
    tasks: &Tasks,
    scan: Scan,
) -> Report {
    let (args, member) = (context.args(), &context.member);
    // The first call blocks, so it is made here. The status then uses the cached hash.
    context.agent.hashes.own();
    let mut report = Report::default();
    report.status.leftover_gib = member.status.as_ref().map_or(0, |status| status.leftover_gib);
    if scan == Scan::Full && mode.is_datastore {
        report.status.direct_clients = relay::direct_clients(args, member, mode.loopback);
    }
    match member.spec.role {
        Role::Boot => {
            // The operator does not manage boot etcd's files, and needs only a client certificate.
            let pki = boot_pki(&context.paths());
            provision::sync_pki(context, &pki, KeySet::ClientOnly, &mut report);
            return report;
        }
        Role::Member => report.record_duplicate(manifest::check_no_copy(args, context.cluster())),
        Role::Candidate => {}
    }
    (mode.provision)(context, inputs, &mut report);
    if mode.is_datastore {
        report.status.ca_keys = ca_keys::sync(context, &mut report);
    }
    if scan == Scan::Full {
        report.status.api_servers = api_servers::scan(&args.proc);
        let measured = leftovers::gib(context);
        report.status.leftover_gib = measured.unwrap_or(report.status.leftover_gib);
    }
    observe_member(context, inputs.quorum.as_ref(), &mut report);
    let is_maintained = context.paths().api_server_pki().is_dir();
    let files = (scan == Scan::Full && is_maintained)
        .then(|| processes::api_server_files(&args.proc, &context.node_paths().api_server_pki()));
    report.status.certificates_in_use.etcd_client_expires_at =
        client_certificate_in_use(context, inputs, scan, files.as_deref());
    let is_running = !report.status.api_servers.is_empty();
    if let Some(trust) = &mut report.status.trust {
        let is_own = |server: &FilesInDir| server.has_ca && server.has_certificate;
        // An API server that is restarting keeps its last state.
        trust.foreign_api_server = match is_running {
            true => !files.is_some_and(|files| files.iter().all(is_own)),
            false => was_api_server_foreign(context),
        };
    }
    report.status.lost_backups = copies::find_lost(context);
    report.status.restore =
        report.record(restore::reconcile(context, mode, &tasks.restore)).flatten();
    report.status.drill = report.record(drill::reconcile(context, mode, &tasks.drill)).flatten();
    report
}

/// When the certificate expires with which the API server has connected to its relay. One that the
/// operator renews is left out, because the next connection gets the new file.
fn client_certificate_in_use(
    context: &MemberContext,
    inputs: &Inputs,
    scan: Scan,
    files: Option<&[FilesInDir]>,
) -> Option<i64> {
    let last = context.reported().next();
    let last = last.and_then(|status| status.certificates_in_use.etcd_client_expires_at);
    if scan == Scan::Quick && context.paths().api_server_pki().is_dir() {
        return last;
    }
    if files.is_some_and(|files| files.iter().any(|server| server.has_certificate)) {
        return None;
    }
    // The API server has no connections while it restarts.
    let seen = inputs.relay.as_ref().and_then(|relay| relay.client_certificate_expires_at);
    seen.or(last.filter(|_| context.reported().any(|status| !status.api_servers.is_empty())))
}

fn was_api_server_foreign(context: &MemberContext) -> bool {
    let last = context.reported().find_map(|status| status.trust.as_ref());
    last.is_some_and(|trust| trust.foreign_api_server)
}

fn observe_member(context: &MemberContext, quorum: Option<&QuorumCheck>, report: &mut Report) {
    let (args, cluster, paths) = (context.args(), context.cluster(), context.paths());
    let seat = context.member.spec.seat.as_ref();
    if let Some(seat) = seat.filter(|seat| seat.measure_data) {
        let name = &seat.order.member_name;
        report.status.data = data_size::measure(&paths.member(name), name);
    }
    let (keeper, loaded) =
        report.record(keeper_status::read(args, &paths, seat)).unwrap_or_default();
    report.status.certificates_in_use = loaded.in_use;
    if let Some(trust) = &mut report.status.trust {
        trust.etcd = loaded.ids;
    }
    report.status.keeper = keeper;
    report.status.pod = report.record(seat::pod_status(args, cluster, quorum)).flatten();
    let image = seat.and_then(|seat| seat.check_image.as_deref());
    report.status.image_check = report.record(image_check::status(args, cluster, image)).flatten();
}
