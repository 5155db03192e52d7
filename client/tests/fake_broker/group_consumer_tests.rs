//! Group consumer tests: coordinator routing, rebalances and offset commits.

use std::time::Duration;

use altair_client::{
    AfterError, Client, ConsumedRecord, ConsumerConfig, GroupConfig, GroupConsumer, Guarantee, OffsetCommit,
    OffsetReset, Position, Rebalance, TopicPartition,
};
use tokio::time::{Instant, timeout};
use wire::error_code::ErrorCode;
use wire::ids::PartitionIndex;
use wire::pb;

use crate::consumer_tests::fill;
use crate::fake_cluster::FakeCluster;
use crate::fake_groups::{FakeGroupState, GroupRequestKind};

const TIMEOUT: Duration = Duration::from_secs(20);
/// Poll timeout for one iteration of a wait loop.
const POLL_TIMEOUT: Duration = Duration::from_millis(20);

fn assigned(partition: u32) -> pb::AssignedPartition {
    pb::AssignedPartition { topic: "t".into(), partition, since: 1, ..Default::default() }
}

fn partition_ref(partition: u32) -> pb::PartitionRef {
    pb::PartitionRef { topic: "t".into(), partition }
}

/// Creates a member whose auto-commit interval is too long to elapse during a test.
async fn idle_member(cluster: &FakeCluster, guarantee: Guarantee) -> GroupConsumer {
    member_with(cluster, GroupConfig { guarantee, auto_commit_interval_ms: 600_000, ..GroupConfig::new("g") })
        .await
}

async fn member(cluster: &FakeCluster, auto_commit_interval_ms: u32) -> GroupConsumer {
    member_with(cluster, GroupConfig { auto_commit_interval_ms, ..GroupConfig::new("g") }).await
}

async fn member_with(cluster: &FakeCluster, config: GroupConfig) -> GroupConsumer {
    let mut consumer = Client::connect(cluster.config()).await.unwrap().group_consumer(config).unwrap();
    consumer.subscribe(["t"]).unwrap();
    consumer
}

/// Polls the consumer until the group state satisfies `condition`.
async fn poll_until(
    cluster: &FakeCluster,
    consumer: &mut GroupConsumer,
    description: &str,
    condition: impl Fn(&FakeGroupState) -> bool,
) {
    let deadline = Instant::now() + TIMEOUT;
    while !condition(&cluster.group.lock().unwrap()) {
        assert!(
            Instant::now() < deadline,
            "timed out waiting for {description}: {:?}",
            cluster.group.lock().unwrap()
        );
        consumer.poll(POLL_TIMEOUT).await.unwrap();
    }
}

/// Polls until at least `count` records have arrived.
async fn read(consumer: &mut GroupConsumer, count: usize) -> Vec<ConsumedRecord> {
    let deadline = Instant::now() + TIMEOUT;
    let mut records = Vec::new();
    while records.len() < count {
        assert!(Instant::now() < deadline, "received only {} of {count} records", records.len());
        records.extend(consumer.poll(POLL_TIMEOUT).await.unwrap());
    }
    records
}

/// Starts a single broker with `partitions` partitions of topic `t`, all assigned to the member.
fn cluster(partitions: u32) -> FakeCluster {
    let cluster = FakeCluster::start(1, "t", partitions);
    {
        let mut group = cluster.group.lock().unwrap();
        group.epoch = 1;
        group.assignment.partitions = (0..partitions).map(assigned).collect();
    }
    cluster
}

fn commit(partition: u32, offset: u64) -> OffsetCommit {
    let topic_partition = TopicPartition { topic: "t".into(), partition: PartitionIndex(partition) };
    OffsetCommit { at: topic_partition, offset, metadata: String::new() }
}

/// Returns the committed `(partition, offset)` pairs, in commit order.
fn committed(cluster: &FakeCluster) -> Vec<(u32, u64)> {
    cluster.group.lock().unwrap().committed.iter().map(|entry| (entry.partition, entry.offset)).collect()
}

