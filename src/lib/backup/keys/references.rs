//! Finds the files that flags and configuration files name.
//!
//! Flags are recognised by the endings of their names, so that those of later Kubernetes releases
//! are covered too.

use std::path::{Path, PathBuf};

use etcd_operator_types::json::text;
use serde_json::Value;

use super::component::{Flag, parse_document};

/// How the names of the flags that take an input file end.
const FILE_FLAGS: [&str; 7] =
    ["file", "filepath-hostpath", "filepath-nfs", "config", "-key", "-certificate", "-authority"];
/// The flags with such names that take no input file.
const OTHER_FLAGS: [&str; 2] = ["log-file", "runtime-config"];

/// The fields that name a file in a kubeconfig, and in the configurations of admission,
/// authorization, egress and the scheduler.
const FILE_FIELDS: [&str; 9] = [
    "caBundle",
    "certificate-authority",
    "client-certificate",
    "client-key",
    "clientCert",
    "clientKey",
    "kubeConfigFile",
    "kubeconfig",
    "tokenFile",
];

/// The input files that a flag names.
pub(super) fn in_flag(flag: &Flag) -> Vec<PathBuf> {
    let name = flag.name.as_str();
    if OTHER_FLAGS.contains(&name) || !FILE_FLAGS.iter().any(|ending| name.ends_with(ending)) {
        return Vec::new();
    }
    // `--tls-sni-cert-key` has the form `CERTIFICATE,KEY:DOMAINS`.
    let paths = match flag.value.split_once(':') {
        Some((paths, _)) if name == "tls-sni-cert-key" => paths,
        _ => &flag.value,
    };
    let is_path = |value: &&str| !matches!(*value, "" | "true" | "false");
    paths.split(',').filter(is_path).map(PathBuf::from).collect()
}

/// The files that the configuration file at `path` names. They may be relative to its directory.
pub(super) fn in_file(path: &Path, content: &[u8]) -> Vec<PathBuf> {
    let Some(document) = parse_document(content) else { return Vec::new() };
    let mut fields = FILE_FIELDS.to_vec();
    // In other kinds, `path` is part of a URL.
    if text(&document, "/kind") == "AdmissionConfiguration" {
        fields.push("path");
    }
    let directory = path.parent().unwrap_or(path);
    values_of(&fields, &document).into_iter().map(|named| directory.join(named)).collect()
}

/// The values of these fields, at any depth.
fn values_of<'a>(fields: &[&str], document: &'a Value) -> Vec<&'a str> {
    let in_field = |(name, value): (&'a String, &'a Value)| match value.as_str() {
        Some(path) if fields.contains(&name.as_str()) && is_plausible_path(path) => vec![path],
        _ => values_of(fields, value),
    };
    match document {
        Value::Object(object) => object.iter().flat_map(in_field).collect(),
        Value::Array(array) => array.iter().flat_map(|item| values_of(fields, item)).collect(),
        _ => Vec::new(),
    }
}

/// A missing file's path is published, so a key that was pasted in its place must not count as one.
fn is_plausible_path(value: &str) -> bool {
    const PEM_IN_BASE64: &str = "LS0tLS1";
    !value.is_empty() && !value.contains("-----") && !value.starts_with(PEM_IN_BASE64)
}
