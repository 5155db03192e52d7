//! Tests that segment data reaches the disk in small parts, independently of flushes.

use std::sync::atomic::AtomicU64;

use super::resource_exhaustion::large_batch;
use super::*;

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn one_request_of_data_is_written_back_while_its_flush_waits() {
    let disk = FaultyDisk::without_crashes();
    let broker = start_with_topic(&disk).await;
    let replica = broker.replica().unwrap();
    produce(&replica, batch(0, 1, None), Acks::All).await.unwrap();
    let no_flush = replica.core().log.files.clone().lock_owned().await;
    // The disk reports a write-back as an open, and the segment is open already.
    let write_backs = Arc::new(AtomicU64::new(0));
    let counter = write_backs.clone();
    disk.set_hook(move |op| {
        if op.kind == OpKind::Open && op.path.extension().is_some_and(|extension| extension == "log") {
            counter.fetch_add(1, Ordering::Relaxed);
        }
        FaultAction::Proceed
    });
    for round in 1..=3 {
        produce(&replica, large_batch(round), Acks::All).await.unwrap();
        wait_until("the batch is written back", || write_backs.load(Ordering::Relaxed) >= round.into()).await;
    }
    drop(no_flush);
    broker.stop().await;
}
