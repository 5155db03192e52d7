//! A minimal HTTP GET client for a broker's health and metrics endpoints.

use std::net::SocketAddr;
use std::time::Duration;

use tokio::io::{AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt};
use tokio::net::TcpStream;

/// Maximum number of response bytes to read. A health response is a few KiB, and a metrics page a few hundred
/// KiB.
const MAX_RESPONSE_BYTES: u64 = 16 * 1024 * 1024;

/// The status and body of an HTTP response.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ProbeResponse {
    /// Status code, for example 200.
    pub status: u16,
    /// Body as text.
    pub body: String,
}

/// Sends a GET request for `path` to a broker. `timeout` covers the whole exchange, including the connect.
///
/// # Errors
/// Returns the I/O error, `TimedOut`, or `InvalidData` if the response is not valid HTTP.
pub async fn http_get(address: SocketAddr, path: &str, timeout: Duration) -> std::io::Result<ProbeResponse> {
    let exchange = async { http_get_over(TcpStream::connect(address).await?, address, path).await };
    tokio::time::timeout(timeout, exchange).await.unwrap_or_else(|_| Err(std::io::ErrorKind::TimedOut.into()))
}

/// Like [`http_get`], but uses an existing connection and has no timeout.
///
/// # Errors
/// Fails on an I/O error, or if the response is not valid HTTP.
pub async fn http_get_over(
    mut stream: impl AsyncRead + AsyncWrite + Unpin,
    address: SocketAddr,
    path: &str,
) -> std::io::Result<ProbeResponse> {
    // With HTTP/1.0, the server never uses chunked encoding and closes the connection after the response.
    let request = format!("GET {path} HTTP/1.0\r\nHost: {address}\r\n\r\n");
    stream.write_all(request.as_bytes()).await?;
    let mut bytes = Vec::new();
    stream.take(MAX_RESPONSE_BYTES).read_to_end(&mut bytes).await?;
    parse(&bytes).ok_or_else(|| std::io::Error::new(std::io::ErrorKind::InvalidData, "invalid HTTP response"))
}

fn parse(bytes: &[u8]) -> Option<ProbeResponse> {
    let text = String::from_utf8_lossy(bytes);
    let (head, body) = text.split_once("\r\n\r\n")?;
    let status = head.lines().next()?.split_whitespace().nth(1)?.parse().ok()?;
    Some(ProbeResponse { status, body: body.to_owned() })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn status_and_body_are_parsed() {
        let response = parse(b"HTTP/1.1 503 Service Unavailable\r\ncontent-length: 2\r\n\r\nno").unwrap();
        assert_eq!(response, ProbeResponse { status: 503, body: "no".into() });
    }

    #[tokio::test]
    async fn request_uses_http_1_0_to_avoid_chunked_encoding() {
        let listener = tokio::net::TcpListener::bind("127.0.0.1:0").await.unwrap();
        let address = listener.local_addr().unwrap();
        let server = async {
            let (mut stream, _) = listener.accept().await.unwrap();
            let mut request = [0; 1024];
            let bytes = stream.read(&mut request).await.unwrap();
            let is_http_1_0 = request[..bytes].starts_with(b"GET /x HTTP/1.0\r\n");
            let response = if is_http_1_0 {
                "\r\n\r\nwhole"
            } else {
                "\r\ntransfer-encoding: chunked\r\n\r\n5\r\nwhole\r\n0\r\n\r\n"
            };
            stream.write_all(format!("HTTP/1.1 200 OK{response}").as_bytes()).await.unwrap();
        };
        let ((), response) = tokio::join!(server, http_get(address, "/x", Duration::from_secs(10)));
        assert_eq!(response.unwrap(), ProbeResponse { status: 200, body: "whole".into() });
    }

    #[test]
    fn malformed_response_is_rejected() {
        assert_eq!(parse(b"\x00\x01garbage"), None);
        assert_eq!(parse(b"HTTP/1.1 \r\n\r\n"), None);
    }
}
