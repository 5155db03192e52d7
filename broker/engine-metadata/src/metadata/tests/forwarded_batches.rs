//! Goal: batches that reach the metadata leader together share a Raft entry, and each gets its own replies.

use super::*;
use crate::metadata::replication::forwarded_batches;
use crate::metadata::replication::pending_leader_requests::ProposeOutcome;

#[tokio::test]
async fn concurrent_batches_share_an_entry_and_get_their_own_replies() {
    let (_dir, data_dirs) = data_dirs(1);
    let broker = start_broker(&data_dirs[0], TestBrokerOptions::new(1, &[], 1)).await;
    broker.wait_joined().await;
    let core = broker.metadata.core();
    let propose = |count| {
        let commands = vec![Command::AllocateProducerIds { count }; 2];
        forwarded_batches::propose(core, commands, 10, TEST_TIMEOUT)
    };
    let mut entries = std::collections::BTreeSet::new();
    for (expected, outcome) in (1..).zip(futures::future::join_all((1..=30).map(propose)).await) {
        let ProposeOutcome::Applied(replies) = outcome else { panic!("{outcome:?}") };
        entries.insert(replies.index);
        assert_eq!(replies.results.len(), 2);
        for result in replies.results {
            assert!(matches!(result, Ok(CommandReply::ProducerIds { count, .. }) if count == expected));
        }
    }
    assert!(entries.len() <= 2, "30 batches took {} entries", entries.len());
}
