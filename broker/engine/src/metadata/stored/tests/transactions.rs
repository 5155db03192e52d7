//! Goal: transactions round-trip through snapshots, without changing the format of the parts that predate
//! them.

use wire::ids::{MemberId, Offset, PartitionIndex, ProducerId, TopicIdPartition};

use super::*;
use crate::group::{CommitOffset, Committer, GroupError, Refused};
use crate::metadata::command::Replies;
use crate::metadata::error::MetaError;
use crate::transaction::{Identity, Outcome as End, TransactionCommand, TransactionError, TransactionReply};

fn at(partition: u32) -> TopicIdPartition {
    TopicIdPartition { topic: TopicId(Uuid::from_u128(1)), partition: PartitionIndex(partition) }
}

fn hold(by: Identity) -> TransactionCommand {
    let offset =
        CommitOffset { at: at(2), offset: Offset(300), leader_epoch: None, metadata: "m".to_owned() };
    let member = Committer::Classic { member: MemberId(Uuid::from_u128(7)), generation: 8 };
    let (group, offsets) = (GroupId("billing".into()), vec![offset]);
    TransactionCommand::Hold {
        by,
        after: 0,
        group,
        member: Some(member),
        is_owner: true,
        offsets,
        time_ms: 5,
    }
}

/// Returns one command of each variant, in variant order.
fn every_command(by: Identity) -> Vec<TransactionCommand> {
    vec![
        TransactionCommand::Begin { known: Some(by), timeout_ms: 60_000, time_ms: 3, request: Some(300) },
        TransactionCommand::Join { by, after: 0, partitions: vec![at(0), at(1)], time_ms: 4 },
        hold(by),
        TransactionCommand::End { by, after: 0, outcome: End::Abort, renews: false, time_ms: 6 },
        TransactionCommand::TimeOut { number: 300, time_ms: 7 },
    ]
}

fn of(id: &str, command: TransactionCommand) -> Command {
    Command::Transaction { id: id.to_owned(), command }
}

/// Returns a state with three transactional ids: one with an open transaction that has offsets, one whose
/// transaction is ending, and one that is idle.
fn lived() -> Applied {
    let mut cluster = Cluster::of(1);
    cluster.fine(Command::RaiseLevel { level: crate::metadata::level::NEWEST });
    cluster.fine(Command::CreateTopic(create(1, "orders", 3, 1)));
    let mut begin = |id: &str| {
        let begin = TransactionCommand::Begin { known: None, timeout_ms: 60_000, time_ms: 3, request: None };
        match cluster.apply(of(id, begin)) {
            Ok(CommandReply::Transaction(TransactionReply::Begun(by))) => by,
            other => panic!("{other:?}"),
        }
    };
    let (open, ending, _) = (begin("open"), begin("ending"), begin("resting"));
    let join = |by| TransactionCommand::Join { by, after: 0, partitions: vec![at(0), at(1)], time_ms: 4 };
    cluster.fine(of("open", join(open)));
    let mut held = hold(open);
    if let TransactionCommand::Hold { member, is_owner, .. } = &mut held {
        (*member, *is_owner) = (None, false);
    }
    cluster.fine(of("open", held));
    cluster.fine(of("ending", join(ending)));
    let end =
        TransactionCommand::End { by: ending, after: 0, outcome: End::Commit, renews: false, time_ms: 6 };
    cluster.fine(of("ending", end));
    let image = cluster.state.image();
    let number = image.transactions.ending().next().and_then(|(_, one)| one.state.number()).unwrap();
    cluster.fine(Command::MarkTransactions(vec![(number, at(1))]));
    let last = Some(LogPosition { term: 1, index: cluster.state.image().version });
    Applied { state: cluster.state, last, ..Applied::default() }
}

