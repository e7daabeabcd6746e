//! The name and the content of a segment: consecutive whole revisions of one history.
//!
//! The content is a zstd stream of length-delimited protobuf messages: a header, the revisions, and
//! the SHA-256 of all that precedes it.

use std::io::{self, BufReader, Read, Write as _};

use bytes::Bytes;
use etcd_operator_etcd::client::{Event, RecordHead};
use etcd_operator_types::{Sha256, Timestamp};
use prost::Message;

use super::tail::Tail;
use crate::encryption::{ENCRYPTED, Identities};
use crate::error::Error;
use crate::stream::{LEVEL, WINDOW_LOG};

/// The directory of the segments in a store.
pub(super) const DIRECTORY: &str = "history";
const SUFFIX: &str = ".log.zst";
/// Formats 1 and 2 have no segments.
const FORMAT: u32 = 3;
/// The limit of one revision, such as a deletion of ten million keys.
const LARGEST_ENTRY: u32 = 1 << 30;

/// A segment, as its name describes it.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Segment {
    /// The hexadecimal ID that a segment shares with those that it may be joined to.
    ///
    /// Its first digits are a hash of the EtcdBackup, the cluster, its lineage (which counts the
    /// operator's restores and recoveries) and the public keys for encryption. The number of the
    /// history follows, unless it is 0. A recorder raises that number to keep new segments apart
    /// from old ones, as after a restore by hand.
    pub tag: String,
    /// The revision before its first.
    pub after: i64,
    /// Its last revision. It equals `after` if nothing has changed.
    pub last: i64,
    /// The start of the time in which its revisions were received.
    pub from: Timestamp,
    /// The end of that time.
    pub until: Timestamp,
    /// Whether it is encrypted.
    pub is_encrypted: bool,
}

impl Segment {
    /// The name of its object in the store.
    #[must_use]
    pub fn name(&self) -> String {
        let Self { tag, after, last, from, until, is_encrypted } = self;
        let encryption = if *is_encrypted { ENCRYPTED } else { "" };
        let from = from.as_millis();
        let until = until.as_millis();
        format!("{DIRECTORY}/{tag}-{after:012}-{last:012}-{from}-{until}{SUFFIX}{encryption}")
    }

    pub(super) fn damaged(&self, why: &str) -> Error {
        Error::Damaged(format!("{} {why}", self.name()))
    }

    fn torn(&self, error: &io::Error) -> Error {
        self.damaged(&format!("is truncated or damaged: {error}"))
    }

    /// Decrypts it with keys that fit its snapshot, so that any failure means damage.
    pub(super) fn decrypt(&self, stored: Bytes, keys: &Identities) -> Result<Bytes, Error> {
        keys.decrypt_bytes(&self.name(), stored).map_err(|error| match error {
            Error::Key(_) if !keys.is_empty() => {
                self.damaged("is damaged: the key of its snapshot does not open it")
            }
            other => other,
        })
    }

    /// Returns `None` if the name is not a segment's.
    #[must_use]
    pub fn parse(name: &str) -> Option<Self> {
        let (stem, _) = name.strip_prefix(DIRECTORY)?.strip_prefix('/')?.split_once(SUFFIX)?;
        let is_encrypted = name.ends_with(ENCRYPTED);
        let [tag, after, last, from, until] = *Vec::from_iter(stem.split('-')) else { return None };
        let time = |text: &str| text.parse().ok().map(Timestamp::from_millis);
        let tag = tag.to_owned();
        let after = after.parse().ok()?;
        let last = last.parse().ok()?;
        let segment =
            Self { tag, after, last, from: time(from)?, until: time(until)?, is_encrypted };
        let is_valid = segment.tag.bytes().all(|digit| digit.is_ascii_hexdigit()) && after <= last;
        Some(segment)
            .filter(|segment| is_valid && segment.from <= segment.until && segment.name() == name)
    }
}

#[derive(Clone, PartialEq, Message)]
struct Header {
    #[prost(uint32, tag = "1")]
    format: u32,
    /// The name under which the segment was written. Readers check it, because a renamed segment
    /// would stand for other revisions, or for another cluster's.
    #[prost(string, tag = "2")]
    name: String,
    /// The digests of the last revisions before the segment, as its recorder saw them in etcd.
    /// Releases up to 0.4.0 wrote none (see `legacy`).
    #[prost(fixed32, repeated, tag = "3")]
    follows: Vec<u32>,
}

