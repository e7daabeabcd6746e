//! Buckets of object stores: those that speak S3, Azure's Blob Storage, and Google's Cloud Storage.

use std::fmt;
use std::net::IpAddr;
use std::sync::Arc;
use std::time::Duration;

use object_store::aws::{AmazonS3Builder, Checksum};
use object_store::azure::MicrosoftAzureBuilder;
use object_store::gcp::GoogleCloudStorageBuilder;
use object_store::path::Path;
use object_store::signer::Signer;
use object_store::{BackoffConfig, ClientOptions, ObjectStore, RetryConfig};
use reqwest::Url;

use crate::error::{Error, store};
use crate::http::Http;
use crate::manifest::{Manifest, Name};
use crate::store::Store;

const GOOGLE_ENDPOINT: &str = "https://storage.googleapis.com";
/// Tries of one request, within [`RETRY_FOR`].
const RETRIES: usize = 4;
const RETRY_FOR: Duration = Duration::from_secs(60);

/// What no log shows.
#[derive(Clone, Default, PartialEq, Eq)]
pub struct Hidden(pub String);

impl fmt::Debug for Hidden {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("(hidden)")
    }
}

/// A place in an object store.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Bucket {
    /// Bucket (Azure: container) and prefix: `bucket/some/where`.
    pub path: String,
    /// The store's URL; empty = its provider's.
    pub endpoint: String,
    /// CAs that sign its certificate, PEM; `None` = those that browsers trust.
    pub ca: Option<Vec<u8>>,
    /// The address of the endpoint's host, if DNS does not know it.
    pub address: Option<IpAddr>,
    /// The kind of store, and the credentials.
    pub provider: Provider,
}

/// The kind of store, and the credentials.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Provider {
    /// S3: Amazon's, and many others.
    S3 {
        /// Empty = `us-east-1`.
        region: String,
        /// `https://endpoint/bucket` instead of `https://bucket.endpoint`.
        path_style: bool,
        /// `None` = those of the environment (workload identity).
        credentials: Option<Credentials>,
        /// Server-side encryption to request.
        encryption: Encryption,
    },
    /// Azure's Blob Storage.
    Azure {
        /// The storage account.
        account: String,
        /// One of its keys; `None` = what the environment has (workload identity).
        key: Option<Hidden>,
    },
    /// Google's Cloud Storage; `None` = the service account of the environment (workload identity).
    Google(Option<GoogleKey>),
}

/// Server-side encryption in S3. Empty fields leave the choice to the bucket.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Encryption {
    /// `AES256`, `aws:kms` or `aws:kms:dsse`.
    pub algorithm: String,
    /// The KMS key.
    pub key_id: String,
}

/// Credentials of S3.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Credentials {
    /// Access key ID.
    pub id: String,
    /// Secret access key.
    pub secret: Hidden,
    /// Session token.
    pub token: Option<Hidden>,
}

/// Credentials of Google.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum GoogleKey {
    /// A service account's key, JSON.
    ServiceAccount(Hidden),
    /// An access token, good for an hour. It signs no URL.
    Token(Hidden),
}

impl Provider {
    /// Whether the credentials come from the environment.
    fn is_workload(&self) -> bool {
        matches!(
            self,
            Self::S3 { credentials: None, .. } | Self::Azure { key: None, .. } | Self::Google(None)
        )
    }

    /// Whether what becomes part of a request can be one: the library panics over what cannot.
    fn can_be_sent(&self) -> bool {
        let is_word = |text: &str| text.bytes().all(|byte| byte.is_ascii_graphic());
        match self {
            Self::S3 { region, credentials, .. } => {
                let token =
                    |c: &Credentials| c.token.as_ref().is_none_or(|token| is_word(&token.0));
                region.bytes().all(is_of_name)
                    && credentials.as_ref().is_none_or(|c| is_word(&c.id) && token(c))
            }
            Self::Azure { account, .. } => account.bytes().all(|byte| byte.is_ascii_alphanumeric()),
            Self::Google(Some(GoogleKey::Token(token))) => is_word(&token.0),
            Self::Google(_) => true,
        }
    }

