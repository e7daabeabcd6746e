//! Two beds with the same names and addresses: removing one does not affect the other, and `down`
//! on the machine removes the rest.

use std::io::{BufRead as _, BufReader, Write as _};
use std::process::{Command, Stdio};

use etcd_operator_bed::{Layout, down, lane};

fn in_lane(number: &str, script: &str) -> Command {
    let bed = etcd_operator_bed::binaries::built("bed").unwrap();
    let mut command = Command::new(&bed);
    command
        .args(["lane", number, "--", "bash", "-ec", script])
        .env("BED", bed)
        .env("BED_NODES", "1");
    command
}

#[test]
#[ignore = "needs a test bed; soak; no lane"]
fn lanes_are_isolated() {
    let layout = Layout::find(None).unwrap();
    down(&layout).unwrap();
    let refused = in_lane("1", "true").output().unwrap();
    assert!(String::from_utf8_lossy(&refused.stderr).contains("bed prepare-lanes"), "{refused:?}");

    lane::prepare(&layout).unwrap();
    let mut first = in_lane("1", r#""$BED" up; echo up; read; "$BED" status; read"#);
    let mut first = first.stdin(Stdio::piped()).stdout(Stdio::piped()).spawn().unwrap();
    let mut input = first.stdin.take().unwrap();
    let mut lines = BufReader::new(first.stdout.take().unwrap()).lines().map(Result::unwrap);
    assert_eq!(lines.next().unwrap(), "up");
    let second =
        in_lane("2", r#""$BED" up; "$BED" power-cut --all; "$BED" down; exit 7"#).status().unwrap();
    writeln!(input).unwrap();
    let status = lines.next().unwrap();
    down(&layout).unwrap();

    assert_eq!(second.code(), Some(7));
    assert!(status.contains(" ready "), "{status}");
    assert_eq!(first.wait().unwrap().code(), None, "the first lane is killed");
    assert!(!layout.path("lanes").exists());
}
