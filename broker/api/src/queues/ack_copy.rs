//! Writes the queue progress that a mirror has read from its source.
//!
//! **Invariant:** a copy only adds acknowledgements, unless the source lacks one that this cluster had before the
//! source was read. Both reads are linearizable, so that happens only after a reset of one of the queues.

use std::sync::Arc;

use engine::metadata::feature_level::MIRROR_FENCING;
use engine::metadata::mirror::{MirrorError, MirrorId};
use engine::partition::Replica;
use engine::queue::{AckChange, AckCopy, AckState, OffsetRanges, QueueId, ack_checksum};
use engine::raft::PeerRpcError;
use futures::future::BoxFuture;
use tokio::sync::oneshot;
use tokio::time::Instant;
use wire::api_error::ApiError;
use wire::error_code::ErrorCode;
use wire::ids::{PartitionIndex, TopicPartition};
use wire::limits::OFFSET_GAP_MIN;
use wire::pb;

use super::ack_export_import::ACK_CHUNK_SIZE;
use super::runtime::actor::command::QueueCommand;
use super::runtime::actor::partition_leader_state::not_leader_error;
use super::{AdminAckStateChange, PartitionAckProgress, QueueLayer, UnfinishedRecords};
use crate::routing::peer_rpc::{
    PEER_RPC_TIMEOUT, PeerHandlers, PeerMethod, UNKNOWN_METHOD_ERROR, map_peer_error,
};
use crate::routing::replica_lookup;

const COPY_ACKS: PeerMethod<CopyAcksRequest, ()> = PeerMethod::bulk(77);
/// Maximum number of acknowledged ranges in one Raft entry.
const MAX_RANGES_PER_ENTRY: usize = 100_000;

#[derive(Clone, prost::Message)]
struct CopyAcksRequest {
    #[prost(string, tag = "1")]
    queue: String,
    /// The generation of the topic's role.
    #[prost(uint64, tag = "2")]
    generation: u64,
    /// The checksum of the copy's acknowledgements before `source` was read.
    #[prost(uint32, optional, tag = "3")]
    observed: Option<u32>,
    #[prost(message, required, tag = "4")]
    source: pb::PartitionProgress,
}

pub(super) fn register(handlers: &mut PeerHandlers<Arc<QueueLayer>>) {
    handlers.add(COPY_ACKS, |api, request| async move { Ok(api.copy_acks_local(request).await?) });
}

