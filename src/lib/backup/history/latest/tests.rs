use jiff::tz::TimeZone;

use super::*;
use crate::descent::Descent;
use crate::history::catalog::{Catalog, Unusable};
use crate::history::moment::Moment;
use crate::history::placement::{Number, Writer};
use crate::history::tag::tag_of;
use crate::history::timeline::tests::segment;
use crate::manifest::Name;
use crate::manifest::tests::manifest;
use crate::store::Backup;

/// What a restore with a bump adds to the revision in these tests.
const BUMP: i64 = 1000;
/// The revision of the snapshot from which each restored etcd has started.
const RESTORED_REVISION: i64 = 20;

/// A snapshot that release 0.6.0 has stored as `ID-LINEAGE.NUMBER`, with a time in minutes.
fn snapshot(history: &str, revision: i64, minute: i64) -> Manifest {
    let [cluster_id, lineage, number] = Vec::from_iter(history.split(['-', '.']))[..] else {
        panic!("{history} is no name of a history");
    };
    Manifest {
        cluster_id: cluster_id.into(),
        lineage: lineage.parse().unwrap(),
        history: number.parse().unwrap(),
        revision,
        taken: jiff::Timestamp::from_second(minute * 60).unwrap(),
        operator_version: "0.6.0".into(),
        ..manifest()
    }
}

impl Manifest {
    /// Of an etcd whose Raft log has begun at [`RESTORED_REVISION`].
    fn marked(self) -> Self {
        Self { restored: true, ..self }
    }

    /// Of an etcd with the operator's record that it replaces these cluster IDs. The run's ID holds them.
    fn recovered_from(self, cluster_ids: &str) -> Self {
        Self { id: cluster_ids.into(), ..self.marked() }
    }

    fn superseding(self, other: &str) -> Self {
        Self { supersedes: vec![other.into()], ..self }
    }

    /// Taken by `snapshot save`.
    fn manual(self) -> Self {
        Self { cluster: String::new(), cluster_uid: String::new(), lineage: 0, ..self }
    }

    /// Taken by the EtcdBackup with this UID, of an external etcd.
    fn external(self, uid: &str) -> Self {
        Self { cluster: String::new(), cluster_uid: uid.into(), ..self }
    }

    /// Of the Kubernetes cluster in which kube-system and the EtcdCluster have this UID.
    fn installed_as(self, uid: &str) -> Self {
        let descent = Descent { kubernetes_uid: Some(uid.into()), ..Descent::default() };
        Self { cluster_uid: uid.into(), descent: Some(descent), ..self }
    }
}

fn catalog(manifests: &[Manifest]) -> Catalog {
    let backup = |manifest: &Manifest| Backup {
        name: Name { taken: manifest.taken, id: "run".into(), is_encrypted: false },
        manifest: manifest.clone(),
    };
    Catalog::of_backups(manifests.iter().map(backup).collect())
}

/// Adds snapshots to a store as today's writers do. Those choose the numbers and the descents.
fn write(store: &[Manifest], snapshots: &[Manifest]) -> Vec<Manifest> {
    let mut store = store.to_vec();
    for snapshot in snapshots {
        store.push(place(&catalog(&store), snapshot, &[]));
    }
    store
}

/// What the writer of a snapshot knows. See [`Writer::contradicted`].
fn writer<'a>(snapshot: &'a Manifest, contradicted: &'a [String]) -> Writer<'a> {
    let revision = snapshot.revision;
    let entries = if snapshot.restored { revision % BUMP - RESTORED_REVISION } else { revision };
    Writer {
        cluster: snapshot.cluster_lineage(),
        is_managed: !snapshot.cluster.is_empty(),
        kubernetes: snapshot.descent.clone().and_then(|descent| descent.kubernetes_uid),
        revision,
        raft_index: entries.try_into().unwrap(),
        raft_term: 2,
        replaced_cluster_ids: snapshot.id.split(',').map(String::from).collect(),
        supersedes: &snapshot.supersedes,
        contradicted: contradicted.into(),
    }
}

/// The manifest that a writer stores for a snapshot.
fn place(catalog: &Catalog, snapshot: &Manifest, contradicted: &[String]) -> Manifest {
    let writer = writer(snapshot, contradicted);
    let of_same_id = catalog.manifests().filter(|other| other.cluster_id == snapshot.cluster_id);
    let unused = of_same_id.map(|other| other.history + 1).max().unwrap_or(0);
    let now = Mark::of(snapshot).time;
    let (history, descent) = writer.place(&catalog.histories(), Number::Free { unused }, now);
    let descent = Descent { raft_index: Some(writer.raft_index), ..descent };
    Manifest { history, descent: Some(descent), ..snapshot.clone() }
}

