//! What the relay parses: requests from clients, and etcd's responses to transactions.
#![no_main]
#![allow(missing_docs, clippy::unwrap_used, reason = "a fuzz target fails by panicking")]

use bytes::Bytes;
use etcd_operator_relay::protocol::slots::Slot;
use etcd_operator_relay::protocol::write::AttemptId;
use etcd_operator_relay::wire::frame::{self, Boundaries};
use etcd_operator_relay::wire::messages::{Txn, WatchRequest};
use etcd_operator_relay::wire::txn::{self, Guardable, SlotKeys};
use libfuzzer_sys::fuzz_target;

fuzz_target!(|input: &[u8]| {
    let mut boundaries = Boundaries::default();
    input.chunks(7).for_each(|chunk| boundaries.advance(chunk));
    let _ = frame::payload(&Bytes::copy_from_slice(input));

    let framed = frame::merge(input, &());
    let _ = frame::decode::<WatchRequest>(&framed);
    let _ = frame::decode(&framed).map(|mut response| txn::take_outcome(&mut response));
    if let Some(write) = Guardable::parse(&framed) {
        // Whatever the encoding, the attempt is the client's transaction with one more entry in
        // each list.
        let attempt = SlotKeys::new("node", "a").attempt(
            &write,
            Slot { index: 1, revision: 7 },
            AttemptId(9),
        );
        let mut attempt: Txn = frame::decode(&attempt).unwrap();
        assert_eq!(attempt.compare.pop().unwrap().mod_revision, Some(7));
        assert!(
            attempt.success.pop().unwrap().put.is_some()
                && attempt.failure.pop().unwrap().range.is_some()
        );
        assert_eq!(Some(attempt), frame::decode(&framed));
    }
});
