//! Tests that delayed responses from followers do not confirm the leadership of a partitioned leader.

use std::collections::BTreeSet;
use std::io;
use std::net::SocketAddr;
use std::pin::{Pin, pin};
use std::sync::{Arc, Mutex};
use std::task::{Context, Poll, Waker};
use std::time::Duration;

use disk::faulty::FaultyDisk;
use futures::FutureExt;
use futures::future::BoxFuture;
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};
use tokio::time::Instant;

use super::harness::{Broker, batch, leader, plans, produce, produce_somewhere, start_all, until};
use crate::metadata::topic_config::TopicConfig;
use crate::partition::Acks;
use crate::raft::GroupStatus;
use crate::runtime::{BoxStream, Listener, Net, TcpNet};

/// One broker's network, which can delay incoming responses and drop outgoing requests.
#[derive(Clone, Default)]
struct DelayingNet(Arc<Mutex<State>>);

#[derive(Default)]
struct State {
    /// Addresses whose incoming data is currently held back.
    held: BTreeSet<String>,
    /// True if all outgoing data is dropped.
    mute: bool,
    waiting: Vec<Waker>,
}

impl DelayingNet {
    fn hold(&self, addr: &str) {
        self.0.lock().unwrap().held.insert(addr.to_owned());
    }

    fn release(&self, addr: &str) {
        let mut state = self.0.lock().unwrap();
        state.held.remove(addr);
        state.waiting.drain(..).for_each(Waker::wake);
    }
}

impl Net for DelayingNet {
    fn listen(&self, addr: SocketAddr) -> BoxFuture<'_, io::Result<Box<dyn Listener>>> {
        async move { TcpNet.listen(addr).await }.boxed()
    }

    fn connect<'a>(&'a self, addr: &'a str, deadline: Duration) -> BoxFuture<'a, io::Result<BoxStream>> {
        async move {
            let stream = TcpNet.connect(addr, deadline).await?;
            Ok(Box::new(DelayedStream { stream, addr: addr.to_owned(), net: self.clone() }) as BoxStream)
        }
        .boxed()
    }
}

struct DelayedStream {
    stream: BoxStream,
    addr: String,
    net: DelayingNet,
}

impl AsyncRead for DelayedStream {
    fn poll_read(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        buf: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        let net = self.net.clone();
        let mut state = net.0.lock().unwrap();
        if state.held.contains(&self.addr) {
            state.waiting.push(cx.waker().clone());
            return Poll::Pending;
        }
        Pin::new(&mut self.stream).poll_read(cx, buf)
    }
}

impl AsyncWrite for DelayedStream {
    fn poll_write(mut self: Pin<&mut Self>, cx: &mut Context<'_>, bytes: &[u8]) -> Poll<io::Result<usize>> {
        if self.net.0.lock().unwrap().mute {
            return Poll::Ready(Ok(bytes.len()));
        }
        Pin::new(&mut self.stream).poll_write(cx, bytes)
    }

    fn poll_flush(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_flush(cx)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_shutdown(cx)
    }
}

fn status(broker: &Broker) -> GroupStatus {
    broker.groups.status(broker.replica().unwrap().group()).unwrap()
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn answers_to_what_was_sent_before_a_read_do_not_prove_it() {
    let mut plans = plans(|| Arc::new(FaultyDisk::quiet())).await;
    let nets: Vec<DelayingNet> = plans.iter().map(|_| DelayingNet::default()).collect();
    plans.iter_mut().zip(&nets).for_each(|(plan, net)| plan.net = Arc::new(net.clone()));
    let brokers = start_all(&plans).await;
    brokers[0].create(1, 3, TopicConfig::default()).await;
    produce_somewhere(&brokers.iter().collect::<Vec<_>>(), batch(0, 1, None)).await;
    let lead = leader(&brokers).await;
    let (id, replica) = (lead.metadata.me().0, lead.replica().unwrap());
    let ends = |broker: &Broker| status(broker).last_index;
    let told = || status(lead).matched.values().all(|matched| *matched == ends(lead));
    until("all replicas have acknowledged the same last entry", || {
        brokers.iter().all(|broker| ends(broker) == ends(lead)) && told()
    })
    .await;

    // Both followers append and acknowledge one more entry, but their responses are held back.
    let net = plans.iter().zip(&nets).find(|(plan, _)| plan.id == id).unwrap().1;
    let others: Vec<&String> = plans.iter().filter(|plan| plan.id != id).map(|plan| &plan.addr).collect();
    others.iter().for_each(|addr| net.hold(addr));
    let before = ends(lead);
    #[expect(
        clippy::disallowed_methods,
        reason = "the write must run concurrently with the rest of the test"
    )]
    let write = tokio::spawn({
        let replica = replica.clone();
        async move { produce(&replica, batch(1, 1, None), Acks::All).await }
    });
    until("all replicas have the new entry", || brokers.iter().all(|broker| ends(broker) > before)).await;
    net.0.lock().unwrap().mute = true;

    let mut read = pin!(replica.read_index(Instant::now() + Duration::from_millis(500)));
    assert!(futures::poll!(&mut read).is_pending());
    net.release(others[0]);
    until("the entry is committed", || status(lead).committed == ends(lead)).await;
    net.release(others[1]);
    let proven = read.await;
    assert!(
        proven.is_err(),
        "read index must fail without a quorum contacted after the read began, got {proven:?}"
    );
    write.abort();
    for broker in brokers {
        broker.kill().await;
    }
}
