//! Each component decides once whether its cluster is pivoted, adopted or standalone, as
//! `ARCHITECTURE.md` says. The other code reads the properties of the resulting `Mode`.

use std::collections::BTreeSet;
use std::path::Path;

use super::markdown::{self, ROOT};

/// The ways to ask for the mode.
const QUESTIONS: [&str; 13] = [
    ".kubeadm",
    ".self_hosted",
    "/spec/kubeadm",
    "/spec/selfHosted",
    "is_kubeadm",
    "is_self_hosted",
    "is_standalone",
    ".is_datastore(",
    "Layout::",
    "StepRules::",
    "::PIVOTED",
    "::ADOPTED",
    "::STANDALONE",
];

/// The other files that may ask, each with the reason.
const EXCEPTIONS: [(&str, &str); 15] = [
    ("src/lib/api/workers.rs", "selects the nodes before there is a mode"),
    ("src/lib/api/cluster/spec.rs", "defines the fields"),
    ("src/lib/api/member/spec.rs", "defines the fields"),
    ("src/pods/controller/cluster/observe/outline.rs", "copies the fields"),
    ("src/pods/controller/objects/member_ext.rs", "has the accessor for the kubeadm modules"),
    ("src/pods/agent/validate.rs", "runs before there is a mode"),
    ("src/pods/agent/member/order.rs", "protects the order on disk from a spec of another mode"),
    ("src/lib/node/order.rs", "tells the mode from a port"),
    ("src/lib/node/contract/paths.rs", "implements the layouts of the data directory"),
    ("src/lib/node/disk.rs", "implements the layouts of the data directory"),
    ("src/pods/keeper/start/table.rs", "has the layout as one of its facts"),
    ("src/commands/recover/collect.rs", "reads a disk in either layout"),
    ("src/commands/install/installed.rs", "mirrors the admission policy"),
    ("src/commands/plugin/status/notices.rs", "prints boot etcd's endpoint"),
    ("src/lib/pki/inspect.rs", "reads the certificates that kubeadm nodes report"),
];

/// Whether the file decides the mode, belongs to one mode, or is a test.
fn may_ask(path: &str) -> bool {
    let own = ["mode.rs", "tests", "tests.rs", "testing.rs", "released.rs", "examples", "pivot"];
    path.split('/').any(|part| own.contains(&part) || part.starts_with("kubeadm"))
}

fn asks(source: &str) -> bool {
    let code = source.split("mod tests {").next().unwrap();
    // Comments, messages and assignments name the fields without branching on them.
    let is_code = |line: &&str| !line.trim_start().starts_with("//");
    code.lines().filter(is_code).any(|line| {
        let line = line.replace(" spec.kubeadm.allowPause", "").replace(".kubeadm = ", "");
        QUESTIONS.iter().any(|question| {
            let is_whole = |rest: &str| !rest.starts_with(['_', 's']);
            line.split(question).skip(1).any(|rest| question.ends_with(':') || is_whole(rest))
        })
    })
}

#[test]
fn only_the_listed_files_branch_on_the_mode() {
    let asking: BTreeSet<String> = markdown::files(&Path::new(ROOT).join("src"))
        .iter()
        .filter(|file| file.extension().is_some_and(|extension| extension == "rs"))
        .map(|file| markdown::relative(file))
        .filter(|path| !may_ask(path) && asks(&super::read(path)))
        .collect();
    let allowed = BTreeSet::from(EXCEPTIONS.map(|(path, _)| path.to_owned()));
    let (new, gone) = (asking.difference(&allowed), allowed.difference(&asking));
    assert_eq!(Vec::from_iter(new), [""; 0], "add a property to the crate's Mode, and read that");
    assert_eq!(Vec::from_iter(gone), [""; 0], "these exceptions are no longer needed");
}
