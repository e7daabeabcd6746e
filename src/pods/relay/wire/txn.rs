//! The transactions of the write protocol: a client's write with a receipt added, a settle, and a
//! claim of slots.

use bytes::Bytes;
use prost::Message as _;

use super::frame;
use super::messages::{
    Compare, Header, Op, OpResponse, Put, Range, RangeResponse, Txn, TxnResponse, Written,
};
use crate::protocol::slots::Slot;
use crate::protocol::write::{AttemptId, Kind, Outcome, Receipt, Stored};

const DONE: u8 = b'd';
const VOID: u8 = b'v';

/// A client's transaction of the shape that the API server sends: if one key has this revision or
/// version, put or delete it; else get it, or do nothing. Its response after a success can be built
/// from the revision alone.
#[derive(Clone, Debug)]
pub struct Guardable {
    encoded: Bytes,
    /// Whether it puts or deletes.
    pub kind: Kind,
    /// Whether the key exists if the comparison holds.
    exists: bool,
}

impl Guardable {
    /// The transaction in this frame, if it has that shape.
    #[must_use]
    pub fn parse(request: &Bytes) -> Option<Self> {
        let txn: Txn = frame::decode(request)?;
        let ([compare], [write]) = (txn.compare.as_slice(), txn.success.as_slice()) else {
            return None;
        };
        let expected = match (compare.target, compare.version, compare.mod_revision) {
            (Compare::MOD, None, Some(expected)) | (Compare::VERSION, Some(expected), None) => {
                expected
            }
            _ => return None,
        };
        let (kind, key) = match write {
            Op { put: Some(put), range: None, delete: None, txn: None } if !put.prev_kv => {
                (Kind::Put, &put.key)
            }
            Op { delete: Some(delete), range: None, put: None, txn: None }
                if !delete.prev_kv && delete.range_end.is_empty() =>
            {
                (Kind::Delete, &delete.key)
            }
            _ => return None,
        };
        let only_reads_key = txn.failure.is_empty() || txn.failure == [get(key.clone())];
        let compares_key =
            compare.result == 0 && compare.key == key && compare.range_end.is_empty();
        (compares_key && only_reads_key).then_some(Self {
            encoded: frame::payload(request)?,
            kind,
            exists: expected != 0,
        })
    }

    /// The response that etcd would have sent for a success with this header.
    #[must_use]
    pub fn success(&self, header: Header) -> Bytes {
        let written = |deleted| {
            Some(Written {
                header: Some(Header { revision: header.revision, ..Header::default() }),
                deleted,
            })
        };
        let response = match self.kind {
            Kind::Put => OpResponse { put: written(0), ..OpResponse::default() },
            Kind::Delete => {
                OpResponse { delete: written(self.exists.into()), ..OpResponse::default() }
            }
        };
        frame::encode(&TxnResponse {
            header: Some(header),
            succeeded: true,
            responses: vec![response.encode_to_vec().into()],
        })
    }
}

/// The keys of one worker's slots.
#[derive(Clone, Debug)]
pub struct SlotKeys(String);

impl SlotKeys {
    /// `set` tells apart the two workers that run during an upgrade.
    #[must_use]
    pub fn new(node: &str, set: &str) -> Self {
        Self(format!("etcd-operator/relay/{node}/{set}/"))
    }

    /// The frame of an attempt.
    #[must_use]
    pub fn attempt(&self, write: &Guardable, slot: Slot, id: AttemptId) -> Bytes {
        frame::merge(&write.encoded, &self.swap(&[slot], &receipt(DONE, id)))
    }

    /// The frame of a settle.
    #[must_use]
    pub fn settle(&self, slot: Slot, id: AttemptId) -> Bytes {
        frame::encode(&self.swap(&[slot], &receipt(VOID, id)))
    }

    /// The frame of a claim.
    #[must_use]
    pub fn claim(&self, slots: &[Slot]) -> Bytes {
        frame::encode(&self.swap(slots, &Bytes::new()))
    }

    /// The frame of a linearizable read of one slot.
    #[must_use]
    pub fn read(&self, index: u16) -> Bytes {
        frame::encode(&Range { key: self.key(index), ..Range::default() })
    }

    /// If the slots are unchanged, put this value into them; else get them.
    fn swap(&self, slots: &[Slot], value: &Bytes) -> Txn {
        let mut txn = Txn::default();
        for slot in slots {
            let key = self.key(slot.index);
            let mod_revision = Some(slot.revision);
            txn.compare.push(Compare {
                target: Compare::MOD,
                key: key.clone(),
                mod_revision,
                ..Compare::default()
            });
            txn.success.push(Op {
                put: Some(Put { key: key.clone(), value: value.clone(), prev_kv: false }),
                ..Op::default()
            });
            txn.failure.push(get(key));
        }
        txn
    }

    fn key(&self, index: u16) -> Bytes {
        format!("{}{index}", self.0).into()
    }
}

fn get(key: Bytes) -> Op {
    Op { range: Some(Range { key, ..Range::default() }), ..Op::default() }
}

fn receipt(tag: u8, id: AttemptId) -> Bytes {
    [[tag].as_slice(), &id.0.to_be_bytes()].concat().into()
}

/// The slot in the response to a read.
#[must_use]
pub fn stored(response: &RangeResponse) -> Stored {
    let Some(found) = response.kvs.first() else { return Stored::default() };
    let receipt = found.value.split_first().and_then(|(tag, id)| {
        let id = AttemptId(u128::from_be_bytes(id.try_into().ok()?));
        match *tag {
            DONE => Some(Receipt::Done(id)),
            VOID => Some(Receipt::Void(id)),
            _ => None,
        }
    });
    Stored { revision: found.modified, receipt }
}

/// The slot in one of the responses to a failed transaction.
#[must_use]
pub fn stored_in(response: Bytes) -> Option<Stored> {
    Some(stored(&OpResponse::decode(response).ok()?.range?))
}

/// The outcome of an attempt or a settle. Takes the slot's part out of the response, which leaves
/// the client's.
pub fn take_outcome(response: &mut TxnResponse) -> Option<Outcome> {
    let of_slot = response.responses.pop()?;
    if response.succeeded {
        Some(Outcome::Succeeded(response.header?.revision))
    } else {
        stored_in(of_slot).map(Outcome::Found)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::wire::messages::Delete;

    fn update() -> Txn {
        SlotKeys::new("any", "key").swap(&[Slot { index: 1, revision: 7 }], &Bytes::from("value"))
    }

    #[test]
    fn a_write_whose_response_cannot_be_built_from_its_revision_is_not_guarded() {
        assert!(Guardable::parse(&frame::encode(&update())).is_some());
        let changes: [fn(&mut Txn); 8] = [
            |txn| txn.compare[0].result = 1,
            |txn| txn.compare[0].range_end = "z".into(),
            |txn| txn.compare[0].key = "other".into(),
            |txn| txn.success[0].put.as_mut().unwrap().prev_kv = true,
            |txn| txn.success.push(txn.failure[0].clone()),
            |txn| txn.success[0].txn = Some(Bytes::new()),
            |txn| txn.failure = txn.success.clone(),
            |txn| {
                let delete = Delete {
                    key: txn.compare[0].key.clone(),
                    range_end: "z".into(),
                    prev_kv: false,
                };
                txn.success = vec![Op { delete: Some(delete), ..Op::default() }];
            },
        ];
        for (number, change) in changes.iter().enumerate() {
            let mut txn = update();
            change(&mut txn);
            assert!(Guardable::parse(&frame::encode(&txn)).is_none(), "change {number}");
        }
    }
}
