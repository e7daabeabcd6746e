//! What users apply from a checkout: manifests, the chart's values and alerts.

use std::path::Path;

use etcd_operator_etcd::yaml;
use serde_json::Value;

use super::facts::Facts;
use super::{read, repository};

#[test]
fn deployed_objects() {
    let mut facts = Facts::default();
    add_resource(&mut facts, "deploy", &repository("deploy"));
    add_resource(&mut facts, "crds", &repository("crds"));
    add_resource(&mut facts, "deploy/standalone.yaml", &repository("deploy/standalone.yaml"));
    facts.assert_compatible("deploy");
}

#[test]
fn chart_values() {
    let mut facts = Facts::default();
    facts.add_shape("values", &documents(&repository("deploy/chart/values.yaml"))[0], &[]);
    // `helm upgrade --reuse-values` would lack a new one.
    let schema = &documents(&repository("deploy/chart/values.schema.json"))[0];
    for name in items(&schema["required"]) {
        facts.constrain("values object", &format!("requires {name}"));
    }
    facts.assert_compatible("chart");
}

#[test]
fn alerts() {
    let mut facts = Facts::default();
    for group in items(&documents(&repository("deploy/monitoring/rules.yaml"))[0]["groups"]) {
        for rule in items(&group["rules"]) {
            facts.add(format!("alert {} severity {}", rule["alert"], rule["labels"]["severity"]));
        }
    }
    let dashboard: Value =
        serde_json::from_str(&read(&repository("deploy/monitoring/dashboard.json"))).unwrap();
    facts.add(format!("dashboard uid {}", dashboard["uid"]));
    facts.assert_compatible("alerts");
}

/// A file of manifests, or a directory with a kustomization.
fn add_resource(facts: &mut Facts, source: &str, path: &Path) {
    if path.is_file() {
        return documents(path).iter().for_each(|object| add_object(facts, source, object));
    }
    let kustomization = &documents(&path.join("kustomization.yaml"))[0];
    if let Some(namespace) = kustomization["namespace"].as_str() {
        facts.add(format!("{source} namespace {namespace}"));
    }
    // Overlays select the image by this name.
    items(&kustomization["images"])
        .iter()
        .for_each(|image| facts.add(format!("{source} image {}", image["name"])));
    for resource in items(&kustomization["resources"]) {
        add_resource(facts, source, &path.join(resource.as_str().unwrap()));
    }
}

fn add_object(facts: &mut Facts, source: &str, object: &Value) {
    let name = format!(
        "{source} {}/{}",
        object["kind"].as_str().unwrap(),
        object["metadata"]["name"].as_str().unwrap()
    );
    // These fields are immutable: a change would fail `kubectl apply` on an upgrade.
    for pointer in ["/spec/selector/matchLabels", "/roleRef"] {
        let Some(fields) = object.pointer(pointer).and_then(Value::as_object) else { continue };
        for (key, value) in fields {
            facts.add(format!("{name} {pointer} {key}={value}"));
            facts.constrain(&name, &format!("{pointer} {key}"));
        }
    }
    for container in items(&object["spec"]["template"]["spec"]["containers"]) {
        facts.add(format!("{name} container {}", container["name"]));
        for settings in items(&container["envFrom"]) {
            facts.add(format!(
                "{name} reads settings from ConfigMap {}",
                settings["configMapRef"]["name"]
            ));
        }
    }
    facts.add(name);
}

fn documents(path: &Path) -> Vec<Value> {
    yaml::decode_all(read(path).as_bytes()).unwrap()
}

fn items(list: &Value) -> &[Value] {
    list.as_array().map_or(&[], Vec::as_slice)
}
