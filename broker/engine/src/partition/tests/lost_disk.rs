//! Tests that a broker that lost its data directory can rejoin with the same id and is rebuilt automatically.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use disk::faulty::{FaultAction, FaultyDisk, OpKind};
use openraft::raft::AppendEntriesRequest;
use raft_store::Vote;
use wire::ids::{BrokerId, LeaderEpoch, Offset, PartitionIndex, ReplicaId};

use super::harness::{
    TEST_TIMEOUT, TOPIC, TestBroker, batch, cluster_specs, expected_values, produce_to_leader, read_all,
    start, start_all, values, wait_for_leader, wait_until,
};
use crate::metadata::command::{Command, LeaderReport};
use crate::metadata::image::{MetadataGroupMember, MetadataImage, Partition};
use crate::metadata::topic::config::TopicConfig;
use crate::raft::RaftTimingProfile;

/// Number of partitions; all records are in the first.
const PARTITIONS: u32 = 3;

fn partitions(image: &MetadataImage) -> Vec<&Partition> {
    (0..PARTITIONS)
        .filter_map(|index| image.partition(TOPIC, PartitionIndex(index)).map(AsRef::as_ref))
        .collect()
}

fn replica_on(partition: &Partition, broker: BrokerId) -> Option<ReplicaId> {
    partition.replicas.iter().find(|replica| replica.broker == broker).map(|replica| replica.id)
}

/// Returns true if the ISR and the Raft membership both consist of exactly the partition's replicas, with no
/// change in progress.
pub(super) fn is_fully_replicated(brokers: &[TestBroker], partition: &Partition) -> bool {
    let listed: BTreeSet<ReplicaId> = partition.replicas.iter().map(|replica| replica.id).collect();
    let in_sync: BTreeSet<ReplicaId> = partition.isr.iter().copied().collect();
    let statuses = brokers.iter().filter_map(|broker| broker.groups.status(partition.group));
    let Some(leader_status) = statuses.into_iter().find(|status| status.is_leader()) else { return false };
    let voters: BTreeSet<ReplicaId> =
        leader_status.members.iter().filter(|member| member.is_voter).map(|member| member.replica).collect();
    partition.adding.is_none()
        && listed == in_sync
        && listed == voters
        && leader_status.members.len() == listed.len()
        && !leader_status.membership_changing
}

