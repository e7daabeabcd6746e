//! The differences between two versions of an object.

use std::collections::BTreeSet;

use serde::Serialize;
use serde_json::Value;

use super::resources::{items, text};

/// The API server changes these with any other field.
const BOOKKEEPING: [&str; 3] =
    ["metadata.resourceVersion", "metadata.generation", "metadata.managedFields"];

/// A field that was added, changed or removed.
#[derive(Debug, PartialEq, Serialize)]
pub(super) struct Field {
    pub(super) path: String,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(super) old: Option<Value>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(super) new: Option<Value>,
}

pub(super) fn fields(old: &Value, new: &Value) -> Vec<Field> {
    let mut all = Vec::new();
    compare(String::new(), Some(old), Some(new), &mut all);
    all
}

fn compare(path: String, old: Option<&Value>, new: Option<&Value>, all: &mut Vec<Field>) {
    let keys = |value: Option<&'_ Value>| {
        value.and_then(Value::as_object).map(|it| Vec::from_iter(it.keys().cloned()))
    };
    match (old, new) {
        _ if old == new || BOOKKEEPING.contains(&path.as_str()) => {}
        (Some(Value::Array(old)), Some(Value::Array(new))) => {
            for index in 0..old.len().max(new.len()) {
                compare(format!("{path}[{index}]"), old.get(index), new.get(index), all);
            }
        }
        (Some(Value::Object(_)), Some(Value::Object(_))) => {
            for key in BTreeSet::from_iter([keys(old), keys(new)].into_iter().flatten().flatten()) {
                let child = format!("{path}.{key}").trim_start_matches('.').to_owned();
                compare(
                    child,
                    old.and_then(|it| it.get(&key)),
                    new.and_then(|it| it.get(&key)),
                    all,
                );
            }
        }
        _ => all.push(Field { path, old: old.cloned(), new: new.cloned() }),
    }
}

impl Field {
    /// Hides the values that may hold a Secret's data. Tools copy that into annotations.
    pub(super) fn redact(&mut self) {
        if self.path.starts_with("data") || self.path.starts_with("metadata.annotations") {
            [&mut self.old, &mut self.new]
                .into_iter()
                .flatten()
                .for_each(|it| *it = "(hidden)".into());
        }
    }
}

/// The field manager that has made a change, as far as `managedFields` shows it. One that only removes
/// fields, or writes again within a second, leaves no trace.
pub(super) fn manager<'a>(old: Option<&Value>, new: &'a Value) -> &'a str {
    let before = old.map_or(&[][..], |old| items(old, "/metadata/managedFields"));
    let owner = |entry: &Value| {
        ["/manager", "/operation", "/subresource", "/time"].map(|it| text(entry, it).to_owned())
    };
    let size = |entry: &Value| entry.get("fieldsV1").map_or(0, |fields| fields.to_string().len());
    let has_written = |entry: &&Value| {
        before.iter().all(|it| owner(it) != owner(entry) || size(it) < size(entry))
    };
    let writers = items(new, "/metadata/managedFields").iter().filter(has_written);
    writers.max_by_key(|entry| text(entry, "/time")).map_or("", |entry| text(entry, "/manager"))
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn a_secret_shows_which_key_has_changed_and_no_value() {
        let secret = |version: &str, data: Value, annotations: Value| json!({"metadata": {"resourceVersion": version, "annotations": annotations}, "data": data});
        let old = secret("1", json!({"a": "hunter1", "b": "same"}), json!(null));
        let new = secret("2", json!({"a": "hunter2", "b": "same"}), json!({"applied": "hunter2"}));
        let mut all = fields(&old, &new);
        assert_eq!(
            Vec::from_iter(all.iter().map(|it| &it.path)),
            ["data.a", "metadata.annotations"]
        );
        all.iter_mut().for_each(Field::redact);
        assert!(!json!(all).to_string().contains("hunter"));
    }
}
