//! The `altair.v1.Backup` service: the RPCs that backup and restore need in addition to the other services.

use std::time::Duration;

use wire::api_error::ApiError;
use wire::ids::{Offset, PartitionIndex};
use wire::pb;
use wire::pb::backup_server::Backup;

use super::calls::calls;
use super::convert::{invalid, place, queues};
use api::{
    BeginPartitionRequest, GroupSnapshot, METADATA_DEADLINE, PartitionChunk, PartitionProgress,
    ReadPartitionRequest, RestoreRecordsRequest, SetProgressRequest, TransactionSnapshot,
};

/// Timeout for restored records to be persisted on a majority of replicas.
const WRITTEN_WITHIN: Duration = Duration::from_secs(30);
const READ_TIMEOUT: Duration = Duration::from_secs(10);

calls! {
    Backup, |api, context|

    restore_records(pb::RestoreRecordsRequest { topic, partition, batches })
        -> pb::RestoreRecordsResponse within WRITTEN_WITHIN {
        let restore = RestoreRecordsRequest { of: place(topic, partition), batches };
        let receipt = api.restore_records(&context, restore).await?;
        pb::RestoreRecordsResponse { base_offset: receipt.base_offset.map_or(0, |offset| offset.0) }
    }
    begin_partition(pb::BeginPartitionRequest { topic, partition, offset })
        -> pb::BeginPartitionResponse within METADATA_DEADLINE {
        let begin = BeginPartitionRequest { of: place(topic, partition), at: Offset(offset) };
        api.begin_partition(&context, begin).await?;
        pb::BeginPartitionResponse {}
    }
    snapshot_transactions(pb::SnapshotTransactionsRequest { topics })
        -> pb::SnapshotTransactionsResponse within METADATA_DEADLINE {
        snapshot_out(api.snapshot_transactions(&context, topics).await?)
    }
    read_partition(pb::ReadPartitionRequest { topic, partition, offset, max_bytes })
        -> pb::ReadPartitionResponse within READ_TIMEOUT {
        let (partition, offset) = (PartitionIndex(partition), Offset(offset));
        let request = ReadPartitionRequest { topic, partition, offset, max_bytes };
        chunk_out(api.read_partition(&context, request).await?)
    }
    queue_progress(pb::QueueProgressRequest { name }) -> pb::QueueProgressResponse within METADATA_DEADLINE {
        progress_out(api.queue_progress(&context, name).await?)
    }
    create_paused_queue(pb::CreateQueueRequest { name, settings, dry_run })
        -> pb::QueueDescription within METADATA_DEADLINE {
        let created = api.create_paused_queue(&context, queues::put(name, settings, dry_run)).await?;
        queues::described(created)
    }
    set_queue_progress(pb::SetQueueProgressRequest as request)
        -> pb::SetQueueProgressResponse within METADATA_DEADLINE {
        api.set_queue_progress(&context, progress_in(request)?).await?;
        pb::SetQueueProgressResponse {}
    }
}

/// Converts a snapshot of open transactions and group offsets to its protobuf response.
fn snapshot_out(snapshot: TransactionSnapshot) -> pb::SnapshotTransactionsResponse {
    let group = |GroupSnapshot { group_id, paused, offsets }| {
        let offsets = offsets.into_iter().map(|(at, committed)| pb::CommittedOffset {
            topic: at.topic,
            partition: at.partition.0,
            offset: Some(committed.offset.0),
            metadata: committed.metadata,
            time_ms: committed.time_ms,
            ..Default::default()
        });
        pb::GroupSnapshot { group_id, paused, offsets: offsets.collect() }
    };
    let TransactionSnapshot { next_number, open, groups } = snapshot;
    pb::SnapshotTransactionsResponse { next_number, open, groups: groups.into_iter().map(group).collect() }
}

fn chunk_out(chunk: PartitionChunk) -> pb::ReadPartitionResponse {
    pb::ReadPartitionResponse {
        topic_id: chunk.topic_id.to_string(),
        batches: chunk.batches,
        end_offset: chunk.end_offset.0,
        transactional: chunk.transactional,
        compacted_offset: chunk.compacted_offset.0,
        tombstones_offset: chunk.tombstones_offset.0,
        compacting: chunk.compacting,
    }
}

fn progress_out(partitions: Vec<PartitionProgress>) -> pb::QueueProgressResponse {
    let one = |PartitionProgress { of, floor, done }| pb::PartitionProgress {
        topic: of.topic,
        partition: of.partition.0,
        floor,
        done: done.into_iter().flat_map(|(first, end)| [first, end]).collect(),
    };
    pb::QueueProgressResponse { partitions: partitions.into_iter().map(one).collect() }
}

fn progress_in(request: pb::SetQueueProgressRequest) -> Result<SetProgressRequest, ApiError> {
    let pb::SetQueueProgressRequest { name, progress, add } = request;
    let progress = progress
        .ok_or_else(|| invalid("missing progress: specify a partition and its acknowledged offsets"))?;
    let (pairs, rest) = progress.done.as_chunks::<2>();
    if !rest.is_empty() {
        return Err(invalid(
            "invalid offset ranges: expected pairs of a start offset and an exclusive end offset",
        ));
    }
    let done = pairs.iter().map(|[first, end]| (*first, *end)).collect();
    let of = place(progress.topic, progress.partition);
    Ok(SetProgressRequest { name, progress: PartitionProgress { of, floor: progress.floor, done }, add })
}