    /// Its field in the objects of the API.
    fn field(&self) -> &'static str {
        match self {
            Self::S3 { .. } => "s3",
            Self::Azure { .. } => "abs",
            Self::Google(_) => "gcs",
        }
    }
}

/// A store: to read and write, and to sign URLs.
pub type Objects = (Arc<dyn ObjectStore>, Arc<dyn Signer>);

fn both<T: ObjectStore + Signer>(objects: T) -> Objects {
    let objects = Arc::new(objects);
    (Arc::clone(&objects) as Arc<dyn ObjectStore>, objects)
}

impl Bucket {
    /// Bucket and prefix.
    ///
    /// # Errors
    /// When there is no bucket, or a part that no file system would take.
    pub fn place(&self) -> Result<(String, Path), Error> {
        let field = self.provider.field();
        let (bucket, prefix) = self.path.split_once('/').unwrap_or((&self.path, ""));
        if bucket.is_empty() {
            return Err(Error::Config(format!(
                "{field}.path: {:?} names no bucket; use <bucket>/<prefix>",
                self.path
            )));
        }
        if !bucket.bytes().all(is_of_name) {
            return Err(Error::Config(format!(
                "{field}.path: {bucket:?} is not a valid bucket name; use <bucket>/<prefix>"
            )));
        }
        let prefix = Path::parse(prefix)
            .map_err(|error| Error::Config(format!("{field}.path: {:?}: {error}", self.path)))?;
        Ok((bucket.to_owned(), prefix))
    }

    /// The store. Nothing is asked yet.
    ///
    /// # Errors
    /// When it cannot be used as it is described.
    pub fn store(&self) -> Result<Store, Error> {
        let ((objects, _), prefix) = self.objects()?;
        Ok(Store::objects(objects, prefix))
    }

    /// What is known of the backup whose data lies at this path, and a URL where anybody can read that for so long.
    ///
    /// # Errors
    /// When there is no backup, or the store does not answer.
    pub async fn signed(&self, valid: Duration) -> Result<(Manifest, String), Error> {
        let field = self.provider.field();
        if matches!(self.provider, Provider::Google(Some(GoogleKey::Token(_)))) {
            let why = "gcs.gcpSecret: nodes download a backup from a signed URL, which an access token cannot sign; use \
                 credentials.json";
            return Err(Error::Config(why.into()));
        }
        // The library signs for Google's own host, whatever the endpoint.
        if matches!(self.provider, Provider::Google(_))
            && !["", GOOGLE_ENDPOINT].contains(&self.endpoint())
        {
            let why = format!(
                "gcs.endpoint: nodes download a backup from a signed URL, which is supported only for storage.googleapis.com, \
                 not for {:?}; copy the backup and its manifest to a node",
                self.endpoint
            );
            return Err(Error::Config(why));
        }
        let ((objects, signer), object) = self.objects()?;
        let parts: Vec<_> = object.parts().collect();
        let name =
            parts.split_last().and_then(|(file, dir)| Some((Name::parse(file.as_ref())?, dir)));
        let Some((name, dir)) = name.filter(|(name, _)| object.filename() == Some(&name.data()))
        else {
            let why = format!(
                "{field}.path: {:?} is not a backup; use <bucket>/<prefix>/<time>-<id>.db.zst, as in status.newest of an \
                 EtcdBackup",
                self.path
            );
            return Err(Error::Config(why));
        };
        let url = signer.signed_url(reqwest::Method::GET, &object, valid).await;
        let url = url.map_err(store(format!("{field}: signing a URL")))?;
        let manifest =
            Store::objects(objects, dir.iter().cloned().collect()).manifest(&name).await?;
        Ok((manifest, url.into()))
    }

