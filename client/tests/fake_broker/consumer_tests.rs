//! Consumer tests: every record is returned once and in order, despite leader changes and connection
//! failures.

use std::time::Duration;

use altair_client::{
    Client, ClientConfig, Compression, ConsumedRecord, Consumer, ConsumerConfig, OffsetReset, Position,
    TopicPartition,
};
use bytes::Bytes;
use futures::StreamExt;
use tokio::time::{Instant, timeout};
use wire::error_code::ErrorCode;
use wire::ids::PartitionIndex;
use wire::record::RecordBatchBuilder;

use crate::fake_cluster::FakeCluster;

const TIMEOUT: Duration = Duration::from_secs(20);

pub(crate) fn batch(from: u64, count: u64) -> Bytes {
    let mut builder = RecordBatchBuilder::new(Compression::Lz4);
    for number in from..from + count {
        builder.push(1_000, None, Some(number.to_string().as_bytes()), &[("h", b"1")]);
    }
    builder.build().unwrap()
}

/// Writes `batches` batches of ten records.
pub(crate) fn fill(cluster: &FakeCluster, partition: usize, batches: u64) {
    cluster.with_partition("t", partition, |partition| {
        for _ in 0..batches {
            partition.append(&batch(partition.log_end, 10)).unwrap();
        }
    });
}

pub(crate) async fn consumer(cluster: &FakeCluster, config: ConsumerConfig) -> Consumer {
    Client::connect(cluster.config()).await.unwrap().consumer(config).unwrap()
}

/// Polls until exactly `count` records have arrived.
pub(crate) async fn read(consumer: &mut Consumer, count: usize) -> Vec<ConsumedRecord> {
    let mut records = Vec::new();
    let deadline = Instant::now() + TIMEOUT;
    while records.len() < count {
        assert!(Instant::now() < deadline, "received only {} of {count} records", records.len());
        records.extend(consumer.poll(Duration::from_millis(200)).await.unwrap());
    }
    assert_eq!(records.len(), count);
    records
}

pub(crate) fn offsets(records: &[ConsumedRecord], partition: u32) -> Vec<u64> {
    records.iter().filter(|record| record.partition == partition).map(|record| record.offset).collect()
}

#[tokio::test(start_paused = true)]
async fn partitions_are_read_once_in_order_across_leader_changes() {
    let cluster = FakeCluster::start(3, "t", 3);
    (0..3).for_each(|partition| fill(&cluster, partition, 20));
    // Small buffers force many fetches.
    let config = ConsumerConfig {
        prefetch_bytes: 2_048,
        partition_fetch_bytes: 1_024,
        max_poll_records: 7,
        ..ConsumerConfig::default()
    };
    let mut consumer = consumer(&cluster, config).await;
    consumer.assign_topic("t").await.unwrap();
    let mut records = read(&mut consumer, 140).await;
    cluster.kill(1);
    cluster.move_leaders_off(1);
    records.extend(read(&mut consumer, 460).await);
    for partition in 0..3 {
        assert_eq!(offsets(&records, partition), (0..200).collect::<Vec<u64>>());
    }
    assert!(
        records.iter().all(|record| record.value.as_deref() == Some(record.offset.to_string().as_bytes()))
    );
    (0..3).for_each(|partition| fill(&cluster, partition, 1));
    let more = read(&mut consumer, 30).await;
    assert_eq!(offsets(&more, 1), (200..210).collect::<Vec<u64>>());
    assert_eq!(consumer.positions().values().copied().collect::<Vec<_>>(), [Some(210); 3]);
}

#[tokio::test(start_paused = true)]
async fn seek_into_batch_skips_earlier_records() {
    let cluster = FakeCluster::start(1, "t", 1);
    fill(&cluster, 0, 3);
    let mut consumer = consumer(&cluster, ConsumerConfig::default()).await;
    consumer.assign([("t", 0)]).await.unwrap();
    consumer.seek("t", 0, Position::Offset(17)).unwrap();
    assert_eq!(offsets(&read(&mut consumer, 13).await, 0), (17..30).collect::<Vec<u64>>());
    consumer.seek("t", 0, Position::Earliest).unwrap();
    assert_eq!(offsets(&read(&mut consumer, 30).await, 0)[0], 0);
    consumer.seek("t", 0, Position::Latest).unwrap();
    assert!(consumer.poll(Duration::from_millis(50)).await.unwrap().is_empty());
    fill(&cluster, 0, 1);
    assert_eq!(offsets(&read(&mut consumer, 10).await, 0)[0], 30);
    assert!(consumer.seek("t", 7, Position::Latest).is_err());
}