/// The last revision of each candidate, in ascending order.
fn candidates(catalog: &Catalog) -> Vec<i64> {
    let histories = catalog.histories();
    let candidates = histories.iter().filter(|history| history.is_candidate);
    let mut revisions = Vec::from_iter(candidates.map(|history| history.last.revision));
    revisions.sort_unstable();
    let latest = catalog.window_of(Moment::Latest, &TimeZone::UTC).ok().map(|window| window.last);
    assert_eq!(latest, revisions.first().copied().filter(|_| revisions.len() == 1));
    revisions
}

/// A case, the snapshots in the order in which they are stored, and the candidates.
type Row = (&'static str, Vec<Manifest>, &'static [i64]);

/// Production, and a rehearsal between two of its backups.
fn rehearsed() -> Vec<Manifest> {
    vec![snapshot("a-1.0", 50, 1), snapshot("b-2.0", 1050, 2).marked(), snapshot("a-1.0", 60, 3)]
}

/// Two etcds without Kubernetes, which a job saves into one store.
fn neighbours() -> Vec<Manifest> {
    vec![snapshot("a-1.0", 50, 1).manual(), snapshot("b-1.0", 40, 2).manual()]
}

fn after(first: Vec<Manifest>, then: impl IntoIterator<Item = Manifest>) -> Vec<Manifest> {
    first.into_iter().chain(then).collect()
}

/// These have the same answer whichever release has written them.
fn common_rows() -> Vec<Row> {
    let first = || snapshot("a-1.0", 50, 1);
    let settled = || after(rehearsed(), [snapshot("a-1.0", 70, 4).superseding("b-2.0")]);
    vec![
        ("the operator's restore", rehearsed()[..2].to_vec(), &[1050]),
        ("a history that lives on", rehearsed(), &[60, 1050]),
        ("a restore ends the doubt", after(rehearsed(), [snapshot("c-3.0", 2050, 4)]), &[2050]),
        ("so does `supersedes`", settled(), &[70]),
        (
            "a superseded history is written again",
            after(settled(), [snapshot("b-2.0", 1080, 5).marked()]),
            &[70, 1080],
        ),
        (
            "an empty etcd that overtakes",
            vec![first(), snapshot("a-1.1", 1, 2), snapshot("a-1.1", 90, 3)],
            &[50, 90],
        ),
        (
            "a restore by hand with a new token",
            vec![first(), snapshot("b-1.0", 30, 2).marked()],
            &[30, 50],
        ),
        (
            "one answer is enough, also when etcd has passed the old history",
            vec![
                first(),
                snapshot("a-1.1", 30, 2).marked(),
                snapshot("a-1.1", 35, 3).marked().superseding("a-1.0"),
                snapshot("a-1.1", 90, 4),
            ],
            &[90],
        ),
        ("another cluster ID", vec![first(), snapshot("b-1.0", 90, 2)], &[50, 90]),
        (
            "installed again at the same address",
            vec![first(), Manifest { cluster_uid: "new".into(), ..snapshot("a-1.0", 20, 2) }],
            &[20, 50],
        ),
        (
            "a job beside an EtcdBackup",
            vec![first(), snapshot("a-1.0", 60, 2).manual(), snapshot("a-1.0", 70, 3)],
            &[70],
        ),
        (
            "that job's snapshot is replaced too",
            vec![first(), snapshot("a-1.0", 60, 2).manual(), snapshot("b-2.0", 1050, 3)],
            &[1050],
        ),
        (
            "an EtcdBackup is created again",
            vec![first().external("old"), snapshot("a-1.0", 60, 2).external("new")],
            &[60],
        ),
    ]
}

