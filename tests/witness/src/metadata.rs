//! Reads the metadata of Kubernetes objects.

use serde::Deserialize;

use crate::catalog::VALUE;
use crate::http::HttpError;

/// Reads the resource version from an object's JSON.
pub fn resource_version(body: &[u8]) -> Result<u64, HttpError> {
    Ok(Head::read(body)?.rv)
}

/// The part of an object that the witness reads.
pub struct Head {
    /// Its name.
    pub name: String,
    /// Its resource version.
    pub rv: u64,
    /// The value written, if the witness wrote one.
    pub value: Option<usize>,
}

impl Head {
    /// Reads it from an object's JSON.
    pub fn read(body: &[u8]) -> Result<Self, HttpError> {
        let object: Raw = serde_json::from_slice(body)
            .map_err(|error| HttpError::Transport(format!("the answer is no object: {error}")))?;
        Head::of(object)
    }

    /// Reads it from a parsed object.
    pub fn of(object: Raw) -> Result<Self, HttpError> {
        let RawMetadata { name, resource_version, annotations } = object.metadata;
        let rv = resource_version.parse().map_err(|error| {
            HttpError::Transport(format!("resourceVersion {resource_version:?}: {error}"))
        })?;
        Ok(Head { name, rv, value: annotations.get(VALUE).and_then(|value| value.parse().ok()) })
    }
}

/// An object as the API server sends it.
#[derive(Deserialize)]
pub struct Raw {
    metadata: RawMetadata,
}

#[derive(Deserialize)]
#[serde(rename_all = "camelCase")]
struct RawMetadata {
    #[serde(default)]
    name: String,
    resource_version: String,
    #[serde(default)]
    annotations: std::collections::BTreeMap<String, String>,
}
