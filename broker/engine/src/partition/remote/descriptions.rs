//! Stores what a restore needs besides the segments: the descriptions, and the cluster's keys sealed with a root key.
//!
//! A description is written after the change that it describes, so it can be outdated but never names an uncommitted
//! upload. A restore finds newer segments by listing.

use std::sync::Arc;
use std::time::Duration;

use aws_lc_rs::digest::{SHA256, digest};
use disk::locked;
use encryption::RootKeyId;
use futures::FutureExt as _;
use futures::future::BoxFuture;
use remote_log::{
    RemotePartitionDescription, RemoteTopicDescription, SealingKey, decode_description, description_object,
    encode_description, encode_object, keys_dir,
};
use tokio::time::Instant;
use wire::api_error::ApiError;
use wire::ids::{Offset, TopicId};

use super::connection::{RemoteAccess, RemoteStorage};
use super::leader_context::{PROPOSE_TIMEOUT, TieredLeaderContext};
use super::upload_status::UploadScope;
use crate::metadata::feature_level;

/// Limits how often a long description is rewritten, unless records were deleted.
const REWRITE_BYTES_PER_SECOND: u64 = 64 << 10;

/// A partition's description changes only if this does.
#[derive(Clone, Copy, PartialEq, Eq)]
struct DescribedState {
    log_start: Offset,
    last_upload_id: Option<u64>,
    stable_offset: Offset,
    key: Option<RootKeyId>,
}

/// Keeps the partition's description up to date, and rewrites it daily in case it was lost. Never returns.
pub(super) async fn run(leader: &TieredLeaderContext) {
    let (replica, remote) = (&leader.replica, &leader.remote);
    let (mut described, mut stored_at, mut min_interval) =
        (None::<DescribedState>, Instant::now(), Duration::ZERO);
    let mut failures = 0_u32;
    loop {
        let (state, age) = (current_state(leader), stored_at.elapsed());
        let is_due = described.is_none_or(|old| {
            old.log_start != state.log_start
                || (old != state && age >= min_interval)
                || age >= remote.env.remote_tuning.cleanup_interval
        });
        let is_tiered = || {
            remote.metadata.image().topic_by_id(replica.core().topic).is_some_and(|topic| topic.is_tiered())
        };
        if is_due && remote.stores_descriptions() && is_tiered() {
            match store_partition(leader).boxed().await {
                Ok(bytes) => {
                    (described, stored_at, failures) = (Some(state), Instant::now(), 0);
                    min_interval = Duration::from_secs(bytes / REWRITE_BYTES_PER_SECOND);
                }
                Err(error) => {
                    failures = failures.saturating_add(1);
                    leader.log_failure("description", &error);
                    replica.description_stall.record_failure(UploadScope::Request, error.message);
                    leader.back_off(failures, leader.request_timeout() / 6).await;
                    continue;
                }
            }
        }
        replica.description_stall.clear(UploadScope::Request);
        leader.limits.tick.notified().await;
    }
}

fn current_state(leader: &TieredLeaderContext) -> DescribedState {
    let (replica, list) = (&leader.replica, leader.replica.remote_segments());
    DescribedState {
        log_start: replica.log_start(),
        last_upload_id: list.segments().last().map(|segment| segment.upload_id),
        stable_offset: replica.core().log.last_stable_offset.get().min(list.end().unwrap_or_default()),
        key: leader.remote.key_id(),
    }
}

