//! Finds write availability gaps: periods in which a partition acknowledged no write although one was
//! pending.

use std::collections::BTreeMap;
use std::sync::Arc;

use serde::Serialize;

use crate::history::{AckLevel, CallOutcome, History, HistoryPosition, Op};

/// Minimum length of a gap that counts as an unavailability window, in milliseconds. It is longer than the
/// latency of a single write on a slow disk or a busy machine, and shorter than an outage that users would
/// notice.
pub const WINDOW_MIN_MS: u64 = 500;

/// Maximum number of partitions whose longest gap is listed in a report.
const MAX_REPORTED_PARTITIONS: usize = 20;

/// Statistics of the periods in which a partition acknowledged no `acks=all` record although one was pending.
///
/// A gap starts when a send is invoked, or at the previous acknowledgement if a send was already pending
/// then. It ends at the next acknowledgement; failed sends do not end it. If no acknowledgement follows, it
/// ends at the last send outcome.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize)]
pub struct WriteAvailabilityGapStats {
    /// Number of unavailability windows (gaps of at least [`WINDOW_MIN_MS`]) across all partitions.
    pub windows: u64,
    /// Median window length in milliseconds, or 0 if there are no windows.
    pub p50_ms: u64,
    /// 90th percentile of the window lengths, in milliseconds.
    pub p90_ms: u64,
    /// 99th percentile of the window lengths, in milliseconds.
    pub p99_ms: u64,
    /// Length of the longest gap in milliseconds, even if it is too short to count as a window.
    pub longest_ms: u64,
    /// The longest gap of each partition, longest first; at most 20.
    pub partitions: Vec<WriteAvailabilityGap>,
}

/// A period in which one partition acknowledged no write although one was pending.
#[derive(Debug, Clone, PartialEq, Eq, Serialize)]
pub struct WriteAvailabilityGap {
    /// Topic and partition as `topic/3`.
    #[serde(rename = "place")]
    pub partition: String,
    /// Length of the gap in milliseconds.
    pub ms: u64,
    /// Start of the gap, in milliseconds since the harness started.
    pub from_ms: u64,
    /// True if an acknowledgement ended the gap.
    pub ended: bool,
}

/// An event in the lifecycle of a send.
#[derive(Clone, Copy)]
enum SendEvent {
    Invoked,
    Acked,
    /// The send failed, or its outcome is unknown.
    NotAcked,
}

impl WriteAvailabilityGap {
    /// Returns all gaps of at least [`WINDOW_MIN_MS`], ordered by partition and time.
    #[must_use]
    pub fn windows(history: &History) -> Vec<Self> {
        let all = send_events_by_partition(history)
            .into_iter()
            .flat_map(|(partition, events)| find_gaps(&partition, events));
        all.filter(|gap| gap.ms >= WINDOW_MIN_MS).collect()
    }
}

impl WriteAvailabilityGapStats {
    /// Finds the gaps of a history.
    #[must_use]
    pub fn from_history(history: &History) -> Self {
        let mut windows: Vec<u64> = WriteAvailabilityGap::windows(history).iter().map(|gap| gap.ms).collect();
        windows.sort_unstable();
        // Among gaps of equal length, pick the first.
        let longest = |gaps: Vec<WriteAvailabilityGap>| gaps.into_iter().rev().max_by_key(|gap| gap.ms);
        let mut partitions: Vec<WriteAvailabilityGap> = send_events_by_partition(history)
            .into_iter()
            .filter_map(|(partition, events)| longest(find_gaps(&partition, events)))
            .collect();
        // The sort is stable, so gaps of equal length stay in partition order.
        partitions.sort_by_key(|gap| std::cmp::Reverse(gap.ms));
        partitions.truncate(MAX_REPORTED_PARTITIONS);
        Self {
            windows: windows.len() as u64,
            p50_ms: percentile(&windows, 50),
            p90_ms: percentile(&windows, 90),
            p99_ms: percentile(&windows, 99),
            longest_ms: partitions.first().map_or(0, |gap| gap.ms),
            partitions,
        }
    }
}

type TopicPartition = (Arc<str>, u32);
type SendEvents = Vec<(HistoryPosition, SendEvent)>;

/// Returns the events of the `acks=all` sends of each partition, in time order.
fn send_events_by_partition(history: &History) -> BTreeMap<TopicPartition, SendEvents> {
    let mut by_partition: BTreeMap<TopicPartition, SendEvents> = BTreeMap::new();
    for call in &history.calls {
        let Op::Send(send) = &call.op else { continue };
        if send.acks != AckLevel::All {
            continue;
        }
        let events = by_partition.entry((Arc::clone(&send.topic), send.part)).or_default();
        events.push((call.invoked, SendEvent::Invoked));
        if let Some(at) = call.completed {
            let acked = matches!(call.outcome, CallOutcome::Ok(_));
            events.push((at, if acked { SendEvent::Acked } else { SendEvent::NotAcked }));
        }
    }
    for events in by_partition.values_mut() {
        events.sort_by_key(|(at, _)| *at);
    }
    by_partition
}

fn find_gaps((topic, part): &TopicPartition, events: SendEvents) -> Vec<WriteAvailabilityGap> {
    const NS_PER_MS: u64 = 1_000_000;
    let gap = |from: u64, to: u64, ended| {
        let (ms, from_ms) = ((to - from) / NS_PER_MS, from / NS_PER_MS);
        WriteAvailabilityGap { partition: format!("{topic}/{part}"), ms, from_ms, ended }
    };
    let (mut gaps, mut pending, mut last) = (Vec::new(), 0_u64, 0);
    // Start of the gap in progress, if any.
    let mut gap_start = None;
    for (at, event) in events {
        last = at.t;
        match event {
            SendEvent::Invoked => {
                pending += 1;
                gap_start.get_or_insert(at.t);
            }
            SendEvent::Acked => {
                pending = pending.saturating_sub(1);
                gaps.push(gap(gap_start.unwrap_or(at.t), at.t, true));
                gap_start = (pending > 0).then_some(at.t);
            }
            SendEvent::NotAcked => pending = pending.saturating_sub(1),
        }
    }
    gaps.extend(gap_start.map(|from| gap(from, last, false)));
    gaps
}

/// Returns the given percentile of a sorted slice, or 0 if the slice is empty.
#[must_use]
pub fn percentile(sorted: &[u64], percent: usize) -> u64 {
    let rank = (sorted.len() * percent).div_ceil(100);
    sorted.get(rank.saturating_sub(1)).copied().unwrap_or(0)
}
