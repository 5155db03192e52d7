//! Tests of the clock exchange between brokers.

use std::sync::Arc;

use bytes::Bytes;
use wire::ids::BrokerId;

use super::harness::{Broker, PATIENCE, introduce, until};
use super::strangers::Echo;
use super::wal::TestWal;
use crate::raft::Doubt;
use crate::raft::transport::channel::Channel;
use crate::raft::transport::connection::{TrafficClass, dial};
use crate::raft::transport::frame::{Frame, Kind};
use crate::runtime::{Clock, Net, TcpNet};

const DAY_MS: i64 = 24 * 3600 * 1000;

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_broker_that_greets_itself_has_one_clock() {
    let one = Broker::start(1).await;
    // Broker 2 was restarted, and its clock has been ahead since then.
    let ahead = Clock::simulated(|| Clock::system().now_ms() + 8 * DAY_MS);
    let two = Broker::start_in((Arc::new(TcpNet), ahead), 2, "127.0.0.1:0", TestWal::new()).await;
    let peers = two.groups.peers();
    peers.time().remember(Clock::system().now_ms());
    peers.serve(1, Arc::new(Echo));
    introduce(&[&one, &two]);
    let knows_itself_wrong = || matches!(peers.time().for_removal(), Err(Doubt::Apart(_)));
    until("broker 2 detects its clock skew", knows_itself_wrong).await;

    // Connect broker 2 to itself and send a heartbeat followed by an RPC. The response shows that the
    // heartbeat was processed.
    let stream = TcpNet.connect(&two.addr, PATIENCE).await.unwrap();
    let channel = Arc::new(Channel::opened());
    let greeted = dial(stream, TrafficClass::Control, &peers.own_hello(), channel.clone(), &two.tasks).await;
    let (hello, mut answers) = greeted.unwrap();
    assert_eq!(hello.broker_id, BrokerId(2));
    channel.send(Frame::new(Kind::Beat, 0, vec![peers.0.time.word()])).unwrap();
    let _reply = channel.call(Frame::new(Kind::Call, 1, vec![Bytes::from_static(b"heard?")])).unwrap();
    loop {
        let mut bytes = answers.next().await.unwrap().expect("the connection stays open");
        let frames = std::iter::from_fn(|| Frame::decode(&mut bytes).unwrap());
        if frames.into_iter().any(|frame| frame.kind == Kind::Call) {
            break;
        }
    }
    assert!(knows_itself_wrong(), "{:?}", peers.time().for_removal());
}
