//! Tests the SDK's group consumer against a single broker: partition assignment, delivery guarantees and
//! invalid input.

#![expect(
    clippy::unwrap_used,
    clippy::expect_used,
    unreachable_pub,
    reason = "test helpers panic on unexpected results"
)]

mod support;

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use client::admin::Undelete;
use client::{
    AfterError, Client, ClientConfig, ClientError, ConsumedRecord, ConsumerConfig, GroupConfig,
    GroupConsumer, Guarantee, HandlerError, OffsetCommit, OffsetReset, Position, Problem, ProducerConfig,
    ProducerRecord, Rebalance, TopicPartition,
};
use support::{PATIENCE, TestBroker, start};
use tokio::time::Instant;
use wire::error_code::ErrorCode;
use wire::ids::PartitionIndex;
use wire::pb;

/// Long enough to fetch an available record, and short enough to wait out when no record is expected.
const SOON: Duration = Duration::from_millis(300);

async fn client(broker: &TestBroker) -> Client {
    Client::connect(ClientConfig::new([broker.node.addresses().grpc.to_string()]))
        .await
        .expect("should connect")
}

/// A group configuration with a short auto-commit interval and a short session timeout.
fn config(group: &str) -> GroupConfig {
    GroupConfig { session_timeout_ms: 2_000, auto_commit_interval_ms: 50, ..GroupConfig::new(group) }
}