#[tokio::test(start_paused = true)]
async fn out_of_range_offset_follows_reset_policy() {
    for reset in [OffsetReset::Earliest, OffsetReset::Latest, OffsetReset::Error] {
        let cluster = FakeCluster::start(1, "t", 1);
        fill(&cluster, 0, 3);
        cluster.with_partition("t", 0, |partition| partition.log_start = 20);
        let mut consumer =
            consumer(&cluster, ConsumerConfig { offset_reset: reset, ..ConsumerConfig::default() }).await;
        consumer.assign([("t", 0)]).await.unwrap();
        consumer.seek("t", 0, Position::Offset(5)).unwrap();
        match reset {
            OffsetReset::Earliest => assert_eq!(read(&mut consumer, 10).await[0].offset, 20),
            OffsetReset::Latest => {
                let partition = TopicPartition { topic: "t".into(), partition: PartitionIndex(0) };
                let deadline = Instant::now() + TIMEOUT;
                while consumer.positions()[&partition] != Some(30) {
                    assert!(consumer.poll(Duration::from_millis(20)).await.unwrap().is_empty());
                    assert!(Instant::now() < deadline);
                }
            }
            OffsetReset::Error => {
                let error = timeout(TIMEOUT, consumer.poll(TIMEOUT)).await.unwrap().unwrap_err();
                assert_eq!(error.code(), ErrorCode::OffsetOutOfRange);
                consumer.seek("t", 0, Position::Offset(20)).unwrap();
                assert_eq!(read(&mut consumer, 10).await[0].offset, 20);
            }
        }
    }
}

#[tokio::test(start_paused = true)]
async fn corrupt_batch_is_reported_after_preceding_records() {
    let cluster = FakeCluster::start(1, "t", 1);
    fill(&cluster, 0, 3);
    cluster.with_partition("t", 0, |partition| {
        partition.fetch_errors.push_back(ErrorCode::NotReady);
        let mut corrupt = partition.batches[1].to_vec();
        *corrupt.last_mut().unwrap() ^= 1;
        partition.batches[1] = corrupt.into();
    });
    let mut consumer = consumer(&cluster, ConsumerConfig::default()).await;
    consumer.assign([("t", 0)]).await.unwrap();
    assert_eq!(offsets(&read(&mut consumer, 10).await, 0), (0..10).collect::<Vec<u64>>());
    let error = timeout(TIMEOUT, consumer.poll(TIMEOUT)).await.unwrap().unwrap_err();
    assert_eq!(error.code(), ErrorCode::CorruptBatch);
    assert!(consumer.poll(Duration::from_millis(50)).await.unwrap().is_empty());
    consumer.seek("t", 0, Position::Offset(20)).unwrap();
    assert_eq!(read(&mut consumer, 10).await[0].offset, 20);
}

#[tokio::test(start_paused = true)]
async fn records_after_corrupt_batch_are_withheld_until_seek() {
    let cluster = FakeCluster::start(1, "t", 1);
    fill(&cluster, 0, 100);
    cluster.with_partition("t", 0, |partition| {
        let mut corrupt = partition.batches[20].to_vec();
        *corrupt.last_mut().unwrap() ^= 1;
        partition.batches[20] = corrupt.into();
    });
    let config =
        ConsumerConfig { partition_fetch_bytes: 1_024, max_poll_records: 10, ..ConsumerConfig::default() };
    let mut consumer = consumer(&cluster, config).await;
    consumer.assign([("t", 0)]).await.unwrap();
    // Once the consumer fetches at the log end offset, it has prefetched all batches, including the corrupt
    // one.
    let deadline = Instant::now() + TIMEOUT;
    while cluster.with_partition("t", 0, |partition| partition.max_fetch_offset) < 1_000 {
        assert!(Instant::now() < deadline);
        tokio::time::sleep(Duration::from_millis(5)).await;
    }
    let mut next = 0;
    let error = loop {
        match timeout(TIMEOUT, consumer.poll(TIMEOUT)).await.unwrap() {
            Ok(records) => {
                for record in records {
                    assert_eq!(record.offset, next);
                    next += 1;
                }
            }
            Err(error) => break error,
        }
    };
    assert_eq!((error.code(), next), (ErrorCode::CorruptBatch, 200));
    assert!(consumer.poll(Duration::from_millis(100)).await.unwrap().is_empty());
}

/// A consumer that temporarily lacks permission gets errors while access is denied, and resumes reading
/// afterwards.
#[tokio::test(start_paused = true)]
async fn temporary_denial_loses_no_records() {
    let cluster = FakeCluster::start(1, "t", 2);
    (0..2).for_each(|partition| fill(&cluster, partition, 1));
    for partition in 0..2 {
        cluster.with_partition("t", partition, |partition| {
            partition.fetch_errors = [ErrorCode::Denied; 2].into()
        });
    }
    let mut consumer = consumer(&cluster, ConsumerConfig::default()).await;
    consumer.assign_topic("t").await.unwrap();
    let (mut denials, mut records) = (0, Vec::new());
    let deadline = Instant::now() + TIMEOUT;
    while records.len() < 20 {
        assert!(Instant::now() < deadline, "timed out after {denials} denials and {} records", records.len());
        match consumer.poll(Duration::from_millis(200)).await {
            Ok(polled) => records.extend(polled),
            Err(error) => {
                assert_eq!(error.code(), ErrorCode::Denied);
                denials += 1;
            }
        }
    }
    assert!(denials >= 2, "the error should repeat while access is denied: {denials}");
    assert_eq!([0, 1].map(|partition| offsets(&records, partition).len()), [10, 10]);
}

