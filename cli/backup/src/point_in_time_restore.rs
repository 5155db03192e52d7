//! Point-in-time restore: reconstructs topics at a time between two runs.
//!
//! Non-transactional records are truncated at the first one with a later timestamp. Transactions are selected
//! by the decision time in their commit markers, which is the same in all partitions.
//!
//! Transactions after the earlier run are restored only if all their records and offsets can be. That depends
//! only on the two manifests, so topics that are restored by separate commands stay consistent. Otherwise a
//! topic is restored to before the first such transaction.

use std::collections::BTreeMap;
use std::sync::Arc;

use bytes::Bytes;
use wire::api_error::ApiError;
use wire::collect_map::CollectMap;
use wire::place::time_text;
use wire::record::{BatchHeader, Marker, read_marker, split_batches};

use crate::batch_editing::first_offset_at_timestamp;
use crate::excluded_batches::ExcludedBatches;
use crate::file_naming;
use crate::manifest_format::{OffsetBackup, PartitionBackup, RunManifest, TopicBackup, is_compacted};
use crate::progress_counters::CopyProgress;
use crate::restore_partition::RecordFileReader;
use crate::store::BackupStore;

const REASON_COMPACTED: &str = "compaction removed newer records before the next backup ran";
const REASON_EXPIRED: &str = "newer records were deleted before the next backup ran";
const REASON_OFFSETS_UNKNOWN: &str =
    "later transactions may have committed consumer group offsets that are not in any backup";
const REASON_RECORDS_MISSING: &str =
    "later transactions may have records that were compacted or deleted before the next backup";

/// The state of a topic that was selected for a restore.
#[derive(Debug, Clone)]
pub(crate) struct TopicRestorePoint {
    /// The topic, truncated at `time_ms`.
    pub(crate) topic: TopicBackup,
    /// The manifest that holds the groups and queues to restore with the topic.
    pub(crate) run: Arc<RunManifest>,
    /// The time up to which the topic is complete, in Unix milliseconds.
    pub(crate) time_ms: i64,
    /// The batches in its files that are not restored, by partition.
    pub(crate) exclusions: BTreeMap<u32, ExcludedBatches>,
    /// Reasons why the topic is not complete up to the requested time.
    pub(crate) warnings: Vec<String>,
}

/// The latest time that can be restored, if it is before the requested time, and the reason.
type RestorableTimeAndReason = (i64, &'static str);

/// Two consecutive runs, and the requested time between them.
pub(crate) struct AdjacentBackupRuns<'a> {
    store: &'a BackupStore,
    backup: &'a str,
    previous: &'a RunManifest,
    next: &'a RunManifest,
    until_ms: i64,
    /// Why the transactions after `previous` cannot be restored.
    transaction_blocker: Option<&'static str>,
    /// The groups and queues that match the restored transactions.
    positions: Arc<RunManifest>,
}

impl<'a> AdjacentBackupRuns<'a> {
    pub(crate) fn new(
        store: &'a BackupStore,
        backup: &'a str,
        previous: &'a RunManifest,
        next: &'a RunManifest,
        until_ms: i64,
    ) -> Self {
        let transaction_blocker =
            if next.transactions.is_none() || !are_offsets_known(previous, next, until_ms) {
                Some(REASON_OFFSETS_UNKNOWN)
            } else {
                (!are_transactions_complete(previous, next)).then_some(REASON_RECORDS_MISSING)
            };
        let groups = if transaction_blocker.is_none() { &next.groups } else { &previous.groups }.clone();
        let positions = Arc::new(RunManifest {
            groups,
            queues: previous.queues.clone(),
            schemas: previous.schemas.clone(),
            users: previous.users.clone(),
            ..RunManifest::default()
        });
        Self { store, backup, previous, next, until_ms, transaction_blocker, positions }
    }

    /// Extends a topic of the previous run; `None` if the next run does not have it.
    pub(crate) async fn extend(&self, topic: &TopicBackup) -> Result<Option<TopicRestorePoint>, ApiError> {
        let Some(next) = self.next.topics.iter().find(|next| next.id == topic.id) else { return Ok(None) };
        self.truncate_topic(topic, next).await.map(Some)
    }

    /// Truncates a topic that only the next run has. Returns `None` if it had no records at the requested
    /// time.
    pub(crate) async fn truncate_new_topic(
        &self,
        next: &TopicBackup,
    ) -> Result<Option<TopicRestorePoint>, ApiError> {
        let empty =
            TopicBackup { partitions: next.partitions.iter().map(empty_partition).collect(), ..next.clone() };
        let selected = self.truncate_topic(&empty, next).await?;
        Ok((selected.topic.records() > 0 || selected.time_ms < self.until_ms).then_some(selected))
    }

