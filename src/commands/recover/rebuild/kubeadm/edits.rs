//! Carries over what was edited by hand into the old manifests, such as the flag for encryption at
//! rest, which kubeadm's ConfigMap then lacks.
//!
//! kubeadm renders the manifests in a dry run. Each flag, mount or variable that an old manifest has
//! beyond those is added to the configuration of this node. The ConfigMap stays as it is.
//!
//! The new control plane must not admit more than the old one did. So kubeadm's defaults do not come
//! back where the old manifest was stricter, and a restriction that cannot be kept is a refusal.

use std::collections::BTreeMap;
use std::net::IpAddr;
use std::path::Path;

use etcd_operator_backup::keys::{Bundle, Component, Flag};
use etcd_operator_etcd::yaml;
use etcd_operator_node::control_plane::find_file;
use etcd_operator_node::kubeadm::Arguments;
use etcd_operator_types::json::{items, set, text};
use serde_json::{Value, json};

use super::config::Config;
use super::confinement;
use super::differences::{loses_probes, lost_edits};
use super::program::Kubeadm;
use crate::rebuild::error::{Result, at, failed, refuse};
use crate::rebuild::stored::{self, Stored};

/// Parts of the names of etcd's flags that describe one member or one start, and not a setting.
const MEMBER_FLAGS: [&str; 8] =
    ["name", "urls", "initial-cluster", "-dir", "file", "force-new", "discovery", "log-outputs"];
/// The mounts that kubeadm adds for the CAs of a distribution. This machine may have another.
const SYSTEM_CA_MOUNTS: [&str; 2] = ["ca-certificates", "etc-pki"];
/// The flags with which etcd refuses some certificates of its CA. They name a file of the old node,
/// or a host that the new certificates may lack, so they cannot be repeated.
const ETCD_RESTRICTIONS: [&str; 4] = [
    "client-crl-file",
    "peer-crl-file",
    "client-cert-allowed-hostname",
    "peer-cert-allowed-hostname",
];
/// What kubeadm switches on in the API server. Without its flag, each is off.
const PERMISSIONS: [&str; 2] = ["allow-privileged", "enable-bootstrap-token-auth"];
/// How Go's flags spell `false`.
const FALSE: [&str; 6] = ["false", "False", "FALSE", "f", "F", "0"];
const API_SERVER: &str = "kube-apiserver";
const PATCH: &str = "to keep that, add a patch with patches.directory in --config";

/// The result of the comparison.
pub(super) struct Carried {
    /// One line for each component that was edited. It has no values, which may be secret.
    pub(super) edits: Vec<String>,
    /// One warning for each edit that is not carried over.
    pub(super) losses: Vec<String>,
    pub(super) etcd_image: String,
    pub(super) needs_tcp_probes: bool,
    /// One sentence for each component that would be less restricted than it was.
    lost_restrictions: Vec<String>,
}

impl Carried {
    pub(super) fn check_restrictions(&self) -> Result<()> {
        if self.lost_restrictions.is_empty() {
            return Ok(());
        }
        refuse(format!(
            "{}; {PATCH}. To go without, add --accept-lost-restrictions",
            self.lost_restrictions.join("; ")
        ))
    }
}

/// A component's place in the ClusterConfiguration, and the container that kubeadm makes of it.
struct Section<'a> {
    cluster: &'a mut Value,
    pointer: &'a str,
    rendered: Value,
    added: Vec<String>,
}

