//! Encrypts and decrypts backups with age.
//!
//! A writer knows only the users' public keys. To verify and merge what it has stored, it adds a key
//! of its own, which exists only in its memory.
#![allow(deprecated, reason = "X25519 keys are what age-keygen makes by default")]

use std::collections::HashSet;
use std::fmt;
use std::io::{self, Read as _, Write as _};
use std::pin::Pin;
use std::str::FromStr;

use age::armor::ArmoredReader;
use age::secrecy::ExposeSecret as _;
use age::{DecryptError, Decryptor, Encryptor, pq, x25519};
use age_core::format::{FileKey, Stanza};
use bytes::Bytes;
use etcd_operator_types::{hex, unhex};
use tokio::io::{AsyncBufReadExt as _, AsyncRead, AsyncWrite, BufReader};
use tokio_util::compat::{
    FuturesAsyncReadCompatExt as _, FuturesAsyncWriteCompatExt as _, TokioAsyncReadCompatExt as _,
    TokioAsyncWriteCompatExt as _,
};

use crate::error::{Error, read_error};

/// The suffix of an encrypted file, after its usual one.
pub const ENCRYPTED: &str = ".age";
/// The start of an encrypted file.
const MAGIC: &[u8] = b"age-";
/// The start of a file that `age --armor` has encrypted.
const ARMOR: &str = "-----BEGIN AGE";
const POST_QUANTUM: &str = "age1pq1";
/// The type of the stanza that has a note. age ignores the stanzas that it does not know.
const NOTE: &str = "etcd-operator-note";

/// Private keys. Without any, only what is not encrypted can be read.
#[derive(Clone, Default)]
pub struct Identities(Vec<Identity>);

#[derive(Clone)]
enum Identity {
    X25519(x25519::Identity),
    PostQuantum(pq::Identity),
}

impl fmt::Debug for Identities {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.recipients().fmt(f)
    }
}

/// Parses a file of age-keygen. No error quotes it.
impl FromStr for Identities {
    type Err = Error;

    fn from_str(text: &str) -> Result<Self, Error> {
        let expected = "expected a line AGE-SECRET-KEY-..., as age-keygen writes it";
        let parse = |(number, line): (usize, &str)| {
            let key = line.parse().map(Identity::X25519);
            key.or_else(|_| line.parse().map(Identity::PostQuantum)).map_err(|_| {
                let found = match line {
                    _ if line.starts_with("age1") => "a public key",
                    _ if line.starts_with("AGE-PLUGIN-") => "the key of a plugin",
                    _ if line.starts_with("age-") || line.starts_with(ARMOR) => {
                        "encrypted, so let age decrypt it, as in --identity <(age -d FILE)"
                    }
                    _ => "no private key of age",
                };
                Error::Key(format!("line {number} is {found}; {expected}"))
            })
        };
        let lines = (1..).zip(text.lines().map(str::trim));
        let keys = lines.filter(|(_, line)| !line.is_empty() && !line.starts_with('#')).map(parse);
        let all = Self(keys.collect::<Result<_, _>>()?);
        if all.is_empty() {
            Err(Error::Key(format!("there is no key; {expected}")))
        } else {
            Ok(all)
        }
    }
}

impl FromIterator<Self> for Identities {
    fn from_iter<All: IntoIterator<Item = Self>>(all: All) -> Self {
        Self(all.into_iter().flat_map(|keys| keys.0).collect())
    }
}

impl Identities {
    /// A new key.
    #[must_use]
    pub fn generate() -> Self {
        Self(vec![Identity::X25519(x25519::Identity::generate())])
    }

    /// A new key that may stand beside these recipients. A classic key beside post-quantum keys
    /// would undo their protection.
    #[must_use]
    pub fn generate_beside(recipients: &[String]) -> Self {
        if recipients.iter().any(|key| key.starts_with(POST_QUANTUM)) {
            Self(vec![Identity::PostQuantum(pq::Identity::generate())])
        } else {
            Self::generate()
        }
    }

    /// The private keys in the clear, as a file that age reads.
    #[must_use]
    pub fn to_key_file(&self) -> String {
        let entry = |(identity, public): (&Identity, String)| {
            let private = match identity {
                Identity::X25519(key) => key.to_string(),
                Identity::PostQuantum(key) => key.to_string(),
            };
            format!("# public key: {public}\n{}\n", private.expose_secret())
        };
        self.0.iter().zip(self.recipients()).map(entry).collect()
    }