#[test]
fn the_manifests_of_earlier_releases_give_the_candidates() {
    let first = || snapshot("a-1.0", 50, 1);
    let rows: Vec<Row> = vec![
        ("a next number without a fall", vec![first(), snapshot("a-1.1", 50, 2)], &[50]),
        (
            "that settles no earlier fall",
            vec![first(), snapshot("a-1.1", 1, 2), snapshot("a-1.2", 60, 3)],
            &[50, 60],
        ),
        ("the mark of a restore", vec![first(), snapshot("a-1.1", 30, 2).marked()], &[30]),
        (
            "that mark replaces no other etcd",
            after(neighbours(), [snapshot("b-1.1", 25, 3).manual().marked()]),
            &[25, 50],
        ),
        (
            "a restore, a release and another adoption",
            vec![
                first(),
                snapshot("b-2.0", 1050, 2).marked(),
                Manifest { cluster_uid: "new".into(), ..snapshot("b-1.0", 1060, 3).marked() },
            ],
            &[1060],
        ),
        (
            "two writers start within seconds",
            vec![
                snapshot("a-1.0", 51, 1).manual(),
                Manifest { taken: jiff::Timestamp::from_second(63).unwrap(), ..first() },
            ],
            &[51],
        ),
        (
            "two histories name each other",
            after(
                rehearsed(),
                [
                    snapshot("a-1.0", 70, 4).superseding("b-2.0"),
                    snapshot("b-2.0", 1060, 5).superseding("a-1.0"),
                ],
            ),
            &[70, 1060],
        ),
    ];
    for (case, store, expected) in common_rows().into_iter().chain(rows) {
        assert_eq!(candidates(&catalog(&store)), expected, "{case}");
    }
}

#[test]
fn what_the_writers_write_down_gives_the_candidates() {
    let first = || snapshot("a-1.0", 50, 10);
    let reinstalled =
        || vec![first().installed_as("lost"), snapshot("a-1.0", 90, 11).installed_as("blank")];
    let restored = |uid| snapshot("b-2.0", 1050, 12).installed_as(uid).recovered_from("a");
    let saved = |history, revision, minute| snapshot(history, revision, minute).manual();
    let rows: Vec<Row> = vec![
        ("a restore by hand", vec![first(), snapshot("a-1.0", 30, 11).marked()], &[30, 50]),
        ("one with a bump", vec![first(), snapshot("a-1.0", 1030, 11).marked()], &[50, 1030]),
        ("a blank cluster has passed the lost one", reinstalled(), &[50, 90]),
        ("the blank cluster is restored", after(reinstalled(), [restored("blank")]), &[50, 1050]),
        ("the lost cluster is rebuilt", after(reinstalled(), [restored("lost")]), &[90, 1050]),
        (
            "a blank cluster's first backup follows its recovery",
            vec![first().installed_as("lost"), restored("blank")],
            &[50, 1050],
        ),
        (
            "the same, if kube-system cannot be read",
            vec![
                first(),
                Manifest { cluster_uid: "new".into(), ..snapshot("b-2.0", 1050, 12) }
                    .recovered_from("a"),
            ],
            &[50, 1050],
        ),
        (
            "the lost cluster comes back",
            after(reinstalled(), [snapshot("a-1.0", 95, 12).installed_as("lost")]),
            &[90, 95],
        ),
        (
            "a job finds the record of the operator's restore",
            vec![first().manual(), saved("b-1.0", 1030, 11).recovered_from("a")],
            &[1030],
        ),
        (
            "that record names one of two etcds",
            after(neighbours(), [saved("c-1.0", 1030, 3).recovered_from("b")]),
            &[50, 1030],
        ),
        (
            "it names a cluster ID that two etcds have",
            vec![
                first().manual(),
                saved("a-1.0", 25, 11),
                saved("b-1.0", 1030, 12).recovered_from("a"),
            ],
            &[25, 50, 1030],
        ),
        (
            "an etcd without Kubernetes has the record, and the ID of one with Kubernetes",
            vec![
                first().installed_as("main").manual(),
                saved("b-1.0", 1030, 11).recovered_from("a"),
            ],
            &[50, 1030],
        ),
        (
            "a copy of a rehearsal still has the rehearsal's record",
            after(rehearsed(), [snapshot("b-2.0", 1040, 4).recovered_from("a")]),
            &[60, 1040, 1050],
        ),
        (
            "a rehearsal replaces production only once",
            after(rehearsed(), [snapshot("b-2.0", 1060, 4).recovered_from("a")]),
            &[60, 1060],
        ),
        (
            "a copy has passed the last snapshot with a shorter log",
            vec![first(), snapshot("a-1.0", 55, 11).marked()],
            &[50, 55],
        ),
        (
            "a second restore by hand, with a bump",
            vec![first().marked(), snapshot("a-1.0", 1055, 11).marked()],
            &[50, 1055],
        ),
        (
            "the other writer's clock is ahead",
            vec![first().manual(), snapshot("a-1.0", 60, 6)],
            &[60],
        ),
        ("the clock is set back in a restore", vec![first(), snapshot("b-2.0", 1050, 2)], &[1050]),
        (
            "a job follows the restore that another writer has noticed",
            vec![
                snapshot("a-1.0", 20, 9).manual(),
                first(),
                snapshot("a-1.0", 30, 11).marked(),
                snapshot("a-1.0", 60, 12).marked().manual(),
            ],
            &[50, 60],
        ),
        (
            "the real recovery supersedes the cluster that had superseded its rehearsal",
            after(
                rehearsed(),
                [
                    snapshot("a-1.0", 70, 4).superseding("b-2.0"),
                    snapshot("b-2.0", 1080, 5).marked().superseding("a-1.0"),
                ],
            ),
            &[1080],
        ),
        (
            "a clone writes again after the original has passed it",
            vec![
                first(),
                snapshot("a-1.0", 30, 11).marked(),
                snapshot("a-1.0", 60, 12),
                snapshot("a-1.0", 35, 13).marked(),
            ],
            &[35, 50, 60],
        ),
    ];
    for (case, snapshots, expected) in common_rows().into_iter().chain(rows) {
        assert_eq!(candidates(&catalog(&write(&[], &snapshots))), expected, "{case}");
    }
}

