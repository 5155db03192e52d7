//! Tests of the clock exchange between brokers.

use std::sync::Arc;

use bytes::Bytes;
use wire::ids::BrokerId;

use super::handshake::EchoService;
use super::harness::{TEST_TIMEOUT, TestBroker, connect_brokers, wait_until};
use super::wal_fixture::TestWal;
use crate::raft::ClockUncertainty;
use crate::raft::transport::connection::{TrafficClass, dial};
use crate::raft::transport::frame::{Frame, FrameKind};
use crate::raft::transport::outbound_queue::OutboundFrameQueue;
use crate::runtime::{Clock, Net, TcpNet};

const DAY_MS: i64 = 24 * 3600 * 1000;

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn link_to_self_does_not_count_the_local_clock_twice() {
    let broker1 = TestBroker::start(1).await;
    // Broker 2 was restarted, and its clock has been ahead since then.
    let ahead = Clock::simulated(|| Clock::system().now_ms() + 8 * DAY_MS);
    let broker2 = TestBroker::start_with_net_and_clock(
        Arc::new(TcpNet),
        ahead,
        2,
        &test_support::free_address().to_string(),
        TestWal::new(),
    )
    .await;
    let peers = broker2.groups.peers();
    peers.time().restore(Clock::system().now_ms());
    peers.register_service(1, Arc::new(EchoService));
    connect_brokers(&[&broker1, &broker2]);
    let detects_local_skew = || matches!(peers.time().for_removal(), Err(ClockUncertainty::LocalSkew(_)));
    wait_until("broker 2 detects its clock skew", detects_local_skew).await;

    // Connect broker 2 to itself and send a heartbeat followed by an RPC. The response shows that the
    // heartbeat was processed.
    let stream = TcpNet.connect(&broker2.addr, TEST_TIMEOUT).await.unwrap();
    let channel = Arc::new(OutboundFrameQueue::new_open());
    let handshake =
        dial(stream, TrafficClass::Control, &peers.local_hello(), channel.clone(), &broker2.tasks).await;
    let (hello, mut incoming) = handshake.unwrap();
    assert_eq!(hello.broker_id, BrokerId(2));
    channel.send(Frame::new(FrameKind::Heartbeat, 0, vec![peers.0.time.heartbeat_payload()])).unwrap();
    let _reply = channel.call(Frame::new(FrameKind::Call, 1, vec![Bytes::from_static(b"heard?")])).unwrap();
    loop {
        let mut bytes = incoming.next().await.unwrap().expect("the connection stays open");
        let frames = std::iter::from_fn(|| Frame::decode(&mut bytes).unwrap());
        if frames.into_iter().any(|frame| frame.kind == FrameKind::Call) {
            break;
        }
    }
    assert!(detects_local_skew(), "{:?}", peers.time().for_removal());
}
