//! Tests for partitions whose initial offset is above 0.

use super::*;

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn initial_offset_can_be_set_only_on_empty_partition() {
    let disk = FaultyDisk::without_crashes();
    let broker = start_with_topic(&disk).await;
    let replica = broker.replica().unwrap();
    replica.set_initial_offset(Offset(5_000), test_deadline()).await.unwrap();
    replica
        .set_initial_offset(Offset(5_000), test_deadline())
        .await
        .expect("repeating the request should succeed");
    assert_eq!(
        replica.set_initial_offset(Offset(6_000), test_deadline()).await.unwrap_err().code,
        ErrorCode::Conflict
    );
    assert_eq!((replica.log_start(), replica.last_stable_offset()), (Offset(5_000), Offset(5_000)));
    drop(replica);
    broker.kill().await;

    // Restart twice: first replaying the WAL, then flushing a state file that has no records.
    for flushes in [false, true] {
        let broker = start_single_broker(&disk).await;
        wait_until("the partition has a leader again", || broker.is_leader()).await;
        let replica = broker.replica().unwrap();
        wait_until("all entries are replayed", || replica.last_stable_offset() == Offset(5_000)).await;
        assert_eq!(replica.log_start(), Offset(5_000));
        drop(replica);
        if flushes {
            broker.partitions.flush_now(false).await.unwrap();
        }
        broker.kill().await;
    }
    let broker = start_single_broker(&disk).await;
    wait_until("the partition has a leader again", || broker.is_leader()).await;
    let replica = broker.replica().unwrap();
    let first = produce(&replica, batch(0, 3, None), Acks::All).await.unwrap();
    assert_eq!(first.base_offset, Some(Offset(5_000)));
    assert_eq!(values(&read_all(&replica).await), expected_values(0..3));
    assert_eq!(
        replica.set_initial_offset(Offset(5_000), test_deadline()).await.unwrap_err().code,
        ErrorCode::Conflict
    );
    assert_eq!(replica.last_stable_offset(), Offset(5_003));
    broker.stop().await;
}
