//! The folders of a crate are layers, as `ARCHITECTURE.md` says. Cargo enforces that only for
//! crates.

use std::collections::BTreeSet;
use std::path::Path;

use super::markdown::{self, ROOT};

/// The pairs of top-level folders of a crate in which the first names the second in a `crate::`
/// path. Unit tests are left out.
fn imports(root: &Path) -> BTreeSet<(String, String)> {
    let mut found = BTreeSet::new();
    for file in markdown::files(root) {
        let path = file.strip_prefix(root).unwrap().to_str().unwrap();
        let Some(module) = path.strip_suffix(".rs") else { continue };
        if module.split('/').any(|part| part == "tests") {
            continue;
        }
        let from = module.split('/').next().unwrap();
        let text = std::fs::read_to_string(&file).unwrap();
        let code = text.split("mod tests {").next().unwrap();
        for line in code.lines().filter(|line| !line.trim_start().starts_with("//")) {
            for rest in line.split("crate::").skip(1) {
                let to = rest.split(|c: char| !c.is_alphanumeric() && c != '_').next().unwrap();
                let is_folder = |name: &str| root.join(name).join("mod.rs").exists();
                if from != to && is_folder(from) && is_folder(to) {
                    found.insert((from.to_owned(), to.to_owned()));
                }
            }
        }
    }
    found
}

#[test]
fn the_folders_of_a_crate_have_no_import_cycle() {
    let mut checked = 0;
    for entry in std::fs::read_dir(Path::new(ROOT).join("src")).unwrap() {
        let root = entry.unwrap().path();
        if !root.is_dir() {
            continue;
        }
        let mut left = imports(&root);
        checked += left.len();
        // An import of a folder that imports nothing is not part of a cycle.
        while let Some(leaf) =
            left.iter().find(|(_, to)| left.iter().all(|(from, _)| from != to)).cloned()
        {
            left.remove(&leaf);
        }
        assert!(left.is_empty(), "{} has a cycle among {left:?}", markdown::relative(&root));
    }
    assert!(checked > 0, "found no imports");
}