    /// The store itself, and the prefix.
    ///
    /// # Errors
    /// As [`Self::store`].
    pub fn objects(&self) -> Result<(Objects, Path), Error> {
        let (bucket, prefix) = self.place()?;
        let field = self.provider.field();
        if !self.endpoint.is_empty() && !self.endpoint.starts_with("https://") {
            let why = format!(
                "{field}.endpoint: {:?} must be https://…, because a backup contains every Secret of the cluster",
                self.endpoint
            );
            return Err(Error::Config(why));
        }
        if !self.provider.can_be_sent() {
            let why = "the region, the account, or an ID or token in its Secret contains an invalid character, such as a quote \
                       or a newline";
            return Err(Error::Config(format!("{field}: {why}")));
        }
        let endpoint = Some(self.endpoint())
            .filter(|endpoint| !endpoint.is_empty())
            .map(|url| self.checked(url))
            .transpose()?;
        // The service that gives a workload its credentials has a public certificate.
        let http = Http::new(self.ca.as_deref(), self.provider.is_workload());
        let http = http
            .map_err(|why| Error::Config(format!("{field}: {why}")))?
            .resolving(self.endpoint(), self.address);
        let retry = RetryConfig {
            max_retries: RETRIES,
            retry_timeout: RETRY_FOR,
            backoff: BackoffConfig::default(),
        };
        // The client options are reset because Google's builder and the environment may allow plain HTTP.
        let objects = match &self.provider {
            Provider::S3 { region, path_style, credentials, encryption } => {
                let builder =
                    s3_builder(region, credentials.as_ref(), encryption).map_err(store(field))?;
                let builder = self.s3_location(builder, &bucket, endpoint, *path_style)?;
                builder
                    .with_client_options(ClientOptions::new())
                    .with_http_connector(http)
                    .with_retry(retry)
                    .build()
                    .map(both)
            }
            Provider::Azure { account, key } => {
                let mut builder = match key {
                    Some(key) => MicrosoftAzureBuilder::new().with_access_key(&key.0),
                    None => MicrosoftAzureBuilder::from_env(),
                };
                if let Some(endpoint) = endpoint {
                    builder = builder.with_endpoint(endpoint);
                }
                builder = builder.with_account(account).with_container_name(&bucket);
                builder
                    .with_client_options(ClientOptions::new())
                    .with_http_connector(http)
                    .with_retry(retry)
                    .build()
                    .map(both)
            }
            Provider::Google(key) => {
                // Always set, because a service account key could name another one.
                let builder = google_builder(key.as_ref())?
                    .with_base_url(endpoint.as_deref().unwrap_or(GOOGLE_ENDPOINT));
                builder
                    .with_bucket_name(&bucket)
                    .with_client_options(ClientOptions::new())
                    .with_http_connector(http)
                    .with_retry(retry)
                    .build()
                    .map(both)
            }
        };
        // The library's message would quote the key.
        if objects.is_err()
            && matches!(self.provider, Provider::Google(Some(GoogleKey::ServiceAccount(_))))
        {
            return Err(Error::Config(
                "gcs.gcpSecret: credentials.json is not a service account key".into(),
            ));
        }
        Ok((objects.map_err(store(field))?, prefix))
    }

    fn s3_location(
        &self,
        mut builder: AmazonS3Builder,
        bucket: &str,
        endpoint: Option<String>,
        path_style: bool,
    ) -> Result<AmazonS3Builder, Error> {
        let url = endpoint.as_deref().and_then(|url| Url::parse(url).ok());
        let host = url.as_ref().and_then(Url::host_str);
        // Neither an address nor a Service has names below it, and a wildcard certificate covers only one label.
        let has_no_name =
            self.address.is_some() || host.is_some_and(is_address) || bucket.contains('.');
        // With a path in the endpoint, another host would not be the place that `location` names.
        let path_style =
            path_style || has_no_name || url.as_ref().is_some_and(|url| url.path() != "/");
        // Amazon requires a checksum for buckets with object lock, and some other stores reject it.
        if host.is_none_or(|host| host.contains(".amazonaws.com")) {
            builder = builder.with_checksum_algorithm(Checksum::SHA256);
        }
        if let Some(endpoint) = endpoint {
            builder = builder.with_endpoint(if path_style {
                endpoint
            } else {
                self.checked(&with_host(&endpoint, bucket))?
            });
        }
        Ok(builder.with_bucket_name(bucket).with_virtual_hosted_style_request(!path_style))
    }

    /// The location as one URL: `<endpoint>/<path>`, or at a provider's own endpoint `s3://<path>`, `gs://<path>` or
    /// `abs://<account>/<path>`.
    #[must_use]
    pub fn location(&self) -> String {
        let path = &self.path;
        match (self.checked(self.endpoint()), &self.provider) {
            (Ok(endpoint), _) => format!("{endpoint}/{path}"),
            (Err(_), _) if !self.endpoint.is_empty() => String::new(),
            (Err(_), Provider::S3 { .. }) => format!("s3://{path}"),
            (Err(_), Provider::Azure { account, .. }) => format!("abs://{account}/{path}"),
            (Err(_), Provider::Google(_)) => format!("gs://{path}"),
        }
    }

