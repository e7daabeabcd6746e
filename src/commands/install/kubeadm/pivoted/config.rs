//! kubeadm's ClusterConfiguration: `etcd.local` replaces the external etcd of `boot`.

use std::path::Path;

use etcd_operator_etcd::yaml;
use etcd_operator_node::contract::{API_SERVER_PKI, EtcdSettings, MAX_LEARNERS};
use etcd_operator_node::kubeadm::documents::CLUSTER;
use etcd_operator_node::render::tuning_flags;
use etcd_operator_types::json::{items, set, text};
use etcd_operator_types::{EtcdVersion, MinorVersion, url};
use kube::Client;
use serde_json::{Value, json};

use super::api_server::is_within;
use crate::error::InstallError;
use crate::objects::{self, Id};

/// The version that kubeadm 1.30 reads. It has maps of flags, where later ones have lists.
const V1BETA3: &str = "kubeadm.k8s.io/v1beta3";
/// `boot` accepts these in `apiServer.extraArgs` if they name the relay and its files.
const FLAGS_FOR_RELAY: [&str; 4] = ["etcd-servers", "etcd-cafile", "etcd-certfile", "etcd-keyfile"];

fn config_map() -> Id {
    Id::new("v1", "ConfigMap", Some("kube-system"), "kubeadm-config")
}

pub(super) async fn read(client: &Client) -> Result<Option<Value>, InstallError> {
    let found = objects::get(client, &config_map()).await?;
    Ok(found
        .and_then(|found| yaml::decode(found.get("data")?.get(CLUSTER)?.as_str()?.as_bytes()).ok()))
}

pub(super) async fn write(client: &Client, config: &Value) -> Result<(), InstallError> {
    let yaml = yaml::encode(config);
    let yaml = yaml.map_err(|error| InstallError::Manifest(error.to_string()))?;
    objects::patch(client, &config_map(), &json!({"data": {CLUSTER: yaml}})).await
}

/// Whether kubeadm takes the relay for an external etcd.
pub(super) fn is_of_boot(config: &Value) -> bool {
    let ca_dir = Path::new(text(config, "/etcd/external/caFile")).parent();
    url::is_loopback(text(config, "/etcd/external/endpoints/0"))
        && ca_dir.is_some_and(|dir| dir.ends_with(API_SERVER_PKI))
}

/// What a member runs now. kubeadm's defaults would be another version, and a quota of 2 GiB.
pub(super) struct Running<'a> {
    pub(super) image: &'a str,
    pub(super) settings: &'a EtcdSettings,
    pub(super) data_dir: &'a Path,
}

/// The configuration with a local etcd like `running`. One that has a local etcd stays as it is.
pub(super) fn with_local_etcd(
    config: &Value,
    running: &Running<'_>,
    own_dirs: &[&Path],
) -> Result<Value, String> {
    let mut config = config.clone();
    if config.pointer("/etcd/external").is_none() {
        return Ok(config);
    }
    let Some((repository, tag)) = running.image.rsplit_once("/etcd:") else {
        return Err(format!(
            "kubeadm cannot name the image {}, because it needs REGISTRY/etcd:TAG; change \
             spec.repository of the EtcdCluster",
            running.image
        ));
    };
    let flags = flags(running);
    let flags = flags.iter().filter_map(|flag| flag.strip_prefix("--")?.split_once('='));
    let extra_args: Value = if text(&config, "/apiVersion") == V1BETA3 {
        flags.collect()
    } else {
        flags.map(|(name, value)| json!({"name": name, "value": value})).collect()
    };
    let mut local = json!({"dataDir": running.data_dir, "imageTag": tag, "extraArgs": extra_args});
    if repository != text(&config, "/imageRepository") {
        set(&mut local, "/imageRepository", json!(repository));
    }
    set(&mut config, "/etcd", json!({"local": local}));

    match config.pointer_mut("/apiServer/extraArgs") {
        Some(Value::Array(list)) => {
            list.retain(|flag| !FLAGS_FOR_RELAY.contains(&text(flag, "/name")))
        }
        Some(Value::Object(map)) => map.retain(|name, _| !FLAGS_FOR_RELAY.contains(&name.as_str())),
        _ => {}
    }
    if let Some(Value::Array(volumes)) = config.pointer_mut("/apiServer/extraVolumes") {
        volumes.retain(|volume| !is_within(Some(text(volume, "/hostPath")), own_dirs));
    }
    if items(&config, "/apiServer/extraVolumes").is_empty()
        && let Some(Value::Object(api_server)) = config.get_mut("apiServer")
    {
        api_server.remove("extraVolumes");
    }
    Ok(config)
}

