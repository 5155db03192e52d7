//! Serves the records of this broker's replicas to the scrubs, repairs and erasures of the other replicas.

use std::sync::{Arc, Weak};
use std::time::Duration;

use bytes::Bytes;
use futures::future::BoxFuture;
use partition_log::{CompactionBounds, LogError, StoredRange};
use prost::Message as _;
use wire::ids::{Offset, RaftGroupId, ReplicaId};
use wire::record::BATCH_HEADER_LEN;

use super::peer_messages::{CompactionStage, REPLICA_READ_SERVICE, ReplicaReadRequest, ReplicaReadResponse};
use super::progress_file;
use crate::metadata::image::Replica as AssignedReplica;
use crate::partition::apply::replica_log::ReplicaLog;
use crate::partition::manager_context::PartitionManagerContext;
use crate::partition::storage::retention;
use crate::queue::SCHEDULE_QUEUE_ID;
use crate::raft::{Hello, PeerLiveness, PeerService};
use crate::runtime::{DiskWork, format_error_chain};

/// The size of the batches in one response, unless a single batch is larger.
pub(super) const READ_BYTES: usize = 1 << 20;
/// How much longer than the sender's a segment may be for its checksum to be compared.
const MAX_SUFFIX_BYTES: u64 = 256 << 20;
const READ_TIMEOUT: Duration = Duration::from_secs(15);

struct ReplicaReadService(Weak<PartitionManagerContext>);

pub(crate) fn register(shared: &Arc<PartitionManagerContext>) {
    shared
        .groups
        .peers()
        .register_service(REPLICA_READ_SERVICE, Arc::new(ReplicaReadService(Arc::downgrade(shared))));
}

impl PeerService for ReplicaReadService {
    fn handle(&self, _from: Arc<Hello>, body: Bytes) -> BoxFuture<'static, Result<Bytes, String>> {
        let shared = self.0.upgrade();
        Box::pin(async move {
            let shared = shared.ok_or("the broker is stopping")?;
            let request = ReplicaReadRequest::decode(body).map_err(|error| error.to_string())?;
            let (group, sender) = (RaftGroupId(request.group), ReplicaId(request.from_replica));
            let log = shared.log(group).filter(|log| log.env.identity.replica.0 == request.to_replica);
            let log = log.ok_or("the replica is not open")?;
            // A replica that an unclean recovery has excluded has another history.
            if shared
                .metadata
                .image()
                .group(group)
                .is_none_or(|(_, partition)| partition.replica(sender).is_none())
            {
                return Err("the sender is not a replica of the partition".to_owned());
            }
            log.damage.record_peer(sender, request.is_damaged);
            if !request.remote_suspects.is_empty() {
                log.damage.set_remote_suspects(request.remote_suspects.clone());
                drop(progress_file::save(&shared).await);
            }
            if log.is_damaged() {
                // The sender may now be able to lead.
                shared.groups.activate(group);
            }
            if let Some(replica) =
                shared.replicas.get_by_group(group).filter(|_| request.removes_settled_records)
            {
                retention::remove_settled_records(&replica).await;
            }
            Ok(read_replica(&shared, log, request).await?.encode_to_vec().into())
        })
    }
}

/// Sends a request to another replica of the partition of `log`.
pub(super) async fn call_replica(
    shared: &PartitionManagerContext,
    log: &ReplicaLog,
    peer: AssignedReplica,
    request: ReplicaReadRequest,
) -> Result<ReplicaReadResponse, String> {
    let (peers, broker) = (shared.groups.peers(), peer.broker);
    if peers.liveness(broker) == PeerLiveness::Dead {
        return Err(format!("broker {broker} is down"));
    }
    let request = ReplicaReadRequest {
        group: log.group().0,
        from_replica: log.env.identity.replica.0,
        to_replica: peer.id.0,
        is_damaged: log.is_damaged(),
        ..request
    };
    let body =
        peers.transfer(broker, REPLICA_READ_SERVICE, request.encode_to_vec().into(), READ_TIMEOUT).await;
    let body = body.map_err(|error| format!("the replica on broker {broker} cannot be read: {error}"))?;
    let response = ReplicaReadResponse::decode(body).map_err(|error| error.to_string())?;
    log.damage.record_peer(peer.id, response.is_damaged);
    Ok(response)
}

