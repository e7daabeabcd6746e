//! The plan for a pivoted cluster. `etcd-operator boot` or another installer starts the control plane
//! on boot etcd's data, and the controller then pivots again.

use std::path::{Path, PathBuf};

use etcd_operator_api::EtcdCluster;
use etcd_operator_api::cluster::{NEW_CA, default_version};
use etcd_operator_api::growth::{self, GROWS_FROM};
use etcd_operator_backup::keys::{Bundle, File, Unsaved};
use etcd_operator_etcd::db::Db;
use etcd_operator_etcd::yaml;
use etcd_operator_node::boot;
use etcd_operator_node::contract::API_SERVER_PKI;
use etcd_operator_node::kubeadm::documents::{CLUSTER, INIT};
use etcd_operator_plan::rollout::release;
use etcd_operator_types::json::{set, text};
use etcd_operator_types::url;
use serde::Deserialize as _;
use serde_json::{Value, json};

use super::args::RebuildArgs;
use super::backoff::{end_backoff, is_backing_off};
use super::buckets::Buckets;
use super::error::{RebuildError, Result};
use super::etcd_ca::{Choice, EtcdCa, api_server_ca_path};
use super::etcd_data::NewMember;
use super::journal::Journal;
use super::machine::{Machine, OWN_DIR, below};
use super::objects::{Datastore, Objects};
use super::old_machines::OldApi;
use super::plan::{Outcome, Plan, Report};
use super::source::Unpacked;
use super::stored;

/// The data that a rebuild has written for boot etcd.
pub struct PreparedBoot {
    /// The name of its member.
    pub name: String,
    /// The peer URL of that member.
    pub peer_url: String,
    /// Where it is on the machine.
    pub data_dir: PathBuf,
    /// The cluster's configuration for kubeadm, if it had one.
    pub kubeadm_config: Option<PathBuf>,
}

impl PreparedBoot {
    /// The directory of `rebuild`. It exists from the first file that a rebuild writes.
    pub const DIR: &str = OWN_DIR;

    /// `root` is where the machine's file system is mounted.
    #[must_use]
    pub fn find(root: &Path) -> Option<Self> {
        let journal = Journal::read(root).ok()?.filter(|journal| journal.node.is_none())?;
        let database = below(root, &journal.data_dir).join("member/snap/db");
        let members = Db::open(&database).ok()?.members().ok()?;
        let name = text(&journal.arguments, "/--boot-name");
        let member = members.into_iter().find(|member| member.name == name)?;
        Some(Self {
            name: member.name,
            peer_url: member.peer_urls.into_iter().next()?,
            data_dir: journal.data_dir,
            kubeadm_config: Some(below(root, kubeadm_config_path())).filter(|file| file.exists()),
        })
    }
}

fn kubeadm_config_path() -> PathBuf {
    Path::new(OWN_DIR).join("kubeadm-init.yaml")
}

/// Adds to the keys what `boot` needs: etcd's CA, and kubeadm's configuration.
pub(super) fn plan(
    args: &RebuildArgs,
    machine: &Machine,
    data: &Unpacked,
    keys: &mut Bundle,
    datastore: &Datastore,
    buckets: &Buckets,
) -> Result<Plan> {
    let peer_url = check_flags(args)?;
    let objects = Objects::new(&data.snapshot, keys);
    let old_api = old_api(&objects, keys, datastore);
    let kubeadm = kubeadm_documents(args, &objects);
    let mut edited_backups = objects.custom("etcdbackups")?;
    edited_backups.retain(|_, backup| is_backing_off(backup));
    edited_backups.extend(buckets.suspended.iter().map(|backup| backup.edit.clone()));
    let edited_members = without_old_keeper_versions(&objects)?;
    let pki_dir = kubeadm.first().map(|cluster| boot::pki_dir(text(cluster, "/certificatesDir")));
    let choice = Choice::make(&objects, keys, datastore, pki_dir.as_deref(), machine)?;
    let mut next_steps = match kubeadm.first() {
        Some(_) => steps_with_kubeadm(&objects, datastore)?,
        None => steps_with_installer(args, datastore, &peer_url),
    };
    let warnings = complete_keys(keys, choice.ca.as_ref(), pki_dir, &kubeadm, datastore, machine);

    let data_dir = args.boot_data_dir.clone();
    let mut member = NewMember::new(data, &args.boot_name, peer_url, data_dir);
    let mut object = datastore.object.clone();
    // The controller adds one to the lineage. The result must exceed all in the store, or the next
    // rebuild would take an abandoned history for the newest.
    if let Some(lineage) = object.pointer_mut("/status/lineage") {
        *lineage = datastore.lineage().max(data.last_lineage()).into();
    }
    if !kubeadm.is_empty() && is_size_automatic(datastore) {
        grow_from_one_member(&mut object);
    }
    if let Some(secret) = choice.outdated_secret {
        member.edits.deletions.insert(secret);
        if let Some(Value::Object(annotations)) = object.pointer_mut("/metadata/annotations") {
            annotations.remove(NEW_CA);
        }
    }
    if object != datastore.object {
        member.edits.puts.insert(datastore.key.clone(), object.to_string().into());
    }
    for (key, mut backup) in edited_backups {
        end_backoff(&mut backup);
        member.edits.puts.insert(key, backup.to_string().into());
    }
    member.edits.puts.extend(edited_members);
    next_steps.push(choice.note.clone());
    let mut report = Report { next_steps, ..Report::new(Outcome::Prepared, data) };
    report.warnings.extend(warnings);
    Ok(Plan { member, old_api, actions: vec![choice.note], report })
}

