//! Uploads the closed segments of a partition: the chunks, then the index, then the command that lists the segment.
//!
//! **Invariant:** a segment is proposed only after the store has shown that it has all its objects, and with the
//! revision that the list had before the first of them was written. An upload can be dropped at any point: it
//! leaves only unlisted objects, which `cleanup` deletes.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use disk::locked;
use futures::future::BoxFuture;
use futures::{FutureExt as _, TryStreamExt as _, stream};
use mutant::Mutant;
use partition_log::{LogError, LogReader, MAX_REMOTE_SEGMENTS, RemoteSegment, UploadRange};
use remote_log::{EncodedObject, SegmentName, SegmentWriter};
use tokio::time::Instant;
use wire::api_error::ApiError;
use wire::collect_map::CollectMap;
use wire::error_code::ErrorCode;

use super::cleanup;
use super::connection::{RemoteAccess, unavailable};
use super::leader_context::{PROPOSE_TIMEOUT, TieredLeaderContext};
use super::upload_status::{UploadScope, UploadStatus};
use crate::metadata::feature_level;
use crate::partition::replica::Replica;
use crate::runtime::DiskWork;

/// Attempts to store one object, which span at least 15 s, before the other partitions get their turn.
const MAX_PUT_ATTEMPTS: u32 = 9;
/// Maximum number of uploads that are remembered for a cleanup that is failing. Its next listing finds the rest.
const MAX_RECENT_UPLOADS: usize = 1024;

impl Replica {
    /// Returns the progress of this partition's uploads to remote storage.
    #[must_use]
    pub fn upload_status(&self) -> UploadStatus {
        if !self.is_leader() {
            return UploadStatus::default();
        }
        let (stalled_for, last_error) =
            self.upload_stall.current().max(self.description_stall.current()).unzip();
        let list_full = self.remote_segments().len() >= MAX_REMOTE_SEGMENTS;
        UploadStatus { lag_bytes: self.upload_lag_bytes(), stalled_for, last_error, list_full }
    }
}

/// Uploads segments as they become due. Never returns.
pub(super) async fn run(leader: &TieredLeaderContext) {
    let (stall, mut failures) = (&leader.replica.upload_stall, 0_u32);
    loop {
        if leader.replica.next_upload().is_none() {
            leader.limits.tick.notified().await;
        } else if let Err(error) = upload_next(leader).boxed().await {
            failures = failures.saturating_add(1);
            leader.log_failure("upload", &error);
            stall.record_failure(UploadScope::Segment, error.message);
            leader.back_off(failures, max_backoff(error.code, leader.request_timeout())).await;
            continue;
        }
        failures = 0;
        stall.clear(UploadScope::Segment);
    }
}

/// A corrupt batch fails every attempt, each of which first uploads all the chunks before that batch.
fn max_backoff(cause: ErrorCode, request_timeout: Duration) -> Duration {
    if cause == ErrorCode::StorageFault { request_timeout * 10 } else { request_timeout / 6 }
}

/// Uploads and commits one segment, unless it becomes obsolete.
async fn upload_next(leader: &TieredLeaderContext) -> Result<(), ApiError> {
    let replica = &leader.replica;
    if replica.core().lacks_majority() {
        return Err(replica.core().no_majority_error());
    }
    let _turn = leader.limits.segments.acquire().await;
    let access = leader.remote.for_writing().await?;
    let mut recent_uploads = leader.recent_uploads.lock().await;
    let Some(range) = replica.next_upload() else { return Ok(()) };
    let upload_id = leader.new_upload_id();
    let name = SegmentName { base: range.offsets.start, next: range.offsets.end, upload_id };
    recent_uploads.push(name);
    recent_uploads.truncate(MAX_RECENT_UPLOADS);
    let upload = SegmentUpload::new(leader, access, range, name);
    let segment = tokio::select! {
        biased;
        () = upload.wait_until_obsolete() => return Ok(()),
        stored = upload.store_objects() => stored?,
    };
    if mutant::is_active(Mutant::CleanupDeletesActiveUpload) {
        cleanup::delete_segment(leader, &upload.access, name, None).await?;
    }
    if !replica.add_remote_segment(upload.range.revision, segment, Instant::now() + PROPOSE_TIMEOUT).await? {
        return Err(log_changed_error());
    }
    tracing::debug!(partition = %replica.name(), segment = %name, bytes = segment.size_bytes, "uploaded a segment");
    Ok(())
}

fn log_changed_error() -> ApiError {
    ApiError::new(ErrorCode::Conflict, "the log start offset or the remote segments changed during an upload")
}

/// One attempt to store an offset range.
struct SegmentUpload<'a> {
    leader: &'a TieredLeaderContext,
    access: RemoteAccess,
    range: UploadRange,
    reader: Arc<LogReader>,
    /// Used by one blocking thread at a time.
    writer: Arc<Mutex<SegmentWriter>>,
    /// The sizes of the objects that the store has acknowledged, by name.
    acknowledged: Mutex<BTreeMap<String, u64>>,
}

impl<'a> SegmentUpload<'a> {
    fn new(
        leader: &'a TieredLeaderContext,
        access: RemoteAccess,
        range: UploadRange,
        name: SegmentName,
    ) -> Self {
        let key = leader.remote.sealing_key(&access);
        let writer = Arc::new(Mutex::new(SegmentWriter::new(leader.partition_dir(&access), name, key)));
        Self {
            leader,
            access,
            range,
            reader: leader.replica.core().log.reader(),
            writer,
            acknowledged: Mutex::default(),
        }
    }