fn at(partition: u32) -> TopicPartition {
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

async fn member(client: &Client, config: GroupConfig) -> GroupConsumer {
    let mut consumer = client.group_consumer(config).unwrap();
    consumer.subscribe(["t"]).unwrap();
    consumer
}

/// Polls until at least `count` records have been received.
async fn read(consumer: &mut GroupConsumer, count: usize) -> Vec<ConsumedRecord> {
    let until = Instant::now() + PATIENCE;
    let mut out = Vec::new();
    while out.len() < count {
        assert!(Instant::now() < until, "timed out after {} of {count} records", out.len());
        out.extend(consumer.poll(SOON).await.unwrap());
    }
    out
}

async fn nothing_comes(consumer: &mut GroupConsumer) {
    assert_eq!(consumer.poll(SOON).await.unwrap(), []);
}

/// Polls all members until each has its expected number of partitions. Returns the records received in the
/// meantime.
async fn settle(members: &mut [&mut GroupConsumer], wanted: &[usize]) -> Vec<ConsumedRecord> {
    let until = Instant::now() + PATIENCE;
    let mut out = Vec::new();
    loop {
        for member in members.iter_mut() {
            out.extend(member.poll(Duration::from_millis(20)).await.unwrap());
        }
        let counts: Vec<usize> = members.iter().map(|member| member.assignment().len()).collect();
        if counts == wanted {
            return out;
        }
        assert!(Instant::now() < until, "partition counts are {counts:?}, expected {wanted:?}");
    }
}

fn offsets(records: &[ConsumedRecord], partition: u32) -> Vec<u64> {
    records.iter().filter(|record| record.partition == partition).map(|record| record.offset).collect()
}

async fn committed(client: &Client, group: &str) -> BTreeMap<u32, u64> {
    let request =
        pb::FetchOffsetsRequest { group_id: group.into(), linearizable: true, ..Default::default() };
    let found = client.groups().fetch_offsets(request).await.unwrap();
    found.partitions.into_iter().filter_map(|at| Some((at.partition, at.offset?))).collect()
}

async fn describe(client: &Client, group: &str) -> pb::GroupDescription {
    let request = pb::DescribeGroupsRequest { group_ids: vec![group.into()], lag: false };
    client.groups().describe_groups(request).await.unwrap().groups.remove(0)
}

/// Waits until the group's committed offsets equal the expected `(partition, offset)` pairs.
async fn until_committed(client: &Client, group: &str, wanted: &[(u32, u64)]) {
    let wanted: BTreeMap<u32, u64> = wanted.iter().copied().collect();
    let until = Instant::now() + PATIENCE;
    loop {
        let now = committed(client, group).await;
        if now == wanted {
            return;
        }
        assert!(Instant::now() < until, "committed offsets are {now:?}, expected {wanted:?}");
        tokio::time::sleep(Duration::from_millis(10)).await;
    }
}

/// Registers a callback that records every rebalance event.
fn listen(consumer: &mut GroupConsumer) -> Arc<Mutex<Vec<Rebalance>>> {
    let heard = Arc::new(Mutex::new(Vec::new()));
    let notes = Arc::clone(&heard);
    consumer.on_rebalance(move |change| {
        notes.lock().unwrap().push(change);
        std::future::ready(())
    });
    heard
}

fn code<T: std::fmt::Debug>(result: Result<T, ClientError>) -> ErrorCode {
    result.expect_err("should be rejected").code()
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn members_share_the_partitions_and_every_record_is_read_once() {
    let broker = start().await;
    broker.topic("t", 4).await;
    let client = client(&broker).await;
    produce(&client, 4, 0, 100).await;
    // The session timeout exceeds every wait in this test, so only an explicit leave can trigger the
    // rebalance.
    let patient = || GroupConfig { session_timeout_ms: 45_000, ..config("g") };
    let mut one = client.group_consumer(patient()).unwrap();
    let heard = listen(&mut one);
    one.subscribe(["t"]).unwrap();
    let mut records = read(&mut one, 400).await;
    assert_eq!(*heard.lock().unwrap(), [Rebalance::Assigned((0..4).map(at).collect())]);

    let mut two = member(&client, patient()).await;
    records.extend(settle(&mut [&mut one, &mut two], &[2, 2]).await);
    let (kept, given) = (one.assignment(), two.assignment());
    assert_eq!(heard.lock().unwrap()[1..], [Rebalance::Revoked(given)], "only moved partitions are revoked");
    assert_eq!(kept.len(), 2);
    produce(&client, 4, 100, 200).await;
    records.extend(read(&mut one, 200).await);
    records.extend(read(&mut two, 200).await);

    two.close().await.unwrap();
    settle(&mut [&mut one], &[4]).await;
    produce(&client, 4, 200, 210).await;
    records.extend(read(&mut one, 40).await);
    nothing_comes(&mut one).await;
    for partition in 0..4 {
        assert_eq!(
            offsets(&records, partition),
            (0..210).collect::<Vec<_>>(),
            "expected each record once, in order"
        );
    }
    one.close().await.unwrap();
    assert_eq!(committed(&client, "g").await, (0..4).map(|partition| (partition, 210)).collect());
    assert_eq!(describe(&client, "g").await.members, []);
    broker.stop().await;
}

/// Polls a member that receives no records until its group has committed offset `end` for partition 0.
async fn until_passed(member: &mut GroupConsumer, (client, group): (&Client, &str), end: u64) {
    let until = Instant::now() + PATIENCE;
    // The group is created when its first member joins.
    nothing_comes(member).await;
    while committed(client, group).await != BTreeMap::from([(0, end)]) {
        assert!(Instant::now() < until, "{:?}", committed(client, group).await);
        nothing_comes(member).await;
    }
}

/// A filter only changes which records a member receives. Offsets are unchanged, and the group commits past
/// the filtered records.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_member_with_a_filter_gets_what_passes_and_has_no_lag() {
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
    let with = |group: &str, filter: &str| {
        let consumer = ConsumerConfig { filter: filter.into(), ..ConsumerConfig::default() };
        GroupConfig { consumer, ..config(group) }
    };
    let mut member = member(&client, with("eu", "header.region ~ \"eu-*\"")).await;
    let wanted: Vec<u64> = (0..50).step_by(5).collect();
    assert_eq!(offsets(&read(&mut member, 10).await, 0), wanted);
    until_passed(&mut member, (&client, "eu"), 50).await;
    write(50, 56).await;
    assert_eq!(offsets(&read(&mut member, 2).await, 0), [50, 55]);
    write(56, 59).await;
    until_passed(&mut member, (&client, "eu"), 59).await;
    member.close().await.unwrap();

    let mut nobodys = self::member(&client, with("none", "header.region = nowhere")).await;
    until_passed(&mut nobodys, (&client, "none"), 59).await;
    nobodys.close().await.unwrap();
    let mut wrong = self::member(&client, with("wrong", "region = eu")).await;
    let until = Instant::now() + PATIENCE;
    let refused = loop {
        assert!(Instant::now() < until, "the invalid filter was not rejected");
        if let Err(error) = wrong.poll(SOON).await {
            break error;
        }
    };
    assert_eq!(refused.code(), ErrorCode::InvalidFilter);
    broker.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn at_least_once_repeats_what_was_not_committed_and_loses_nothing() {
    let broker = start().await;
    broker.topic("t", 1).await;
    let client = client(&broker).await;
    produce(&client, 1, 0, 30).await;
    let ten = ConsumerConfig { max_poll_records: 10, ..ConsumerConfig::default() };
    let mut one = member(&client, GroupConfig { consumer: ten.clone(), ..config("g") }).await;
    assert_eq!(offsets(&read(&mut one, 10).await, 0).last(), Some(&9));
    assert_eq!(offsets(&read(&mut one, 10).await, 0).last(), Some(&19));
    // The second ten records are still being processed. The first ten are complete and are committed
    // automatically.
    until_committed(&client, "g", &[(0, 10)]).await;
    let died = Instant::now();
    drop(one);
    let mut two = member(&client, config("g")).await;
    let records = read(&mut two, 20).await;
    assert_eq!(offsets(&records, 0), (10..30).collect::<Vec<_>>());
    assert!(
        died.elapsed() > Duration::from_millis(500),
        "took over before session expiry: {:?}",
        died.elapsed()
    );
    broker.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn at_most_once_loses_what_was_taken_and_repeats_nothing() {
    let broker = start().await;
    broker.topic("t", 1).await;
    let client = client(&broker).await;
    produce(&client, 1, 0, 30).await;
    let ten = ConsumerConfig { max_poll_records: 10, ..ConsumerConfig::default() };
    let most = GroupConfig { consumer: ten, guarantee: Guarantee::AtMostOnce, ..config("g") };
    let mut one = member(&client, most.clone()).await;
    assert_eq!(read(&mut one, 10).await.len(), 10);
    assert_eq!(committed(&client, "g").await, BTreeMap::from([(0, 10)]), "should commit before processing");
    drop(one);
    let mut two = member(&client, most).await;
    assert_eq!(offsets(&read(&mut two, 10).await, 0), (10..20).collect::<Vec<_>>());
    two.close().await.unwrap();
    broker.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn manual_commits_are_the_applications_own_and_a_reset_fences_what_was_read_before() {
    let broker = start().await;
    broker.topic("t", 2).await;
    let client = client(&broker).await;
    produce(&client, 2, 0, 20).await;
    let mut one = member(&client, GroupConfig { guarantee: Guarantee::Manual, ..config("g") }).await;
    read(&mut one, 40).await;
    nothing_comes(&mut one).await;
    assert_eq!(committed(&client, "g").await, BTreeMap::new(), "manual mode must not auto-commit");
    let commit = |partition, offset| OffsetCommit { at: at(partition), offset, metadata: "mine".into() };
    let committer = one.committer();
    committer.commit([commit(0, 5)]).await.unwrap();
    assert_eq!(code(committer.commit([commit(0, 4)]).await), ErrorCode::CommitGoesBack);
    assert_eq!(code(committer.commit([commit(0, 21)]).await), ErrorCode::StaleGeneration);
    assert_eq!(code(committer.commit([commit(7, 1)]).await), ErrorCode::NotOwner);
    assert_eq!(describe(&client, "g").await.partitions[0].metadata, "mine");
    one.commit().await.unwrap();
    assert_eq!(committed(&client, "g").await, BTreeMap::from([(0, 20), (1, 20)]));

    let heard = listen(&mut one);
    let to = Some(pb::reset_offsets_request::To::Offset(7));
    let scope = vec![pb::ResetScope { topic: "t".into(), partitions: vec![0] }];
    let reset = pb::ResetOffsetsRequest { group_id: "g".into(), scope, to, dry_run: false };
    client.groups().reset_offsets(reset).await.unwrap();
    let stale = committer.commit([commit(0, 20)]).await;
    assert_eq!(code(stale), ErrorCode::StaleGeneration, "the consumer has not observed the reset yet");
    let again = read(&mut one, 13).await;
    assert_eq!(offsets(&again, 0), (7..20).collect::<Vec<_>>());
    assert_eq!(*heard.lock().unwrap(), [Rebalance::Assigned(vec![at(0)])]);
    // A commit completes even if its future is dropped.
    drop(one.commit());
    until_committed(&client, "g", &[(0, 20), (1, 20)]).await;
    one.close().await.unwrap();
    broker.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_partition_without_a_committed_offset_follows_the_policy() {
    let broker = start().await;
    broker.topic("t", 1).await;
    let client = client(&broker).await;
    produce(&client, 1, 0, 10).await;
    let with = |group: &str, offset_reset| {
        let consumer = ConsumerConfig { offset_reset, ..ConsumerConfig::default() };
        GroupConfig { consumer, ..config(group) }
    };
    let mut latest = member(&client, with("latest", OffsetReset::Latest)).await;
    settle(&mut [&mut latest], &[1]).await;
    // The initial position is committed, so a successor does not skip the records produced in between.
    while committed(&client, "latest").await.is_empty() {
        nothing_comes(&mut latest).await;
    }
    drop(latest);
    produce(&client, 1, 10, 15).await;
    let mut successor = member(&client, with("latest", OffsetReset::Latest)).await;
    assert_eq!(offsets(&read(&mut successor, 5).await, 0), (10..15).collect::<Vec<_>>());

    let mut none = member(&client, with("none", OffsetReset::Error)).await;
    let error = none.poll(PATIENCE).await;
    assert_eq!(code(error), ErrorCode::NoCommittedOffset);
    nothing_comes(&mut none).await;
    none.seek("t", 0, Position::Offset(12)).unwrap();
    assert_eq!(offsets(&read(&mut none, 3).await, 0), [12, 13, 14]);
    assert_eq!(code(none.seek("t", 5, Position::Earliest)), ErrorCode::NotOwner);
    none.close().await.unwrap();
    assert_eq!(committed(&client, "none").await, BTreeMap::from([(0, 15)]));
    broker.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_partition_or_the_whole_group_can_be_paused() {
    let broker = start().await;
    broker.topic("t", 2).await;
    let client = client(&broker).await;
    produce(&client, 2, 0, 20).await;
    let mut one = member(&client, config("g")).await;
    // Take a single record, so that others are still buffered when the partition is paused.
    let first = one.next(PATIENCE).await.unwrap().unwrap();
    assert!(one.pause("t", first.partition) && !one.pause("t", 9));
    let other = 1 - first.partition;
    assert_eq!(offsets(&read(&mut one, 20).await, other), (0..20).collect::<Vec<_>>());
    nothing_comes(&mut one).await;
    assert_eq!(one.position("t", first.partition), Some(1));
    assert!(one.resume("t", first.partition));
    assert_eq!(offsets(&read(&mut one, 19).await, first.partition), (1..20).collect::<Vec<_>>());

    let pause = |paused| pb::PauseGroupRequest { group_id: "g".into(), paused };
    client.groups().pause_group(pause(true)).await.unwrap();
    nothing_comes(&mut one).await;
    produce(&client, 2, 20, 25).await;
    nothing_comes(&mut one).await;
    assert_eq!(one.assignment().len(), 2, "a paused member keeps its assignment");
    client.groups().pause_group(pause(false)).await.unwrap();
    let records = read(&mut one, 10).await;
    assert_eq!((offsets(&records, 0), offsets(&records, 1)), ((20..25).collect(), (20..25).collect()));
    one.close().await.unwrap();
    broker.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_handler_that_fails_is_tried_again_skipped_or_stopped() {
    let broker = start().await;
    broker.topic("t", 1).await;
    let client = client(&broker).await;
    produce(&client, 1, 0, 10).await;
    let mut one = member(&client, config("g")).await;
    let seen = Mutex::new(Vec::new());
    // Offset 2 fails twice, offset 4 always fails, and offset 7 fails fatally.
    let handler = |record: ConsumedRecord| {
        let mut seen = seen.lock().unwrap();
        seen.push(record.offset);
        let tries = seen.iter().filter(|offset| **offset == record.offset).count();
        std::future::ready(match record.offset {
            2 if tries < 3 => Err("soon"),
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
    let ended = one.on_message(handler, on_error, std::future::pending()).await;
    assert!(matches!(ended, Err(HandlerError::Record("fatal"))), "{ended:?}");
    assert_eq!(*seen.lock().unwrap(), [0, 1, 2, 2, 2, 3, 4, 4, 5, 6, 7]);
    one.close().await.unwrap();
    assert_eq!(
        committed(&client, "g").await,
        BTreeMap::from([(0, 7)]),
        "failed record must not be committed"
    );

    // A handler that is stopped in the middle of a batch leaves the remaining records for the next consumer.
    let mut two = member(&client, config("g")).await;
    let (stop, stopped) = tokio::sync::oneshot::channel::<()>();
    let mut stop = Some(stop);
    let handler = |record: ConsumedRecord| {
        if record.offset == 8 {
            let _ = stop.take().unwrap().send(());
        }
        std::future::ready(Ok::<(), ()>(()))
    };
    let until = async {
        let _ = stopped.await;
    };
    two.on_message(handler, |_| AfterError::Stop, until).await.unwrap();
    two.close().await.unwrap();
    assert_eq!(committed(&client, "g").await, BTreeMap::from([(0, 9)]));
    broker.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_static_member_that_restarts_goes_on_without_a_rebalance() {
    let broker = start().await;
    broker.topic("t", 2).await;
    let client = client(&broker).await;
    let named = |name: &str| GroupConfig {
        instance_id: Some(name.into()),
        session_timeout_ms: 10_000,
        ..config("g")
    };
    let mut one = member(&client, named("pod-1")).await;
    let mut two = member(&client, named("pod-2")).await;
    settle(&mut [&mut one, &mut two], &[1, 1]).await;
    let (had, generation) = (one.assignment(), describe(&client, "g").await.summary.unwrap().generation);
    one.close().await.unwrap();
    let mut again = member(&client, named("pod-1")).await;
    settle(&mut [&mut again, &mut two], &[1, 1]).await;
    assert_eq!(again.assignment(), had);
    assert_eq!(describe(&client, "g").await.summary.unwrap().generation, generation);
    again.leave().await.unwrap();
    settle(&mut [&mut two], &[2]).await;
    two.leave().await.unwrap();
    broker.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_application_that_is_stuck_loses_its_partitions_and_hears_of_it() {
    let broker = start().await;
    broker.topic("t", 2).await;
    let client = client(&broker).await;
    produce(&client, 2, 0, 5).await;
    let mut stuck = member(
        &client,
        GroupConfig { max_poll_interval_ms: 1_000, guarantee: Guarantee::Manual, ..config("g") },
    )
    .await;
    let heard = listen(&mut stuck);
    read(&mut stuck, 10).await;
    let mut other = member(&client, config("g")).await;
    // The stuck consumer stops polling, although its session stays alive.
    let records = read(&mut other, 10).await;
    assert_eq!(records.len(), 10, "the stuck consumer committed nothing");
    settle(&mut [&mut stuck, &mut other], &[1, 1]).await;
    let heard = heard.lock().unwrap().clone();
    // One partition may have been revoked for the other member before the poll interval expired.
    let (had, since) = match heard.as_slice() {
        [had, Rebalance::Lost(both), since @ ..] if *both == [at(0), at(1)] => (had, since),
        [had, Rebalance::Revoked(promised), Rebalance::Lost(rest), since @ ..]
            if promised.len() == 1 && rest.len() == 1 && promised != rest =>
        {
            (had, since)
        }
        _ => panic!("{heard:?}"),
    };
    assert_eq!(*had, Rebalance::Assigned(vec![at(0), at(1)]));
    assert!(matches!(since, [Rebalance::Assigned(_), ..]), "{heard:?}");
    broker.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_subscription_can_change_and_patterns_find_topics_that_come_later() {
    let broker = start().await;
    broker.topic("pay.eu", 1).await;
    let client = client(&broker).await;
    let mut one = client.group_consumer(config("g")).unwrap();
    one.subscribe(["pay.>"]).unwrap();
    settle(&mut [&mut one], &[1]).await;
    let member = one.member().unwrap().0;
    broker.topic("pay.us", 2).await;
    settle(&mut [&mut one], &[3]).await;
    one.subscribe(["pay.us", "later"]).unwrap();
    settle(&mut [&mut one], &[2]).await;
    assert_eq!(one.subscription(), ["later", "pay.us"]);
    assert_eq!(one.member().unwrap().0, member, "the member ID should not change");
    one.close().await.unwrap();
    broker.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_topic_that_is_made_again_is_read_from_its_beginning_by_everybody() {
    let broker = start().await;
    broker.topic("t", 1).await;
    let client = client(&broker).await;
    produce(&client, 1, 0, 10).await;
    let mut one = member(&client, config("g")).await;
    let mut plain = client.consumer(ConsumerConfig::default()).unwrap();
    plain.assign_topic("t").await.unwrap();
    assert_eq!(read(&mut one, 10).await.len(), 10);
    assert_eq!(plain.poll(PATIENCE).await.unwrap().len(), 10);

    client.admin().delete_topic(pb::DeleteTopicRequest { name: "t".into(), dry_run: false }).await.unwrap();
    broker.topic("t", 2).await;
    // Use a new client, because the existing one has cached the metadata of the deleted topic.
    produce(&self::client(&broker).await, 2, 100, 112).await;
    let records = read(&mut one, 24).await;
    let mut others = Vec::new();
    while others.len() < 24 {
        others.extend(plain.poll(PATIENCE).await.unwrap());
    }
    for partition in 0..2 {
        assert_eq!(offsets(&records, partition), (0..12).collect::<Vec<_>>());
        assert_eq!(offsets(&others, partition), (0..12).collect::<Vec<_>>());
    }
    one.close().await.unwrap();
    broker.stop().await;
}

/// Consumers neither skip nor repeat records when a topic is undeleted, even if they read another topic with
/// the same name in the meantime.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn readers_of_a_topic_that_comes_back_go_on_where_they_were() {
    let broker = start().await;
    broker.topic("t", 1).await;
    let client = client(&broker).await;
    let admin = client.admin();
    produce(&client, 1, 0, 10).await;
    let mut one = member(&client, config("g")).await;
    let mut plain = client.consumer(ConsumerConfig::default()).unwrap();
    plain.assign_topic("t").await.unwrap();
    let mut expect = async |offsets_wanted: std::ops::Range<u64>| {
        let count = usize::try_from(offsets_wanted.end - offsets_wanted.start).unwrap();
        let wanted: Vec<u64> = offsets_wanted.collect();
        assert_eq!(offsets(&read(&mut one, count).await, 0), wanted, "group consumer");
        let mut others = Vec::new();
        while others.len() < count {
            others.extend(plain.poll(PATIENCE).await.unwrap());
        }
        assert_eq!(offsets(&others, 0), wanted, "standalone consumer");
        one.commit().await.unwrap();
    };
    expect(0..10).await;
    until_committed(&client, "g", &[(0, 10)]).await;
    let first = admin.topic("t").await.unwrap().id;

    admin.delete_topic("t").await.unwrap();
    admin.undelete_topic("t").await.unwrap();
    produce(&client, 1, 10, 15).await;
    expect(10..15).await;
    until_committed(&client, "g", &[(0, 15)]).await;

    admin.delete_topic("t").await.unwrap();
    broker.topic("t", 1).await;
    produce(&self::client(&broker).await, 1, 100, 103).await;
    expect(0..3).await;
    admin.delete_topic("t").await.unwrap();
    assert_eq!(admin.undelete_topic(Undelete::new("t").id(&*first)).await.unwrap().id, first);
    produce(&self::client(&broker).await, 1, 15, 20).await;
    expect(15..20).await;
    one.close().await.unwrap();
    broker.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn what_cannot_work_is_named() {
    let broker = start().await;
    broker.topic("t", 1).await;
    let client = client(&broker).await;
    assert_eq!(code(client.group_consumer(GroupConfig::default())), ErrorCode::InvalidConfig);
    let mut one = client.group_consumer(config("g")).unwrap();
    assert_eq!(code(one.subscribe([""; 0])), ErrorCode::InvalidRequest);
    assert_eq!(code(one.subscribe(["a*"])), ErrorCode::InvalidTopicPattern);
    assert_eq!(code(one.subscribe(["no spaces"])), ErrorCode::InvalidTopicName);
    nothing_comes(&mut one).await;
    assert_eq!(one.member(), None);
    one.close().await.unwrap();
    let mut odd = member(&client, config(" g ")).await;
    assert_eq!(code(odd.poll(PATIENCE).await), ErrorCode::InvalidGroupId);
    assert_eq!(code(odd.poll(PATIENCE).await), ErrorCode::InvalidGroupId, "each poll should retry the join");
    odd.close().await.unwrap();
    broker.stop().await;
}

/// A consumer that has read everything has no lag, although a transaction marker occupies an offset that is
/// never delivered.
#[tokio::test(flavor = "multi_thread")]
async fn the_end_of_a_transaction_is_passed_and_committed() {
    let broker = start().await;
    broker.topic("t", 1).await;
    let client = client(&broker).await;
    let mut transfer = client.producer(ProducerConfig::default()).unwrap().begin();
    transfer.send(ProducerRecord::new("t", "a")).unwrap();
    transfer.commit().await.unwrap();
    let mut consumer = member(&client, config("g")).await;
    read(&mut consumer, 1).await;
    nothing_comes(&mut consumer).await;
    until_committed(&client, "g", &[(0, 2)]).await;
    consumer.close().await.unwrap();
    broker.stop().await;
}
