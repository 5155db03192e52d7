//! Tests the SDK's group consumer against a single broker: partition assignment, delivery guarantees and
//! invalid input.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use client::admin::Undelete;
use client::{
    AfterError, Client, ClientConfig, ClientError, ConsumedRecord, ConsumerConfig, GroupConfig,
    GroupConsumer, Guarantee, HandlerError, OffsetCommit, OffsetReset, Position, Problem, ProducerConfig,
    ProducerRecord, Rebalance, TopicPartition,
};
use tokio::time::Instant;
use wire::error_code::ErrorCode;
use wire::ids::PartitionIndex;
use wire::pb;

use crate::support::{TEST_TIMEOUT, TestBroker, start};

/// Long enough to fetch an available record, and short enough to wait out when no record is expected.
const POLL_TIMEOUT: Duration = Duration::from_millis(300);

async fn client(broker: &TestBroker) -> Client {
    Client::connect(ClientConfig::new([broker.node.addresses().grpc.to_string()]))
        .await
        .expect("should connect")
}

/// A group configuration with a short auto-commit interval and a short session timeout.
fn config(group: &str) -> GroupConfig {
    GroupConfig { session_timeout_ms: 2_000, auto_commit_interval_ms: 50, ..GroupConfig::new(group) }
}

fn topic_partition(partition: u32) -> TopicPartition {
    TopicPartition { topic: "t".into(), partition: PartitionIndex(partition) }
}

/// Writes `from..to` to every partition of "t".
async fn produce(client: &Client, partitions: u32, from: u64, to: u64) {
    let producer = client.producer(ProducerConfig::default()).unwrap();
    for partition in 0..partitions {
        for value in from..to {
            let record = ProducerRecord::new("t", value.to_string()).partition(partition);
            // The flush below reports the outcome.
            drop(producer.send(record).await.unwrap());
        }
    }
    producer.flush().await.unwrap();
    producer.close().await.unwrap();
}

async fn join_group(client: &Client, config: GroupConfig) -> GroupConsumer {
    let mut consumer = client.group_consumer(config).unwrap();
    consumer.subscribe(["t"]).unwrap();
    consumer
}

/// Polls until at least `count` records have been received.
async fn poll_records(consumer: &mut GroupConsumer, count: usize) -> Vec<ConsumedRecord> {
    let deadline = Instant::now() + TEST_TIMEOUT;
    let mut records = Vec::new();
    while records.len() < count {
        assert!(Instant::now() < deadline, "timed out after {} of {count} records", records.len());
        records.extend(consumer.poll(POLL_TIMEOUT).await.unwrap());
    }
    records
}

async fn assert_no_records(consumer: &mut GroupConsumer) {
    assert_eq!(consumer.poll(POLL_TIMEOUT).await.unwrap(), []);
}

/// Polls all members until each has its expected number of partitions. Returns the records received in the
/// meantime.
async fn wait_for_assignments(members: &mut [&mut GroupConsumer], expected: &[usize]) -> Vec<ConsumedRecord> {
    let deadline = Instant::now() + TEST_TIMEOUT;
    let mut records = Vec::new();
    loop {
        for member in members.iter_mut() {
            records.extend(member.poll(Duration::from_millis(20)).await.unwrap());
        }
        let counts: Vec<usize> = members.iter().map(|member| member.assignment().len()).collect();
        if counts == expected {
            return records;
        }
        assert!(Instant::now() < deadline, "partition counts are {counts:?}, expected {expected:?}");
    }
}

fn offsets(records: &[ConsumedRecord], partition: u32) -> Vec<u64> {
    records.iter().filter(|record| record.partition == partition).map(|record| record.offset).collect()
}

async fn committed(client: &Client, group: &str) -> BTreeMap<u32, u64> {
    let request =
        pb::FetchOffsetsRequest { group_id: group.into(), linearizable: true, ..Default::default() };
    let found = client.groups().fetch_offsets(request).await.unwrap();
    found.partitions.into_iter().filter_map(|entry| Some((entry.partition, entry.offset?))).collect()
}

async fn describe(client: &Client, group: &str) -> pb::GroupDescription {
    let request = pb::DescribeGroupsRequest { group_ids: vec![group.into()], lag: false };
    client.groups().describe_groups(request).await.unwrap().groups.remove(0)
}