/// Waits until any broker has received a request of this kind.
async fn wait_for_call(cluster: &FakeCluster, expected: GroupRequestKind) {
    let deadline = Instant::now() + TIMEOUT;
    while !cluster.group.lock().unwrap().calls.iter().any(|(_, call)| *call == expected) {
        assert!(Instant::now() < deadline, "timed out waiting for a {expected:?} request");
        tokio::time::sleep(Duration::from_millis(2)).await;
    }
}

/// Returns whether there have been at least ten requests and the last ten all went to `broker`.
fn all_sent_to(group: &FakeGroupState, broker: u32) -> bool {
    let last = group.calls.iter().rev().take(10);
    group.calls.len() >= 10 && last.clone().all(|(id, _)| *id == broker)
}

/// A member sends its requests directly to the coordinator and falls back to other brokers when the
/// coordinator dies. The brokers report a new coordinator only some time after the failure.
#[tokio::test(start_paused = true)]
async fn group_requests_go_to_coordinator_and_fail_over() {
    let cluster = FakeCluster::start(3, "t", 3);
    {
        let mut group = cluster.group.lock().unwrap();
        (group.coordinator, group.epoch) = (Some(2), 1);
        group.assignment.partitions = (0..3).map(assigned).collect();
    }
    let mut consumer = member(&cluster, 20).await;
    poll_until(&cluster, &mut consumer, "requests to the coordinator", |group| all_sent_to(group, 2)).await;
    fill(&cluster, 0, 1);
    poll_until(&cluster, &mut consumer, "a commit to the coordinator", |group| {
        group.calls.contains(&(2, GroupRequestKind::Commit))
    })
    .await;

    cluster.kill(2);
    cluster.move_leaders_off(2);
    let before = cluster.group.lock().unwrap().calls.len();
    poll_until(&cluster, &mut consumer, "requests to other brokers", |group| {
        group.calls.len() >= before + 10
    })
    .await;
    cluster.group.lock().unwrap().coordinator = Some(3);
    poll_until(&cluster, &mut consumer, "requests to the new coordinator", |group| all_sent_to(group, 3))
        .await;
    let joins = cluster
        .group
        .lock()
        .unwrap()
        .calls
        .iter()
        .filter(|(_, call)| *call == GroupRequestKind::Join)
        .count();
    assert_eq!(joins, 1, "the member should not have rejoined");
    assert_eq!(consumer.assignment().len(), 3);
}

/// While one partition is being revoked, the member keeps consuming the other. The final commit of the
/// revoked partition is blocked, and the partition is released only after that commit completes.
#[tokio::test(start_paused = true)]
async fn retained_partition_is_consumed_while_revocation_commit_blocks() {
    let cluster = FakeCluster::start(1, "t", 2);
    {
        let mut group = cluster.group.lock().unwrap();
        group.epoch = 1;
        group.assignment.partitions = vec![assigned(0), assigned(1)];
    }
    // The interval is long enough that no auto-commit happens.
    let mut consumer = member(&cluster, 600_000).await;
    let (sender, mut changes) = tokio::sync::mpsc::channel(16);
    consumer.on_rebalance(move |change| {
        sender.try_send(change).unwrap();
        std::future::ready(())
    });
    (0..2).for_each(|partition| fill(&cluster, partition, 1));
    assert_eq!(read(&mut consumer, 20).await.len(), 20);
    assert!(matches!(changes.try_recv(), Ok(Rebalance::Assigned(all)) if all.len() == 2));

    {
        let mut group = cluster.group.lock().unwrap();
        (group.epoch, group.block_commits) = (2, true);
        group.assignment = pb::Assignment {
            partitions: vec![assigned(0)],
            revoked: vec![partition_ref(1)],
            ..Default::default()
        };
    }
    let has_commit =
        |group: &FakeGroupState| group.calls.iter().any(|(_, call)| *call == GroupRequestKind::Commit);
    poll_until(&cluster, &mut consumer, "the final commit", has_commit).await;
    assert!(matches!(changes.try_recv(), Ok(Rebalance::Revoked(revoked)) if revoked.len() == 1));
    (0..2).for_each(|partition| fill(&cluster, partition, 1));
    let more = read(&mut consumer, 10).await;
    assert!(more.iter().all(|record| record.partition == 0), "{more:?}");
    assert_eq!(
        cluster.group.lock().unwrap().released,
        [],
        "the partition should not be released before its commit completes"
    );

    cluster.group.lock().unwrap().block_commits = false;
    poll_until(&cluster, &mut consumer, "the partition release", |group| {
        group.released.contains(&partition_ref(1))
    })
    .await;
    let committed = cluster.group.lock().unwrap().committed.clone();
    assert_eq!(committed.iter().map(|entry| (entry.partition, entry.offset)).collect::<Vec<_>>(), [(1, 10)]);
    {
        let mut group = cluster.group.lock().unwrap();
        group.epoch = 3;
        group.assignment.revoked.clear();
    }
    fill(&cluster, 0, 1);
    read(&mut consumer, 10).await;
    assert!(changes.try_recv().is_err(), "the revocation should be reported only once");
}

