//! Goal: transactions round-trip through snapshots, without changing the format of the parts that predate
//! them.

use wire::ids::{MemberId, Offset, PartitionIndex, ProducerId, TopicIdPartition};

use super::*;
use crate::group::{CommitterIdentity, GroupError, PartitionOffsetCommit, RejectedOffset};
use crate::metadata::command::CommandReplies;
use crate::metadata::command_error::MetadataCommandError;
use crate::transaction::{
    ProducerIdentity, TransactionCommand, TransactionError, TransactionReply, TxnOutcome,
};

fn topic_partition(partition: u32) -> TopicIdPartition {
    TopicIdPartition { topic: TopicId(Uuid::from_u128(1)), partition: PartitionIndex(partition) }
}

fn add_offsets(producer: ProducerIdentity) -> TransactionCommand {
    let offset = PartitionOffsetCommit {
        topic_partition: topic_partition(2),
        offset: Offset(300),
        leader_epoch: None,
        metadata: "m".to_owned(),
    };
    let member = CommitterIdentity::Classic { member: MemberId(Uuid::from_u128(7)), generation: 8 };
    let (group, offsets) = (GroupId("billing".into()), vec![offset]);
    TransactionCommand::AddOffsets {
        producer,
        last_ended: 0,
        group,
        member: Some(member),
        requires_ownership: true,
        offsets,
        time_ms: 5,
    }
}

/// Returns one command of each variant, in variant order.
fn every_command(producer: ProducerIdentity) -> Vec<TransactionCommand> {
    vec![
        TransactionCommand::InitProducer {
            previous: Some(producer),
            timeout_ms: 60_000,
            time_ms: 3,
            request_checksum: Some(300),
        },
        TransactionCommand::AddPartitions {
            producer,
            last_ended: 0,
            partitions: vec![topic_partition(0), topic_partition(1)],
            time_ms: 4,
        },
        add_offsets(producer),
        TransactionCommand::End {
            producer,
            last_ended: 0,
            outcome: TxnOutcome::Abort,
            bump_epoch: false,
            time_ms: 6,
        },
        TransactionCommand::TimeOut { number: 300, time_ms: 7 },
    ]
}

fn transaction_command(id: &str, command: TransactionCommand) -> Command {
    Command::Transaction { id: id.to_owned(), command }
}

/// Returns a state with three transactional ids: one with an open transaction that has offsets, one whose
/// transaction is ending, and one that is idle.
fn sample_state_with_transactions() -> AppliedMetadataState {
    let mut cluster = MetadataFixture::with_brokers(1);
    cluster.apply_ok(Command::RaiseLevel { level: crate::metadata::feature_level::NEWEST });
    cluster.apply_ok(Command::CreateTopic(new_topic(1, "orders", 3, 1)));
    let mut begin = |id: &str| {
        let begin = TransactionCommand::InitProducer {
            previous: None,
            timeout_ms: 60_000,
            time_ms: 3,
            request_checksum: None,
        };
        match cluster.apply(transaction_command(id, begin)) {
            Ok(CommandReply::Transaction(TransactionReply::Initialized(producer))) => producer,
            other => panic!("{other:?}"),
        }
    };
    let (open, ending, _) = (begin("open"), begin("ending"), begin("resting"));
    let join = |producer| TransactionCommand::AddPartitions {
        producer,
        last_ended: 0,
        partitions: vec![topic_partition(0), topic_partition(1)],
        time_ms: 4,
    };
    cluster.apply_ok(transaction_command("open", join(open)));
    let mut offsets_command = add_offsets(open);
    if let TransactionCommand::AddOffsets { member, requires_ownership: is_owner, .. } = &mut offsets_command
    {
        (*member, *is_owner) = (None, false);
    }
    cluster.apply_ok(transaction_command("open", offsets_command));
    cluster.apply_ok(transaction_command("ending", join(ending)));
    let end = TransactionCommand::End {
        producer: ending,
        last_ended: 0,
        outcome: TxnOutcome::Commit,
        bump_epoch: false,
        time_ms: 6,
    };
    cluster.apply_ok(transaction_command("ending", end));
    let image = cluster.state.image();
    let number =
        image.transactions.ending().next().and_then(|(_, transaction)| transaction.state.number()).unwrap();
    cluster.apply_ok(Command::RecordMarkers(vec![(number, topic_partition(1))]));
    let last = Some(LogPosition { term: 1, index: cluster.state.image().version });
    AppliedMetadataState { state: cluster.state, last, ..AppliedMetadataState::default() }
}