    async fn truncate_topic(
        &self,
        previous: &TopicBackup,
        next: &TopicBackup,
    ) -> Result<TopicRestorePoint, ApiError> {
        let (mut selected, limit) = self.truncate_partitions(previous, next, self.until_ms).await?;
        if let Some((reached_ms, reason)) = limit {
            // Truncate the other partitions at the same time.
            (selected, _) = self.truncate_partitions(previous, next, reached_ms).await?;
            let (reached, until) = (time_text(reached_ms.max(0)), time_text(self.until_ms));
            selected
                .warnings
                .push(format!("{} is restored as of {reached}, not {until}: {reason}", previous.name));
        }
        Ok(selected)
    }

    /// Truncates non-transactional records at `time_ms`, and transactions at the requested time.
    async fn truncate_partitions(
        &self,
        previous: &TopicBackup,
        next: &TopicBackup,
        time_ms: i64,
    ) -> Result<(TopicRestorePoint, Option<RestorableTimeAndReason>), ApiError> {
        let (topic_dir, progress) = (file_naming::topic_dir(self.backup, &next.id), CopyProgress::default());
        let may_be_compacted = is_compacted(&previous.config) || is_compacted(&next.config);
        let (mut partitions, mut exclusions, mut limits) = (Vec::new(), BTreeMap::new(), Vec::new());
        for (index, later) in (0..).zip(&next.partitions) {
            let earlier =
                previous.partitions.get(partitions.len()).cloned().unwrap_or_else(|| empty_partition(later));
            let default_compacted_offset = if may_be_compacted { u64::MAX } else { 0 };
            let mut scan = RestoreCutoffScanner {
                interval: self,
                earlier: &earlier,
                time_ms,
                compacted_offset: later
                    .compaction
                    .map_or(default_compacted_offset, |compaction| compaction.offset),
                end: earlier.end,
                newest_ms: self.previous.moment_ms,
                first_gap: None,
                limit: None,
                exclusions: ExcludedBatches::default(),
            };
            let source =
                RecordFileReader { store: self.store, topic_dir: &topic_dir, index, progress: &progress };
            partitions.push(scan.run(source, later).await?);
            limits.extend(scan.limit);
            exclusions.insert(index, scan.exclusions);
        }
        // A partition that was added after the previous run is known to have existed at the requested time
        // only if it has a record.
        while partitions.len() > previous.partitions.len()
            && partitions.last().is_some_and(|last| last.start == last.end)
        {
            partitions.pop();
        }
        let topic = TopicBackup { partitions, ..previous.clone() };
        let warnings = [self.previous.warnings.as_slice(), self.next.warnings.as_slice()].concat();
        let selected =
            TopicRestorePoint { topic, run: self.positions.clone(), time_ms, exclusions, warnings };
        let limit = limits.into_iter().map(|(ms, reason)| (ms.max(self.previous.moment_ms), reason)).min();
        Ok((selected, limit.filter(|(reached_ms, _)| *reached_ms < self.until_ms)))
    }
}

/// Scans the batches that the next run adds to a partition, and finds the truncation point.
struct RestoreCutoffScanner<'a> {
    interval: &'a AdjacentBackupRuns<'a>,
    /// The partition in the previous run.
    earlier: &'a PartitionBackup,
    time_ms: i64,
    /// The next run may lack records below this offset.
    compacted_offset: u64,
    /// The offset after the last batch to restore.
    end: u64,
    /// The largest timestamp so far.
    newest_ms: i64,
    /// The values of `end` and `newest_ms` at the first offset whose record compaction may have removed.
    first_gap: Option<(u64, i64)>,
    limit: Option<RestorableTimeAndReason>,
    exclusions: ExcludedBatches,
}

