//! Reads and writes files in PEM format.

use etcd_operator_types::text;
use pem::{EncodeConfig, LineEnding};
pub use pem::{Pem, PemError};

const BEGIN: &str = "-----BEGIN ";

/// The contents of the blocks whose label ends with `label`. Like Go, this skips a block that is
/// damaged, or that does not begin at the start of a line.
#[must_use]
pub fn blocks(file: &[u8], label: &str) -> Vec<Vec<u8>> {
    let blocks = parse_at(&format!("\n{BEGIN}"), file).into_iter().flatten();
    blocks.filter(|block| block.tag().ends_with(label)).map(Pem::into_contents).collect()
}

/// The first of [`blocks`].
#[must_use]
pub fn first(file: &[u8], label: &str) -> Option<Vec<u8>> {
    blocks(file, label).into_iter().next()
}

/// Every block, also one that Go skips because it is damaged, indented, or joined to the one before.
#[must_use]
pub fn every_block(file: &[u8]) -> Vec<Result<Pem, PemError>> {
    parse_at(BEGIN, file)
}

/// Parses each block by itself. `pem::parse_many` would fail the whole file for one damaged block,
/// and silently drop a last one without an END line.
fn parse_at(start: &str, file: &[u8]) -> Vec<Result<Pem, PemError>> {
    let text = format!("\n{}", text::decode(file));
    text.split(start).skip(1).map(parse_block).collect()
}

/// Go skips empty lines in a block, and the library takes all that precedes one for headers.
fn parse_block(after_begin: &str) -> Result<Pem, PemError> {
    let has_headers = after_begin.lines().nth(1).is_some_and(|line| line.contains(':'));
    let lines = after_begin.lines().filter(|line| has_headers || !line.trim().is_empty());
    pem::parse(format!("{BEGIN}{}\n", Vec::from_iter(lines).join("\n")))
}

/// One block, with LF line ends.
#[must_use]
pub fn encode(label: &str, der: &[u8]) -> String {
    pem::encode_config(&Pem::new(label, der), EncodeConfig::new().set_line_ending(LineEnding::LF))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_block_that_go_skips_is_found_only_among_every_block() {
        let [one, two] = [[1], [2]].map(|der| encode("CERTIFICATE", &der));
        for (file, read_by_go, intact) in [
            (format!("\u{feff}{one}Bag Attributes\r\n{two}"), vec![1, 2], [true, true]),
            (
                one.replace('\n', "\r\n\r\n") + &two.replace("-----END", "\n-----END"),
                vec![1, 2],
                [true, true],
            ),
            (format!("  {one}{two}"), vec![2], [true, true]),
            (format!("{BEGIN}CERTIFICATE-----\nAQ==\n{two}"), vec![2], [false, true]),
        ] {
            assert_eq!(blocks(file.as_bytes(), "CERTIFICATE").concat(), read_by_go, "{file}");
            let found = every_block(file.as_bytes());
            assert_eq!(Vec::from_iter(found.iter().map(Result::is_ok)), intact, "{file}");
        }
    }
}
