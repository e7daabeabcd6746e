//! Links between documents, and from the code to documents, must resolve.

use std::collections::BTreeSet;
use std::path::Path;

use super::markdown::{self, Page, ROOT};

/// Checks `path`, `path#anchor` or `#anchor` as written in the file `from`, relative to `base`.
fn resolve(from: &Path, base: &Path, target: &str) -> Result<(), &'static str> {
    let (file, anchor) = target.split_once('#').unwrap_or((target, ""));
    let path = if file.is_empty() { from.to_owned() } else { base.join(file) };
    if !path.exists() {
        return Err("no such file");
    }
    if !anchor.is_empty() && !Page::read(&path).anchors.contains(anchor) {
        return Err("no such heading");
    }
    Ok(())
}

#[test]
fn relative_links_resolve() {
    let (mut checked, mut broken) = (0, Vec::new());
    for page in markdown::pages() {
        for (place, target) in page.links.iter().filter(|(_, target)| !target.contains("://")) {
            checked += 1;
            if let Err(why) = resolve(&page.path, page.path.parent().unwrap(), target) {
                broken.push(format!("{place}: {target}: {why}"));
            }
        }
    }
    assert!(checked > 0, "found no links");
    assert!(broken.is_empty(), "broken links:\n{}", broken.join("\n"));
}

#[test]
fn documents_named_in_code_and_manifests_exist() {
    let is_path = |c: char| c.is_ascii_alphanumeric() || "/.#-_".contains(c);
    let (mut checked, mut broken) = (0, BTreeSet::new());
    for file in ["src", "deploy", "crds"]
        .iter()
        .flat_map(|directory| markdown::files(&Path::new(ROOT).join(directory)))
    {
        let text = String::from_utf8_lossy(&std::fs::read(&file).unwrap()).into_owned();
        let words = text.split(|c| !is_path(c)).map(|word| word.trim_end_matches('.'));
        for target in words.filter(|word| word.starts_with("docs/") && word.contains(".md")) {
            checked += 1;
            if let Err(why) = resolve(&file, Path::new(ROOT), target) {
                broken.insert(format!("{}: {target}: {why}\n", markdown::relative(&file)));
            }
        }
    }
    assert!(checked > 0, "found no references to documents");
    assert!(broken.is_empty(), "broken references:\n{}", String::from_iter(broken));
}

#[test]
fn every_page_is_linked_from_another() {
    let pages = markdown::pages();
    let mut linked = BTreeSet::new();
    for page in &pages {
        let files = page.links.iter().map(|(_, target)| target.split('#').next().unwrap());
        let paths =
            files.filter_map(|file| page.path.parent().unwrap().join(file).canonicalize().ok());
        linked.extend(paths.map(|path| if path.is_dir() { path.join("README.md") } else { path }));
    }
    let manual = pages.iter().filter(|page| markdown::relative(&page.path).starts_with("docs/"));
    let orphans: Vec<_> = manual
        .map(|page| &page.path)
        .filter(|path| !linked.contains(&path.canonicalize().unwrap()))
        .collect();
    assert!(orphans.is_empty(), "no link leads to {orphans:?}");
}
