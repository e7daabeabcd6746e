//! Names the verified backups that were passed over because nothing shows their history.
//!
//! Unless they are a mere fragment, the member's files outrank a backup that they do not overlap,
//! because a restore may have abandoned that backup. The administrator may know that there was none,
//! and so gets the command that uses it.

use etcd_operator_backup::Address;
use etcd_operator_command::output::quote;
use etcd_operator_plan::sources::{Condition, History, Others};

use super::{Evaluated, Sources};

impl Sources {
    /// One paragraph for each such backup that may have keys which the best source lacks. It ends with
    /// `etcd-operator SUBCOMMAND BACKUP ARGS`.
    pub fn describe_unused_backups(&self, subcommand: &str, args: &[String]) -> Vec<String> {
        let Some((best, _)) = self.choose(Others::MayHaveMore) else { return Vec::new() };
        let unused = self.all.iter().filter(|backup| is_alternative(backup, best));
        unused.filter_map(|backup| describe(backup, subcommand, args)).collect()
    }
}

fn is_alternative(backup: &Evaluated, best: &Evaluated) -> bool {
    let has_doubts = best.salvaged.as_ref().is_some_and(|report| !report.complete);
    !std::ptr::eq(backup, best)
        && backup.source.history == History::Unproven
        && backup.source.condition == Condition::Verified
        && (has_doubts || backup.source.revision > best.source.revision)
}

/// `quote` would put quotes around every `--name=value`, because of the `=`.
fn quote_argument(argument: &str) -> String {
    match argument.split_once('=') {
        Some((flag, value)) => format!("{}={}", quote(flag), quote(value)),
        None => quote(argument),
    }
}

fn describe(backup: &Evaluated, subcommand: &str, args: &[String]) -> Option<String> {
    let mut words = vec![match backup.backup.as_ref()? {
        // Its signature is never printed.
        Address::Signed(_) => "PRESIGNED_URL".to_owned(),
        address @ (Address::Path(_) | Address::Bucket(_)) => quote(&address.to_string()),
    }];
    words.extend(args.iter().map(String::as_str).map(quote_argument));
    words.extend(backup.selection.iter().cloned());
    Some(format!(
        "Not used: {}, which is verified up to revision {}. It overlaps the member's files too little \
         to show that no restore has abandoned it. If you know that none has, you can use it \
         instead, without any later write:\n  etcd-operator {subcommand} {}",
        backup.name,
        backup.describe_end(),
        words.join(" ")
    ))
}