    /// Whether there is no key.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// Their public keys.
    #[must_use]
    pub fn recipients(&self) -> Vec<String> {
        let public = |identity: &Identity| match identity {
            Identity::X25519(key) => key.to_public().to_string(),
            Identity::PostQuantum(key) => key.to_public().to_string(),
        };
        self.0.iter().map(public).collect()
    }

    /// Encrypts them for other processes, so that they can pass through the Kubernetes API.
    ///
    /// # Errors
    /// When there is no recipient, or one is invalid.
    pub fn seal(&self, recipients: &[String]) -> Result<String, Error> {
        seal(recipients, self.to_key_file().as_bytes())
    }

    /// Reverses [`Self::seal`]. An empty text has no keys.
    ///
    /// # Errors
    /// When they were not sealed for these.
    pub fn unseal(&self, sealed: &str) -> Result<Self, Error> {
        if sealed.is_empty() {
            return Ok(Self::default());
        }
        String::from_utf8_lossy(&self.open(sealed)?).parse()
    }

    /// Reverses [`seal`].
    ///
    /// # Errors
    /// When the text was not sealed for these.
    pub fn open(&self, sealed: &str) -> Result<Vec<u8>, Error> {
        let bytes = unhex(sealed).filter(|bytes| bytes.starts_with(MAGIC));
        let text = bytes.and_then(|bytes| self.decrypt_bytes("", bytes.into()).ok());
        let stale = "the identity was encrypted for an agent that has restarted since; try again";
        text.map(Vec::from).ok_or_else(|| Error::Key(stale.into()))
    }

    /// Checks that one of them belongs to these recipients, if there are any.
    ///
    /// # Errors
    /// When none does. The text names the recipients.
    pub fn check(&self, recipients: &[String]) -> Result<(), Error> {
        match recipients.is_empty() || self.recipients().iter().any(|own| recipients.contains(own))
        {
            true => Ok(()),
            false => Err(self.mismatch("the backup", &format!(" to {}", abbreviated(recipients)))),
        }
    }

    fn mismatch(&self, what: &str, to: &str) -> Error {
        let remedy = match self.is_empty() {
            true => "pass the private key with --identity FILE, or put it into the Secret \
                     identitySecret of the EtcdBackup or the EtcdCluster"
                .into(),
            false => format!("the given key is that of {}", abbreviated(&self.recipients())),
        };
        Error::Key(format!("{what} is encrypted with age{to}; {remedy}"))
    }

    fn keys(&self) -> impl Iterator<Item = &dyn age::Identity> {
        self.0.iter().map(|identity| match identity {
            Identity::X25519(key) => key as &dyn age::Identity,
            Identity::PostQuantum(key) => key,
        })
    }

    fn explain(&self, what: &str, error: DecryptError) -> Error {
        match error {
            DecryptError::NoMatchingKeys => self.mismatch(what, ""),
            DecryptError::Io(error)
                if error.get_ref().is_some_and(|cause| cause.is::<object_store::Error>()) =>
            {
                read_error(error)
            }
            other => Error::Damaged(format!(
                "{what} is encrypted with age, and truncated or damaged: {other}"
            )),
        }
    }

    /// Decrypts a small file, unless it is not encrypted. Errors call it `name`.
    pub(crate) fn decrypt_bytes(&self, name: &str, stored: Bytes) -> Result<Bytes, Error> {
        if !stored.starts_with(MAGIC) {
            return Ok(stored);
        }
        let mut plain = Vec::new();
        let reader =
            Decryptor::new_buffered(&*stored).and_then(|header| header.decrypt(self.keys()));
        let read = reader.and_then(|mut reader| Ok(reader.read_to_end(&mut plain)?));
        read.map(|_| plain.into()).map_err(|error| self.explain(name, error))
    }