/// The EtcdMembers whose keeper would make `install` refuse the upgrade, without that keeper's
/// version. Those keepers were lost with their machines.
fn without_old_keeper_versions(objects: &Objects<'_>) -> Result<Vec<(String, Vec<u8>)>> {
    const VERSION: &str = "/status/keeper/version";
    let edit = |(key, mut member): (String, Value)| {
        release::too_old(text(&member, VERSION))?;
        set(&mut member, VERSION, "");
        Some((key, member.to_string().into()))
    };
    Ok(objects.custom("etcdmembers")?.into_iter().filter_map(edit).collect())
}

fn is_size_automatic(datastore: &Datastore) -> bool {
    EtcdCluster::deserialize(&datastore.object).is_ok_and(|cluster| growth::is_automatic(&cluster))
}

/// Makes the EtcdCluster what the first pivot asked for, so that each join adds a member again.
fn grow_from_one_member(cluster: &mut Value) {
    set(cluster, "/spec/size", json!(1));
    let annotations = cluster.pointer_mut("/metadata/annotations");
    if let Some(grows_from) = annotations.and_then(|all| all.get_mut(GROWS_FROM)) {
        *grows_from = json!("1");
    }
}

/// Makes the keys what `boot` expects on the machine. Returns warnings about saved files of another
/// CA than the data's.
fn complete_keys(
    keys: &mut Bundle,
    ca: Option<&EtcdCa>,
    pki_dir: Option<PathBuf>,
    kubeadm: &[Value],
    datastore: &Datastore,
    machine: &Machine,
) -> Vec<String> {
    let of_api_server = api_server_ca_path(keys);
    let of_boot = pki_dir.as_ref().map(|dir| dir.join("ca.crt"));
    let ca_files = Vec::from_iter(of_api_server.into_iter().chain(of_boot));
    let warnings = ca.map(|ca| ca.disagreements(keys, &ca_files)).unwrap_or_default();

    // `boot` issues the API server's files again, and refuses those of another CA.
    let client_pki = Path::new(datastore.namespace()).join(datastore.name()).join(API_SERVER_PKI);
    let is_issued = |path: &Path| path.parent().is_some_and(|dir| dir.ends_with(&client_pki));
    keys.unsaved.retain(|unsaved| !matches!(unsaved, Unsaved::Missing { path } if is_issued(path)));
    let Some(pki_dir) = pki_dir else { return warnings };
    if let Some(ca) = ca {
        keys.files.retain(|file| !is_issued(&file.path));
        ca.add_to(keys, &pki_dir, machine);
    }
    let config = Vec::from_iter(kubeadm.iter().map(|document| format!("{document:#}\n")));
    keys.files.insert(0, File::new(kubeadm_config_path(), config.join("---\n").into()));
    warnings
}

/// The API servers that the operator's pods will call as soon as they start.
fn old_api(objects: &Objects<'_>, keys: &Bundle, datastore: &Datastore) -> OldApi {
    let settings = format!("{}/etcd-operator", datastore.namespace());
    let listed = objects.config(&settings, "ETCD_OPERATOR_API_SERVERS").ok().flatten();
    let urls = listed.iter().flat_map(|list| list.split(',')).map(str::to_owned).collect();
    let ca_path = keys.api_server.flag("client-ca-file").map(Path::new);
    let ca = ca_path.and_then(|path| keys.file(&keys.api_server.host_path(path)?));
    OldApi { urls, ca: ca.map(|file| file.content().to_vec()).unwrap_or_default() }
}

/// The ClusterConfiguration comes first. There is none if kubeadm did not create the cluster.
fn kubeadm_documents(args: &RebuildArgs, objects: &Objects<'_>) -> Vec<Value> {
    let read = |config_map: &str, entry: &str| {
        yaml::decode(objects.config(config_map, entry).ok()??.as_bytes()).ok()
    };
    let Some(mut cluster) = read("kube-system/kubeadm-config", CLUSTER) else { return Vec::new() };
    let mut init = json!({"apiVersion": text(&cluster, "/apiVersion"), "kind": INIT});
    if let (Some(cluster), Some(init)) = (cluster.as_object_mut(), init.as_object_mut()) {
        cluster.remove("etcd");
        if args.rehearse {
            // The add-ons are written again, so that kube-proxy too calls the copy.
            cluster.remove("controlPlaneEndpoint");
        } else {
            // That phase would undo the administrator's changes to CoreDNS and kube-proxy.
            init.insert("skipPhases".into(), json!(["addon"]));
        }
    }
    [cluster, init].into_iter().chain(read("kube-system/kubelet-config", "kubelet")).collect()
}

