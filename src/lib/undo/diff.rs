//! The differences between two versions of an object.
//!
//! Both versions are walked as JSON, objects by key and arrays by index. Each place where they
//! differ becomes a [`Field`] with its path, which can be printed or redacted.

use std::collections::BTreeSet;
use std::fmt;

use etcd_operator_types::json::{items, text};
use serde::Serialize;
use serde_json::Value;
use similar::TextDiff;

/// The fields that a diff leaves out, because the API server changes them along with any other.
const BOOKKEEPING: [&str; 3] =
    ["metadata.resourceVersion", "metadata.generation", "metadata.managedFields"];

/// This annotation repeats the whole object, so its value is not shown.
const LAST_APPLIED: &str = "kubectl.kubernetes.io/last-applied-configuration";

/// A field that was added, changed or removed.
#[derive(Debug, PartialEq, Serialize)]
pub struct Field {
    /// Such as `spec.ports[0].name`.
    pub path: String,
    /// Its value before.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub old: Option<Value>,
    /// Its value afterwards.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub new: Option<Value>,
}

/// The fields that differ.
#[must_use]
pub fn fields(old: &Value, new: &Value) -> Vec<Field> {
    let mut all = Vec::new();
    compare(String::new(), Some(old), Some(new), &mut all);
    all
}

fn compare(path: String, old: Option<&Value>, new: Option<&Value>, all: &mut Vec<Field>) {
    match (old, new) {
        _ if old == new || BOOKKEEPING.contains(&path.as_str()) => {}
        (Some(Value::Array(old)), Some(Value::Array(new))) => {
            for index in 0..old.len().max(new.len()) {
                compare(format!("{path}[{index}]"), old.get(index), new.get(index), all);
            }
        }
        (Some(Value::Object(old)), Some(Value::Object(new))) => {
            for key in BTreeSet::from_iter(old.keys().chain(new.keys())) {
                let child = format!("{path}.{key}").trim_start_matches('.').to_owned();
                compare(child, old.get(key), new.get(key), all);
            }
        }
        _ => all.push(Field { path, old: old.cloned(), new: new.cloned() }),
    }
}

impl Field {
    /// Hides the values that may hold a Secret's data. Tools copy that into annotations.
    pub fn redact(&mut self) {
        if self.path.starts_with("data") || self.path.starts_with("metadata.annotations") {
            [&mut self.old, &mut self.new]
                .into_iter()
                .flatten()
                .for_each(|value| *value = "(hidden)".into());
        }
    }
}

/// Each line is indented. A text of several lines is shown as a unified diff.
impl fmt::Display for Field {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let path = &self.path;
        if path.ends_with(LAST_APPLIED) {
            return writeln!(f, "  ~ {path}");
        }
        let texts =
            [&self.old, &self.new].map(|side| side.as_ref().map_or(Some(""), Value::as_str));
        if let [Some(old), Some(new)] = texts
            && [old, new].iter().any(|text| text.trim_end().contains('\n'))
        {
            let diff = TextDiff::from_lines(old, new);
            let diff = diff.unified_diff().missing_newline_hint(false).to_string();
            writeln!(f, "  ~ {path}:")?;
            return diff.lines().try_for_each(|line| writeln!(f, "    {line}"));
        }
        let sides = [('-', &self.old), ('+', &self.new)].into_iter();
        let mut sides = sides.filter_map(|(sign, value)| Some((sign, value.as_ref()?)));
        sides.try_for_each(|(sign, value)| writeln!(f, "  {sign} {path}: {value}"))
    }
}

/// The paths of the first few fields.
#[must_use]
pub fn paths(all: &[Field]) -> String {
    let mut paths = Vec::from_iter(all.iter().take(3).map(|field| field.path.clone()));
    let more = all.len() - paths.len();
    paths.extend((more > 0).then(|| format!("and {more} more")));
    paths.join(", ")
}

/// The field manager that has made a change, as far as `managedFields` shows it. One that only removes
/// fields, or writes again within a second, leaves no trace.
#[must_use]
pub fn manager<'a>(old: Option<&Value>, new: &'a Value) -> &'a str {
    let before = old.map_or(&[][..], |old| items(old, "/metadata/managedFields"));
    let identity = |entry: &Value| {
        ["/manager", "/operation", "/subresource", "/time"]
            .map(|pointer| text(entry, pointer).to_owned())
    };
    let size = |entry: &Value| entry.get("fieldsV1").map_or(0, |fields| fields.to_string().len());
    // An entry that is new, has a new time or has grown belongs to a writer.
    let has_written = |entry: &&Value| {
        before
            .iter()
            .all(|earlier| identity(earlier) != identity(entry) || size(earlier) < size(entry))
    };
    let writers = items(new, "/metadata/managedFields").iter().filter(has_written);
    writers.max_by_key(|entry| text(entry, "/time")).map_or("", |entry| text(entry, "/manager"))
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn one_line_of_a_file_is_shown_with_its_context() {
        let file = String::from_iter((0..60).map(|number| format!("line {number}\n")));
        let [old, new] =
            [file.clone(), file.replace("line 30", "other")].map(|text| json!({"a": text}));
        let shown = fields(&old, &new)[0].to_string();
        assert!(
            shown.contains("    -line 30\n    +other\n") && shown.lines().count() == 10,
            "{shown}"
        );
    }

    #[test]
    fn a_secret_shows_which_key_has_changed_and_no_value() {
        let secret = |version: &str, data: Value, annotations: Value| json!({"metadata": {"resourceVersion": version, "annotations": annotations}, "data": data});
        let old = secret("1", json!({"a": "hunter1", "b": "same"}), json!(null));
        let new = secret("2", json!({"a": "hunter2", "b": "same"}), json!({"applied": "hunter2"}));
        let mut all = fields(&old, &new);
        assert_eq!(
            Vec::from_iter(all.iter().map(|field| &field.path)),
            ["data.a", "metadata.annotations"]
        );
        all.iter_mut().for_each(Field::redact);
        assert!(!json!(all).to_string().contains("hunter"));
    }
}
