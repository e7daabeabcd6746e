//! The flags `--identity` and `--recipient`.

use clap::Args;
use etcd_operator_backup::{Identities, check_recipients};

/// The flag `--identity`.
#[derive(Args)]
pub struct IdentityFlag {
    /// The private keys for an encrypted backup, in a file as age-keygen writes it.
    #[arg(long, short = 'i', value_name = "FILE", value_parser = read)]
    identity: Option<Identities>,
}

fn read(file: &str) -> std::io::Result<Identities> {
    String::from_utf8_lossy(&std::fs::read(file)?).parse().map_err(std::io::Error::other)
}

/// Parses `--recipient`.
pub fn parse_recipient(key: &str) -> Result<String, &'static str> {
    let checked = check_recipients(&[key.to_owned()]).map(|()| key.to_owned());
    checked.map_err(|_| "not a public key of age; use the output of age-keygen -y FILE")
}

impl IdentityFlag {
    /// The keys, or none.
    pub fn keys(&self) -> Identities {
        self.identity.clone().unwrap_or_default()
    }
}
