//! The content of a record in the bucket `key`, and readers of single protobuf fields.

use prost::bytes::Bytes;
use prost::encoding::{DecodeContext, WireType, decode_key, decode_varint, skip_field};
use prost::{DecodeError, Message};

/// `mvccpb.KeyValue`: one version of one key.
#[derive(Clone, PartialEq, Eq, Message)]
pub struct KeyValue {
    /// The key.
    #[prost(bytes = "bytes", tag = "1")]
    pub key: Bytes,
    /// The revision that created the key.
    #[prost(int64, tag = "2")]
    pub created: i64,
    /// The revision of this version, or 0 in a tombstone.
    #[prost(int64, tag = "3")]
    pub modified: i64,
    /// The number of writes since the key was created.
    #[prost(int64, tag = "4")]
    pub version: i64,
    /// The value.
    #[prost(bytes = "bytes", tag = "5")]
    pub value: Bytes,
    /// The ID of the key's lease, or 0.
    #[prost(int64, tag = "6")]
    pub lease: i64,
}

/// The fields of a [`KeyValue`], with their protobuf numbers.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[allow(missing_docs, reason = "`KeyValue` documents the fields")]
pub enum Field {
    Key = 1,
    Created = 2,
    Modified = 3,
    Version = 4,
    Value = 5,
    Lease = 6,
}

impl KeyValue {
    /// The record of a key's deletion.
    #[must_use]
    pub fn tombstone(key: Bytes) -> Self {
        Self { key, ..Self::default() }
    }

    /// Decodes only the wanted fields. The others are not copied, and may have a wrong type.
    ///
    /// # Errors
    /// When the record is not a protobuf message, or a wanted field has a wrong type.
    pub fn decode_fields(mut record: &[u8], wanted: &[Field]) -> Result<Self, DecodeError> {
        let mut decoded = Self::default();
        while !record.is_empty() {
            let (tag, kind) = decode_key(&mut record)?;
            if wanted.iter().any(|field| *field as u32 == tag) {
                decoded.merge_field(tag, kind, &mut record, DecodeContext::default())?;
            } else {
                skip_field(kind, tag, &mut record, DecodeContext::default())?;
            }
        }
        Ok(decoded)
    }

    /// The key as text, for a report.
    #[must_use]
    pub fn printable_key(&self) -> String {
        String::from_utf8_lossy(&self.key).escape_debug().to_string()
    }
}

/// The key or the value of a record, even if the bytes after that field are damaged. A field that
/// is missing is empty.
#[must_use]
pub fn bytes_of(record: &[u8], wanted: Field) -> &[u8] {
    field(record, wanted as u32).first().copied().unwrap_or_default()
}

/// All values of a length-delimited field in a protobuf message, such as an object that an API
/// server has stored.
#[must_use]
pub fn field(mut message: &[u8], wanted: u32) -> Vec<&[u8]> {
    let mut all = Vec::new();
    while let Ok((tag, kind)) = decode_key(&mut message) {
        if kind == WireType::LengthDelimited {
            let length =
                decode_varint(&mut message).ok().and_then(|length| usize::try_from(length).ok());
            let Some((value, rest)) = length.and_then(|length| message.split_at_checked(length))
            else {
                break;
            };
            message = rest;
            if tag == wanted {
                all.push(value);
            }
        } else if skip_field(kind, tag, &mut message, DecodeContext::default()).is_err() {
            break;
        }
    }
    all
}

/// The first value of a field of a protobuf message that is an integer or a boolean.
#[must_use]
pub fn number_field(mut message: &[u8], wanted: u32) -> Option<u64> {
    loop {
        let (tag, kind) = decode_key(&mut message).ok()?;
        if tag == wanted && kind == WireType::Varint {
            return decode_varint(&mut message).ok();
        }
        skip_field(kind, tag, &mut message, DecodeContext::default()).ok()?;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_wrong_type_matters_only_in_a_wanted_field() {
        // The key `k`, an empty string in place of the version, and the value `v`.
        let record = b"\x0a\x01k\x22\x00\x2a\x01v";
        let decoded = KeyValue::decode_fields(record, &[Field::Key, Field::Value]).unwrap();
        assert_eq!(decoded.key, "k");
        assert_eq!(decoded.value, "v");
        assert!(KeyValue::decode_fields(record, &[Field::Version]).is_err());
    }
}
