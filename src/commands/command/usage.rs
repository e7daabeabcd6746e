//! Prints what fills a database, for `snapshot usage` and `kubectl etcd usage`.

use etcd_operator_etcd::usage::{Key, Share, Usage};
use etcd_operator_types::Bytes;

use crate::output::{Format, Output, Theme, print, say, table};

/// The rows of each table. JSON has more.
const ROWS: usize = 8;
const BAR_WIDTH: u64 = 24;

/// Prints the usage on stdout, as tables or as JSON.
pub fn show(usage: &Usage, format: Format) {
    match format.output {
        Output::Json => say!("{:#}", serde_json::json!(usage)),
        Output::Table => print(&screen(usage, Theme::from_environment())),
    }
}

fn screen(usage: &Usage, theme: Theme) -> String {
    let bar = |part: u64, whole: u64| {
        let width = (u128::from(part) * u128::from(BAR_WIDTH)).checked_div(whole.into());
        let block = if theme.unicode { "█" } else { "#" };
        block.repeat(width.and_then(|width| width.try_into().ok()).unwrap_or(0))
    };
    let Usage { size_bytes: size, total, revision, compact_revision, .. } = *usage;
    let parts = [
        ("Live data", total.live_bytes, ""),
        ("Old revisions", total.old_bytes, "freed by a compaction"),
        ("Unused pages", usage.unused_bytes, "freed by a defragmentation"),
        ("Overhead", usage.overhead_bytes, "indexes and partly filled pages"),
    ];
    let parts = parts.map(|(name, bytes, note)| {
        [name.to_owned(), Bytes(bytes).to_string(), bar(bytes, size), note.to_owned()]
    });
    let shares = |heading: &str, shares: Vec<(&str, Share)>| {
        let row = |(name, share): &(&str, Share)| {
            let live = Bytes(share.live_bytes);
            let old = Bytes(share.old_bytes);
            let cells =
                [name.to_string(), share.keys.to_string(), live.to_string(), old.to_string()];
            [&cells[..], &[bar(share.bytes(), total.bytes())]].concat()
        };
        let named = shares.iter().filter(|(name, _)| !name.is_empty());
        section(&[heading, "KEYS", "LIVE", "OLD", ""], named.map(row).collect())
    };
    let mut written = usage.by(|group| &group.resource);
    written.retain(|(_, share)| share.writes > 0);
    written.sort_by_key(|(_, share)| std::cmp::Reverse(share.writes));
    let written = written.iter().map(|(name, share)| {
        vec![name.to_string(), share.writes.to_string(), bar(share.writes, total.writes)]
    });
    let keys = |heading: &str, keys: &[Key]| {
        let row = |entry: &Key| {
            vec![entry.key.clone(), Bytes(entry.bytes).to_string(), entry.writes.to_string()]
        };
        section(&[heading, "SIZE", "WRITES"], keys.iter().map(row).collect())
    };
    [
        format!(
            "{} with {}{} keys at revision {revision}; {} writes since the compaction at \
             {compact_revision}\n\n",
            Bytes(size),
            if usage.is_estimate { "at most " } else { "" },
            total.keys,
            total.writes
        ),
        table(&parts),
        shares("RESOURCE", usage.by(|group| &group.resource)),
        shares("NAMESPACE", usage.by(|group| &group.namespace)),
        keys("LARGEST OBJECTS", &usage.largest),
        section(&["MOST WRITTEN RESOURCES", "WRITES", ""], written.collect()),
        keys("MOST WRITTEN KEYS", &usage.most_written),
    ]
    .concat()
}

/// A table of the first rows after an empty line, or nothing if there are none.
fn section(heading: &[&str], mut rows: Vec<Vec<String>>) -> String {
    if rows.is_empty() {
        return String::new();
    }
    rows.truncate(ROWS);
    rows.insert(0, heading.iter().map(ToString::to_string).collect());
    format!("\n{}", table(&rows))
}
