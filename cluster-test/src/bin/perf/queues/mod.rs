//! The `queues` suite: throughput of individual and batched acknowledgements, webhook throughput, lateness of
//! delayed records, and the cost of idle subscriptions. Each benchmark uses a new cluster with the topic
//! `orders`.

#![expect(clippy::disallowed_methods, reason = "benchmarks measure real time")]

mod webhook_sink;

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::{Duration, SystemTime};

use anyhow::Result;
use client::admin::NewQueue;
use client::{Client, ProducerConfig, ProducerRecord, QueueRecord};
use cluster_test::harness::{TestCluster, eventually};
use tokio::sync::Notify;
use tokio::task::JoinSet;
use tokio::time::Instant;

use self::webhook_sink::WebhookSink;
use super::altair_bench_runner::measure_cpu_percent;
use super::benchmark_framework::{Benchmark, Measurements, ResultTableRowSpec};

const PARTITIONS: u32 = 12;
const WORKERS: u32 = 50;
/// Number of records that workers acknowledge individually, and in batches.
const SINGLE_RECORDS: u64 = 200_000;
const BATCHED_RECORDS: u64 = 1_000_000;
const BATCH_SIZE: u32 = 1_000;
/// Number of records in the keyed queue benchmark, and the number of distinct keys among them.
const KEYED_RECORDS: u64 = 50_000;
const KEYS: u64 = 4;
const WEBHOOK_RECORDS: u64 = 50_000;
/// Number of delayed records that are due in 24 hours, and number that are due within seconds.
const PENDING_RECORDS: u64 = 1_000_000;
const DUE_RECORDS: u64 = 2_000;
const SUBSCRIPTIONS: usize = 1_000;
const MEASURE_DURATION: Duration = Duration::from_secs(30);
const WAIT_TIMEOUT: Duration = Duration::from_secs(300);

pub(super) fn benchmarks() -> Vec<Benchmark> {
    let rate_row =
        |metric, description, min| ResultTableRowSpec::new(metric, "/s", description).at_least(min);
    vec![
        Benchmark::altair_only(
            "work",
            "queue workers with a no-op handler",
            1,
            measure_workers,
            vec![
                rate_row("single", "records per second, acknowledged individually by 50 workers", 20_000.0),
                rate_row("batched", "records per second, acknowledged in batches of up to 1,000", 100_000.0),
            ],
        ),
        keyed_benchmark(),
        Benchmark::altair_only(
            "push",
            "webhook delivery to an endpoint that accepts every request",
            1,
            measure_webhook,
            vec![rate_row("pushed", "requests per second to a fast endpoint", 3_000.0)],
        ),
        Benchmark::altair_only(
            "delay",
            "delivery of delayed records while a million others are due in 24 hours",
            1,
            measure_delay,
            vec![
                ResultTableRowSpec::new(
                    "p50",
                    "ms",
                    "lateness of delayed records with 1,000,000 others pending, p50",
                ),
                ResultTableRowSpec::new("p99", "ms", "… p99").at_most(100.0),
            ],
        ),
        Benchmark::altair_only(
            "idle-queues",
            "1,000 idle webhook subscriptions",
            1,
            measure_idle,
            vec![
                ResultTableRowSpec::new(
                    "more",
                    "% of a core",
                    "1,000 idle subscriptions: additional CPU of all brokers",
                )
                .at_most(5.0),
                ResultTableRowSpec::new(
                    "without",
                    "% of a core",
                    "… CPU of all brokers without subscriptions",
                ),
            ],
        ),
    ]
}

/// Benchmark of a keyed queue with few keys, in which each record waits for the previous record with the same
/// key.
fn keyed_benchmark() -> Benchmark {
    let description = "keyed queue, 4 keys, 20 workers";
    Benchmark::altair_only(
        "keyed-queue",
        "workers acknowledge records with few distinct keys, in FIFO order per key",
        1,
        measure_keyed_queue,
        vec![ResultTableRowSpec::new("records", "/s", description).at_least(5_000.0)],
    )
}

