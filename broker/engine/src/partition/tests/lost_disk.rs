//! Tests that a broker that lost its data directory can rejoin with the same id and is rebuilt automatically.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use disk::faulty::{FaultyDisk, OpKind, Verdict};
use wire::ids::{BrokerId, Offset, PartitionIndex, ReplicaId};

use super::harness::{
    Broker, PATIENCE, TOPIC, batch, expected, leader, plans, produce_somewhere, read_all, start, start_all,
    until, values,
};
use crate::metadata::command::Command;
use crate::metadata::image::{MetadataImage, MetadataMember, Partition};
use crate::metadata::topic_config::TopicConfig;
use crate::raft::Profile;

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
pub(super) fn is_whole(brokers: &[Broker], partition: &Partition) -> bool {
    let listed: BTreeSet<ReplicaId> = partition.replicas.iter().map(|replica| replica.id).collect();
    let in_sync: BTreeSet<ReplicaId> = partition.isr.iter().copied().collect();
    let statuses = brokers.iter().filter_map(|broker| broker.groups.status(partition.group));
    let Some(led) = statuses.into_iter().find(|status| status.is_leader()) else { return false };
    let votes: BTreeSet<ReplicaId> =
        led.members.iter().filter(|member| member.votes).map(|member| member.replica).collect();
    partition.adding.is_none()
        && listed == in_sync
        && listed == votes
        && led.members.len() == listed.len()
        && !led.changing
}

async fn produce_all(brokers: &[Broker], records: std::ops::Range<u32>) {
    for n in records {
        produce_somewhere(&brokers.iter().collect::<Vec<_>>(), batch(u64::from(n), 1, Some((7, n)))).await;
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_broker_that_lost_its_disk_is_rebuilt_under_fresh_ids_and_then_carries_its_part() {
    let mut plans = plans(|| Arc::new(FaultyDisk::quiet())).await;
    let mut brokers = start_all(&plans).await;
    brokers[0].create(PARTITIONS, 3, TopicConfig::default()).await;
    produce_all(&brokers, 0..20).await;
    // Worst case: the broker that loses its disk leads the partition that has the records.
    leader(&brokers).await;
    let away = brokers.iter().position(Broker::leads).unwrap();
    let id = brokers[away].metadata.me();
    until("the metadata group has three voters", || {
        brokers[away].metadata.image().metadata_voters.len() == 3
    })
    .await;
    let before = brokers[away].metadata.image();
    let old: Vec<ReplicaId> =
        partitions(&before).iter().map(|partition| replica_on(partition, id).unwrap()).collect();
    let old_voter = before.broker(id).unwrap().metadata_replica;
    brokers.remove(away).kill().await;

    plans[away].disk = Arc::new(FaultyDisk::quiet());
    let back = start(&plans[away]).await;
    back.joined().await;
    brokers.push(back);
    until("every lost replica is replaced", || {
        let image = brokers[0].metadata.image();
        let all = partitions(&image);
        all.len() == old.len()
            && all.iter().zip(&old).all(|(partition, old)| {
                replica_on(partition, id).is_some_and(|new| new != *old) && is_whole(&brokers, partition)
            })
    })
    .await;
    until("the lost metadata voter is replaced", || {
        let image = brokers[0].metadata.image();
        let fresh = image.broker(id).map(|broker| broker.metadata_replica);
        let votes = |member: &MetadataMember| Some(member.replica) == fresh;
        image.metadata_voters.len() == 3
            && image.metadata_voters.iter().any(votes)
            && image.metadata_learners.is_empty()
            && fresh != Some(old_voter)
            && image.metadata_voters.iter().all(|member| member.replica != old_voter)
    })
    .await;
    until("the new replica has caught up", || {
        brokers[2].replica().is_some_and(|replica| replica.high_watermark() == Offset(20))
    })
    .await;
    assert_eq!(values(&read_all(&brokers[2].replica().unwrap()).await), expected(0..20));

    // Now there is no majority without the rebuilt broker, neither in the partition nor in the metadata
    // group.
    brokers.remove(0).kill().await;
    produce_all(&brokers, 20..25).await;
    until("both remaining brokers have caught up", || {
        brokers.iter().all(|b| b.replica().is_some_and(|replica| replica.high_watermark() == Offset(25)))
    })
    .await;
    for broker in brokers {
        assert_eq!(values(&read_all(&broker.replica().unwrap()).await), expected(0..25));
        assert!(broker.fatal.reason().is_none());
        broker.stop().await;
    }
}

/// Returns a disk on which creating a replica fails until `allow` is set.
fn disk_that_refuses_replicas(open: &Arc<AtomicBool>) -> Arc<FaultyDisk> {
    let (disk, open) = (FaultyDisk::quiet(), open.clone());
    disk.set_hook(move |op| {
        let is_replica =
            op.kind == OpKind::Create && op.path.components().any(|part| part.as_os_str() == "groups");
        if is_replica && !open.load(Ordering::Relaxed) { Verdict::Fail } else { Verdict::Proceed }
    });
    Arc::new(disk)
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_copy_that_takes_longer_than_a_lease_is_taken_in_though_nobody_writes() {
    let mut plans = plans(|| Arc::new(FaultyDisk::quiet())).await;
    let mut brokers = start_all(&plans).await;
    brokers[0].create(1, 3, TopicConfig::default()).await;
    produce_all(&brokers, 0..20).await;
    leader(&brokers).await;
    let away = brokers.iter().position(|broker| !broker.leads()).unwrap();
    brokers.remove(away).kill().await;
    let open = Arc::default();
    plans[away].disk = disk_that_refuses_replicas(&open);
    let back = start(&plans[away]).await;
    let group = brokers[0].replica().unwrap().group();
    let led = || {
        let statuses = brokers.iter().filter_map(|broker| broker.groups.status(group));
        statuses.into_iter().find(|status| status.is_leader())
    };
    until("the learner is added", || led().is_some_and(|status| status.members.len() == 4)).await;
    until("the leader lease has expired", || {
        led()
            .is_some_and(|status| status.quorum_age_ms.is_some_and(|age| age > Profile::Partition.lease_ms()))
    })
    .await;
    open.store(true, Ordering::Relaxed);
    brokers.push(back);
    until("the new replica has replaced the lost one", || {
        let image = brokers[0].metadata.image();
        partitions(&image).first().is_some_and(|partition| is_whole(&brokers, partition))
    })
    .await;
}

/// The broker had no replica of this partition before, so the rebuild of lost replicas does not cover this
/// case.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_move_ends_though_its_receiver_loses_the_disk() {
    let mut plans = plans(|| Arc::new(FaultyDisk::quiet())).await;
    let mut brokers = start_all(&plans).await;
    brokers[0].create(1, 1, TopicConfig::default()).await;
    leader(&brokers).await;
    let away = brokers.iter().position(|broker| !broker.leads()).unwrap();
    let to = brokers[away].metadata.me();
    brokers.remove(away).kill().await;
    let leads = leader(&brokers).await;
    let group = leads.replica().unwrap().group();
    leads.metadata.propose(Command::PlaceReplica { group, to }, PATIENCE).await.unwrap();
    let adding = leads.metadata.image().group(group).unwrap().1.adding.unwrap();
    plans[away].disk = Arc::new(FaultyDisk::quiet());
    let back = start(&plans[away]).await;
    back.joined().await;
    assert!(back.metadata.image().is_lost(adding));
    until("the reassignment is cancelled", || {
        leads.metadata.image().group(group).unwrap().1.adding != Some(adding)
    })
    .await;
    back.stop().await;
    for broker in brokers {
        broker.stop().await;
    }
}
