//! Finds out whether a TLS server accepts a client's certificate.

use std::io;
use std::net::SocketAddr;
use std::sync::Arc;

use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::TcpStream;
use tokio_rustls::TlsConnector;
use tokio_rustls::rustls::{AlertDescription, ClientConfig, Error};

const HTTP2: &[u8] = b"h2";
/// The client's preface, and a frame without settings.
const HTTP2_GREETING: &[u8] = b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n\0\0\0\x04\0\0\0\0\0";
const HTTP1_GREETING: &[u8] = b"GET /version HTTP/1.0\r\n\r\n";
/// How Go and rustls say that no trusted CA has signed a certificate. rustls sends `DecryptError` if a
/// trusted CA has the issuer's name, but another key.
const REFUSALS: [AlertDescription; 4] = [
    AlertDescription::UnknownCA,
    AlertDescription::BadCertificate,
    AlertDescription::CertificateUnknown,
    AlertDescription::DecryptError,
];

/// What a server has said to a client's certificate.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Answer {
    /// It has sent data.
    Accepted,
    /// It has sent an alert about the certificate.
    Refused,
}

/// Anything but data or such an alert is an error, also a closed port or a closed connection.
pub(crate) async fn answer(address: SocketAddr, config: ClientConfig) -> io::Result<Answer> {
    let Err(error) = read_first_byte(address, config).await else { return Ok(Answer::Accepted) };
    match error.get_ref().and_then(|cause| cause.downcast_ref()) {
        Some(Error::AlertReceived(alert)) if REFUSALS.contains(alert) => Ok(Answer::Refused),
        _ => Err(error),
    }
}

/// In TLS 1.3 the client's handshake ends before the server has seen the certificate, so only a read
/// shows the answer.
async fn read_first_byte(address: SocketAddr, mut config: ClientConfig) -> io::Result<u8> {
    config.alpn_protocols = vec![HTTP2.to_vec(), b"http/1.1".to_vec()];
    let tcp = TcpStream::connect(address).await?;
    let mut tls = TlsConnector::from(Arc::new(config)).connect(address.ip().into(), tcp).await?;
    let is_http2 = tls.get_ref().1.alpn_protocol() == Some(HTTP2);
    // After a refusal the write may fail, and the alert can still be read.
    let _ = tls.write_all(if is_http2 { HTTP2_GREETING } else { HTTP1_GREETING }).await;
    let _ = tls.flush().await;
    tls.read_u8().await
}
