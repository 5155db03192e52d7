//! Tests of producer buffering for applications that do not await each record: ordering is preserved and no
//! failure goes unreported.

use std::sync::Arc;
use std::time::Duration;

use altair_client::{
    Client, ClientError, DeliveryError, Partitioner, Producer, ProducerConfig, ProducerRecord, RoundRobin,
    SendError,
};
use futures::FutureExt;
use futures::future::join_all;
use tokio::task::JoinSet;
use tokio::time::{Instant, timeout};
use wire::error_code::ErrorCode;

use crate::fake_cluster::{FakeCluster, InjectedProduceFault};

const TIMEOUT: Duration = Duration::from_secs(20);

async fn producer(cluster: &FakeCluster, config: ProducerConfig) -> Producer {
    Client::connect(cluster.config()).await.unwrap().producer(config).unwrap()
}

fn unbatched() -> ProducerConfig {
    ProducerConfig { batch_size: 1, linger_ms: 0, ..ProducerConfig::default() }
}

fn record(number: usize) -> ProducerRecord {
    ProducerRecord::new("t", format!("{number:04}")).partition(0)
}

/// Returns the number of failed records and the error code reported by `flush` or `close`.
fn reported_failures(outcome: Result<(), ClientError>) -> (usize, ErrorCode) {
    let error = outcome.unwrap_err().into_api();
    (error.message.split(' ').next().unwrap().parse().unwrap(), error.code)
}

#[tokio::test(start_paused = true)]
async fn flush_and_close_report_number_of_failed_records() {
    let cluster = FakeCluster::start(1, "t", 1);
    let producer = producer(&cluster, unbatched()).await;
    let reject_next = || cluster.inject("t", 0, InjectedProduceFault::Reject(ErrorCode::InvalidRecord));
    for number in 0..6 {
        if number < 3 {
            reject_next();
        }
        drop(producer.send(record(number)).await.unwrap());
    }
    assert_eq!(reported_failures(producer.flush().await), (3, ErrorCode::InvalidRecord));
    producer.flush().await.unwrap();
    // A failure that was already reported through its delivery future is not reported again.
    reject_next();
    producer.send(record(6)).await.unwrap().await.unwrap_err();
    producer.flush().await.unwrap();
    reject_next();
    drop(producer.send(record(7)).await.unwrap());
    assert_eq!(reported_failures(producer.close().await), (1, ErrorCode::InvalidRecord));
}

#[tokio::test(start_paused = true)]
async fn flush_reports_failures_when_broker_is_down() {
    let cluster = FakeCluster::start(1, "t", 1);
    let producer = producer(&cluster, ProducerConfig { delivery_timeout_ms: 300, ..unbatched() }).await;
    producer.send(record(0)).await.unwrap().await.unwrap();
    cluster.kill(1);
    for number in 1..11 {
        drop(producer.send(record(number)).await.unwrap());
    }
    assert_eq!(reported_failures(producer.flush().await).0, 10);
}

#[tokio::test(start_paused = true)]
async fn batches_are_split_to_fit_topic_limit() {
    for is_advertised in [true, false] {
        let cluster = FakeCluster::start(1, "t", 1);
        cluster.state.lock().unwrap().batch_bytes_max = Some((1_000, is_advertised));
        let config = ProducerConfig { batch_size: 2 << 20, linger_ms: 50, ..ProducerConfig::default() };
        let producer = producer(&cluster, config).await;
        let mut deliveries = Vec::new();
        for number in 0..1_000 {
            deliveries.push(producer.send(record(number)).await.unwrap());
        }
        timeout(TIMEOUT, producer.flush()).await.unwrap().unwrap();
        for (offset, delivery) in (0..).zip(deliveries) {
            assert_eq!(delivery.await.unwrap().offset, Some(offset));
        }
        let written = cluster.with_partition("t", 0, |partition| partition.values());
        assert_eq!(written, (0..1_000).map(|number| format!("{number:04}")).collect::<Vec<_>>());
        let oversized = producer.send(ProducerRecord::new("t", vec![b'x'; 2_000]).partition(0)).await;
        match oversized {
            Err(SendError::RecordTooLarge { limit, .. }) => assert!(is_advertised && limit == 1_000),
            Err(other) => panic!("{other}"),
            Ok(delivery) => {
                assert_eq!(delivery.await.unwrap_err().api().code, ErrorCode::RecordTooLarge);
            }
        }
    }
}