/// One revision.
#[derive(Clone, PartialEq, Message)]
pub(super) struct Entry {
    #[prost(int64, tag = "1")]
    pub(super) revision: i64,
    /// When it was received, in milliseconds since 1970.
    #[prost(uint64, tag = "2")]
    pub(super) time: u64,
    #[prost(message, repeated, tag = "3")]
    pub(super) events: Vec<Event>,
    /// The leases of its keys, as far as they could be looked up.
    #[prost(message, repeated, tag = "4")]
    pub(super) leases: Vec<Lease>,
}

/// `leasepb.Lease`, which is also how etcd stores it.
#[derive(Clone, Copy, PartialEq, Message)]
pub(super) struct Lease {
    #[prost(int64, tag = "1")]
    pub(super) id: i64,
    #[prost(int64, tag = "2")]
    pub(super) ttl: i64,
}

impl Entry {
    pub(super) fn lease_ids(&self) -> impl Iterator<Item = i64> {
        let heads = self.events.iter().filter_map(|event| RecordHead::decode(&*event.record).ok());
        heads.map(|head| head.lease).filter(|id| *id != 0)
    }
}

/// Compresses a segment in memory.
pub(super) struct Encoder {
    out: zstd::Encoder<'static, Vec<u8>>,
    hasher: Sha256,
}

impl Encoder {
    /// Starts a segment with its header. `entries` are only measured, so that zstd can size its
    /// tables for them. For an unknown size, the tables take a megabyte.
    pub(super) fn new(
        segment: &Segment,
        follows: &Tail,
        entries: Option<&[Entry]>,
    ) -> io::Result<Self> {
        let header =
            Header { format: FORMAT, name: segment.name(), follows: follows.digests.clone() };
        let bytes = entries.map(|entries| {
            let lengths = entries.iter().map(Message::encoded_len).chain([header.encoded_len()]);
            (lengths.map(|length| size_of::<u32>() + length).sum::<usize>() + Sha256::LENGTH) as u64
        });
        let mut out = zstd::Encoder::new(Vec::new(), LEVEL)?;
        out.set_pledged_src_size(bytes)?;
        let mut encoder = Self { out, hasher: Sha256::default() };
        encoder.add(&header)?;
        Ok(encoder)
    }

    pub(super) fn add(&mut self, message: &impl Message) -> io::Result<()> {
        let bytes = message.encode_to_vec();
        let length = u32::try_from(bytes.len()).ok().filter(|length| *length <= LARGEST_ENTRY);
        let length = length.ok_or_else(|| io::Error::other("a revision has more than 1 GiB"))?;
        for part in [&length.to_be_bytes()[..], &bytes] {
            self.hasher.update(part);
            self.out.write_all(part)?;
        }
        Ok(())
    }

    pub(super) fn finish(mut self) -> io::Result<Vec<u8>> {
        self.out.write_all(&self.hasher.finalize())?;
        self.out.finish()
    }
}

/// A decrypted segment whose header has been read.
pub(super) struct Reader<'a> {
    segment: &'a Segment,
    /// The revisions that precede it.
    pub(super) follows: Tail,
    input: BufReader<zstd::Decoder<'static, &'a [u8]>>,
    hasher: Sha256,
}

impl<'a> Reader<'a> {
    pub(super) fn open(segment: &'a Segment, plain: &'a [u8]) -> Result<Self, Error> {
        let torn = |error| segment.torn(&error);
        let mut decoder = zstd::Decoder::with_buffer(plain).map_err(torn)?;
        decoder.window_log_max(WINDOW_LOG).map_err(torn)?;
        let mut input = BufReader::new(decoder);
        let mut hasher = Sha256::default();
        let header: Header = message(&mut input, &mut hasher).map_err(torn)?;
        if header.format != FORMAT {
            let why = format!("has format {}, but this program reads {FORMAT}", header.format);
            return Err(segment.damaged(&format!("{why}; use a newer version")));
        }
        if header.name != segment.name() {
            return Err(
                segment.damaged(&format!("was written as {}; restore that name", header.name))
            );
        }
        let follows = Tail { last: segment.after, digests: header.follows };
        Ok(Self { segment, follows, input, hasher })
    }

