//! Rules that attribute a group's lag in one partition to a single cause.

use super::writes::HOT;
use crate::facts::{Facts, Partition, Reader, Reading};
use crate::words::{count_text, percent, rate_text};
use crate::{Certainty, Code};

/// Commits count as stalled if the latest one is older than this, in milliseconds.
const COMMITS_STILL_MS: i64 = 30_000;
/// A consumer counts as active if it has fetched within this many milliseconds.
const ASKS_EVERY_MS: i64 = 5_000;
/// Number of restarts at the same offset after which that record is considered a poison record.
const AGAIN: u64 = 3;
/// A consumer that spends at least this percentage of its time processing records is the proven bottleneck.
const BUSY: u64 = 50;
/// A consumer that has not fetched for this many milliseconds is considered gone.
const COMES_AGAIN_MS: i64 = 60_000;
/// Number of recent 10-second steps that are compared with the earlier ones.
const RECENT: usize = 6;
/// The factor by which the produce rate must increase to count as a burst.
const BURST: u64 = 3;

/// The cause to which a partition's lag is attributed, with a description of the evidence.
pub(super) struct Blame {
    pub(super) code: Code,
    pub(super) certainty: Certainty,
    pub(super) text: String,
}

fn blame(code: Code, certainty: Certainty, text: String) -> Option<Blame> {
    Some(Blame { code, certainty, text })
}

/// A partition in which a group is lagging, with the context that the rules need.
pub(super) struct Late<'a> {
    pub(super) facts: &'a Facts,
    pub(super) name: &'a str,
    pub(super) reading: &'a Reading,
    pub(super) group: &'a crate::facts::Group,
}