/// A consumer that cannot determine the outcome of its records calls `abandon`, which leaves the group
/// without committing.
#[tokio::test(start_paused = true)]
async fn abandon_leaves_group_without_committing() {
    let cluster = FakeCluster::start(1, "t", 1);
    {
        let mut group = cluster.group.lock().unwrap();
        (group.epoch, group.assignment.partitions) = (1, vec![assigned(0)]);
    }
    // The interval is long enough that no auto-commit happens.
    let mut consumer = member(&cluster, 600_000).await;
    fill(&cluster, 0, 1);
    assert_eq!(read(&mut consumer, 10).await.len(), 10);
    consumer.poll(POLL_TIMEOUT).await.unwrap();
    consumer.abandon().await.unwrap();
    let group = cluster.group.lock().unwrap();
    assert_eq!(group.committed, []);
    assert_eq!(group.calls.last().map(|(_, call)| *call), Some(GroupRequestKind::Leave));
}

/// A record counts as processed only when its handler returns `Ok`. The handler of the second record never
/// returns and is dropped, so with at-least-once delivery that record is redelivered instead of committed.
#[tokio::test(start_paused = true)]
async fn record_is_not_marked_processed_when_handler_is_dropped() {
    let cluster = cluster(1);
    fill(&cluster, 0, 1);
    for (guarantee, next, commit_offset) in [(Guarantee::AtLeastOnce, 1, 2), (Guarantee::AtMostOnce, 2, 10)] {
        cluster.group.lock().unwrap().committed.clear();
        let mut consumer = idle_member(&cluster, guarantee).await;
        let (started_tx, mut started_rx) = tokio::sync::mpsc::channel(1);
        let handler = |record: ConsumedRecord| {
            let started_tx = started_tx.clone();
            async move {
                if record.offset == 1 {
                    started_tx.send(()).await.unwrap();
                    std::future::pending::<()>().await;
                }
                Ok::<(), ()>(())
            }
        };
        tokio::select! {
            _ = consumer.on_message(handler, |_| AfterError::Stop, std::future::pending()) => unreachable!(),
            () = async { started_rx.recv().await.unwrap() } => {}
        }
        assert_eq!(consumer.position("t", 0), Some(next));
        assert_eq!(consumer.next(Duration::MAX).await.unwrap().unwrap().offset, next);
        consumer.close().await.unwrap();
        assert_eq!(committed(&cluster), [(0, commit_offset)], "{guarantee:?}");
    }
    let mut consumer = idle_member(&cluster, Guarantee::AtLeastOnce).await;
    let never = |_| std::future::pending::<Result<(), ()>>();
    let running = consumer.on_message(never, |_| AfterError::Stop, std::future::pending());
    assert!(timeout(Duration::from_millis(300), running).await.is_err());
    cluster.group.lock().unwrap().committed.clear();
    consumer.close().await.unwrap();
    assert_eq!(committed(&cluster), [], "no handler completed, so nothing should be committed");
}

