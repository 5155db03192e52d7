//! The two reads from which a backup assembles a transactionally consistent snapshot.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use bytes::{Bytes, BytesMut};
use engine::group::{Committed, GroupEntry};
use engine::metadata::image::MetadataImage;
use engine::metadata::level;
use engine::partition::{Fetched, Isolation};
use engine::security::Meter;
use futures::future::BoxFuture;
use tokio::time::timeout_at;
use wire::api_error::ApiError;
use wire::error_code::ErrorCode;
use wire::ids::{Offset, PartitionIndex, TopicId, TopicPartition};
use wire::record::{BatchHeader, filler};

use crate::groups::ConsumerGroups;
use crate::records::restoring::not_while_restoring;
use crate::{Operation, RequestContext};

/// Maximum bytes per read. Leaves enough headroom for one more batch below the message size limit.
const READ_BYTES_MAX: u32 = 8 << 20;

/// The transactions that were decided, and the group offsets, at one point of the metadata log.
#[derive(Debug, Clone)]
pub struct TransactionSnapshot {
    /// Transactions with this number or a higher one had not begun.
    pub next_number: u64,
    /// Numbers of the transactions that were open.
    pub open: Vec<u64>,
    /// The groups with offsets in the requested topics.
    pub groups: Vec<GroupSnapshot>,
}

/// A consumer group in a [`TransactionSnapshot`].
#[derive(Debug, Clone)]
pub struct GroupSnapshot {
    /// The group's id.
    pub group_id: String,
    /// True if the group is paused.
    pub paused: bool,
    /// Its committed offsets.
    pub offsets: Vec<(TopicPartition, Committed)>,
}

/// Arguments of [`ConsumerGroups::read_partition`].
#[derive(Debug, Clone, Default)]
pub struct ReadPartitionRequest {
    /// The topic.
    pub topic: String,
    /// The partition.
    pub partition: PartitionIndex,
    /// The first offset to read.
    pub offset: Offset,
    /// The first batch is returned even if it is larger. With 0, only the state of the partition is returned.
    pub max_bytes: u32,
}

/// Batches of a partition, with the state of its log.
#[derive(Debug, Clone)]
pub struct PartitionChunk {
    /// The id of the topic that has the requested name now.
    pub topic_id: TopicId,
    /// Contiguous batches as stored. Below the last stable offset, empty batches replace the aborted ones.
    pub batches: Bytes,
    /// The offset after the last record, including open transactions.
    pub end_offset: Offset,
    /// True if a transaction has ever used the partition.
    pub transactional: bool,
    /// Compaction may have removed superseded records below this offset.
    pub compacted_offset: Offset,
    /// Compaction may have removed tombstones below this offset.
    pub tombstones_offset: Offset,
    /// True while this replica has not finished compacting up to these offsets.
    pub compacting: bool,
}

impl ConsumerGroups {
    /// Returns which transactions are decided and the group offsets in `topics`, both from one metadata image. Waits until the decided
    /// transactions have their markers in `topics`.
    ///
    /// # Errors
    /// `NotSupported` below [`level::COMMIT_STAMPS`]; `UnknownTopic`; `NotReady` if a marker is not written in time.
    pub fn snapshot_transactions(
        &self,
        context: &RequestContext,
        topics: Vec<String>,
    ) -> BoxFuture<'_, Result<TransactionSnapshot, ApiError>> {
        let names: Vec<&str> = topics.iter().map(String::as_str).collect();
        let admitted = self.admit(context, Operation::SnapshotTransactions, &names);
        let (deadline, context) = (context.deadline, context.clone());
        self.serve(admitted, async move {
            self.knows_level(
                level::COMMIT_STAMPS,
                "the cluster does not support transactionally consistent snapshots yet",
                deadline,
            )
            .await?;
            self.parts().metadata.refresh(deadline).await?;
            let image = self.parts().metadata.image();
            let mut by_id = BTreeMap::new();
            for name in topics {
                let id = self.topic(&image, &name)?.id;
                by_id.insert(id, name);
            }
            let ending = unmarked(&image, &by_id);
            let mut images = self.parts().metadata.watch();
            let is_marked = |later: &Arc<MetadataImage>| unmarked(later, &by_id).is_disjoint(&ending);
            if !matches!(timeout_at(deadline, images.wait_for(is_marked)).await, Ok(Ok(_))) {
                let error = ApiError::new(ErrorCode::NotReady, "a transaction is still ending");
                return Err(error.reason("some of its partitions have no leader"));
            }
            let groups = image.consumer_groups.all().iter();
            let groups = groups.filter(|(id, _)| self.is_allowed(&context, Operation::FetchOffsets, &id.0));
            let groups = groups.map(|(id, entry)| group_snapshot(&id.0, entry, &by_id));
            Ok(TransactionSnapshot {
                next_number: image.next_producer.0,
                open: image.transactions.open().filter_map(|(_, one)| one.state.number()).collect(),
                groups: groups.filter(|group| !group.offsets.is_empty()).collect(),
            })
        })
    }

    /// Reads a partition up to the end of its log. Only its leader responds, after a quorum has confirmed it.
    ///
    /// # Errors
    /// `UnknownTopic`, `UnknownPartition`, `NotLeader`, `OffsetOutOfRange`, `NotReady`.
    pub fn read_partition(
        &self,
        context: &RequestContext,
        request: ReadPartitionRequest,
    ) -> BoxFuture<'_, Result<PartitionChunk, ApiError>> {
        let admitted = self.admit(context, Operation::ReadPartition, &[&request.topic]).and_then(|pass| {
            self.draw(context, Meter::Fetched, Some(&request.topic), 0)?;
            Ok(pass)
        });
        let context = context.clone();
        self.serve(admitted, async move {
            let image = self.parts().metadata.image();
            let topic = self.topic(&image, &request.topic)?;
            not_while_restoring(topic)?;
            let replica = self.replica(&image, topic, request.partition)?;
            let (offset, stable) = (request.offset, replica.read_index(context.deadline).await?);
            let isolation = if offset < stable { Isolation::Stored } else { Isolation::Uncommitted };
            let batches = match usize::try_from(request.max_bytes.min(READ_BYTES_MAX)).unwrap_or_default() {
                0 => Bytes::new(),
                max_bytes => without_aborted(&replica.fetch_as(offset, max_bytes, isolation).await?)?,
            };
            self.drawn(&context, Meter::Fetched, &request.topic, batches.len());
            // Read before `has_transactions`, which must cover everything below it.
            let end = replica.readable_end(Isolation::Uncommitted);
            let compaction = replica.compaction().state;
            Ok(PartitionChunk {
                topic_id: topic.id,
                batches,
                end_offset: end,
                transactional: replica.has_transactions(),
                compacted_offset: compaction.wanted.upto,
                tombstones_offset: compaction.wanted.tombstones,
                compacting: compaction.done != compaction.wanted,
            })
        })
    }
}

