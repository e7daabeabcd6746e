//! Watches when kubeadm's certificates expire.
//!
//! They lie beside the keys of the cluster's CA and of its administrator, which the agent does not
//! mount. So a static pod that lives for a few seconds reads them, and writes only their dates to
//! `agent/expiry.json`. The agent starts that pod whenever the report is outdated, and copies the
//! report to the EtcdMember's status.

use std::collections::BTreeMap;
use std::convert::Infallible;
use std::os::unix::fs::MetadataExt as _;
use std::path::{Path, PathBuf};
use std::time::Duration;

use etcd_operator_api::member::KubeadmStatus;
use etcd_operator_client::{clock, process};
use etcd_operator_node::contract::{Paths, StaticPod};
use etcd_operator_node::kubeadm::expiry::{KUBECONFIG_DIR, certificates_dir, read_all};
use etcd_operator_types::Timestamp;
use k8s_openapi::api::core::v1::Pod;
use serde::{Deserialize, Serialize};

use super::KubeadmEtcd;
use super::api_server::{self, ApiServer};
use crate::args::{AgentArgs, agent_dir};
use crate::host::kubeadm::{linked_directories, manifest_path};
use crate::host::static_pods::{self, Access};
use crate::host::{files, helper_pod};
use crate::problem::Problem;

const HOUR: Duration = Duration::from_secs(3600);
const DAY: Duration = Duration::from_secs(24 * 3600);
/// The limit of the alert EtcdCertificateExpires.
const ALERT_LIMIT: Duration = Duration::from_secs(60 * 24 * 3600);
/// How long kubeadm's files must have been unchanged before the pod starts. kubeadm renews the
/// certificates one after another, and restarts the control plane in an upgrade.
const SETTLING_TIME: Duration = Duration::from_secs(60);
/// A pod that has not written its report after this time is reported as failing.
const POD_TIMEOUT: Duration = Duration::from_secs(300);
/// How often the pod reads again, for as long as the agent does not remove it.
const REPEAT_INTERVAL: Duration = Duration::from_secs(30);

/// `agent/expiry.json`, which the pod writes.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct Report {
    /// Seconds since 1970, by kubeadm's name of the certificate.
    expires_at: BTreeMap<String, i64>,
    /// Why files could not be read.
    errors: Vec<String>,
}

impl Report {
    /// While the alert fires, the files are read more often, so that a fix clears it soon.
    fn lifetime(&self, now: Timestamp) -> Duration {
        let expires_soon = |seconds: &i64| Timestamp::from_seconds(*seconds) < now + ALERT_LIMIT;
        let needs_fix = !self.errors.is_empty() || self.expires_at.values().any(expires_soon);
        if needs_fix { HOUR } else { DAY }
    }
}

/// Starts the pod if the report is outdated, and removes it otherwise.
///
/// Call this only while the node's API server is served. Without an API, the removal of a static pod
/// blocks the kubelet, which may have the control plane to start.
pub(super) fn reconcile(
    args: &AgentArgs,
    cluster: &str,
    etcd: &KubeadmEtcd,
) -> Result<(), Problem> {
    let now = clock::now();
    let paths = args.paths(cluster);
    // The agent sees these files, and `kubeadm certs renew all` or an upgrade changes some of them.
    let visible = [
        paths.pki().join("server.crt"),
        paths.pki().join("ca.crt"),
        manifest_path(args),
        args.static_pods().join(api_server::MANIFEST),
    ];
    let ages = Ages {
        report: age(&report_file(&paths), now),
        last_change: visible.iter().filter_map(|file| age(file, now)).min(),
    };
    let lifetime = read_report(&paths).map_or(Duration::ZERO, |report| report.lifetime(now));
    if !ages.need_reading(lifetime) {
        return remove_pod(args, cluster);
    }
    // Administrators move this manifest away to restart the API server.
    let Ok(server) = ApiServer::read(args) else { return Ok(()) };
    let pod = pod(args, cluster, etcd.manifest.image(), &certificates_dir(&server.manifest));
    let text = static_pods::encode(&pod)?;
    files::write_if_changed(&pod_file(args, cluster), text.as_bytes(), files::SECRET).map(drop)
}

pub(super) fn remove_pod(args: &AgentArgs, cluster: &str) -> Result<(), Problem> {
    files::remove(&pod_file(args, cluster)).map(drop)
}

/// Copies the last report to the status. Its dates stay while the next one is being made.
pub(super) fn add_to_status(args: &AgentArgs, cluster: &str, status: &mut KubeadmStatus) {
    let paths = args.paths(cluster);
    let Report { expires_at, mut errors } = read_report(&paths).unwrap_or_default();
    let now = clock::now();
    if age(&pod_file(args, cluster), now).is_some_and(|age| age > POD_TIMEOUT)
        && age(&report_file(&paths), now).is_none_or(|age| age > POD_TIMEOUT)
    {
        let pod = format!("{}-{}", StaticPod::Expiry.name(cluster), args.node_name);
        errors.push(format!("pod {pod} does not report their dates; see its events and its log"));
    }
    status.certificates_expire_at = expires_at;
    status.certificates_error = errors.join("; ");
}

