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
use wire::place::time_text;
use wire::record::{BatchHeader, Marker, read_marker, split_batches};

use crate::cut::first_since;
use crate::exclusions::Exclusions;
use crate::layout;
use crate::manifest::{OffsetCopy, PartitionCopy, Run, TopicCopy, is_compacted};
use crate::progress::Progress;
use crate::store::Store;
use crate::write::Source;

const COMPACTED: &str = "compaction removed later records before the next backup";
const EXPIRED: &str = "later records were deleted before the next backup";
const OFFSETS_UNKNOWN: &str = "later transactions may have committed group offsets that no backup has";
const RECORDS_MISSING: &str =
    "later transactions may have records that were compacted or deleted before the next backup";

/// The state of a topic that was selected for a restore.
#[derive(Debug, Clone)]
pub(crate) struct Picked {
    /// The topic, truncated at `time_ms`.
    pub(crate) topic: TopicCopy,
    /// The manifest that holds the groups and queues to restore with the topic.
    pub(crate) run: Arc<Run>,
    /// The time up to which the topic is complete, in Unix milliseconds.
    pub(crate) moment_ms: i64,
    /// The batches in its files that are not restored, by partition.
    pub(crate) exclusions: BTreeMap<u32, Exclusions>,
    /// Reasons why the topic is not complete up to the requested time.
    pub(crate) warnings: Vec<String>,
}

/// The latest time that can be restored, if it is before the requested time, and the reason.
type Shortfall = (i64, &'static str);

/// Two consecutive runs, and the requested time between them.
pub(crate) struct Interval<'a> {
    store: &'a dyn Store,
    backup: &'a str,
    previous: &'a Run,
    next: &'a Run,
    until_ms: i64,
    /// Why the transactions after `previous` cannot be restored.
    obstacle: Option<&'static str>,
    /// The groups and queues that match the restored transactions.
    positions: Arc<Run>,
}

impl<'a> Interval<'a> {
    pub(crate) fn new(
        (store, backup): (&'a dyn Store, &'a str),
        previous: &'a Run,
        next: &'a Run,
        until_ms: i64,
    ) -> Self {
        let obstacle = if next.transactions.is_none() || !are_offsets_known(previous, next, until_ms) {
            Some(OFFSETS_UNKNOWN)
        } else {
            (!are_transactions_complete(previous, next)).then_some(RECORDS_MISSING)
        };
        let groups = if obstacle.is_none() { &next.groups } else { &previous.groups }.clone();
        let positions = Arc::new(Run { groups, queues: previous.queues.clone(), ..Run::default() });
        Self { store, backup, previous, next, until_ms, obstacle, positions }
    }

    /// Extends a topic of the previous run; `None` if the next run does not have it.
    pub(crate) async fn extend(&self, topic: &TopicCopy) -> Result<Option<Picked>, ApiError> {
        let Some(next) = self.next.topics.iter().find(|next| next.id == topic.id) else { return Ok(None) };
        self.cut_topic(topic, next).await.map(Some)
    }

    /// Truncates a topic that only the next run has. Returns `None` if it had no records at the requested
    /// time.
    pub(crate) async fn cut_new(&self, next: &TopicCopy) -> Result<Option<Picked>, ApiError> {
        let empty = TopicCopy { partitions: next.partitions.iter().map(empty).collect(), ..next.clone() };
        let picked = self.cut_topic(&empty, next).await?;
        Ok((picked.topic.records() > 0 || picked.moment_ms < self.until_ms).then_some(picked))
    }

    async fn cut_topic(&self, previous: &TopicCopy, next: &TopicCopy) -> Result<Picked, ApiError> {
        let (mut picked, shortfall) = self.cut_partitions(previous, next, self.until_ms).await?;
        if let Some((reached_ms, reason)) = shortfall {
            // Truncate the other partitions at the same time.
            (picked, _) = self.cut_partitions(previous, next, reached_ms).await?;
            let (reached, until) = (time_text(reached_ms.max(0)), time_text(self.until_ms));
            picked
                .warnings
                .push(format!("{} is restored as of {reached}, not {until}: {reason}", previous.name));
        }
        Ok(picked)
    }

