//! The CRDs, as `etcd-operator crds` writes them. Descriptions and validation messages are free to
//! change.

use etcd_operator_etcd::yaml;
use serde_json::Value;

use super::facts::{Facts, released};
use super::{binary, files_below, read};

#[test]
fn crd_schemas() {
    let out = tempfile::tempdir().unwrap();
    assert!(binary::command("crds --out").arg(out.path()).status().unwrap().success());
    let mut facts = Facts::default();
    for file in files_below(out.path()) {
        let crd: Value = yaml::decode(read(&file).as_bytes()).unwrap();
        let spec = &crd["spec"];
        let kind = text(&spec["names"]["kind"]);
        facts.add(format!("{kind} file {}", file.file_name().unwrap().display()));
        facts.add(format!("{kind} group {}", spec["group"]));
        facts.add(format!("{kind} scope {}", spec["scope"]));
        for (name, value) in spec["names"].as_object().unwrap() {
            let values = if value.is_array() { items(value) } else { std::slice::from_ref(value) };
            values.iter().for_each(|value| facts.add(format!("{kind} {name} {value}")));
        }
        for version in items(&spec["versions"]) {
            add_version(&mut facts, &format!("{kind}/{}", text(&version["name"])), version);
        }
    }
    facts.assert_compatible("crds");
}

fn add_version(facts: &mut Facts, name: &str, version: &Value) {
    facts.add(format!("{name} served {}", version["served"]));
    for (subresource, paths) in version["subresources"].as_object().unwrap() {
        facts.add(format!("{name} subresource {subresource}"));
        paths.as_object().unwrap().iter().for_each(|(key, path)| {
            facts.add(format!("{name} subresource {subresource} {key} {path}"))
        });
    }
    for column in items(&version["additionalPrinterColumns"]) {
        let priority = column["priority"].as_i64().unwrap_or(0);
        facts.add(format!(
            "{name} column {} {} {} priority {priority}",
            column["name"], column["type"], column["jsonPath"]
        ));
    }
    add_schema(facts, name, &version["schema"]["openAPIV3Schema"]);
}

fn add_schema(facts: &mut Facts, path: &str, schema: &Value) {
    facts.add(path);
    for (keyword, value) in schema.as_object().unwrap() {
        match keyword.as_str() {
            "description" | "title" => {}
            "properties" => {
                value
                    .as_object()
                    .unwrap()
                    .iter()
                    .for_each(|(name, field)| add_schema(facts, &format!("{path}.{name}"), field));
            }
            "items" => add_schema(facts, &format!("{path}[]"), value),
            "additionalProperties" => add_schema(facts, &format!("{path}.*"), value),
            "enum" => {
                facts.constrain(path, "enum");
                items(value).iter().for_each(|value| facts.add(format!("{path} = {value}")));
            }
            "required" => items(value)
                .iter()
                .for_each(|field| facts.constrain(path, &format!("requires {}", text(field)))),
            "x-kubernetes-validations" => items(value)
                .iter()
                .map(|rule| text(&rule["rule"]))
                .filter(|rule| !needs_a_new_field(path, rule))
                .for_each(|rule| facts.constrain(path, &format!("rule {rule}"))),
            "x-kubernetes-int-or-string" => {
                facts.add(format!("{path} {keyword} {value}"));
                facts.add(format!(r#"{path} type "integer""#));
            }
            "type" | "default" | "nullable" => facts.add(format!("{path} {keyword} {value}")),
            _ if keyword.starts_with("x-kubernetes-") => {
                facts.add(format!("{path} {keyword} {value}"))
            }
            // Every other keyword of OpenAPI restricts the values: format, minimum, maxLength,
            // pattern and so on.
            _ => facts.constrain(path, &format!("{keyword} {value}")),
        }
    }
}

/// Whether a rule holds for every object that lacks a field which no release has.
fn needs_a_new_field(path: &str, rule: &str) -> bool {
    let Some((field, _)) = rule.split_once("has(self.").and_then(|(_, it)| it.split_once(')'))
    else {
        return false;
    };
    let is_guarded = rule.starts_with(&format!("!has(self.{field}) || "))
        || rule == format!("has(self.{field}) == has(oldSelf.{field})");
    // When a release is recorded, its fields are no longer new.
    is_guarded
        && std::env::var_os("GOLDEN_RECORD").is_none()
        && !released("crds").contains(&format!("{path}.{field}"))
}

fn items(list: &Value) -> &[Value] {
    list.as_array().unwrap()
}

fn text(value: &Value) -> &str {
    value.as_str().unwrap()
}
