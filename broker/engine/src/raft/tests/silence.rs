//! Tests of connections that stay open but stop delivering data, as in a one-way network partition.

use std::io;
use std::net::SocketAddr;
use std::pin::Pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::task::{Context, Poll, ready};
use std::time::Duration;

use futures::FutureExt;
use futures::future::BoxFuture;
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};

use super::harness::{Broker, form, introduce, leader, until, write_somewhere};
use super::wal::TestWal;
use crate::raft::Profile;
use crate::runtime::{BoxStream, Listener, Net, TcpNet};

/// A network that can drop all incoming data on the connections that a broker has opened so far.
#[derive(Clone, Default)]
struct SilenceableNet {
    made: Arc<AtomicU64>,
    silenced_upto: Arc<AtomicU64>,
}

impl SilenceableNet {
    /// Connections made before this call receive no more data; later ones work.
    fn silence(&self) {
        self.silenced_upto.store(self.made.load(Ordering::SeqCst), Ordering::SeqCst);
    }
}

impl Net for SilenceableNet {
    fn listen(&self, addr: SocketAddr) -> BoxFuture<'_, io::Result<Box<dyn Listener>>> {
        async move { TcpNet.listen(addr).await }.boxed()
    }

    fn connect<'a>(&'a self, addr: &'a str, deadline: Duration) -> BoxFuture<'a, io::Result<BoxStream>> {
        async move {
            let stream = TcpNet.connect(addr, deadline).await?;
            let number = self.made.fetch_add(1, Ordering::SeqCst);
            Ok(Box::new(SilenceableStream { stream, number, silenced_upto: self.silenced_upto.clone() })
                as BoxStream)
        }
        .boxed()
    }
}

struct SilenceableStream {
    stream: BoxStream,
    number: u64,
    silenced_upto: Arc<AtomicU64>,
}

impl AsyncRead for SilenceableStream {
    fn poll_read(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        buf: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        loop {
            let before = buf.filled().len();
            ready!(Pin::new(&mut self.stream).poll_read(cx, buf))?;
            let ended = buf.filled().len() == before;
            if ended || self.number >= self.silenced_upto.load(Ordering::SeqCst) {
                return Poll::Ready(Ok(()));
            }
            buf.set_filled(before);
        }
    }
}

impl AsyncWrite for SilenceableStream {
    fn poll_write(mut self: Pin<&mut Self>, cx: &mut Context<'_>, bytes: &[u8]) -> Poll<io::Result<usize>> {
        Pin::new(&mut self.stream).poll_write(cx, bytes)
    }

    fn poll_flush(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_flush(cx)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_shutdown(cx)
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_leader_that_is_heard_but_hears_nothing_connects_anew() {
    let nets = [SilenceableNet::default(), SilenceableNet::default(), SilenceableNet::default()];
    let mut brokers = Vec::new();
    for (id, net) in (1..).zip(&nets) {
        brokers.push(Broker::start_on(Arc::new(net.clone()), id, "127.0.0.1:0", TestWal::new()).await);
    }
    introduce(&brokers.iter().collect::<Vec<_>>());
    form(&mut brokers, 7, Profile::Partition).await;
    let lead = leader(&brokers, 7).await.id;
    let all: Vec<&Broker> = brokers.iter().collect();
    write_somewhere(&all, 7, "before").await;

    // The leader's appends and heartbeats still arrive, so no election starts, but the leader receives no
    // responses.
    nets.iter().zip(1..).filter(|(_, id)| *id == lead).for_each(|(net, _)| net.silence());
    write_somewhere(&all, 7, "after").await;
    until("all replicas have both values", || all.iter().all(|broker| broker.values(7).len() >= 2)).await;
}