    /// Truncates non-transactional records at `time_ms`, and transactions at the requested time.
    async fn cut_partitions(
        &self,
        previous: &TopicCopy,
        next: &TopicCopy,
        moment_ms: i64,
    ) -> Result<(Picked, Option<Shortfall>), ApiError> {
        let (folder, progress) = (layout::topic(self.backup, &next.id), Progress::default());
        let may_be_compacted = is_compacted(&previous.config) || is_compacted(&next.config);
        let (mut partitions, mut exclusions, mut shortfalls) = (Vec::new(), BTreeMap::new(), Vec::new());
        for (index, later) in (0..).zip(&next.partitions) {
            let earlier = previous.partitions.get(partitions.len()).cloned().unwrap_or_else(|| empty(later));
            let unknown = if may_be_compacted { u64::MAX } else { 0 };
            let mut scan = Scan {
                interval: self,
                earlier: &earlier,
                moment_ms,
                compacted: later.compaction.map_or(unknown, |compaction| compaction.offset),
                end: earlier.end,
                newest_ms: self.previous.moment_ms,
                hole: None,
                shortfall: None,
                exclusions: Exclusions::default(),
            };
            let source = Source { store: self.store, folder: &folder, index, progress: &progress };
            partitions.push(scan.run(source, later).await?);
            shortfalls.extend(scan.shortfall);
            exclusions.insert(index, scan.exclusions);
        }
        // A partition that was added after the previous run is known to have existed at the requested time
        // only if it has a record.
        while partitions.len() > previous.partitions.len()
            && partitions.last().is_some_and(|last| last.start == last.end)
        {
            partitions.pop();
        }
        let topic = TopicCopy { partitions, ..previous.clone() };
        let warnings = [self.previous.warnings.as_slice(), self.next.warnings.as_slice()].concat();
        let picked = Picked { topic, run: self.positions.clone(), moment_ms, exclusions, warnings };
        let shortfall =
            shortfalls.into_iter().map(|(ms, reason)| (ms.max(self.previous.moment_ms), reason)).min();
        Ok((picked, shortfall.filter(|(reached_ms, _)| *reached_ms < self.until_ms)))
    }
}

/// Scans the batches that the next run adds to a partition, and finds the truncation point.
struct Scan<'a> {
    interval: &'a Interval<'a>,
    /// The partition in the previous run.
    earlier: &'a PartitionCopy,
    moment_ms: i64,
    /// The next run may lack records below this offset.
    compacted: u64,
    /// The offset after the last batch to restore.
    end: u64,
    /// The largest timestamp so far.
    newest_ms: i64,
    /// The values of `end` and `newest_ms` at the first offset whose record compaction may have removed.
    hole: Option<(u64, i64)>,
    shortfall: Option<Shortfall>,
    exclusions: Exclusions,
}

