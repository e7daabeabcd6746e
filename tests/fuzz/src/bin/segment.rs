//! Fuzzes the segments of a continuous backup: their names, and their content as it is, compressed,
//! and compressed with a valid header and digest.
#![no_main]
#![allow(missing_docs, clippy::expect_used, reason = "a setup failure aborts the run")]

use etcd_operator_backup::history::{self, Segment};
use etcd_operator_backup::{Error, Identities};
use etcd_operator_types::Sha256;
use libfuzzer_sys::fuzz_target;

const NAME: &str = "history/ab-000000000007-000000000009-1000-2000.log.zst";

fn verify(segment: &Segment, stored: &[u8]) -> Result<(), Error> {
    history::verify(segment, stored.to_vec().into(), &Identities::default())
}

fuzz_target!(|input: &[u8]| {
    let name = String::from_utf8_lossy(input);
    assert!(Segment::parse(&name).is_none_or(|parsed| parsed.name() == name));

    let segment = Segment::parse(NAME).expect("a name");
    let compressed = |content: &[u8]| zstd::encode_all(content, 1).expect("compressed");
    let _ = verify(&segment, input);
    let length = u8::try_from(NAME.len()).expect("a short name");
    let content = [&[0, 0, 0, length + 4, 0x08, 3, 0x12, length], NAME.as_bytes(), input].concat();
    let whole = [&content[..], &Sha256::digest(&content)].concat();
    if verify(&segment, &compressed(&whole)).is_ok() {
        assert!(verify(&segment, &compressed(&content)).is_err(), "it has no digest");
        let longer = Segment { last: 10, ..segment };
        assert!(verify(&longer, &compressed(&whole)).is_err(), "it lacks a revision");
    }
});