#[test]
fn a_restore_by_hand_is_noticed_after_a_manifest_without_a_raft_index() {
    let of_format_6 = [snapshot("a-1.0", 50, 1).installed_as("main")];
    let next = || snapshot("a-1.0", 60, 2).installed_as("main");
    assert_eq!(candidates(&catalog(&write(&of_format_6, &[next()]))), [60]);
    assert_eq!(candidates(&catalog(&write(&of_format_6, &[next().marked()]))), [50, 60]);
}

#[test]
fn a_claim_that_was_only_assumed_counts_as_none() {
    let mut store = write(&[], &rehearsed()[..2]);
    assert_eq!(candidates(&catalog(&store)), [1050]);

    store[1].descent.as_mut().unwrap().replaces[0].assumed = true;

    assert_eq!(candidates(&catalog(&store)), [50, 1050]);
    let store = write(&store, &[snapshot("b-2.0", 1060, 3).marked()]);
    assert_eq!(candidates(&catalog(&store)), [50, 1060]);
}

#[test]
fn the_next_snapshot_keeps_the_answer_of_older_manifests_when_those_are_pruned() {
    let old = after(rehearsed(), [snapshot("c-3.0", 2050, 4), snapshot("c-3.0", 2060, 5)]);
    let mut store = write(&old, &[snapshot("c-3.0", 2070, 6), snapshot("c-3.0", 2080, 7)]);
    store.retain(|manifest| !(2050..2080).contains(&manifest.revision));
    assert_eq!(candidates(&catalog(&store)), [2080]);
}

#[test]
fn a_late_segment_is_covered_by_a_claim_and_a_recording_that_goes_on_is_not() {
    let store = write(&[], &rehearsed()[..2]);
    let with_segment_until = |second| {
        let mut catalog = catalog(&store);
        catalog.segments.insert(segment(&tag_of(&store[0]), [50, 55, 60, second]), 1);
        catalog.sort();
        candidates(&catalog)
    };
    assert_eq!(with_segment_until(70), [1050]);
    assert_eq!(with_segment_until(80), [55, 1050]);
}

#[test]
fn a_copy_with_a_fast_clock_does_not_hide_what_its_original_records() {
    let store = write(&[], &[snapshot("a-1.0", 50, 1), snapshot("b-2.0", 30, 420).marked()]);
    let mut catalog = catalog(&store);
    catalog.segments.insert(segment(&tag_of(&store[0]), [50, 55, 60, 140]), 1);
    catalog.sort();
    assert_eq!(candidates(&catalog), [30, 55]);
}

#[test]
fn a_second_writers_fast_clock_does_not_hide_what_the_first_records() {
    let job = snapshot("a-1.0", 52, 60).manual();
    let store = write(&[], &[snapshot("a-1.0", 50, 1), job, snapshot("b-2.0", 30, 2).marked()]);
    let mut catalog = catalog(&store);
    catalog.segments.insert(segment(&tag_of(&store[0]), [50, 55, 60, 140]), 1);
    catalog.sort();
    assert_eq!(candidates(&catalog), [30, 55]);
}

