//! Goal: a command that another broker could not receive or decode never enters the log.

use raft_store::envelope_codec::PAYLOAD_MAX;

use super::*;
use crate::metadata::command::{decode_commands, encode_commands};

fn command_with_text(bytes: usize) -> Command {
    Command::FormCluster { cluster_id: uuid::Uuid::nil(), name: "x".repeat(bytes) }
}

#[test]
fn entry_leaves_space_for_the_headers_of_its_frame() {
    let largest = [command_with_text(PAYLOAD_MAX - 2_000)];
    assert!(decode_commands(&encode_commands(&largest).unwrap()).unwrap() == largest);
    assert!(encode_commands(&[command_with_text(PAYLOAD_MAX - 50)]).is_err());
}

#[tokio::test]
async fn oversized_command_is_rejected_without_failing_its_batch() {
    let (_dir, data_dirs) = data_dirs(1);
    let broker = start_broker(&data_dirs[0], TestBrokerOptions::new(1, &[], 1)).await;
    broker.wait_joined().await;
    // This command is stored in 2 MiB, but older builds count eight bytes for each token.
    let (incarnation, tokens) = (uuid::Uuid::nil(), vec![1; PAYLOAD_MAX / 8]);
    let dense = Command::RegisterStart { broker: BrokerId(9), incarnation, first: 1, tokens };
    let small = Command::AllocateProducerIds { count: 1 };
    let batch = [small.clone(), command_with_text(PAYLOAD_MAX), dense, small];
    let replies =
        futures::future::join_all(batch.map(|command| broker.metadata.propose(command, TEST_TIMEOUT))).await;
    let codes: Vec<_> = replies.into_iter().map(|reply| reply.err().map(|error| error.code)).collect();
    assert_eq!(codes, [None, Some(ErrorCode::RequestTooLarge), Some(ErrorCode::RequestTooLarge), None]);
}
