//! The `altair.v1.Backup` service: the RPCs that backup and restore need in addition to the other services.

use std::time::Duration;

use engine::partition::run_blocking_in_place;
use wire::api_error::ApiError;
use wire::collect_map::CollectMap;
use wire::ids::{Offset, PartitionIndex};
use wire::pb;
use wire::pb::backup_server::Backup;

use super::convert::{invalid, queues, topic_partition};
use super::shared_service_impl::calls;
use api::{
    BackupGroupOffsets, BackupPartitionChunk, BackupTxnAndOffsetSnapshot, DEFAULT_METADATA_TIMEOUT,
    HiddenResources, ImportUsersRequest, ListQueuesRequest, PartitionAckProgress, ReadPartitionRequest,
    RestoreRecordsRequest, SecretText, SetAckProgressRequest, SetStartOffsetRequest, UserExport,
    UserImportResult,
};

/// Timeout for restored records to be persisted on a majority of replicas.
const WRITE_TIMEOUT: Duration = Duration::from_secs(30);
const READ_TIMEOUT: Duration = Duration::from_secs(10);

calls! {
    Backup, |api, context|

    restore_records(pb::RestoreRecordsRequest { topic, partition, batches })
        -> pb::RestoreRecordsResponse within WRITE_TIMEOUT {
        let restore = RestoreRecordsRequest { topic_partition: topic_partition(topic, partition), batches };
        let receipt = api.backup.restore_records(&context, restore).await?;
        pb::RestoreRecordsResponse { base_offset: receipt.base_offset.map_or(0, |offset| offset.0) }
    }
    begin_partition(pb::BeginPartitionRequest { topic, partition, offset })
        -> pb::BeginPartitionResponse within DEFAULT_METADATA_TIMEOUT {
        let begin = SetStartOffsetRequest { topic_partition: topic_partition(topic, partition), start_offset: Offset(offset) };
        api.backup.set_start_offset(&context, begin).await?;
        pb::BeginPartitionResponse {}
    }
    snapshot_transactions(pb::SnapshotTransactionsRequest { topics })
        -> pb::SnapshotTransactionsResponse within DEFAULT_METADATA_TIMEOUT {
        let snapshot = api.backup.snapshot_transactions(&context, topics).await?;
        run_blocking_in_place(|| snapshot_to_proto(snapshot))
    }
    find_hidden_resources(pb::FindHiddenResourcesRequest { topics, excluded_groups, .. })
        -> pb::FindHiddenResourcesResponse within DEFAULT_METADATA_TIMEOUT {
        let HiddenResources { topics, groups, queues, subjects, crons } =
            api.backup.find_hidden_resources(&context, topics, excluded_groups.into_iter().collect()).await?;
        let mut response = pb::FindHiddenResourcesResponse::default();
        response.topics = topics;
        response.groups = groups;
        response.queues = queues;
        response.subjects = subjects;
        response.crons = crons;
        response
    }
    read_partition(pb::ReadPartitionRequest { topic, partition, offset, max_bytes })
        -> pb::ReadPartitionResponse within READ_TIMEOUT {
        let (partition, offset) = (PartitionIndex(partition), Offset(offset));
        let request = ReadPartitionRequest { topic, partition, offset, max_bytes };
        chunk_to_proto(api.backup.read_partition(&context, request).await?)
    }
    export_users(pb::ExportUsersRequest { known_version }) -> pb::ExportUsersResponse within READ_TIMEOUT {
        let UserExport { version, entries, origins, cluster_id, upstream_cluster } =
            api.access.export_users(&context, known_version).await?;
        let entries = entries.into_iter().map(|(path, text)| (path, text.0)).collect_map();
        pb::ExportUsersResponse { version, entries, origins, cluster_id, upstream_cluster }
    }
    import_users(pb::ImportUsersRequest { entries, overwrite, dry_run })
        -> pb::ImportUsersResponse within WRITE_TIMEOUT {
        let entries = entries.into_iter().map(|(path, text)| (path, SecretText(text))).collect_map();
        let request = ImportUsersRequest { entries, overwrite, dry_run };
        let UserImportResult { imported, skipped } = api.access.import_users(&context, request).await?;
        pb::ImportUsersResponse { imported, skipped }
    }
    queue_progress(pb::QueueProgressRequest { name }) -> pb::QueueProgressResponse within DEFAULT_METADATA_TIMEOUT {
        progress_to_proto(api.queues.queue_progress(&context, name).await?)
    }
    create_paused_queue(pb::CreateQueueRequest { name, settings, dry_run })
        -> pb::QueueDescription within DEFAULT_METADATA_TIMEOUT {
        let created = api.queues.create_paused_queue(&context, queues::put_request(name, settings, dry_run)).await?;
        queues::description_to_proto(created)
    }
    export_queues(pb::ExportQueuesRequest {}) -> pb::ExportQueuesResponse within READ_TIMEOUT {
        let all = ListQueuesRequest { filter: String::new(), push_only: false };
        let listed = api.queues.list_queues(&context, all).await?;
        let requiring = listed.iter().filter(|description| description.queue.settings.requires_topic_read());
        let requiring_topic_read = requiring.map(|description| description.queue.name.0.clone()).collect();
        let queues = listed.into_iter().map(queues::description_to_proto).collect();
        pb::ExportQueuesResponse { queues, requiring_topic_read }
    }
    create_queue_requiring_topic_read(pb::CreateQueueRequest { name, settings, dry_run })
        -> pb::QueueDescription within DEFAULT_METADATA_TIMEOUT {
        let mut put = queues::put_request(name, settings, dry_run);
        put.update.requires_topic_read = true;
        queues::description_to_proto(api.queues.create_paused_queue(&context, put).await?)
    }
    set_queue_progress(pb::SetQueueProgressRequest as request)
        -> pb::SetQueueProgressResponse within DEFAULT_METADATA_TIMEOUT {
        api.queues.set_queue_progress(&context, progress_from_proto(request)?).await?;
        pb::SetQueueProgressResponse {}
    }
}

