//! Queues under broker failures: every record is eventually acknowledged, and none is redelivered after its
//! acknowledgment.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use client::{Client, ClientError, NewQueue};
use cluster_test::harness::{BackgroundWriter, TestCluster, eventually};
use tokio::task::JoinSet;
use tokio::time::Instant;

const PARTITIONS: u32 = 3;
const WORKERS: usize = 4;
/// Generous, so that only a hang exceeds it.
const TIMEOUT: Duration = Duration::from_secs(60);
/// How long records are produced before the kill, and again after it.
const LOAD_DURATION: Duration = Duration::from_secs(2);

/// The partition and offset of a record.
type RecordId = (u32, u64);

/// The deliveries and acknowledgments that the workers observed.
#[derive(Debug, Default)]
struct DeliveryLog {
    /// Each delivered record, with the start time of the `receive` call that returned it.
    deliveries: Vec<(RecordId, Instant)>,
    /// The time at which the acknowledgment of each record was first confirmed.
    acked_at: BTreeMap<RecordId, Instant>,
}

/// Receives and acknowledges records until the future is dropped.
async fn run_worker(client: Client, log: Arc<Mutex<DeliveryLog>>) -> Result<(), ClientError> {
    let worker = client.queue("billing").batch(20);
    let update_log =
        |update: &dyn Fn(&mut DeliveryLog)| update(&mut log.lock().unwrap_or_else(PoisonError::into_inner));
    loop {
        let requested_at = Instant::now();
        let records = worker.receive().await?;
        let id_of = |record: &client::QueueRecord| (record.partition, record.offset);
        update_log(&|log| log.deliveries.extend(records.iter().map(|record| (id_of(record), requested_at))));
        // Hold the records briefly, so that some are always in flight.
        tokio::time::sleep(Duration::from_millis(50)).await;
        let acks: Vec<_> = records.into_iter().map(|record| (id_of(&record), record.done())).collect();
        for (id, settled) in acks {
            // If the acknowledgment was rejected or lost, the record is redelivered.
            if settled.await.is_ok() {
                update_log(&|log| _ = log.acked_at.entry(id).or_insert_with(Instant::now));
            }
        }
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn leader_failover_loses_no_queue_record_and_redelivers_no_acked_one() -> Result<()> {
    let mut cluster = TestCluster::start(3).await?;
    let client = cluster.client().await?;
    cluster.create_topic(&client, "orders", PARTITIONS, 3).await?;
    let queue = NewQueue::new("billing").topic("orders").lease(Duration::from_secs(2));
    client.queues().create_queue(queue).await.context("creating the queue")?;
    let log = Arc::new(Mutex::new(DeliveryLog::default()));
    let mut workers = JoinSet::new();
    for _ in 0..WORKERS {
        workers.spawn(run_worker(cluster.client().await?, log.clone()));
    }
    let writer = BackgroundWriter::start(&client, "orders", PARTITIONS)?;
    tokio::time::sleep(LOAD_DURATION).await;
    let victim = cluster.wait_for_leader(&client, "orders", 0, None).await?;
    cluster.brokers.kill(victim).await?;
    tokio::time::sleep(LOAD_DURATION).await;
    cluster.restart(victim).await?;
    let writes = writer.finish().await?;

    let produced: Vec<RecordId> = writes.acked_offsets().collect();
    eventually("the workers to acknowledge every record", TIMEOUT, || async {
        let log = log.lock().unwrap_or_else(PoisonError::into_inner);
        produced.iter().all(|id| log.acked_at.contains_key(id)).then_some(())
    })
    .await?;
    if let Some(worker_result) = workers.try_join_next() {
        worker_result?.context("a worker failed")?;
    }
    workers.shutdown().await;
    let log = log.lock().unwrap_or_else(PoisonError::into_inner);
    for (id, requested_at) in &log.deliveries {
        let acked_at = log.acked_at.get(id).filter(|acked_at| *acked_at < requested_at);
        ensure!(
            acked_at.is_none(),
            "{id:?} was redelivered {:?} after its acknowledgment",
            acked_at.map(|acked_at| *requested_at - *acked_at)
        );
    }
    Ok(())
}
