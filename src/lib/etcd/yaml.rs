//! Decodes JSON or YAML 1.1 as Go's `sigs.k8s.io/yaml` does, which etcd, the kubelet, kubeadm and the
//! API server use for their files.

use serde::Deserialize as _;
use serde_json::Value;
use serde_saphyr::DuplicateKeyPolicy;

/// Why a file cannot be decoded.
#[derive(Debug, thiserror::Error)]
pub enum YamlError {
    /// It is no text.
    #[error("it is neither UTF-8 nor UTF-16")]
    Encoding,
    /// It is neither YAML nor JSON. The message may quote the file.
    #[error("it is not valid YAML: {0}")]
    Syntax(#[from] serde_yaml_ng::Error),
}

/// Decodes the first document, whatever follows it. An empty file is null.
///
/// # Errors
/// When that is neither JSON nor YAML.
pub fn decode(bytes: &[u8]) -> Result<Value, YamlError> {
    Ok(decode_up_to(1, bytes)?.pop().unwrap_or_default())
}

/// Decodes all documents.
///
/// # Errors
/// When one is neither JSON nor YAML.
pub fn decode_all(bytes: &[u8]) -> Result<Vec<Value>, YamlError> {
    decode_up_to(usize::MAX, bytes)
}

fn decode_up_to(count: usize, bytes: &[u8]) -> Result<Vec<Value>, YamlError> {
    let text = text(bytes).ok_or(YamlError::Encoding)?;
    let text = text.trim_start_matches('\u{feff}');
    // A YAML parser would reject or fold some characters that JSON strings may contain.
    if let Ok(value) = serde_json::from_str(text) {
        return Ok(vec![value]);
    }
    let options = serde_saphyr::options! {
        duplicate_keys: DuplicateKeyPolicy::LastWins,
        legacy_octal_numbers: true,
    };
    let strict: Result<Vec<Value>, _> =
        serde_saphyr::read_with_options(&mut text.as_bytes(), options).take(count).collect();
    if let Ok(documents) = strict {
        return Ok(documents);
    }
    // This parser knows neither `yes` nor merge keys, but is as lenient about indentation as Go's,
    // which also descends from libyaml.
    let documents = serde_yaml_ng::Deserializer::from_str(text).take(count);
    Ok(documents.map(Value::deserialize).collect::<Result<_, _>>()?)
}

/// PowerShell writes UTF-16, with a byte order mark.
fn text(bytes: &[u8]) -> Option<String> {
    let unit = match bytes {
        [0xff, 0xfe, ..] => u16::from_le_bytes,
        [0xfe, 0xff, ..] => u16::from_be_bytes,
        _ => return String::from_utf8(bytes.to_vec()).ok(),
    };
    String::from_utf16(&Vec::from_iter(bytes.as_chunks().0.iter().copied().map(unit))).ok()
}