    /// Returns when uploads are switched off, the topic is deleted, or the segment cannot be committed any more.
    async fn wait_until_obsolete(&self) {
        let replica = &self.leader.replica;
        while replica.local_retention().is_some()
            && replica.remote_segments().revision() == self.range.revision
        {
            self.leader.limits.tick.notified().await;
        }
    }

    /// Reads the chunks in order and stores them concurrently. Stores the index last.
    async fn store_objects(&self) -> Result<RemoteSegment, ApiError> {
        if !self.range.is_lost {
            self.store_chunks().await?;
        }
        let (index, mut segment) = locked(&self.writer).finish(self.range.append_times);
        if let Some(keys) = &self.access.keys
            && self.leader.remote.metadata.image().feature_level >= feature_level::REMOTE_DESCRIPTIONS
        {
            // No unencrypted index matches this checksum.
            segment.index_crc = keys.first().hash_checksum(segment.index_crc);
        }
        self.put(index).await?;
        if !mutant::is_active(Mutant::UploadNotVerified) {
            self.verify(SegmentName::from(&segment)).await?;
        }
        Ok(segment)
    }

    /// Fails unless the store has every object that it has acknowledged, because they will be the only copy (I17).
    async fn verify(&self, name: SegmentName) -> Result<(), ApiError> {
        let (remote, store) = (&self.leader.remote, &self.access.store);
        let dir = name.dir(&self.leader.partition_dir(&self.access));
        let files = remote.request(store.list_files(dir.clone())).await?;
        let listed = files.iter().map(|file| (format!("{dir}/{}", file.name), file.bytes)).collect_map();
        let acknowledged = std::mem::take(&mut *locked(&self.acknowledged));
        for (object, bytes) in acknowledged {
            // In some stores, listings lag behind writes.
            if listed.get(&object) != Some(&bytes) {
                let _permit = self.leader.limits.chunks.acquire().await;
                let problem = match remote.request(store.get(object.clone())).await {
                    Ok(stored) if stored.len() as u64 == bytes => continue,
                    Ok(stored) => format!("{object} has {} of {bytes} bytes", stored.len()),
                    Err(error) => error.message,
                };
                return Err(unavailable(format!("remote storage acknowledged an upload, but {problem}")));
            }
        }
        Ok(())
    }

    fn store_chunks(&self) -> BoxFuture<'_, Result<(), ApiError>> {
        let chunks = stream::try_unfold((), move |()| async move {
            let permit = self.leader.limits.chunks.clone().acquire_owned().await;
            Ok::<_, ApiError>(self.read_chunk().await?.map(|chunk| ((chunk, permit), ())))
        });
        let stored = chunks.try_for_each_concurrent(None, move |(chunk, permit)| async move {
            let _permit = permit;
            self.put(chunk).await
        });
        stored.boxed()
    }

    /// Returns `None` if the rest of the range has no records.
    async fn read_chunk(&self) -> Result<Option<EncodedObject>, ApiError> {
        let (replica, env) = (&self.leader.replica, &self.leader.remote.env);
        let (end, max_bytes) = (self.range.offsets.end, env.remote_tuning.chunk_bytes);
        let (reader, writer) = (self.reader.clone(), self.writer.clone());
        let read = env.disk_scheduler.run(DiskWork::Upload, move || {
            let mut writer = locked(&writer);
            let batches = reader.read_once(writer.next_offset(), end, max_bytes)?;
            Ok::<_, LogError>((!batches.is_empty()).then(|| writer.add_chunk(&batches)))
        });
        match read.await {
            Ok(chunk) => {
                chunk.transpose().map_err(|error| ApiError::new(ErrorCode::Internal, error.to_string()))
            }
            Err(LogError::OffsetOutOfRange { .. } | LogError::BelowLocalStart { .. }) => {
                Err(log_changed_error())
            }
            Err(error) => Err(replica.storage_fault(&self.reader, &error).await),
        }
    }

    async fn put(&self, object: EncodedObject) -> Result<(), ApiError> {
        let (leader, bytes, mut failures) = (self.leader, object.content.len() as u64, 0);
        loop {
            let limit = leader.limits.max_bytes_per_second;
            leader.remote.env.disk_scheduler.wait_for_limit(DiskWork::Upload, bytes, limit).await;
            let put = async {
                leader
                    .remote
                    .request(self.access.store.put(object.name.clone(), object.content.clone()))
                    .await
            };
            let Err(error) = leader.limits.puts.run(leader.request_timeout(), put).await else { break };
            failures += 1;
            if failures == MAX_PUT_ATTEMPTS {
                return Err(error);
            }
            leader.replica.upload_stall.record_failure(UploadScope::Request, error.message);
            leader.back_off(failures, max_backoff(error.code, leader.request_timeout())).await;
        }
        leader.replica.upload_stall.clear(UploadScope::Request);
        leader.remote.record_upload(bytes);
        locked(&self.acknowledged).insert(object.name, bytes);
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::runtime::RemoteStorageTuning;

    #[test]
    fn corrupt_segment_is_retried_less_often_than_an_unavailable_store() {
        let timeout = RemoteStorageTuning::default().request_timeout;
        let causes = [ErrorCode::RemoteStorageUnavailable, ErrorCode::StorageFault];
        assert_eq!(causes.map(|cause| max_backoff(cause, timeout).as_secs()), [10, 600]);
    }
}