/// Has the leader remove the settled records of a work topic, and returns the index up to which it has applied entries.
pub(crate) async fn request_removals(
    shared: &PartitionManagerContext,
    log: &ReplicaLog,
    leader: AssignedReplica,
) -> Result<u64, String> {
    let request = ReplicaReadRequest { removes_settled_records: true, ..ReplicaReadRequest::default() };
    Ok(call_replica(shared, log, leader, request).await?.applied_index)
}

/// Executes a request on a local log.
pub(super) async fn read_replica(
    shared: &PartitionManagerContext,
    log: Arc<ReplicaLog>,
    request: ReplicaReadRequest,
) -> Result<ReplicaReadResponse, String> {
    let (reader, task_log, offsets) = (log.reader(), log.clone(), request.offsets);
    let read = move || read_blocking(&task_log, &request);
    let response = shared.env.disk_scheduler.run(DiskWork::Scrub, read).await;
    let response = response.map_err(|error| format_error_chain(&error))?;
    if let Some(offsets) = offsets.filter(|_| response.range_end.is_some() && !response.is_intact) {
        if log.is_replaced(&reader).await {
            return Err("the replica has just installed a snapshot".to_owned());
        }
        reader.segment_from(Offset(offsets.first)).inspect(|segment| log.damage.suspect(segment.base));
    }
    Ok(response)
}

fn read_blocking(log: &ReplicaLog, request: &ReplicaReadRequest) -> Result<ReplicaReadResponse, LogError> {
    let stage = |bounds: CompactionBounds| CompactionStage {
        end: bounds.end.0,
        tombstone_end: bounds.tombstone_end.0,
    };
    let (is_damaged, state) = (log.is_damaged(), log.lock());
    let reader = state.log.reader();
    // In the schedule topic, replicas that have completed the same round can have removed different records.
    let is_schedule = state.ack_states.get(SCHEDULE_QUEUE_ID).is_some();
    let mut response = ReplicaReadResponse {
        is_damaged,
        log_end: state.end().0,
        applied_index: state.applied.map_or(0, |applied| applied.index),
        compacted: stage(if is_schedule { CompactionBounds::default() } else { state.compaction.completed }),
        ..ReplicaReadResponse::default()
    };
    drop(state);
    response.has_segment = request.segment.is_some_and(|segment| {
        reader.has_segment_prefix(Offset(segment.base), segment.len, segment.crc, MAX_SUFFIX_BYTES)
    });
    if let Some(span) =
        request.offsets.filter(|span| span.first < reader.next_offset().0 && span.first <= span.last)
    {
        let first = Offset(span.first);
        response.segment_end = reader.segment_from(first).map(|segment| segment.next.0);
        let damage = reader.segment_from(first).and_then(|segment| log.damage.get(segment.base));
        response.is_altered = damage.is_some_and(|damage| damage.is_altered);
        match reader.read_stored(first..Offset(span.last.saturating_add(1)), READ_BYTES) {
            Ok(StoredRange { end, batches }) => {
                (response.range_end, response.is_intact) = (Some(end.0), batches.is_some());
                response.batches = batches.unwrap_or_default();
            }
            Err(LogError::OffsetOutOfRange { .. } | LogError::BelowLocalStart { .. }) => {}
            Err(error) => return Err(error),
        }
    }
    if request.headers_only {
        response.batches.iter_mut().for_each(|batch| batch.truncate(BATCH_HEADER_LEN));
    }
    (response.log_start, response.local_start) = (reader.log_start().0, reader.local_start().0);
    response.compaction_target = stage(log.lock().compaction.target);
    Ok(response)
}
