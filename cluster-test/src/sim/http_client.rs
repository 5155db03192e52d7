//! HTTP requests to a simulated broker.

use std::time::Duration;

use anyhow::{Context as _, Result, ensure};
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::time::timeout;
use turmoil::net::TcpStream;

use super::broker_machine::HTTP_PORT;
use super::sim_cluster::SimCluster;

const RESPONSE_TIMEOUT: Duration = Duration::from_secs(2);

pub(super) async fn check_ready(broker: u32) -> Result<()> {
    call_http(broker, "GET /health/ready", "").await.map(drop)
}

pub(super) async fn has_withdrawn(broker: u32) -> bool {
    check_ready(broker).await.is_err_and(|error| error.to_string().contains("has withdrawn"))
}

/// Returns the response with its headers. Fails with the response unless its status is 200.
pub(super) async fn call_http(broker: u32, request_line: &str, body: &str) -> Result<String> {
    let (host, length) = (SimCluster::Original.host_name(broker), body.len());
    let headers = format!(
        "host: {host}\r\nconnection: close\r\ncontent-type: application/json\r\ncontent-length: {length}"
    );
    let mut stream = TcpStream::connect(format!("{host}:{HTTP_PORT}")).await?;
    stream.write_all(format!("{request_line} HTTP/1.1\r\n{headers}\r\n\r\n{body}").as_bytes()).await?;
    let mut response = String::new();
    timeout(RESPONSE_TIMEOUT, stream.read_to_string(&mut response))
        .await
        .with_context(|| format!("{request_line} on {host}"))??;
    ensure!(response.starts_with("HTTP/1.1 200"), "{request_line} on {host}: {response:?}");
    Ok(response)
}
