//! Tests for a leader that loses its majority while it is receiving writes.

use wire::api_error::ApiError;

use super::resource_exhaustion::large_batch;
use super::*;

/// Returns true for a definite rejection. `NoLeader` is included because an isolated leader may step down.
fn is_rejection(error: &ApiError) -> bool {
    matches!(error.code, ErrorCode::NotEnoughReplicas | ErrorCode::NoLeader) && error.definite()
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn lost_majority_rejects_all_acks_levels_and_frees_queue() {
    let mut brokers = start_all(&cluster_specs(|| Arc::new(FaultyDisk::without_crashes()))).await;
    brokers[0].create_topic(1, 3, TopicConfig::default()).await;
    wait_for_leader(&brokers).await;
    let index = brokers.iter().position(TestBroker::is_leader).unwrap();
    let leader_broker = brokers.remove(index);
    let replica = leader_broker.replica().unwrap();
    for follower in brokers {
        follower.kill().await;
    }
    // Until the leader detects the loss, it accepts entries that cannot be committed.
    let early_request = PartitionProduceRequest {
        checksums: None,
        key_write: None,
        batches: vec![large_batch(1)],
        acks: Acks::All,
        deadline: Instant::now() + Duration::from_millis(100),
    };
    assert!(replica.produce(early_request).await.is_err());
    let mut written = 1;
    for acks in [Acks::None, Acks::Leader].into_iter().cycle() {
        match produce(&replica, large_batch(2), acks).await {
            Ok(_) => written += 1,
            Err(error) if is_rejection(&error) => break,
            // Requests that were in flight when the leader detected the loss may have been written.
            Err(error) => {
                assert!([ErrorCode::Overloaded, ErrorCode::OutcomeUnknown].contains(&error.code), "{error}")
            }
        }
    }
    for acks in [Acks::None, Acks::Leader, Acks::All] {
        let error = produce(&replica, large_batch(3), acks).await.unwrap_err();
        assert!(is_rejection(&error), "{error}");
    }
    wait_until("all queue reservations are released", || replica.held_bytes() == 0).await;
    assert!(written > 0 && leader_broker.fatal.reason().is_none());
    leader_broker.kill().await;
}
