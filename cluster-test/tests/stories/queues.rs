//! Queues under broker failures: every record is eventually acknowledged, and none is redelivered after its
//! acknowledgment.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use client::{Client, ClientError, NewQueue};
use cluster_test::harness::{TestCluster, Writer, eventually};
use tokio::task::JoinSet;
use tokio::time::Instant;

const PARTITIONS: u32 = 3;
const WORKERS: usize = 4;
/// Generous, so that only a hang exceeds it.
const PATIENCE: Duration = Duration::from_secs(60);
/// How long records are produced before the kill, and again after it.
const RUN: Duration = Duration::from_secs(2);

/// The partition and offset of a record.
type Place = (u32, u64);

/// The deliveries and acknowledgments that the workers observed.
#[derive(Debug, Default)]
struct Notes {
    /// Each delivered record, with the start time of the `receive` call that returned it.
    came: Vec<(Place, Instant)>,
    /// The time at which the acknowledgment of each record was first confirmed.
    ended: BTreeMap<Place, Instant>,
}

/// Receives and acknowledges records until the future is dropped.
async fn work(client: Client, notes: Arc<Mutex<Notes>>) -> Result<(), ClientError> {
    let worker = client.queue("billing").batch(20);
    let note = |write: &dyn Fn(&mut Notes)| write(&mut notes.lock().unwrap_or_else(PoisonError::into_inner));
    loop {
        let asked = Instant::now();
        let records = worker.receive().await?;
        let place = |record: &client::QueueRecord| (record.partition, record.offset);
        note(&|notes| notes.came.extend(records.iter().map(|record| (place(record), asked))));
        // Hold the records briefly, so that some are always in flight.
        tokio::time::sleep(Duration::from_millis(50)).await;
        let said: Vec<_> = records.into_iter().map(|record| (place(&record), record.done())).collect();
        for (place, settled) in said {
            // If the acknowledgment was rejected or lost, the record is redelivered.
            if settled.await.is_ok() {
                note(&|notes| _ = notes.ended.entry(place).or_insert_with(Instant::now));
            }
        }
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_killed_leader_takes_no_record_with_it_and_none_comes_after_its_end() -> Result<()> {
    let mut cluster = TestCluster::start(3).await?;
    let client = cluster.client().await?;
    cluster.topic(&client, "orders", PARTITIONS, 3).await?;
    let queue = NewQueue::new("billing").topic("orders").lease(Duration::from_secs(2));
    client.queues().create_queue(queue).await.context("creating the queue")?;
    let notes = Arc::new(Mutex::new(Notes::default()));
    let mut workers = JoinSet::new();
    for _ in 0..WORKERS {
        workers.spawn(work(cluster.client().await?, notes.clone()));
    }
    let writer = Writer::start(&client, "orders", PARTITIONS)?;
    tokio::time::sleep(RUN).await;
    let victim = cluster.leader(&client, "orders", 0, None).await?;
    cluster.brokers.kill(victim).await?;
    tokio::time::sleep(RUN).await;
    cluster.restart(victim).await?;
    let ledger = writer.finish().await?;

    let acked: Vec<Place> = ledger.places().collect();
    eventually("the workers to acknowledge every record", PATIENCE, || async {
        let notes = notes.lock().unwrap_or_else(PoisonError::into_inner);
        acked.iter().all(|place| notes.ended.contains_key(place)).then_some(())
    })
    .await?;
    if let Some(ended) = workers.try_join_next() {
        ended?.context("a worker failed")?;
    }
    workers.shutdown().await;
    let notes = notes.lock().unwrap_or_else(PoisonError::into_inner);
    for (place, asked) in &notes.came {
        let ended = notes.ended.get(place).filter(|ended| *ended < asked);
        ensure!(
            ended.is_none(),
            "{place:?} was redelivered {:?} after its acknowledgment",
            ended.map(|ended| *asked - *ended)
        );
    }
    Ok(())
}