impl RestoreCutoffScanner<'_> {
    async fn run(
        &mut self,
        source: RecordFileReader<'_>,
        later: &PartitionBackup,
    ) -> Result<PartitionBackup, ApiError> {
        let mut backup = self.earlier.clone();
        if !continues(&backup, later) {
            self.record_limit((i64::MIN, REASON_EXPIRED));
            return Ok(backup);
        }
        let stable = backup.stable_offset();
        for file in later.files.iter().filter(|file| file.end > stable) {
            for batch in split_batches(source.read(file).await?) {
                let (header, batch) = batch?;
                if header.next_offset().0 > stable {
                    self.add(&header, batch)?;
                }
            }
            if self.exclusions.non_transactional_end.is_some() && !later.transactional {
                break;
            }
        }
        let is_compacted_before =
            self.compacted_offset <= self.exclusions.non_transactional_end.unwrap_or(later.end);
        match self.first_gap {
            // The records that superseded the missing ones are restored too. Use only the next run, because
            // the previous run may have keys that were deleted since.
            Some(_) if is_compacted_before && !later.transactional => backup = later.clone(),
            first_gap => {
                if let Some((end, reached_ms)) = first_gap {
                    self.end = end;
                    self.record_limit((reached_ms, REASON_COMPACTED));
                }
                // The next run has the transactions that the provisional files lack.
                let from = if self.interval.transaction_blocker.is_none() { stable } else { backup.end };
                backup.files.retain(|file| file.first < from);
                backup.files.extend(later.files.iter().filter(|file| file.end > from));
            }
        }
        backup.end = self.end.max(backup.start);
        backup.files.retain(|file| file.first < backup.end);
        Ok(backup)
    }

    fn add(&mut self, header: &BatchHeader, batch: Bytes) -> Result<(), ApiError> {
        let is_before_cut = self.exclusions.non_transactional_end.is_none();
        if is_before_cut && header.has_gaps() && header.base_offset < self.compacted_offset {
            self.first_gap.get_or_insert((self.end, self.newest_ms));
        }
        if header.is_control() {
            return self.add_marker(header, &batch);
        }
        let is_new = header.next_offset().0 > self.earlier.end;
        if header.is_transactional() {
            if is_new || self.interval.transaction_blocker.is_none() {
                self.exclusions.add_batch(header);
            }
        } else if is_before_cut && is_new && header.record_count > 0 {
            // Timestamps need not be monotonic, so truncate at the first record at or after `time_ms`.
            self.exclusions.non_transactional_end =
                first_offset_at_timestamp(batch, self.earlier.end, self.time_ms)?;
            if self.exclusions.non_transactional_end != Some(header.base_offset) {
                self.end = self.exclusions.non_transactional_end.unwrap_or(header.next_offset().0);
            }
        }
        if is_new && header.record_count > 0 {
            self.newest_ms = self.newest_ms.max(header.max_timestamp.saturating_add(1));
        }
        Ok(())
    }

    fn add_marker(&mut self, header: &BatchHeader, batch: &[u8]) -> Result<(), ApiError> {
        // Record files contain no aborted batches, so abort markers can be ignored.
        let Marker::Commit(stamp) = read_marker(batch)? else { return Ok(()) };
        let AdjacentBackupRuns { previous, until_ms, transaction_blocker, .. } = *self.interval;
        let is_in_previous = previous
            .transactions
            .as_ref()
            .zip(stamp)
            .is_some_and(|(decided, stamp)| decided.contains(stamp.number));
        let decided_ms = stamp.map_or(header.max_timestamp, |stamp| stamp.decided_ms);
        match transaction_blocker {
            Some(_) if is_in_previous => {}
            Some(reason) => self.record_limit((decided_ms, reason)),
            None => {
                let is_included = is_in_previous || decided_ms < until_ms;
                self.exclusions.add_marker(header, is_included);
                if is_included {
                    self.end = self.end.max(header.next_offset().0);
                }
            }
        }
        Ok(())
    }

    fn record_limit(&mut self, limit: RestorableTimeAndReason) {
        self.limit = Some(self.limit.map_or(limit, |current| current.min(limit)));
    }
}

/// Returns the state of the partition before its first record.
fn empty_partition(backup: &PartitionBackup) -> PartitionBackup {
    PartitionBackup { start: backup.start, end: backup.start, ..PartitionBackup::default() }
}

/// True if `later` covers every offset that `earlier` lacks.
fn continues(earlier: &PartitionBackup, later: &PartitionBackup) -> bool {
    later.end >= earlier.end
        && later.files.first().map_or(later.end, |file| file.first) <= earlier.stable_offset()
}

/// True if the offsets of `next` are also those at `until_ms`.
fn are_offsets_known(previous: &RunManifest, next: &RunManifest, until_ms: i64) -> bool {
    fn offsets(run: &RunManifest) -> BTreeMap<(&str, &str, u32), &OffsetBackup> {
        let all = run.groups.iter().flat_map(|group| {
            group
                .offsets
                .iter()
                .map(|offset| ((group.name.as_str(), offset.topic.as_str(), offset.partition), offset))
        });
        all.collect_map()
    }
    let (earlier, later) = (offsets(previous), offsets(next));
    earlier.keys().all(|key| later.contains_key(key))
        && later.iter().all(|(key, offset)| {
            offset.committed_ms < until_ms
                || earlier.get(key).is_some_and(|before| before.offset == offset.offset)
        })
}

/// True if `next` has all records and markers of the transactions after `previous`.
fn are_transactions_complete(previous: &RunManifest, next: &RunManifest) -> bool {
    let mut earlier: BTreeMap<&str, &TopicBackup> =
        previous.topics.iter().map(|topic| (topic.id.as_str(), topic)).collect_map();
    let is_continued = next.topics.iter().all(|topic| {
        let earlier = earlier.remove(topic.id.as_str());
        topic.partitions.iter().enumerate().filter(|(_, later)| later.transactional).all(|(index, later)| {
            let empty = empty_partition(later);
            let earlier = earlier.and_then(|topic| topic.partitions.get(index)).unwrap_or(&empty);
            continues(earlier, later)
                && later.compaction.is_some_and(|compaction| compaction.offset <= earlier.stable_offset())
        })
    });
    is_continued
        && !earlier.values().flat_map(|deleted| &deleted.partitions).any(|partition| partition.transactional)
}
