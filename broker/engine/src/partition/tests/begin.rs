//! Tests for partitions whose initial offset is above 0.

use super::*;

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_empty_partition_begins_where_it_is_told_and_one_with_records_does_not() {
    let disk = FaultyDisk::quiet();
    let broker = single_with_topic(&disk).await;
    let replica = broker.replica().unwrap();
    replica.begin(Offset(5_000), soon()).await.unwrap();
    replica.begin(Offset(5_000), soon()).await.expect("repeating the request should succeed");
    assert_eq!(replica.begin(Offset(6_000), soon()).await.unwrap_err().code, ErrorCode::Conflict);
    assert_eq!((replica.log_start(), replica.high_watermark()), (Offset(5_000), Offset(5_000)));
    drop(replica);
    broker.kill().await;

    // Restart twice: first replaying the WAL, then flushing a state file that has no records.
    for flushes in [false, true] {
        let broker = single(&disk).await;
        until("the partition has a leader again", || broker.leads()).await;
        let replica = broker.replica().unwrap();
        until("all entries are replayed", || replica.high_watermark() == Offset(5_000)).await;
        assert_eq!(replica.log_start(), Offset(5_000));
        drop(replica);
        if flushes {
            broker.partitions.flush_now(false).await.unwrap();
        }
        broker.kill().await;
    }
    let broker = single(&disk).await;
    until("the partition has a leader again", || broker.leads()).await;
    let replica = broker.replica().unwrap();
    let first = produce(&replica, batch(0, 3, None), Acks::All).await.unwrap();
    assert_eq!(first.base_offset, Some(Offset(5_000)));
    assert_eq!(values(&read_all(&replica).await), expected(0..3));
    assert_eq!(replica.begin(Offset(5_000), soon()).await.unwrap_err().code, ErrorCode::Conflict);
    assert_eq!(replica.high_watermark(), Offset(5_003));
    broker.stop().await;
}