/// `mirror_pods` are those of an old node.
pub(super) async fn carry_over(
    kubeadm: Kubeadm<'_>,
    config: &mut Config,
    keys: &Bundle,
    mirror_pods: &BTreeMap<String, Stored>,
) -> Result<Carried> {
    kubeadm.rehearse(&["etcd", "local"], &config.render()).await?;
    kubeadm.rehearse(&["control-plane", "all"], &config.render()).await?;
    let dir = kubeadm.dry_run_dir();
    let address = config.api_server()?.ip();
    let mut edits = Vec::new();
    let mut losses = Vec::new();
    for (name, pointer, old) in [
        (API_SERVER, "/apiServer", Some(&keys.api_server)),
        ("kube-controller-manager", "/controllerManager", keys.controller_manager.as_ref()),
        ("kube-scheduler", "/scheduler", keys.scheduler.as_ref()),
    ] {
        let Some(old) = old else { continue };
        let pod = rendered_pod(&dir, name)?;
        let mut section = Section::new(config, pointer, &pod);
        let mut flags = old.portable_flags();
        let restrictions = if name == API_SERVER { restrictions(old, address) } else { Vec::new() };
        // The API server's port is the InitConfiguration's.
        flags.retain(|flag| name != API_SERVER || flag.name != "secure-port");
        flags.extend(&restrictions);
        section.add_flags(&flags);
        section.add_mounts(old);
        section.add_variables(old);
        edits.extend(section.describe(name));
    }
    let command =
        |pod: &Stored| [pod.texts(stored::POD_COMMAND), pod.texts(stored::POD_ARGS)].concat();
    let etcd_command = mirror_pods.get("etcd").map(command).unwrap_or_default();
    let mut etcd = Section::new(config, "/etcd/local", &rendered_pod(&dir, "etcd")?);
    etcd.add_flags(&Vec::from_iter(&etcd_settings(&etcd_command)));
    edits.extend(etcd.describe("etcd"));

    let rendered_etcd = command(&Stored::Json(rendered_pod(&dir, "etcd")?));
    let is_lost = |flag: &&str| has_flag(&etcd_command, flag) && !has_flag(&rendered_etcd, flag);
    let lost_flags = Vec::from_iter(ETCD_RESTRICTIONS.into_iter().filter(is_lost));
    let mut lost_restrictions = Vec::new();
    if !lost_flags.is_empty() {
        lost_restrictions.push(format!(
            "the old etcd refused some certificates with --{}, and the new one would accept them",
            lost_flags.join(" and --")
        ));
    }

    let anonymous = keys.api_server.flag("anonymous-auth");
    let mut needs_tcp_probes = anonymous.is_some_and(|value| FALSE.contains(&value));
    for (name, old) in mirror_pods {
        // The mirror pod of an adopted member is the operator's stand-in, and not what was edited.
        let is_stand_in = command(old).iter().any(|word| word == "stand-in");
        let rendered = Stored::Json(rendered_pod(&dir, name)?);
        let mut lost = lost_edits(old, &rendered);
        if loses_probes(old, &rendered) {
            // An AuthenticationConfiguration can refuse anonymous requests too.
            if name == API_SERVER {
                needs_tcp_probes = true;
            } else {
                lost.push("probes other than HTTP".to_owned());
            }
        }
        let confinement = confinement::lost(old, &rendered).join(", ");
        if !is_stand_in && !confinement.is_empty() {
            lost_restrictions
                .push(format!("the old {name} ran with {confinement}, and the new one would not"));
        }
        if !is_stand_in && !lost.is_empty() {
            losses.push(format!(
                "the old {name} had {}, which does not come back; {PATCH}",
                lost.join(", ")
            ));
        }
    }
    let etcd_image = text(&etcd.rendered, "/image").to_owned();
    Ok(Carried { edits, losses, etcd_image, needs_tcp_probes, lost_restrictions })
}

/// The flags that keep the new API server at `address` as closed as the old one, and that the old
/// one's portable flags do not give.
fn restrictions(old: &Component, address: IpAddr) -> Vec<Flag> {
    let flag = |name: &str, value: String| Flag { name: name.to_owned(), value };
    let removed = PERMISSIONS.into_iter().filter(|name| old.flag(name).is_none());
    let mut flags = Vec::from_iter(removed.map(|name| flag(name, "false".into())));
    // Without this flag, the API server listens on all interfaces.
    let is_portable = old.portable_flags().iter().any(|flag| flag.name == "bind-address");
    if old.flag("bind-address").is_some() && !is_portable {
        flags.push(flag("bind-address", address.to_string()));
    }
    flags
}

fn has_flag(command: &[String], name: &str) -> bool {
    let mut names =
        command.iter().filter_map(|word| word.trim_start_matches('-').split('=').next());
    names.any(|found| found == name)
}

/// Reads a rendered manifest.
fn rendered_pod(dir: &Path, component: &str) -> Result<Value> {
    let file = find_file(dir, &format!("{component}.yaml"))
        .ok_or_else(|| failed(format!("kubeadm's configuration yields no pod for {component}")))?;
    yaml::decode(&std::fs::read(&file).map_err(at(&file))?).map_err(at(&file))
}

fn etcd_settings(command: &[String]) -> Vec<Flag> {
    let setting = |word: &String| {
        let flag = word.strip_prefix("--")?;
        let (name, value) = flag.split_once('=').unwrap_or((flag, "true"));
        let is_setting =
            name == "listen-metrics-urls" || !MEMBER_FLAGS.iter().any(|part| name.contains(part));
        is_setting.then(|| Flag { name: name.to_owned(), value: value.to_owned() })
    };
    // The words before the first flag name the stand-in and etcd.
    let words = command.iter().map(String::as_str).skip_while(|word| !word.starts_with('-'));
    Arguments::new(words).without_initial_cluster().iter().filter_map(setting).collect()
}

impl<'a> Section<'a> {
    fn new(config: &'a mut Config, pointer: &'a str, pod: &Value) -> Self {
        let rendered = pod.pointer("/spec/containers/0").cloned().unwrap_or_default();
        Self { cluster: &mut config.cluster, pointer, rendered, added: Vec::new() }
    }

    /// A flag may be repeated, and one entry replaces all of kubeadm's defaults.
    fn set_flag(&mut self, name: &str, values: &[&str]) {
        if self.is_v1beta3() {
            set(self.cluster, &format!("{}/extraArgs/{name}", self.pointer), json!(values.last()));
        } else {
            let entries = values.iter().map(|value| json!({"name": name, "value": value}));
            self.replace("extraArgs", name, entries);
        }
    }

