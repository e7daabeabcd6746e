//! The flags `--identity` and `--recipient`.

use clap::Args;
use etcd_operator_backup::{Identities, check_recipients};
use etcd_operator_types::text;

/// The flag `--identity`.
#[derive(Args)]
pub struct IdentityFlag {
    /// The private keys for an encrypted backup, in a file as age-keygen writes it.
    #[arg(long, short = 'i', value_name = "FILE", value_parser = read)]
    identity: Option<KeyFile>,
}

#[derive(Clone)]
struct KeyFile {
    path: String,
    keys: Identities,
}

fn read(path: &str) -> std::io::Result<KeyFile> {
    let bytes = std::fs::read(path)?;
    let keys = text::decode(&bytes).parse::<Identities>().map_err(std::io::Error::other)?;
    Ok(KeyFile { path: path.to_owned(), keys })
}

/// Parses `--recipient`.
pub fn parse_recipient(key: &str) -> Result<String, &'static str> {
    let checked = check_recipients(&[key.to_owned()]).map(|()| key.to_owned());
    checked.map_err(|_| "not a public key of age; use the output of age-keygen -y FILE")
}

impl IdentityFlag {
    /// The keys, or none.
    pub fn keys(&self) -> Identities {
        self.identity.as_ref().map(|file| file.keys.clone()).unwrap_or_default()
    }

    /// The flag as it was given, for a command that is suggested.
    pub fn flag(&self) -> Option<String> {
        self.identity.as_ref().map(|file| format!("--identity={}", file.path))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_key_file_is_read_as_notepad_and_powershell_save_it() {
        let keys = Identities::generate();
        let marked = format!("\u{feff}{}", keys.to_key_file().replace('\n', "\r\n"));
        let utf16 = Vec::from_iter(marked.encode_utf16().flat_map(u16::to_le_bytes));
        let file = tempfile::NamedTempFile::new().unwrap();
        for bytes in [marked.into_bytes(), utf16] {
            std::fs::write(&file, bytes).unwrap();
            let given = read(file.path().to_str().unwrap()).unwrap();
            assert_eq!(given.keys.recipients(), keys.recipients());
        }
    }
}
