//! Copies the records of the partitions that this broker leads.

use std::collections::BTreeMap;
use std::convert::Infallible;
use std::time::Duration;

use api::{CopiedChunk, CopyCheckpoint, MirrorChange, MirrorState, PartitionCopyState};
use bytes::Bytes;
use engine::metadata::topic::setting_table::DELETE_RETENTION_MS;
use futures::future::{AbortHandle, abortable, join};
use futures::stream::FuturesUnordered;
use futures::{FutureExt as _, StreamExt as _};
use mutant::Mutant;
use tokio::time::{Instant, MissedTickBehavior, interval, sleep};
use wire::api_error::ApiError;
use wire::collect_map::CollectMap;
use wire::error_code::ErrorCode;
use wire::ids::{Offset, TopicIdPartition};
use wire::record::{BatchHeader, RecordError, dense, records_in, retain_records, split_batches};

use crate::context::{CopiedTopic, CopyError, MirrorContext, POLL_INTERVAL, call_source, not_ready};
use crate::fetch_queue::FetchKind;
use crate::mirror_memory::BufferedBytes;
use crate::progress::LagTracker;
use crate::schemas;
use crate::source::{FetchPosition, FetchedPartition};
use crate::tail_check::{check_source_end, compare_tail, is_compacted};

const MIN_RETRY_BACKOFF: Duration = Duration::from_millis(100);
const MAX_RETRY_BACKOFF: Duration = Duration::from_secs(2);
/// Interval at which a paused mirror reads the source's end offsets, to keep its lag current.
const PAUSED_POLL_INTERVAL: Duration = Duration::from_secs(1);
const CHECKPOINT_INTERVAL: Duration = Duration::from_secs(60);
const SETTINGS_POLL_INTERVAL: Duration = Duration::from_secs(2);

/// Runs one [`PartitionCopier`] for each copied partition that this broker leads, until the future is dropped.
pub(crate) async fn run(context: &MirrorContext) {
    let mut copiers = FuturesUnordered::new();
    let mut running: BTreeMap<TopicIdPartition, AbortHandle> = BTreeMap::new();
    let mut ticks = interval(POLL_INTERVAL);
    ticks.set_missed_tick_behavior(MissedTickBehavior::Delay);
    loop {
        tokio::select! {
            biased;
            _ = ticks.tick() => {}
            Some(_) = copiers.next() => continue,
        }
        let mut previous = std::mem::take(&mut running);
        for topic in context.copied_topics() {
            for id in topic.partitions() {
                if context.api.mirrors.local_partition(id).is_none() {
                    continue;
                }
                let handle = previous.remove(&id).unwrap_or_else(|| {
                    let (copier, handle) =
                        abortable(PartitionCopier::new(context, topic.clone(), id).run().boxed());
                    copiers.push(copier);
                    handle
                });
                running.insert(id, handle);
            }
        }
        previous.values().for_each(AbortHandle::abort);
        context.progress.partitions().retain(|id, _| running.contains_key(id));
    }
}

/// Stores when each partition last caught up, so that a new leader knows for how long the copy has been behind.
pub(crate) async fn store_checkpoints(context: &MirrorContext) {
    loop {
        sleep(CHECKPOINT_INTERVAL).await;
        let checkpoints: Vec<_> =
            context.progress.partitions().iter().map(|(id, tracker)| (*id, tracker.checkpoint)).collect();
        if !checkpoints.is_empty() {
            // An outdated checkpoint only overstates the lag.
            let _ = context.apply(MirrorChange::Checkpoint(checkpoints)).await;
        }
    }
}