/// Converts a snapshot of open transactions and group offsets to its protobuf response.
fn snapshot_to_proto(snapshot: BackupTxnAndOffsetSnapshot) -> pb::SnapshotTransactionsResponse {
    let group = |BackupGroupOffsets { group_id, paused, offsets }| {
        let offsets = offsets.into_iter().map(|(partition, committed)| pb::CommittedOffset {
            topic: partition.topic,
            partition: partition.partition.0,
            offset: Some(committed.offset.0),
            metadata: committed.metadata,
            time_ms: committed.time_ms,
            ..Default::default()
        });
        pb::GroupSnapshot { group_id, paused, offsets: offsets.collect() }
    };
    let BackupTxnAndOffsetSnapshot { next_number, open, groups } = snapshot;
    pb::SnapshotTransactionsResponse { next_number, open, groups: groups.into_iter().map(group).collect() }
}

fn chunk_to_proto(chunk: BackupPartitionChunk) -> pb::ReadPartitionResponse {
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

fn progress_to_proto(partitions: Vec<PartitionAckProgress>) -> pb::QueueProgressResponse {
    let to_proto = |PartitionAckProgress { topic_partition: of, floor, acked: done, unfinished }| {
        pb::PartitionProgress {
            topic: of.topic,
            partition: of.partition.0,
            floor,
            done: done.into_iter().flat_map(|(first, end)| [first, end]).collect(),
            unfinished: Some(unfinished.into()),
        }
    };
    pb::QueueProgressResponse { partitions: partitions.into_iter().map(to_proto).collect() }
}

fn progress_from_proto(request: pb::SetQueueProgressRequest) -> Result<SetAckProgressRequest, ApiError> {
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
    let of = topic_partition(progress.topic, progress.partition);
    Ok(SetAckProgressRequest {
        name,
        progress: PartitionAckProgress {
            topic_partition: of,
            floor: progress.floor,
            acked: done,
            unfinished: progress.unfinished.unwrap_or_default().into(),
        },
        add,
    })
}