fn flags(Running { image, settings, .. }: &Running<'_>) -> Vec<String> {
    let mut flags = tuning_flags(settings);
    // Each member checks the changes in its log against this flag, also when it replays them.
    if EtcdVersion::of_image(image).is_some_and(|version| version.minor() >= MinorVersion(3, 6)) {
        let learners =
            if settings.max_learners == 0 { MAX_LEARNERS } else { settings.max_learners };
        flags.push(format!("--max-learners={learners}"));
    }
    // All nodes share the configuration, so it cannot name a node's address.
    if settings.expose_metrics {
        let any = if settings.ip().is_some_and(|ip| ip.is_ipv6()) { "[::]" } else { "0.0.0.0" };
        flags.push(format!("--listen-metrics-urls=http://{any}:{}", settings.metrics_port));
    }
    flags
}

#[cfg(test)]
mod tests {
    use super::*;

    fn convert(config: &Value, image: &str) -> Result<Value, String> {
        let settings = json!({
            "peerUrl": "https://10.0.0.1:2380", "clientUrl": "https://10.0.0.1:2379",
            "metricsPort": 2381, "clientHttpPort": 2382, "quotaBackendBytes": 8_u64 << 30,
            "extraArgs": {"log-level": "warn"},
        });
        let settings = serde_json::from_value(settings).unwrap();
        let running = Running { image, settings: &settings, data_dir: Path::new("/data") };
        with_local_etcd(config, &running, &[Path::new("/own")])
    }

    fn of_boot(version: &str, api_server: &Value) -> Value {
        let external =
            json!({"endpoints": ["https://127.0.0.1:2384"], "caFile": "/own/api-server/ca.crt"});
        json!({
            "apiVersion": version, "imageRepository": "registry.k8s.io",
            "etcd": {"external": external}, "apiServer": api_server,
        })
    }

    #[test]
    fn the_version_the_quota_and_the_settings_stay_and_the_relay_goes() {
        let flag = |name: &str, value: &str| json!({"name": name, "value": value});
        let api_server = json!({
            "extraArgs": [flag("etcd-servers", "https://127.0.0.1:2384"), flag("v", "2")],
            "extraVolumes": [{"hostPath": "/own/keys"}, {"hostPath": "/audit"}],
        });
        let before = of_boot("kubeadm.k8s.io/v1beta4", &api_server);
        let after = convert(&before, "mirror:5000/k8s/etcd:v3.6.18").unwrap();
        let local = json!({
            "dataDir": "/data", "imageRepository": "mirror:5000/k8s", "imageTag": "v3.6.18",
            "extraArgs": [
                flag("quota-backend-bytes", "8589934592"),
                flag("log-level", "warn"),
                flag("max-learners", "9"),
            ],
        });
        assert_eq!(after["etcd"], json!({"local": local}));
        let kept = json!({"extraArgs": [flag("v", "2")], "extraVolumes": [{"hostPath": "/audit"}]});
        assert_eq!(after["apiServer"], kept);
        assert!(is_of_boot(&before) && !is_of_boot(&after));
        assert_eq!(convert(&after, "other/etcd:v3.7.0"), Ok(after));
    }

    #[test]
    fn the_oldest_kubeadm_gets_a_map_and_etcd_3_5_no_limit_of_learners() {
        let before = of_boot(V1BETA3, &json!({"extraArgs": {"etcd-cafile": "/own/ca.crt"}}));
        let after = convert(&before, "registry.k8s.io/etcd:v3.5.26").unwrap();
        let flags = json!({"quota-backend-bytes": "8589934592", "log-level": "warn"});
        let local = json!({"dataDir": "/data", "imageTag": "v3.5.26", "extraArgs": flags});
        assert_eq!(after["etcd"]["local"], local);
        assert_eq!(after["apiServer"], json!({"extraArgs": {}}));
    }

    #[test]
    fn an_image_that_kubeadm_cannot_name_is_refused() {
        let why = convert(&of_boot(V1BETA3, &json!({})), "mirror/my-etcd:v3.6.18").unwrap_err();
        assert!(why.contains("change spec.repository"), "{why}");
    }
}
