//! The documents' command lines are accepted by the real argument parser.

use clap::CommandFactory as _;
use clap::error::ErrorKind;
use etcd_operator::cli::Cli;

use super::markdown::{self, Block};

/// The logical lines of a shell block. In a `console` block only those after a prompt are commands.
fn lines(block: &Block) -> Vec<String> {
    let text = block.text.replace("\\\n", " ");
    match block.language.as_str() {
        "sh" | "bash" | "shell" => text.lines().map(str::to_owned).collect(),
        "console" => {
            text.lines().filter_map(|line| line.strip_prefix("$ ")).map(str::to_owned).collect()
        }
        _ => Vec::new(),
    }
}

/// The arguments of each call of this project's binary in a line, under any of its names.
fn calls(line: &str) -> Vec<Vec<String>> {
    // A line that opens a quotation is not a whole command.
    let words = shlex::split(line).unwrap_or_default();
    let is_operator = |word: &String| {
        ["|", "||", "&&", ";", "&", "<"].contains(&word.as_str()) || word.starts_with('>')
    };
    let arguments = |command: &[String]| {
        let words: Vec<&str> = command
            .iter()
            .map(String::as_str)
            .skip_while(|word| *word == "sudo" || word.contains('='))
            .collect();
        let (program, rest) = words.split_first()?;
        let arguments = match (program.rsplit('/').next()?, rest) {
            ("etcd-operator" | "keeper", rest) => rest.to_vec(),
            ("kubectl", ["etcd", rest @ ..]) | ("kubectl-etcd", rest) => [&["ctl"], rest].concat(),
            _ => return None,
        };
        Some(arguments.into_iter().map(str::to_owned).collect())
    };
    words.split(is_operator).filter_map(arguments).collect()
}

#[test]
fn command_lines_parse() {
    let (mut checked, mut rejected) = (0, Vec::new());
    for block in markdown::blocks() {
        for arguments in lines(&block).iter().flat_map(|line| calls(line)) {
            checked += 1;
            match Cli::command().no_binary_name(true).try_get_matches_from(&arguments) {
                // The file of `--identity` is read at once.
                Err(error) if error.to_string().contains("No such file") => {}
                Err(error)
                    if !matches!(
                        error.kind(),
                        ErrorKind::DisplayHelp | ErrorKind::DisplayVersion
                    ) =>
                {
                    rejected.push(format!("{}: {}\n{error}", block.place, arguments.join(" ")));
                }
                _ => {}
            }
        }
    }
    assert!(checked > 0, "found no command lines");
    assert!(rejected.is_empty(), "{}", rejected.join("\n"));
}