    /// Visits the revisions. They and the header may be trusted only once this has succeeded, because
    /// the digest comes last.
    pub(super) fn visit<E: From<Error>>(
        self,
        mut visit: impl FnMut(Entry) -> Result<(), E>,
    ) -> Result<(), E> {
        let Self { segment, mut input, mut hasher, .. } = self;
        let torn = |error| segment.torn(&error);
        for previous in segment.after..segment.last {
            let entry: Entry = message(&mut input, &mut hasher).map_err(torn)?;
            if entry.revision != previous + 1 || entry.events.is_empty() {
                return Err(segment.damaged(&format!("lacks revision {}", previous + 1)).into());
            }
            visit(entry)?;
        }
        // One more byte shows whether anything follows the digest.
        let mut digest = Vec::new();
        input.take(Sha256::LENGTH as u64 + 1).read_to_end(&mut digest).map_err(torn)?;
        if digest != hasher.finalize() {
            return Err(segment.damaged("is damaged: its SHA-256 does not match").into());
        }
        Ok(())
    }
}

/// Reads a segment to its end.
///
/// # Errors
/// `Damaged` if it is truncated or altered, or was written under another name.
pub fn verify(segment: &Segment, stored: Bytes, keys: &Identities) -> Result<(), Error> {
    Reader::open(segment, &segment.decrypt(stored, keys)?)?.visit(|_| Ok(()))
}

fn message<M: Message + Default>(input: &mut impl Read, hasher: &mut Sha256) -> io::Result<M> {
    let mut prefix = [0; 4];
    let mut bytes = Vec::new();
    input.read_exact(&mut prefix)?;
    let length = u32::from_be_bytes(prefix);
    // The buffer grows with the data, so a wrong length allocates nothing.
    if length > LARGEST_ENTRY
        || input.take(length.into()).read_to_end(&mut bytes)? as u64 != u64::from(length)
    {
        return Err(io::ErrorKind::UnexpectedEof.into());
    }
    hasher.update(prefix);
    hasher.update(&bytes);
    Ok(M::decode(&*bytes)?)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn stored(revisions: &[i64]) -> (Segment, Vec<u8>) {
        let segment =
            Segment::parse("history/ab-000000000007-000000000009-1000-2000.log.zst").unwrap();
        let mut encoder = Encoder::new(&segment, &Tail::default(), None).unwrap();
        for &revision in revisions {
            let events = vec![Event { is_deletion: false, record: b"\x0a\x03key".into() }];
            encoder.add(&Entry { revision, time: 1500, events, leases: Vec::new() }).unwrap();
        }
        (segment, encoder.finish().unwrap())
    }

    fn entries(segment: &Segment, bytes: &[u8]) -> Result<Vec<Entry>, Error> {
        let mut all = Vec::new();
        Reader::open(segment, bytes)?.visit::<Error>(|entry| {
            all.push(entry);
            Ok(())
        })?;
        Ok(all)
    }

    #[test]
    fn no_truncation_and_no_flipped_bit_yields_other_revisions() {
        let (segment, bytes) = stored(&[8, 9]);
        let intact = entries(&segment, &bytes).unwrap();
        assert_eq!(intact.len(), 2);
        for at in 0..bytes.len() {
            assert!(entries(&segment, &bytes[..at]).is_err(), "cut at {at}");
            for bit in 0..8 {
                let mut changed = bytes.clone();
                changed[at] ^= 1 << bit;
                assert!(entries(&segment, &changed).ok().is_none_or(|read| read == intact), "{at}");
            }
        }
    }

    #[test]
    fn a_hole_a_surplus_and_another_name_are_errors() {
        for revisions in [&[8][..], &[8, 10], &[9, 8], &[8, 9, 10]] {
            let (segment, bytes) = stored(revisions);
            assert!(entries(&segment, &bytes).is_err(), "{revisions:?}");
        }
        let (segment, bytes) = stored(&[8, 9]);
        let error = entries(&Segment { tag: "cd".into(), ..segment }, &bytes).unwrap_err();
        assert!(error.to_string().contains("was written as history/ab-"), "{error}");
    }
}