    /// Decrypts a stream, unless it is not encrypted.
    pub(crate) async fn decrypt<'a>(
        &self,
        stored: impl AsyncRead + Send + Unpin + 'a,
    ) -> Result<Box<dyn AsyncRead + Send + Unpin + 'a>, Error> {
        let mut reader = BufReader::new(stored);
        let head = reader.fill_buf().await.map_err(read_error)?;
        let binary: Box<dyn futures::AsyncBufRead + Send + Unpin + 'a> = if head.starts_with(MAGIC)
        {
            Box::new(reader.compat())
        } else if head.starts_with(ARMOR.as_bytes()) {
            Box::new(ArmoredReader::from_async_reader(reader.compat()))
        } else {
            return Ok(Box::new(reader));
        };
        let header = Decryptor::new_async_buffered(binary).await;
        let plain = header.and_then(|header| header.decrypt_async(self.keys()));
        Ok(Box::new(plain.map_err(|error| self.explain("the backup", error))?.compat()))
    }
}

/// Lists public keys for a message. A post-quantum key is cut, as it has about 2,000 characters.
fn abbreviated(recipients: &[String]) -> String {
    let short = |key: &String| match key.starts_with(POST_QUANTUM) {
        true => format!("{key:.40}..."),
        false => key.clone(),
    };
    Vec::from_iter(recipients.iter().map(short)).join(", ")
}

/// The keys of a writer. Without recipients, it does not encrypt.
#[derive(Clone, Default)]
pub(crate) struct Cipher {
    recipients: Vec<String>,
    /// Decrypts what this writer has encrypted.
    pub(crate) own: Identities,
}

impl Cipher {
    pub(crate) fn new(recipients: &[String]) -> Self {
        let own = match recipients {
            [] => Identities::default(),
            _ => Identities::generate_beside(recipients),
        };
        Self { recipients: [recipients, &own.recipients()].concat(), own }
    }

    /// The words of the note stay readable without a key; see [`note_of`].
    pub(crate) fn encrypt_bytes(&self, plain: Vec<u8>, note: &[String]) -> Result<Vec<u8>, Error> {
        if self.own.is_empty() { Ok(plain) } else { encrypt(&self.recipients, &plain, note) }
    }

    /// The file is complete only once the result has been shut down.
    pub(crate) async fn encrypt<'a>(
        &self,
        out: impl AsyncWrite + Send + Unpin + 'a,
    ) -> Result<Pin<Box<dyn AsyncWrite + Send + 'a>>, Error> {
        if self.own.is_empty() {
            return Ok(Box::pin(out));
        }
        let out = encryptor(&self.recipients, &[])?.wrap_async_output(out.compat_write()).await;
        Ok(Box::pin(out.map_err(cannot_encrypt)?.compat_write()))
    }
}

/// Checks that files can be encrypted to these public keys.
///
/// # Errors
/// When one is invalid, or they are of both kinds.
pub fn check_recipients(recipients: &[String]) -> Result<(), Error> {
    if recipients.is_empty() { Ok(()) } else { encryptor(recipients, &[]).map(drop) }
}

/// A recipient that also adds a note to the file's header.
struct WithNote {
    recipient: Box<dyn age::Recipient>,
    note: Vec<String>,
}

impl age::Recipient for WithNote {
    fn wrap_file_key(
        &self,
        key: &FileKey,
    ) -> Result<(Vec<Stanza>, HashSet<String>), age::EncryptError> {
        let (mut stanzas, labels) = self.recipient.wrap_file_key(key)?;
        stanzas.push(Stanza { tag: NOTE.into(), args: self.note.clone(), body: Vec::new() });
        Ok((stanzas, labels))
    }
}

/// The words of the note in an encrypted file's header, if it has one.
pub(crate) fn note_of(stored: &[u8]) -> Vec<String> {
    let start = format!("-> {NOTE} ");
    let lines = stored.split(|byte| *byte == b'\n').map_while(|line| str::from_utf8(line).ok());
    let mut header = lines.take_while(|line| !line.starts_with("---"));
    let note = header.find_map(|line| line.strip_prefix(&start)).unwrap_or_default();
    note.split_whitespace().map(str::to_owned).collect()
}

