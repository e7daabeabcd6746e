//! Reads what is left of a log.

use std::fs::File;
use std::io;
use std::os::unix::fs::FileExt as _;
use std::path::Path;

use prost::Message as _;

use super::error::WalError;
use super::frame::Record;
use super::proto::{
    ENTRY, ENTRY_NORMAL, Entry, HARD_STATE, HardState, PayloadEntry, SNAPSHOT, SnapshotRecord,
};
use super::segment::{Next, Segment, SegmentFile, list};

/// The readable entries of a log, without those that Raft has overwritten.
#[derive(Default)]
pub struct Entries {
    /// The entries in order. Their indexes have gaps where the log is damaged.
    pub all: Vec<LoggedEntry>,
    /// Whether the entries start with the cluster's very first entry, and on an empty database.
    pub is_from_bootstrap: bool,
    /// Why entries after the last one may have been lost.
    pub damaged_end: Option<String>,
    /// The highest index that a hard state or a snapshot says to be committed.
    pub committed: u64,
    files: Vec<File>,
}

/// Where an entry is.
#[derive(Clone, Copy, Debug)]
pub struct LoggedEntry {
    /// Its index.
    pub index: u64,
    file: usize,
    frame: (u64, u64),
}

impl Entries {
    /// Reads each segment up to its first damaged record. A missing directory is an empty log.
    ///
    /// # Errors
    /// When the file system fails.
    pub fn read(wal_dir: &Path) -> Result<Self, WalError> {
        let mut log = Self::default();
        let mut has_data = false;
        for file in if wal_dir.is_dir() { list(wal_dir)? } else { Vec::new() } {
            let opened = File::open(&file.path);
            log.files
                .push(opened.map_err(|source| WalError::Io { path: file.path.clone(), source })?);
            match log.add(&file, &mut has_data) {
                Err(error @ WalError::Io { .. }) => return Err(error),
                Err(error) => log.damaged_end = Some(error.to_string()),
                Ok(()) => {}
            }
        }
        if log.all.last().is_some_and(|last| last.index < log.committed) {
            let why = format!("the log ends before entry {}, which was committed", log.committed);
            log.damaged_end.get_or_insert(why);
        }
        Ok(log)
    }

    fn add(&mut self, file: &SegmentFile, has_data: &mut bool) -> Result<(), WalError> {
        let mut segment = Segment::open(file, None)?;
        loop {
            let start = segment.offset;
            let record = match segment.next()? {
                Next::Record(record) => record,
                // A write that the power cut interrupted was not acknowledged.
                Next::End | Next::Torn(_) if start > 0 && !segment.has_trailing_data()? => {
                    return Ok(());
                }
                Next::End => return Err(segment.corrupt("records are missing")),
                Next::Torn(why) => return Err(segment.corrupt(why)),
            };
            if record.kind == SNAPSHOT {
                let SnapshotRecord { index, .. } = segment.decode(&record.data)?;
                // `etcdutl snapshot restore` writes a snapshot record before the first request.
                self.is_from_bootstrap &= *has_data || index == 0;
                self.committed = self.committed.max(index);
            }
            if record.kind == HARD_STATE {
                let HardState { commit, .. } = segment.decode(&record.data)?;
                self.committed = self.committed.max(commit);
            }
            if record.kind == ENTRY {
                // The log continues, so earlier damage is not its end, but a gap in the indexes.
                self.damaged_end = None;
                let Entry { term, index } = segment.decode(&record.data)?;
                if self.all.is_empty() {
                    self.is_from_bootstrap = (term, index) == (1, 1);
                }
                *has_data = *has_data || term > 1;
                self.all.truncate(self.all.partition_point(|entry| entry.index < index));
                let file = self.files.len() - 1;
                let frame = (start, segment.offset);
                self.all.push(LoggedEntry { index, file, frame });
            }
        }
    }

    /// The request in an entry. It is empty if the entry has none.
    ///
    /// # Errors
    /// When the file cannot be read, or has changed.
    pub fn request(&self, entry: &LoggedEntry) -> io::Result<Vec<u8>> {
        let (start, end) = entry.frame;
        let mut frame = vec![0; usize::try_from(end - start).map_err(io::Error::other)?];
        let changed = || io::Error::other("the log has changed while it was read");
        self.files.get(entry.file).ok_or_else(changed)?.read_exact_at(&mut frame, start)?;
        let (record, _) = Record::read(&frame).ok_or_else(changed)?;
        let payload = PayloadEntry::decode(&*record.data).ok();
        Ok(payload
            .filter(|entry| entry.kind == ENTRY_NORMAL)
            .map(|entry| entry.data)
            .unwrap_or_default())
    }
}
