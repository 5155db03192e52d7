//! Tests of consumers whose topics are deleted, recreated, truncated or given more partitions. A consumer
//! either receives every new record or is told why it cannot.

use std::sync::mpsc::{Receiver, channel};
use std::time::Duration;

use altair_client::{Consumer, ConsumerConfig, Notice, OffsetReset, Position, TopicPartition};
use tokio::time::{Instant, timeout};
use wire::error_code::ErrorCode;
use wire::ids::PartitionIndex;

use crate::consumer_tests::{consumer, fill, offsets, read};
use crate::fake_cluster::FakeCluster;

const TIMEOUT: Duration = Duration::from_secs(20);

fn topic_partition(partition: u32) -> TopicPartition {
    TopicPartition { topic: "t".into(), partition: PartitionIndex(partition) }
}

fn notices(consumer: &mut Consumer) -> Receiver<Notice> {
    let (sender, notice_rx) = channel();
    consumer.on_notice(move |notice| sender.send(notice).unwrap());
    notice_rx
}

fn with_reset(offset_reset: OffsetReset) -> ConsumerConfig {
    ConsumerConfig { offset_reset, ..ConsumerConfig::default() }
}

/// A recreated topic is read from the beginning, whether it has fewer or more records than before, and
/// regardless of the offset reset policy. Covers both brokers that include the topic id in responses and
/// older ones that do not.
#[tokio::test(start_paused = true)]
async fn recreated_topic_is_read_from_beginning() {
    for (is_legacy, batches, reset) in
        [(false, 1, OffsetReset::Latest), (false, 5, OffsetReset::Earliest), (true, 5, OffsetReset::Latest)]
    {
        let cluster = FakeCluster::start(2, "t", 1);
        cluster.state.lock().unwrap().is_legacy = is_legacy;
        fill(&cluster, 0, 3);
        let mut consumer = consumer(&cluster, with_reset(reset)).await;
        consumer.assign([("t", 0)]).await.unwrap();
        consumer.seek("t", 0, Position::Earliest).unwrap();
        let notice_rx = notices(&mut consumer);
        read(&mut consumer, 30).await;

        cluster.delete("t");
        if is_legacy {
            // A consumer that receives an unknown-topic error refreshes its metadata.
            let before = cluster.state.lock().unwrap().metadata_requests;
            while cluster.state.lock().unwrap().metadata_requests == before {
                assert!(consumer.poll(Duration::from_millis(5)).await.unwrap().is_empty());
            }
        }
        cluster.create("t", 1);
        fill(&cluster, 0, batches);
        let count = batches * 10;
        let records = read(&mut consumer, usize::try_from(count).unwrap()).await;
        assert_eq!(offsets(&records, 0), (0..count).collect::<Vec<u64>>(), "legacy broker: {is_legacy}");
        assert_eq!(
            notice_rx.try_iter().collect::<Vec<_>>(),
            [Notice::Recreated { at: topic_partition(0), reached: 30 }]
        );
        assert_eq!(consumer.positions()[&topic_partition(0)], Some(count));
    }
}

#[tokio::test(start_paused = true)]
async fn recreated_topic_returns_error_with_error_reset_policy() {
    let cluster = FakeCluster::start(1, "t", 1);
    fill(&cluster, 0, 1);
    let mut consumer = consumer(&cluster, with_reset(OffsetReset::Error)).await;
    consumer.assign_topic("t").await.unwrap();
    read(&mut consumer, 10).await;
    cluster.create("t", 1);
    fill(&cluster, 0, 2);
    let error = timeout(TIMEOUT, consumer.poll(TIMEOUT)).await.unwrap().unwrap_err();
    assert_eq!(error.code(), ErrorCode::OffsetOutOfRange);
    consumer.seek("t", 0, Position::Offset(5)).unwrap();
    assert_eq!(offsets(&read(&mut consumer, 15).await, 0)[0], 5);
}

#[tokio::test(start_paused = true)]
async fn remote_storage_outage_is_reported_once_and_skips_nothing() {
    let cluster = FakeCluster::start(1, "t", 1);
    let mut consumer = consumer(&cluster, ConsumerConfig::default()).await;
    consumer.assign_topic("t").await.unwrap();
    let notice_rx = notices(&mut consumer);
    for first in [0, 10] {
        cluster.with_partition("t", 0, |partition| {
            partition.fetch_errors.extend([ErrorCode::RemoteStorageUnavailable; 5]);
        });
        fill(&cluster, 0, 1);
        assert_eq!(offsets(&read(&mut consumer, 10).await, 0), (first..first + 10).collect::<Vec<u64>>());
        let notices: Vec<String> = notice_rx.try_iter().map(|notice| notice.to_string()).collect();
        assert!(matches!(&notices[..], [only] if only.contains("t/0: ALT-6006")), "{notices:?}");
    }
}

