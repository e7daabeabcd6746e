//! Helpers for the fuzz targets: a scratch directory, and repair of checksums, which a fuzzer
//! cannot guess.
#![allow(clippy::expect_used, clippy::indexing_slicing, reason = "a setup failure aborts the run")]

use std::path::PathBuf;

use etcd_operator_etcd::wal::{Record, crc32c};

/// A scratch directory of this process. The same name always gives the same directory.
#[must_use]
pub fn folder(name: &str) -> PathBuf {
    let dir =
        std::env::temp_dir().join(format!("etcd-operator-fuzz-{}", std::process::id())).join(name);
    std::fs::create_dir_all(&dir).expect("a folder");
    dir
}

/// Returns the log with each record's CRC corrected. Bytes that are not a record are kept.
#[must_use]
pub fn sealed_log(log: &[u8]) -> Vec<u8> {
    let (mut sealed, mut rest, mut crc) = (Vec::new(), log, 0);
    while let Some((mut record, next)) = Record::read(rest) {
        if record.kind != Record::CRC {
            crc = crc32c(crc, &record.data);
        }
        record.crc = crc;
        sealed.extend(record.frame());
        rest = rest.get(next..).unwrap_or_default();
    }
    sealed.extend(rest);
    sealed
}

/// The offset of bbolt's meta in its page, and the length that the checksum after it covers.
const META: (usize, usize) = (16, 56);

/// Returns the database with the checksums of both meta pages corrected.
#[must_use]
pub fn sealed_db(db: &[u8]) -> Vec<u8> {
    let mut sealed = db.to_vec();
    for page in [0, 4096] {
        let at = page + META.0;
        let Some(meta) = sealed.get(at..at + META.1) else { break };
        // FNV-1a.
        let sum = meta.iter().fold(0xcbf2_9ce4_8422_2325_u64, |sum, byte| {
            (sum ^ u64::from(*byte)).wrapping_mul(0x0100_0000_01b3)
        });
        if let Some(place) = sealed.get_mut(at + META.1..at + META.1 + 8) {
            place.copy_from_slice(&sum.to_le_bytes());
        }
    }
    sealed
}

#[cfg(test)]
mod tests {
    use etcd_operator_etcd::wal;

    use super::*;

    #[test]
    fn a_log_is_readable_once_its_checksums_are_corrected() {
        let frame = |body: &[u8]| {
            let mut frame = (body.len() as u64 | (0x80 | (8 - body.len() as u64 % 8)) << 56)
                .to_le_bytes()
                .to_vec();
            frame.extend(body);
            frame.resize(frame.len().next_multiple_of(8), 0);
            frame
        };
        // A CRC record, then the metadata of member 1 in cluster 2 with the wrong CRC 9.
        let log =
            [frame(&[0x08, 4, 0x10, 0]), frame(&[0x08, 1, 0x10, 9, 0x1a, 4, 0x08, 1, 0x10, 2])]
                .concat();
        let owner = |log: &[u8]| {
            let dir = folder("test");
            std::fs::write(dir.join("0000000000000000-0000000000000000.wal"), log)
                .expect("written");
            wal::owner(&dir)
        };
        assert!(owner(&log).is_err());
        let owner = owner(&sealed_log(&log)).expect("the checksums are correct");
        assert_eq!((owner.member.0, owner.cluster.0), (1, 2));
        std::fs::remove_dir_all(folder("")).expect("the directory is removed");
    }
}
