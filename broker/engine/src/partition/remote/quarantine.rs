//! The quarantine for remote segments that hold records which this cluster's log lacks (I17). They were written by
//! a copy of the cluster, or before a restore or an unclean recovery.
//!
//! A segment stays in place, because another cluster may be reading it. The object
//! `<cluster id>/quarantine/<topic id>_<partition>/<segment>` marks it, so the mark outlives leaders, restores and
//! the topic, and every cluster that shares the store sees it. Below feature level 14, a mark exists only in the
//! memory of the broker that found the segment.
//!
//! **Invariant:** while a broker sees any mark, it deletes no object automatically. The other cluster may also need the
//! segments that both have in common. Only an operator removes a mark.

use std::collections::BTreeSet;
use std::fmt;
use std::time::Duration;

use bytes::Bytes;
use disk::locked;
use remote_log::{SegmentName, decrypt_object, is_segment_object, partition_dir, topic_dir};
use tokio::time::Instant;
use wire::api_error::ApiError;
use wire::error_code::ErrorCode;
use wire::ids::{Offset, PartitionIndex, TopicId, TopicIdPartition};

use super::connection::{RemoteAccess, RemoteStorage, unavailable, with_timeout};
use crate::metadata::feature_level;
use crate::partition::replica::Replica;

const MARK_CONTENT: &[u8] = b"This object stops the deletion of remote segments. See docs/recovery.md.\n";

/// Identifies a remote segment within the cluster. Its text form is `<topic id>_<partition>_<segment>`.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct RemoteSegmentId {
    /// The partition, which need not exist in this cluster.
    pub partition: TopicIdPartition,
    /// The offsets and the upload ID.
    pub name: SegmentName,
}

impl RemoteSegmentId {
    /// Parses the object name of a mark.
    fn from_mark(name: &str) -> Option<Self> {
        Self::parse(&name.split_once("/quarantine/")?.1.replace('/', "_"))
    }

    /// Parses the text form.
    #[must_use]
    pub fn parse(text: &str) -> Option<Self> {
        let mut fields = text.splitn(3, '_');
        let (topic, index) = (fields.next()?.parse().ok()?, fields.next()?.parse().ok()?);
        let partition = TopicIdPartition { topic, partition: PartitionIndex(index) };
        Some(Self { partition, name: SegmentName::parse(fields.next()?)? })
    }
}

impl fmt::Display for RemoteSegmentId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}_{}_{}", self.partition.topic, self.partition.partition, self.name)
    }
}

impl RemoteAccess {
    pub(super) fn partition_dir(&self, id: TopicIdPartition) -> String {
        partition_dir(self.cluster, id.topic, id.partition.0)
    }

    fn quarantine_dir(&self) -> String {
        format!("{}/quarantine", self.cluster)
    }

    /// Returns the name of the mark which says that two clusters have used the store at the same time.
    pub(super) fn running_copy_mark(&self) -> String {
        format!("{}/running-copy", self.quarantine_dir())
    }

    /// Returns the name of the mark which says that a broker has started on a copied data directory.
    pub(super) fn copied_directory_mark(&self) -> String {
        format!("{}/copied-directory", self.quarantine_dir())
    }

    fn mark(&self, RemoteSegmentId { partition, name }: RemoteSegmentId) -> String {
        format!("{}/{}_{}/{name}", self.quarantine_dir(), partition.topic, partition.partition)
    }
}

impl RemoteStorage {
    /// Updates the status from the marks, and stores this broker's pending marks.
    pub(super) async fn sync_quarantine(&self, access: &RemoteAccess) -> Result<(), ApiError> {
        let marks = self.list_marks(access, self.env.remote_tuning.probe_interval).await?;
        self.update_status(access, &marks);
        if self.may_store_marks() {
            let pending = locked(&self.unstored_marks).clone();
            for mark in pending {
                self.request(access.store.put(mark.clone(), Bytes::from_static(MARK_CONTENT))).await?;
                self.request(access.store.get(mark.clone())).await?;
                locked(&self.unstored_marks).remove(&mark);
            }
        }
        Ok(())
    }

