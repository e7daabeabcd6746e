//! Backups as they lie in a store: names, manifests, and data, plain or compressed. Only what has its digest at its end is proven, and comes out as it went in.
#![no_main]
#![allow(missing_docs, clippy::expect_used, reason = "what cannot be set up ends the run")]

use etcd_operator_backup::{Manifest, Name, prove};
use libfuzzer_sys::fuzz_target;
use sha2::{Digest as _, Sha256};

fuzz_target!(|input: &[u8]| {
    let Some((how, content)) = input.split_first() else { return };
    match how % 4 {
        0 => {
            let Some((name, json)) =
                std::str::from_utf8(content).ok().and_then(|text| text.split_once('\n'))
            else {
                return;
            };
            if let Some(parsed) = Name::parse(name) {
                assert!(
                    [parsed.data(), parsed.manifest()].iter().any(|one| one == name),
                    "{name:?} is {parsed:?}"
                );
                if let Ok(manifest) = Manifest::read(&parsed, json.as_bytes()) {
                    assert_eq!(manifest.object, parsed.data());
                }
            }
        }
        // As it is, which may be a frame of its own; compressed; and with its digest.
        1 => proven(content, content),
        2 => proven(&zstd::encode_all(content, 1).expect("compressed"), content),
        _ => {
            let whole = [content, Sha256::digest(content).as_slice()].concat();
            proven(&zstd::encode_all(whole.as_slice(), 1).expect("compressed"), &whole);
        }
    }
});

fn proven(stored: &[u8], whole: &[u8]) {
    let runtime = tokio::runtime::Builder::new_current_thread().build().expect("a runtime");
    let mut out = Vec::new();
    if runtime.block_on(prove(stored, &mut out)).is_ok() && stored != whole {
        assert!(whole.starts_with(&out), "it is not what went in");
        let (content, digest) = whole.split_at(whole.len() - 32);
        assert_eq!(Sha256::digest(content).as_slice(), digest, "it has no digest");
    }
}
