//! Rules that attribute a group's lag in one partition to a single cause.

use super::slow_requests::HOT_KEY_PERCENT;
use crate::cluster_snapshot::{ConsumerProgress, Facts, Partition, Reader};
use crate::format::{format_count, format_rate, percent};
use crate::{Certainty, Code};

/// Commits count as stalled if the latest one is older than this, in milliseconds.
const COMMIT_STALL_MS: i64 = 30_000;
/// A consumer counts as active if it has fetched within this many milliseconds.
const ACTIVE_FETCH_WINDOW_MS: i64 = 5_000;
/// Number of restarts at the same offset after which that record is considered a poison record.
const POISON_RESTARTS: u64 = 3;
/// A crashing consumer leaves its group within this many milliseconds of its last fetch.
const CRASH_TO_LEAVE_MS: u64 = 5_000;
/// A consumer that spends at least this percentage of its time processing records is the proven bottleneck.
const BUSY_PERCENT: u64 = 50;
/// A consumer that has not fetched for this many milliseconds is considered gone.
const CONSUMER_GONE_MS: i64 = 60_000;
/// Number of recent 10-second steps that are compared with the earlier ones.
const RECENT_STEPS: usize = 6;
/// The factor by which the produce rate must increase to count as a burst.
const BURST_FACTOR: u64 = 3;

/// The cause to which a partition's lag is attributed, with a description of the evidence.
pub(super) struct LagCause {
    pub(super) code: Code,
    pub(super) certainty: Certainty,
    pub(super) text: String,
}

fn lag_cause(code: Code, certainty: Certainty, text: String) -> Option<LagCause> {
    Some(LagCause { code, certainty, text })
}

/// A partition in which a group is lagging, with the context that the rules need.
pub(super) struct LaggingPartition<'a> {
    pub(super) facts: &'a Facts,
    pub(super) name: &'a str,
    pub(super) progress: &'a ConsumerProgress,
    pub(super) group: &'a crate::cluster_snapshot::Group,
}