    fn update_status(&self, access: &RemoteAccess, marks: &BTreeSet<String>) {
        let segments = marks.iter().filter_map(|mark| RemoteSegmentId::from_mark(mark));
        let partitions = segments.map(|id| id.partition).collect::<BTreeSet<_>>().len() as u64;
        let (mut status, mark) = (locked(&self.status), access.running_copy_mark());
        if std::mem::replace(&mut status.quarantined_partitions, partitions) == 0 && partitions > 0 {
            tracing::warn!(partitions, "remote storage has quarantined segments, so no objects are deleted");
        }
        status.needs_owner = marks.contains(&access.copied_directory_mark());
        if !std::mem::replace(&mut status.is_shared, marks.contains(&mark)) && status.is_shared {
            tracing::warn!(mark, "a copy of the cluster has used the same objects, so none are deleted");
        }
    }

    pub(super) fn may_store_marks(&self) -> bool {
        self.metadata.image().feature_level >= feature_level::REMOTE_COPY_DETECTION
    }

    /// Returns the object names of the stored marks and of this broker's pending marks.
    async fn list_marks(
        &self,
        access: &RemoteAccess,
        timeout: Duration,
    ) -> Result<BTreeSet<String>, ApiError> {
        let (dir, mut marks) = (access.quarantine_dir(), locked(&self.unstored_marks).clone());
        let stored =
            with_timeout(timeout, access.store.list_files(dir.clone())).await.map_err(unavailable)?;
        marks.extend(stored.iter().map(|mark| format!("{dir}/{}", mark.name)));
        Ok(marks)
    }

    async fn is_quarantined(&self, access: &RemoteAccess, id: RemoteSegmentId) -> Result<bool, ApiError> {
        if locked(&self.unstored_marks).contains(&access.mark(id)) {
            return Ok(true);
        }
        Ok(self.get_if_exists(access, &access.mark(id)).await?.is_some())
    }

    /// Marks a segment.
    pub(super) async fn quarantine(
        &self,
        access: &RemoteAccess,
        id: RemoteSegmentId,
        reason: &str,
    ) -> Result<(), ApiError> {
        if !self.is_quarantined(access, id).await? {
            locked(&self.unstored_marks).insert(access.mark(id));
            tracing::warn!(segment = %id, reason, "quarantined a remote segment");
            self.sync_quarantine(access).await?;
        }
        Ok(())
    }

    /// Quarantines the segments of the partitions that this cluster has never tiered, and that no leader examines.
    pub(super) async fn quarantine_unknown_partitions(&self, access: &RemoteAccess) -> Result<(), ApiError> {
        let mut found = Vec::new();
        for dir in self.request(access.store.list_dirs(access.cluster.to_string())).await? {
            let Ok(topic) = dir.parse::<TopicId>() else { continue };
            let dirs = self.request(access.store.list_dirs(topic_dir(access.cluster, topic))).await?;
            let indexes = dirs.iter().filter_map(|dir| dir.parse().ok().map(PartitionIndex));
            found.extend(indexes.map(|partition| TopicIdPartition { topic, partition }));
        }
        self.metadata.refresh(Instant::now() + self.env.remote_tuning.request_timeout).await?;
        let image = self.metadata.image();
        found.retain(|id| match image.topic_by_id(id.topic) {
            Some(topic) => topic.tiering().epoch == 0 || topic.partition(id.partition).is_none(),
            None => !image.remote_storage.purged_topics.contains(&id.topic),
        });
        for partition in found {
            for name in self.list_segments(access, partition).await? {
                let id = RemoteSegmentId { partition, name };
                self.quarantine(access, id, "the cluster has no such tiered partition").await?;
            }
        }
        Ok(())
    }

    pub(super) async fn list_segments(
        &self,
        access: &RemoteAccess,
        partition: TopicIdPartition,
    ) -> Result<Vec<SegmentName>, ApiError> {
        let dirs = self.request(access.store.list_dirs(access.partition_dir(partition))).await?;
        Ok(dirs.iter().filter_map(|dir| SegmentName::parse(dir)).collect())
    }

