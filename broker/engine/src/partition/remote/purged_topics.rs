//! Deletes the objects of purged topics, and quarantines those of unknown topics. Runs on the metadata leader.
//!
//! **Why this is safe (I11):** only a committed purge puts a topic on the list, a purge cannot be undone, and topic
//! IDs are never reused. Even a deposed leader with a stale image therefore deletes nothing that is needed.
//!
//! A PUT can take effect after its timeout, and a fenced broker may not know of the purge. A topic stays on the list
//! until its prefix has been empty, and no broker has been fenced, for several request timeouts.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use futures::{FutureExt as _, StreamExt as _, TryStreamExt as _};
use object_storage::{ObjectStore, StoreError};
use remote_log::{descriptions_dir, topic_dir};
use tokio::time::Instant;
use uuid::Uuid;
use wire::api_error::ApiError;
use wire::collect_map::CollectMap;
use wire::ids::TopicId;

use super::connection::{RemoteAccess, RemoteStorage, with_timeout};
use crate::metadata::remote_storage::RemoteStorageCommand;
use crate::runtime::{TaskInterval, TaskScope, TaskSubject};

/// How long a prefix must stay empty, in request timeouts.
const GRACE_PERIOD_TIMEOUTS: u32 = 5;
const MAX_CONCURRENT_DELETES: usize = 16;

/// Spawns the task that empties the prefixes of purged topics.
pub(crate) fn spawn(remote: Arc<RemoteStorage>, tasks: &TaskScope) {
    let tuning = remote.env.remote_tuning;
    let interval = TaskInterval::new(tuning.probe_interval).cancel_safe();
    let state = (remote, BTreeMap::<TopicId, Instant>::new(), Instant::now());
    tasks.every("scanning remote storage", interval, state, move |(remote, empty_since, next_scan)| {
        Box::pin(async move {
            let started = Instant::now();
            let result = sweep(remote, next_scan).boxed().await;
            let failure = result.as_ref().err().filter(|_| !remote.config.read_only).map(ToString::to_string);
            let empty = result.unwrap_or_else(|error| {
                tracing::debug!(%error, "failed to check remote storage for deleted and unknown topics");
                Vec::new()
            });
            let with_time =
                |topic: TopicId| (topic, empty_since.get(&topic).copied().unwrap_or_else(Instant::now));
            *empty_since = empty.into_iter().map(with_time).collect_map();
            if remote.metadata.image().brokers.values().any(|broker| broker.fenced) {
                empty_since.clear();
            }
            let grace_period = tuning.request_timeout * GRACE_PERIOD_TIMEOUTS;
            let done: Vec<TopicId> = empty_since
                .iter()
                .filter(|(_, since)| **since + grace_period <= started)
                .map(|(id, _)| *id)
                .collect();
            if !done.is_empty() {
                // If this fails, the next pass proposes it again.
                remote
                    .propose(RemoteStorageCommand::CompletePurge(done))
                    .await
                    .map_err(|error| error.to_string())?;
            }
            failure.map_or(Ok(()), Err)
        })
    });
}

/// Deletes the objects of all purged topics. Returns the topics that had none.
async fn sweep(remote: &RemoteStorage, next_scan: &mut Instant) -> Result<Vec<TopicId>, ApiError> {
    let (state, mut empty) = (remote.metadata.image().remote_storage.clone(), Vec::new());
    let is_scan_due = state.location.is_some() && *next_scan <= Instant::now();
    if (state.purged_topics.is_empty() && !is_scan_due) || !remote.metadata.is_leader() {
        return Ok(empty);
    }
    let (access, tuning) = (remote.for_writing().await?, remote.env.remote_tuning);
    let (RemoteAccess { store, cluster, .. }, timeout) = (access.clone(), tuning.request_timeout);
    let existing = remote.request(store.list_dirs(cluster.to_string())).await?;
    let has_objects = state.purged_topics.iter().any(|topic| existing.contains(&topic.to_string()));
    let is_suspended = remote.is_deletion_suspended();
    if is_scan_due || (has_objects && !is_suspended) {
        remote.quarantine_unknown_partitions(&access).await?;
        *next_scan = Instant::now() + tuning.cleanup_interval;
    }
    if has_objects && (is_suspended || !remote.may_delete(&access).await?) {
        return Ok(empty);
    }
    for &topic in &state.purged_topics {
        if !existing.contains(&topic.to_string()) {
            empty.push(topic);
            continue;
        }
        let result = delete_topic_objects(&*store, cluster, topic, timeout).await;
        let task = "deleting the remote objects of a deleted topic";
        remote.env.tasks.failures().record_slow(task, TaskSubject::Topic(topic), timeout, &result);
        match result {
            Ok(0) => empty.push(topic),
            Ok(objects) => tracing::info!(%topic, objects, "deleted the remote objects of a deleted topic"),
            Err(error) => {
                tracing::warn!(%topic, %error, "failed to delete the remote objects of a deleted topic");
                remote.record_error(&error);
            }
        }
    }
    Ok(empty)
}

/// Returns the number of deleted objects. Lists one segment at a time, because a topic can have millions of objects.
async fn delete_topic_objects(
    store: &dyn ObjectStore,
    cluster: Uuid,
    topic: TopicId,
    timeout: Duration,
) -> Result<usize, StoreError> {
    let (topic_dir, mut deleted) = (topic_dir(cluster, topic), 0);
    for partition in with_timeout(timeout, store.list_dirs(topic_dir.clone())).await? {
        for segment in with_timeout(timeout, store.list_dirs(format!("{topic_dir}/{partition}"))).await? {
            deleted += delete_dir(store, &format!("{topic_dir}/{partition}/{segment}"), timeout).await?;
        }
    }
    // Until now, the description has told a restore that the remaining segments belong to a deleted topic.
    Ok(deleted + delete_dir(store, &descriptions_dir(cluster, topic), timeout).await?)
}

async fn delete_dir(store: &dyn ObjectStore, dir: &str, timeout: Duration) -> Result<usize, StoreError> {
    let files = with_timeout(timeout, store.list_files(dir.to_owned())).await?;
    let deleted = files.len();
    futures::stream::iter(files)
        .map(Ok)
        .try_for_each_concurrent(MAX_CONCURRENT_DELETES, |file| {
            with_timeout(timeout, store.remove(format!("{dir}/{}", file.name)))
        })
        .await?;
    Ok(deleted)
}
