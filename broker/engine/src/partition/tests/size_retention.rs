//! Tests that size retention follows its limit closely only after the upgrade is finalized.

use wire::record::{BatchHeader, Compression, RecordBatchBuilder};

use super::*;
use crate::metadata::feature_level::RETENTION_SIZE_ROLLS;
use crate::partition::storage::retention::enforce_retention;

/// Writes 32 records, of which 15 fit into the retention size.
async fn write_records(broker: &TestBroker) {
    wait_until("the partition has a leader", || broker.is_leader()).await;
    for _ in 0..32 {
        let mut builder = RecordBatchBuilder::new(Compression::None);
        builder.push(1_000, None, Some(vec![7; 64 << 10].as_slice()), &[]);
        let bytes = builder.build().unwrap();
        let batch = (BatchHeader::parse(&bytes).unwrap(), bytes);
        produce(&broker.replica().unwrap(), batch, Acks::All).await.unwrap();
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn finalizing_makes_an_open_partition_follow_its_retention_size() {
    let mut spec = cluster_specs(|| Arc::new(FaultyDisk::without_crashes())).remove(0);
    (spec.seeds, spec.feature_level) = (Vec::new(), RETENTION_SIZE_ROLLS - 1);
    let broker = start(&spec).await;
    broker.wait_joined().await;
    broker.create_topic(1, 1, TopicConfig { retention_bytes: Some(1 << 20), ..TopicConfig::default() }).await;
    wait_until("the partition has a leader", || broker.is_leader()).await;
    broker.stop().await;

    spec.feature_level = RETENTION_SIZE_ROLLS;
    let broker = start(&spec).await;
    broker.wait_joined().await;
    write_records(&broker).await;
    let replica = broker.replica().unwrap();
    enforce_retention(&replica).await;
    assert_eq!(replica.log_start(), Offset(0), "the upgrade is not finalized");

    // The broker must register its new level first.
    let (deadline, mut ticks) = (test_deadline(), tokio::time::interval(Duration::from_millis(10)));
    let raise = Command::RaiseLevel { level: RETENTION_SIZE_ROLLS };
    while let Err(error) = broker.metadata.propose(raise.clone(), TEST_TIMEOUT).await {
        assert!(Instant::now() < deadline, "{error:?}");
        ticks.tick().await;
    }
    wait_until("the log is reconfigured", || replica.core().log.lock().log.config().rolls_by_retention_size)
        .await;
    write_records(&broker).await;
    enforce_retention(&replica).await;
    wait_until("two segments remain", || replica.log_start() == Offset(47)).await;
    broker.stop().await;
}
