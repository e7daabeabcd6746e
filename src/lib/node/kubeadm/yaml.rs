//! Decodes and encodes a manifest as the kubelet reads it: JSON, or the first document of YAML 1.1.

use std::io;

pub use etcd_operator_etcd::yaml::decode;
use serde_json::Value;

/// The kubelet reads YAML 1.1, so strings such as `yes` must be quoted. This emitter does that.
pub(super) fn encode(pod: &Value) -> io::Result<Vec<u8>> {
    serde_saphyr::to_string(pod).map(String::into_bytes).map_err(io::Error::other)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::kubeadm::testing::{ORIGINAL, edited};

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

    /// As a string, the kubelet would reject the number in the manifest that replaces this one.
    #[test]
    fn a_number_with_a_leading_zero_that_is_not_octal_stays_a_number() {
        let probe = decode(b"periodSeconds: 08").unwrap();
        assert_eq!(probe["periodSeconds"].as_f64(), Some(8.0), "{probe}");
    }

    #[test]
    fn a_typo_is_reported_with_its_line() {
        let text = edited(&[("    - --name", "\t- --name")]);
        let why = decode(text.as_bytes()).unwrap_err().to_string();
        assert!(why.contains("line 26"), "{why}");
    }
}
