//! Names that exist only as string literals in private code: phases, condition types, Event reasons, labels, file names.
//!
//! Renaming a Rust item cannot change them, so it is enough to find each literal in the code that writes it. This does not notice a
//! change to one of several occurrences. Once a kind becomes an enum, add its values to the facts from that enum instead.

use etcd_operator_types::KeeperPhase;
use strum::VariantArray as _;

use super::facts::{Facts, released};
use super::{files_below, read, repository};

/// The first word of a fact, the directory whose code writes the name, and how the name appears there.
const KINDS: &[(&str, &str, &str)] = &[
    ("annotation-or-label", "src", r#""{}""#),
    ("backup-condition", "src/controller", r#""{}""#),
    ("backup-directory", "src/controller", r#""{}""#),
    ("cluster-condition", "src/controller", r#""{}""#),
    ("cluster-phase", "src/controller", r#""{}""#),
    ("cluster-reason", "src/controller", r#""{}""#),
    ("etcd-key", "src", r#""{}""#),
    ("event-reason", "src/controller", r#""{}""#),
    ("field-manager", "src", r#""{}""#),
    ("finalizer", "src", r#""{}""#),
    ("keeper-drain-step", "src/agent", r#"=> "{}""#),
    ("metric-gauge-label", "src/controller", r#"("{}", "#),
    ("metric-label-alarm", "src/controller", r#""{}""#),
    ("metric-label-call", "src/controller", r#""{}", self.inner"#),
    ("metric-label-code", "src/etcd", r#"=> "{}""#),
    ("metric-label-outcome", "src/controller", r#"=> "{}""#),
    ("metric-label-role", "src/controller", r#""{}""#),
    ("metric-label-verb", "src/client", r#"=> "{}""#),
    ("node-file", "src/agent", r#""{}""#),
    ("object-name", "src", r#""{}""#),
    ("pivot-phase", "src/controller", r#""{}""#),
    ("plugin-reason", "src/cli/kubectl", r#""{}""#),
    ("preflight-check", "src/agent", r#""{}""#),
    ("request-id-prefix", "src", r#""{}""#),
    ("restore-phase", "src/controller", r#""{}""#),
    ("restore-refusal", "src/api", r#""{}""#),
];

#[test]
fn names_in_string_literals() {
    let released = released("literals");
    let mut facts = Facts::default();
    for (kind, dir, pattern) in KINDS {
        let code = production_code(dir);
        let names = released.iter().filter_map(|fact| fact.strip_prefix(kind)?.strip_prefix(' '));
        for name in names.filter(|name| code.contains(&pattern.replace("{}", name))) {
            facts.add(format!("{kind} {name}"));
        }
    }
    KeeperPhase::VARIANTS.iter().for_each(|phase| facts.add(format!("keeper-phase {phase}")));
    facts.assert_compatible("literals");
}

/// The code below a directory without tests and comments. Placeholders of format strings are emptied, as they name Rust variables.
fn production_code(dir: &str) -> String {
    let mut code = String::new();
    let root = repository(dir);
    for file in files_below(&root) {
        let name = file.strip_prefix(&root).unwrap().to_str().unwrap();
        if !name.ends_with(".rs")
            || ["tests.rs", "testing.rs", "tests/"].iter().any(|test| name.contains(test))
        {
            continue;
        }
        let text = read(&file);
        let lines = text.lines().take_while(|line| !line.ends_with("mod tests {"));
        code.extend(
            lines
                .filter(|line| !line.trim_start().starts_with("//"))
                .flat_map(|line| [line.trim(), " "]),
        );
    }
    let emptied = code.split('{').map(|part| {
        let rest = part.trim_start_matches(|c: char| c.is_ascii_alphanumeric() || c == '_');
        if rest.starts_with('}') { rest } else { part }
    });
    emptied.collect::<Vec<_>>().join("{")
}