/// A commit that is not awaited completes before the consumer leaves the group. The commit is blocked while
/// the consumer closes.
#[tokio::test(start_paused = true)]
async fn unawaited_commit_completes_before_leaving_group() {
    let cluster = cluster(1);
    fill(&cluster, 0, 1);
    let mut consumer = idle_member(&cluster, Guarantee::Manual).await;
    read(&mut consumer, 10).await;
    cluster.group.lock().unwrap().block_commits = true;
    drop(consumer.commit());
    let mut closing = tokio::task::JoinSet::new();
    closing.spawn(consumer.close());
    wait_for_call(&cluster, GroupRequestKind::Commit).await;
    assert!(!cluster.group.lock().unwrap().calls.contains(&(1, GroupRequestKind::Leave)));
    cluster.group.lock().unwrap().block_commits = false;
    closing.join_next().await.unwrap().unwrap().unwrap();
    assert_eq!(committed(&cluster), [(0, 10)]);
    assert!(cluster.group.lock().unwrap().calls.contains(&(1, GroupRequestKind::Leave)));
}

/// A commit that is not awaited completes before its partition is released, so the next owner starts at the
/// committed offset. The commit is blocked during the revocation.
#[tokio::test(start_paused = true)]
async fn unawaited_commit_completes_before_partition_is_released() {
    let cluster = cluster(2);
    (0..2).for_each(|partition| fill(&cluster, partition, 1));
    let mut consumer = idle_member(&cluster, Guarantee::Manual).await;
    let (sender, mut changes) = tokio::sync::mpsc::channel(16);
    consumer.on_rebalance(move |change| {
        sender.try_send(change).unwrap();
        std::future::ready(())
    });
    read(&mut consumer, 20).await;
    cluster.group.lock().unwrap().block_commits = true;
    drop(consumer.commit());
    {
        let mut group = cluster.group.lock().unwrap();
        group.epoch = 2;
        group.assignment = pb::Assignment {
            partitions: vec![assigned(0)],
            revoked: vec![partition_ref(1)],
            ..Default::default()
        };
    }
    let deadline = Instant::now() + TIMEOUT;
    while !matches!(changes.try_recv(), Ok(Rebalance::Revoked(_))) {
        assert!(Instant::now() < deadline);
        consumer.poll(POLL_TIMEOUT).await.unwrap();
    }
    // Allow time for a premature release to show up.
    consumer.poll(POLL_TIMEOUT * 5).await.unwrap();
    assert_eq!(cluster.group.lock().unwrap().released, []);
    cluster.group.lock().unwrap().block_commits = false;
    poll_until(&cluster, &mut consumer, "the partition release", |group| {
        group.released.contains(&partition_ref(1))
    })
    .await;
    assert_eq!(committed(&cluster), [(0, 10), (1, 10)]);
}

#[tokio::test(start_paused = true)]
async fn seek_target_is_committed() {
    let cluster = cluster(1);
    fill(&cluster, 0, 3);
    let seeks = [
        (Guarantee::AtLeastOnce, Position::Latest, 30),
        (Guarantee::AtMostOnce, Position::Latest, 30),
        (Guarantee::AtLeastOnce, Position::Offset(17), 17),
        (Guarantee::Manual, Position::Latest, 30),
        (Guarantee::Manual, Position::Offset(17), 17),
    ];
    for (guarantee, to, offset) in seeks {
        let mut consumer = idle_member(&cluster, guarantee).await;
        consumer.next(TIMEOUT).await.unwrap().unwrap();
        cluster.group.lock().unwrap().committed.clear();
        consumer.seek("t", 0, to).unwrap();
        if guarantee == Guarantee::Manual {
            // Commit immediately, before the log end offset has been resolved.
            consumer.commit().await.unwrap();
        }
        consumer.close().await.unwrap();
        assert_eq!(committed(&cluster).last(), Some(&(0, offset)), "{guarantee:?} {to:?}");
    }
}

