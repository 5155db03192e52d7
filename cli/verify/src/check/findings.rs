//! Anomaly types, findings with their evidence, and the result of a check.

use std::collections::BTreeMap;
use std::fmt;

use serde::Serialize;

/// Declares the anomaly types, each with the name used in reports and scripts, and a description.
macro_rules! anomalies {
    ($($anomaly:ident $name:literal $meaning:literal,)+) => {
        /// A type of guarantee violation.
        #[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize)]
        #[serde(rename_all = "kebab-case")]
        pub enum Anomaly {
            $(#[doc = $meaning] $anomaly,)+
        }

        impl Anomaly {
            /// All anomalies, in report order.
            pub const ALL: &[Self] = &[$(Self::$anomaly,)+];

            /// The name used in reports and scripts.
            pub const fn name(self) -> &'static str {
                match self {
                    $(Self::$anomaly => $name,)+
                }
            }

            /// A one-line description of the anomaly.
            pub const fn meaning(self) -> &'static str {
                match self {
                    $(Self::$anomaly => $meaning,)+
                }
            }
        }
    };
}

anomalies! {
    InconsistentOffset "inconsistent-offset" "two different values were observed at the same offset",
    ReplicaDivergence "replica-divergence"
        "two replicas have different records at an offset below both high watermarks",
    LostWrite "lost-write" "a record that was acknowledged or read is missing from the log",
    Unseen "unseen" "a record is missing on a lagging replica, or a replica was not read at the end of the run",
    Duplicate "duplicate" "a record from an idempotent producer is stored at two offsets",
    FailedRead "failed-read" "a record was read although its send definitely failed",
    Phantom "phantom" "a record was read that was never sent to that partition, or before it was sent",
    NonmonotonicPoll "nonmonotonic-poll" "a read returned an offset at or below one that it had already returned",
    PollSkip "poll-skip" "a consumer skipped a record that other clients observed",
    NonmonotonicSend "nonmonotonic-send"
        "a record has a lower offset than one that was acknowledged before it was sent",
    ProducerOrder "producer-order"
        "records from an idempotent producer are not stored in send order",
    RealtimeStale "realtime-stale"
        "a linearizable end offset is lower than one observed before the request started",
    WatermarkRegress "watermark-regress" "a client observed the high watermark or log start offset decrease",
    MissingOffset "missing-offset" "an acks=all send was acknowledged without offsets",
    OffsetHole "offset-hole" "an offset below the high watermark has no record",
    TopicChanged "topic-changed" "a topic's ID or partition count changed unexpectedly, or two topics have the same ID",
    TwoLeaders "two-leaders" "a partition had two leaders in the same leader epoch",
    TwoOwners "two-owners" "two members of a consumer group owned a partition at the same time",
    StaleCommit "stale-commit"
        "an offset commit was accepted from a member after its partition had been reassigned",
    CommitRegress "commit-regress" "a consumer group's committed offset decreased",
    Unprocessed "unprocessed" "a consumer group skipped a record",
    DoneAgain "done-again" "a queue redelivered a record after its acknowledgement or rejection was confirmed",
    KeyOvertaken "key-overtaken"
        "a keyed queue delivered a record before an earlier record with the same key was settled",
    Dropped "dropped" "a queue dropped a record that was neither acknowledged nor dead-lettered",
    LetterRepeated "letter-repeated" "a queue dead-lettered the same record twice",
    TooEarly "too-early" "a delayed record was read before it was due",
    NeverAppeared "never-appeared" "an accepted delayed record never appeared in its topic",
}

impl fmt::Display for Anomaly {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.name())
    }
}

/// One violation, with its evidence.
#[derive(Debug, Clone, PartialEq, Eq, Serialize)]
pub struct Finding {
    /// The kind of violation.
    pub anomaly: Anomaly,
    /// Where the violation occurred: a topic and partition as `topic/3`, or only a topic.
    #[serde(rename = "place")]
    pub location: String,
    /// A one-line description of the values, offsets, calls and times involved.
    pub evidence: String,
}

impl fmt::Display for Finding {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} {}: {}", self.anomaly, self.location, self.evidence)
    }
}

/// Maximum number of findings per anomaly that are retained with their evidence. The rest are only counted.
pub(super) const MAX_RETAINED_FINDINGS: u64 = 20;

/// Collects the findings of all checks.
#[derive(Debug, Default)]
pub(super) struct FindingCollector {
    counts: BTreeMap<Anomaly, u64>,
    retained: Vec<Finding>,
    pub(super) notes: Vec<String>,
}

impl FindingCollector {
    pub(super) fn add(
        &mut self,
        anomaly: Anomaly,
        location: &impl fmt::Display,
        evidence: impl FnOnce() -> String,
    ) {
        let count = self.counts.entry(anomaly).or_default();
        *count += 1;
        if *count <= MAX_RETAINED_FINDINGS {
            self.retained.push(Finding { anomaly, location: location.to_string(), evidence: evidence() });
        }
    }

    pub(super) fn into_result(mut self) -> CheckResult {
        self.retained.sort_by_key(|finding| finding.anomaly);
        CheckResult { counts: self.counts, findings: self.retained, notes: self.notes }
    }
}

/// Result of checking a history.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize)]
pub struct CheckResult {
    /// Number of findings per anomaly. Anomalies without findings are omitted.
    pub counts: BTreeMap<Anomaly, u64>,
    /// The first 20 findings of each anomaly.
    pub findings: Vec<Finding>,
    /// Notes on what could not be checked, and why.
    pub notes: Vec<String>,
}

impl CheckResult {
    /// Returns true if no violation was found.
    pub fn is_clean(&self) -> bool {
        self.counts.is_empty()
    }

    /// Total number of violations.
    pub fn violations(&self) -> u64 {
        self.counts.values().sum()
    }

    /// Returns the number of findings of `anomaly`.
    pub fn count(&self, anomaly: Anomaly) -> u64 {
        self.counts.get(&anomaly).copied().unwrap_or(0)
    }
}
