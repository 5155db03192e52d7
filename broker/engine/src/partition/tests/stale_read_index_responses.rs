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
use wire::error_code::ErrorCode;

use super::conditional_writes::key_write;
use super::harness::{
    TestBroker, batch, cluster_specs, produce, produce_to_leader, start_all, test_deadline, wait_for_leader,
    wait_until,
};
use crate::metadata::topic::config::TopicConfig;
use crate::partition::{Acks, KeyCondition};
use crate::raft::RaftGroupStatus;
use crate::runtime::{BoxStream, Listener, Net, TcpNet};

/// One broker's network, which can delay incoming responses and drop outgoing requests.
#[derive(Clone, Default)]
struct DelayingNet(Arc<Mutex<DelayingNetState>>);

#[derive(Default)]
struct DelayingNetState {
    /// Addresses whose incoming data is currently held back.
    held: BTreeSet<String>,
    /// True if all outgoing data is dropped.
    drop_outgoing: bool,
    wakers: Vec<Waker>,
}

impl DelayingNet {
    fn hold(&self, addr: &str) {
        self.0.lock().unwrap().held.insert(addr.to_owned());
    }

    fn release(&self, addr: &str) {
        let mut state = self.0.lock().unwrap();
        state.held.remove(addr);
        state.wakers.drain(..).for_each(Waker::wake);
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
            state.wakers.push(cx.waker().clone());
            return Poll::Pending;
        }
        Pin::new(&mut self.stream).poll_read(cx, buf)
    }
}

impl AsyncWrite for DelayedStream {
    fn poll_write(mut self: Pin<&mut Self>, cx: &mut Context<'_>, bytes: &[u8]) -> Poll<io::Result<usize>> {
        if self.net.0.lock().unwrap().drop_outgoing {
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

fn status(broker: &TestBroker) -> RaftGroupStatus {
    broker.groups.status(broker.replica().unwrap().group()).unwrap()
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn responses_to_earlier_requests_do_not_confirm_read_index() {
    let mut specs = cluster_specs(|| Arc::new(FaultyDisk::without_crashes()));
    let nets: Vec<DelayingNet> = specs.iter().map(|_| DelayingNet::default()).collect();
    specs.iter_mut().zip(&nets).for_each(|(spec, net)| spec.net = Arc::new(net.clone()));
    let brokers = start_all(&specs).await;
    brokers[0].create_topic(1, 3, TopicConfig::default()).await;
    produce_to_leader(&brokers.iter().collect::<Vec<_>>(), batch(0, 1, None)).await;
    let leader_broker = wait_for_leader(&brokers).await;
    let (id, replica) = (leader_broker.metadata.broker_id().0, leader_broker.replica().unwrap());
    let last_index = |broker: &TestBroker| status(broker).last_index;
    let all_acknowledged =
        || status(leader_broker).matched.values().all(|matched| *matched == last_index(leader_broker));
    wait_until("all replicas have acknowledged the same last entry", || {
        brokers.iter().all(|broker| last_index(broker) == last_index(leader_broker)) && all_acknowledged()
    })
    .await;

    // A silent member of the preferred quorum is not counted, and the other follower confirms in its place.
    let net = specs.iter().zip(&nets).find(|(spec, _)| spec.id == id).unwrap().1;
    let silent = specs.iter().position(|spec| spec.id != id).unwrap();
    let silent_id = brokers[silent].replica().unwrap().id().0;
    let mut quorum = BTreeSet::from([replica.id().0, silent_id]);
    net.hold(&specs[silent].addr);
    replica.read_index_with(&mut quorum, test_deadline()).await.unwrap();
    assert!(quorum.len() == 2 && !quorum.contains(&silent_id), "{quorum:?}");
    net.release(&specs[silent].addr);

    // Both followers append and acknowledge one more entry, but their responses are held back.
    let others: Vec<&String> = specs.iter().filter(|spec| spec.id != id).map(|spec| &spec.addr).collect();
    others.iter().for_each(|addr| net.hold(addr));
    let before = last_index(leader_broker);
    #[expect(
        clippy::disallowed_methods,
        reason = "the write must run concurrently with the rest of the test"
    )]
    let write = tokio::spawn({
        let replica = replica.clone();
        async move { produce(&replica, batch(1, 1, None), Acks::All).await }
    });
    wait_until("all replicas have the new entry", || {
        brokers.iter().all(|broker| last_index(broker) > before)
    })
    .await;
    net.0.lock().unwrap().drop_outgoing = true;

    let mut read = pin!(replica.read_index(Instant::now() + Duration::from_millis(500)));
    assert!(futures::poll!(&mut read).is_pending());
    net.release(others[0]);
    wait_until("the entry is committed", || status(leader_broker).committed == last_index(leader_broker))
        .await;
    net.release(others[1]);
    let result = read.await;
    assert!(
        result.is_err(),
        "read index must fail without a quorum contacted after the read began, got {result:?}"
    );
    // The isolated leader must not report a failed condition either.
    let mut conditional = key_write("absent", Some(KeyCondition::Exists));
    conditional.deadline = Instant::now() + Duration::from_millis(100);
    assert_ne!(replica.produce(conditional).await.unwrap_err().code, ErrorCode::ConditionFailed);
    write.abort();
    for broker in brokers {
        broker.kill().await;
    }
}