/// How long ago the report was written, and kubeadm's files last changed.
struct Ages {
    report: Option<Duration>,
    last_change: Option<Duration>,
}

impl Ages {
    fn need_reading(&self, report_lifetime: Duration) -> bool {
        let unchanged_for = self.last_change.unwrap_or(Duration::MAX);
        let is_current = |age: Duration| age < report_lifetime && age < unchanged_for;
        unchanged_for >= SETTLING_TIME && !self.report.is_some_and(is_current)
    }
}

/// The time since a file was written or renamed. It is unknown if the clock was set back since.
fn age(file: &Path, now: Timestamp) -> Option<Duration> {
    let changed = Timestamp::from_seconds(std::fs::metadata(file).ok()?.ctime());
    (changed <= now).then(|| now.since(changed))
}

fn pod(args: &AgentArgs, cluster: &str, image: &str, certificates: &Path) -> Pod {
    let report = format!("--report={}", report_file(&args.node_paths(cluster)).display());
    let source = format!("--certificates-dir={}", certificates.display());
    let flags = ["read-expiry", report.as_str(), source.as_str()];
    let name = StaticPod::Expiry.name(cluster);
    let mut pod = helper_pod::pod(args, cluster, &name, image, "bin/relay", &flags);
    let spec = pod.spec.get_or_insert_default();
    // Each helper pod has the directories of etcd's certificates, and no path may be mounted twice.
    let mut mounted = linked_directories(&args.paths(cluster));
    for (name, dir) in [("kubeconfigs", Path::new(KUBECONFIG_DIR)), ("pki", certificates)] {
        if mounted.insert(dir.to_owned()) {
            static_pods::mount(spec, name, dir, Access::Read);
        }
    }
    pod
}

fn pod_file(args: &AgentArgs, cluster: &str) -> PathBuf {
    args.static_pods().join(StaticPod::Expiry.file_name(cluster))
}

fn report_file(paths: &Paths) -> PathBuf {
    agent_dir(paths).join("expiry.json")
}

fn read_report(paths: &Paths) -> Option<Report> {
    files::read_json(&report_file(paths)).ok().flatten()
}

/// The pod's program. It runs until SIGTERM, because the kubelet would restart it otherwise.
///
/// # Errors
/// Never.
pub async fn read_expiry(certificates_dir: PathBuf, report: PathBuf) -> Result<(), Infallible> {
    let mut shutdown = std::pin::pin!(process::shutdown_signal());
    loop {
        if let Err(error) = etcd_operator_node::files::write(&report, &inspect(&certificates_dir)) {
            tracing::error!(%error, file = %report.display(), "cannot write the report");
        }
        if clock::within(REPEAT_INTERVAL, &mut shutdown).await.is_some() {
            return Ok(());
        }
    }
}

fn inspect(certificates_dir: &Path) -> Report {
    let mut report = Report::default();
    for file in read_all(Path::new("/"), certificates_dir) {
        match file.expires_at {
            Ok(seconds) => {
                report.expires_at.insert(file.name.to_owned(), seconds);
            }
            Err(why) => report.errors.push(format!("{} {why}", file.path.display())),
        }
    }
    report
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::testing;

    #[test]
    fn the_files_are_read_once_they_have_settled_and_the_report_is_outdated() {
        // The ages are in minutes.
        for (case, report, last_change, expected) in [
            ("never read", None, Some(2), true),
            ("just adopted", None, Some(0), false),
            ("just read", Some(0), Some(2), false),
            ("being renewed", Some(90), Some(0), false),
            ("renewed since", Some(90), Some(2), true),
            ("read today", Some(1400), Some(9000), false),
            ("read yesterday", Some(1500), Some(9000), true),
            ("read since the clock was set back", Some(0), None, false),
        ] {
            let minutes = |count: u64| Duration::from_secs(count * 60);
            let ages = Ages { report: report.map(minutes), last_change: last_change.map(minutes) };
            assert_eq!(ages.need_reading(DAY), expected, "{case}");
        }
    }

    #[test]
    fn the_pod_can_change_none_of_kubeadms_files_and_has_no_token() {
        let root = tempfile::tempdir().unwrap();
        let args = testing::node(root.path());
        let spec = pod(&args, "c", "etcd", Path::new("/srv/pki")).spec.unwrap();
        let mounts = spec.containers[0].volume_mounts.iter().flatten();
        let read_only = mounts.filter(|mount| mount.read_only == Some(true));
        let paths: Vec<&str> = read_only.map(|mount| mount.mount_path.as_str()).collect();
        assert_eq!(paths, ["/etc/kubernetes", "/srv/pki"]);
        assert_eq!(spec.automount_service_account_token, Some(false));
    }
}