    /// As URLs are written: over what is none the library panics once it signs a request.
    fn checked(&self, url: &str) -> Result<String, Error> {
        let field = self.provider.field();
        let bad = |why: &str| {
            Error::Config(format!("{field}.endpoint: {url:?} is not a valid URL: {why}"))
        };
        let parsed = Url::parse(url).map_err(|error| bad(&error.to_string()))?;
        let host = parsed.host_str().unwrap_or_default();
        if !is_address(host) && !host.bytes().all(is_of_name) {
            return Err(bad("its host contains invalid characters"));
        }
        Ok(parsed.as_str().trim_end_matches('/').to_owned())
    }

    fn endpoint(&self) -> &str {
        self.endpoint.trim_end_matches('/')
    }
}

fn s3_builder(
    region: &str,
    credentials: Option<&Credentials>,
    encryption: &Encryption,
) -> object_store::Result<AmazonS3Builder> {
    let mut builder = match credentials {
        Some(Credentials { id, secret, .. }) => {
            AmazonS3Builder::new().with_access_key_id(id).with_secret_access_key(&secret.0)
        }
        None => AmazonS3Builder::from_env(),
    };
    if let Some(token) = credentials.and_then(|credentials| credentials.token.as_ref()) {
        builder = builder.with_token(&token.0);
    }
    if !region.is_empty() {
        builder = builder.with_region(region);
    }
    if !encryption.key_id.is_empty() {
        builder = builder.with_sse_kms_encryption(&encryption.key_id);
    }
    if !encryption.algorithm.is_empty() {
        builder = builder.with_config("aws_server_side_encryption".parse()?, &encryption.algorithm);
    }
    // Not every store has DeleteObjects, and objects are deleted one at a time anyway.
    Ok(builder.with_disable_bulk_delete(true))
}

fn google_builder(key: Option<&GoogleKey>) -> Result<GoogleCloudStorageBuilder, Error> {
    match key {
        Some(GoogleKey::ServiceAccount(key)) => {
            check_google_type("gcs.gcpSecret: credentials.json", &key.0, &["service_account"])?;
            Ok(GoogleCloudStorageBuilder::new().with_service_account_key(&key.0))
        }
        Some(GoogleKey::Token(token)) => {
            Ok(GoogleCloudStorageBuilder::new().with_bearer_token(&token.0))
        }
        None => {
            const VARIABLE: &str = "GOOGLE_APPLICATION_CREDENTIALS";
            let file = std::env::var_os(VARIABLE)
                .and_then(|path| std::fs::read_to_string(path).ok())
                .unwrap_or_default();
            check_google_type(
                &format!("gcs: the file in {VARIABLE}"),
                &file,
                &["service_account", "authorized_user"],
            )?;
            Ok(GoogleCloudStorageBuilder::from_env())
        }
    }
}

/// Refuses by name the credentials that the library does not know, such as `external_account`.
fn check_google_type(place: &str, json: &str, supported: &[&str]) -> Result<(), Error> {
    let json: serde_json::Value = serde_json::from_str(json).unwrap_or_default();
    match json
        .get("type")
        .and_then(serde_json::Value::as_str)
        .filter(|kind| !supported.contains(kind))
    {
        None => Ok(()),
        Some(kind) => Err(Error::Config(format!(
            "{place} has the type {kind:?}, which is not supported; use a service account key, or the service account of the \
             machine"
        ))),
    }
}

fn is_of_name(byte: u8) -> bool {
    byte.is_ascii_alphanumeric() || b"-._$".contains(&byte)
}

fn is_address(host: &str) -> bool {
    host.trim_matches(['[', ']']).parse::<IpAddr>().is_ok()
}

