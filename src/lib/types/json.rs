//! Reads and changes a document of any kind by JSON pointers, such as `/metadata/name`.

use serde_json::{Map, Value};

/// The string at a pointer, or an empty one.
#[must_use]
pub fn text<'a>(document: &'a Value, pointer: &str) -> &'a str {
    optional_text(document, pointer).unwrap_or_default()
}

/// The string at a pointer, if there is one.
#[must_use]
pub fn optional_text<'a>(document: &'a Value, pointer: &str) -> Option<&'a str> {
    document.pointer(pointer)?.as_str()
}

/// The items of the list at a pointer, or none.
#[must_use]
pub fn items<'a>(document: &'a Value, pointer: &str) -> &'a [Value] {
    document.pointer(pointer).and_then(Value::as_array).map_or(&[], Vec::as_slice)
}

/// Like [`items`], to change them.
pub fn items_mut<'a>(document: &'a mut Value, pointer: &str) -> &'a mut [Value] {
    let list = document.pointer_mut(pointer).and_then(Value::as_array_mut);
    list.map(Vec::as_mut_slice).unwrap_or_default()
}

/// The strings of the list at a pointer.
pub fn strings<'a>(document: &'a Value, pointer: &str) -> impl Iterator<Item = &'a str> + use<'a> {
    items(document, pointer).iter().filter_map(Value::as_str)
}

/// The item that has this name, in the list at a pointer.
#[must_use]
pub fn named<'a>(document: &'a Value, pointer: &str, name: &str) -> Option<&'a Value> {
    items(document, pointer).iter().find(|item| optional_text(item, "/name") == Some(name))
}

/// Sets a field, and creates the objects that lead to it. If something other than an object stands
/// in the way, nothing changes, so that kubeadm or the API server reports the user's mistake.
pub fn set(document: &mut Value, pointer: &str, value: impl Into<Value>) {
    let Some((parent, field)) = pointer.rsplit_once('/') else {
        *document = value.into();
        return;
    };
    if document.pointer(parent).is_none_or(Value::is_null) {
        set(document, parent, Map::new());
    }
    if let Some(Value::Object(fields)) = document.pointer_mut(parent) {
        fields.insert(field.replace("~1", "/"), value.into());
    }
}

/// Removes fields from the object at a pointer.
pub fn remove(document: &mut Value, pointer: &str, names: &[&str]) {
    if let Some(Value::Object(fields)) = document.pointer_mut(pointer) {
        fields.retain(|name, _| !names.contains(&name.as_str()));
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn set_creates_missing_objects_and_overwrites_no_parent() {
        for (mut document, pointer, expected) in [
            (json!(null), "/a/b", json!({"a": {"b": 1}})),
            (json!({"a": null}), "/a/b~1c", json!({"a": {"b/c": 1}})),
            (json!({"a": [{}]}), "/a/0/b", json!({"a": [{"b": 1}]})),
            (json!({"a": "text"}), "/a/b/c", json!({"a": "text"})),
        ] {
            set(&mut document, pointer, 1);
            assert_eq!(document, expected);
        }
    }
}
