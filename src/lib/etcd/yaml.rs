//! Reads and writes YAML 1.1 as Go's `sigs.k8s.io/yaml` does, which etcd, the kubelet, kubeadm,
//! kubectl and the API server use for their files. In that version `no` is a boolean, and `010` is 8.

use std::fs::File;
use std::io::{self, Read as _};
use std::path::Path;

use etcd_operator_types::text;
use serde::Serialize;
use serde_json::Value;
pub use serde_saphyr::SerializeError as EncodeError;
use serde_saphyr::{DuplicateKeyPolicy, Error as ParseError};

/// The largest configuration file, in bytes. kubeadm stores its configuration in ConfigMaps, which
/// hold no more either.
const LARGEST_CONFIG: usize = 1 << 20;
/// The file is parsed again for each.
const MOST_QUOTED_HASHES: usize = 20;

/// Why a file cannot be decoded.
#[derive(Debug, thiserror::Error)]
pub enum YamlError {
    /// It cannot be read.
    #[error(transparent)]
    Unreadable(#[from] io::Error),
    /// It is too large for a configuration.
    #[error("it is larger than 1 MiB, the limit for a configuration file; check the path")]
    TooLarge,
    /// It is no text.
    #[error("it is neither UTF-8 nor UTF-16")]
    Encoding,
    /// It is neither YAML nor JSON, or is nested too deeply. The message may quote the file.
    #[error("it is not valid YAML: {0}")]
    Syntax(String),
}

/// A configuration file that a user has named.
pub struct ConfigFile {
    /// Its documents.
    pub documents: Vec<Value>,
    /// Names the first key that is repeated, and so loses its earlier value.
    pub warning: Option<String>,
}

/// Reads a configuration file that a user has named.
///
/// # Errors
/// When it cannot be read, is too large, or is neither JSON nor YAML.
pub fn read_config(path: &Path) -> Result<ConfigFile, YamlError> {
    let mut bytes = Vec::new();
    File::open(path)?.take(LARGEST_CONFIG as u64 + 1).read_to_end(&mut bytes)?;
    if bytes.len() > LARGEST_CONFIG {
        return Err(YamlError::TooLarge);
    }
    let documents = decode_all(&bytes)?;
    let strict = parse(&text::decode(&bytes), usize::MAX, DuplicateKeyPolicy::Error);
    let warning = strict.err().and_then(|error| match error.without_snippet() {
        ParseError::DuplicateMappingKey { key, location } => Some(format!(
            "line {} of {} repeats the key {}, so only its last value counts",
            location.line(),
            path.display(),
            key.as_deref().unwrap_or_default()
        )),
        _ => None,
    });
    Ok(ConfigFile { documents, warning })
}

/// Decodes the first document, whatever follows it. An empty file is null.
///
/// # Errors
/// When that is neither JSON nor YAML.
pub fn decode(bytes: &[u8]) -> Result<Value, YamlError> {
    Ok(decode_up_to(1, bytes)?.pop().unwrap_or_default())
}

/// Decodes all documents that are not empty.
///
/// # Errors
/// When one is neither JSON nor YAML.
pub fn decode_all(bytes: &[u8]) -> Result<Vec<Value>, YamlError> {
    decode_up_to(usize::MAX, bytes)
}

fn decode_up_to(count: usize, bytes: &[u8]) -> Result<Vec<Value>, YamlError> {
    let text = text::decode_exactly(bytes).ok_or(YamlError::Encoding)?;
    // Members' manifests are JSON, and their annotations may have characters that YAML forbids.
    if let Ok(value) = serde_json::from_str(&text) {
        return Ok(vec![value]);
    }
    let mut text = String::from(text);
    for _ in 0..MOST_QUOTED_HASHES {
        match parse(&text, count, DuplicateKeyPolicy::LastWins) {
            Ok(documents) => return Ok(documents),
            Err(error) => {
                text = with_quoted_hash(&text, &error)
                    .ok_or_else(|| YamlError::Syntax(error.to_string()))?;
            }
        }
    }
    Err(YamlError::Syntax("it has many values such as 12e4567; put them in quotes".into()))
}

fn parse(
    text: &str,
    count: usize,
    repeated_keys: DuplicateKeyPolicy,
) -> Result<Vec<Value>, ParseError> {
    let options = serde_saphyr::options! {
        duplicate_keys: repeated_keys,
        legacy_octal_numbers: true,
        // Otherwise the parser refuses a long run of comment lines in some places.
        emit_comments: false,
    };
    serde_saphyr::read_with_options(&mut text.as_bytes(), options).take(count).collect()
}

/// Go writes a hash such as `12e4567` without quotes, and the library refuses it as too large a number.
fn with_quoted_hash(text: &str, error: &ParseError) -> Option<String> {
    let ParseError::NonFiniteFloat { value: hash, location } = error.without_snippet() else {
        return None;
    };
    let (start, _) = text.char_indices().nth(location.span().offset().try_into().ok()?)?;
    let (before, rest) = text.split_at_checked(start)?;
    Some(format!("{before}'{hash}'{}", rest.strip_prefix(hash.as_str())?))
}

/// Encodes one document. Strings that YAML 1.1 would read as something else are quoted.
///
/// # Errors
/// When YAML cannot express the value.
pub fn encode(document: &impl Serialize) -> Result<String, EncodeError> {
    serde_saphyr::to_string(document)
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    const ORIGINAL: &str = include_str!("../../../tests/fixtures/kubeadm/etcd.yaml");

    fn edited(edits: &[(&str, &str)]) -> String {
        edits.iter().fold(ORIGINAL.to_owned(), |text, (old, new)| {
            assert!(text.contains(old), "{old}");
            text.replace(old, new)
        })
    }

    #[test]
    fn a_manifest_is_the_same_however_an_editor_saved_it() {
        let pod = decode(ORIGINAL.as_bytes()).unwrap();
        let json = serde_json::to_string_pretty(&pod).unwrap();
        let volume = "      path: /var/lib/etcd\n      type: DirectoryOrCreate";
        let anchor = ("hostPath:\n      path: /etc", "hostPath: &host\n      path: /etc");
        let texts = [
            format!("\u{feff}{}", ORIGINAL.replace('\n', "\r\n")),
            format!("\u{feff}# restored in März\n---\n{ORIGINAL}...\n"),
            format!("%YAML 1.1\n---\n{ORIGINAL}---\n"),
            format!("{ORIGINAL}---\nkind: Other\n"),
            ORIGINAL.replace('\n', "  \n").trim_end().to_owned(),
            edited(&[("    - etcd\n", "    - etcd # the program\n#    - --name=old\n\n")]),
            edited(&[("  containers:\n", &format!("  containers:\n{}", "# old\n".repeat(200)))]),
            edited(&[("hostNetwork: true", "hostNetwork: yes")]),
            edited(&[("hostNetwork: true", "hostNetwork: false\n  hostNetwork: On")]),
            edited(&[("priority: 2000001000", "priority: 2_000_001_000")]),
            edited(&[("failureThreshold: 8", "failureThreshold: 010")]),
            edited(&[anchor, (volume, "      <<: *host\n      path: /var/lib/etcd")]),
            edited(&[("- --name=cp1", "- >-\n      --name=cp1")]),
            edited(&[(
                "seccompProfile:\n      type: RuntimeDefault",
                "seccompProfile: {\ntype: RuntimeDefault\n}",
            )]),
            format!("\u{feff}{}", json.replace("  ", "\t").replace('/', "\\/")),
        ];
        for text in texts {
            assert_eq!(decode(text.as_bytes()).ok().as_ref(), Some(&pod), "{text}");
        }
        for unit in [u16::to_le_bytes, u16::to_be_bytes] {
            let bytes = Vec::from_iter(format!("\u{feff}{ORIGINAL}").encode_utf16().flat_map(unit));
            assert_eq!(decode(&bytes).unwrap(), pod);
        }
    }

    #[test]
    fn values_are_read_as_the_kubelet_reads_them_and_survive_being_written() {
        for (text, expected) in [
            ("failSwapOn: no", json!({"failSwapOn": false})),
            ("failSwapOn: 'no'", json!({"failSwapOn": "no"})),
            ("a:\n  b: [\n1]\nfailSwapOn: no", json!({"a": {"b": [1]}, "failSwapOn": false})),
            (
                "# März\r\ncommit: 12e4567\r\nb: [1e999]",
                json!({"commit": "12e4567", "b": ["1e999"]}),
            ),
            // As a string, the kubelet would reject it in the manifest that replaces this one.
            ("periodSeconds: 08", json!({"periodSeconds": 8.0})),
        ] {
            assert_eq!(decode(text.as_bytes()).unwrap(), expected, "{text}");
            assert_eq!(decode(encode(&expected).unwrap().as_bytes()).unwrap(), expected, "{text}");
        }
        assert_eq!(
            decode("{\"note\": \"\u{ffff}\"}".as_bytes()).unwrap(),
            json!({"note": "\u{ffff}"})
        );
    }

    #[test]
    fn a_typo_is_reported_with_its_line() {
        let why =
            decode(edited(&[("- --name=cp1", "- @name=cp1")]).as_bytes()).unwrap_err().to_string();
        assert!(why.contains("at line 26"), "{why}");
        assert!(matches!(decode(b"name: M\xe4rz"), Err(YamlError::Encoding)));
    }
}
