//! The options and the results of a scrub. Brokers exchange these messages, so their tags never change.

use std::collections::BTreeMap;
use std::fmt;
use std::ops::Range;

use prost::{Enumeration, Message};
use wire::ids::Offset;

/// A finding lists at most this many ranges. The last one then also covers all later ones.
const MAX_SPANS: usize = 32;

/// A range of offsets that includes both ends.
#[derive(Clone, Copy, PartialEq, Eq, Message)]
pub struct OffsetSpan {
    /// The first offset.
    #[prost(uint64, tag = "1")]
    pub first: u64,
    /// The last offset.
    #[prost(uint64, tag = "2")]
    pub last: u64,
}

impl OffsetSpan {
    /// Adds a nonempty range that begins at or after the end of `spans`.
    pub(crate) fn push(spans: &mut Vec<Self>, offsets: Range<Offset>) {
        let (span, is_full) = (Self::from(offsets), spans.len() == MAX_SPANS);
        match spans.last_mut() {
            Some(previous) if is_full || previous.last + 1 >= span.first => previous.last = span.last,
            _ => spans.push(span),
        }
    }

    pub(crate) fn covers(self, offsets: &Range<Offset>) -> bool {
        self.first <= offsets.start.0 && offsets.end.0 - 1 <= self.last
    }
}

impl From<Range<Offset>> for OffsetSpan {
    fn from(offsets: Range<Offset>) -> Self {
        Self { first: offsets.start.0, last: offsets.end.0.saturating_sub(1) }
    }
}

impl fmt::Display for OffsetSpan {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}-{}", self.first, self.last)
    }
}

/// The scope of a scrub, and an operator's decisions about damage that cannot be repaired otherwise.
#[derive(Clone, PartialEq, Eq, Message)]
pub struct ScrubOptions {
    /// Verify only this topic, and none of the broker's other files.
    #[prost(string, optional, tag = "1")]
    pub topic: Option<String>,
    /// Verify only this partition of the topic.
    #[prost(uint32, optional, tag = "2")]
    pub partition: Option<u32>,
    /// Also download and verify the remote segments.
    #[prost(bool, tag = "3")]
    pub remote: bool,
    /// Give up those of these offsets that have no intact copy.
    #[prost(message, optional, tag = "4")]
    pub skip_lost: Option<OffsetSpan>,
    /// Apply `skip_lost` although a copy does not respond.
    #[prost(bool, tag = "5")]
    pub force: bool,
    /// Where replicas differ, keep the records of this broker.
    #[prost(uint32, optional, tag = "6")]
    pub trusted_broker: Option<u32>,
}

impl ScrubOptions {
    pub(crate) fn includes(&self, topic: &str, partition: u32) -> bool {
        self.topic.as_ref().is_none_or(|only| only == topic)
            && self.partition.is_none_or(|only| only == partition)
    }
}

/// The repair state of a finding.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Enumeration)]
#[repr(i32)]
pub enum FindingState {
    /// The repair is running, or waits for a copy or for disk space.
    Waiting = 0,
    /// The data is intact again.
    Repaired = 1,
    /// An operator has given up the offsets.
    Skipped = 2,
    /// No replica and no remote segment has the offsets.
    Lost = 3,
    /// Replicas have different records, and an operator must choose.
    Diverged = 4,
    /// Only a restart of the broker restores the file.
    NeedsRestart = 5,
    /// The broker must copy all its data from the other brokers.
    NeedsNewDisk = 6,
}

impl FindingState {
    /// Returns true if nothing remains to be done.
    #[must_use]
    pub fn is_resolved(self) -> bool {
        matches!(self, Self::Repaired | Self::Skipped)
    }

