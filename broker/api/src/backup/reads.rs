//! The two reads from which a backup assembles a transactionally consistent snapshot.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use bytes::{Bytes, BytesMut};
use engine::metadata::feature_level;
use engine::metadata::image::MetadataImage;
use engine::partition::{FetchResult, Isolation};
use engine::security::QuotaMetric;
use futures::future::BoxFuture;
use tokio::time::timeout_at;
use wire::api_error::ApiError;
use wire::error_code::ErrorCode;
use wire::ids::{Offset, PartitionIndex, TopicId};
use wire::record::{BatchHeader, filler};

use crate::backup::BackupLayer;
use crate::backup::group_offsets::BackupGroupOffsets;
use crate::topics::restore_checks::reject_if_restoring;
use crate::{Operation, RequestContext};

/// Maximum bytes per read. Leaves enough headroom for one more batch below the message size limit.
const READ_BYTES_MAX: u32 = 8 << 20;

/// The transactions that were decided, and the group offsets, at one point of the metadata log.
#[derive(Debug, Clone)]
pub struct BackupTxnAndOffsetSnapshot {
    /// Transactions with this number or a higher one had not begun.
    pub next_number: u64,
    /// Numbers of the transactions that were open.
    pub open: Vec<u64>,
    /// The groups with offsets in the requested topics.
    pub groups: Vec<BackupGroupOffsets>,
}