/// Samples the `delete_retention_ms` of a Kafka source's compacted topics, unless the mirror is paused.
pub(crate) async fn watch_tombstone_retention(context: &MirrorContext) {
    while context.source.altair.is_none() && context.mirror().is_ok_and(|mirror| mirror.state.is_copying()) {
        let compacted = context.copied_topics().into_iter().filter(|topic| topic.local.is_compacted());
        let (ids, names): (Vec<_>, Vec<_>) =
            compacted.map(|topic| (topic.local.id, topic.local.name.clone())).unzip();
        let now_ms = context.api.access.now_ms();
        let described = match names.is_empty() {
            true => Ok(Vec::new()),
            false => call_source(context.source.reader.topic_settings(&names)).await,
        };
        if let Ok(described) = described {
            let retentions = ids.into_iter().zip(described).filter_map(|(id, topic)| {
                Some((id, topic.settings.get(DELETE_RETENTION_MS)?.parse::<u64>().ok()?))
            });
            context.progress.tombstone_retention().record(&retentions.collect_map(), now_ms);
        }
        sleep(SETTINGS_POLL_INTERVAL).await;
    }
    context.progress.tombstone_retention().interrupt();
}

/// Copies one partition. Fetches the next chunk while the previous one is being appended.
struct PartitionCopier<'a> {
    context: &'a MirrorContext,
    topic: CopiedTopic,
    id: TopicIdPartition,
}

impl<'a> PartitionCopier<'a> {
    fn new(context: &'a MirrorContext, topic: CopiedTopic, id: TopicIdPartition) -> Self {
        let stored = context
            .mirror()
            .ok()
            .and_then(|mirror| mirror.topics.get(&topic.local.name)?.checkpoints.get(&id.partition).copied());
        // The current time would reset the lag time at every restart before the first checkpoint.
        let created_ms = context.mirror().map_or(0, |mirror| mirror.created_ms).max(topic.local.created_ms);
        let initial = CopyCheckpoint { caught_up_ms: created_ms, tombstone_end: 0 };
        context.progress.partitions().entry(id).or_insert_with(|| LagTracker::new(stored.unwrap_or(initial)));
        Self { context, topic, id }
    }

    async fn run(self) {
        let mut backoff = MIN_RETRY_BACKOFF;
        loop {
            let started = Instant::now();
            let is_paused = self.context.mirror().is_ok_and(|mirror| mirror.state == MirrorState::Paused);
            let Err(error) = if is_paused { self.watch_lag().await } else { self.copy().await };
            let text = match &error {
                CopyError::Transient(error) => format!("{error:#}"),
                CopyError::Stop(reason) => reason.clone(),
            };
            if self.context.progress.update(self.id, |tracker| tracker.error.replace(text.clone())).is_none()
            {
                tracing::debug!(topic = self.topic.local.name, partition = %self.id.partition, error = text, "mirroring failed");
            }
            if let CopyError::Stop(reason) = error {
                // If the stop is not stored, the next attempt detects the problem again.
                let _ = self.context.stop_topic(&self.topic.local.name, Some(self.id.topic), reason).await;
            }
            if started.elapsed() > MAX_RETRY_BACKOFF {
                backoff = MIN_RETRY_BACKOFF;
            }
            sleep(backoff).await;
            backoff = MAX_RETRY_BACKOFF.min(backoff * 2);
        }
    }

    fn local_state(&self) -> Result<PartitionCopyState, ApiError> {
        let state = self.context.api.mirrors.local_partition(self.id);
        let state = state.ok_or_else(|| not_ready("this broker no longer leads the partition"))?;
        self.context.progress.update(self.id, |tracker| tracker.record_local_end(state.end.0));
        Ok(state)
    }

    fn record_source_end(&self, fetched: &FetchedPartition) {
        let now_ms = self.context.api.access.now_ms();
        self.context
            .progress
            .update(self.id, |tracker| tracker.record_source_end(fetched.end_offset, now_ms));
    }

    async fn watch_lag(&self) -> Result<Infallible, CopyError> {
        loop {
            let position = self.topic.position(self.id.partition, self.local_state()?.end.0);
            let (fetched, _) = self.context.fetches.fetch(FetchKind::Bounds, position).await?;
            self.record_source_end(&fetched);
            sleep(PAUSED_POLL_INTERVAL).await;
        }
    }

