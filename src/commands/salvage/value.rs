//! Recognises *torn* values, of which a power cut has let only some blocks reach the disk.
//!
//! A value has no checksum, but Kubernetes stores protobuf or JSON, whose structure most damage
//! breaks. A block of zeros between the fields of a Pod, for example, is no valid field.
//!
//! A key whose value spans disk blocks and fails this check is left out of the salvaged snapshot
//! and reported, because one such object makes every list of its resource fail.

use etcd_operator_etcd::db::field;
use prost::encoding::{DecodeContext, decode_key, skip_field};
use serde::de::IgnoredAny;

use crate::record::KeyValue;

/// The field of Kubernetes's envelope that holds the object.
const OBJECT: u32 = 2;

/// Whether a value has the structure that its start promises. One of an unknown format passes.
pub(crate) fn is_well_formed(KeyValue { key, value, .. }: &KeyValue) -> bool {
    if !key.starts_with(b"/registry/") {
        return true;
    }
    match value.strip_prefix(b"k8s\0") {
        Some(envelope) => {
            is_message(envelope) && field(envelope, OBJECT).into_iter().all(is_message)
        }
        None if value.starts_with(b"{") => serde_json::from_slice::<IgnoredAny>(value).is_ok(),
        None => true,
    }
}

fn is_message(mut bytes: &[u8]) -> bool {
    while !bytes.is_empty() {
        let Ok((tag, kind)) = decode_key(&mut bytes) else { return false };
        if skip_field(kind, tag, &mut bytes, DecodeContext::default()).is_err() {
            return false;
        }
    }
    true
}
