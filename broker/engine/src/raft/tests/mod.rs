//! Tests of Raft groups over real sockets: elections, replication, failover, leadership transfer, snapshots
//! and peer rejection.

pub(super) mod harness;
mod silence;
mod strangers;
mod targets;
mod time;
mod toy;
mod wal;

use std::time::Duration;

use bytes::Bytes;
use futures::future::join_all;
use harness::{Broker, form, introduce, leader, members, replica, three, until, write_somewhere};
use openraft::raft::AppendEntriesRequest;
use openraft::{ChangeMembers, EntryPayload};
use raft_store::{CommittedLeaderId, Entry, LogId, Vote};
use tokio::time::Instant;
use wire::ids::{BrokerId, RaftGroupId, ReplicaId};

use super::running_group::remove_contradicting;
use super::{GroupError, Profile, Verdict};

const GROUP: RaftGroupId = RaftGroupId(7);

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_fresh_group_elects_promptly_and_replicates_pipelined_entries_in_order() {
    let mut brokers = three().await;
    let begun = Instant::now();
    form(&mut brokers, 7, Profile::Partition).await;
    let leader = leader(&brokers, 7).await;
    println!("election took {:?}", begun.elapsed());
    leader.groups.ensure_warm(GROUP, Profile::Partition).await.unwrap();
    let writes = (0..1000_u32).map(|n| leader.write(7, n.to_string()));
    for written in join_all(writes).await {
        written.unwrap();
    }
    let expected = leader.values(7);
    assert_eq!(expected.len(), 1000);
    for broker in &brokers {
        until("every replica has every value", || broker.values(7).len() == 1000).await;
        assert_eq!(broker.values(7), expected);
    }
    let status = leader.groups.status(GROUP).unwrap();
    assert!(status.is_leader() && status.running.is_ok() && status.members.len() == 3);
    until("the leader sees that all followers have caught up", || {
        let status = leader.groups.status(GROUP).unwrap();
        status.matched.values().all(|matched| *matched == status.last_index)
    })
    .await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn only_entries_that_contradict_a_snapshot_go_before_it_is_installed() {
    let mut follower = Broker::start(1).await;
    follower.open(7, replica(7, 1), Profile::Partition).await;
    let at = |term, index| LogId::new(CommittedLeaderId { term }, index);
    let vote = |term| Vote::new_committed(term, replica(7, 2));
    let last = || follower.groups.status(GROUP).unwrap().last_index;
    let entries = (0..6).map(|index| Entry { log_id: at(1, index), payload: EntryPayload::Blank }).collect();
    // The replica acknowledges all entries, but knows only the first to be committed.
    let append =
        AppendEntriesRequest { vote: vote(1), prev_log_id: None, entries, leader_commit: Some(at(1, 0)) };
    follower.raft(7).append_entries(append).await.unwrap();
    until("the entries are appended", || last() == Some(5)).await;
    remove_contradicting(follower.raft(7), vote(3), at(3, 4)).await;
    until("the conflicting entries are truncated", || last() != Some(5)).await;
    assert_eq!(last(), Some(3));

    // These entries have a later term than the last entry of the next snapshot, so all of them conflict with
    // it.
    let entries = (4..9).map(|index| Entry { log_id: at(5, index), payload: EntryPayload::Blank }).collect();
    let append =
        AppendEntriesRequest { vote: vote(5), prev_log_id: Some(at(1, 3)), entries, leader_commit: None };
    follower.raft(7).append_entries(append).await.unwrap();
    until("the new entries are appended", || last() == Some(8)).await;
    remove_contradicting(follower.raft(7), vote(6), at(3, 7)).await;
    until("the new entries are truncated", || last() != Some(8)).await;
    assert_eq!(last(), Some(3));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn all_groups_of_a_killed_leader_take_writes_again() {
    const GROUPS: u64 = 40;
    let mut brokers = three().await;
    for group in 1..=GROUPS {
        form(&mut brokers, group, Profile::Partition).await;
    }
    for group in 1..=GROUPS {
        leader(&brokers, group).await;
        write_somewhere(&brokers.iter().collect::<Vec<_>>(), group, "before").await;
    }
    let led_by_first = (1..=GROUPS).filter(|group| brokers[0].leads(*group)).count();
    assert!(led_by_first > 0, "the first broker initialized all groups");
    brokers[0].kill();
    let left: Vec<_> = brokers[1..].iter().collect();
    let begun = Instant::now();
    let waits = join_all((1..=GROUPS).map(|group| write_somewhere(&left, group, "after"))).await;
    let slowest = waits.into_iter().max().unwrap();
    println!("{led_by_first} leaders lost, all writable after {:?}, slowest {slowest:?}", begun.elapsed());
    for group in 1..=GROUPS {
        until("both survivors agree", || {
            left.iter().all(|broker| broker.values(group) == [Bytes::from("before"), Bytes::from("after")])
        })
        .await;
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_metadata_group_takes_writes_again_without_its_leader() {
    let mut brokers = three().await;
    form(&mut brokers, 7, Profile::Metadata).await;
    let led = leader(&brokers, 7).await.id;
    write_somewhere(&brokers.iter().collect::<Vec<_>>(), 7, "before").await;
    brokers.iter().find(|broker| broker.id == led).unwrap().kill();
    let left: Vec<_> = brokers.iter().filter(|broker| broker.id != led).collect();
    let took = write_somewhere(&left, 7, "after").await;
    println!("metadata writable after {took:?}");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_restarted_broker_is_told_who_leads_and_catches_up_without_a_new_election() {
    let mut brokers = three().await;
    form(&mut brokers, 7, Profile::Partition).await;
    let everyone: Vec<_> = brokers.iter().collect();
    write_somewhere(&everyone, 7, "one").await;
    let leader_id = leader(&brokers, 7).await.id;
    let at = brokers.iter().position(|broker| broker.id != leader_id).unwrap();
    let victim = brokers.remove(at);
    victim.kill();
    let victim_id = BrokerId(victim.id);
    let left: Vec<_> = brokers.iter().collect();
    write_somewhere(&left, 7, "two").await;
    let lead = brokers.iter().find(|broker| broker.leads(7)).unwrap();
    let term = lead.groups.status(GROUP).unwrap().term;
    until("the leader declares the killed broker dead", || {
        lead.groups.peers().verdict(victim_id) == Verdict::Dead
    })
    .await;
    let mut back = victim.restart().await;
    introduce(&[&brokers[0], &brokers[1], &back]);
    back.open(7, replica(7, back.id), Profile::Partition).await;
    until("the restarted broker has both values", || back.values(7).len() == 2).await;
    let status = back.groups.status(GROUP).unwrap();
    assert_eq!((status.term, status.leader.map(|(_, broker)| broker)), (term, Some(BrokerId(lead.id))));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn idle_leader_repeats_its_heartbeat_to_a_replica_that_opens_late() {
    let mut brokers = three().await;
    form(&mut brokers, 7, Profile::Partition).await;
    write_somewhere(&brokers.iter().collect::<Vec<_>>(), 7, "one").await;
    until("all replicas have the value", || brokers.iter().all(|broker| broker.values(7).len() == 1)).await;
    let leader_id = leader(&brokers, 7).await.id;
    let victim = brokers.remove(brokers.iter().position(|broker| broker.id != leader_id).unwrap());
    let lead = leader(&brokers, 7).await;
    let (term, victim_id) = (lead.groups.status(GROUP).unwrap().term, BrokerId(victim.id));
    victim.kill();
    until("the victim is dead", || lead.groups.peers().verdict(victim_id) == Verdict::Dead).await;

    let restarted = Instant::now();
    let mut back = victim.restart().await;
    introduce(&[&brokers[0], &brokers[1], &back]);
    // The other follower acknowledges the heartbeat that the new link triggers; the restarted broker rejects it.
    let port = lead.groups.port(GROUP).unwrap();
    let other = replica(7, brokers.iter().find(|broker| broker.id != leader_id).unwrap().id);
    until("the first heartbeat was sent", || port.acked_within(other, restarted.elapsed())).await;
    back.open(7, replica(7, back.id), Profile::Partition).await;
    until("the late replica responds", || port.acked_within(replica(7, back.id), restarted.elapsed())).await;
    assert_eq!(back.groups.status(GROUP).unwrap().term, term, "no election took place");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn all_brokers_restarted_at_once_elect_and_serve_what_was_acked() {
    let mut brokers = three().await;
    form(&mut brokers, 7, Profile::Partition).await;
    write_somewhere(&brokers.iter().collect::<Vec<_>>(), 7, "kept").await;
    brokers.iter().for_each(harness::Broker::kill);
    let mut back = Vec::new();
    for old in brokers {
        back.push(old.restart().await);
    }
    introduce(&back.iter().collect::<Vec<_>>());
    for broker in &mut back {
        broker.open(7, replica(7, broker.id), Profile::Partition).await;
    }
    let begun = Instant::now();
    write_somewhere(&back.iter().collect::<Vec<_>>(), 7, "new").await;
    println!("writable after {:?}", begun.elapsed());
    for broker in &back {
        until("all replicas have both values", || {
            broker.values(7) == [Bytes::from("kept"), Bytes::from("new")]
        })
        .await;
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn leadership_is_handed_over_and_back() {
    let mut brokers = three().await;
    form(&mut brokers, 7, Profile::Partition).await;
    let first = leader(&brokers, 7).await;
    write_somewhere(&brokers.iter().collect::<Vec<_>>(), 7, "a").await;
    let second = brokers.iter().find(|broker| broker.id != first.id).unwrap();
    let wait = Duration::from_secs(3);
    let to = |broker: &harness::Broker| ReplicaId(replica(7, broker.id));
    until("the follower has caught up", || {
        let status = first.groups.status(GROUP).unwrap();
        status.matched.get(&to(second)).copied().flatten() == status.last_index
    })
    .await;
    first.groups.transfer(GROUP, to(second), wait).await.unwrap();
    until("the second broker is the leader", || second.leads(7)).await;
    let again = first.groups.transfer(GROUP, to(second), wait).await;
    assert!(matches!(again, Err(GroupError::NotLeader(GROUP))), "{again:?}");
    write_somewhere(&brokers.iter().collect::<Vec<_>>(), 7, "b").await;
    let stranger = second.groups.transfer(GROUP, ReplicaId(999), wait).await;
    assert!(matches!(stranger, Err(GroupError::Unfit { .. })), "{stranger:?}");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_leader_whose_successor_never_stands_does_not_refuse_writes_for_ever() {
    let mut brokers = three().await;
    form(&mut brokers, 7, Profile::Partition).await;
    let first = leader(&brokers, 7).await;
    let all: Vec<_> = brokers.iter().collect();
    write_somewhere(&all, 7, "before").await;
    // Simulate a successor whose disk was wiped during the transfer. No other voter is asked to take over.
    first.groups.port(GROUP).unwrap().hand_over(ReplicaId(999)).await;
    write_somewhere(&all, 7, "after").await;
    until("all replicas have both values", || {
        all.iter().all(|broker| broker.values(7) == [Bytes::from("before"), Bytes::from("after")])
    })
    .await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_new_replica_catches_up_from_a_snapshot_in_ranges() {
    let mut brokers = three().await;
    form(&mut brokers, 7, Profile::Partition).await;
    let everyone: Vec<_> = brokers.iter().collect();
    for n in 0..200_u32 {
        write_somewhere(&everyone, 7, &n.to_string()).await;
    }
    let raft = leader(&brokers, 7).await.raft(7).clone();
    raft.trigger().snapshot().await.unwrap();
    let lead = leader(&brokers, 7).await;
    until("the snapshot is built", || lead.groups.status(GROUP).unwrap().snapshot >= Some(200)).await;
    raft.trigger().purge_log(200).await.unwrap();
    until("the log is purged up to the snapshot", || lead.groups.status(GROUP).unwrap().purged >= Some(200))
        .await;
    let (lead_id, lead_addr) = (lead.id, lead.machines[&7].1.clone());

    let mut fourth = harness::Broker::start(4).await;
    let all: Vec<_> = brokers.iter().chain([&fourth]).collect();
    introduce(&all);
    fourth.open(7, replica(7, 4), Profile::Partition).await;
    let learner = members(7, [4]);
    let change = ChangeMembers::AddNodes(learner);
    brokers.iter().find(|b| b.id == lead_id).unwrap().raft(7).change_membership(change, true).await.unwrap();
    until("the learner has all values", || fourth.values(7).len() == 200).await;
    assert_eq!(fourth.values(7), lead_addr.values());
    let served = lead_addr.served.load(std::sync::atomic::Ordering::Relaxed);
    assert!(served >= 4, "200 values in ranges of 64, served {served}");
    assert!(fourth.fatal.reason().is_none());
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_idle_leader_is_warmed_before_a_write() {
    let mut brokers = three().await;
    form(&mut brokers, 7, Profile::Partition).await;
    let lead = leader(&brokers, 7).await;
    write_somewhere(&brokers.iter().collect::<Vec<_>>(), 7, "a").await;
    until("the leader lease has expired", || {
        lead.groups
            .status(GROUP)
            .unwrap()
            .quorum_age_ms
            .is_some_and(|age| age > Profile::Partition.lease_ms() + 100)
    })
    .await;
    lead.groups.ensure_warm(GROUP, Profile::Partition).await.unwrap();
    lead.write(7, "b").await.unwrap();
}