#[tokio::test(start_paused = true)]
async fn records_deleted_before_being_read_are_reported() {
    let cluster = FakeCluster::start(1, "t", 2);
    (0..2).for_each(|partition| fill(&cluster, partition, 1));
    let mut consumer = consumer(&cluster, ConsumerConfig::default()).await;
    consumer.assign_topic("t").await.unwrap();
    let notice_rx = notices(&mut consumer);
    read(&mut consumer, 20).await;
    assert!(consumer.pause("t", 1));
    fill(&cluster, 1, 3);
    cluster.with_partition("t", 1, |partition| {
        partition.log_start = 30;
        partition.batches.drain(..3);
    });
    assert!(consumer.resume("t", 1));
    assert_eq!(offsets(&read(&mut consumer, 10).await, 1), (30..40).collect::<Vec<u64>>());
    let notices: Vec<Notice> = notice_rx.try_iter().collect();
    assert_eq!(notices, [Notice::Missed { at: topic_partition(1), from: 10, to: 30 }]);
    assert!(notices[0].to_string().starts_with("20 records of t/1 are missing"), "{}", notices[0]);
}

#[tokio::test(start_paused = true)]
async fn added_partitions_are_read_from_first_record() {
    let cluster = FakeCluster::start(2, "t", 1);
    let mut whole_topic = consumer(&cluster, with_reset(OffsetReset::Latest)).await;
    let mut one_partition = consumer(&cluster, ConsumerConfig::default()).await;
    whole_topic.assign_topic("t").await.unwrap();
    one_partition.assign([("t", 0)]).await.unwrap();
    cluster.add_partition("t");
    (0..2).for_each(|partition| fill(&cluster, partition, 1));
    // Metadata is refreshed only once a minute, so the consumer must discover the new partition from fetch
    // responses.
    let started = Instant::now();
    let mut records = Vec::new();
    while offsets(&records, 1).len() < 10 {
        records.extend(whole_topic.poll(Duration::from_millis(100)).await.unwrap());
        assert!(started.elapsed() < TIMEOUT);
    }
    assert_eq!(offsets(&records, 1), (0..10).collect::<Vec<u64>>());
    assert_eq!(offsets(&read(&mut one_partition, 10).await, 1), [0_u64; 0]);

    // The topic is recreated with fewer partitions and then grows again.
    cluster.create("t", 1);
    fill(&cluster, 0, 1);
    assert_eq!(offsets(&read(&mut whole_topic, 10).await, 0), (0..10).collect::<Vec<u64>>());
    cluster.add_partition("t");
    fill(&cluster, 1, 2);
    assert_eq!(offsets(&read(&mut whole_topic, 20).await, 1), (0..20).collect::<Vec<u64>>());
}

#[tokio::test(start_paused = true)]
async fn deleted_topic_is_reported_once_and_other_topics_continue() {
    let cluster = FakeCluster::start(2, "t", 2);
    cluster.create("u", 3);
    let mut consumer = consumer(&cluster, ConsumerConfig::default()).await;
    consumer.assign([("t", 0), ("u", 0), ("u", 1), ("u", 2)]).await.unwrap();
    cluster.delete("u");
    let started = Instant::now();
    let error = timeout(TIMEOUT, consumer.poll(TIMEOUT)).await.unwrap().unwrap_err();
    assert_eq!(error.code(), ErrorCode::UnknownTopic);
    assert!(started.elapsed() < Duration::from_secs(8), "{:?}", started.elapsed());
    fill(&cluster, 0, 1);
    assert_eq!(read(&mut consumer, 10).await.len(), 10);
    // The recreated topic is read automatically, and assigning it again changes nothing.
    cluster.create("u", 1);
    consumer.assign([("u", 0)]).await.unwrap();
    cluster
        .with_partition("u", 0, |partition| partition.append(&crate::consumer_tests::batch(0, 10)).unwrap());
    assert_eq!(read(&mut consumer, 10).await[0].offset, 0);
    // A consumer that is no longer assigned the topic gets no error about its deletion.
    cluster.delete("u");
    assert!(consumer.poll(Duration::from_millis(100)).await.unwrap().is_empty());
    consumer.assign([("t", 0)]).await.unwrap();
    read(&mut consumer, 10).await;
    assert!(consumer.poll(Duration::from_secs(3)).await.unwrap().is_empty());
}