impl Late<'_> {
    /// Returns the cause from the first rule that matches. Rules for stalled consumption come before rules
    /// for slow consumption.
    pub(super) fn cause(&self) -> Blame {
        let rules = [Self::poison, Self::unread, Self::uncommitted, Self::hot_key, Self::burst, Self::apart];
        rules.iter().find_map(|rule| rule(self)).unwrap_or_else(|| self.slow())
    }

    fn partition(&self) -> Option<&Partition> {
        self.facts.partitions.get(self.name)
    }

    /// Returns the client that fetches this partition for the group, matched by the owner's client id.
    fn reader(&self) -> Option<&Reader> {
        let owner = self.reading.owner.as_deref()?;
        let readers = self.partition()?.readers.iter();
        readers.filter(|reader| reader.client == owner).max_by_key(|reader| reader.asked_ms)
    }

    fn unread(&self) -> Option<Blame> {
        // A client that fetches and commits without joining the group also counts as a consumer.
        let is_recent = |ms: i64, within: i64| self.facts.time_ms - ms < within;
        let reads = self
            .partition()
            .is_some_and(|one| one.readers.iter().any(|reader| is_recent(reader.asked_ms, ASKS_EVERY_MS)));
        let commits = self.reading.committed_ms.is_some_and(|ms| is_recent(ms, COMMITS_STILL_MS));
        if self.reading.owner.is_some() || reads && commits && self.group.members.is_empty() {
            return None;
        }
        let text = match self.group.members.len() {
            0 => "the group has no members".to_owned(),
            _ => format!("no member is assigned to {}", self.name),
        };
        blame(Code::NobodyReads, Certainty::Proven, text)
    }

    fn poison(&self) -> Option<Blame> {
        let committed = self.reading.committed.unwrap_or(0);
        // A consumer that crashes on a record may not be a member right now, so include recent members.
        let is_of_group = |client: &str| {
            let members = self.group.members.iter().map(|(member, _)| member);
            members.chain(self.group.moves.iter().map(|one| &one.client)).any(|known| known == client)
        };
        let readers = self.partition()?.readers.iter();
        let readers = readers.filter(|reader| {
            let comes = self.facts.time_ms - reader.asked_ms < COMES_AGAIN_MS;
            comes && reader.began == committed && is_of_group(&reader.client)
        });
        let again = readers.map(|reader| reader.again).max().filter(|again| *again >= AGAIN)?;
        let text = format!("{}@{committed} was fetched {} times but never committed", self.name, again + 1);
        blame(Code::PoisonRecord, Certainty::Likely, text)
    }

    fn uncommitted(&self) -> Option<Blame> {
        let Reading { committed, owner, .. } = self.reading;
        let reader = self.reader()?;
        // A member may prefetch all its partitions and then process one at a time, so a commit on any of them counts.
        let owned = self.group.partitions.values().filter(|other| other.owner == *owner);
        let since = owned.filter_map(|other| other.committed_ms).max().map(|ms| self.facts.time_ms - ms);
        let is_ahead = reader.read > committed.unwrap_or(0);
        if !is_ahead || since.is_some_and(|since| since < COMMITS_STILL_MS) {
            return None;
        }
        let have = count_text(reader.read.saturating_sub(committed.unwrap_or(0)));
        let text = match committed {
            None => format!(
                "{} fetched {have} records from {} but has never committed an offset",
                reader.client, self.name
            ),
            Some(at) => format!(
                "{} fetched {have} records from {} beyond offset {at} but is not committing",
                reader.client, self.name
            ),
        };
        // Only likely, because the consumer may store its offsets elsewhere.
        blame(Code::NeverCommits, Certainty::Likely, text)
    }

    fn hot_key(&self) -> Option<Blame> {
        let key = self.partition()?.keys.first().filter(|key| key.share >= HOT)?;
        let others = self.group.partitions.iter().filter(|(name, _)| *name != self.name);
        let most = others.map(|(_, other)| other.lag).max()?;
        if self.reading.lag < most.saturating_mul(2) {
            return None;
        }
        let which = if key.key.is_empty() { "a single key".to_owned() } else { format!("key {:?}", key.key) };
        blame(
            Code::HotKey,
            Certainty::Proven,
            format!("{which} accounts for {}% of the unconsumed records in {}", key.share, self.name),
        )
    }

    fn burst(&self) -> Option<Blame> {
        let (before, now) = split(&self.group.written)?;
        let (read_before, read_now) = split(&self.group.read)?;
        // If consumption has slowed down, the burst is not the cause: a previously idle consumer would
        // consume more, not less.
        if now < before.saturating_mul(BURST) || before == 0 || read_now * 5 < read_before * 4 {
            return None;
        }
        let text = format!("the produce rate rose to {} from {}", rate_text(now), rate_text(before));
        blame(Code::Burst, Certainty::Likely, text)
    }

    /// Detects a partition that lags far more than the group's other partitions.
    fn apart(&self) -> Option<Blame> {
        let others: Vec<&Reading> = self
            .group
            .partitions
            .iter()
            .filter(|(name, _)| *name != self.name)
            .map(|(_, other)| other)
            .collect();
        let behind = others.iter().map(|other| other.lag).max().filter(|_| others.len() >= 2)?;
        if self.reading.lag < behind.saturating_mul(10).max(100) {
            return None;
        }
        let who = self.reading.owner.as_deref().unwrap_or("the group");
        let text = format!(
            "{who} has a lag of {} in {}, but at most {} in the group's other partitions",
            count_text(self.reading.lag),
            self.name,
            count_text(behind)
        );
        blame(Code::SlowPartition, Certainty::Likely, text)
    }

    fn slow(&self) -> Blame {
        let who = self.reading.owner.as_deref().filter(|who| !who.is_empty()).unwrap_or("a member");
        let (written, read) = (minute(&self.group.written), minute(&self.group.read));
        let busy = self.reader().map(|reader| reader.busy);
        let text = match (written, read) {
            (Some(written), Some(read)) if read > 0 && read >= written => {
                format!("{who} is working through a backlog: the group processes {}", rate_text(read))
            }
            (Some(written), Some(read)) if read > 0 => {
                format!(
                    "{who} cannot keep up: the group consumes {} while {} are produced",
                    rate_text(read),
                    rate_text(written)
                )
            }
            _ => format!("{who} cannot keep up with the records produced to {}", self.name),
        };
        let busy = busy.filter(|busy| *busy >= BUSY);
        let certainty = if busy.is_some() { Certainty::Proven } else { Certainty::Likely };
        let busy = busy.map(|busy| format!("; it spends {busy}% of its time processing")).unwrap_or_default();
        Blame { code: Code::SlowHandler, certainty, text: text + &busy }
    }
}

/// Returns the per-minute rate before the last minute, and the count of the last minute.
fn split(steps: &[u64]) -> Option<(u64, u64)> {
    let (before, now) = steps.split_at_checked(steps.len().checked_sub(RECENT)?)?;
    let sum: u64 = before.iter().sum();
    let minutes = u64::try_from(before.len()).ok()?;
    Some((sum.saturating_mul(6).checked_div(minutes)?, now.iter().sum()))
}

pub(super) fn minute(steps: &[u64]) -> Option<u64> {
    let last = steps.get(steps.len().saturating_sub(RECENT)..)?;
    let count = u64::try_from(last.len()).ok()?;
    last.iter().sum::<u64>().saturating_mul(6).checked_div(count)
}

/// Returns `part` as a percentage of `total`, but at least 1.
pub(super) fn share(part: u64, whole: u64) -> u64 {
    percent(part, whole.max(1)).max(1)
}