/// Returns the size of the object.
async fn store_partition(leader: &TieredLeaderContext) -> Result<u64, ApiError> {
    let (replica, remote, core) = (&leader.replica, &leader.remote, leader.replica.core());
    replica.read_index(Instant::now() + PROPOSE_TIMEOUT).await?;
    let _permit = leader.limits.cleanup_requests.acquire().await;
    let access = remote.for_writing().await?;
    let (log_start, list, stable_offset, aborted) = {
        let inner = core.log.lock();
        (
            inner.log.log_start(),
            inner.log.remote_segments(),
            inner.stable_offset(),
            inner.transactions.aborted().clone(),
        )
    };
    let segments = list.segments().iter();
    let description = RemotePartitionDescription {
        log_start: log_start.0,
        segments: segments
            .map(|segment| (segment.base.0, segment.next.0, segment.upload_id, segment.index_crc))
            .collect(),
        stable_offset: stable_offset.0,
        aborted: aborted.values().map(|range| (range.producer.0, range.first, range.last)).collect(),
    };
    let name = description_object(access.cluster, core.topic, Some(core.partition.0));
    let key = remote.sealing_key(&access);
    let object = remote.env.io.run(move || encode_description(name, &description, key.as_ref())).await;
    let bytes = object.content.len() as u64;
    remote.put_verified(&access, object).await.map(|()| bytes)
}

impl RemoteStorage {
    /// Returns true if this broker writes descriptions and keys.
    pub fn stores_descriptions(&self) -> bool {
        !self.config.read_only && self.metadata.image().feature_level >= feature_level::REMOTE_DESCRIPTIONS
    }

    /// Returns the ID of the key that encrypts new objects.
    pub fn key_id(&self) -> Option<RootKeyId> {
        self.for_reading().ok()?.key_id()
    }

    /// Stores a topic's description. `None` marks the stored description of a purged topic as deleted, because
    /// its objects can outlast it.
    ///
    /// # Errors
    /// As [`RemoteStorage::for_writing`].
    pub fn describe_topic(
        &self,
        topic: TopicId,
        mut description: Option<RemoteTopicDescription>,
    ) -> BoxFuture<'_, Result<(), ApiError>> {
        Box::pin(async move {
            let access = self.for_writing().await?;
            let name = description_object(access.cluster, topic, None);
            if description.is_none() {
                let stored = self.get_if_exists(&access, &name).await?.unwrap_or_default();
                let old =
                    decode_description::<RemoteTopicDescription>(&name, stored, access.keys.as_ref()).ok();
                description = old
                    .filter(|old| !old.is_deleted)
                    .map(|old| RemoteTopicDescription { is_deleted: true, ..old });
            }
            let Some(description) = description else { return Ok(()) };
            let object = encode_description(name, &description, self.sealing_key(&access).as_ref());
            self.put_verified(&access, object).await
        })
    }

    /// Stores the cluster's keys under this broker's root key: when either has changed, and daily. The name has both
    /// IDs, so a copy of the cluster or a broker with old metadata cannot overwrite a key (I17).
    pub(super) async fn store_keys(&self, access: &RemoteAccess) -> Result<(), ApiError> {
        let root_key = self.encrypted_disk.as_ref().and_then(|disk| disk.root_key());
        let Some((key, newest)) = root_key.zip(access.key_id()).filter(|_| self.stores_descriptions()) else {
            return Ok(());
        };
        let name = format!("{}/{}-{newest}", keys_dir(access.cluster), key.id());
        let is_current = |(stored, at): &(String, Instant)| {
            *stored == name && at.elapsed() < self.env.remote_tuning.cleanup_interval
        };
        if !locked(&self.stored_keys).as_ref().is_some_and(is_current) {
            let state = self.metadata.image().remote_storage.clone();
            let lines = state.keys.iter().map(|key| key.0.as_str()).collect::<Vec<_>>().join("\n");
            // Brokers with one root key must write the same bytes, or they could not read their own object back.
            // The salt is a keyed hash of the name and the content, so it repeats only for an identical object.
            let digest = key.hash_digest(digest(&SHA256, format!("{name}\n{lines}").as_bytes()).as_ref());
            let salt = std::array::from_fn(|at| digest[at % digest.len()]);
            let key = SealingKey { key, random: Arc::new(move || salt) };
            self.put_verified(access, encode_object(name.clone(), lines.into(), Some(&key)).0).await?;
            *locked(&self.stored_keys) = Some((name, Instant::now()));
        }
        Ok(())
    }
}