/// Arguments of [`BackupLayer::read_partition`].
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
pub struct BackupPartitionChunk {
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

impl BackupLayer {
    /// Returns which transactions are decided and the group offsets in `topics`, both from one metadata image. Waits until the decided
    /// transactions have their markers in `topics`.
    ///
    /// # Errors
    /// `NotSupported` below [`feature_level::COMMIT_STAMPS`]; `UnknownTopic`; `NotReady` if a marker is not written in time.
    pub fn snapshot_transactions(
        &self,
        context: &RequestContext,
        topics: Vec<String>,
    ) -> BoxFuture<'_, Result<BackupTxnAndOffsetSnapshot, ApiError>> {
        let names: Vec<&str> = topics.iter().map(String::as_str).collect();
        let admitted = self.access.admit(context, Operation::SnapshotTransactions, &names);
        let (deadline, context) = (context.deadline, context.clone());
        self.access.run_admitted(admitted, async move {
            self.access
                .require_feature_level(
                    feature_level::COMMIT_STAMPS,
                    "transactionally consistent backups are not available until the cluster upgrade is \
                     finalized",
                    deadline,
                )
                .await?;
            self.access.deps().metadata.refresh(deadline).await?;
            let image = self.access.deps().metadata.image();
            let mut by_id = BTreeMap::new();
            for name in topics {
                let id = self.routing.topic(&image, &name)?.id;
                by_id.insert(id, name);
            }
            let ending = transactions_missing_markers(&image, &by_id);
            let mut images = self.access.deps().metadata.watch();
            let markers_written = |current: &Arc<MetadataImage>| {
                transactions_missing_markers(current, &by_id).is_disjoint(&ending)
            };
            if !matches!(timeout_at(deadline, images.wait_for(markers_written)).await, Ok(Ok(_))) {
                let error =
                    ApiError::new(ErrorCode::NotReady, "a transaction is still being committed or aborted");
                return Err(error.reason("some partitions of the transaction have no leader"));
            }
            let groups = self.group_offsets(&context, &image, &by_id).await?;
            Ok(BackupTxnAndOffsetSnapshot {
                next_number: image.next_producer.0,
                open: image
                    .transactions
                    .open()
                    .filter_map(|(_, transaction)| transaction.state.number())
                    .collect(),
                groups,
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
    ) -> BoxFuture<'_, Result<BackupPartitionChunk, ApiError>> {
        let admitted =
            self.access.admit(context, Operation::ReadPartition, &[&request.topic]).and_then(|guard| {
                self.access.charge_quota(context, QuotaMetric::Fetched, Some(&request.topic), 0)?;
                Ok(guard)
            });
        let context = context.clone();
        self.access.run_admitted(admitted, async move {
            let image = self.access.deps().metadata.image();
            let topic = self.routing.topic(&image, &request.topic)?;
            reject_if_restoring(topic)?;
            let replica = self.routing.replica(&image, topic, request.partition)?;
            let (offset, stable) = (request.offset, replica.read_index(context.deadline).await?);
            let isolation = if offset < stable { Isolation::Stable } else { Isolation::Uncommitted };
            let batches = match usize::try_from(request.max_bytes.min(READ_BYTES_MAX)).unwrap_or_default() {
                0 => Bytes::new(),
                max_bytes => {
                    let read = || async {
                        let responses = &self.access.connections.responses;
                        let mut memory = responses.read_reservation();
                        let max_bytes = responses.limit_read(&mut memory, max_bytes);
                        without_aborted(&replica.fetch_isolated(offset, max_bytes, isolation).await?)
                    };
                    context.read_within_memory(read, Bytes::len).await?
                }
            };
            self.access.charge_quota_after_read(
                &context,
                QuotaMetric::Fetched,
                &request.topic,
                batches.len(),
            );
            // Read before `has_transactions`, which must cover everything below it.
            let end = replica.readable_end(Isolation::Uncommitted);
            let compaction = replica.compaction_status().state;
            Ok(BackupPartitionChunk {
                topic_id: topic.id,
                batches,
                end_offset: end,
                transactional: replica.has_transactions(),
                compacted_offset: compaction.target.end,
                tombstones_offset: compaction.target.tombstone_end,
                compacting: compaction.completed != compaction.target,
            })
        })
    }
}

/// Numbers of the decided transactions that still lack a marker in one of `topics`.
fn transactions_missing_markers(image: &MetadataImage, topics: &BTreeMap<TopicId, String>) -> BTreeSet<u64> {
    let states = image.transactions.ending().map(|(_, transaction)| &transaction.state);
    let states = states
        .filter(|state| state.partitions().any(|partition_id| topics.contains_key(&partition_id.topic)));
    states.filter_map(|state| state.number()).collect()
}

/// Joins the batches, with a filler in place of each aborted one.
fn without_aborted(fetched: &FetchResult) -> Result<Bytes, ApiError> {
    if fetched.aborted.is_empty() {
        return Ok(fetched.batches.to_contiguous());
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
    use engine::metadata::state::test_fixture::{MetadataFixture, new_topic};
    use engine::transaction::{TransactionCommand, TransactionReply, TxnOutcome};
    use wire::ids::TopicIdPartition;

    use super::*;

    #[test]
    fn ending_transaction_keeps_its_decision_time_with_commit_stamps() {
        for (level, changed_ms) in [(feature_level::TRANSACTIONS, 9), (feature_level::COMMIT_STAMPS, 5)] {
            let mut cluster = MetadataFixture::with_brokers(1);
            cluster.apply_ok(Command::RaiseLevel { level });
            cluster.apply_ok(Command::CreateTopic(new_topic(1, "orders", 1, 1)));
            let topic = cluster.state.image().topic("orders").unwrap().id;
            let mut apply =
                |command| cluster.apply(Command::Transaction { id: "pay".to_owned(), command }).unwrap();
            let begin = TransactionCommand::InitProducer {
                previous: None,
                timeout_ms: 60_000,
                time_ms: 0,
                request_checksum: None,
            };
            let CommandReply::Transaction(TransactionReply::Initialized(producer)) = apply(begin) else {
                panic!("expected the producer to be initialized")
            };
            let partitions = vec![TopicIdPartition { topic, partition: PartitionIndex(0) }];
            apply(TransactionCommand::AddPartitions { producer, last_ended: 0, partitions, time_ms: 1 });
            for time_ms in [5, 9] {
                apply(TransactionCommand::End {
                    producer,
                    last_ended: 0,
                    outcome: TxnOutcome::Commit,
                    bump_epoch: false,
                    time_ms,
                });
            }
            let image = cluster.state.image();
            assert_eq!(image.transactions.get("pay").unwrap().changed_ms, changed_ms);
            assert_eq!(transactions_missing_markers(image, &[(topic, "orders".to_owned())].into()).len(), 1);
            assert!(transactions_missing_markers(image, &BTreeMap::new()).is_empty());
        }
    }
}
