//! The `queues` suite: throughput of individual and batched acknowledgements, webhook throughput, lateness of
//! delayed records, and the cost of idle subscriptions. Each benchmark uses a new cluster with the topic
//! `orders`.

#![expect(clippy::disallowed_methods, reason = "benchmarks measure real time")]

mod endpoint;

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

use self::endpoint::Endpoint;
use super::altair::processor;
use super::contest::{Contest, Figures, Row};

const PARTITIONS: u32 = 12;
const WORKERS: u32 = 50;
/// Number of records that workers acknowledge individually, and in batches.
const SINGLE: u64 = 200_000;
const BATCHED: u64 = 1_000_000;
const BATCH: u32 = 1_000;
/// Number of records in the keyed queue benchmark, and the number of distinct keys among them.
const KEYED: u64 = 50_000;
const KEYS: u64 = 4;
const PUSHED: u64 = 50_000;
/// Number of delayed records that are due in 24 hours, and number that are due within seconds.
const PENDING: u64 = 1_000_000;
const DUE: u64 = 2_000;
const SUBSCRIPTIONS: usize = 1_000;
const WATCHED: Duration = Duration::from_secs(30);
const PATIENCE: Duration = Duration::from_secs(300);

pub(super) fn contests() -> Vec<Contest> {
    let rate = |figure, what, least| Row::new(figure, "/s", what).at_least(least);
    vec![
        Contest::alone(
            "work",
            "queue workers with a no-op handler",
            (1, work),
            vec![
                rate("single", "records per second, acknowledged individually by 50 workers", 20_000.0),
                rate("batched", "records per second, acknowledged in batches of up to 1,000", 100_000.0),
            ],
        ),
        Contest::alone(
            "push",
            "webhook delivery to an endpoint that accepts every request",
            (1, push),
            vec![rate("pushed", "requests per second to a fast endpoint", 3_000.0)],
        ),
        Contest::alone(
            "delay",
            "delivery of delayed records while a million others are due in 24 hours",
            (1, delay),
            vec![
                Row::new("p50", "ms", "lateness of delayed records with 1,000,000 others pending, p50"),
                Row::new("p99", "ms", "… p99").at_most(100.0),
            ],
        ),
        Contest::alone(
            "idle-queues",
            "1,000 idle webhook subscriptions",
            (1, idle),
            vec![
                Row::new("more", "% of a core", "1,000 idle subscriptions: additional CPU of all brokers")
                    .at_most(5.0),
                Row::new("without", "% of a core", "… CPU of all brokers without subscriptions"),
            ],
        ),
    ]
}

/// Benchmark of a keyed queue with few keys, in which each record waits for the previous record with the same
/// key.
pub(super) fn keyed() -> Contest {
    let what = "keyed queue, 4 keys, 20 workers";
    Contest::alone(
        "keyed-queue",
        "workers acknowledge records with few distinct keys, in FIFO order per key",
        (1, work_by_key),
        vec![Row::new("records", "/s", what).at_least(5_000.0)],
    )
}

pub(super) async fn orders() -> Result<(TestCluster, Client)> {
    let cluster = TestCluster::start_with(3, &[("push.allow", "[127.0.0.1/32]")]).await?;
    let client = cluster.client().await?;
    cluster.topic(&client, "orders", PARTITIONS, 3).await?;
    Ok((cluster, client))
}