impl LaggingPartition<'_> {
    /// Returns the cause from the first rule that matches. Rules for stalled consumption come before rules
    /// for slow consumption.
    pub(super) fn cause(&self) -> LagCause {
        let rules = [
            Self::poison_record,
            Self::no_consumer,
            Self::missing_facts,
            Self::never_commits,
            Self::hot_key,
            Self::burst,
            Self::slow_partition,
        ];
        rules.iter().find_map(|rule| rule(self)).unwrap_or_else(|| self.slow_consumer())
    }

    fn partition(&self) -> Option<&Partition> {
        self.facts.partitions.get(self.name)
    }

    /// Returns the client that fetches this partition for the group, matched by the owner's client id.
    fn reader(&self) -> Option<&Reader> {
        let owner = self.progress.owner.as_deref()?;
        let readers = self.partition()?.readers.iter();
        readers.filter(|reader| reader.client == owner).max_by_key(|reader| reader.asked_ms)
    }

    fn no_consumer(&self) -> Option<LagCause> {
        // A client that fetches and commits without joining the group also counts as a consumer.
        let is_recent = |ms: i64, window_ms: i64| self.facts.time_ms - ms < window_ms;
        let is_fetching = self.partition().is_some_and(|partition| {
            partition.readers.iter().any(|reader| {
                is_recent(reader.asked_ms, ACTIVE_FETCH_WINDOW_MS)
                    && reader.read >= self.progress.next_offset()
            })
        });
        // The commit of a member that has left is no evidence of such a client, nor is one that made no progress.
        let is_committing = self
            .progress
            .committed_ms
            .is_some_and(|ms| is_recent(ms, COMMIT_STALL_MS) && self.group.emptied_ms < Some(ms))
            && last_minute_rate(&self.group.read) != Some(0);
        if self.progress.owner.is_some() || is_fetching && is_committing && self.group.members.is_empty() {
            return None;
        }
        let text = match self.group.members.len() {
            0 => "the group has no members".to_owned(),
            _ => format!("no member is assigned to {}", self.name),
        };
        lag_cause(Code::NobodyReads, Certainty::Proven, text)
    }

    /// The later rules blame the consumer, which is a guess unless the leader has ruled out its own causes.
    fn missing_facts(&self) -> Option<LagCause> {
        let leader = self.partition()?.leader?;
        self.facts.brokers.get(&leader).filter(|broker| broker.facts_missing)?;
        let text = format!("broker {leader} leads {}, but did not report its state", self.name);
        lag_cause(Code::CauseUnknown, Certainty::Proven, text)
    }

    fn poison_record(&self) -> Option<LagCause> {
        let committed = self.progress.next_offset();
        // A consumer that crashes on a record may not be a member right now, so include recent members.
        let belongs_to_group = |reader: &Reader| {
            let members = self.group.members.iter().map(|(member, _)| member);
            let mut clients = members.chain(self.group.moves.iter().map(|change| &change.client));
            // Membership changes are sampled, and miss a member that leaves right after its first fetch.
            let has_just_left = self.group.members.is_empty()
                && self.group.emptied_ms.is_some_and(|ms| ms.abs_diff(reader.asked_ms) < CRASH_TO_LEAVE_MS);
            has_just_left || clients.any(|client| *client == reader.client)
        };
        let readers = self.partition()?.readers.iter();
        let readers = readers.filter(|reader| {
            let is_active = self.facts.time_ms - reader.asked_ms < CONSUMER_GONE_MS;
            is_active && reader.began == committed && belongs_to_group(reader)
        });
        let restarts =
            readers.map(|reader| reader.again).max().filter(|restarts| *restarts >= POISON_RESTARTS)?;
        let text =
            format!("{}@{committed} was fetched {} times but never committed", self.name, restarts + 1);
        lag_cause(Code::PoisonRecord, Certainty::Likely, text)
    }

    fn never_commits(&self) -> Option<LagCause> {
        let ConsumerProgress { committed, owner, .. } = self.progress;
        let reader = self.reader()?;
        // A member may prefetch all its partitions and then process one at a time, so a commit on any of them counts.
        let owned = self.group.partitions.values().filter(|other| other.owner == *owner);
        let since_commit_ms =
            owned.filter_map(|other| other.committed_ms).max().map(|ms| self.facts.time_ms - ms);
        let is_ahead = reader.read > self.progress.next_offset();
        if !is_ahead || since_commit_ms.is_some_and(|since_commit_ms| since_commit_ms < COMMIT_STALL_MS) {
            return None;
        }
        // Unlike a difference of offsets, the lag excludes gaps.
        let uncommitted_count =
            format_count((reader.read - self.progress.next_offset()).min(self.progress.lag));
        let text = match committed {
            None => format!(
                "{} fetched {uncommitted_count} records from {} but has never committed an offset",
                reader.client, self.name
            ),
            Some(offset) => format!(
                "{} fetched {uncommitted_count} records from {} beyond offset {offset} but is not \
                     committing",
                reader.client, self.name
            ),
        };
        // Only likely, because the consumer may store its offsets elsewhere.
        lag_cause(Code::NeverCommits, Certainty::Likely, text)
    }

    fn hot_key(&self) -> Option<LagCause> {
        let key = self.partition()?.keys.first().filter(|key| key.share >= HOT_KEY_PERCENT)?;
        let others = self.group.partitions.iter().filter(|(name, _)| *name != self.name);
        let max_other_lag = others.map(|(_, other)| other.lag).max()?;
        if self.progress.lag < max_other_lag.saturating_mul(2) {
            return None;
        }
        let key_label =
            if key.key.is_empty() { "a single key".to_owned() } else { format!("key {:?}", key.key) };
        lag_cause(
            Code::HotKey,
            Certainty::Proven,
            format!("{key_label} accounts for {}% of the unconsumed records in {}", key.share, self.name),
        )
    }

    fn burst(&self) -> Option<LagCause> {
        let (before, now) = earlier_and_recent_rates(&self.group.written)?;
        let (read_before, read_now) = earlier_and_recent_rates(&self.group.read)?;
        // If consumption has slowed down, the burst is not the cause: a previously idle consumer would
        // consume more, not less.
        if now < before.saturating_mul(BURST_FACTOR) || before == 0 || read_now * 5 < read_before * 4 {
            return None;
        }
        let text = format!("the produce rate rose to {} from {}", format_rate(now), format_rate(before));
        lag_cause(Code::Burst, Certainty::Likely, text)
    }

    /// Detects a partition that lags far more than the group's other partitions.
    fn slow_partition(&self) -> Option<LagCause> {
        let others: Vec<&ConsumerProgress> = self
            .group
            .partitions
            .iter()
            .filter(|(name, _)| *name != self.name)
            .map(|(_, other)| other)
            .collect();
        let max_other_lag = others.iter().map(|other| other.lag).max().filter(|_| others.len() >= 2)?;
        if self.progress.lag < max_other_lag.saturating_mul(10).max(100) {
            return None;
        }
        let consumer = self.progress.owner.as_deref().unwrap_or("the group");
        let text = format!(
            "{consumer} has a lag of {} in {}, but at most {} in the group's other partitions",
            format_count(self.progress.lag),
            self.name,
            format_count(max_other_lag)
        );
        lag_cause(Code::SlowPartition, Certainty::Likely, text)
    }

    fn slow_consumer(&self) -> LagCause {
        let consumer =
            self.progress.owner.as_deref().filter(|consumer| !consumer.is_empty()).unwrap_or("the consumer");
        let (written, read) = (last_minute_rate(&self.group.written), last_minute_rate(&self.group.read));
        let busy = self.reader().map(|reader| reader.busy);
        let text = match (written, read) {
            (Some(written), Some(read)) if read > 0 && read >= written => {
                format!("{consumer} is working through a backlog: the group processes {}", format_rate(read))
            }
            (Some(written), Some(read)) if read > 0 => {
                format!(
                    "{consumer} cannot keep up: the group consumes {} while {} are produced",
                    format_rate(read),
                    format_rate(written)
                )
            }
            _ => format!("{consumer} cannot keep up with the records produced to {}", self.name),
        };
        let busy = busy.filter(|busy| *busy >= BUSY_PERCENT);
        let certainty = if busy.is_some() { Certainty::Proven } else { Certainty::Likely };
        let busy = busy.map(|busy| format!("; it spends {busy}% of its time processing")).unwrap_or_default();
        LagCause { code: Code::SlowHandler, certainty, text: text + &busy }
    }
}

/// Returns the per-minute rate before the last minute, and the count of the last minute.
fn earlier_and_recent_rates(steps: &[u64]) -> Option<(u64, u64)> {
    let (before, now) = steps.split_at_checked(steps.len().checked_sub(RECENT_STEPS)?)?;
    let sum: u64 = before.iter().sum();
    let step_count = u64::try_from(before.len()).ok()?;
    Some((sum.saturating_mul(6).checked_div(step_count)?, now.iter().sum()))
}

pub(super) fn last_minute_rate(steps: &[u64]) -> Option<u64> {
    let last = steps.get(steps.len().saturating_sub(RECENT_STEPS)..)?;
    let count = u64::try_from(last.len()).ok()?;
    last.iter().sum::<u64>().saturating_mul(6).checked_div(count)
}

/// Returns `part` as a percentage of `total`, but at least 1.
pub(super) fn share_percent(part: u64, total: u64) -> u64 {
    percent(part, total.max(1)).max(1)
}
