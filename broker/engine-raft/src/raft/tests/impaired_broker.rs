//! Tests of the elections and leadership transfers of an impaired broker.

use std::sync::Arc;

use wire::ids::{RaftGroupId, ReplicaId};

use super::harness::{
    TestBroker, create_group, leader, replica, start_three_brokers, wait_until, write_with_retry,
};
use crate::raft::RaftTimingProfile;
use crate::raft::peer::peer_registry::ElectionTrigger;

const GROUP: RaftGroupId = RaftGroupId(7);

async fn impair(broker: &TestBroker) {
    broker.identity.send_modify(|identity| Arc::make_mut(identity).rejects_writes = true);
    wait_until("the broker is impaired", || broker.groups.links().is_locally_impaired()).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn impaired_follower_that_has_lost_its_leader_does_not_raise_the_term() {
    let mut brokers = start_three_brokers().await;
    create_group(&mut brokers, GROUP.0, RaftTimingProfile::Partition).await;
    let (leader, all) = (leader(&brokers, GROUP.0).await, Vec::from_iter(&brokers));
    let follower = &brokers[leader.id as usize % 3];
    impair(follower).await;
    write_with_retry(&all, GROUP.0, "renews the lease").await;
    wait_until("all replicas have the value", || all.iter().all(|broker| !broker.values(GROUP.0).is_empty()))
        .await;
    let term = follower.groups.status(GROUP).unwrap().term;
    let links = follower.groups.links();
    links.mark_leader_lost(GROUP.0, term);
    links.trigger_election(GROUP.0, ElectionTrigger::NoLeader);
    // Every candidate has made an attempt by then.
    let heartbeats = || links.failure_detector.heartbeat_count(leader.identity.borrow().broker_id);
    let end = heartbeats() + 25;
    while heartbeats() < end {
        write_with_retry(&all, GROUP.0, "renews the lease").await;
    }
    assert_eq!(follower.groups.status(GROUP).unwrap().term, term);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn impaired_leader_names_its_successor_before_the_transfer_ends() {
    let mut brokers = start_three_brokers().await;
    create_group(&mut brokers, GROUP.0, RaftTimingProfile::Partition).await;
    let leader = leader(&brokers, GROUP.0).await;
    let target = &brokers[leader.id as usize % 3];
    let successor = ReplicaId(replica(GROUP.0, target.id));
    // The transfer stays pending, because its target never starts the election.
    target.groups.close(GROUP).await;
    leader.groups.running_group(GROUP).unwrap().start_transfer(successor).await;
    assert_eq!(leader.groups.successor_if_impaired(GROUP), None);
    impair(leader).await;
    assert_eq!(leader.groups.successor_if_impaired(GROUP), Some(successor));
}