#[test]
fn a_second_writers_fast_clock_does_not_hide_a_recording_whose_manifests_are_lost() {
    let job = snapshot("a-1.0", 52, 60).manual();
    let store = write(&[], &[snapshot("a-1.0", 50, 1), job]);
    let loss_with_segment = |tag: &str, last_revision| {
        let mut catalog = catalog(&store[1..]);
        catalog.segments.insert(segment(tag, [50, last_revision, 60, 140]), 1);
        catalog.sort();
        catalog.unreachable()
    };
    let recorded = tag_of(&store[0]);
    assert!(loss_with_segment(&recorded, 55).unwrap().contains("recorded up to revision 55"));
    assert_eq!(loss_with_segment(&recorded, 52), None);
    let of_other_history = tag_of(&snapshot("a-1.1", 50, 1));
    assert_eq!(loss_with_segment(&of_other_history, 55), None);
}

#[test]
fn the_segments_of_a_replaced_history_are_no_loss_beside_a_pruned_writer() {
    let of_job = snapshot("b-1.0", 30, 3).recovered_from("a").manual();
    let of_recorder = snapshot("b-1.0", 32, 4).marked();
    let store = write(&[], &[snapshot("a-1.0", 50, 1).manual(), of_job, of_recorder]);
    let mut catalog = catalog(&store[2..]);
    catalog.segments.insert(segment(&tag_of(&store[0]), [40, 50, 30, 60]), 1);
    catalog.sort();
    assert_eq!(catalog.unreachable(), None);
}

#[test]
fn a_second_writer_of_a_restored_etcd_joins_its_recording_beside_a_copy() {
    let copy = snapshot("a-1.0", 9050, 2).marked().manual();
    let mut store = write(&[], &[snapshot("a-1.0", 1050, 1).marked()]);
    let recording = [SeriesId::of(&store[0]).long_name()];
    store.push(place(&catalog(&store), &copy, &recording));
    let mut catalog = catalog(&store);
    catalog.segments.insert(segment(&tag_of(&store[0]), [1050, 1055, 60, 180]), 1);
    catalog.sort();

    let placed = place(&catalog, &snapshot("a-1.0", 1056, 60).marked().external("second"), &[]);

    let descent = placed.descent.unwrap();
    assert_eq!(descent.continues, recording);
    assert_eq!(descent.replaces, []);
    let of_another_copy = place(&catalog, &snapshot("a-1.0", 9040, 60).marked(), &[]);
    assert_ne!(of_another_copy.history, store[0].history);
}

/// The original `a-1.0` has superseded its clone `a-1.1`.
fn with_superseded_clone() -> Vec<Manifest> {
    let clone = snapshot("a-1.0", 30, 2).marked();
    write(&[], &[snapshot("a-1.0", 50, 1), clone, snapshot("a-1.0", 60, 3).superseding("a-1.1")])
}

#[test]
fn a_recorder_that_cannot_compare_an_unchanged_etcd_stays_in_its_history() {
    let store = write(&[], &[snapshot("a-1.0", 50, 1)]);
    let candidates_after = |etcd: Manifest| {
        let number = Number::Fixed { number: 1, after: Some(etcd.revision) };
        let (history, descent) =
            writer(&etcd, &[]).place(&catalog(&store).histories(), number, Mark::of(&etcd).time);
        let placed = Manifest { history, descent: Some(descent), ..etcd };
        candidates(&catalog(&after(store.clone(), [placed])))
    };

    assert_eq!(candidates_after(snapshot("a-1.0", 50, 2)), [50]);
    assert_eq!(candidates_after(snapshot("a-1.0", 50, 2).marked()), [50, 50]);
    assert_eq!(candidates_after(snapshot("a-1.0", 60, 2)), [50, 60]);
}

#[test]
fn a_new_recorder_does_not_take_the_number_of_a_superseded_clone() {
    let catalog = catalog(&with_superseded_clone());
    let is_taken = |etcd: Manifest| writer(&etcd, &[]).is_taken(1, &catalog.histories());

    assert!(is_taken(snapshot("a-1.0", BUMP + 50, 4).marked().external("new")));
    assert!(!is_taken(snapshot("a-1.0", 70, 4).external("new")));
}