#[tokio::test(start_paused = true)]
async fn commit_of_unowned_partition_does_not_block_owned_ones() {
    let cluster = cluster(1);
    fill(&cluster, 0, 1);
    let mut consumer = idle_member(&cluster, Guarantee::Manual).await;
    read(&mut consumer, 10).await;
    let outcome = consumer.committer().commit([commit(1, 5), commit(0, 5)]).await;
    assert_eq!(outcome.unwrap_err().code(), ErrorCode::NotOwner);
    assert_eq!(committed(&cluster), [(0, 5)]);
}

/// After an outage, a member resumes as soon as a broker responds. The brokers hold heartbeats for a long
/// time, and the outage lasts longer than the member's lease.
#[tokio::test(start_paused = true)]
async fn member_with_expired_lease_does_not_long_poll_heartbeat() {
    let cluster = cluster(1);
    {
        let mut group = cluster.group.lock().unwrap();
        (group.heartbeat_ms, group.valid_ms) = (10_000, 1_500);
    }
    let mut consumer = member(&cluster, 600_000).await;
    fill(&cluster, 0, 1);
    read(&mut consumer, 10).await;
    cluster.kill(1);
    assert_eq!(consumer.poll(Duration::from_millis(1_600)).await.unwrap(), []);
    cluster.revive(1);
    fill(&cluster, 0, 1);
    let started = Instant::now();
    read(&mut consumer, 10).await;
    assert!(started.elapsed() < Duration::from_secs(5), "{:?}", started.elapsed());
}

/// Resolved positions are committed even if others are unresolved. Three partitions seek to the log end,
/// which cannot be resolved because they have no leader.
#[tokio::test(start_paused = true)]
async fn unresolved_seek_does_not_block_other_commits() {
    for guarantee in [Guarantee::Manual, Guarantee::AtLeastOnce] {
        let cluster = cluster(4);
        fill(&cluster, 0, 1);
        let mut consumer = idle_member(&cluster, guarantee).await;
        read(&mut consumer, 10).await;
        for partition in 1..4 {
            cluster.with_partition("t", partition, |partition| partition.leader = 0);
            consumer.seek("t", partition.try_into().unwrap(), Position::Latest).unwrap();
        }
        if guarantee == Guarantee::Manual {
            drop(consumer.commit());
        }
        assert_eq!(consumer.close().await.unwrap_err().code(), ErrorCode::NotReady);
        assert_eq!(committed(&cluster), [(0, 10)], "{guarantee:?}");
    }
}

/// `close` fails only if offsets remain uncommitted. An unawaited commit is rejected. Its offsets are then
/// committed by an awaited commit, by the final commit on close, only in part, or not at all.
#[tokio::test(start_paused = true)]
async fn failed_commit_is_not_reported_once_superseded() {
    enum CommitRetryCase {
        All,
        OnClose,
        Partial,
        Nothing,
    }
    for (retry, expect_ok) in [
        (CommitRetryCase::All, true),
        (CommitRetryCase::OnClose, true),
        (CommitRetryCase::Partial, false),
        (CommitRetryCase::Nothing, false),
    ] {
        let cluster = cluster(2);
        (0..2).for_each(|partition| fill(&cluster, partition, 1));
        let guarantee = if matches!(retry, CommitRetryCase::OnClose) {
            Guarantee::AtLeastOnce
        } else {
            Guarantee::Manual
        };
        let mut consumer = idle_member(&cluster, guarantee).await;
        read(&mut consumer, 20).await;
        cluster.group.lock().unwrap().commits_to_reject = 1;
        drop(consumer.commit());
        wait_for_call(&cluster, GroupRequestKind::Commit).await;
        match retry {
            CommitRetryCase::All => consumer.commit().await.unwrap(),
            CommitRetryCase::Partial => consumer.committer().commit([commit(0, 10)]).await.unwrap(),
            CommitRetryCase::OnClose | CommitRetryCase::Nothing => {}
        }
        let closed = consumer.close().await;
        assert_eq!(closed.is_ok(), expect_ok, "{closed:?}");
    }
}

