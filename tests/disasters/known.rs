//! Sequences in which release 0.4.0 or 0.5.0 returns wrong data, or loses writes without consent.

use crate::run::Case;
use crate::sequence::BackupDamage::MissingSnapshot;
use crate::sequence::Encryption::{Encrypted, Plain};
use crate::sequence::Event::{
    BackupDamage, MemberDamage, MemberLags, NoSpace, PowerCut, PowerCutLosingCommits, PurgedLogs,
    RecorderLeaves, RecorderRestarts, Restore, Rival, StartsEmpty, Writes,
};
use crate::sequence::MemberDamage::{ErasedPage, FlippedLog, MissingDatabase, TruncatedDatabase};
use crate::sequence::Restore::{ByHand, Ours};
use crate::sequence::Rival::{CloneWithBump, Rehearsal};
use crate::sequence::Storage::{Bucket, Nodes};
use crate::sequence::{Recovery, Sequence};

pub fn cases() -> Vec<Case> {
    let one = || Sequence {
        seed: 1,
        members: 1,
        encryption: Plain,
        storage: Nodes,
        events: vec![],
        ending: None,
    };
    let three = || Sequence { members: 3, ..one() };
    let sequences = [
        (
            "a-recorder-returns-to-another-history",
            Sequence {
                encryption: Encrypted,
                events: vec![RecorderLeaves, Restore(ByHand), Writes, Writes, RecorderRestarts],
                ..one()
            },
        ),
        (
            "the-backup-is-from-before-a-restore",
            Sequence {
                events: vec![Writes, RecorderLeaves, Restore(ByHand), PowerCutLosingCommits],
                ..one()
            },
        ),
        (
            "the-only-snapshot-since-a-restore-is-missing",
            Sequence { events: vec![Restore(Ours), BackupDamage(MissingSnapshot)], ..one() },
        ),
        (
            "one-of-equal-logs-has-a-damaged-database",
            Sequence {
                events: vec![PowerCut, MemberDamage(0, ErasedPage)],
                ending: Some(Recovery::FromSurvivor),
                ..three()
            },
        ),
        (
            "a-damaged-member-lags",
            Sequence {
                events: vec![MemberLags, MemberDamage(0, ErasedPage)],
                ending: Some(Recovery::Bare),
                ..three()
            },
        ),
        (
            "a-nested-put-was-rejected",
            Sequence { events: vec![NoSpace, MemberDamage(0, MissingDatabase)], ..one() },
        ),
        (
            "a-rehearsal-writes-to-the-bucket",
            Sequence { storage: Bucket, events: vec![RecorderLeaves, Rival(Rehearsal)], ..one() },
        ),
        ("a-clone-is-ahead", Sequence { events: vec![Rival(CloneWithBump)], ..one() }),
        (
            "a-clone-with-a-bump-seems-to-be-ahead-of-the-member",
            Sequence {
                seed: 232,
                events: vec![Rival(CloneWithBump), MemberDamage(0, FlippedLog)],
                ..one()
            },
        ),
        ("a-lagging-member-has-a-flipped-log-and-a-truncated-database", Sequence::draw(258)),
        (
            "only-a-restored-log-and-an-older-backup-are-left",
            Sequence {
                events: vec![
                    Writes,
                    RecorderLeaves,
                    Restore(ByHand),
                    MemberDamage(0, MissingDatabase),
                ],
                ..one()
            },
        ),
        ("etcd-starts-empty", Sequence { events: vec![StartsEmpty], ..one() }),
        (
            "a-purged-log-and-a-truncated-database",
            Sequence {
                events: vec![RecorderLeaves, PurgedLogs, MemberDamage(0, TruncatedDatabase)],
                ..one()
            },
        ),
    ];
    let case = |(name, sequence): (&str, Sequence)| Case {
        name: name.into(),
        rerun: "make test-long FILTER=known_disasters".into(),
        sequence,
    };
    sequences.map(case).into()
}
