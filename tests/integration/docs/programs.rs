//! What an administrator is told to run on a node needs only the programs that every node has.

use std::collections::BTreeSet;

use super::markdown::{self, Page};
use super::read;
use crate::golden::sources::production_code;

/// Beside the runbooks, these pages are followed on a node.
const NODE_PAGES: [&str; 5] =
    ["damaged-data.md", "kubeadm.md", "kubeadm-pivot.md", "relay.md", "release.md"];
/// Words of the shell that another command follows.
const KEYWORDS: [&str; 6] = ["do", "else", "if", "then", "until", "while"];
const BUILT_IN: [&str; 8] = ["cd", "done", "echo", "export", "fi", "for", "printf", "set"];
/// Programs that a node may lack. Outside of a code block, nothing else tells a command from other text.
const OFTEN_MISSING: [&str; 7] = ["crictl", "curl", "jq", "openssl", "pgrep", "pkill", "yq"];

/// The programs that a script calls by name.
fn programs_of(script: &str) -> Vec<String> {
    let mut programs = Vec::new();
    for line in script.replace("\\\n", " ").lines() {
        let unquoted = String::from_iter(line.split('\'').step_by(2));
        let code = unquoted.split(" #").next().unwrap();
        for command in code.split(['|', ';', '&', '(']) {
            let first = command.split_whitespace().find(|word| !KEYWORDS.contains(word));
            programs.extend(first.map(|word| word.split(')').next().unwrap().to_owned()));
        }
    }
    programs.retain(|word| {
        word.starts_with(|first: char| first.is_ascii_lowercase())
            && !word.contains(['=', '/'])
            && !BUILT_IN.contains(&word.as_str())
    });
    programs
}

fn is_followed_on_a_node(page: &Page) -> bool {
    let path = markdown::relative(&page.path);
    path.strip_prefix("docs/")
        .is_some_and(|name| name.starts_with("runbooks/") || NODE_PAGES.contains(&name))
}

#[test]
fn a_page_says_when_it_needs_a_program_that_a_node_may_lack() {
    let list = read("tests/bed/src/programs.txt");
    let lines = list.lines().filter(|line| !line.starts_with('#'));
    let on_every_node = BTreeSet::from_iter(lines.flat_map(str::split_whitespace));
    let (mut checked, mut unannounced) = (0, BTreeSet::new());
    for page in markdown::pages().into_iter().filter(is_followed_on_a_node) {
        let path = markdown::relative(&page.path);
        let text = read(&path);
        let scripts = page.blocks.iter().filter(|block| block.language == "sh");
        let in_blocks = scripts.flat_map(|block| programs_of(&block.text));
        let in_text = OFTEN_MISSING.into_iter().filter(|name| text.contains(&format!("`{name} ")));
        for program in in_blocks.chain(in_text.map(str::to_owned)) {
            checked += 1;
            let announcement = format!("needs `{program}`");
            if !on_every_node.contains(program.as_str()) && !text.contains(&announcement) {
                unannounced.insert(format!("{path} does not say that it {announcement}"));
            }
        }
    }
    assert!(checked > 0, "found no commands");
    assert!(unannounced.is_empty(), "{unannounced:#?}");
}

#[test]
fn no_message_asks_for_a_program_that_a_node_may_lack() {
    let code = production_code("src/commands") + &production_code("src/lib/plan");
    for program in ["crictl", "jq", "pgrep", "pkill"] {
        assert!(!code.contains(&format!("{program} ")), "a message names {program}");
    }
}