    /// Returns the names of a segment's stored objects: the chunks in order, and then the index.
    pub(super) async fn list_objects(
        &self,
        access: &RemoteAccess,
        id: RemoteSegmentId,
    ) -> Result<Vec<String>, ApiError> {
        let dir = id.name.dir(&access.partition_dir(id.partition));
        let mut files = self.request(access.store.list_files(dir.clone())).await?;
        files.retain(|file| is_segment_object(&file.name));
        files.sort_by(|a, b| a.name.cmp(&b.name));
        Ok(files.iter().map(|file| format!("{dir}/{}", file.name)).collect())
    }

    /// Returns the highest end offset of a partition's segments in the store, whether or not a replica lists them.
    ///
    /// # Errors
    /// `RemoteStorageUnavailable`.
    pub async fn stored_end(&self, partition: TopicIdPartition) -> Result<Offset, ApiError> {
        let segments = self.list_segments(&self.for_reading()?, partition).await?;
        Ok(segments.iter().map(|name| name.next).max().unwrap_or_default())
    }

    /// Lists the quarantined segments of the cluster.
    ///
    /// # Errors
    /// `RemoteStorageUnavailable`.
    pub async fn quarantined_segments(&self) -> Result<Vec<RemoteSegmentId>, ApiError> {
        let Ok(access) = self.for_reading() else { return Ok(Vec::new()) };
        let marks = self.list_marks(&access, self.env.remote_tuning.request_timeout).await?;
        Ok(marks.iter().filter_map(|mark| RemoteSegmentId::from_mark(mark)).collect())
    }

    async fn require_quarantined(&self, id: RemoteSegmentId) -> Result<RemoteAccess, ApiError> {
        match self.for_reading() {
            Ok(access) if self.is_quarantined(&access, id).await? => Ok(access),
            _ => Err(ApiError::new(ErrorCode::InvalidRequest, format!("segment {id} is not quarantined"))
                .hint("use an ID from the list of quarantined segments")),
        }
    }

    /// Returns the batches in the stored chunk at `position`, and whether more chunks follow. It needs no index, so
    /// an incomplete upload is readable too.
    ///
    /// # Errors
    /// `InvalidRequest` unless the segment is quarantined, or `RemoteStorageUnavailable`.
    pub async fn read_quarantined(
        &self,
        id: RemoteSegmentId,
        position: usize,
    ) -> Result<(Bytes, bool), ApiError> {
        let access = self.require_quarantined(id).await?;
        let mut chunks = self.list_objects(&access, id).await?;
        chunks.pop_if(|last| *last == id.name.index_object(&access.partition_dir(id.partition)));
        let Some(name) = chunks.get(position) else { return Ok((Bytes::new(), false)) };
        let stored = self.request(access.store.get(name.clone())).await?;
        let batches = decrypt_object(name, stored, access.keys.as_ref())
            .map_err(|error| unavailable(format!("cannot decrypt remote object {name}: {error}")))?;
        Ok((batches, position + 1 < chunks.len()))
    }

    /// Removes a segment's mark, and first its objects unless the partition lists the segment. Returns true if the
    /// objects were deleted. `leader` must be the partition's leader, if the partition exists.
    ///
    /// # Errors
    /// `InvalidRequest` unless the segment is quarantined, `NotLeader`, or `RemoteStorageUnavailable`.
    pub async fn discard_quarantined(
        &self,
        id: RemoteSegmentId,
        leader: Option<&Replica>,
        deadline: Instant,
    ) -> Result<bool, ApiError> {
        self.require_quarantined(id).await?;
        let access = self.for_writing().await?;
        self.metadata.refresh(deadline).await?;
        let exists = self.metadata.image().partition(id.partition.topic, id.partition.partition).is_some();
        let is_listed = match leader {
            _ if !exists => false,
            Some(leader) => id.name.is_in(&*leader.fence_uploads(deadline).await?),
            None => return Err(ApiError::new(ErrorCode::NotReady, "the segment's partition has no leader")),
        };
        if !is_listed {
            for object in self.list_objects(&access, id).await? {
                self.request(access.store.remove(object)).await?;
            }
        }
        locked(&self.unstored_marks).remove(&access.mark(id));
        self.request(access.store.remove(access.mark(id))).await?;
        tracing::info!(segment = %id, deleted = !is_listed, "an operator removed a segment from the quarantine");
        self.sync_quarantine(&access).await?;
        Ok(!is_listed)
    }
}