async fn start_cluster() -> Result<(TestCluster, Client)> {
    let cluster = TestCluster::start_with(3, &[("push.allow", "[127.0.0.1/32]")]).await?;
    let client = cluster.client().await?;
    cluster.create_topic(&client, "orders", PARTITIONS, 3).await?;
    Ok((cluster, client))
}

/// Produces `count` records as fast as the producer accepts them, and waits for all acks.
async fn produce_records(client: &Client, count: u64, record: impl Fn(u64) -> ProducerRecord) -> Result<()> {
    let producer = client.producer(ProducerConfig::default())?;
    let mut deliveries = Vec::with_capacity(10_000);
    for number in 0..count {
        deliveries.push(producer.send(record(number)).await?);
        if deliveries.len() == 10_000 {
            for delivery in deliveries.drain(..) {
                delivery.await?;
            }
        }
    }
    for delivery in deliveries {
        delivery.await?;
    }
    Ok(())
}

fn order_record(number: u64) -> ProducerRecord {
    ProducerRecord::new("orders", "x".repeat(100)).key(number.to_string())
}

async fn measure_workers() -> Result<Measurements> {
    let (_cluster, client) = start_cluster().await?;
    client.queues().create_queue(NewQueue::new("single").topic("orders")).await?;
    produce_records(&client, SINGLE_RECORDS, order_record).await?;
    let started_at = Instant::now();
    ack_individually(&client, "single", SINGLE_RECORDS, WORKERS).await?;
    let single = rate_per_second(SINGLE_RECORDS, started_at);

    produce_records(&client, BATCHED_RECORDS - SINGLE_RECORDS, order_record).await?;
    client.queues().create_queue(NewQueue::new("batches").topic("orders")).await?;
    let (started_at, processed) = (Instant::now(), Arc::new(AtomicU64::new(0)));
    let mut workers = JoinSet::new();
    for _ in 0..8 {
        let (client, processed) = (client.clone(), Arc::clone(&processed));
        workers.spawn(async move {
            let queue = client.queue("batches").batch(BATCH_SIZE);
            while processed.load(Ordering::Relaxed) < BATCHED_RECORDS {
                let records = queue.receive().await?;
                let acks: Vec<_> = records.into_iter().map(QueueRecord::done).collect();
                processed.fetch_add(u64::try_from(acks.len())?, Ordering::Relaxed);
                for ack in acks {
                    ack.await?;
                }
                if processed.load(Ordering::Relaxed) >= BATCHED_RECORDS {
                    break;
                }
            }
            anyhow::Ok(())
        });
    }
    while processed.load(Ordering::Relaxed) < BATCHED_RECORDS {
        tokio::time::sleep(Duration::from_millis(10)).await;
    }
    let batched = rate_per_second(BATCHED_RECORDS, started_at);
    workers.shutdown().await;
    Ok(Measurements::from([("single", single), ("batched", batched)]))
}

async fn measure_keyed_queue() -> Result<Measurements> {
    let (_cluster, client) = start_cluster().await?;
    client.queues().create_queue(NewQueue::new("keyed").topic("orders").keyed()).await?;
    produce_records(&client, KEYED_RECORDS, |number| order_record(number % KEYS)).await?;
    let started_at = Instant::now();
    ack_individually(&client, "keyed", KEYED_RECORDS, 20).await?;
    Ok(Measurements::from([("records", rate_per_second(KEYED_RECORDS, started_at))]))
}