/// Sends 300 records concurrently from one task and returns their values in log order.
async fn send_concurrently(config: ProducerConfig) -> Vec<String> {
    let cluster = FakeCluster::start(1, "t", 1);
    let producer = producer(&cluster, config).await;
    let deliveries = timeout(TIMEOUT, join_all((0..300).map(|number| producer.send(record(number))))).await;
    for delivery in deliveries.unwrap() {
        timeout(TIMEOUT, delivery.unwrap()).await.unwrap().unwrap();
    }
    cluster.with_partition("t", 0, |partition| partition.values())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn concurrent_sends_from_one_task_keep_their_order() {
    let expected: Vec<String> = (0..300).map(|number| format!("{number:04}")).collect();
    let unknown_topic = ProducerConfig::default();
    let byte_limited = ProducerConfig { buffer_bytes: 1_024, batch_size: 200, ..ProducerConfig::default() };
    let count_limited = ProducerConfig { buffer_records: 7, ..ProducerConfig::default() };
    let rate_limited = ProducerConfig { rate_limit_per_s: 1_000, ..ProducerConfig::default() };
    for config in [unknown_topic, byte_limited, count_limited, rate_limited] {
        assert_eq!(send_concurrently(config.clone()).await, expected, "{config:?}");
        // The call above runs outside a spawned task, as `main` does. Repeat it inside a task.
        let mut task = JoinSet::new();
        task.spawn(send_concurrently(config.clone()));
        assert_eq!(task.join_next().await.unwrap().unwrap(), expected, "in a task, {config:?}");
    }
}

#[tokio::test(start_paused = true)]
async fn retried_batch_is_deduplicated_after_repeated_unknown_outcomes() {
    let cluster = FakeCluster::start(1, "t", 1);
    let producer = producer(&cluster, unbatched()).await;
    producer.send(record(0)).await.unwrap().await.unwrap();
    cluster.with_partition("t", 0, |partition| partition.unknown_outcomes.insert("0005".into(), 8));
    let mut deliveries = Vec::new();
    for number in 1..200 {
        deliveries.push(producer.send(record(number)).await.unwrap());
    }
    for (offset, delivery) in (1..).zip(deliveries) {
        assert_eq!(timeout(TIMEOUT, delivery).await.unwrap().unwrap().offset, Some(offset));
    }
    assert_eq!(cluster.with_partition("t", 0, |partition| partition.log_end), 200);
}

#[tokio::test(start_paused = true)]
async fn second_close_waits_for_same_shutdown() {
    let cluster = FakeCluster::start(1, "t", 1);
    let producer = producer(&cluster, ProducerConfig::default()).await;
    producer.send(record(0)).await.unwrap().await.unwrap();
    cluster.inject("t", 0, InjectedProduceFault::Delay(Duration::from_millis(300)));
    drop(producer.send(record(1)).await.unwrap());
    // The first `close` is cancelled before it completes, as in a `select!`.
    assert!(timeout(Duration::from_millis(50), producer.close()).await.is_err());
    producer.clone().close().await.unwrap();
    assert_eq!(cluster.with_partition("t", 0, |partition| partition.log_end), 2);
    producer.close().await.unwrap();
}

#[tokio::test(start_paused = true)]
async fn send_with_zero_max_block_fails_fast() {
    let cluster = FakeCluster::start(3, "t", 1);
    let producer = producer(&cluster, ProducerConfig { max_block_ms: 0, ..ProducerConfig::default() }).await;
    let started = Instant::now();
    let error = producer.send(ProducerRecord::new("nope", "x")).await.unwrap_err().into_api();
    assert_eq!(error.code, ErrorCode::UnknownTopic);
    assert!(started.elapsed() < Duration::from_secs(1), "{:?}", started.elapsed());
    producer.send(record(0)).await.unwrap().await.unwrap();
}

#[tokio::test(start_paused = true)]
async fn expired_record_error_names_its_partition() {
    let cluster = FakeCluster::start(1, "t", 1);
    // Without a leader the record is never sent, so its outcome is definite.
    cluster.with_partition("t", 0, |partition| partition.leader = 0);
    let producer = producer(&cluster, ProducerConfig { delivery_timeout_ms: 200, ..unbatched() }).await;
    let expired = producer.send(record(0)).await.unwrap().await.unwrap_err();
    assert_eq!(expired.api().code, ErrorCode::DeliveryExpired);
    assert!(expired.api().message.contains("t/0"), "{expired}");
}

#[tokio::test(start_paused = true)]
async fn linger_longer_than_delivery_timeout_does_not_expire_records() {
    let cluster = FakeCluster::start(1, "t", 1);
    let config =
        ProducerConfig { linger_ms: 60_000, delivery_timeout_ms: 1_500, ..ProducerConfig::default() };
    let producer = producer(&cluster, config).await;
    timeout(TIMEOUT, producer.send(record(0)).await.unwrap()).await.unwrap().unwrap();
}

#[test]
fn producer_can_be_created_outside_runtime() {
    assert!(matches!(Client::start(altair_client::ClientConfig::default()), Err(ClientError::Config(_))));
    let runtime = tokio::runtime::Runtime::new().unwrap();
    let cluster = runtime.block_on(async { FakeCluster::start(1, "t", 1) });
    let client = runtime.block_on(Client::connect(cluster.config())).unwrap();
    let producer = client.producer(ProducerConfig::default()).unwrap();
    let sent = async { producer.send(record(0)).await.unwrap().await };
    runtime.block_on(sent).unwrap();
}

/// A partitioner that returns a partition that does not exist.
#[derive(Debug)]
struct OutOfRangePartitioner;

impl Partitioner for OutOfRangePartitioner {
    fn partition(&self, _topic: &str, _key: Option<&[u8]>, partitions: u32) -> u32 {
        partitions
    }
}

#[tokio::test(start_paused = true)]
async fn out_of_range_partitioner_result_is_rejected() {
    let cluster = FakeCluster::start(1, "t", 2);
    let config = ProducerConfig { partitioner: Arc::new(OutOfRangePartitioner), ..ProducerConfig::default() };
    let producer = producer(&cluster, config).await;
    let record = ProducerRecord::new("t", "x");
    let error = timeout(TIMEOUT, producer.send(record.clone())).await.unwrap().unwrap_err().into_api();
    assert_eq!(error.code, ErrorCode::UnknownPartition);
    producer.send(record.partition(1)).await.unwrap().await.unwrap();
}

/// A `send` future that is no longer polled does not block other sends forever. The first send starts the
/// topic's metadata lookup and is then left unpolled, as in a `select!` whose other branch keeps using the
/// producer.
#[tokio::test(start_paused = true)]
async fn unpolled_send_blocks_next_send_only_until_timeout() {
    let cluster = FakeCluster::start(1, "t", 1);
    let producer =
        producer(&cluster, ProducerConfig { max_block_ms: 100, ..ProducerConfig::default() }).await;
    let mut unpolled = Box::pin(producer.send(record(0)));
    assert!(unpolled.as_mut().now_or_never().is_none());
    let error = timeout(TIMEOUT, producer.send(record(1))).await.unwrap().unwrap_err();
    assert!(matches!(error, SendError::BufferFull { .. }), "{error}");
    unpolled.await.unwrap().await.unwrap();
    producer.send(record(2)).await.unwrap().await.unwrap();
}

/// The rate limit may delay a long queue of sends for longer than `max_block_ms` without failing them.
#[tokio::test(start_paused = true)]
async fn queued_sends_do_not_time_out_while_queue_advances() {
    let cluster = FakeCluster::start(1, "t", 1);
    let config = ProducerConfig { max_block_ms: 0, rate_limit_per_s: 20, ..ProducerConfig::default() };
    let producer = producer(&cluster, config).await;
    for sent in join_all((0..30).map(|number| producer.send(record(number)))).await {
        sent.unwrap().await.unwrap();
    }
}

#[tokio::test(start_paused = true)]
async fn partitioner_runs_once_per_record_even_when_throttled() {
    let cluster = FakeCluster::start(1, "t", 2);
    let partitioner = Arc::new(RoundRobin::default());
    let config = ProducerConfig { partitioner, rate_limit_per_s: 20, ..ProducerConfig::default() };
    let producer = producer(&cluster, config).await;
    for _ in 0..12 {
        drop(producer.send(ProducerRecord::new("t", "x")).await.unwrap());
    }
    producer.flush().await.unwrap();
    assert_eq!([0, 1].map(|index| cluster.with_partition("t", index, |partition| partition.log_end)), [6, 6]);
}

#[tokio::test(start_paused = true)]
async fn unsent_records_of_dropped_producer_fail_definitely() {
    let cluster = FakeCluster::start(1, "t", 1);
    let producer =
        producer(&cluster, ProducerConfig { linger_ms: 30_000, ..ProducerConfig::default() }).await;
    let delivery = producer.send(record(0)).await.unwrap();
    drop(producer);
    let outcome = timeout(TIMEOUT, delivery).await.unwrap().unwrap_err();
    assert!(
        matches!(&outcome, DeliveryError::Failed(error) if error.code == ErrorCode::ClientClosed),
        "{outcome:?}"
    );
}