    async fn copy(&self) -> Result<Infallible, CopyError> {
        let (mut log, mut epoch) = self.verify().await?;
        let mut position = self.topic.position(self.id.partition, log.end);
        let mut pending = None;
        loop {
            let fetch = self.context.fetches.fetch(FetchKind::Records, position.clone());
            let (fetched, appended) = join(fetch, self.append(pending.take())).await;
            appended?;
            let (mut fetched, permit) = fetched.map_err(|error| stop_if_unusable(&position, error))?;
            check_source_end(&fetched, &position, log.end)?;
            self.record_source_end(&fetched);
            // A later response can come from a replica with an older log start offset. The skipped offsets must
            // still count as lost instead of becoming a gap.
            log.start = log.start.max(fetched.log_start);
            if fetched.log_start > position.offset {
                position.offset = fetched.log_start;
                continue;
            }
            if *epoch.get_or_insert(fetched.leader_epoch) != fetched.leader_epoch {
                // An unclean recovery may have replaced records that were already copied.
                drop(permit);
                (log, epoch) = self.verify().await?;
                position.offset = log.end;
                continue;
            }
            let mut batches = batches_from(fetched.batches.clone(), log.end)
                .map_err(|error| stop_if_unusable(&position, error.into()))?;
            if let Some((index, error)) = schemas::first_blocked_batch(self.context, &batches).await {
                batches.truncate(index);
                let last = batches.last().ok_or(error)?;
                fetched.next_offset = BatchHeader::parse(last).map_err(ApiError::from)?.next_offset().0;
            }
            self.check_tombstones(&position, &fetched, &batches, log.start >= log.end).await?;
            let (next_offset, log_start) = (Offset(fetched.next_offset), Offset(log.start));
            pending =
                Some((CopiedChunk { offset: Offset(log.end), batches, next_offset, log_start }, permit));
            (log.end, position.offset) = (fetched.next_offset, fetched.next_offset);
        }
    }

    /// Compares the copy with the source. Returns the offsets of the copy and the source's leader epoch.
    async fn verify(&self) -> Result<(std::ops::Range<u64>, Option<u64>), CopyError> {
        let state = self.local_state()?;
        let log = state.log_start.0..state.end.0;
        let epoch =
            compare_tail(self.context, &self.topic, self.id.partition, log.clone(), None).boxed().await?;
        Ok((log, epoch))
    }

    async fn append(&self, pending: Option<(CopiedChunk, Option<BufferedBytes>)>) -> Result<(), CopyError> {
        let Some((chunk, _permit)) = pending else { return Ok(()) };
        let (offset, deadline) = (chunk.offset.0, self.context.local_request()?.deadline);
        let appended = self.context.api.mirrors.append_copy(self.id, chunk, deadline).await;
        let end = appended
            .map_err(|error| stop_if_unusable(&self.topic.position(self.id.partition, offset), error))?;
        self.context.progress.update(self.id, |tracker| tracker.record_local_end(end.0));
        Ok(())
    }

