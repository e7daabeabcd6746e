//! Downloads a backup from a signed URL ([`crate::Bucket::signed`]), for a node, which has no credentials.

use std::net::IpAddr;

use futures::TryStreamExt as _;
use reqwest::redirect;
use tokio::io::AsyncRead;
use tokio_util::io::StreamReader;

use crate::error::{Error, Reason};
use crate::http::Http;

/// Opens the download. `ca` has the store's CAs in PEM format, if they are not public ones; `address` replaces DNS.
///
/// # Errors
/// When it cannot be opened. The URL, which is as good as the backup, is in no message.
pub async fn fetch(
    url: &str,
    ca: Option<&[u8]>,
    address: Option<IpAddr>,
) -> Result<impl AsyncRead + Send + Unpin + use<>, Error> {
    let failed = |reason, words: String| Error::Store {
        what: "cannot download the backup".into(),
        words,
        reason,
    };
    let unanswered = |error: reqwest::Error| {
        let error = error.without_url();
        let causes =
            std::iter::successors(Some(&error as &(dyn std::error::Error + 'static)), |error| {
                error.source()
            });
        failed(
            Reason::StoreUnavailable,
            causes.map(ToString::to_string).collect::<Vec<_>>().join(": "),
        )
    };
    let http = Http::new(ca, false).map_err(Error::Config)?.resolving(url, address);
    let client = http.builder().redirect(redirect::Policy::none()).build().map_err(unanswered)?;
    let answer = client.get(url).send().await.map_err(unanswered)?;
    let reason = match answer.status().as_u16() {
        200 => {
            return Ok(StreamReader::new(Box::pin(
                answer.bytes_stream().map_err(std::io::Error::other),
            )));
        }
        401 | 403 => Reason::StoreDenied,
        404 => Reason::StoreMissing,
        _ => Reason::StoreUnavailable,
    };
    Err(failed(reason, format!("the store responded with {}", answer.status())))
}
