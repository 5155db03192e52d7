//! A minimal HTTP endpoint that responds to every request with 200 OK as fast as possible.

#![expect(
    clippy::disallowed_methods,
    reason = "the endpoint uses real sockets, and its tasks end with the process"
)]

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use anyhow::Result;
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::{TcpListener, TcpStream};
use tokio::task::JoinHandle;

pub(super) struct WebhookSink {
    port: u16,
    request_count: Arc<AtomicU64>,
    accept_task: JoinHandle<()>,
}

impl WebhookSink {
    pub(super) async fn start() -> Result<Self> {
        let listener = TcpListener::bind("127.0.0.1:0").await?;
        let (port, request_count) = (listener.local_addr()?.port(), Arc::new(AtomicU64::new(0)));
        let counter = Arc::clone(&request_count);
        let accept_task = tokio::spawn(async move {
            while let Ok((stream, _)) = listener.accept().await {
                let counter = Arc::clone(&counter);
                tokio::spawn(async move { drop(serve_connection(stream, &counter).await) });
            }
        });
        Ok(Self { port, request_count, accept_task })
    }

    pub(super) fn url(&self) -> String {
        format!("http://127.0.0.1:{}/orders", self.port)
    }

    pub(super) fn request_count(&self) -> u64 {
        self.request_count.load(Ordering::Relaxed)
    }
}

impl Drop for WebhookSink {
    fn drop(&mut self) {
        self.accept_task.abort();
    }
}

/// Serves one connection: reads each request according to its `content-length` and responds with 200 OK.
async fn serve_connection(mut stream: TcpStream, request_count: &AtomicU64) -> Result<()> {
    let mut buffer = Vec::with_capacity(16 << 10);
    loop {
        let header_end = loop {
            if let Some(position) = buffer.windows(4).position(|window| window == b"\r\n\r\n") {
                break position + 4;
            }
            if stream.read_buf(&mut buffer).await? == 0 {
                return Ok(());
            }
        };
        let head = String::from_utf8_lossy(&buffer[..header_end]).to_ascii_lowercase();
        let length = head.lines().find_map(|line| line.strip_prefix("content-length:"));
        let request_length = header_end + length.map_or(Ok(0), |length| length.trim().parse())?;
        while buffer.len() < request_length {
            if stream.read_buf(&mut buffer).await? == 0 {
                return Ok(());
            }
        }
        buffer.drain(..request_length);
        request_count.fetch_add(1, Ordering::Relaxed);
        stream.write_all(b"HTTP/1.1 200 OK\r\ncontent-length: 0\r\n\r\n").await?;
    }
}