#[test]
fn snapshot_with_transactions_round_trips_and_behaves_like_the_original() {
    let mut original = sample_state_with_transactions();
    let bytes = original.encode_snapshot().unwrap();
    let (_, transactions) = raft_store::envelope_codec::split_first(&bytes).unwrap();
    // Readers accept any order. Released builds write the IDs in that of a hash.
    let mut entries: Vec<(String, crate::transaction::TransactionMetadata)> =
        codec::decode(codec::TRANSACTIONS, transactions).unwrap();
    entries.sort_by_key(|(id, _)| crc32c::crc32c(id.as_bytes()) % 256);
    let released = codec::encode(codec::TRANSACTIONS, &entries).unwrap();
    assert_eq!((released.len(), crc32c::crc32c(&released)), GOLDEN_SNAPSHOT);
    let mut restored = AppliedMetadataState::decode_snapshot(&bytes).unwrap();
    assert_same_state(&restored, &original);
    let image = original.state.image();
    let (open, producer) =
        (image.transactions.get("open").unwrap(), image.transactions.get("open").unwrap().producer);
    let number = open.state.number().unwrap();
    let history = [
        transaction_command(
            "open",
            TransactionCommand::End {
                producer,
                last_ended: 0,
                outcome: TxnOutcome::Commit,
                bump_epoch: false,
                time_ms: 8,
            },
        ),
        Command::RecordMarkers(vec![(number, topic_partition(0)), (number, topic_partition(1))]),
        transaction_command(
            "resting",
            TransactionCommand::InitProducer {
                previous: None,
                timeout_ms: 1,
                time_ms: 9,
                request_checksum: None,
            },
        ),
    ];
    for (index, command) in (1_000..).zip(&history) {
        let reply = original.state.apply(index, command);
        assert!(reply.is_ok(), "{reply:?}");
        assert_eq!(reply, restored.state.apply(index, command));
    }
    assert_eq!(original.encode_snapshot().unwrap(), restored.encode_snapshot().unwrap());
}

/// The order of the variants is part of the format, so a variant's index must never change.
#[test]
fn transaction_command_encoding_is_stable() {
    let producer = ProducerIdentity { id: ProducerId(258), epoch: 3 };
    let all: Vec<Command> =
        every_command(producer).into_iter().map(|command| transaction_command("t", command)).collect();
    for (variant_index, wrapped) in all.iter().enumerate() {
        let bytes = encode_commands(std::slice::from_ref(wrapped)).unwrap();
        // Layout: 12-byte envelope header, command count (1), `Command` variant, length of the transactional
        // id, its one character, and the `TransactionCommand` variant.
        assert_eq!(
            (bytes[13], usize::from(bytes[16])),
            (TRANSACTION_VARIANT_INDEX, variant_index),
            "{wrapped:?}"
        );
        assert_eq!(decode_commands(&bytes).unwrap(), std::slice::from_ref(wrapped));
    }
    let bytes = encode_commands(&all).unwrap();
    assert_eq!((bytes.len(), crc32c::crc32c(&bytes)), GOLDEN_TRANSACTION_COMMANDS);
    let bytes = encode_commands(&[Command::RecordMarkers(vec![(300, topic_partition(1))])]).unwrap();
    assert_eq!(hex(&bytes[12..]), GOLDEN_MARKERS_COMMAND);
}

#[test]
fn level_12_command_encoding_is_stable() {
    let begin = TransactionCommand::InitProducerWithOwner {
        owner: None,
        previous: None,
        timeout_ms: 9,
        time_ms: 3,
        request_checksum: None,
    };
    let expire = TransactionCommand::Expire { number: 8, time_ms: 7 };
    for (command, golden) in [(expire, "05080e"), (begin, "060000090600")] {
        assert_eq!(hex(&encode_commands(&[transaction_command("t", command)]).unwrap()[16..]), golden);
    }
}

#[test]
fn transaction_reply_and_error_encoding_is_stable() {
    let rejected = |error| Err(MetadataCommandError::Transaction(error));
    let producer = ProducerIdentity { id: ProducerId(258), epoch: 3 };
    let rejections = vec![RejectedOffset {
        index: 1,
        error: GroupError::NotOwner { topic_partition: topic_partition(1) },
    }];
    let results = vec![
        Ok(CommandReply::Transaction(TransactionReply::Initialized(producer))),
        Ok(CommandReply::Transaction(TransactionReply::RetryLater)),
        Ok(CommandReply::Transaction(TransactionReply::Open { number: 300 })),
        Ok(CommandReply::Transaction(TransactionReply::OffsetsAdded { rejected: rejections })),
        Ok(CommandReply::Transaction(TransactionReply::Ended)),
        rejected(TransactionError::Unknown),
        rejected(TransactionError::Fenced),
        rejected(TransactionError::NotOpen),
        rejected(TransactionError::TooManyPartitions { limit: 300 }),
        rejected(TransactionError::TooManyOffsets { limit: 301 }),
        rejected(TransactionError::IdempotencyKeyReused),
    ];
    let replies = CommandReplies { index: 1, results };
    let bytes = codec::encode(codec::RESPONSE, &replies).unwrap();
    assert_eq!(codec::decode::<CommandReplies>(codec::RESPONSE, &bytes).unwrap(), replies);
    assert_eq!((bytes.len(), crc32c::crc32c(&bytes)), GOLDEN_REPLIES);
}

const TRANSACTION_VARIANT_INDEX: u8 = 38;
const GOLDEN_SNAPSHOT: (usize, u32) = (165, 3_382_705_701);
const GOLDEN_TRANSACTION_COMMANDS: (usize, u32) = (161, 1_361_747_345);
const GOLDEN_REPLIES: (usize, u32) = (81, 4_197_322_102);
const GOLDEN_MARKERS_COMMAND: &str = "012701fb2c01100000000000000000000000000000000101";