    /// Fails if the source may have removed a tombstone for a record that the copy has. The copy would keep
    /// that key forever.
    async fn check_tombstones(
        &self,
        position: &FetchPosition,
        fetched: &FetchedPartition,
        batches: &[Bytes],
        is_copy_empty: bool,
    ) -> Result<(), CopyError> {
        if fetched.next_offset <= position.offset {
            return Ok(());
        }
        let (now_ms, image) = (self.context.api.access.now_ms(), self.context.image());
        let policy = image.topic_by_id(self.id.topic).unwrap_or(&self.topic.local).cleanup_policy();
        if is_copy_empty {
            // Tombstones that the source has already removed apply only to records that the copy will never
            // have. Kafka reports no horizon, so the checkpoint holds the end of the initial copy.
            let initial_end = if policy.compacts { fetched.end_offset } else { 0 };
            let tombstone_end = fetched.tombstone_horizon.unwrap_or(initial_end);
            let checkpoint = CopyCheckpoint { caught_up_ms: now_ms, tombstone_end };
            if policy.compacts || tombstone_end > position.offset {
                self.context.apply(MirrorChange::Checkpoint(vec![(self.id, checkpoint)])).await?;
            }
            self.context.progress.update(self.id, |tracker| tracker.checkpoint = checkpoint);
            return Ok(());
        }
        let checkpoint = self.context.progress.update(self.id, |tracker| tracker.checkpoint);
        let may_have_missed = match fetched.tombstone_horizon {
            Some(horizon) => {
                let records: u64 = batches.iter().map(|batch| u64::from(records_in(batch))).sum();
                let has_gap = records < fetched.next_offset - position.offset;
                has_gap && horizon > position.offset.max(checkpoint.tombstone_end)
            }
            None if !fetched.has_compacted_gap => false,
            None => {
                let (observed_since_ms, lowest_ms) = {
                    let history = self.context.progress.tombstone_retention();
                    (
                        history.observed_since(now_ms),
                        history.lowest_since(self.id.topic, checkpoint.caught_up_ms),
                    )
                };
                // The initial copy always has gaps, so it would have to start again after every interruption.
                if position.offset >= checkpoint.tombstone_end
                    && observed_since_ms.is_none_or(|since_ms| since_ms > checkpoint.caught_up_ms)
                    && (policy.compacts || is_compacted(self.context, &self.topic).await?)
                {
                    return Err(CopyError::Stop(format!(
                        "the source cluster compacted {} while the mirror was paused or disconnected, so it may \
                         have removed tombstones that were not copied yet",
                        position.partition
                    )));
                }
                let lag_ms =
                    u64::try_from(now_ms.saturating_sub(checkpoint.caught_up_ms)).unwrap_or_default();
                lag_ms > policy.delete_retention_ms.min(lowest_ms.unwrap_or(u64::MAX))
            }
        };
        if !may_have_missed {
            return Ok(());
        }
        Err(CopyError::Stop(format!(
            "the mirror lagged for longer than delete_retention_ms, so the source cluster may have removed \
             tombstones of {} that were not copied yet",
            position.partition
        )))
    }
}

/// Stops the topic for batches that no retry can copy.
fn stop_if_unusable(position: &FetchPosition, error: ApiError) -> CopyError {
    use ErrorCode::{
        CorruptBatch, InvalidRecord, InvalidRequest, UnsupportedCompression, UnsupportedVersion,
    };
    match error.code {
        CorruptBatch | InvalidRecord | InvalidRequest | UnsupportedCompression | UnsupportedVersion => {
            CopyError::Stop(format!(
                "cannot copy {} from offset {}: {error:#}",
                position.partition, position.offset
            ))
        }
        _ => CopyError::Transient(error),
    }
}

/// Splits `batches`, and removes the empty ones and all records before `offset`.
fn batches_from(batches: Bytes, offset: u64) -> Result<Vec<Bytes>, RecordError> {
    let mut kept = Vec::new();
    for batch in split_batches(batches) {
        let (header, batch) = batch?;
        if header.record_count == 0 {
            continue;
        }
        if header.base_offset >= offset {
            kept.push(batch);
        } else if let Some(rest) = retain_records(&batch, |record| record.0 >= offset)? {
            kept.extend(dense(&rest)?);
        }
    }
    if mutant::is_active(Mutant::CopiedBatchDropped) && kept.len() > 1 {
        kept.remove(0);
    }
    Ok(kept)
}

#[cfg(test)]
mod tests {
    use wire::ids::LeaderEpoch;
    use wire::record::{Compression, RecordBatchBuilder, filler};

    use super::*;

    #[test]
    fn batch_that_starts_before_the_end_of_the_copy_is_cut() {
        let mut builder = RecordBatchBuilder::new(Compression::None);
        (0..4).for_each(|_| builder.push(0, None, Some(b"value"), &[]));
        let fetched = Bytes::from([builder.build().unwrap(), filler(4..9, LeaderEpoch(0))].concat());
        let offsets = |from| -> Vec<_> {
            let batches = batches_from(fetched.clone(), from).unwrap();
            let headers = batches.iter().map(|batch| BatchHeader::parse(batch).unwrap());
            headers.map(|header| (header.base_offset, header.record_count)).collect()
        };
        assert_eq!((offsets(0), offsets(3), offsets(4)), (vec![(0, 4)], vec![(3, 1)], vec![]));
    }
}
