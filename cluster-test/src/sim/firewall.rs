//! A stateful firewall on one machine, which blocks or slows the connections that the machine opens but not those that it
//! accepts.

use std::collections::BTreeMap;
use std::io;
use std::pin::Pin;
use std::sync::{Arc, Mutex};
use std::task::{Context, Poll, Waker, ready};

use disk::locked;
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};
use tokio::time::Instant;
use turmoil::net::TcpStream;

use super::bandwidth_limit::{BandwidthLimit, CHUNK_BYTES, ChunkTimer};

/// The effect of a rule.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum FirewallAction {
    /// Connections stall until the rule is removed.
    Drop,
    /// Connections fail.
    Reject,
}

#[derive(Debug, Clone, Copy)]
enum Direction {
    Read,
    Write,
}

#[derive(Debug, Default)]
pub(super) struct OutboundFirewall {
    /// By destination host, each with the tasks that it has stalled.
    rules: Mutex<BTreeMap<String, (FirewallAction, Vec<Waker>)>>,
    /// By destination host and [`Direction`].
    limits: Mutex<BTreeMap<String, [BandwidthLimit; 2]>>,
}

impl OutboundFirewall {
    pub(super) fn set_rule(&self, host: &str, action: Option<FirewallAction>) {
        let mut rules = locked(&self.rules);
        rules.remove(host).into_iter().flat_map(|(_, stalled)| stalled).for_each(Waker::wake);
        rules.extend(action.map(|action| (host.to_owned(), (action, Vec::new()))));
    }

    pub(super) fn set_bandwidth(&self, host: &str, bytes_per_second: Option<u64>) {
        let mut limits = locked(&self.limits);
        limits.remove(host);
        limits.extend(bytes_per_second.map(|rate| (host.to_owned(), [BandwidthLimit::new(rate); 2])));
    }

    /// Returns how many of the `wanted` bytes may pass at once.
    fn chunk_len(&self, host: &str, wanted: usize) -> usize {
        if locked(&self.limits).contains_key(host) { wanted.min(CHUNK_BYTES) } else { wanted }
    }

    fn reserve(&self, host: &str, direction: Direction, bytes: usize) -> Option<Instant> {
        Some(locked(&self.limits).get_mut(host)?[direction as usize].reserve(bytes))
    }

    /// Connects to `host:port`.
    pub(super) async fn connect(self: Arc<Self>, address: &str) -> io::Result<FilteredStream> {
        let host = address.rsplit_once(':').map_or(address, |(host, _)| host).to_owned();
        std::future::poll_fn(|context| self.poll_open(&host, context)).await?;
        let (read_timer, write_timer) = Default::default();
        Ok(FilteredStream {
            stream: TcpStream::connect(address).await?,
            firewall: self,
            host,
            read_timer,
            write_timer,
        })
    }

    fn poll_open(&self, host: &str, context: &Context<'_>) -> Poll<io::Result<()>> {
        match locked(&self.rules).get_mut(host) {
            None => Poll::Ready(Ok(())),
            Some((FirewallAction::Reject, _)) => Poll::Ready(Err(io::ErrorKind::ConnectionRefused.into())),
            Some((FirewallAction::Drop, stalled)) => {
                stalled.push(context.waker().clone());
                Poll::Pending
            }
        }
    }
}

/// A connection that later rules also apply to.
pub(super) struct FilteredStream {
    stream: TcpStream,
    firewall: Arc<OutboundFirewall>,
    host: String,
    read_timer: ChunkTimer,
    write_timer: ChunkTimer,
}

impl AsyncRead for FilteredStream {
    fn poll_read(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        ready!(self.firewall.poll_open(&self.host, context))?;
        ready!(self.read_timer.poll_elapsed(context));
        let len = self.firewall.chunk_len(&self.host, buffer.remaining());
        let before = buffer.filled().len();
        if len == buffer.remaining() {
            ready!(Pin::new(&mut self.stream).poll_read(context, buffer))?;
        } else {
            let mut chunk = ReadBuf::new(buffer.initialize_unfilled_to(len));
            ready!(Pin::new(&mut self.stream).poll_read(context, &mut chunk))?;
            let read = chunk.filled().len();
            buffer.advance(read);
        }
        let end = self.firewall.reserve(&self.host, Direction::Read, buffer.filled().len() - before);
        self.read_timer.start(end);
        Poll::Ready(Ok(()))
    }
}

impl AsyncWrite for FilteredStream {
    fn poll_write(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        bytes: &[u8],
    ) -> Poll<io::Result<usize>> {
        ready!(self.firewall.poll_open(&self.host, context))?;
        ready!(self.write_timer.poll_elapsed(context));
        let len = self.firewall.chunk_len(&self.host, bytes.len());
        let written = ready!(Pin::new(&mut self.stream).poll_write(context, &bytes[..len]))?;
        let end = self.firewall.reserve(&self.host, Direction::Write, written);
        self.write_timer.start(end);
        Poll::Ready(Ok(written))
    }

    fn poll_flush(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_flush(context)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_shutdown(context)
    }
}
