//! Tests of consumers whose topics are deleted, recreated, truncated or given more partitions. A consumer
//! either receives every new record or is told why it cannot.

use std::sync::mpsc::{Receiver, channel};
use std::time::Duration;

use altair_client::{Consumer, ConsumerConfig, Notice, OffsetReset, Position, TopicPartition};
use tokio::time::{Instant, timeout};
use wire::error_code::ErrorCode;
use wire::ids::PartitionIndex;

use crate::consume::{consumer, fill, offsets, read};
use crate::fake::Cluster;

const PATIENCE: Duration = Duration::from_secs(20);

fn at(partition: u32) -> TopicPartition {
    TopicPartition { topic: "t".into(), partition: PartitionIndex(partition) }
}

fn notices(consumer: &mut Consumer) -> Receiver<Notice> {
    let (tell, told) = channel();
    consumer.on_notice(move |notice| tell.send(notice).unwrap());
    told
}

fn with(offset_reset: OffsetReset) -> ConsumerConfig {
    ConsumerConfig { offset_reset, ..ConsumerConfig::default() }
}

/// A recreated topic is read from the beginning, whether it has fewer or more records than before, and
/// regardless of the offset reset policy. Covers both brokers that include the topic id in responses and
/// older ones that do not.
#[tokio::test]
async fn a_topic_that_is_made_again_is_read_from_its_beginning() {
    for (is_old, batches, reset) in
        [(false, 1, OffsetReset::Latest), (false, 5, OffsetReset::Earliest), (true, 5, OffsetReset::Latest)]
    {
        let cluster = Cluster::start(2, "t", 1);
        cluster.world.lock().unwrap().is_old = is_old;
        fill(&cluster, 0, 3);
        let mut consumer = consumer(&cluster, with(reset)).await;
        consumer.assign([("t", 0)]).await.unwrap();
        consumer.seek("t", 0, Position::Earliest).unwrap();
        let told = notices(&mut consumer);
        read(&mut consumer, 30).await;

        cluster.delete("t");
        if is_old {
            // A consumer that receives an unknown-topic error refreshes its metadata.
            let before = cluster.world.lock().unwrap().metadata_requests;
            while cluster.world.lock().unwrap().metadata_requests == before {
                assert!(consumer.poll(Duration::from_millis(5)).await.unwrap().is_empty());
            }
        }
        cluster.create("t", 1);
        fill(&cluster, 0, batches);
        let count = batches * 10;
        let records = read(&mut consumer, usize::try_from(count).unwrap()).await;
        assert_eq!(offsets(&records, 0), (0..count).collect::<Vec<u64>>(), "legacy broker: {is_old}");
        assert_eq!(told.try_iter().collect::<Vec<_>>(), [Notice::Recreated { at: at(0), reached: 30 }]);
        assert_eq!(consumer.positions()[&at(0)], Some(count));
    }
}

#[tokio::test]
async fn who_wants_errors_for_lost_positions_gets_one_for_a_topic_that_is_made_again() {
    let cluster = Cluster::start(1, "t", 1);
    fill(&cluster, 0, 1);
    let mut consumer = consumer(&cluster, with(OffsetReset::Error)).await;
    consumer.assign_topic("t").await.unwrap();
    read(&mut consumer, 10).await;
    cluster.create("t", 1);
    fill(&cluster, 0, 2);
    let error = timeout(PATIENCE, consumer.poll(PATIENCE)).await.unwrap().unwrap_err();
    assert_eq!(error.code(), ErrorCode::OffsetOutOfRange);
    consumer.seek("t", 0, Position::Offset(5)).unwrap();
    assert_eq!(offsets(&read(&mut consumer, 15).await, 0)[0], 5);
}

