//! Quantities in the syntax of Kubernetes: `250m`, `1.5Gi`, `129e6`.
//!
//! The crate kube_quantity does not fit: its integers cut `1.5Gi` to 1 GiB, and overflow at `8Ei`.

use std::collections::BTreeMap;

use serde::{Deserialize, Deserializer};

/// Longer texts are not parsed.
const MAX_LENGTH: usize = 32;

/// Parses a non-negative quantity into billionths, rounded up as in Kubernetes.
#[must_use]
pub fn nano(text: &str) -> Option<u128> {
    if text.len() > MAX_LENGTH {
        return None;
    }
    let unsigned = text.strip_prefix('+').unwrap_or(text);
    let (number, suffix) = unsigned.split_at(
        unsigned.find(|c: char| !c.is_ascii_digit() && c != '.').unwrap_or(unsigned.len()),
    );
    let (whole, fraction) = number.split_once('.').unwrap_or((number, ""));
    let digits: u128 = format!("{whole}{fraction}").parse().ok()?;
    let (factor, exponent) = scale(suffix)?;
    let exponent = exponent + 9 - i32::try_from(fraction.len()).ok()?;
    let (value, power) =
        (digits.checked_mul(factor)?, 10_u128.checked_pow(exponent.unsigned_abs())?);
    if exponent < 0 { Some(value.div_ceil(power)) } else { value.checked_mul(power) }
}

/// Parses a non-negative quantity into whole units such as bytes, rounded up.
#[must_use]
pub fn whole(text: &str) -> Option<i64> {
    i64::try_from(nano(text)?.div_ceil(1_000_000_000)).ok()
}

/// The binary factor and the decimal exponent of a suffix.
fn scale(suffix: &str) -> Option<(u128, i32)> {
    let binary =
        ["Ki", "Mi", "Gi", "Ti", "Pi", "Ei"].into_iter().zip(1..).find(|(name, _)| *name == suffix);
    let decimal = ["n", "u", "m", "", "k", "M", "G", "T", "P", "E"]
        .into_iter()
        .zip(-3..)
        .find(|(name, _)| *name == suffix);
    match (binary, decimal) {
        (Some((_, power)), _) => Some((1024_u128.pow(power), 0)),
        (_, Some((_, power))) => Some((1, 3 * power)),
        (None, None) => Some((1, suffix.strip_prefix(['e', 'E'])?.parse::<i8>().ok()?.into())),
    }
}

/// Kubernetes' own type for this has 32 bits, but the API server accepts 64.
#[derive(Deserialize)]
#[serde(untagged)]
enum IntOrString {
    Int(i64),
    String(String),
}

/// Reads a map of resources, in which `cpu: 2` means `cpu: "2"`.
pub(crate) fn deserialize_map<'de, D: Deserializer<'de>>(
    deserializer: D,
) -> Result<BTreeMap<String, String>, D::Error> {
    let text = |quantity| match quantity {
        IntOrString::Int(number) => number.to_string(),
        IntOrString::String(text) => text,
    };
    let quantities = BTreeMap::<String, IntOrString>::deserialize(deserializer)?;
    Ok(quantities.into_iter().map(|(resource, quantity)| (resource, text(quantity))).collect())
}

/// Reads a number of bytes, given as an integer or as a quantity.
pub(crate) fn deserialize_bytes<'de, D: Deserializer<'de>>(
    deserializer: D,
) -> Result<Option<i64>, D::Error> {
    let bytes = |quantity| match quantity {
        IntOrString::Int(number) => Ok(number),
        IntOrString::String(text) => whole(&text)
            .ok_or_else(|| serde::de::Error::custom(format!("{text:?} is not a quantity"))),
    };
    Option::<IntOrString>::deserialize(deserializer)?.map(bytes).transpose()
}

pub(crate) fn map_schema(_: &mut schemars::SchemaGenerator) -> schemars::Schema {
    schemars::json_schema!({
        "type": "object",
        "additionalProperties": { "x-kubernetes-int-or-string": true }
    })
}

pub(crate) fn bytes_schema(_: &mut schemars::SchemaGenerator) -> schemars::Schema {
    schemars::json_schema!({ "nullable": true, "x-kubernetes-int-or-string": true })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_notation_has_the_value_that_kubernetes_gives_it() {
        for (text, value) in [
            ("2", 2000),
            ("+2.", 2000),
            (".5", 500),
            ("250m", 250),
            ("2000u", 2),
            ("1.5Ki", 1_536_000),
            ("4G", 4_000_000_000_000),
            ("129e6", 129_000_000_000),
            ("1E-2", 10),
            ("1E", 10_u128.pow(21)),
            ("1Ei", 1000 << 60),
        ] {
            assert_eq!(nano(text), Some(value * 1_000_000), "{text}");
        }
        assert_eq!((nano("1n"), nano("1e-12")), (Some(1), Some(1)));
        for text in [
            "", ".", "Gi", "-1", "1K", "1GB", "1gi", "1 Gi", "1.2.3", "1e", "1e3Mi", "1e99", "0x10",
        ] {
            assert_eq!(nano(text), None, "{text}");
        }
        assert_eq!((whole("512m"), whole("8Gi"), whole("8Ei")), (Some(1), Some(8 << 30), None));
    }
}
