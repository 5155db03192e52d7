//! Diagnoses an address at which no broker serves gRPC. The usual cause is that it is another port of the
//! broker.

use std::time::Duration;

use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;
use wire::api_error::ApiError;
use wire::error_code::ErrorCode;

/// Timeout for probing one address.
const PROBE_TIMEOUT: Duration = Duration::from_millis(500);
/// A minimal HTTP request, sent only to identify the kind of server.
const PROBE_REQUEST: &[u8] = b"GET / HTTP/1.0\r\n\r\n";

const HTTP_SERVER_REASON: &str = "an HTTP/1.1 server is listening there, such as a broker's listener for the console, health checks \
         and metrics";
/// Possible causes of a connection that is closed without a response. Follows the address in a sentence.
const CLOSED_CONNECTION_REASON: &str = "closes every connection immediately; the address may be a broker at \
    its connection limit, a broker's Kafka or peer port, or a proxy whose broker is down";

/// Improves a connection error by probing what is listening at `addresses`. Other errors are returned
/// unchanged.
pub(crate) async fn diagnose(error: ApiError, addresses: &[String]) -> ApiError {
    let connection_errors = [ErrorCode::ConnectionFailed, ErrorCode::ConnectionLost, ErrorCode::Unavailable];
    if !connection_errors.contains(&error.code) {
        return error;
    }
    let (mut http, mut closed) = (Vec::new(), Vec::new());
    for address in addresses {
        match tokio::time::timeout(PROBE_TIMEOUT, probe(address)).await {
            Ok(Ok(response)) if response.contains("altair-tls: required") => {
                let message = format!("{address} requires TLS");
                return ApiError::new(ErrorCode::ConnectionFailed, message).hint(
                    "specify the certificate authority (CA) that signed the broker's certificate with --ca \
                     FILE or ALTAIR_CA",
                );
            }
            Ok(Ok(response)) if response.starts_with("HTTP/1.") => http.push(address),
            Ok(Ok(response)) if response.is_empty() => closed.push(address),
            _ => {}
        }
    }
    let hint = "use the broker's grpc.addr; its default port is 7400";
    if let Some(address) = closed.first().filter(|_| error.definite() && closed.len() == addresses.len()) {
        return error.reason(format!("{address} {CLOSED_CONNECTION_REASON}")).hint(hint);
    }
    // If any address may be a broker, it may have processed the request before the connection was lost, so
    // keep the original error.
    let is_conclusive = error.code == ErrorCode::ConnectionFailed || http.len() == addresses.len();
    let Some(address) = http.first().filter(|_| is_conclusive) else { return error };
    ApiError::new(ErrorCode::ConnectionFailed, format!("{address} is not the gRPC address of a broker"))
        .reason(HTTP_SERVER_REASON)
        .hint(hint)
}

/// Sends an HTTP request and returns the start of the response, which is empty if the server closes the
/// connection.
async fn probe(address: &str) -> std::io::Result<String> {
    let mut stream = TcpStream::connect(address).await?;
    let mut buffer = [0; 256];
    let exchange = async {
        stream.write_all(PROBE_REQUEST).await?;
        stream.read(&mut buffer).await
    };
    let count = exchange.await.unwrap_or_default();
    Ok(String::from_utf8_lossy(buffer.get(..count).unwrap_or_default()).into_owned())
}

#[cfg(test)]
mod tests {
    use tokio::net::TcpListener;

    use super::*;

    #[tokio::test]
    async fn http_server_is_distinguished_from_unresponsive_server() {
        let [http, other] = [TcpListener::bind("127.0.0.1:0"), TcpListener::bind("127.0.0.1:0")];
        let (http, other) = (http.await.unwrap(), other.await.unwrap());
        let addresses = [&other, &http].map(|listener| listener.local_addr().unwrap().to_string());
        let serving = async {
            let mut streams = Vec::new();
            for _ in 0..3 {
                let (mut stream, _) = http.accept().await.unwrap();
                stream.write_all(b"HTTP/1.1 404 Not Found\r\n\r\n").await.unwrap();
                streams.push(stream);
            }
            streams
        };
        let lost = || ApiError::new(ErrorCode::ConnectionLost, "lost");
        let checks = async {
            let unreachable_error = ApiError::new(ErrorCode::ConnectionFailed, "connection refused");
            for diagnosed in
                [diagnose(unreachable_error, &addresses).await, diagnose(lost(), &addresses[1..]).await]
            {
                assert!(diagnosed.message.starts_with(&addresses[1]), "{diagnosed}");
            }
            assert_eq!(
                diagnose(lost(), &addresses).await,
                lost(),
                "the other address may have processed the request"
            );
        };
        let ((), _streams) = tokio::join!(checks, serving);
        assert_eq!(diagnose(lost(), &addresses[..1]).await, lost());
        let unrelated = ApiError::new(ErrorCode::UnknownTopic, "the topic does not exist");
        assert_eq!(diagnose(unrelated.clone(), &addresses).await, unrelated);
    }

    #[tokio::test]
    async fn closing_port_is_distinguished_from_unresponsive_broker() {
        let closing = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let silent = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let addresses = [&closing, &silent].map(|listener| listener.local_addr().unwrap().to_string());
        let serving = async {
            loop {
                drop(closing.accept().await.unwrap());
            }
        };
        let error = |code| ApiError::new(code, "lost the connection to broker");
        let checks = async {
            let diagnosed = diagnose(error(ErrorCode::Unavailable), &addresses[..1]).await;
            assert_eq!(
                (diagnosed.code, &diagnosed.message),
                (ErrorCode::Unavailable, &error(ErrorCode::Unavailable).message)
            );
            assert!(
                diagnosed.reason.starts_with(&addresses[0]),
                "it may be a broker with too many connections: {diagnosed}"
            );
            for (code, addresses) in
                [(ErrorCode::Unavailable, &addresses[..]), (ErrorCode::ConnectionLost, &addresses[..1])]
            {
                assert_eq!(diagnose(error(code), addresses).await, error(code));
            }
        };
        tokio::select! {
            () = serving => {}
            () = checks => {}
        }
    }
}