/// Receives `count` records from a queue and acknowledges each one individually.
async fn ack_individually(client: &Client, queue: &str, count: u64, workers: u32) -> Result<()> {
    let (processed, finished) = (AtomicU64::new(0), Arc::new(Notify::new()));
    let notify_finished = Arc::clone(&finished);
    let handler = move |record: QueueRecord| {
        let settled = record.done();
        let is_last = processed.fetch_add(1, Ordering::Relaxed) + 1 == count;
        let finished = is_last.then(|| Arc::clone(&notify_finished));
        async move {
            if let Some(finished) = finished {
                drop(settled.await);
                finished.notify_one();
            }
        }
    };
    // A graceful stop would add the rest of a long poll to the measured time.
    let worker = client.queue(queue).parallel(workers);
    tokio::select! {
        result = worker.run(handler) => result?,
        () = finished.notified() => {}
    }
    Ok(())
}

async fn measure_webhook() -> Result<Measurements> {
    let (_cluster, client) = start_cluster().await?;
    produce_records(&client, WEBHOOK_RECORDS, order_record).await?;
    let started_at = Instant::now();
    deliver_to_webhook(&client, WEBHOOK_RECORDS).await?;
    Ok(Measurements::from([("pushed", rate_per_second(WEBHOOK_RECORDS, started_at))]))
}

/// Creates a webhook subscription and waits until the endpoint has received `count` requests.
async fn deliver_to_webhook(client: &Client, count: u64) -> Result<()> {
    let endpoint = WebhookSink::start().await?;
    let queue = NewQueue::new("push").topic("orders").from_earliest().endpoint(endpoint.url());
    client.queues().create_queue(queue).await?;
    eventually("delivery of all webhook requests", WAIT_TIMEOUT, || async {
        (endpoint.request_count() >= count).then_some(())
    })
    .await
}

async fn measure_delay() -> Result<Measurements> {
    let (_cluster, client) = start_cluster().await?;
    let tomorrow = SystemTime::now() + Duration::from_hours(24);
    produce_records(&client, PENDING_RECORDS, |number| order_record(number).deliver_at(tomorrow)).await?;
    client.queues().create_queue(NewQueue::new("due").topic("orders")).await?;
    let first_due = SystemTime::now() + Duration::from_secs(10);
    // One record is due every 5 ms. Its value is its due time.
    let due = |number: u64| first_due + Duration::from_millis(5 * number);
    let unix_ms =
        |time: SystemTime| time.duration_since(SystemTime::UNIX_EPOCH).unwrap_or_default().as_millis();
    produce_records(&client, DUE_RECORDS, |number| {
        ProducerRecord::new("orders", unix_ms(due(number)).to_string()).deliver_at(due(number))
    })
    .await?;
    let queue = client.queue("due").batch(100);
    let mut lateness_ms = Vec::new();
    while lateness_ms.len() < usize::try_from(DUE_RECORDS)? {
        for record in queue.receive().await? {
            let text = String::from_utf8(record.value.clone().unwrap_or_default().to_vec())?;
            lateness_ms.push(unix_ms(SystemTime::now()).saturating_sub(text.parse()?));
            drop(record.done());
        }
    }
    lateness_ms.sort_unstable();
    let percentile = |percent: usize| lateness_ms[(lateness_ms.len() - 1) * percent / 100] as f64;
    Ok(Measurements::from([("p50", percentile(50)), ("p99", percentile(99))]))
}

async fn measure_idle() -> Result<Measurements> {
    let (cluster, client) = start_cluster().await?;
    let endpoint = WebhookSink::start().await?;
    let baseline_cpu = measure_cpu_percent(&cluster, MEASURE_DURATION).await?;
    for number in 0..SUBSCRIPTIONS {
        let queue = NewQueue::new(format!("idle-{number}")).topic("orders").endpoint(endpoint.url());
        client.queues().create_queue(queue).await?;
    }
    // Wait for the subscriptions to finish starting.
    tokio::time::sleep(Duration::from_secs(10)).await;
    let cpu_with_subscriptions = measure_cpu_percent(&cluster, MEASURE_DURATION).await?;
    Ok(Measurements::from([("more", cpu_with_subscriptions - baseline_cpu), ("without", baseline_cpu)]))
}

fn rate_per_second(count: u64, since: Instant) -> f64 {
    count as f64 / since.elapsed().as_secs_f64()
}