async fn produce_all(brokers: &[TestBroker], records: std::ops::Range<u32>) {
    for n in records {
        produce_to_leader(&brokers.iter().collect::<Vec<_>>(), batch(u64::from(n), 1, Some((7, n)))).await;
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn broker_with_lost_disk_is_rebuilt_with_new_replica_ids() {
    let mut specs = cluster_specs(|| Arc::new(FaultyDisk::without_crashes()));
    let mut brokers = start_all(&specs).await;
    brokers[0].create_topic(PARTITIONS, 3, TopicConfig::default()).await;
    produce_all(&brokers, 0..20).await;
    // Worst case: the broker that loses its disk leads the partition that has the records.
    wait_for_leader(&brokers).await;
    let offline = brokers.iter().position(TestBroker::is_leader).unwrap();
    let id = brokers[offline].metadata.broker_id();
    wait_until("the metadata group has three voters", || {
        brokers[offline].metadata.image().metadata_voters.len() == 3
    })
    .await;
    let before = brokers[offline].metadata.image();
    let old: Vec<ReplicaId> =
        partitions(&before).iter().map(|partition| replica_on(partition, id).unwrap()).collect();
    let old_voter = before.broker(id).unwrap().metadata_replica;
    brokers.remove(offline).kill().await;

    specs[offline].disk = Arc::new(FaultyDisk::without_crashes());
    let restarted = start(&specs[offline]).await;
    restarted.wait_joined().await;
    brokers.push(restarted);
    wait_until("every lost replica is replaced", || {
        let image = brokers[0].metadata.image();
        let all = partitions(&image);
        all.len() == old.len()
            && all.iter().zip(&old).all(|(partition, old)| {
                replica_on(partition, id).is_some_and(|new| new != *old)
                    && is_fully_replicated(&brokers, partition)
            })
    })
    .await;
    wait_until("the lost metadata voter is replaced", || {
        let image = brokers[0].metadata.image();
        let fresh = image.broker(id).map(|broker| broker.metadata_replica);
        let is_new_voter = |member: &MetadataGroupMember| Some(member.replica) == fresh;
        image.metadata_voters.len() == 3
            && image.metadata_voters.iter().any(is_new_voter)
            && image.metadata_learners.is_empty()
            && fresh != Some(old_voter)
            && image.metadata_voters.iter().all(|member| member.replica != old_voter)
    })
    .await;
    wait_until("the new replica has caught up", || {
        brokers[2].replica().is_some_and(|replica| replica.last_stable_offset() == Offset(20))
    })
    .await;
    assert_eq!(values(&read_all(&brokers[2].replica().unwrap()).await), expected_values(0..20));

    // Now there is no majority without the rebuilt broker, neither in the partition nor in the metadata
    // group.
    brokers.remove(0).kill().await;
    produce_all(&brokers, 20..25).await;
    wait_until("both remaining brokers have caught up", || {
        brokers.iter().all(|b| b.replica().is_some_and(|replica| replica.last_stable_offset() == Offset(25)))
    })
    .await;
    for broker in brokers {
        assert_eq!(values(&read_all(&broker.replica().unwrap()).await), expected_values(0..25));
        assert!(broker.fatal.reason().is_none());
        broker.stop().await;
    }
}

/// Returns a disk on which creating a replica fails until `allow` is set.
fn disk_blocking_new_replicas(allow: &Arc<AtomicBool>) -> Arc<FaultyDisk> {
    let (disk, allow) = (FaultyDisk::without_crashes(), allow.clone());
    disk.set_hook(move |op| {
        let is_replica =
            op.kind == OpKind::Create && op.path.components().any(|part| part.as_os_str() == "groups");
        if is_replica && !allow.load(Ordering::Relaxed) { FaultAction::Fail } else { FaultAction::Proceed }
    });
    Arc::new(disk)
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn reassignment_of_idle_partition_completes_after_lease_expiry() {
    let mut specs = cluster_specs(|| Arc::new(FaultyDisk::without_crashes()));
    let mut brokers = start_all(&specs).await;
    brokers[0].create_topic(1, 3, TopicConfig::default()).await;
    produce_all(&brokers, 0..20).await;
    wait_for_leader(&brokers).await;
    let offline = brokers.iter().position(|broker| !broker.is_leader()).unwrap();
    brokers.remove(offline).kill().await;
    let allow = Arc::default();
    specs[offline].disk = disk_blocking_new_replicas(&allow);
    let restarted = start(&specs[offline]).await;
    let group = brokers[0].replica().unwrap().group();
    let leader_status = || {
        let statuses = brokers.iter().filter_map(|broker| broker.groups.status(group));
        statuses.into_iter().find(|status| status.is_leader())
    };
    wait_until("the learner is added", || leader_status().is_some_and(|status| status.members.len() == 4))
        .await;
    wait_until("the leader lease has expired", || {
        leader_status().is_some_and(|status| {
            status.quorum_age_ms.is_some_and(|age| age > RaftTimingProfile::Partition.lease_ms())
        })
    })
    .await;
    allow.store(true, Ordering::Relaxed);
    brokers.push(restarted);
    wait_until("the new replica has replaced the lost one", || {
        let image = brokers[0].metadata.image();
        partitions(&image).first().is_some_and(|partition| is_fully_replicated(&brokers, partition))
    })
    .await;
}

/// The broker had no replica of this partition before, so the rebuild of lost replicas does not cover this
/// case.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn reassignment_is_cancelled_when_target_loses_its_disk() {
    let mut specs = cluster_specs(|| Arc::new(FaultyDisk::without_crashes()));
    let mut brokers = start_all(&specs).await;
    brokers[0].create_topic(1, 1, TopicConfig::default()).await;
    wait_for_leader(&brokers).await;
    let offline = brokers.iter().position(|broker| !broker.is_leader()).unwrap();
    let to = brokers[offline].metadata.broker_id();
    brokers.remove(offline).kill().await;
    let leader_broker = wait_for_leader(&brokers).await;
    let group = leader_broker.replica().unwrap().group();
    leader_broker.metadata.propose(Command::AddReplica { group, to }, TEST_TIMEOUT).await.unwrap();
    let adding = leader_broker.metadata.image().group(group).unwrap().1.adding.unwrap();
    specs[offline].disk = Arc::new(FaultyDisk::without_crashes());
    let restarted = start(&specs[offline]).await;
    restarted.wait_joined().await;
    assert!(restarted.metadata.image().is_lost(adding));
    wait_until("the reassignment is cancelled", || {
        leader_broker.metadata.image().group(group).unwrap().1.adding != Some(adding)
    })
    .await;
    restarted.stop().await;
    for broker in brokers {
        broker.stop().await;
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn new_partition_recovers_after_its_first_leader_loses_its_disk() {
    let mut specs = cluster_specs(|| Arc::new(FaultyDisk::without_crashes()));
    let allowed: [Arc<AtomicBool>; 3] = Default::default();
    specs.iter_mut().zip(&allowed).for_each(|(spec, allow)| spec.disk = disk_blocking_new_replicas(allow));
    let mut brokers = start_all(&specs).await;
    wait_until("the metadata group has three voters", || {
        brokers[0].metadata.image().metadata_voters.len() == 3
    })
    .await;
    brokers[0].create_topic(1, 3, TopicConfig::default()).await;
    let partition = partitions(&brokers[0].metadata.image())[0].clone();
    let first = partition.replica(partition.initializer).unwrap();
    let report = LeaderReport { group: partition.group, replica: first.id, epoch: LeaderEpoch(1) };
    brokers[0].metadata.propose(Command::ReportLeaders(vec![report]), TEST_TIMEOUT).await.unwrap();

    // The followers have accepted the leader, and have received none of its entries.
    let lost = first.broker.0 as usize - 1;
    for index in (0..3).filter(|index| *index != lost) {
        allowed[index].store(true, Ordering::Relaxed);
        wait_until("the follower is open", || brokers[index].replica().is_some()).await;
        let heartbeat = AppendEntriesRequest {
            vote: Vote::new_committed(1, first.id.0),
            prev_log_id: None,
            entries: Vec::new(),
            leader_commit: None,
        };
        brokers[index].replica().unwrap().core().group.append_entries(heartbeat).await.unwrap().unwrap();
    }
    brokers.remove(lost).kill().await;
    specs[lost].disk = Arc::new(FaultyDisk::without_crashes());
    brokers.push(start(&specs[lost]).await);

    produce_all(&brokers, 0..3).await;
    wait_until("the lost replica is rebuilt", || {
        brokers[2].replica().is_some_and(|replica| replica.last_stable_offset() == Offset(3))
    })
    .await;
    assert_eq!(values(&read_all(&brokers[2].replica().unwrap()).await), expected_values(0..3));
    futures::future::join_all(brokers.into_iter().map(TestBroker::kill)).await;
}
