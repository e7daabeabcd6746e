//! A directory of backups, and the true states that its files hold.
//!
//! A file's name or manifest gives its revisions and its time. The test knows which history etcd
//! served at that time, so it needs none of the operator's rules for what belongs together.

use std::collections::BTreeSet;
use std::fs;
use std::ops::Range;
use std::path::{Path, PathBuf};

use jiff::Timestamp;

use super::doubt::Doubt;
use crate::random::Random;
use crate::sandbox::{entries, text};
use crate::sequence::BackupDamage;
use crate::truth::{StateId, Truth};

/// The ID of a recorder's snapshot is this and the time in milliseconds.
pub const RECORDER_RUN: &str = "auto-";

#[derive(Default)]
pub struct Backup {
    /// Where the files are, also those of a bucket.
    pub dir: PathBuf,
    /// What a command is given.
    pub address: String,
    /// The names of the snapshots that a foreign cluster has stored.
    pub foreign_snapshots: BTreeSet<String>,
    /// When the recorder has recorded a foreign cluster.
    pub foreign_times: Vec<Range<Timestamp>>,
    /// The highest revision of such a recording.
    pub foreign_revision: i64,
    pub doubt: Doubt,
    /// The histories that the user has named in `supersedes`. The setting stays.
    pub supersedes: Vec<String>,
    /// The files in which the test has flipped a bit.
    pub flipped: BTreeSet<PathBuf>,
    pub has_lost_files: bool,
    /// Whether a writer whose clock is behind has stored a snapshot.
    pub has_backdated_snapshot: bool,
}

/// The states in a directory.
pub struct Contents {
    /// Intact files lead to these.
    pub restorable: BTreeSet<StateId>,
    /// These would be restorable if no bit were flipped.
    pub apparent: BTreeSet<StateId>,
    /// The newest state that any file shows, even if nothing leads to it.
    pub latest: Option<StateId>,
}

struct Snapshot {
    file: PathBuf,
    manifest: PathBuf,
    /// Only the recorder's own snapshots are continued by its segments.
    is_of_recorder: bool,
    /// The number of its series. A restarted recorder may begin the next series at the same revision.
    series_number: u64,
    time: Timestamp,
    state: StateId,
}

struct Segment {
    file: PathBuf,
    /// The recorder gives the same tag to the segments that it has found to be one series.
    tag: String,
    time: Timestamp,
    /// The state that it follows, and then those that it holds.
    states: Vec<StateId>,
}

impl Backup {
    pub fn new(dir: PathBuf, address: String) -> Self {
        Self { dir, address, ..Self::default() }
    }

    pub fn manifests(&self) -> BTreeSet<PathBuf> {
        entries(&self.dir).into_iter().filter(|file| text(file).ends_with(".json")).collect()
    }

    pub fn has_rival(&self) -> bool {
        !self.foreign_snapshots.is_empty()
    }

    /// Whether a foreign cluster has stored a snapshot here, or was recorded.
    pub fn has_foreign_history(&self) -> bool {
        self.has_rival() || !self.foreign_times.is_empty()
    }

    pub fn is_intact(&self) -> bool {
        self.flipped.is_empty() && !self.has_lost_files
    }

    pub fn contents(&self, truth: &Truth) -> Contents {
        let snapshots = self.snapshots(truth);
        let segments = self.segments(truth);
        let reachable = |unusable: &BTreeSet<PathBuf>| {
            let usable = snapshots.iter().filter(|snapshot| !unusable.contains(&snapshot.file));
            usable.flat_map(|snapshot| snapshot.leads_to(&segments, unusable, truth)).collect()
        };
        Contents {
            restorable: reachable(&self.flipped),
            apparent: reachable(&BTreeSet::new()),
            latest: latest_shown(&snapshots, &segments, truth),
        }
    }

    /// Returns the damaged file, unless there is none of that kind.
    pub fn damage(
        &mut self,
        damage: BackupDamage,
        truth: &Truth,
        random: &mut Random,
    ) -> Option<PathBuf> {
        let snapshots = self.snapshots(truth).into_iter().filter(|found| found.is_of_recorder);
        let snapshot = snapshots.max_by_key(|snapshot| snapshot.time);
        let segments = self.segments(truth).into_iter();
        let segment = random.pick(segments.filter(|segment| segment.states.len() > 1));
        // Without the files that were stored after it, nothing tells a rival from a successor.
        let removes =
            !matches!(damage, BackupDamage::FlippedSnapshot | BackupDamage::FlippedSegment);
        if removes && (self.has_rival() || self.has_backdated_snapshot) {
            return None;
        }
        Some(match damage {
            BackupDamage::MissingSnapshot => {
                let snapshot = snapshot?;
                self.remove(snapshot.manifest);
                self.remove(snapshot.file)
            }
            BackupDamage::MissingManifest => self.remove(snapshot?.manifest),
            BackupDamage::FlippedSnapshot => self.flip(snapshot?.file),
            BackupDamage::MissingSegment => self.remove(segment?.file),
            BackupDamage::FlippedSegment => self.flip(segment?.file),
        })
    }

    fn remove(&mut self, file: PathBuf) -> PathBuf {
        fs::remove_file(&file).unwrap();
        self.has_lost_files = true;
        self.doubt.note_lost_file();
        file
    }

    fn flip(&mut self, file: PathBuf) -> PathBuf {
        if self.flipped.insert(file.clone()) {
            let mut bytes = fs::read(&file).unwrap();
            let offset = bytes.len() * 3 / 4;
            bytes[offset] ^= 1;
            fs::write(&file, bytes).unwrap();
        }
        file
    }