#[tokio::test]
async fn records_that_were_removed_before_they_were_read_are_told() {
    let cluster = Cluster::start(1, "t", 2);
    (0..2).for_each(|partition| fill(&cluster, partition, 1));
    let mut consumer = consumer(&cluster, ConsumerConfig::default()).await;
    consumer.assign_topic("t").await.unwrap();
    let told = notices(&mut consumer);
    read(&mut consumer, 20).await;
    assert!(consumer.pause("t", 1));
    fill(&cluster, 1, 3);
    cluster.with("t", 1, |partition| {
        partition.log_start = 30;
        partition.batches.drain(..3);
    });
    assert!(consumer.resume("t", 1));
    assert_eq!(offsets(&read(&mut consumer, 10).await, 1), (30..40).collect::<Vec<u64>>());
    let notices: Vec<Notice> = told.try_iter().collect();
    assert_eq!(notices, [Notice::Missed { at: at(1), from: 10, to: 30 }]);
    assert!(notices[0].to_string().starts_with("20 records of t/1 are missing"), "{}", notices[0]);
}

#[tokio::test]
async fn partitions_that_a_topic_gets_later_are_read_from_their_first_record() {
    let cluster = Cluster::start(2, "t", 1);
    let mut all = consumer(&cluster, with(OffsetReset::Latest)).await;
    let mut one = consumer(&cluster, ConsumerConfig::default()).await;
    all.assign_topic("t").await.unwrap();
    one.assign([("t", 0)]).await.unwrap();
    cluster.add_partition("t");
    (0..2).for_each(|partition| fill(&cluster, partition, 1));
    // Metadata is refreshed only once a minute, so the consumer must discover the new partition from fetch
    // responses.
    let since = Instant::now();
    let mut records = Vec::new();
    while offsets(&records, 1).len() < 10 {
        records.extend(all.poll(Duration::from_millis(100)).await.unwrap());
        assert!(since.elapsed() < PATIENCE);
    }
    assert_eq!(offsets(&records, 1), (0..10).collect::<Vec<u64>>());
    assert_eq!(offsets(&read(&mut one, 10).await, 1), []);

    // The topic is recreated with fewer partitions and then grows again.
    cluster.create("t", 1);
    fill(&cluster, 0, 1);
    assert_eq!(offsets(&read(&mut all, 10).await, 0), (0..10).collect::<Vec<u64>>());
    cluster.add_partition("t");
    fill(&cluster, 1, 2);
    assert_eq!(offsets(&read(&mut all, 20).await, 1), (0..20).collect::<Vec<u64>>());
}

#[tokio::test]
async fn a_topic_that_is_gone_is_reported_once_and_the_others_are_read_on() {
    let cluster = Cluster::start(2, "t", 2);
    cluster.create("u", 3);
    let mut consumer = consumer(&cluster, ConsumerConfig::default()).await;
    consumer.assign([("t", 0), ("u", 0), ("u", 1), ("u", 2)]).await.unwrap();
    cluster.delete("u");
    let since = Instant::now();
    let error = timeout(PATIENCE, consumer.poll(PATIENCE)).await.unwrap().unwrap_err();
    assert_eq!(error.code(), ErrorCode::UnknownTopic);
    assert!(since.elapsed() < Duration::from_secs(8), "{:?}", since.elapsed());
    fill(&cluster, 0, 1);
    assert_eq!(read(&mut consumer, 10).await.len(), 10);
    // The recreated topic is read automatically, and assigning it again changes nothing.
    cluster.create("u", 1);
    consumer.assign([("u", 0)]).await.unwrap();
    cluster.with("u", 0, |partition| partition.append(&crate::consume::batch(0, 10)).unwrap());
    assert_eq!(read(&mut consumer, 10).await[0].offset, 0);
    // A consumer that is no longer assigned the topic gets no error about its deletion.
    cluster.delete("u");
    assert!(consumer.poll(Duration::from_millis(100)).await.unwrap().is_empty());
    consumer.assign([("t", 0)]).await.unwrap();
    read(&mut consumer, 10).await;
    assert!(consumer.poll(Duration::from_secs(3)).await.unwrap().is_empty());
}