/// `https://bucket.host` of `https://host`: the library takes an endpoint as it is.
fn with_host(endpoint: &str, bucket: &str) -> String {
    endpoint.replacen("https://", &format!("https://{bucket}."), 1)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn s3() -> Provider {
        let credentials =
            Credentials { id: "id".into(), secret: Hidden("secret".into()), token: None };
        Provider::S3 {
            region: String::new(),
            path_style: false,
            credentials: Some(credentials),
            encryption: Encryption::default(),
        }
    }

    fn at(path: &str) -> Bucket {
        Bucket {
            path: path.into(),
            endpoint: String::new(),
            ca: None,
            address: None,
            provider: s3(),
        }
    }

    #[test]
    fn the_first_part_of_a_path_is_the_bucket() {
        assert_eq!(at("b").place().unwrap(), ("b".into(), Path::default()));
        assert_eq!(at("b/c/d").place().unwrap(), ("b".into(), Path::from("c/d")));
        for bad in ["", "/b", "b/../c", "b/c//d"] {
            assert!(at(bad).place().unwrap_err().to_string().starts_with("s3.path: "), "{bad}");
        }
    }

    /// Signing one is what the library panics over.
    #[tokio::test]
    async fn a_store_may_be_named_by_its_address() {
        let _ = rustls::crypto::ring::default_provider().install_default();
        for endpoint in
            ["https://10.0.0.5:9000", "https://[fd00::5]:9000", "https://sträge.example"]
        {
            let ((_, signer), _) =
                Bucket { endpoint: endpoint.into(), ..at("b/c") }.objects().unwrap();
            let url = signer
                .signed_url(reqwest::Method::GET, &Path::from("d"), Duration::from_secs(9))
                .await
                .unwrap();
            let is_by_path = url.path() == "/b/d";
            assert!(is_by_path || url.host_str() == Some("b.xn--strge-ira.example"), "{url}");
        }
    }

    #[tokio::test]
    async fn a_bucket_with_a_dot_or_below_a_path_is_not_part_of_the_host() {
        let url = async |endpoint: &str, path: &str| {
            let ((_, signer), _) =
                Bucket { endpoint: endpoint.into(), ..at(path) }.objects().unwrap();
            let url = signer
                .signed_url(reqwest::Method::GET, &Path::from("d"), Duration::from_secs(9))
                .await
                .unwrap();
            format!("{}{}", url.host_str().unwrap(), url.path())
        };
        assert_eq!(url("", "plain").await, "plain.s3.us-east-1.amazonaws.com/d");
        assert_eq!(url("", "example.com").await, "s3.us-east-1.amazonaws.com/example.com/d");
        assert_eq!(
            url("https://store.example/allowed", "other").await,
            "store.example/allowed/other/d"
        );
    }

    /// No store that runs here lacks bulk deletes or demands encryption, so this looks at the requests.
    #[tokio::test]
    async fn objects_are_encrypted_as_asked_and_deleted_one_by_one() {
        use object_store::ObjectStoreExt as _;
        use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
        let _ = rustls::crypto::ring::default_provider().install_default();
        let listener = tokio::net::TcpListener::bind("127.0.0.1:0").await.unwrap();
        let request = async || {
            let (mut socket, mut head) = (listener.accept().await.unwrap().0, Vec::new());
            while !head.ends_with(b"\r\n\r\n") {
                head.push(socket.read_u8().await.unwrap());
            }
            socket.write_all(b"HTTP/1.1 200 OK\r\netag: \"1\"\r\nconnection: close\r\ncontent-length: 0\r\n\r\n").await.unwrap();
            String::from_utf8(head).unwrap()
        };
        let credentials =
            Credentials { id: "id".into(), secret: Hidden("secret".into()), token: None };
        for (algorithm, key_id, headers) in [
            ("AES256", "", &["x-amz-server-side-encryption: AES256"][..]),
            (
                "",
                "alias/etcd",
                &["x-amz-server-side-encryption: aws:kms\r", "-aws-kms-key-id: alias/etcd"],
            ),
            (
                "aws:kms:dsse",
                "k",
                &["x-amz-server-side-encryption: aws:kms:dsse", "-aws-kms-key-id: k"],
            ),
        ] {
            let builder = s3_builder(
                "",
                Some(&credentials),
                &Encryption { algorithm: algorithm.into(), key_id: key_id.into() },
            );
            let builder = builder.unwrap().with_bucket_name("b").with_allow_http(true);
            let objects = builder
                .with_endpoint(format!("http://{}", listener.local_addr().unwrap()))
                .build()
                .unwrap();
            let path = Path::from("d");
            let (_, put) = tokio::join!(objects.put(&path, Vec::new().into()), request());
            assert!(headers.iter().all(|header| put.contains(header)), "{put}");
            let (_, delete) = tokio::join!(objects.delete(&path), request());
            assert!(delete.starts_with("DELETE /b/d "), "{delete}");
        }
    }

    #[test]
    fn workload_identity_federation_is_refused_by_name() {
        let key = GoogleKey::ServiceAccount(Hidden(
            r#"{"type": "external_account", "audience": "x"}"#.into(),
        ));
        let error = Bucket { provider: Provider::Google(Some(key)), ..at("b") }
            .store()
            .map(drop)
            .unwrap_err()
            .to_string();
        assert!(error.contains(r#"type "external_account", which is not supported"#), "{error}");
    }

    #[test]
    fn without_path_style_the_bucket_is_part_of_the_host() {
        assert_eq!(with_host("https://s3.example:9000", "b"), "https://b.s3.example:9000");
    }

    #[test]
    fn what_cannot_work_is_refused_before_anything_is_sent() {
        let _ = rustls::crypto::ring::default_provider().install_default();
        let azure =
            Provider::Azure { account: "account".into(), key: Some(Hidden("c2VjcmV0".into())) };
        let google = Provider::Google(Some(GoogleKey::Token(Hidden("secret".into()))));
        for (field, provider) in [("s3", s3()), ("abs", azure), ("gcs", google)] {
            let good = Bucket { endpoint: "https://127.0.0.1:1".into(), provider, ..at("b") };
            good.store().map(drop).unwrap();
            Bucket { endpoint: String::new(), ..good.clone() }.store().map(drop).unwrap();
            Bucket { endpoint: "https://127.0.0.1:1/".into(), ..good.clone() }
                .store()
                .map(drop)
                .unwrap();
            let refused = |bucket: Bucket| bucket.store().map(drop).unwrap_err().to_string();
            let plain = refused(Bucket { endpoint: "http://127.0.0.1:1".into(), ..good.clone() });
            assert!(
                plain.starts_with(&format!("{field}.endpoint")) && plain.contains("https://"),
                "{plain}"
            );
            for bad in [
                "https://127.0.0.1:90000",
                "https://127.0.0.300:1",
                "https://a b",
                "https://${S3_ENDPOINT}",
            ] {
                let why = refused(Bucket { endpoint: bad.into(), ..good.clone() });
                assert!(why.starts_with(&format!("{field}.endpoint")), "{why}");
            }
            assert!(
                refused(Bucket { path: "a b/c".into(), ..good.clone() })
                    .starts_with(&format!("{field}.path"))
            );
            let ca = refused(Bucket {
                ca: Some(b"-----BEGIN CERTIFICATE-----".to_vec()),
                ..good.clone()
            });
            assert!(ca.starts_with(field) && ca.contains("CA"), "{ca}");
            let shown = format!("{good:?}");
            assert!(!shown.contains("secret\"") && !shown.contains("c2Vj"), "{shown}");
        }
        let torn = Provider::Google(Some(GoogleKey::Token(Hidden("WARNING\nsecret".into()))));
        let quoted = Provider::Azure { account: "\"account\"".into(), key: None };
        for provider in [torn, quoted] {
            let error = Bucket { provider, ..at("b") }.store().map(drop).unwrap_err().to_string();
            assert!(
                error.contains("an invalid character") && !error.contains("secret\""),
                "{error}"
            );
        }
        let no_key =
            |key: &str| Provider::Google(Some(GoogleKey::ServiceAccount(Hidden(key.into()))));
        for key in [
            "",
            "{}",
            r#""secret""#,
            r#"{"client_email": "a", "private_key_id": "b", "private_key": "secret"}"#,
        ] {
            let error = Bucket { provider: no_key(key), ..at("b") }
                .store()
                .map(drop)
                .unwrap_err()
                .to_string();
            assert!(error.starts_with("gcs") && !error.contains("secret"), "{error}");
        }
    }
}