/// Produces `count` records as fast as the producer accepts them, and waits for all acks.
pub(super) async fn write(client: &Client, count: u64, record: impl Fn(u64) -> ProducerRecord) -> Result<()> {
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

pub(super) fn order(number: u64) -> ProducerRecord {
    ProducerRecord::new("orders", "x".repeat(100)).key(number.to_string())
}

async fn work() -> Result<Figures> {
    let (_cluster, client) = orders().await?;
    client.queues().create_queue(NewQueue::new("single").topic("orders")).await?;
    write(&client, SINGLE, order).await?;
    let began = Instant::now();
    end_all(&client, "single", SINGLE, WORKERS).await?;
    let single = rate(SINGLE, began);

    write(&client, BATCHED - SINGLE, order).await?;
    client.queues().create_queue(NewQueue::new("batches").topic("orders")).await?;
    let (began, left) = (Instant::now(), Arc::new(AtomicU64::new(0)));
    let mut workers = JoinSet::new();
    for _ in 0..8 {
        let (client, left) = (client.clone(), Arc::clone(&left));
        workers.spawn(async move {
            let queue = client.queue("batches").batch(BATCH);
            while left.load(Ordering::Relaxed) < BATCHED {
                let records = queue.receive().await?;
                let ended: Vec<_> = records.into_iter().map(QueueRecord::done).collect();
                left.fetch_add(u64::try_from(ended.len())?, Ordering::Relaxed);
                for done in ended {
                    done.await?;
                }
                if left.load(Ordering::Relaxed) >= BATCHED {
                    break;
                }
            }
            anyhow::Ok(())
        });
    }
    while left.load(Ordering::Relaxed) < BATCHED {
        tokio::time::sleep(Duration::from_millis(10)).await;
    }
    let batched = rate(BATCHED, began);
    workers.shutdown().await;
    Ok(Figures::from([("single", single), ("batched", batched)]))
}

async fn work_by_key() -> Result<Figures> {
    let (_cluster, client) = orders().await?;
    client.queues().create_queue(NewQueue::new("keyed").topic("orders").keyed()).await?;
    write(&client, KEYED, |number| order(number % KEYS)).await?;
    let began = Instant::now();
    end_all(&client, "keyed", KEYED, 20).await?;
    Ok(Figures::from([("records", rate(KEYED, began))]))
}

/// Receives `count` records from a queue and acknowledges each one individually.
pub(super) async fn end_all(client: &Client, queue: &str, count: u64, workers: u32) -> Result<()> {
    let (done, end) = (AtomicU64::new(0), Arc::new(Notify::new()));
    let ended = Arc::clone(&end);
    let handler = move |_: QueueRecord| {
        if done.fetch_add(1, Ordering::Relaxed) + 1 == count {
            ended.notify_one();
        }
        std::future::ready(Ok::<(), String>(()))
    };
    client.queue(queue).parallel(workers).run_until(handler, end.notified()).await?;
    Ok(())
}

async fn push() -> Result<Figures> {
    let (_cluster, client) = orders().await?;
    write(&client, PUSHED, order).await?;
    let began = Instant::now();
    push_all(&client, PUSHED).await?;
    Ok(Figures::from([("pushed", rate(PUSHED, began))]))
}

/// Creates a webhook subscription and waits until the endpoint has received `count` requests.
pub(super) async fn push_all(client: &Client, count: u64) -> Result<()> {
    let endpoint = Endpoint::start().await?;
    let queue = NewQueue::new("push").topic("orders").from_earliest().endpoint(endpoint.url());
    client.queues().create_queue(queue).await?;
    eventually("delivery of all webhook requests", PATIENCE, || async {
        (endpoint.answered() >= count).then_some(())
    })
    .await
}

async fn delay() -> Result<Figures> {
    let (_cluster, client) = orders().await?;
    let tomorrow = SystemTime::now() + Duration::from_hours(24);
    write(&client, PENDING, |number| order(number).deliver_at(tomorrow)).await?;
    client.queues().create_queue(NewQueue::new("due").topic("orders")).await?;
    let first = SystemTime::now() + Duration::from_secs(10);
    // One record is due every 5 ms. Its value is its due time.
    let due = |number: u64| first + Duration::from_millis(5 * number);
    let since =
        |time: SystemTime| time.duration_since(SystemTime::UNIX_EPOCH).unwrap_or_default().as_millis();
    write(&client, DUE, |number| {
        ProducerRecord::new("orders", since(due(number)).to_string()).deliver_at(due(number))
    })
    .await?;
    let queue = client.queue("due").batch(100);
    let mut late = Vec::new();
    while late.len() < usize::try_from(DUE)? {
        for record in queue.receive().await? {
            let text = String::from_utf8(record.value.clone().unwrap_or_default().to_vec())?;
            late.push(since(SystemTime::now()).saturating_sub(text.parse()?));
            drop(record.done());
        }
    }
    late.sort_unstable();
    let at = |percent: usize| late[(late.len() - 1) * percent / 100] as f64;
    Ok(Figures::from([("p50", at(50)), ("p99", at(99))]))
}

async fn idle() -> Result<Figures> {
    let (cluster, client) = orders().await?;
    let endpoint = Endpoint::start().await?;
    let without = processor(&cluster, WATCHED).await?;
    for number in 0..SUBSCRIPTIONS {
        let queue = NewQueue::new(format!("idle-{number}")).topic("orders").endpoint(endpoint.url());
        client.queues().create_queue(queue).await?;
    }
    // Wait for the subscriptions to finish starting.
    tokio::time::sleep(Duration::from_secs(10)).await;
    let with = processor(&cluster, WATCHED).await?;
    Ok(Figures::from([("more", with - without), ("without", without)]))
}

fn rate(count: u64, since: Instant) -> f64 {
    count as f64 / since.elapsed().as_secs_f64()
}