#[test]
fn a_superseded_clone_that_is_restored_again_does_not_replace_its_original() {
    let store = with_superseded_clone();
    assert_eq!(candidates(&catalog(&store)), [60]);

    // A restore of the original by hand would store the same manifest.
    let store = write(&store, &[snapshot("a-1.0", BUMP + 50, 4).marked()]);

    assert_eq!(candidates(&catalog(&store)), [60, BUMP + 50]);
    assert_eq!(catalog(&store).ambiguity().unwrap().candidates(), ["a-1.0", "a-1.2"]);
    let settling = snapshot("a-1.0", BUMP + 60, 5).marked().superseding("a-1.0");
    assert_eq!(candidates(&catalog(&write(&store, &[settling]))), [BUMP + 60]);
}

#[test]
fn a_claim_covers_the_series_that_its_writer_has_not_listed() {
    let old = write(&[], &[snapshot("a-1.0", 40, 1).manual(), snapshot("a-1.0", 50, 2)]);
    let listed = write(&old[1..], &[snapshot("b-2.0", 1050, 3).marked()]);
    assert_eq!(candidates(&catalog(&after(old[..1].to_vec(), listed))), [1050]);
}

#[test]
fn a_history_that_a_rehearsal_has_replaced_is_kept_while_the_doubt_lasts() {
    let two_etcds = [snapshot("a-1.0", 50, 1), snapshot("c-1.0", 5, 2)];
    let rehearsal = [snapshot("b-2.0", 50, 3).marked(), snapshot("c-1.0", 9, 4)];
    let store = write(&write(&[], &two_etcds), &rehearsal);
    let catalog = catalog(&store);
    assert!(catalog.protected().snapshots.iter().any(|name| name.taken == store[0].taken));
}

#[test]
fn two_histories_never_share_a_name_and_each_can_be_chosen() {
    let blank = Manifest { cluster_uid: "new".into(), ..snapshot("a-1.0", 20, 2) };
    let store = [snapshot("a-1.0", 50, 1), blank];
    let names = |store: &[Manifest]| catalog(store).ambiguity().unwrap().candidates();
    assert_eq!(names(&write(&[], &store)), ["a-1.0", "a-1.1"]);

    for (name, revision) in names(&store).iter().zip([50, 20]) {
        let mut chosen = catalog(&store);
        chosen.keep_history(name).unwrap();
        assert_eq!(candidates(&chosen), [revision]);
    }
    let refusal = catalog(&store).keep_history("a-1.0").unwrap_err().to_string();
    assert!(refusal.contains("stands for several histories"), "{refusal}");
    let settling = snapshot("a-1.0", 60, 3).superseding(&names(&store)[1]);
    assert_eq!(candidates(&catalog(&write(&store, &[settling]))), [60]);
}

#[test]
fn a_time_that_two_clusters_had_is_a_question_even_after_both_were_abandoned() {
    let later = [snapshot("a-1.0", 55, 2), snapshot("c-3.0", 2050, 4)];
    let catalog = catalog(&after(rehearsed(), later));
    assert!(catalog.ambiguity().is_none());
    let production = catalog.windows().into_iter().find(|window| window.last == 55).unwrap();
    let refusal = catalog.window_of(Moment::Time(production.until), &TimeZone::UTC).unwrap_err();
    assert!(refusal.to_string().contains("two histories have that moment"), "{refusal}");
}

#[test]
fn a_snapshot_with_damaged_data_is_still_evidence() {
    let mut catalog = catalog(&rehearsed());
    let lived_on = catalog.backups.iter().position(|backup| backup.manifest.revision == 60);
    let Backup { name, manifest } = catalog.backups.remove(lived_on.unwrap());
    catalog.unusable.push(Unusable { name, manifest: Some(manifest), why: String::new() });
    assert_eq!(catalog.ambiguity().unwrap().candidates(), ["a-1.0", "b-2.0"]);
}

#[test]
fn the_protected_snapshots_alone_give_the_same_candidates() {
    for (case, old, expected) in common_rows() {
        for mut store in [write(&[], &old), old] {
            let protected = catalog(&store).protected().snapshots;
            assert_eq!(protected.is_empty(), expected.len() == 1, "{case}");
            store.retain(|manifest| protected.iter().any(|name| name.taken == manifest.taken));
            assert!(store.is_empty() || candidates(&catalog(&store)) == expected, "{case}");
        }
    }
}