#[tokio::test(start_paused = true)]
async fn paused_partition_does_not_block_others() {
    let cluster = FakeCluster::start(1, "t", 2);
    (0..2).for_each(|partition| fill(&cluster, partition, 5));
    let mut consumer =
        consumer(&cluster, ConsumerConfig { max_poll_records: 3, ..ConsumerConfig::default() }).await;
    consumer.assign_topic("t").await.unwrap();
    let before = read(&mut consumer, 3).await;
    assert!(consumer.pause("t", 0));
    let others = read(&mut consumer, 50 - offsets(&before, 1).len()).await;
    assert!(others.iter().all(|record| record.partition == 1));
    assert!(consumer.resume("t", 0));
    let rest = read(&mut consumer, 50 - offsets(&before, 0).len()).await;
    let all: Vec<u64> = offsets(&before, 0).into_iter().chain(offsets(&rest, 0)).collect();
    assert_eq!(all, (0..50).collect::<Vec<u64>>());
    assert!(!consumer.pause("t", 9));
}

#[tokio::test(start_paused = true)]
async fn stream_yields_individual_records() {
    let cluster = FakeCluster::start(2, "t", 1);
    fill(&cluster, 0, 3);
    let mut consumer = consumer(&cluster, ConsumerConfig::default()).await;
    consumer.assign_topic("t").await.unwrap();
    let records: Vec<u64> = timeout(
        TIMEOUT,
        std::pin::pin!(consumer.stream()).take(30).map(|record| record.unwrap().offset).collect::<Vec<u64>>(),
    )
    .await
    .unwrap();
    assert_eq!(records, (0..30).collect::<Vec<u64>>());
}

#[tokio::test(start_paused = true)]
async fn dropped_stream_loses_no_records() {
    let cluster = FakeCluster::start(1, "t", 1);
    fill(&cluster, 0, 5);
    let mut consumer = consumer(&cluster, ConsumerConfig::default()).await;
    consumer.assign_topic("t").await.unwrap();
    let mut seen = Vec::new();
    for count in [15, 1, 1] {
        let offset_stream = consumer.stream().take(count).map(|record| record.unwrap().offset);
        seen.extend(timeout(TIMEOUT, offset_stream.collect::<Vec<u64>>()).await.unwrap());
    }
    let partition = TopicPartition { topic: "t".into(), partition: PartitionIndex(0) };
    assert_eq!(consumer.positions()[&partition], Some(17));
    // `Duration::MAX` is a valid poll timeout.
    seen.extend(offsets(&consumer.poll(Duration::MAX).await.unwrap(), 0));
    assert_eq!(seen, (0..50).collect::<Vec<u64>>());
}

#[tokio::test(start_paused = true)]
async fn beginning_and_end_offsets_are_available_without_fetching() {
    let cluster = FakeCluster::start(2, "t", 2);
    fill(&cluster, 1, 3);
    cluster.with_partition("t", 1, |partition| partition.log_start = 10);
    let consumer = consumer(&cluster, ConsumerConfig::default()).await;
    let all: Vec<TopicPartition> =
        (0..2).map(|index| TopicPartition { topic: "t".into(), partition: PartitionIndex(index) }).collect();
    let (first, end) =
        (consumer.beginning_offsets(&all).await.unwrap(), consumer.end_offsets(&all).await.unwrap());
    assert_eq!((first[&all[0]], end[&all[0]]), (0, 0));
    assert_eq!((first[&all[1]], end[&all[1]]), (10, 30));
}

#[tokio::test(start_paused = true)]
async fn fetch_size_is_capped_at_client_message_limit() {
    let cluster = FakeCluster::start(1, "t", 1);
    // Several times the client's maximum message size.
    fill(&cluster, 0, 4_000);
    assert!(
        cluster.with_partition("t", 0, |partition| partition.batches.iter().map(Bytes::len).sum::<usize>())
            > 300_000
    );
    let config = ClientConfig { message_bytes_max: 64 << 10, ..cluster.config() };
    let mut consumer = Client::connect(config).await.unwrap().consumer(ConsumerConfig::default()).unwrap();
    consumer.assign_topic("t").await.unwrap();
    assert_eq!(read(&mut consumer, 40_000).await.len(), 40_000);
}

#[tokio::test(start_paused = true)]
async fn health_reports_reachable_brokers() {
    let cluster = FakeCluster::start(3, "t", 1);
    let client = Client::connect(cluster.config()).await.unwrap();
    assert!(client.health().await.healthy);
    cluster.kill(2);
    let health = client.health().await;
    assert_eq!(health.brokers.iter().filter(|broker| broker.answered.is_err()).count(), 1);
    assert!(health.healthy);
}