#[tokio::test]
async fn each_leader_is_asked_once_and_a_partition_without_one_fails_alone() {
    let cluster = Cluster::start(2, "t", 50);
    fill(&cluster, 1, 2);
    cluster.with("t", 7, |partition| (partition.leader, partition.epoch) = (0, 2));
    let consumer = consumer(&cluster, ConsumerConfig::default()).await;
    let all: Vec<TopicPartition> = (0..50).map(at).collect();
    let found = consumer.find_offsets(&all, Position::Latest, Duration::from_millis(500)).await;
    assert_eq!(cluster.world.lock().unwrap().offset_requests, 2);
    assert_eq!(found.len(), 50);
    assert_eq!(found[&at(1)].as_ref().unwrap(), &20);
    let failed: Vec<_> =
        found.iter().filter_map(|(at, found)| Some((at, found.as_ref().err()?.code()))).collect();
    assert_eq!(failed, [(&at(7), ErrorCode::NoLeader)]);
}

#[tokio::test]
async fn a_partition_that_is_named_twice_keeps_its_position() {
    let cluster = Cluster::start(1, "t", 1);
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
#[tokio::test]
async fn a_seek_does_not_wait_for_fetches_that_idle() {
    let cluster = Cluster::start(1, "t", 6);
    (0..6).for_each(|partition| fill(&cluster, partition, 1));
    let config = ConsumerConfig { fetch_max_wait_ms: 20_000, ..ConsumerConfig::default() };
    let mut consumer = consumer(&cluster, config).await;
    consumer.assign_topic("t").await.unwrap();
    read(&mut consumer, 60).await;
    let since = Instant::now();
    for partition in 0..6 {
        consumer.seek("t", partition, Position::Offset(5)).unwrap();
        assert_eq!(read(&mut consumer, 5).await[0].partition, partition);
    }
    assert!(since.elapsed() < Duration::from_secs(10), "{:?}", since.elapsed());
}

/// A paused partition returns no records and does not starve other partitions, even after retention has
/// passed its position. The consumer reads part of a batch, the broker then deletes that batch and the next,
/// and the records after the gap fill the prefetch buffer.
#[tokio::test]
async fn a_pause_holds_for_a_partition_that_goes_on_elsewhere() {
    let cluster = Cluster::start(1, "t", 2);
    fill(&cluster, 0, 1);
    let config = ConsumerConfig { max_poll_records: 3, prefetch_bytes: 1_024, ..ConsumerConfig::default() };
    let mut consumer = consumer(&cluster, config).await;
    consumer.assign_topic("t").await.unwrap();
    let told = notices(&mut consumer);
    assert_eq!(offsets(&read(&mut consumer, 3).await, 0), [0, 1, 2]);
    cluster.with("t", 0, |partition| {
        for _ in 0..60 {
            partition.append(&crate::consume::batch(partition.next, 10)).unwrap();
        }
        partition.batches.drain(..2);
        partition.log_start = 20;
    });
    let since = Instant::now();
    while consumer.high_watermarks()[&at(0)] != Some(610) {
        assert!(since.elapsed() < PATIENCE);
        tokio::time::sleep(Duration::from_millis(5)).await;
    }
    assert!(consumer.pause("t", 0));
    for _ in 0..3 {
        fill(&cluster, 1, 1);
        assert_eq!(offsets(&read(&mut consumer, 10).await, 1).len(), 10);
    }
    assert!(told.try_recv().is_err());
    assert!(consumer.resume("t", 0));
    let rest = offsets(&read(&mut consumer, 597).await, 0);
    assert_eq!(rest, (3..10).chain(20..610).collect::<Vec<u64>>());
    assert_eq!(told.try_iter().collect::<Vec<_>>(), [Notice::Missed { at: at(0), from: 10, to: 20 }]);
}

#[tokio::test]
async fn a_reader_passes_what_compaction_removed() {
    let cluster = Cluster::start(1, "t", 1);
    fill(&cluster, 0, 3);
    cluster.with("t", 0, |partition| partition.batches.remove(1));
    let mut consumer = consumer(&cluster, ConsumerConfig::default()).await;
    consumer.assign_topic("t").await.unwrap();
    let told = notices(&mut consumer);
    let left: Vec<u64> = (0..10).chain(20..30).collect();
    assert_eq!(offsets(&read(&mut consumer, 20).await, 0), left);
    assert!(told.try_recv().is_err(), "a compaction gap should not be reported as missed records");
}
