//! The executables `kubectl-etcd` and `kubectl_complete-etcd`.

use std::path::PathBuf;
use std::process::ExitCode;

use clap::{Command, CommandFactory as _, Parser};
use etcd_operator_command::help::{self, Group};
use etcd_operator_command::output::print;

use crate::KubectlArgs;

const GROUPS: [Group; 4] = [
    ("Inspect", &["status", "members", "usage", "logs", "support-bundle"]),
    ("Undo an accident", &["history", "undelete", "revert", "at"]),
    ("Back up and restore", &["offsite", "backup", "backups", "restore"]),
    ("Maintain", &["move-leader", "defrag", "rotate-ca"]),
];

/// Inspect and operate etcd through the Kubernetes API.
#[derive(Parser)]
#[command(name = "kubectl etcd", bin_name = "kubectl etcd", version)]
struct Plugin {
    #[command(flatten)]
    args: KubectlArgs,
}

/// Whether the executable has one of the names under which kubectl runs it.
#[must_use]
pub fn is_called_by_kubectl() -> bool {
    is_called("kubectl-etcd") || is_called(COMPLETER)
}

/// Runs the plugin with this process's arguments.
pub fn run_program() -> ExitCode {
    if !is_called(COMPLETER) {
        return crate::main(help::parse::<Plugin>(with_help(Plugin::command())).args);
    }
    let words = std::env::args_os().skip(1).map(|word| word.to_string_lossy().into_owned());
    print(&candidates(Plugin::command(), &Vec::from_iter(words)));
    ExitCode::SUCCESS
}

/// Adds the groups and the examples to a command that has the plugin's arguments.
#[must_use]
pub fn with_help(command: Command) -> Command {
    help::complete(command, "kubectl etcd", &GROUPS, include_str!("examples.txt"))
}

/// kubectl runs an executable of this name with the words typed so far, to complete the last one.
const COMPLETER: &str = "kubectl_complete-etcd";

fn is_called(name: &str) -> bool {
    std::env::args_os().next().is_some_and(|program| PathBuf::from(program).ends_with(name))
}

/// The matching subcommands or flags, one per line. Without any, the shell completes file names.
fn candidates(mut root: Command, words: &[String]) -> String {
    root.build();
    let (prefix, typed) =
        words.split_last().map_or(("", words), |(last, typed)| (last.as_str(), typed));
    let command =
        typed.iter().fold(&root, |command, word| command.find_subcommand(word).unwrap_or(command));
    let names: Vec<String> = if prefix.starts_with('-') {
        command
            .get_arguments()
            .filter_map(|argument| Some(format!("--{}", argument.get_long()?)))
            .collect()
    } else {
        command.get_subcommands().map(|subcommand| subcommand.get_name().to_owned()).collect()
    };
    names.iter().filter(|name| name.starts_with(prefix)).flat_map(|name| [name, "\n"]).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn kubectl_gets_the_commands_and_flags_of_the_plugin() {
        let plugin = Plugin::command();
        for (words, expected) in [
            (&["back"][..], "backup\nbackups\n"),
            (&["-n", "ns", "restore", "--may"], "--may-lose-writes\n"),
            (&["status", "--clu"], "--cluster\n"),
            (&["support-bundle", ""], ""),
        ] {
            let words: Vec<String> = words.iter().map(ToString::to_string).collect();
            assert_eq!(candidates(plugin.clone(), &words), expected, "{words:?}");
        }
    }
}
