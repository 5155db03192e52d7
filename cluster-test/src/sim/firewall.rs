//! A stateful firewall on one machine, which blocks the connections that the machine opens but not those that it accepts.

use std::collections::BTreeMap;
use std::io;
use std::pin::Pin;
use std::sync::{Arc, Mutex};
use std::task::{Context, Poll, Waker, ready};

use disk::locked;
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};
use turmoil::net::TcpStream;

/// The effect of a rule.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum FirewallAction {
    /// Connections stall until the rule is removed.
    Drop,
    /// Connections fail.
    Reject,
}

/// The rules by destination host, each with the tasks that it has stalled.
#[derive(Debug, Default)]
pub(super) struct OutboundFirewall(Mutex<BTreeMap<String, (FirewallAction, Vec<Waker>)>>);

impl OutboundFirewall {
    pub(super) fn set_rule(&self, host: &str, action: Option<FirewallAction>) {
        let mut rules = locked(&self.0);
        rules.remove(host).into_iter().flat_map(|(_, stalled)| stalled).for_each(Waker::wake);
        rules.extend(action.map(|action| (host.to_owned(), (action, Vec::new()))));
    }

    /// Connects to `host:port`.
    pub(super) async fn connect(self: Arc<Self>, address: &str) -> io::Result<FilteredStream> {
        let host = address.rsplit_once(':').map_or(address, |(host, _)| host).to_owned();
        std::future::poll_fn(|context| self.poll_open(&host, context)).await?;
        Ok(FilteredStream { stream: TcpStream::connect(address).await?, firewall: self, host })
    }

    fn poll_open(&self, host: &str, context: &Context<'_>) -> Poll<io::Result<()>> {
        match locked(&self.0).get_mut(host) {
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
}

impl AsyncRead for FilteredStream {
    fn poll_read(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        ready!(self.firewall.poll_open(&self.host, context))?;
        Pin::new(&mut self.stream).poll_read(context, buffer)
    }
}

impl AsyncWrite for FilteredStream {
    fn poll_write(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        bytes: &[u8],
    ) -> Poll<io::Result<usize>> {
        ready!(self.firewall.poll_open(&self.host, context))?;
        Pin::new(&mut self.stream).poll_write(context, bytes)
    }

    fn poll_flush(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_flush(context)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_shutdown(context)
    }
}
