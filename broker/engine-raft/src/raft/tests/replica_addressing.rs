//! Tests that a request is handled only by its target replica, never by another replica of the same group on
//! the same broker.

use std::time::Duration;

use bytes::Bytes;
use raft_store::Vote;
use wire::ids::{BrokerId, RaftGroupId, ReplicaId};

use super::harness::{
    TestBroker, connect_brokers, create_group, leader, members, replica, start_three_brokers, wait_until,
    write_with_retry,
};
use crate::raft::openraft_config::SnapshotMeta;
use crate::raft::transport::connection::TrafficClass;
use crate::raft::transport::frame::{Frame, FrameKind, PRE_VOTE, RAFT_HEARTBEAT};
use crate::raft::transport::raft_message_codec::{
    AppendRequestBody, SnapshotOffer, TransferLeaderRequestBody, VoteRequestBody,
};
use crate::raft::{PeerRpcError, RaftTimingProfile};

const TIMEOUT: Duration = Duration::from_secs(5);

/// Builds one request of each kind that a leader or candidate sends to a replica, all with a high term.
fn requests(group: u64, to: u64) -> Vec<Frame> {
    let (vote, leader_vote) = (Vote::new(99, 1), Vote::new_committed(99, 1));
    let vote_body = || vec![VoteRequestBody { vote, last_log_id: None, leadership_transfer: true }.encode()];
    let append = || {
        AppendRequestBody { vote: leader_vote, prev_log_id: None, leader_commit: None, entries: vec![] }
            .encode()
    };
    let offer = SnapshotOffer { vote: leader_vote, meta: SnapshotMeta::default(), manifest: Bytes::new() };
    let transfer = TransferLeaderRequestBody { from: leader_vote, to, last_log_id: None };
    let frame = |kind, body| Frame::to_replica(kind, group, to, body);
    vec![
        frame(FrameKind::Vote, vote_body()),
        frame(FrameKind::Vote, vote_body()).with_flags(PRE_VOTE),
        frame(FrameKind::Append, append()),
        frame(FrameKind::Append, append()).with_flags(RAFT_HEARTBEAT),
        frame(FrameKind::Transfer, vec![transfer.encode()]),
        frame(FrameKind::Snapshot, offer.encode()),
        frame(FrameKind::Range, vec![Bytes::from_static(b"range")]),
    ]
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn request_for_another_replica_is_rejected_without_side_effects() {
    let broker1 = TestBroker::start(1).await;
    let mut broker2 = TestBroker::start(2).await;
    connect_brokers(&[&broker1, &broker2]);
    broker2.open(7, 72, RaftTimingProfile::Partition).await;
    let link = broker1.groups.peers().0.link(BrokerId(2));
    wait_until("the brokers are connected", || {
        broker1.groups.peers().health().values().any(|health| health.connected)
    })
    .await;
    for frame in requests(7, 79) {
        let (kind, flags) = (frame.kind, frame.flags);
        let response = link.call(TrafficClass::Control, frame, TIMEOUT).await;
        let rejection =
            PeerRpcError::Rejected("this broker hosts replica 72 of raft group 7, not replica 79".into());
        assert_eq!(response, Err(rejection), "{kind:?} with flags {flags}");
    }
    let status = broker2.groups.status(RaftGroupId(7)).unwrap();
    assert_eq!((status.term, status.last_index), (0, None), "no vote was cast and no entry was appended");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn replacement_replica_inherits_neither_the_vote_nor_the_append_stream() {
    let mut brokers = start_three_brokers().await;
    create_group(&mut brokers, 7, RaftTimingProfile::Partition).await;
    write_with_retry(&brokers.iter().collect::<Vec<_>>(), 7, "before").await;
    let leader_id = leader(&brokers, 7).await.id;
    let others: Vec<usize> = (0..3).filter(|index| brokers[*index].id != leader_id).collect();
    let (replaced, stopped) = (others[0], others[1]);
    let group = RaftGroupId(7);
    wait_until("both followers have the value", || {
        others.iter().all(|index| brokers[*index].values(7).len() == 1)
    })
    .await;

    // The old replica leaves an idle stream behind on a link that stays open.
    let old = ReplicaId(replica(7, brokers[replaced].id));
    brokers[replaced].groups.delete(group, old).await.unwrap();
    let new = replica(8, brokers[replaced].id);
    brokers[replaced].open(7, new, RaftTimingProfile::Partition).await;
    let status = |index: usize| brokers[index].groups.status(group).unwrap();
    brokers[stopped].groups.close(group).await;
    let index = brokers.iter().position(|broker| broker.id == leader_id).unwrap();
    // The leader can reach only the new replica. If that replica were counted as the old one, the entry would
    // be committed.
    let without_quorum = tokio::time::timeout(Duration::from_secs(2), brokers[index].write(7, "alone")).await;
    assert!(!matches!(without_quorum, Ok(Ok(_))), "a non-member replica was counted towards the quorum");
    assert_eq!((status(replaced).term, status(replaced).last_index), (0, None));

    let stopped_id = replica(7, brokers[stopped].id);
    brokers[stopped].open(7, stopped_id, RaftTimingProfile::Partition).await;
    write_with_retry(&brokers.iter().collect::<Vec<_>>(), 7, "again").await;
    let learner = members(8, [brokers[replaced].id]);
    let raft = leader(&brokers, 7).await.raft(7).clone();
    for (id, node) in learner {
        raft.add_learner(id, node, false).await.unwrap();
    }
    wait_until("the new replica has caught up under its own ID", || brokers[replaced].values(7).len() >= 2)
        .await;
    assert!(brokers.iter().all(|broker| broker.fatal.reason().is_none()));
}
