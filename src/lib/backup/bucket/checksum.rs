//! Adds a signed `Content-MD5` header to each upload into an S3-compatible store.
//!
//! A bucket with Object Lock refuses an upload without a checksum. object_store can send only
//! Amazon's newer checksums, which some compatible stores reject even without Object Lock.
//! `Content-MD5` is part of the original API. A strict store refuses a header that the signature does
//! not cover, so the request is signed again.

use async_trait::async_trait;
use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use etcd_operator_types::unhex;
use http_body_util::BodyExt as _;
use md5::{Digest as _, Md5};
use object_store::ClientOptions;
use object_store::aws::{
    AmazonS3, AmazonS3Builder, AmazonS3ConfigKey, AwsAuthorizer, AwsCredentialProvider,
};
use object_store::client::{
    HttpClient, HttpConnector, HttpError, HttpErrorKind, HttpRequest, HttpResponse, HttpService,
};
use reqwest::Method;
use reqwest::header::{AUTHORIZATION, HeaderValue};

use crate::http::Http;

/// The region for which object_store signs if none is set.
const DEFAULT_REGION: &str = "us-east-1";
/// The header in which the first signature has left the SHA-256 of the body.
const BODY_SHA256: &str = "x-amz-content-sha256";

/// Builds a client whose uploads have the header. `builder` must already connect through `http`.
pub(super) fn build_with_md5(
    builder: AmazonS3Builder,
    http: Http,
) -> object_store::Result<AmazonS3> {
    // Only a finished client reveals the source of its credentials, which may be a workload identity.
    let credentials = builder.clone().build()?.credentials().clone();
    let region = builder.get_config_value(&AmazonS3ConfigKey::Region);
    let region = region.unwrap_or_else(|| DEFAULT_REGION.to_owned());
    let signer = Signer { credentials: credentials.clone(), region };
    builder.with_credentials(credentials).with_http_connector(Md5Connector { http, signer }).build()
}

#[derive(Debug)]
struct Md5Connector {
    http: Http,
    signer: Signer,
}

#[derive(Debug)]
struct Md5Client {
    inner: HttpClient,
    signer: Signer,
}

#[derive(Clone, Debug)]
struct Signer {
    credentials: AwsCredentialProvider,
    region: String,
}

impl HttpConnector for Md5Connector {
    fn connect(&self, options: &ClientOptions) -> object_store::Result<HttpClient> {
        let inner = self.http.connect(options)?;
        Ok(HttpClient::new(Md5Client { inner, signer: self.signer.clone() }))
    }
}

#[async_trait]
impl HttpService for Md5Client {
    async fn call(&self, mut request: HttpRequest) -> Result<HttpResponse, HttpError> {
        if request.method() == Method::PUT {
            add_md5(&mut request).await?;
            self.signer.sign_again(&mut request).await.map_err(invalid_request)?;
        }
        self.inner.execute(request).await
    }
}

async fn add_md5(request: &mut HttpRequest) -> Result<(), HttpError> {
    let mut digest = Md5::new();
    let mut body = request.body().clone();
    while let Some(frame) = body.frame().await {
        digest.update(frame?.into_data().unwrap_or_default());
    }
    let value = HeaderValue::try_from(STANDARD.encode(digest.finalize()));
    request.headers_mut().insert("content-md5", value.map_err(invalid_request)?);
    Ok(())
}

impl Signer {
    /// The environment can tell object_store not to sign the request, or not to sign its body. Both
    /// choices are kept.
    async fn sign_again(&self, request: &mut HttpRequest) -> object_store::Result<()> {
        if !request.headers().contains_key(AUTHORIZATION) {
            return Ok(());
        }
        let credential = self.credentials.get_credential().await?;
        let header = request.headers().get(BODY_SHA256);
        let body_sha256 = header.and_then(|value| unhex(value.to_str().ok()?));
        AwsAuthorizer::new(&credential, "s3", &self.region)
            .with_sign_payload(body_sha256.is_some())
            .try_authorize(request, body_sha256.as_deref())
    }
}

fn invalid_request(error: impl std::error::Error + Send + Sync + 'static) -> HttpError {
    HttpError::new(HttpErrorKind::Request, error)
}
