//! Tests for a leader that loses its majority while it is receiving writes.

use wire::api_error::ApiError;

use super::shortage::large;
use super::*;

/// Returns true for a definite rejection. `NoLeader` is included because an isolated leader may step down.
fn is_refusal(error: &ApiError) -> bool {
    matches!(error.code, ErrorCode::NotEnoughReplicas | ErrorCode::NoLeader) && error.definite()
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn without_a_majority_every_level_of_acks_is_refused_and_no_request_keeps_its_room() {
    let mut brokers = start_all(&plans(|| Arc::new(FaultyDisk::quiet())).await).await;
    brokers[0].create(1, 3, TopicConfig::default()).await;
    leader(&brokers).await;
    let at = brokers.iter().position(Broker::leads).unwrap();
    let leads = brokers.remove(at);
    let replica = leads.replica().unwrap();
    for follower in brokers {
        follower.kill().await;
    }
    // Until the leader detects the loss, it accepts entries that cannot be committed.
    let hasty = ProduceBatches {
        batches: vec![large(1)],
        acks: Acks::All,
        deadline: Instant::now() + Duration::from_millis(100),
    };
    assert!(replica.produce(hasty).await.is_err());
    let mut written = 1;
    for acks in [Acks::None, Acks::Leader].into_iter().cycle() {
        match produce(&replica, large(2), acks).await {
            Ok(_) => written += 1,
            Err(error) if is_refusal(&error) => break,
            // Requests that were in flight when the leader detected the loss may have been written.
            Err(error) => {
                assert!([ErrorCode::Overloaded, ErrorCode::OutcomeUnknown].contains(&error.code), "{error}")
            }
        }
    }
    for acks in [Acks::None, Acks::Leader, Acks::All] {
        let refused = produce(&replica, large(3), acks).await.unwrap_err();
        assert!(is_refusal(&refused), "{refused}");
    }
    until("all queue reservations are released", || replica.held_bytes() == 0).await;
    assert!(written > 0 && leads.fatal.reason().is_none());
    leads.kill().await;
}