    fn snapshots(&self, truth: &Truth) -> Vec<Snapshot> {
        let manifests = self.manifests().into_iter();
        let is_own = |snapshot: &Snapshot| {
            let name = snapshot.file.file_name().unwrap().to_str().unwrap();
            !self.foreign_snapshots.contains(name) && !self.is_foreign_at(snapshot.time)
        };
        manifests.filter_map(|manifest| Snapshot::read(manifest, truth)).filter(is_own).collect()
    }

    fn is_foreign_at(&self, time: Timestamp) -> bool {
        self.foreign_times.iter().any(|times| times.contains(&time))
    }

    /// In the order of their tags, and then of their revisions.
    fn segments(&self, truth: &Truth) -> Vec<Segment> {
        let files = entries(&self.dir.join("history"));
        let segments = files.iter().filter_map(|file| Segment::parse(file, truth));
        segments.filter(|segment| !self.is_foreign_at(segment.time)).collect()
    }
}

/// The newest state in these files, unless a segment shows a later history that they lack.
///
/// The first segment after a restore may be empty, and so hold only the restored state. It still
/// shows that a later history has begun, for which that history's first write stands here.
fn latest_shown(snapshots: &[Snapshot], segments: &[Segment], truth: &Truth) -> Option<StateId> {
    let recorded = segments.iter().flat_map(|segment| &segment.states).copied();
    let held = snapshots.iter().map(|snapshot| snapshot.state).chain(recorded).max()?;
    let successor_shown_by = |segment: &Segment| {
        let history = truth.history_at(segment.time);
        let first_write = truth.first_write(history).filter(|state| *state > held)?;
        let has_snapshot =
            snapshots.iter().any(|snapshot| truth.history_at(snapshot.time) == history);
        let continues_series = segments
            .iter()
            .any(|other| other.tag == segment.tag && truth.history_at(other.time) < history);
        let follows_held = truth.includes(first_write, held) && (has_snapshot || continues_series);
        (!segment.states.is_empty() && !follows_held).then_some(first_write)
    };
    let successor = segments.iter().filter_map(successor_shown_by).max();
    Some(successor.unwrap_or(held))
}

impl Contents {
    /// The last restorable state on the way to the latest one.
    pub fn best(&self, truth: &Truth) -> Option<StateId> {
        truth.ancestry(self.latest?).find(|state| self.restorable.contains(state))
    }
}

impl Snapshot {
    fn read(manifest: PathBuf, truth: &Truth) -> Option<Self> {
        let json: serde_json::Value = serde_json::from_slice(&fs::read(&manifest).ok()?).ok()?;
        let file = manifest.with_file_name(json["object"].as_str()?);
        // A recorder may finish a snapshot after its etcd is gone. Its ID has the time of the start.
        // The time of the file is right even if the writer's clock is not.
        let started = json["id"].as_str()?.strip_prefix(RECORDER_RUN);
        let time = match started {
            Some(millis) => Timestamp::from_millisecond(millis.parse().unwrap()).unwrap(),
            None => file.metadata().ok()?.modified().unwrap().try_into().unwrap(),
        };
        let state = truth.state_at(truth.history_at(time), json["revision"].as_i64()?)?;
        let series_number = json["history"].as_u64().unwrap_or(0);
        Some(Self { file, manifest, is_of_recorder: started.is_some(), series_number, time, state })
    }

    /// Its own state, and all that follow without a gap in the series in which it was taken.
    fn leads_to(
        &self,
        segments: &[Segment],
        unusable: &BTreeSet<PathBuf>,
        truth: &Truth,
    ) -> Vec<StateId> {
        if !self.is_of_recorder {
            return vec![self.state];
        }
        let tag = segments
            .iter()
            .filter(|segment| truth.history_at(segment.time) == truth.history_at(self.time))
            .filter(|segment| segment.states.contains(&self.state))
            .filter(|segment| segment.series_number() == self.series_number)
            .min_by_key(|segment| segment.time.duration_since(self.time).abs())
            .map(|segment| &segment.tag);
        let series = segments.iter().filter(|segment| Some(&segment.tag) == tag);
        let mut reached = vec![self.state];
        for segment in series.filter(|segment| !unusable.contains(&segment.file)) {
            let last = *reached.last().unwrap();
            reached.extend(segment.states.iter().skip_while(|state| **state != last));
        }
        reached
    }
}

impl Segment {
    /// The number of its series follows the first 16 digits of the tag, unless that number is 0.
    fn series_number(&self) -> u64 {
        u64::from_str_radix(&self.tag[16..], 16).unwrap_or(0)
    }

    /// The name is `TAG-AFTER-LAST-FROM-UNTIL.log.zst`, with `.age` if it is encrypted.
    fn parse(file: &Path, truth: &Truth) -> Option<Self> {
        let name = file.file_name()?.to_str()?.trim_end_matches(".age").strip_suffix(".log.zst")?;
        let [tag, after, last, _from, until] = Vec::from_iter(name.split('-'))[..] else {
            panic!("{name} is not the name of a segment");
        };
        let time = Timestamp::from_millisecond(until.parse().unwrap()).unwrap();
        let revisions = after.parse().unwrap()..=last.parse().unwrap();
        let history = truth.history_at(time);
        let states = revisions.filter_map(|revision| truth.state_at(history, revision)).collect();
        Some(Self { file: file.into(), tag: tag.into(), time, states })
    }
}
