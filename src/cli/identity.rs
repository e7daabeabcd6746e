//! The flags `--identity` and `--recipient`.

use clap::Args;
use etcd_operator_backup::{Identities, check_recipients};

#[derive(Args)]
pub(crate) struct IdentityFlag {
    /// The private keys for an encrypted backup, in a file as age-keygen writes it.
    #[arg(long, short = 'i', value_name = "FILE", value_parser = read)]
    identity: Option<Identities>,
}

fn read(file: &str) -> Result<Identities, String> {
    let bytes = std::fs::read(file).map_err(|error| error.to_string())?;
    String::from_utf8_lossy(&bytes).parse().map_err(|error| format!("{error}"))
}

pub(crate) fn parse_recipient(key: &str) -> Result<String, &'static str> {
    let checked = check_recipients(&[key.to_owned()]).map(|()| key.to_owned());
    checked.map_err(|_| "not a public key of age; use the output of age-keygen -y FILE")
}

impl IdentityFlag {
    pub(crate) fn keys(&self) -> Identities {
        self.identity.clone().unwrap_or_default()
    }
}
