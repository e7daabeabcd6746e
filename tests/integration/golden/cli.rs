//! Commands, flags and settings of `etcd-operator` and `kubectl etcd`. Help texts are free to change.

use clap::{Arg, ArgAction, Command, CommandFactory as _};
use etcd_operator::cli::Cli;

use super::facts::{Facts, released};

#[test]
fn commands_flags_and_settings() {
    let mut facts = facts_of(Cli::command());
    // clap does not expose the ranges of its value parsers, so their edges are tried.
    for accepted in [
        "controller --holder=a --learner-patience=60 --replace-after=60 --metrics-address=off",
        "controller --holder=a --metrics-address=[::]:9000",
        "agent --node-name=a --backup-reserve=1",
        "agent --node-name=a --backup-reserve=90",
        "ctl restore nightly",
        "ctl restore --node=a --path=/b",
        "recover from-snapshot https://example.com/a.db.zst",
    ] {
        if Cli::command()
            .try_get_matches_from(format!("etcd-operator {accepted}").split(' '))
            .is_ok()
        {
            facts.add(format!("accepts {accepted}"));
        }
    }
    facts.assert_compatible("cli");
}

#[test]
fn the_plugin_has_the_commands_of_ctl() {
    let dir = tempfile::tempdir().unwrap();
    let plugin = dir.path().join("kubectl-etcd");
    std::os::unix::fs::symlink(crate::operator_path(), &plugin).unwrap();
    let facts = released("cli");
    let below_ctl = facts.iter().filter_map(|fact| fact.strip_prefix("etcd-operator ctl "));
    let verbs: Vec<_> = below_ctl
        .filter(|rest| !rest.contains(' ') && rest.starts_with(char::is_alphabetic))
        .collect();
    assert!(verbs.contains(&"status"), "{verbs:?}");
    for verb in verbs {
        let output = std::process::Command::new(&plugin).args([verb, "--help"]).output().unwrap();
        assert!(output.status.success(), "kubectl etcd {verb}: {output:?}");
    }
}

fn facts_of(mut command: Command) -> Facts {
    command.build();
    let mut facts = Facts::default();
    add_command(&mut facts, command.get_name(), &command);
    facts
}

/// An alias counts as a name, so a command or flag may be renamed if its old name stays as an
/// alias.
fn add_command(facts: &mut Facts, path: &str, command: &Command) {
    facts.add(path);
    for arg in command.get_arguments().filter(|arg| arg.get_id() != "help") {
        let longs = arg
            .get_long()
            .into_iter()
            .chain(arg.get_all_aliases().unwrap_or_default())
            .map(|long| format!("--{long}"));
        let names: Vec<_> =
            longs.chain(arg.get_index().map(|index| format!("<{index}>"))).collect();
        names.iter().for_each(|name| add_argument(facts, &format!("{path} {name}"), arg));
        // An alias is not a further requirement.
        if let Some(name) = names.first().filter(|_| arg.is_required_set()) {
            facts.constrain(path, &format!("requires {name}"));
        }
    }
    for subcommand in command.get_subcommands().filter(|subcommand| subcommand.get_name() != "help")
    {
        for name in [subcommand.get_name()].into_iter().chain(subcommand.get_all_aliases()) {
            add_command(facts, &format!("{path} {name}"), subcommand);
        }
    }
}

fn add_argument(facts: &mut Facts, path: &str, arg: &Arg) {
    facts.add(path);
    let mut add = |property: String| facts.add(format!("{path} {property}"));
    add(if arg.get_action().takes_values() { "takes a value" } else { "is a switch" }.into());
    if matches!(arg.get_action(), ArgAction::Append) {
        add("repeats".into());
    }
    if arg.is_last_set() {
        add("follows --".into());
    }
    arg.get_short()
        .into_iter()
        .chain(arg.get_all_short_aliases().unwrap_or_default())
        .for_each(|short| add(format!("short -{short}")));
    arg.get_env().iter().for_each(|name| add(format!("env {}", name.display())));
    arg.get_value_delimiter().iter().for_each(|delimiter| add(format!("delimiter {delimiter}")));
    if arg.get_action().takes_values() {
        arg.get_default_values()
            .iter()
            .for_each(|value| add(format!("default \"{}\"", value.display())));
        for value in arg.get_possible_values() {
            value.get_name_and_aliases().for_each(|name| add(format!("= {name}")));
        }
    }
}