/// Numbers of the decided transactions that still lack a marker in one of `topics`.
fn unmarked(image: &MetadataImage, topics: &BTreeMap<TopicId, String>) -> BTreeSet<u64> {
    let states = image.transactions.ending().map(|(_, one)| &one.state);
    let states = states.filter(|state| state.partitions().any(|at| topics.contains_key(&at.topic)));
    states.filter_map(|state| state.number()).collect()
}

fn group_snapshot(id: &str, entry: &GroupEntry, topics: &BTreeMap<TopicId, String>) -> GroupSnapshot {
    let named = entry.offsets.iter().filter_map(|(topic, offsets)| Some((topics.get(topic)?, offsets)));
    let offsets = named.flat_map(|(topic, offsets)| {
        offsets.iter().map(move |(partition, committed)| {
            (TopicPartition { topic: topic.clone(), partition: *partition }, Committed::clone(committed))
        })
    });
    GroupSnapshot { group_id: id.to_owned(), paused: entry.group.paused, offsets: offsets.collect() }
}

/// Joins the batches, with a filler in place of each aborted one.
fn without_aborted(fetched: &Fetched) -> Result<Bytes, ApiError> {
    if fetched.aborted.is_empty() {
        return Ok(fetched.batches.joined());
    }
    let mut joined = BytesMut::new();
    for batch in &fetched.batches {
        let header = BatchHeader::parse(batch)?;
        if fetched.is_aborted(&header) {
            joined
                .extend_from_slice(&filler(header.base_offset..header.next_offset().0, fetched.leader_epoch));
        } else {
            joined.extend_from_slice(batch);
        }
    }
    Ok(joined.freeze())
}

#[cfg(test)]
mod tests {
    use engine::metadata::command::{Command, CommandReply};
    use engine::metadata::state::testing::{Cluster, create};
    use engine::transaction::{Outcome, TransactionCommand, TransactionReply};
    use wire::ids::TopicIdPartition;

    use super::*;

    #[test]
    fn an_ending_transaction_keeps_its_decision_time_once_markers_carry_it() {
        for (level, changed_ms) in [(level::TRANSACTIONS, 9), (level::COMMIT_STAMPS, 5)] {
            let mut cluster = Cluster::of(1);
            cluster.fine(Command::RaiseLevel { level });
            cluster.fine(Command::CreateTopic(create(1, "orders", 1, 1)));
            let topic = cluster.state.image().topic("orders").unwrap().id;
            let mut apply =
                |command| cluster.apply(Command::Transaction { id: "pay".to_owned(), command }).unwrap();
            let begin =
                TransactionCommand::Begin { known: None, timeout_ms: 60_000, time_ms: 0, request: None };
            let CommandReply::Transaction(TransactionReply::Begun(by)) = apply(begin) else {
                panic!("expected the producer to be initialized")
            };
            let partitions = vec![TopicIdPartition { topic, partition: PartitionIndex(0) }];
            apply(TransactionCommand::Join { by, after: 0, partitions, time_ms: 1 });
            for time_ms in [5, 9] {
                apply(TransactionCommand::End {
                    by,
                    after: 0,
                    outcome: Outcome::Commit,
                    renews: false,
                    time_ms,
                });
            }
            let image = cluster.state.image();
            assert_eq!(image.transactions.get("pay").unwrap().changed_ms, changed_ms);
            assert_eq!(unmarked(image, &[(topic, "orders".to_owned())].into()).len(), 1);
            assert!(unmarked(image, &BTreeMap::new()).is_empty());
        }
    }
}