impl Scan<'_> {
    async fn run(&mut self, source: Source<'_>, later: &PartitionCopy) -> Result<PartitionCopy, ApiError> {
        let mut copy = self.earlier.clone();
        if !continues(&copy, later) {
            self.record_shortfall((i64::MIN, EXPIRED));
            return Ok(copy);
        }
        let stable = copy.stable();
        for file in later.files.iter().filter(|file| file.end > stable) {
            for batch in split_batches(source.read(file).await?) {
                let (header, batch) = batch?;
                if header.next_offset().0 > stable {
                    self.add(&header, batch)?;
                }
            }
            if self.exclusions.plain_end.is_some() && !later.transactional {
                break;
            }
        }
        let is_compacted_before = self.compacted <= self.exclusions.plain_end.unwrap_or(later.end);
        match self.hole {
            // The records that superseded the missing ones are restored too. Use only the next run, because
            // the previous run may have keys that were deleted since.
            Some(_) if is_compacted_before && !later.transactional => copy = later.clone(),
            hole => {
                if let Some((end, reached_ms)) = hole {
                    self.end = end;
                    self.record_shortfall((reached_ms, COMPACTED));
                }
                // The next run has the transactions that the provisional files lack.
                let from = if self.interval.obstacle.is_none() { stable } else { copy.end };
                copy.files.retain(|file| file.first < from);
                copy.files.extend(later.files.iter().filter(|file| file.end > from));
            }
        }
        copy.end = self.end.max(copy.start);
        copy.files.retain(|file| file.first < copy.end);
        Ok(copy)
    }

    fn add(&mut self, header: &BatchHeader, batch: Bytes) -> Result<(), ApiError> {
        let is_before_cut = self.exclusions.plain_end.is_none();
        if is_before_cut && header.has_gaps() && header.base_offset < self.compacted {
            self.hole.get_or_insert((self.end, self.newest_ms));
        }
        if header.is_control() {
            return self.add_marker(header, &batch);
        }
        let is_new = header.next_offset().0 > self.earlier.end;
        if header.is_transactional() {
            if is_new || self.interval.obstacle.is_none() {
                self.exclusions.add_batch(header);
            }
        } else if is_before_cut && is_new && header.record_count > 0 {
            // Timestamps need not be monotonic, so truncate at the first record at or after `time_ms`.
            self.exclusions.plain_end = first_since(batch, self.earlier.end, self.moment_ms)?;
            if self.exclusions.plain_end != Some(header.base_offset) {
                self.end = self.exclusions.plain_end.unwrap_or(header.next_offset().0);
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
        let Interval { previous, until_ms, obstacle, .. } = *self.interval;
        let is_in_previous = previous
            .transactions
            .as_ref()
            .zip(stamp)
            .is_some_and(|(decided, stamp)| decided.contains(stamp.number));
        let decided_ms = stamp.map_or(header.max_timestamp, |stamp| stamp.decided_ms);
        match obstacle {
            Some(_) if is_in_previous => {}
            Some(reason) => self.record_shortfall((decided_ms, reason)),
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

    fn record_shortfall(&mut self, shortfall: Shortfall) {
        self.shortfall = Some(self.shortfall.map_or(shortfall, |known| known.min(shortfall)));
    }
}

/// Returns the state of the partition before its first record.
fn empty(copy: &PartitionCopy) -> PartitionCopy {
    PartitionCopy { start: copy.start, end: copy.start, ..PartitionCopy::default() }
}

/// True if `later` covers every offset that `earlier` lacks.
fn continues(earlier: &PartitionCopy, later: &PartitionCopy) -> bool {
    later.end >= earlier.end && later.files.first().map_or(later.end, |file| file.first) <= earlier.stable()
}

/// True if the offsets of `next` are also those at `until_ms`.
fn are_offsets_known(previous: &Run, next: &Run, until_ms: i64) -> bool {
    fn offsets(run: &Run) -> BTreeMap<(&str, &str, u32), &OffsetCopy> {
        let all = run.groups.iter().flat_map(|group| {
            group.offsets.iter().map(|one| ((group.name.as_str(), one.topic.as_str(), one.partition), one))
        });
        all.collect()
    }
    let (earlier, later) = (offsets(previous), offsets(next));
    earlier.keys().all(|key| later.contains_key(key))
        && later.iter().all(|(key, one)| {
            one.committed_ms < until_ms || earlier.get(key).is_some_and(|before| before.offset == one.offset)
        })
}

/// True if `next` has all records and markers of the transactions after `previous`.
fn are_transactions_complete(previous: &Run, next: &Run) -> bool {
    let mut earlier: BTreeMap<&str, &TopicCopy> =
        previous.topics.iter().map(|topic| (topic.id.as_str(), topic)).collect();
    let is_continued = next.topics.iter().all(|topic| {
        let earlier = earlier.remove(topic.id.as_str());
        topic.partitions.iter().enumerate().filter(|(_, later)| later.transactional).all(|(index, later)| {
            let empty = empty(later);
            let earlier = earlier.and_then(|topic| topic.partitions.get(index)).unwrap_or(&empty);
            continues(earlier, later)
                && later.compaction.is_some_and(|compaction| compaction.offset <= earlier.stable())
        })
    });
    is_continued && !earlier.values().flat_map(|deleted| &deleted.partitions).any(|one| one.transactional)
}