fn steps_with_kubeadm(objects: &Objects<'_>, datastore: &Datastore) -> Result<Vec<String>> {
    let names = format!("--namespace {} --cluster {}", datastore.namespace(), datastore.name());
    let members = objects.custom("etcdmembers")?;
    let own =
        members.values().filter(|member| text(member, "/spec/clusterName") == datastore.name());
    let images = own.map(|member| text(member, "/spec/seat/image"));
    let etcd = images.filter_map(|image| image.rsplit_once(":v")).max();
    let etcd = match etcd {
        Some((repository, version)) => {
            format!("--etcd-repository {repository} --etcd-version {version}")
        }
        None => format!("--etcd-version {}", default_version()),
    };
    let controller = format!("deployments/{}/etcd-operator-controller", datastore.namespace());
    let image =
        objects.get(&controller)?.map(|deployment| deployment.text(stored::DEPLOYMENT_IMAGE));
    let mut steps = vec![
        format!(
            "Write boot etcd's pod, and run the `kubeadm init` that this prints: etcd-operator boot \
             {names} {etcd}"
        ),
        DELETE_NODES.to_owned(),
    ];
    // A pivot needs a node for each member, and the other nodes can join only after it.
    let size = datastore.object.pointer("/spec/size").and_then(Value::as_i64);
    let is_automatic = is_size_automatic(datastore);
    let larger_size = size.filter(|size| *size > 1 && !is_automatic);
    let scale = format!("kubectl -n {} scale etcd/{}", datastore.namespace(), datastore.name());
    steps.extend(larger_size.map(|_| format!("Start with one member: {scale} --replicas=1")));
    steps.push(format!(
        "Pivot: etcd-operator pivot --restored {names} --image {}",
        image.map_or_else(|| "IMAGE".to_owned(), not_older_than_this_release)
    ));
    let join = "Join the other control-plane nodes as `pivot` and `kubeadm init` say";
    steps.extend(is_automatic.then(|| join.to_owned()));
    steps
        .extend(larger_size.map(|size| format!("{join}, and then run: {scale} --replicas={size}")));
    Ok(steps)
}

/// `boot` and `pivot` write what this release's pods need, which an older image may not understand.
fn not_older_than_this_release(image: String) -> String {
    const RELEASE: &str = env!("CARGO_PKG_VERSION");
    let numbers = |version: &str| {
        version.split('.').map(|number| number.parse().ok()).collect::<Option<Vec<u32>>>()
    };
    match image.rsplit_once(":v") {
        Some((name, version))
            if numbers(version).is_some_and(|old| Some(old) < numbers(RELEASE)) =>
        {
            format!("{name}:v{RELEASE}")
        }
        _ => image,
    }
}

const DELETE_NODES: &str = "Delete the Nodes that no longer exist: kubectl delete node NAME";

fn steps_with_installer(args: &RebuildArgs, datastore: &Datastore, peer_url: &str) -> Vec<String> {
    let host = url::host_and_port(peer_url).map(|(host, _)| host).unwrap_or_default();
    vec![
        format!(
            "Start boot etcd on {} and the relay, as `etcd-operator boot` does, and then the \
             temporary control plane. The installer must keep the keys that were written",
            args.boot_data_dir.display()
        ),
        DELETE_NODES.to_owned(),
        "Install the operator as the first time, for example: etcd-operator install --api-server \
         auto"
            .to_owned(),
        format!(
            "Pivot, with boot etcd's client port: etcd-operator pivot --restored --namespace {} \
             --cluster {} --boot-endpoint https://{host}:PORT",
            datastore.namespace(),
            datastore.name()
        ),
    ]
}

/// Returns boot etcd's peer URL.
fn check_flags(args: &RebuildArgs) -> Result<String> {
    let usage =
        |remedy| RebuildError::Usage(format!("the backup is of a pivoted cluster; {remedy}"));
    let has_other_flags = args.config.is_some()
        || args.node_name.is_some()
        || args.apiserver_advertise_address.is_some()
        || args.control_plane_endpoint.is_some()
        || args.image.is_some();
    if has_other_flags {
        return Err(usage("leave out the flags that --help lists for an adopted one"));
    }
    let by_default = || Some(url::https(boot::default_address()?, boot::PEER_PORT));
    let missing = "this machine has no default route, so add --boot-peer-url https://IP:12380";
    args.boot_peer_url.clone().or_else(by_default).ok_or_else(|| usage(missing))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_image_of_an_older_release_is_replaced() {
        let own = concat!("host:5000/operator:v", env!("CARGO_PKG_VERSION"));
        assert_eq!(not_older_than_this_release("host:5000/operator:v0.7.0".into()), own);
        for kept in [own, "host/operator:v100.0.0", "host/operator:v0.7.0@sha256:00", "host/a:dev"]
        {
            assert_eq!(not_older_than_this_release(kept.into()), kept);
        }
    }
}