#[tokio::test(start_paused = true)]
async fn find_offsets_queries_each_leader_once_and_fails_only_leaderless_partition() {
    let cluster = FakeCluster::start(2, "t", 50);
    fill(&cluster, 1, 2);
    cluster.with_partition("t", 7, |partition| (partition.leader, partition.epoch) = (0, 2));
    let consumer = consumer(&cluster, ConsumerConfig::default()).await;
    let all: Vec<TopicPartition> = (0..50).map(topic_partition).collect();
    let found = consumer.find_offsets(&all, Position::Latest, Duration::from_millis(500)).await;
    assert_eq!(cluster.state.lock().unwrap().offset_requests, 2);
    assert_eq!(found.len(), 50);
    assert_eq!(found[&topic_partition(1)].as_ref().unwrap(), &20);
    let failed: Vec<_> =
        found.iter().filter_map(|(key, found)| Some((key, found.as_ref().err()?.code()))).collect();
    assert_eq!(failed, [(&topic_partition(7), ErrorCode::NoLeader)]);
}

#[tokio::test(start_paused = true)]
async fn partition_assigned_twice_keeps_its_position() {
    let cluster = FakeCluster::start(1, "t", 1);
    fill(&cluster, 0, 1);
    let mut consumer = consumer(&cluster, ConsumerConfig::default()).await;
    consumer.assign([("t", 0)]).await.unwrap();
    read(&mut consumer, 10).await;
    consumer.assign([("t", 0), ("t", 0)]).await.unwrap();
    fill(&cluster, 0, 1);
    assert_eq!(offsets(&read(&mut consumer, 10).await, 0)[0], 10);
}

/// A seek does not wait for earlier long-poll fetches to time out. Brokers hold fetches for 20 s, and the
/// partitions are repositioned one at a time so that each has its own fetch.
#[tokio::test(start_paused = true)]
async fn seek_does_not_wait_for_idle_fetches() {
    let cluster = FakeCluster::start(1, "t", 6);
    (0..6).for_each(|partition| fill(&cluster, partition, 1));
    let config = ConsumerConfig { fetch_max_wait_ms: 20_000, ..ConsumerConfig::default() };
    let mut consumer = consumer(&cluster, config).await;
    consumer.assign_topic("t").await.unwrap();
    read(&mut consumer, 60).await;
    let started = Instant::now();
    for partition in 0..6 {
        consumer.seek("t", partition, Position::Offset(5)).unwrap();
        assert_eq!(read(&mut consumer, 5).await[0].partition, partition);
    }
    assert!(started.elapsed() < Duration::from_secs(10), "{:?}", started.elapsed());
}

/// A paused partition returns no records and does not starve other partitions, even after retention has
/// passed its position. The consumer reads part of a batch, the broker then deletes that batch and the next,
/// and the records after the gap fill the prefetch buffer.
#[tokio::test(start_paused = true)]
async fn paused_partition_stays_paused_after_offset_reset() {
    let cluster = FakeCluster::start(1, "t", 2);
    fill(&cluster, 0, 1);
    let config = ConsumerConfig { max_poll_records: 3, prefetch_bytes: 1_024, ..ConsumerConfig::default() };
    let mut consumer = consumer(&cluster, config).await;
    consumer.assign_topic("t").await.unwrap();
    let notice_rx = notices(&mut consumer);
    assert_eq!(offsets(&read(&mut consumer, 3).await, 0), [0, 1, 2]);
    cluster.with_partition("t", 0, |partition| {
        for _ in 0..60 {
            partition.append(&crate::consumer_tests::batch(partition.log_end, 10)).unwrap();
        }
        partition.batches.drain(..2);
        partition.log_start = 20;
    });
    let started = Instant::now();
    while consumer.high_watermarks()[&topic_partition(0)] != Some(610) {
        assert!(started.elapsed() < TIMEOUT);
        tokio::time::sleep(Duration::from_millis(5)).await;
    }
    assert!(consumer.pause("t", 0));
    for _ in 0..3 {
        fill(&cluster, 1, 1);
        assert_eq!(offsets(&read(&mut consumer, 10).await, 1).len(), 10);
    }
    assert!(notice_rx.try_recv().is_err());
    assert!(consumer.resume("t", 0));
    let rest = offsets(&read(&mut consumer, 597).await, 0);
    assert_eq!(rest, (3..10).chain(20..610).collect::<Vec<u64>>());
    assert_eq!(
        notice_rx.try_iter().collect::<Vec<_>>(),
        [Notice::Missed { at: topic_partition(0), from: 10, to: 20 }]
    );
}

#[tokio::test(start_paused = true)]
async fn consumer_skips_offsets_removed_by_compaction() {
    let cluster = FakeCluster::start(1, "t", 1);
    fill(&cluster, 0, 3);
    cluster.with_partition("t", 0, |partition| partition.batches.remove(1));
    let mut consumer = consumer(&cluster, ConsumerConfig::default()).await;
    consumer.assign_topic("t").await.unwrap();
    let notice_rx = notices(&mut consumer);
    let remaining: Vec<u64> = (0..10).chain(20..30).collect();
    assert_eq!(offsets(&read(&mut consumer, 20).await, 0), remaining);
    assert!(notice_rx.try_recv().is_err(), "a compaction gap should not be reported as missed records");
}
