//! Tests of connections that stay open but stop delivering data, as in a one-way network partition.

use std::io;
use std::net::SocketAddr;
use std::pin::Pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::task::{Context, Poll, ready};
use std::time::Duration;

use bytes::Bytes;
use futures::FutureExt;
use futures::future::BoxFuture;
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};
use uuid::Uuid;
use wire::ids::BrokerId;

use super::harness::{TestBroker, connect_brokers, create_group, leader, wait_until, write_with_retry};
use super::wal_fixture::TestWal;
use crate::raft::service::report::LINK_REPORTS_LEVEL;
use crate::raft::{PeerAddressAndDirectoryId, RaftTimingProfile};
use crate::runtime::{BoxStream, Listener, Net, TcpNet};

/// A network that can drop all incoming data on the connections that a broker has opened so far.
#[derive(Clone, Default)]
struct SilenceableNet {
    connection_count: Arc<AtomicU64>,
    silenced_below: Arc<AtomicU64>,
}

impl SilenceableNet {
    /// Connections made before this call receive no more data; later ones work.
    fn silence(&self) {
        self.silenced_below.store(self.connection_count.load(Ordering::SeqCst), Ordering::SeqCst);
    }
}

impl Net for SilenceableNet {
    fn listen(&self, addr: SocketAddr) -> BoxFuture<'_, io::Result<Box<dyn Listener>>> {
        async move { TcpNet.listen(addr).await }.boxed()
    }

    fn connect<'a>(&'a self, addr: &'a str, deadline: Duration) -> BoxFuture<'a, io::Result<BoxStream>> {
        async move {
            let stream = TcpNet.connect(addr, deadline).await?;
            let number = self.connection_count.fetch_add(1, Ordering::SeqCst);
            Ok(Box::new(SilenceableStream { stream, number, silenced_below: self.silenced_below.clone() })
                as BoxStream)
        }
        .boxed()
    }
}

struct SilenceableStream {
    stream: BoxStream,
    number: u64,
    silenced_below: Arc<AtomicU64>,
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
            if ended || self.number >= self.silenced_below.load(Ordering::SeqCst) {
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
async fn leader_reconnects_when_it_receives_no_responses() {
    let nets = [SilenceableNet::default(), SilenceableNet::default(), SilenceableNet::default()];
    let mut brokers = Vec::new();
    for (id, net) in (1..).zip(&nets) {
        brokers.push(
            TestBroker::start_with_net(
                Arc::new(net.clone()),
                id,
                &test_support::free_address().to_string(),
                TestWal::new(),
            )
            .await,
        );
    }
    connect_brokers(&brokers.iter().collect::<Vec<_>>());
    create_group(&mut brokers, 7, RaftTimingProfile::Partition).await;
    let leader_id = leader(&brokers, 7).await.id;
    let all: Vec<&TestBroker> = brokers.iter().collect();
    write_with_retry(&all, 7, "before").await;

    // The leader's appends and heartbeats still arrive, so no election starts, but the leader receives no
    // responses.
    nets.iter().zip(1..).filter(|(_, id)| *id == leader_id).for_each(|(net, _)| net.silence());
    write_with_retry(&all, 7, "after").await;
    wait_until("all replicas have both values", || all.iter().all(|broker| broker.values(7).len() >= 2))
        .await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn seed_link_does_not_hide_that_an_advertised_address_is_unreachable() {
    let (one, two) = (TestBroker::start(1).await, TestBroker::start(2).await);
    for broker in [&one, &two] {
        broker.identity.send_modify(|identity| Arc::make_mut(identity).feature_level = LINK_REPORTS_LEVEL);
    }
    let entry = |id, addr| {
        (BrokerId(id), PeerAddressAndDirectoryId { addr, directory_id: Uuid::from_u128(id.into()) })
    };
    for (broker, addr) in [(&one, one.addr.clone()), (&two, test_support::free_address().to_string())] {
        broker.groups.peers().set_feature_level(LINK_REPORTS_LEVEL);
        broker.groups.peers().set_brokers([entry(1, addr), entry(2, two.addr.clone())].into());
    }
    let use_seed_link = async {
        loop {
            two.groups.peers().monitor_closely(BrokerId(1));
            drop(
                two.groups.peers().call_addr(&one.addr, u8::MAX, Bytes::new(), Duration::from_secs(1)).await,
            );
        }
    };
    let is_detected = wait_until("both ends see the broken direction", || {
        assert!(!one.groups.peers().0.failure_detector.has_two_way_link(BrokerId(2)));
        [(&one, 2), (&two, 1)]
            .iter()
            .all(|(end, peer)| end.groups.peers().0.failure_detector.has_one_way_link(BrokerId(*peer)))
    });
    tokio::select! { () = use_seed_link => {} () = is_detected => {} }
}