    /// Returns the name shown to users.
    #[must_use]
    pub fn name(self) -> &'static str {
        match self {
            Self::Waiting => "waiting",
            Self::Repaired => "repaired",
            Self::Skipped => "skipped",
            Self::Lost => "lost",
            Self::Diverged => "diverged",
            Self::NeedsRestart => "needs_restart",
            Self::NeedsNewDisk => "needs_new_disk",
        }
    }

    /// Returns what an operator can do, which is nothing for a resolved finding.
    #[must_use]
    pub fn remedy(self) -> &'static str {
        match self {
            Self::Repaired | Self::Skipped => "",
            Self::Waiting => {
                "the repair continues by itself once the other replicas respond and the disk works and has space"
            }
            Self::Lost => {
                "make the file readable or put back an intact copy, and scrub again; or else skip the lost offsets"
            }
            Self::Diverged => "compare the records of the replicas, and scrub again with the broker to trust",
            Self::NeedsRestart => "restart the broker",
            Self::NeedsNewDisk => {
                "back up the topics that have no intact replica on another broker; then move the broker's data \
                 directory aside, and start the broker with an empty one"
            }
        }
    }
}

/// One damaged file, segment or remote object.
#[derive(Clone, PartialEq, Eq, Message)]
pub struct ScrubFinding {
    /// The broker that found the damage.
    #[prost(uint32, tag = "1")]
    pub broker: u32,
    /// A [`FindingState`].
    #[prost(enumeration = "FindingState", tag = "2")]
    pub state: i32,
    /// The topic, or empty for a file that belongs to no partition.
    #[prost(string, tag = "3")]
    pub topic: String,
    /// The partition index.
    #[prost(uint32, tag = "4")]
    pub partition: u32,
    /// The affected offsets, in ascending order. Empty if the file holds no records or they are not known yet.
    #[prost(message, repeated, tag = "5")]
    pub offsets: Vec<OffsetSpan>,
    /// The path within the data directory, or empty for a remote object.
    #[prost(string, tag = "6")]
    pub file: String,
    /// What is wrong.
    #[prost(string, tag = "7")]
    pub reason: String,
    /// The bytes that the repair took from other replicas or remote storage.
    #[prost(uint64, tag = "8")]
    pub copied_bytes: u64,
}

impl ScrubFinding {
    pub(crate) fn new(state: FindingState, reason: impl Into<String>) -> Self {
        Self { state: state.into(), reason: reason.into(), ..Self::default() }
    }

    /// Returns the offsets as text, such as `10-19, 40-49`.
    #[must_use]
    pub fn offsets_text(&self) -> String {
        self.offsets.iter().map(OffsetSpan::to_string).collect::<Vec<_>>().join(", ")
    }
}

/// The progress of a scrub on one broker.
#[derive(Clone, PartialEq, Eq, Message)]
pub struct ScrubProgress {
    /// False once the scrub has ended.
    #[prost(bool, tag = "1")]
    pub is_running: bool,
    /// The size of the local segments when the scrub started.
    #[prost(uint64, tag = "2")]
    pub total_bytes: u64,
    /// The bytes of local segments that have been checked.
    #[prost(uint64, tag = "3")]
    pub verified_bytes: u64,
    /// The bytes that were downloaded from remote storage and verified.
    #[prost(uint64, tag = "4")]
    pub remote_bytes: u64,
    /// The number of segments that no other replica could be compared with.
    #[prost(uint64, tag = "5")]
    pub uncompared_segments: u64,
    /// The first reason why something could not be verified.
    #[prost(string, optional, tag = "6")]
    pub error: Option<String>,
}

/// The results of a scrub on one broker.
#[derive(Clone, PartialEq, Eq, Message)]
pub struct BrokerScrubReport {
    /// The progress.
    #[prost(message, required, tag = "1")]
    pub progress: ScrubProgress,
    /// The remaining damage, followed by the repairs.
    #[prost(message, repeated, tag = "2")]
    pub findings: Vec<ScrubFinding>,
    /// For each topic, the time since which all its local replicas were verified, or 0.
    #[prost(btree_map = "string, int64", tag = "3")]
    pub verified_ms: BTreeMap<String, i64>,
}

/// The counters of all scrubs and repairs since the broker started.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct ScrubTotals {
    /// The bytes of local segments that were checked.
    pub verified_bytes: u64,
    /// The number of resolved findings.
    pub repairs: u64,
    /// The bytes that repairs took from other replicas or remote storage.
    pub copied_bytes: u64,
}
