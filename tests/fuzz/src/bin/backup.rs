//! Fuzzes stored backups: names, manifests, and plain or compressed data. Only data that ends with
//! its digest passes verification, and the output equals the input.
#![no_main]
#![allow(missing_docs, clippy::expect_used, reason = "a setup failure aborts the run")]

use etcd_operator_backup::{Manifest, Name, verify};
use etcd_operator_types::Sha256;
use libfuzzer_sys::fuzz_target;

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
        // The input is tried raw (it may be a zstd frame itself), compressed, and compressed with
        // its digest.
        1 => check_verification(content, content),
        2 => check_verification(&zstd::encode_all(content, 1).expect("compressed"), content),
        _ => {
            let whole = [content, Sha256::digest(content).as_slice()].concat();
            check_verification(&zstd::encode_all(whole.as_slice(), 1).expect("compressed"), &whole);
        }
    }
});

fn check_verification(stored: &[u8], whole: &[u8]) {
    let runtime = tokio::runtime::Builder::new_current_thread().build().expect("a runtime");
    let mut out = Vec::new();
    if runtime.block_on(verify(stored, &mut out)).is_ok() && stored != whole {
        assert!(whole.starts_with(&out), "the output differs from the input");
        let (content, digest) = whole.split_at(whole.len() - 32);
        assert_eq!(Sha256::digest(content).as_slice(), digest, "verified data lacks its digest");
    }
}
