//! A backup at a URL that opens the door by itself ([`crate::Bucket::signed`]): for a node, which has no credentials.

use futures::TryStreamExt as _;
use reqwest::{Certificate, Client, redirect};
use tokio::io::AsyncRead;
use tokio_util::io::StreamReader;

use crate::bucket::{CONNECT, SILENT};
use crate::error::{Error, Reason};

/// Reads what lies there. `ca`: PEM of those that sign the store's certificate; `None` = those that browsers trust.
///
/// # Errors
/// When it cannot be opened. The URL, which is as good as the backup, is in no message.
pub async fn fetch(url: &str, ca: Option<&[u8]>) -> Result<impl AsyncRead + Send + Unpin + use<>, Error> {
    let failed = |reason, words: String| Error::Store { what: "cannot download the backup".into(), words, reason };
    let unanswered = |error: reqwest::Error| {
        let error = error.without_url();
        let causes = std::iter::successors(Some(&error as &(dyn std::error::Error + 'static)), |error| error.source());
        failed(Reason::StoreUnavailable, causes.map(ToString::to_string).collect::<Vec<_>>().join(": "))
    };
    let roots = match ca {
        Some(pem) => Certificate::from_pem_bundle(pem),
        None => webpki_root_certs::TLS_SERVER_ROOT_CERTS.iter().map(|root| Certificate::from_der(root)).collect(),
    };
    let client = Client::builder().https_only(true).redirect(redirect::Policy::none()).tls_certs_only(roots.map_err(unanswered)?);
    // No limit on the whole, which may have gigabytes.
    let client = client.connect_timeout(CONNECT).read_timeout(SILENT).build().map_err(unanswered)?;
    let answer = client.get(url).send().await.map_err(unanswered)?;
    let reason = match answer.status().as_u16() {
        200 => return Ok(StreamReader::new(Box::pin(answer.bytes_stream().map_err(std::io::Error::other)))),
        401 | 403 => Reason::StoreDenied,
        404 => Reason::StoreMissing,
        _ => Reason::StoreUnavailable,
    };
    Err(failed(reason, format!("the store responded with {}", answer.status())))
}