impl QueueLayer {
    /// Copies a queue's progress in one partition, without authorization. `observed` is this cluster's progress,
    /// and must have been read before `source`. `end` is an offset that the copy has reached.
    ///
    /// # Errors
    /// `NotReady` if the mirror or the queue has changed meanwhile; `NotLeader`, `NoLeader`, `OutcomeUnknown`.
    pub fn copy_queue_progress(
        &self,
        (mirror, queue): (MirrorId, String),
        observed: Option<PartitionAckProgress>,
        source: pb::PartitionProgress,
        end: u64,
    ) -> BoxFuture<'_, Result<(), ApiError>> {
        Box::pin(async move {
            let image = self.access.deps().metadata.image();
            let topic = self.routing.topic(&image, &source.topic)?;
            let mirror = image.mirrors.by_id(mirror).filter(|mirror| mirror.state.is_copying());
            let role = mirror.and_then(|mirror| image.mirrors.topic(mirror.topics.get(&topic.name)?.local?));
            let generation = role.ok_or(MirrorError::Fenced)?.generation;
            let progress = clamp(&source, 0, end);
            if observed.as_ref() == Some(&progress) {
                return Ok(());
            }
            let partition = replica_lookup::partition(topic, PartitionIndex(source.partition))?;
            let leader = partition
                .leader_broker()
                .ok_or_else(|| replica_lookup::redirect_to_leader(&image, topic, partition))?;
            let observed = observed.map(|local| ack_checksum(local.floor, local.acked.iter().copied()));
            let request = CopyAcksRequest { queue, generation, observed, source };
            if leader == self.access.broker_id {
                return self.copy_acks_local(request).await;
            }
            match self.routing.try_call_peer(leader, COPY_ACKS, &request, PEER_RPC_TIMEOUT).await {
                Err(PeerRpcError::Rejected(reason)) if reason == UNKNOWN_METHOD_ERROR => {
                    self.copy_acks_to_older_leader(&request.queue, progress).await
                }
                result => result.map_err(|error| map_peer_error(leader, &error))?,
            }
        })
    }

    /// A leader of an older release can only reset the queue and then acknowledge single offsets.
    async fn copy_acks_to_older_leader(
        &self,
        queue: &str,
        progress: PartitionAckProgress,
    ) -> Result<(), ApiError> {
        let PartitionAckProgress { topic_partition, floor, acked, unfinished } = progress;
        let mut stored = OffsetRanges::default();
        for (mut first, end) in acked {
            // Only the log shows which offsets of a long range have records.
            while end.saturating_sub(first) >= OFFSET_GAP_MIN {
                let (records, next) = self
                    .read_unacked(&topic_partition, first, &stored, Instant::now() + PEER_RPC_TIMEOUT)
                    .await?;
                if next <= first {
                    return Err(not_leader_error());
                }
                let offsets = records.iter().map(|record| record.offset.0).filter(|offset| *offset < end);
                offsets.for_each(|offset| stored.add(offset, offset + 1));
                first = next;
            }
            stored.add(first, end);
        }
        let mut offsets = Vec::from_iter(stored.iter()).into_iter().flat_map(|(first, end)| first..end);
        let mut change = AdminAckStateChange::Seek(floor, unfinished);
        loop {
            self.update_acks(queue, &topic_partition, change, Instant::now() + PEER_RPC_TIMEOUT).await?;
            let chunk: Vec<u64> = offsets.by_ref().take(ACK_CHUNK_SIZE).collect();
            if chunk.is_empty() {
                return Ok(());
            }
            change = AdminAckStateChange::Ack(chunk);
        }
    }

    /// Succeeds only if the partition has exactly the source's acknowledgements afterwards.
    async fn copy_acks_local(&self, request: CopyAcksRequest) -> Result<(), ApiError> {
        let CopyAcksRequest { queue, generation, observed, source } = request;
        let (image, deadline) = (self.access.deps().metadata.image(), Instant::now() + PEER_RPC_TIMEOUT);
        let queue = self.find_queue(&image, &queue).ok_or_else(not_leader_error)?.id;
        let topic = self.routing.topic(&image, &source.topic)?;
        let replica = self.routing.replica(&image, topic, PartitionIndex(source.partition))?;
        replica.sync_write_mode(deadline).await?;
        let local = replica.read_ack_state(queue, deadline).await?.unwrap_or_default();
        let status = replica.write_mode_status();
        if status.state.generation != generation {
            return Err(MirrorError::Fenced.into());
        }
        let source = clamp(&source, status.log_start.0, status.end.0);
        let mut wanted: OffsetRanges = source.acked.into_iter().chain([(0, source.floor)]).collect();
        let (mut stored, retries) = (acked_offsets(&local), source.unfinished.retries);
        let mut replaces = None;
        if !stored.iter().all(|range| wanted.covers(range)) {
            replaces =
                Some(observed.filter(|checksum| *checksum == local.checksum()).ok_or_else(changed_error)?);
            stored = OffsetRanges::default();
        } else if stored == wanted && local.retries.iter().eq(retries.iter().copied()) {
            return Ok(());
        }
        let missing: Vec<_> = wanted.iter().filter(|range| !stored.covers(*range)).collect();
        for acked in missing.chunks(MAX_RANGES_PER_ENTRY).chain(missing.is_empty().then_some(&[][..])) {
            let copy = AckCopy {
                generation,
                replaces: replaces.take(),
                acked: acked.to_vec(),
                retries: retries.clone(),
            };
            self.write_copy(queue, &replica, copy).await?;
        }
        // The state machine skips a fenced step without an error. Retention may also have raised the floor.
        let mut stored = replica.with_ack_state(queue, acked_offsets).ok_or_else(not_leader_error)?;
        let log_start = replica.write_mode_status().log_start.0;
        stored.remove_below(log_start);
        wanted.remove_below(log_start);
        if stored == wanted { Ok(()) } else { Err(changed_error()) }
    }

    async fn write_copy(&self, queue: QueueId, replica: &Replica, copy: AckCopy) -> Result<(), ApiError> {
        let changes = if self.access.deps().metadata.image().feature_level >= MIRROR_FENCING {
            vec![AckChange::Copy(copy)]
        } else {
            let seek = copy.replaces.map(|_| AckChange::Seek(0));
            seek.into_iter().chain([AckChange::Done(copy.acked), AckChange::Retry(copy.retries)]).collect()
        };
        let task = self.registry.task_handle(queue).ok_or_else(not_leader_error)?;
        let (reply, response) = oneshot::channel();
        task.send(QueueCommand::Copy(replica.topic_partition(), changes, reply)).await;
        response.await.ok().and_then(|mut results| results.pop()).unwrap_or_else(|| Err(not_leader_error()))
    }
}

/// Limits the source's progress to the offsets of the copy. After a failover, later offsets belong to new records.
fn clamp(source: &pb::PartitionProgress, log_start: u64, log_end: u64) -> PartitionAckProgress {
    let floor = source.floor.max(log_start).min(log_end);
    let ranges =
        source.done.as_chunks::<2>().0.iter().map(|[first, end]| (floor.max(*first), log_end.min(*end)));
    let mut unfinished = UnfinishedRecords::from(source.unfinished.clone().unwrap_or_default());
    unfinished.retries.retain(|(offset, _)| (floor..log_end).contains(offset));
    let topic_partition =
        TopicPartition { topic: source.topic.clone(), partition: PartitionIndex(source.partition) };
    PartitionAckProgress {
        topic_partition,
        floor,
        acked: ranges.filter(|(first, end)| first < end).collect(),
        unfinished,
    }
}

fn acked_offsets(state: &AckState) -> OffsetRanges {
    state.done.iter().chain([(0, state.floor)]).collect()
}

fn changed_error() -> ApiError {
    ApiError::new(ErrorCode::NotReady, "the queue's progress in this cluster changed during the copy")
}