/// Waits until the group's committed offsets equal the expected `(partition, offset)` pairs.
async fn wait_for_committed(client: &Client, group: &str, expected: &[(u32, u64)]) {
    let expected: BTreeMap<u32, u64> = expected.iter().copied().collect();
    let deadline = Instant::now() + TEST_TIMEOUT;
    loop {
        let actual = committed(client, group).await;
        if actual == expected {
            return;
        }
        assert!(Instant::now() < deadline, "committed offsets are {actual:?}, expected {expected:?}");
        tokio::time::sleep(Duration::from_millis(10)).await;
    }
}

/// Registers a callback that records every rebalance event.
fn record_rebalances(consumer: &mut GroupConsumer) -> Arc<Mutex<Vec<Rebalance>>> {
    let rebalances = Arc::new(Mutex::new(Vec::new()));
    let recorded = Arc::clone(&rebalances);
    consumer.on_rebalance(move |change| {
        recorded.lock().unwrap().push(change);
        std::future::ready(())
    });
    rebalances
}

fn error_code<T: std::fmt::Debug>(result: Result<T, ClientError>) -> ErrorCode {
    result.expect_err("should be rejected").code()
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn members_share_partitions_and_read_every_record_once() {
    let broker = start().await;
    broker.topic("t", 4).await;
    let client = client(&broker).await;
    produce(&client, 4, 0, 100).await;
    // The session timeout exceeds every wait in this test, so only an explicit leave can trigger the
    // rebalance.
    let long_session = || GroupConfig { session_timeout_ms: 45_000, ..config("g") };
    let mut consumer_a = client.group_consumer(long_session()).unwrap();
    let rebalances = record_rebalances(&mut consumer_a);
    consumer_a.subscribe(["t"]).unwrap();
    let mut records = poll_records(&mut consumer_a, 400).await;
    assert_eq!(*rebalances.lock().unwrap(), [Rebalance::Assigned((0..4).map(topic_partition).collect())]);

    let mut consumer_b = join_group(&client, long_session()).await;
    records.extend(wait_for_assignments(&mut [&mut consumer_a, &mut consumer_b], &[2, 2]).await);
    let (kept, moved) = (consumer_a.assignment(), consumer_b.assignment());
    assert_eq!(
        rebalances.lock().unwrap()[1..],
        [Rebalance::Revoked(moved)],
        "only moved partitions are revoked"
    );
    assert_eq!(kept.len(), 2);
    produce(&client, 4, 100, 200).await;
    records.extend(poll_records(&mut consumer_a, 200).await);
    records.extend(poll_records(&mut consumer_b, 200).await);

    consumer_b.close().await.unwrap();
    wait_for_assignments(&mut [&mut consumer_a], &[4]).await;
    produce(&client, 4, 200, 210).await;
    records.extend(poll_records(&mut consumer_a, 40).await);
    assert_no_records(&mut consumer_a).await;
    for partition in 0..4 {
        assert_eq!(
            offsets(&records, partition),
            (0..210).collect::<Vec<_>>(),
            "expected each record once, in order"
        );
    }
    consumer_a.close().await.unwrap();
    assert_eq!(committed(&client, "g").await, (0..4).map(|partition| (partition, 210)).collect());
    assert_eq!(describe(&client, "g").await.members, []);
    broker.stop().await;
}

/// Polls a member that receives no records until its group has committed offset `end` for partition 0.
async fn wait_for_filtered_commit(member: &mut GroupConsumer, client: &Client, group: &str, end: u64) {
    let deadline = Instant::now() + TEST_TIMEOUT;
    // The group is created when its first member joins.
    assert_no_records(member).await;
    while committed(client, group).await != BTreeMap::from([(0, end)]) {
        assert!(Instant::now() < deadline, "{:?}", committed(client, group).await);
        assert_no_records(member).await;
    }
}

/// A filter only changes which records a member receives. Offsets are unchanged, and the group commits past
/// the filtered records.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn filtered_member_receives_matching_records_and_has_no_lag() {
    let broker = start().await;
    broker.topic("t", 2).await;
    let client = client(&broker).await;
    let producer = client.producer(ProducerConfig::default()).unwrap();
    let write = async |from: usize, to: usize| {
        for number in from..to {
            let region = if number % 5 == 0 { "eu-west" } else { "us" };
            let record = ProducerRecord::new("t", number.to_string()).partition(0).header("region", region);
            drop(producer.send(record).await.unwrap());
        }
        producer.flush().await.unwrap();
    };
    write(0, 50).await;
    let config_with = |group: &str, filter: &str| {
        let consumer = ConsumerConfig { filter: filter.into(), ..ConsumerConfig::default() };
        GroupConfig { consumer, ..config(group) }
    };
    let mut member = join_group(&client, config_with("eu", "header.region ~ \"eu-*\"")).await;
    let expected: Vec<u64> = (0..50).step_by(5).collect();
    assert_eq!(offsets(&poll_records(&mut member, 10).await, 0), expected);
    wait_for_filtered_commit(&mut member, &client, "eu", 50).await;
    write(50, 56).await;
    assert_eq!(offsets(&poll_records(&mut member, 2).await, 0), [50, 55]);
    write(56, 59).await;
    wait_for_filtered_commit(&mut member, &client, "eu", 59).await;
    member.close().await.unwrap();

    let mut unmatched = self::join_group(&client, config_with("none", "header.region = nowhere")).await;
    wait_for_filtered_commit(&mut unmatched, &client, "none", 59).await;
    unmatched.close().await.unwrap();
    let mut invalid = self::join_group(&client, config_with("wrong", "region = eu")).await;
    let deadline = Instant::now() + TEST_TIMEOUT;
    let rejection = loop {
        assert!(Instant::now() < deadline, "the invalid filter was not rejected");
        if let Err(error) = invalid.poll(POLL_TIMEOUT).await {
            break error;
        }
    };
    assert_eq!(rejection.code(), ErrorCode::InvalidFilter);
    broker.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn at_least_once_redelivers_uncommitted_records() {
    let broker = start().await;
    broker.topic("t", 1).await;
    let client = client(&broker).await;
    produce(&client, 1, 0, 30).await;
    let ten_per_poll = ConsumerConfig { max_poll_records: 10, ..ConsumerConfig::default() };
    let mut first = join_group(&client, GroupConfig { consumer: ten_per_poll.clone(), ..config("g") }).await;
    assert_eq!(offsets(&poll_records(&mut first, 10).await, 0).last(), Some(&9));
    assert_eq!(offsets(&poll_records(&mut first, 10).await, 0).last(), Some(&19));
    // The second ten records are still being processed. The first ten are complete and are committed
    // automatically.
    wait_for_committed(&client, "g", &[(0, 10)]).await;
    let crashed_at = Instant::now();
    drop(first);
    let mut second = join_group(&client, config("g")).await;
    let records = poll_records(&mut second, 20).await;
    assert_eq!(offsets(&records, 0), (10..30).collect::<Vec<_>>());
    assert!(
        crashed_at.elapsed() > Duration::from_millis(500),
        "took over before session expiry: {:?}",
        crashed_at.elapsed()
    );
    broker.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn at_most_once_does_not_redeliver_polled_records() {
    let broker = start().await;
    broker.topic("t", 1).await;
    let client = client(&broker).await;
    produce(&client, 1, 0, 30).await;
    let ten_per_poll = ConsumerConfig { max_poll_records: 10, ..ConsumerConfig::default() };
    let at_most_once =
        GroupConfig { consumer: ten_per_poll, guarantee: Guarantee::AtMostOnce, ..config("g") };
    let mut first = join_group(&client, at_most_once.clone()).await;
    assert_eq!(poll_records(&mut first, 10).await.len(), 10);
    assert_eq!(committed(&client, "g").await, BTreeMap::from([(0, 10)]), "should commit before processing");
    drop(first);
    let mut second = join_group(&client, at_most_once).await;
    assert_eq!(offsets(&poll_records(&mut second, 10).await, 0), (10..20).collect::<Vec<_>>());
    second.close().await.unwrap();
    broker.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn manual_mode_never_auto_commits_and_offset_reset_fences_stale_commits() {
    let broker = start().await;
    broker.topic("t", 2).await;
    let client = client(&broker).await;
    produce(&client, 2, 0, 20).await;
    let mut consumer = join_group(&client, GroupConfig { guarantee: Guarantee::Manual, ..config("g") }).await;
    poll_records(&mut consumer, 40).await;
    assert_no_records(&mut consumer).await;
    assert_eq!(committed(&client, "g").await, BTreeMap::new(), "manual mode must not auto-commit");
    let commit =
        |partition, offset| OffsetCommit { at: topic_partition(partition), offset, metadata: "mine".into() };
    let committer = consumer.committer();
    committer.commit([commit(0, 5)]).await.unwrap();
    assert_eq!(error_code(committer.commit([commit(0, 4)]).await), ErrorCode::CommitGoesBack);
    assert_eq!(error_code(committer.commit([commit(0, 21)]).await), ErrorCode::StaleGeneration);
    assert_eq!(error_code(committer.commit([commit(7, 1)]).await), ErrorCode::NotOwner);
    assert_eq!(describe(&client, "g").await.partitions[0].metadata, "mine");
    consumer.commit().await.unwrap();
    assert_eq!(committed(&client, "g").await, BTreeMap::from([(0, 20), (1, 20)]));

    let rebalances = record_rebalances(&mut consumer);
    let to = Some(pb::reset_offsets_request::To::Offset(7));
    let scope = vec![pb::ResetScope { topic: "t".into(), partitions: vec![0] }];
    let reset = pb::ResetOffsetsRequest { group_id: "g".into(), scope, to, dry_run: false };
    client.groups().reset_offsets(reset).await.unwrap();
    let stale = committer.commit([commit(0, 20)]).await;
    assert_eq!(error_code(stale), ErrorCode::StaleGeneration, "the consumer has not observed the reset yet");
    let replayed = poll_records(&mut consumer, 13).await;
    assert_eq!(offsets(&replayed, 0), (7..20).collect::<Vec<_>>());
    assert_eq!(*rebalances.lock().unwrap(), [Rebalance::Assigned(vec![topic_partition(0)])]);
    // A commit completes even if its future is dropped.
    drop(consumer.commit());
    wait_for_committed(&client, "g", &[(0, 20), (1, 20)]).await;
    consumer.close().await.unwrap();
    broker.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn partition_without_committed_offset_uses_reset_policy() {
    let broker = start().await;
    broker.topic("t", 1).await;
    let client = client(&broker).await;
    produce(&client, 1, 0, 10).await;
    let config_with = |group: &str, offset_reset| {
        let consumer = ConsumerConfig { offset_reset, ..ConsumerConfig::default() };
        GroupConfig { consumer, ..config(group) }
    };
    let mut latest = join_group(&client, config_with("latest", OffsetReset::Latest)).await;
    wait_for_assignments(&mut [&mut latest], &[1]).await;
    // The initial position is committed, so a successor does not skip the records produced in between.
    while committed(&client, "latest").await.is_empty() {
        assert_no_records(&mut latest).await;
    }
    drop(latest);
    produce(&client, 1, 10, 15).await;
    let mut successor = join_group(&client, config_with("latest", OffsetReset::Latest)).await;
    assert_eq!(offsets(&poll_records(&mut successor, 5).await, 0), (10..15).collect::<Vec<_>>());

    let mut no_reset = join_group(&client, config_with("none", OffsetReset::Error)).await;
    let error = no_reset.poll(TEST_TIMEOUT).await;
    assert_eq!(error_code(error), ErrorCode::NoCommittedOffset);
    assert_no_records(&mut no_reset).await;
    no_reset.seek("t", 0, Position::Offset(12)).unwrap();
    assert_eq!(offsets(&poll_records(&mut no_reset, 3).await, 0), [12, 13, 14]);
    assert_eq!(error_code(no_reset.seek("t", 5, Position::Earliest)), ErrorCode::NotOwner);
    no_reset.close().await.unwrap();
    assert_eq!(committed(&client, "none").await, BTreeMap::from([(0, 15)]));
    broker.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn partition_or_whole_group_can_be_paused() {
    let broker = start().await;
    broker.topic("t", 2).await;
    let client = client(&broker).await;
    produce(&client, 2, 0, 20).await;
    let mut consumer = join_group(&client, config("g")).await;
    // Take a single record, so that others are still buffered when the partition is paused.
    let first = consumer.next(TEST_TIMEOUT).await.unwrap().unwrap();
    assert!(consumer.pause("t", first.partition) && !consumer.pause("t", 9));
    let other = 1 - first.partition;
    assert_eq!(offsets(&poll_records(&mut consumer, 20).await, other), (0..20).collect::<Vec<_>>());
    assert_no_records(&mut consumer).await;
    assert_eq!(consumer.position("t", first.partition), Some(1));
    assert!(consumer.resume("t", first.partition));
    assert_eq!(offsets(&poll_records(&mut consumer, 19).await, first.partition), (1..20).collect::<Vec<_>>());

    let pause = |paused| pb::PauseGroupRequest { group_id: "g".into(), paused };
    client.groups().pause_group(pause(true)).await.unwrap();
    assert_no_records(&mut consumer).await;
    produce(&client, 2, 20, 25).await;
    assert_no_records(&mut consumer).await;
    assert_eq!(consumer.assignment().len(), 2, "a paused member keeps its assignment");
    client.groups().pause_group(pause(false)).await.unwrap();
    let records = poll_records(&mut consumer, 10).await;
    assert_eq!((offsets(&records, 0), offsets(&records, 1)), ((20..25).collect(), (20..25).collect()));
    consumer.close().await.unwrap();
    broker.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn handler_error_retries_skips_or_stops() {
    let broker = start().await;
    broker.topic("t", 1).await;
    let client = client(&broker).await;
    produce(&client, 1, 0, 10).await;
    let mut consumer = join_group(&client, config("g")).await;
    let seen = Mutex::new(Vec::new());
    // Offset 2 fails twice, offset 4 always fails, and offset 7 fails fatally.
    let handler = |record: ConsumedRecord| {
        let mut seen = seen.lock().unwrap();
        seen.push(record.offset);
        let attempt = seen.iter().filter(|offset| **offset == record.offset).count();
        std::future::ready(match record.offset {
            2 if attempt < 3 => Err("soon"),
            4 => Err("never"),
            7 => Err("fatal"),
            _ => Ok(()),
        })
    };
    let on_error = |problem: Problem<'_, &str>| match problem {
        Problem::Record { error: &"soon", .. } => AfterError::Retry(Duration::from_millis(1)),
        Problem::Record { error: &"never", attempts: 1, .. } => AfterError::Retry(Duration::ZERO),
        Problem::Record { error: &"never", .. } => AfterError::Skip,
        Problem::Record { .. } | Problem::Consumer(_) => AfterError::Stop,
    };
    let result = consumer.on_message(handler, on_error, std::future::pending()).await;
    assert!(matches!(result, Err(HandlerError::Record("fatal"))), "{result:?}");
    assert_eq!(*seen.lock().unwrap(), [0, 1, 2, 2, 2, 3, 4, 4, 5, 6, 7]);
    consumer.close().await.unwrap();
    assert_eq!(
        committed(&client, "g").await,
        BTreeMap::from([(0, 7)]),
        "failed record must not be committed"
    );

    // A handler that is stopped in the middle of a batch leaves the remaining records for the next consumer.
    let mut successor = join_group(&client, config("g")).await;
    let (stop, stopped) = tokio::sync::oneshot::channel::<()>();
    let mut stop = Some(stop);
    let handler = |record: ConsumedRecord| {
        if record.offset == 8 {
            let _ = stop.take().unwrap().send(());
        }
        std::future::ready(Ok::<(), ()>(()))
    };
    let shutdown = async {
        let _ = stopped.await;
    };
    successor.on_message(handler, |_| AfterError::Stop, shutdown).await.unwrap();
    successor.close().await.unwrap();
    assert_eq!(committed(&client, "g").await, BTreeMap::from([(0, 9)]));
    broker.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn static_member_restarts_without_rebalance() {
    let broker = start().await;
    broker.topic("t", 2).await;
    let client = client(&broker).await;
    let static_config = |name: &str| GroupConfig {
        instance_id: Some(name.into()),
        session_timeout_ms: 10_000,
        ..config("g")
    };
    let mut first = join_group(&client, static_config("pod-1")).await;
    let mut second = join_group(&client, static_config("pod-2")).await;
    wait_for_assignments(&mut [&mut first, &mut second], &[1, 1]).await;
    let (original, generation) =
        (first.assignment(), describe(&client, "g").await.summary.unwrap().generation);
    first.close().await.unwrap();
    let mut restarted = join_group(&client, static_config("pod-1")).await;
    wait_for_assignments(&mut [&mut restarted, &mut second], &[1, 1]).await;
    assert_eq!(restarted.assignment(), original);
    assert_eq!(describe(&client, "g").await.summary.unwrap().generation, generation);
    restarted.leave().await.unwrap();
    wait_for_assignments(&mut [&mut second], &[2]).await;
    second.leave().await.unwrap();
    broker.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn stuck_consumer_loses_its_partitions_and_is_notified() {
    let broker = start().await;
    broker.topic("t", 2).await;
    let client = client(&broker).await;
    produce(&client, 2, 0, 5).await;
    let mut stuck = join_group(
        &client,
        GroupConfig { max_poll_interval_ms: 1_000, guarantee: Guarantee::Manual, ..config("g") },
    )
    .await;
    let rebalances = record_rebalances(&mut stuck);
    poll_records(&mut stuck, 10).await;
    let mut other = join_group(&client, config("g")).await;
    // The stuck consumer stops polling, although its session stays alive.
    let records = poll_records(&mut other, 10).await;
    assert_eq!(records.len(), 10, "the stuck consumer committed nothing");
    wait_for_assignments(&mut [&mut stuck, &mut other], &[1, 1]).await;
    let rebalances = rebalances.lock().unwrap().clone();
    // One partition may have been revoked for the other member before the poll interval expired.
    let (original, later) = match rebalances.as_slice() {
        [original, Rebalance::Lost(both), later @ ..]
            if *both == [topic_partition(0), topic_partition(1)] =>
        {
            (original, later)
        }
        [original, Rebalance::Revoked(revoked), Rebalance::Lost(rest), later @ ..]
            if revoked.len() == 1 && rest.len() == 1 && revoked != rest =>
        {
            (original, later)
        }
        _ => panic!("{rebalances:?}"),
    };
    assert_eq!(*original, Rebalance::Assigned(vec![topic_partition(0), topic_partition(1)]));
    assert!(matches!(later, [Rebalance::Assigned(_), ..]), "{rebalances:?}");
    broker.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn subscription_can_change_and_patterns_match_new_topics() {
    let broker = start().await;
    broker.topic("pay.eu", 1).await;
    let client = client(&broker).await;
    let mut consumer = client.group_consumer(config("g")).unwrap();
    consumer.subscribe(["pay.>"]).unwrap();
    wait_for_assignments(&mut [&mut consumer], &[1]).await;
    let member = consumer.member().unwrap().0;
    broker.topic("pay.us", 2).await;
    wait_for_assignments(&mut [&mut consumer], &[3]).await;
    consumer.subscribe(["pay.us", "later"]).unwrap();
    wait_for_assignments(&mut [&mut consumer], &[2]).await;
    assert_eq!(consumer.subscription(), ["later", "pay.us"]);
    assert_eq!(consumer.member().unwrap().0, member, "the member ID should not change");
    consumer.close().await.unwrap();
    broker.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn recreated_topic_is_consumed_from_the_beginning() {
    let broker = start().await;
    broker.topic("t", 1).await;
    let client = client(&broker).await;
    produce(&client, 1, 0, 10).await;
    let mut grouped = join_group(&client, config("g")).await;
    let mut standalone = client.consumer(ConsumerConfig::default()).unwrap();
    standalone.assign_topic("t").await.unwrap();
    assert_eq!(poll_records(&mut grouped, 10).await.len(), 10);
    assert_eq!(standalone.poll(TEST_TIMEOUT).await.unwrap().len(), 10);

    client.admin().delete_topic(pb::DeleteTopicRequest { name: "t".into(), dry_run: false }).await.unwrap();
    broker.topic("t", 2).await;
    // Use a new client, because the existing one has cached the metadata of the deleted topic.
    produce(&self::client(&broker).await, 2, 100, 112).await;
    let records = poll_records(&mut grouped, 24).await;
    let mut standalone_records = Vec::new();
    while standalone_records.len() < 24 {
        standalone_records.extend(standalone.poll(TEST_TIMEOUT).await.unwrap());
    }
    for partition in 0..2 {
        assert_eq!(offsets(&records, partition), (0..12).collect::<Vec<_>>());
        assert_eq!(offsets(&standalone_records, partition), (0..12).collect::<Vec<_>>());
    }
    grouped.close().await.unwrap();
    broker.stop().await;
}

/// Consumers neither skip nor repeat records when a topic is undeleted, even if they read another topic with
/// the same name in the meantime.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn consumers_resume_at_their_position_after_topic_is_undeleted() {
    let broker = start().await;
    broker.topic("t", 1).await;
    let client = client(&broker).await;
    let admin = client.admin();
    produce(&client, 1, 0, 10).await;
    let mut grouped = join_group(&client, config("g")).await;
    let mut standalone = client.consumer(ConsumerConfig::default()).unwrap();
    standalone.assign_topic("t").await.unwrap();
    let mut expect_offsets = async |range: std::ops::Range<u64>| {
        let count = usize::try_from(range.end - range.start).unwrap();
        let expected: Vec<u64> = range.collect();
        assert_eq!(offsets(&poll_records(&mut grouped, count).await, 0), expected, "group consumer");
        let mut standalone_records = Vec::new();
        while standalone_records.len() < count {
            standalone_records.extend(standalone.poll(TEST_TIMEOUT).await.unwrap());
        }
        assert_eq!(offsets(&standalone_records, 0), expected, "standalone consumer");
        grouped.commit().await.unwrap();
    };
    expect_offsets(0..10).await;
    wait_for_committed(&client, "g", &[(0, 10)]).await;
    let original_id = admin.topic("t").await.unwrap().id;

    admin.delete_topic("t").await.unwrap();
    admin.undelete_topic("t").await.unwrap();
    produce(&client, 1, 10, 15).await;
    expect_offsets(10..15).await;
    wait_for_committed(&client, "g", &[(0, 15)]).await;

    admin.delete_topic("t").await.unwrap();
    broker.topic("t", 1).await;
    produce(&self::client(&broker).await, 1, 100, 103).await;
    expect_offsets(0..3).await;
    admin.delete_topic("t").await.unwrap();
    assert_eq!(admin.undelete_topic(Undelete::new("t").id(&*original_id)).await.unwrap().id, original_id);
    produce(&self::client(&broker).await, 1, 15, 20).await;
    expect_offsets(15..20).await;
    grouped.close().await.unwrap();
    broker.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn invalid_config_and_subscriptions_return_specific_errors() {
    let broker = start().await;
    broker.topic("t", 1).await;
    let client = client(&broker).await;
    assert_eq!(error_code(client.group_consumer(GroupConfig::default())), ErrorCode::InvalidConfig);
    let mut consumer = client.group_consumer(config("g")).unwrap();
    assert_eq!(error_code(consumer.subscribe([""; 0])), ErrorCode::InvalidRequest);
    assert_eq!(error_code(consumer.subscribe(["a*"])), ErrorCode::InvalidTopicPattern);
    assert_eq!(error_code(consumer.subscribe(["no spaces"])), ErrorCode::InvalidTopicName);
    assert_no_records(&mut consumer).await;
    assert_eq!(consumer.member(), None);
    consumer.close().await.unwrap();
    let mut bad_group_id = join_group(&client, config(" g ")).await;
    assert_eq!(error_code(bad_group_id.poll(TEST_TIMEOUT).await), ErrorCode::InvalidGroupId);
    assert_eq!(
        error_code(bad_group_id.poll(TEST_TIMEOUT).await),
        ErrorCode::InvalidGroupId,
        "each poll should retry the join"
    );
    bad_group_id.close().await.unwrap();
    broker.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn transaction_rejects_records_with_a_delay_or_ttl() {
    let broker = start().await;
    broker.topic("t", 1).await;
    let client = client(&broker).await;
    let mut transaction = client.producer(ProducerConfig::default()).unwrap().begin();
    let (record, hour) = (ProducerRecord::new("t", "a"), Duration::from_secs(3600));
    for timed in [record.clone().delay(hour), record.clone().ttl(hour)] {
        let error = transaction.send(timed).unwrap_err();
        assert!(error.to_string().contains("cannot be part of a transaction"), "{error}");
    }
    transaction.send(record).unwrap();
    transaction.commit().await.unwrap();
    broker.stop().await;
}

/// A consumer that has read everything has no lag, although a transaction marker occupies an offset that is
/// never delivered.
#[tokio::test(flavor = "multi_thread")]
async fn consumer_commits_past_transaction_marker() {
    let broker = start().await;
    broker.topic("t", 1).await;
    let client = client(&broker).await;
    let mut transaction = client.producer(ProducerConfig::default()).unwrap().begin();
    transaction.send(ProducerRecord::new("t", "a")).unwrap();
    transaction.commit().await.unwrap();
    let mut consumer = join_group(&client, config("g")).await;
    poll_records(&mut consumer, 1).await;
    assert_no_records(&mut consumer).await;
    wait_for_committed(&client, "g", &[(0, 2)]).await;
    consumer.close().await.unwrap();
    broker.stop().await;
}