#[test]
fn a_snapshot_with_transactions_reads_back_and_goes_on_like_the_state_itself() {
    let mut straight = lived();
    let bytes = straight.encode_snapshot().unwrap();
    let (_, transactions) = raft_store::codec::split_first(&bytes).unwrap();
    assert_eq!((transactions.len(), crc32c::crc32c(transactions)), GOLDEN_SNAPSHOT);
    let mut restored = Applied::decode_snapshot(&bytes).unwrap();
    same(&restored, &straight);
    let image = straight.state.image();
    let (open, by) =
        (image.transactions.get("open").unwrap(), image.transactions.get("open").unwrap().producer);
    let number = open.state.number().unwrap();
    let history = [
        of("open", TransactionCommand::End { by, after: 0, outcome: End::Commit, renews: false, time_ms: 8 }),
        Command::MarkTransactions(vec![(number, at(0)), (number, at(1))]),
        of("resting", TransactionCommand::Begin { known: None, timeout_ms: 1, time_ms: 9, request: None }),
    ];
    for (index, command) in (1_000..).zip(&history) {
        let reply = straight.state.apply(index, command);
        assert!(reply.is_ok(), "{reply:?}");
        assert_eq!(reply, restored.state.apply(index, command));
    }
    assert_eq!(straight.encode_snapshot().unwrap(), restored.encode_snapshot().unwrap());
}

/// The order of the variants is part of the format, so a variant's index must never change.
#[test]
fn every_command_of_transactions_keeps_its_number_and_its_bytes() {
    let by = Identity { id: ProducerId(258), epoch: 3 };
    let all: Vec<Command> = every_command(by).into_iter().map(|command| of("t", command)).collect();
    for (number, whole) in all.iter().enumerate() {
        let bytes = encode_commands(std::slice::from_ref(whole)).unwrap();
        // Layout: 12-byte envelope header, command count (1), `Command` variant, length of the transactional
        // id, its one character, and the `TransactionCommand` variant.
        assert_eq!((bytes[13], usize::from(bytes[16])), (TRANSACTION, number), "{whole:?}");
        assert_eq!(decode_commands(&bytes).unwrap(), std::slice::from_ref(whole));
    }
    let bytes = encode_commands(&all).unwrap();
    assert_eq!((bytes.len(), crc32c::crc32c(&bytes)), GOLDEN_COMMANDS_OF_TRANSACTIONS);
    let bytes = encode_commands(&[Command::MarkTransactions(vec![(300, at(1))])]).unwrap();
    assert_eq!(hex(&bytes[12..]), GOLDEN_MARK);
}

#[test]
fn level_12_commands_keep_their_bytes() {
    let begin =
        TransactionCommand::BeginAs { owner: None, known: None, timeout_ms: 9, time_ms: 3, request: None };
    let expire = TransactionCommand::Expire { number: 8, time_ms: 7 };
    for (command, golden) in [(expire, "05080e"), (begin, "060000090600")] {
        assert_eq!(hex(&encode_commands(&[of("t", command)]).unwrap()[16..]), golden);
    }
}

#[test]
fn replies_and_refusals_of_transactions_keep_their_bytes() {
    let refused = |error| Err(MetaError::Transaction(error));
    let by = Identity { id: ProducerId(258), epoch: 3 };
    let held = vec![Refused { at: 1, error: GroupError::NotOwner { at: at(1) } }];
    let results = vec![
        Ok(CommandReply::Transaction(TransactionReply::Begun(by))),
        Ok(CommandReply::Transaction(TransactionReply::Wait)),
        Ok(CommandReply::Transaction(TransactionReply::Open { number: 300 })),
        Ok(CommandReply::Transaction(TransactionReply::Held { refused: held })),
        Ok(CommandReply::Transaction(TransactionReply::Ended)),
        refused(TransactionError::Unknown),
        refused(TransactionError::Fenced),
        refused(TransactionError::NotOpen),
        refused(TransactionError::TooManyPartitions { most: 300 }),
        refused(TransactionError::TooManyOffsets { most: 301 }),
        refused(TransactionError::OtherRequest),
    ];
    let replies = Replies { index: 1, results };
    let bytes = codec::encode(codec::ANSWER, &replies).unwrap();
    assert_eq!(codec::decode::<Replies>(codec::ANSWER, &bytes).unwrap(), replies);
    assert_eq!((bytes.len(), crc32c::crc32c(&bytes)), GOLDEN_REPLIES);
}

const TRANSACTION: u8 = 38;
const GOLDEN_SNAPSHOT: (usize, u32) = (165, 3_382_705_701);
const GOLDEN_COMMANDS_OF_TRANSACTIONS: (usize, u32) = (161, 1_361_747_345);
const GOLDEN_REPLIES: (usize, u32) = (81, 4_197_322_102);
const GOLDEN_MARK: &str = "012701fb2c01100000000000000000000000000000000101";
