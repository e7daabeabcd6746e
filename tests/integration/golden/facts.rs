//! Compares today's facts with the released ones.

use std::collections::BTreeSet;
use std::path::PathBuf;

use etcd_operator_api::cluster::DEFAULT_VERSION;
use serde_json::Value;

use super::{read, repository};

/// Separates a constraint from the fact that it constrains.
const CONSTRAINT: &str = " ! ";

/// One line per fact.
#[derive(Default)]
pub struct Facts(BTreeSet<String>);

impl Facts {
    /// Adds a feature of the interface. Once released, it must stay.
    pub fn add(&mut self, fact: impl Into<String>) {
        self.0.insert(fact.into());
    }

    /// A restriction on the fact `on`. It may go away, but a released fact must not get a new one.
    pub fn constrain(&mut self, on: &str, constraint: &str) {
        self.add(format!("{on}{CONSTRAINT}{constraint}"));
    }

    /// The path and type of every field of a JSON document, and the values of the fields named in
    /// `enums`.
    pub fn add_shape(&mut self, path: &str, value: &Value, enums: &[&str]) {
        let kind = match value {
            Value::Null => "null",
            Value::Bool(_) => "boolean",
            Value::Number(_) => "number",
            Value::String(_) => "string",
            Value::Array(items) => {
                items.iter().for_each(|item| self.add_shape(&format!("{path}[]"), item, enums));
                "array"
            }
            Value::Object(fields) => {
                for (name, field) in fields {
                    self.add_shape(&format!("{path}.{name}"), field, enums);
                    if enums.contains(&name.as_str()) {
                        self.add(format!("{path}.{name} = {field}"));
                    }
                }
                "object"
            }
        };
        self.add(format!("{path} {kind}"));
    }

    /// Fails if a released fact is gone or has a new constraint.
    pub fn assert_compatible(&self, subject: &str) {
        let broken = self.incompatibilities(&self.released(subject));
        assert!(
            broken.is_empty(),
            "incompatible with {}:\n{}",
            list(subject).display(),
            broken.join("\n")
        );
    }

    /// Also fails if a fact was added.
    pub fn assert_unchanged(&self, subject: &str) {
        let released = self.released(subject);
        let mut changes = self.incompatibilities(&released);
        changes.extend(self.0.difference(&released).map(|fact| format!("  added: {fact}")));
        assert!(
            changes.is_empty(),
            "differs from {}:\n{}",
            list(subject).display(),
            changes.join("\n")
        );
    }

    fn incompatibilities(&self, released: &BTreeSet<String>) -> Vec<String> {
        let removed = released.difference(&self.0).filter(|fact| !fact.contains(CONSTRAINT));
        let removed = removed.filter(|fact| !self.0.contains(&with_todays_default_etcd(fact)));
        let constrains_released = |fact: &&String| {
            fact.split_once(CONSTRAINT).is_some_and(|(on, _)| released.contains(on))
        };
        let tightened = self.0.difference(released).filter(constrains_released);
        let removed = removed.map(|fact| format!("  removed or renamed: {fact}"));
        removed.chain(tightened.map(|fact| format!("  new constraint: {fact}"))).collect()
    }

    /// Reads the list. With `GOLDEN_RECORD` set, today's facts are added to it first; none is ever
    /// removed.
    fn released(&self, subject: &str) -> BTreeSet<String> {
        if std::env::var_os("GOLDEN_RECORD").is_some() {
            let before = std::fs::read_to_string(list(subject)).unwrap_or_default();
            let all: BTreeSet<&str> =
                before.lines().chain(self.0.iter().map(String::as_str)).collect();
            std::fs::write(
                list(subject),
                all.iter().map(|fact| format!("{fact}\n")).collect::<String>(),
            )
            .unwrap();
        }
        released(subject)
    }
}

/// The default version of etcd may move to a later patch release, because only new clusters get it.
fn with_todays_default_etcd(fact: &str) -> String {
    fact.replace(r#"version default "3.6.16""#, &format!(r#"version default "{DEFAULT_VERSION}""#))
}

/// Compares the fields of a command's `-o json` with the list `output-COMMAND`.
pub fn assert_output_compatible(command: &str, output: &Value) {
    let mut facts = Facts::default();
    facts.add_shape(&format!("{command} $"), output, &[]);
    facts.assert_compatible(&format!("output-{command}"));
}

/// The released facts about a subject.
pub fn released(subject: &str) -> BTreeSet<String> {
    let facts: BTreeSet<String> = read(&list(subject)).lines().map(str::to_owned).collect();
    assert!(!facts.is_empty(), "{} is empty", list(subject).display());
    facts
}

fn list(subject: &str) -> PathBuf {
    repository(&format!("tests/fixtures/released/{subject}.txt"))
}

#[test]
fn additions_are_free_but_removals_and_new_constraints_are_named() {
    let set = |facts: &[&str]| facts.iter().map(ToString::to_string).collect::<BTreeSet<_>>();
    let released = set(&["size", "size ! at most 9", "version"]);
    let broken = |today: &[&str]| Facts(set(today)).incompatibilities(&released);
    assert_eq!(broken(&["size", "version", "zone", "zone ! required"]), [""; 0]);
    assert_eq!(broken(&["size", "release"]), ["  removed or renamed: version"]);
    assert_eq!(
        broken(&["size", "size ! at most 7", "version"]),
        ["  new constraint: size ! at most 7"]
    );
}
