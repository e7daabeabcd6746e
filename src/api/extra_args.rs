//! etcd's flags that an EtcdCluster may set beside the typed ones: `spec.etcd.extraArgs`.

use std::collections::BTreeMap;

/// Each with the values that it may have, as a regular expression. All versions that the operator runs know them under this name, and none of their values keeps
/// etcd from starting, costs data, or cuts off the API servers or the operator. (`cluster.rs` has the rules
/// for those that depend on each other.) The cipher suites are all that etcd knows except RC4 and 3DES; more than 999999 hours would overflow in etcd.
const ALLOWED: [(&str, &str); 7] = [
    ("auto-compaction-mode", "periodic|revision"),
    ("auto-compaction-retention", "[0-9]{1,6}[smh]?"),
    ("cipher-suites", CIPHER_SUITES),
    ("enable-pprof", "true|false"),
    ("log-level", "debug|info|warn|error"),
    ("metrics", "basic|extensive"),
    ("tls-min-version", "TLS1[.][23]"),
];
macro_rules! cipher_suite {
    () => {
        "TLS_((ECDHE_ECDSA|ECDHE_RSA|RSA)_WITH_AES_(128_GCM_SHA256|256_GCM_SHA384|128_CBC_SHA|256_CBC_SHA|128_CBC_SHA256)\
         |ECDHE_(ECDSA|RSA)_WITH_CHACHA20_POLY1305(_SHA256)?|AES_128_GCM_SHA256|AES_256_GCM_SHA384|CHACHA20_POLY1305_SHA256)"
    };
}
const CIPHER_SUITES: &str = concat!(cipher_suite!(), "(,", cipher_suite!(), ")*");
/// The longest value, in bytes: a list of all cipher suites.
const MAX_BYTES: usize = 1000;

/// The rule for the API server, which knows the values.
pub(crate) fn rule() -> String {
    let one =
        |(name, values): &(&str, &str)| format!("k == '{name}' && self[k].matches('^({values})$')");
    format!("self.all(k, {})", ALLOWED.iter().map(one).collect::<Vec<_>>().join(" || "))
}

/// What it says to anything else.
pub(crate) fn message() -> String {
    let names: Vec<_> = ALLOWED.iter().map(|(name, _)| *name).collect();
    format!(
        "spec.etcd.extraArgs: only {} are allowed, without leading dashes and with a value that etcd accepts",
        names.join(", ")
    )
}

/// Bounded, so that the API server knows what the rule may cost.
pub(crate) fn schema(_: &mut schemars::SchemaGenerator) -> schemars::Schema {
    schemars::json_schema!({
        "type": "object", "maxProperties": ALLOWED.len(), "additionalProperties": {"type": "string", "maxLength": MAX_BYTES}
    })
}

/// Whether an order may have them, whoever wrote it: no other flag, and no value that could be anything but words of etcd's.
#[must_use]
pub fn are_ours(args: &BTreeMap<String, String>) -> bool {
    let is_word = |value: &str| {
        value.len() <= MAX_BYTES
            && value.bytes().all(|b| b.is_ascii_alphanumeric() || b"_.,".contains(&b))
    };
    let is_ours = |(name, value): &(&String, &String)| {
        ALLOWED.iter().any(|(ours, _)| ours == name) && is_word(value)
    };
    args.iter().all(|arg| is_ours(&arg))
}
