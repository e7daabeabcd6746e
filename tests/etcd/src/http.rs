//! Single HTTP requests, so that no test needs curl.

use std::io::{self, BufRead as _, BufReader, Read, Write};
use std::net::{SocketAddr, TcpStream};
use std::path::Path;
use std::sync::Arc;

use rustls::{ClientConnection, StreamOwned};

use crate::wait::PATIENCE;

/// A server at a URL of the form `SCHEME://IP:PORT`.
pub struct Server<'a> {
    /// Its URL.
    pub url: &'a str,
    /// The client's certificate, for HTTPS. Its `.key` and `ca.crt` are in the same directory.
    pub certificate: Option<&'a Path>,
}

/// A response with a status of 2xx.
pub struct Response {
    head: String,
    /// Its body.
    pub body: String,
}

impl Server<'_> {
    /// Sends a GET. Any status but 2xx is an error.
    pub fn get(&self, path: &str) -> io::Result<Response> {
        self.send(format!("GET {path} HTTP/1.0\r\n\r\n").as_bytes())
    }

    /// Sends a POST with these header lines. Any status but 2xx is an error.
    pub fn post(&self, path: &str, headers: &[&str], body: &[u8]) -> io::Result<Response> {
        let start = format!("POST {path} HTTP/1.0\r\nContent-Length: {}", body.len());
        let head = [&[start.as_str()], headers].concat().join("\r\n");
        self.send(&[head.as_bytes(), b"\r\n\r\n", body].concat())
    }

    fn send(&self, request: &[u8]) -> io::Result<Response> {
        let (scheme, address) = self.url.split_once("://").unwrap();
        let address: SocketAddr = address.parse().unwrap();
        let stream = TcpStream::connect(address)?;
        stream.set_nodelay(true)?;
        stream.set_read_timeout(Some(PATIENCE))?;
        if scheme == "http" {
            return exchange(stream, request);
        }
        let file = self.certificate.expect("HTTPS needs a certificate");
        let ca = std::fs::read(file.with_file_name("ca.crt")).unwrap();
        let certificate = std::fs::read(file).unwrap();
        let key = std::fs::read(file.with_extension("key")).unwrap();
        let config = etcd_operator_tls::client_config(&ca, Some((&certificate, &key))).unwrap();
        let connection = ClientConnection::new(Arc::new(config), address.ip().into()).unwrap();
        exchange(StreamOwned::new(connection, stream), request)
    }
}

impl Response {
    /// The value of a header.
    pub fn header(&self, wanted: &str) -> Option<&str> {
        let mut headers = self.head.lines().filter_map(|line| line.split_once(": "));
        headers.find(|(name, _)| name.eq_ignore_ascii_case(wanted)).map(|(_, value)| value)
    }
}

fn exchange(mut stream: impl Read + Write, request: &[u8]) -> io::Result<Response> {
    stream.write_all(request)?;
    let mut reader = BufReader::new(stream);
    let mut response = Response { head: String::new(), body: String::new() };
    while reader.read_line(&mut response.head)? > "\r\n".len() {}
    let status = response.head.split(' ').nth(1).unwrap_or_default();
    // etcd's peer port takes 5 s to close a connection, so the end of the stream is the last resort.
    let length = match response.header("Content-Length") {
        Some(length) => length.parse().unwrap(),
        None if status == "204" => 0,
        None => u64::MAX,
    };
    reader.take(length).read_to_string(&mut response.body)?;
    if !status.starts_with('2') {
        return Err(io::Error::other(response.head + &response.body));
    }
    Ok(response)
}