    fn add_flags(&mut self, old: &[&Flag]) {
        for Flag { name, value } in old {
            if items(&self.rendered, "/command").contains(&json!(format!("--{name}={value}"))) {
                continue;
            }
            let repeated = old.iter().filter(|flag| flag.name == *name);
            self.set_flag(name, &Vec::from_iter(repeated.map(|flag| flag.value.as_str())));
            self.added.push(format!("--{name}"));
        }
    }

    fn add_mounts(&mut self, old: &Component) {
        for (index, mount) in old.mounts.iter().enumerate() {
            let path = mount.mount_path.to_string_lossy();
            let mut rendered = items(&self.rendered, "/volumeMounts").iter();
            if rendered.any(|other| Path::new(text(other, "/mountPath")) == mount.mount_path)
                || SYSTEM_CA_MOUNTS.iter().any(|part| mount.name.contains(part))
            {
                continue;
            }
            // A log, or a directory for logs or sockets, is not saved, and does not exist here yet.
            let path_type = match mount.path_type.as_deref() {
                Some("Directory") => "DirectoryOrCreate",
                Some("File") => "FileOrCreate",
                other => other.unwrap_or_default(),
            };
            // A pod may mount one volume several times, but kubeadm keeps one mount for each name.
            let uses = old.mounts.iter().filter(|other| other.name == mount.name).count();
            let name =
                if uses > 1 { format!("{}-{index}", mount.name) } else { mount.name.clone() };
            let volume = json!({
                "name": name,
                "hostPath": mount.host_path.to_string_lossy(),
                "mountPath": path,
                "readOnly": mount.read_only,
                "pathType": path_type,
            });
            self.replace("extraVolumes", &name, [volume]);
            self.added.push(format!("the mount {path}"));
        }
    }

    fn add_variables(&mut self, old: &Component) {
        for Flag { name, value } in &old.env {
            let variable = json!({"name": name, "value": value});
            if !self.is_v1beta3() && !items(&self.rendered, "/env").contains(&variable) {
                self.replace("extraEnvs", name, [variable]);
                self.added.push(format!("${name}"));
            }
        }
    }

    /// Replaces the entries of this name in one of the section's lists.
    fn replace(&mut self, list: &str, name: &str, entries: impl IntoIterator<Item = Value>) {
        let pointer = format!("{}/{list}", self.pointer);
        let mut all = items(self.cluster, &pointer).to_vec();
        all.retain(|entry| text(entry, "/name") != name);
        all.extend(entries);
        set(self.cluster, &pointer, all);
    }

    /// In this version the flags are a map, and there are no variables.
    fn is_v1beta3(&self) -> bool {
        text(self.cluster, "/apiVersion").ends_with("/v1beta3")
    }

    fn describe(&self, component: &str) -> Option<String> {
        (!self.added.is_empty()).then(|| format!("{component} has {}", self.added.join(", ")))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn mount(name: &str, path: &str) -> Value {
        json!({"name": name, "hostPath": path, "mountPath": path, "readOnly": false, "pathType": "File"})
    }

    /// One field of each of the `extraVolumes` that these mounts become.
    fn carried(mounts: &[Value], field: &str) -> Vec<String> {
        let mut cluster = json!({});
        let mut section = Section {
            cluster: &mut cluster,
            pointer: "/apiServer",
            rendered: json!({}),
            added: Vec::new(),
        };
        section.add_mounts(&serde_json::from_value(json!({"mounts": mounts})).unwrap());
        let volumes = items(&cluster, "/apiServer/extraVolumes");
        volumes.iter().map(|volume| text(volume, field).to_owned()).collect()
    }

    #[test]
    fn a_setting_of_etcd_is_kept_in_each_spelling() {
        let command =
            "/keeper stand-in etcd --name cp1 --enable-pprof --max-wals 9 --metrics=basic";
        let words = Vec::from_iter(command.split(' ').map(str::to_owned));
        let flags = etcd_settings(&words).into_iter();
        let settings = Vec::from_iter(flags.map(|flag| format!("{}={}", flag.name, flag.value)));
        assert_eq!(settings, ["enable-pprof=true", "max-wals=9", "metrics=basic"]);
    }

    #[test]
    fn each_mount_of_one_volume_is_kept() {
        let mounts = [mount("extra", "/encryption.yaml"), mount("extra", "/audit.yaml")];
        assert_eq!(carried(&mounts, "/mountPath"), ["/encryption.yaml", "/audit.yaml"]);
        assert_eq!(carried(&mounts, "/name"), ["extra-0", "extra-1"]);
    }

    #[test]
    fn a_mounted_log_file_need_not_exist() {
        assert_eq!(carried(&[mount("log", "/var/log/audit.log")], "/pathType"), ["FileOrCreate"]);
    }
}