/// With the `Latest` reset policy, a partition that was added after the group was created is still read from
/// its first record.
#[tokio::test(start_paused = true)]
async fn partition_added_after_group_creation_is_read_from_first_record() {
    let cluster = FakeCluster::start(1, "t", 2);
    {
        let mut group = cluster.group.lock().unwrap();
        group.epoch = 1;
        let added = pb::AssignedPartition { later: true, ..assigned(1) };
        group.assignment.partitions = vec![assigned(0), added];
    }
    (0..2).for_each(|partition| fill(&cluster, partition, 1));
    let consumer = ConsumerConfig { offset_reset: OffsetReset::Latest, ..ConsumerConfig::default() };
    let mut consumer = member_with(&cluster, GroupConfig { consumer, ..GroupConfig::new("g") }).await;
    let first = read(&mut consumer, 10).await;
    assert!(first.iter().all(|record| record.partition == 1), "{first:?}");
    poll_until(&cluster, &mut consumer, "the other partition's start offset to be committed", |group| {
        !group.committed.is_empty()
    })
    .await;
    fill(&cluster, 0, 1);
    let next = read(&mut consumer, 10).await;
    assert_eq!((next[0].partition, next[0].offset), (0, 10));
}

/// A missing (for example, misspelled) topic is reported once instead of being silently ignored, and the
/// subscription stays in place.
#[tokio::test(start_paused = true)]
async fn missing_topic_is_reported_once_and_awaited() {
    let cluster = cluster(1);
    let mut consumer = member(&cluster, 20).await;
    consumer.subscribe(["t", "ordesr"]).unwrap();
    fill(&cluster, 0, 1);
    let (mut errors, mut records) = (Vec::new(), 0);
    let deadline = Instant::now() + TIMEOUT;
    while errors.is_empty() || records < 10 {
        assert!(Instant::now() < deadline);
        match consumer.poll(POLL_TIMEOUT).await {
            Ok(polled) => records += polled.len(),
            Err(error) => errors.push(error.to_string()),
        }
    }
    assert!(errors[0].contains("topic \"ordesr\" does not exist"), "{errors:?}");
    assert!(
        consumer.poll(Duration::from_secs(1)).await.unwrap().is_empty(),
        "the error should be reported only once"
    );
}

/// Consumers that share a client do not starve each other. The test uses more consumers than one connection
/// has concurrent streams for, each with a pending heartbeat and fetch.
#[tokio::test(start_paused = true)]
async fn client_with_many_members_opens_additional_connections() {
    let cluster = cluster(1);
    cluster.group.lock().unwrap().heartbeat_ms = 3_000;
    let client = Client::connect(cluster.config()).await.unwrap();
    let member = |_| {
        let mut consumer = client.group_consumer(GroupConfig::new("g")).unwrap();
        consumer.subscribe(["t"]).unwrap();
        consumer
    };
    let mut members: Vec<GroupConsumer> = (0..60).map(member).collect();
    let deadline = Instant::now() + TIMEOUT;
    while client.metrics().connections < 2 {
        assert!(Instant::now() < deadline, "{:?}", client.metrics());
        for member in &mut members {
            assert!(member.poll(Duration::from_millis(1)).await.unwrap().is_empty());
        }
    }
    assert!(client.metrics().connections <= 4, "{:?}", client.metrics());
}