fn encryptor(recipients: &[String], note: &[String]) -> Result<Encryptor, Error> {
    let mut keys = Vec::<Box<dyn age::Recipient>>::new();
    for (number, text) in (1..).zip(recipients) {
        keys.push(match (text.parse::<x25519::Recipient>(), text.parse::<pq::Recipient>()) {
            (Ok(key), _) => Box::new(key),
            (_, Ok(key)) => Box::new(key),
            // It is not quoted, because it may be a private key.
            _ => {
                return Err(Error::Key(format!(
                    "recipient {number} is no public key of age; use the output of age-keygen -y FILE"
                )));
            }
        });
    }
    if !note.is_empty()
        && let Some(recipient) = keys.pop()
    {
        keys.push(Box::new(WithNote { recipient, note: note.to_vec() }));
    }
    Encryptor::with_recipients(keys.iter().map(AsRef::as_ref)).map_err(|_| {
        Error::Key("there must be a recipient, and all or none must be post-quantum keys".into())
    })
}

pub(crate) fn encrypt(
    recipients: &[String],
    plain: &[u8],
    note: &[String],
) -> Result<Vec<u8>, Error> {
    let out = encryptor(recipients, note)?.wrap_output(Vec::new());
    out.and_then(|mut out| out.write_all(plain).and_then(|()| out.finish())).map_err(cannot_encrypt)
}

fn cannot_encrypt(error: io::Error) -> Error {
    crate::error::from_io("cannot write the backup", &error)
}

/// Encrypts a secret for its way through the API, in hexadecimal.
///
/// # Errors
/// When there is no recipient, or one is invalid.
pub fn seal(recipients: &[String], secret: &[u8]) -> Result<String, Error> {
    Ok(hex(&encrypt(recipients, secret, &[])?))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_note_needs_no_key_and_does_not_disturb_either_kind_of_key() {
        for user in [Identities::generate(), Cipher::new(&[POST_QUANTUM.into()]).own] {
            let note = ["0a".to_owned(), "0b".to_owned()];
            let stored =
                Cipher::new(&user.recipients()).encrypt_bytes(b"data".into(), &note).unwrap();
            assert_eq!(note_of(&stored), note);
            assert_eq!(user.decrypt_bytes("", stored.into()).unwrap(), "data");
        }
    }

    #[tokio::test]
    async fn an_armored_stream_is_decrypted() {
        use age::armor::{ArmoredWriter, Format};
        let user = Identities::generate();
        let plain = vec![7; 200_000];
        let mut armor = ArmoredWriter::wrap_output(Vec::new(), Format::AsciiArmor).unwrap();
        armor.write_all(&encrypt(&user.recipients(), &plain, &[]).unwrap()).unwrap();
        let stored = armor.finish().unwrap();
        let mut read = Vec::new();
        tokio::io::copy(&mut user.decrypt(&*stored).await.unwrap(), &mut read).await.unwrap();
        assert!(read == plain);
        let error = Identities::default().decrypt(&*stored).await.err().unwrap().to_string();
        assert!(error.contains("--identity FILE"), "{error}");
    }

    #[test]
    fn sealed_keys_are_opened_only_by_their_recipient() {
        let user = Cipher::new(&[POST_QUANTUM.into()]).own;
        let agent = Identities::generate();
        let sealed = user.seal(&agent.recipients()).unwrap();
        assert!(!sealed.contains(&hex(b"AGE-SECRET")));
        assert_eq!(agent.unseal(&sealed).unwrap().recipients(), user.recipients());
        let error = Identities::generate().unseal(&sealed).unwrap_err().to_string();
        assert!(error.contains("has restarted"), "{error}");
    }

    #[test]
    fn key_files_are_read_as_people_save_them_and_errors_do_not_quote_them() {
        let key = x25519::Identity::generate();
        let secret = key.to_string();
        let public = key.to_public().to_string();
        let secret = secret.expose_secret();
        let file = format!("# public key: {public}\r\n\r\n {secret} \r\n");
        assert_eq!(file.parse::<Identities>().unwrap().recipients(), [public.as_str()]);
        for (text, why) in [
            (public.as_str(), "line 1 is a public key"),
            (&secret[..60], "line 1 is no private key"),
            ("# nothing", "there is no key"),
        ] {
            let error = text.parse::<Identities>().unwrap_err().to_string();
            assert!(error.starts_with(why) && !error.contains(text), "{error}");
        }
        let error = check_recipients(&[public, secret.into()]).unwrap_err().to_string();
        assert!(error.starts_with("recipient 2") && !error.contains(secret), "{error}");
    }
}
