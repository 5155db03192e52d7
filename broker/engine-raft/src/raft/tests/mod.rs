//! Tests of Raft groups over real sockets: elections, replication, failover, leadership transfer, snapshots
//! and peer rejection.

mod cluster_time;
mod handshake;
pub(super) mod harness;
mod idle_cost;
mod impaired_broker;
mod one_way_partition;
mod replica_addressing;
mod test_state_machine;
mod wal_fixture;

use std::time::Duration;

use bytes::Bytes;
use futures::future::join_all;
use harness::{
    TestBroker, connect_brokers, create_group, leader, members, replica, start_three_brokers, wait_until,
    write_with_retry,
};
use openraft::raft::AppendEntriesRequest;
use openraft::{ChangeMembers, EntryPayload};
use raft_store::{CommittedLeaderId, Entry, LogId, Vote};
use tokio::time::Instant;
use wire::ids::{BrokerId, RaftGroupId, ReplicaId};

use super::running_group::truncate_conflicting;
use super::transport::raft_message_codec::VoteRequestBody;
use super::{PeerLiveness, RaftGroupError, RaftRole, RaftTimingProfile};

const GROUP: RaftGroupId = RaftGroupId(7);

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn new_group_elects_a_leader_and_replicates_pipelined_entries_in_order() {
    let mut brokers = start_three_brokers().await;
    let started_at = Instant::now();
    create_group(&mut brokers, 7, RaftTimingProfile::Partition).await;
    let leader = leader(&brokers, 7).await;
    println!("election took {:?}", started_at.elapsed());
    leader.groups.ensure_lease(GROUP, RaftTimingProfile::Partition).await.unwrap();
    let writes = (0..1000_u32).map(|n| leader.write(7, n.to_string()));
    for written in join_all(writes).await {
        written.unwrap();
    }
    let expected = leader.values(7);
    assert_eq!(expected.len(), 1000);
    for broker in &brokers {
        wait_until("every replica has every value", || broker.values(7).len() == 1000).await;
        assert_eq!(broker.values(7), expected);
    }
    let status = leader.groups.status(GROUP).unwrap();
    assert!(status.is_leader() && status.running.is_ok() && status.members.len() == 3);
    wait_until("the leader sees that all followers have caught up", || {
        let status = leader.groups.status(GROUP).unwrap();
        status.matched.values().all(|matched| *matched == status.last_index)
    })
    .await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn only_conflicting_entries_are_truncated_before_snapshot_install() {
    let mut follower = TestBroker::start(1).await;
    follower.open(7, replica(7, 1), RaftTimingProfile::Partition).await;
    let log_id = |term, index| LogId::new(CommittedLeaderId { term }, index);
    let vote = |term| Vote::new_committed(term, replica(7, 2));
    let last_index = || follower.groups.status(GROUP).unwrap().last_index;
    let entries =
        (0..6).map(|index| Entry { log_id: log_id(1, index), payload: EntryPayload::Blank }).collect();
    // The replica acknowledges all entries, but knows only the first to be committed.
    let append =
        AppendEntriesRequest { vote: vote(1), prev_log_id: None, entries, leader_commit: Some(log_id(1, 0)) };
    follower.raft(7).append_entries(append).await.unwrap().unwrap();
    wait_until("the entries are appended", || last_index() == Some(5)).await;
    truncate_conflicting(follower.raft(7), vote(3), log_id(3, 4)).await;
    wait_until("the conflicting entries are truncated", || last_index() != Some(5)).await;
    assert_eq!(last_index(), Some(3));

    // These entries have a later term than the last entry of the next snapshot, so all of them conflict with
    // it.
    let entries =
        (4..9).map(|index| Entry { log_id: log_id(5, index), payload: EntryPayload::Blank }).collect();
    let append =
        AppendEntriesRequest { vote: vote(5), prev_log_id: Some(log_id(1, 3)), entries, leader_commit: None };
    follower.raft(7).append_entries(append).await.unwrap().unwrap();
    wait_until("the new entries are appended", || last_index() == Some(8)).await;
    truncate_conflicting(follower.raft(7), vote(6), log_id(3, 7)).await;
    wait_until("the new entries are truncated", || last_index() != Some(8)).await;
    assert_eq!(last_index(), Some(3));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn all_groups_fail_over_after_their_leader_is_killed() {
    const GROUPS: u64 = 40;
    let mut brokers = start_three_brokers().await;
    for group in 1..=GROUPS {
        create_group(&mut brokers, group, RaftTimingProfile::Partition).await;
    }
    for group in 1..=GROUPS {
        leader(&brokers, group).await;
        write_with_retry(&brokers.iter().collect::<Vec<_>>(), group, "before").await;
    }
    let led_by_first = (1..=GROUPS).filter(|group| brokers[0].is_leader(*group)).count();
    assert!(led_by_first > 0, "the first broker initialized all groups");
    brokers[0].kill();
    let survivors: Vec<_> = brokers[1..].iter().collect();
    let started_at = Instant::now();
    let waits = join_all((1..=GROUPS).map(|group| write_with_retry(&survivors, group, "after"))).await;
    let slowest = waits.into_iter().max().unwrap();
    println!(
        "{led_by_first} leaders lost, all writable after {:?}, slowest {slowest:?}",
        started_at.elapsed()
    );
    for group in 1..=GROUPS {
        wait_until("both survivors agree", || {
            survivors
                .iter()
                .all(|broker| broker.values(group) == [Bytes::from("before"), Bytes::from("after")])
        })
        .await;
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn metadata_group_fails_over_after_its_leader_is_killed() {
    let mut brokers = start_three_brokers().await;
    create_group(&mut brokers, 7, RaftTimingProfile::Metadata).await;
    let leader_id = leader(&brokers, 7).await.id;
    write_with_retry(&brokers.iter().collect::<Vec<_>>(), 7, "before").await;
    brokers.iter().find(|broker| broker.id == leader_id).unwrap().kill();
    let survivors: Vec<_> = brokers.iter().filter(|broker| broker.id != leader_id).collect();
    let elapsed = write_with_retry(&survivors, 7, "after").await;
    println!("metadata writable after {elapsed:?}");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn restarted_follower_catches_up_without_a_new_election() {
    let mut brokers = start_three_brokers().await;
    create_group(&mut brokers, 7, RaftTimingProfile::Partition).await;
    let all_brokers: Vec<_> = brokers.iter().collect();
    write_with_retry(&all_brokers, 7, "one").await;
    let leader_id = leader(&brokers, 7).await.id;
    let index = brokers.iter().position(|broker| broker.id != leader_id).unwrap();
    let victim = brokers.remove(index);
    victim.kill();
    let victim_id = BrokerId(victim.id);
    let survivors: Vec<_> = brokers.iter().collect();
    write_with_retry(&survivors, 7, "two").await;
    let leader_broker = brokers.iter().find(|broker| broker.is_leader(7)).unwrap();
    let term = leader_broker.groups.status(GROUP).unwrap().term;
    wait_until("the leader declares the killed broker dead", || {
        leader_broker.groups.peers().liveness(victim_id) == PeerLiveness::Dead
    })
    .await;
    let mut restarted_broker = victim.restart().await;
    connect_brokers(&[&brokers[0], &brokers[1], &restarted_broker]);
    restarted_broker.open(7, replica(7, restarted_broker.id), RaftTimingProfile::Partition).await;
    wait_until("the restarted broker has both values", || restarted_broker.values(7).len() == 2).await;
    let status = restarted_broker.groups.status(GROUP).unwrap();
    assert_eq!(
        (status.term, status.leader.map(|(_, broker)| broker)),
        (term, Some(BrokerId(leader_broker.id)))
    );
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn idle_leader_repeats_its_heartbeat_to_a_replica_that_opens_late() {
    let mut brokers = start_three_brokers().await;
    create_group(&mut brokers, 7, RaftTimingProfile::Partition).await;
    write_with_retry(&brokers.iter().collect::<Vec<_>>(), 7, "one").await;
    wait_until("all replicas have the value", || brokers.iter().all(|broker| broker.values(7).len() == 1))
        .await;
    let leader_id = leader(&brokers, 7).await.id;
    let victim = brokers.remove(brokers.iter().position(|broker| broker.id != leader_id).unwrap());
    let leader_broker = leader(&brokers, 7).await;
    let (term, victim_id) = (leader_broker.groups.status(GROUP).unwrap().term, BrokerId(victim.id));
    victim.kill();
    wait_until("the victim is dead", || {
        leader_broker.groups.peers().liveness(victim_id) == PeerLiveness::Dead
    })
    .await;

    let restarted_at = Instant::now();
    let mut restarted_broker = victim.restart().await;
    connect_brokers(&[&brokers[0], &brokers[1], &restarted_broker]);
    // The other follower acknowledges the heartbeat that the new link triggers; the restarted broker rejects it.
    let running = leader_broker.groups.running_group(GROUP).unwrap();
    let other = replica(7, brokers.iter().find(|broker| broker.id != leader_id).unwrap().id);
    wait_until("the first heartbeat was sent", || running.acked_within(other, restarted_at.elapsed())).await;
    restarted_broker.open(7, replica(7, restarted_broker.id), RaftTimingProfile::Partition).await;
    wait_until("the late replica responds", || {
        running.acked_within(replica(7, restarted_broker.id), restarted_at.elapsed())
    })
    .await;
    assert_eq!(restarted_broker.groups.status(GROUP).unwrap().term, term, "no election took place");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn restarted_follower_grants_a_pre_vote_at_once_if_its_leader_is_lost() {
    let mut brokers = start_three_brokers().await;
    create_group(&mut brokers, 7, RaftTimingProfile::Partition).await;
    write_with_retry(&brokers.iter().collect::<Vec<_>>(), 7, "value").await;
    let follower = brokers.remove(brokers.iter().position(|broker| !broker.is_leader(7)).unwrap());
    wait_until("the follower has the value", || !follower.values(7).is_empty()).await;
    brokers.iter().for_each(|broker| broker.kill());
    let mut follower = follower.restart().await;
    follower.open(7, replica(7, follower.id), RaftTimingProfile::Partition).await;
    let running = follower.groups.running_group(GROUP).unwrap();
    wait_until("the replica is a follower", || running.status().role == RaftRole::Follower).await;
    let newest = Some(LogId::new(CommittedLeaderId { term: 98 }, 98));
    for (term, last_log_id, granted) in [(99, newest, true), (99, None, false), (0, newest, false)] {
        let request = VoteRequestBody { vote: Vote::new(term, 1), last_log_id, leadership_transfer: true };
        assert_eq!(
            running.handle_vote(request, true).await.unwrap().granted,
            granted,
            "{term} {last_log_id:?}"
        );
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn full_cluster_restart_preserves_acknowledged_writes() {
    let mut brokers = start_three_brokers().await;
    create_group(&mut brokers, 7, RaftTimingProfile::Partition).await;
    write_with_retry(&brokers.iter().collect::<Vec<_>>(), 7, "kept").await;
    brokers.iter().for_each(harness::TestBroker::kill);
    let mut restarted = Vec::new();
    for old in brokers {
        restarted.push(old.restart().await);
    }
    connect_brokers(&restarted.iter().collect::<Vec<_>>());
    for broker in &mut restarted {
        broker.open(7, replica(7, broker.id), RaftTimingProfile::Partition).await;
    }
    let started_at = Instant::now();
    write_with_retry(&restarted.iter().collect::<Vec<_>>(), 7, "new").await;
    println!("writable after {:?}", started_at.elapsed());
    for broker in &restarted {
        wait_until("all replicas have both values", || {
            broker.values(7) == [Bytes::from("kept"), Bytes::from("new")]
        })
        .await;
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn leadership_transfer_succeeds_and_rejects_invalid_requests() {
    let mut brokers = start_three_brokers().await;
    create_group(&mut brokers, 7, RaftTimingProfile::Partition).await;
    let first = leader(&brokers, 7).await;
    write_with_retry(&brokers.iter().collect::<Vec<_>>(), 7, "a").await;
    let second = brokers.iter().find(|broker| broker.id != first.id).unwrap();
    let timeout = Duration::from_secs(3);
    let replica_of = |broker: &harness::TestBroker| ReplicaId(replica(7, broker.id));
    wait_until("the follower has caught up", || {
        let status = first.groups.status(GROUP).unwrap();
        status.matched.get(&replica_of(second)).copied().flatten() == status.last_index
    })
    .await;
    first.groups.transfer_leadership(GROUP, replica_of(second), timeout).await.unwrap();
    wait_until("the second broker is the leader", || second.is_leader(7)).await;
    let repeated = first.groups.transfer_leadership(GROUP, replica_of(second), timeout).await;
    assert!(matches!(repeated, Err(RaftGroupError::NotLeader(GROUP))), "{repeated:?}");
    write_with_retry(&brokers.iter().collect::<Vec<_>>(), 7, "b").await;
    let non_member = second.groups.transfer_leadership(GROUP, ReplicaId(999), timeout).await;
    assert!(matches!(non_member, Err(RaftGroupError::IneligibleTarget { .. })), "{non_member:?}");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn transfer_that_another_leader_change_overtakes_does_not_wait_for_its_deadline() {
    let mut brokers = start_three_brokers().await;
    create_group(&mut brokers, 7, RaftTimingProfile::Partition).await;
    let first = leader(&brokers, 7).await;
    let others: Vec<_> = brokers.iter().filter(|broker| broker.id != first.id).collect();
    let [target, rival] = [0, 1].map(|index| ReplicaId(replica(7, others[index].id)));
    others[0].groups.close(GROUP).await;
    let running = first.groups.running_group(GROUP).unwrap();
    let transfer = first.groups.transfer_leadership(GROUP, target, Duration::from_secs(3_600));
    let transfer = tokio::time::timeout(Duration::from_secs(60), transfer);
    let (result, ()) = tokio::join!(biased; transfer, running.start_transfer(rival));
    assert!(matches!(result, Ok(Err(RaftGroupError::TransferOvertaken { .. }))), "{result:?}");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn group_accepts_writes_again_after_a_stuck_leadership_transfer() {
    let mut brokers = start_three_brokers().await;
    create_group(&mut brokers, 7, RaftTimingProfile::Partition).await;
    let first = leader(&brokers, 7).await;
    let all: Vec<_> = brokers.iter().collect();
    write_with_retry(&all, 7, "before").await;
    // Simulate a successor whose disk was wiped during the transfer. No other voter is asked to take over.
    first.groups.running_group(GROUP).unwrap().start_transfer(ReplicaId(999)).await;
    write_with_retry(&all, 7, "after").await;
    wait_until("all replicas have both values", || {
        all.iter().all(|broker| broker.values(7) == [Bytes::from("before"), Bytes::from("after")])
    })
    .await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn new_replica_catches_up_from_a_snapshot_in_ranges() {
    let mut brokers = start_three_brokers().await;
    create_group(&mut brokers, 7, RaftTimingProfile::Partition).await;
    let all_brokers: Vec<_> = brokers.iter().collect();
    for n in 0..200_u32 {
        write_with_retry(&all_brokers, 7, &n.to_string()).await;
    }
    let raft = leader(&brokers, 7).await.raft(7).clone();
    raft.trigger().snapshot().await.unwrap();
    let leader_broker = leader(&brokers, 7).await;
    wait_until("the snapshot is built", || leader_broker.groups.status(GROUP).unwrap().snapshot >= Some(200))
        .await;
    raft.trigger().purge_log(200).await.unwrap();
    wait_until("the log is purged up to the snapshot", || {
        leader_broker.groups.status(GROUP).unwrap().purged >= Some(200)
    })
    .await;
    let (leader_id, leader_machine) = (leader_broker.id, leader_broker.machines[&7].1.clone());

    let mut fourth = harness::TestBroker::start(4).await;
    let all: Vec<_> = brokers.iter().chain([&fourth]).collect();
    connect_brokers(&all);
    fourth.open(7, replica(7, 4), RaftTimingProfile::Partition).await;
    let learner = members(7, [4]);
    let change = ChangeMembers::AddNodes(learner);
    brokers
        .iter()
        .find(|b| b.id == leader_id)
        .unwrap()
        .raft(7)
        .change_membership(change, true)
        .await
        .unwrap();
    wait_until("the learner has all values", || fourth.values(7).len() == 200).await;
    assert_eq!(fourth.values(7), leader_machine.values());
    let served = leader_machine.ranges_served.load(std::sync::atomic::Ordering::Relaxed);
    assert!(served >= 4, "200 values in ranges of 64, served {served}");
    assert!(fourth.fatal.reason().is_none());
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn idle_leader_renews_its_lease_before_a_write() {
    let mut brokers = start_three_brokers().await;
    create_group(&mut brokers, 7, RaftTimingProfile::Partition).await;
    let leader_broker = leader(&brokers, 7).await;
    write_with_retry(&brokers.iter().collect::<Vec<_>>(), 7, "a").await;
    wait_until("the leader lease has expired", || {
        leader_broker
            .groups
            .status(GROUP)
            .unwrap()
            .quorum_age_ms
            .is_some_and(|age| age > RaftTimingProfile::Partition.lease_ms() + 100)
    })
    .await;
    leader_broker.groups.ensure_lease(GROUP, RaftTimingProfile::Partition).await.unwrap();
    leader_broker.write(7, "b").await.unwrap();
}
