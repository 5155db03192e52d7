//! Finds write availability gaps: periods in which a partition acknowledged no write although one was
//! pending.

use std::collections::BTreeMap;
use std::sync::Arc;

use serde::Serialize;

use crate::history::{AckLevel, History, Moment, Op, Outcome};

/// Minimum length of a gap that counts as an unavailability window, in milliseconds. It is longer than the
/// latency of a single write on a slow disk or a busy machine, and shorter than an outage that users would
/// notice.
pub const WINDOW_MIN_MS: u64 = 500;

/// Maximum number of partitions whose longest gap is listed in a report.
const KEPT_PARTITIONS: usize = 20;

/// Statistics of the periods in which a partition acknowledged no `acks=all` record although one was pending.
///
/// A gap starts when a send is invoked, or at the previous acknowledgement if a send was already pending
/// then. It ends at the next acknowledgement; failed sends do not end it. If no acknowledgement follows, it
/// ends at the last send outcome.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize)]
pub struct Gaps {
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
    pub partitions: Vec<Gap>,
}

/// A period in which one partition acknowledged no write although one was pending.
#[derive(Debug, Clone, PartialEq, Eq, Serialize)]
pub struct Gap {
    /// Topic and partition as `topic/3`.
    pub place: String,
    /// Length of the gap in milliseconds.
    pub ms: u64,
    /// Start of the gap, in milliseconds since the harness started.
    pub from_ms: u64,
    /// True if an acknowledgement ended the gap.
    pub ended: bool,
}

/// An event in the lifecycle of a send.
#[derive(Clone, Copy)]
enum Step {
    Began,
    Acked,
    /// The send failed, or its outcome is unknown.
    GivenUp,
}

impl Gap {
    /// Returns all gaps of at least [`WINDOW_MIN_MS`], ordered by partition and time.
    #[must_use]
    pub fn windows(history: &History) -> Vec<Self> {
        let all = steps(history).into_iter().flat_map(|(place, steps)| gaps(&place, steps));
        all.filter(|gap| gap.ms >= WINDOW_MIN_MS).collect()
    }
}

impl Gaps {
    /// Finds the gaps of a history.
    #[must_use]
    pub fn of(history: &History) -> Self {
        let mut windows: Vec<u64> = Gap::windows(history).iter().map(|gap| gap.ms).collect();
        windows.sort_unstable();
        // Among gaps of equal length, pick the first.
        let longest = |gaps: Vec<Gap>| gaps.into_iter().rev().max_by_key(|gap| gap.ms);
        let mut partitions: Vec<Gap> =
            steps(history).into_iter().filter_map(|(place, steps)| longest(gaps(&place, steps))).collect();
        // The sort is stable, so gaps of equal length stay in partition order.
        partitions.sort_by_key(|gap| std::cmp::Reverse(gap.ms));
        partitions.truncate(KEPT_PARTITIONS);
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

type Place = (Arc<str>, u32);
type Steps = Vec<(Moment, Step)>;

/// Returns the events of the `acks=all` sends of each partition, in time order.
fn steps(history: &History) -> BTreeMap<Place, Steps> {
    let mut places: BTreeMap<Place, Steps> = BTreeMap::new();
    for call in &history.calls {
        let Op::Send(send) = &call.op else { continue };
        if send.acks != AckLevel::All {
            continue;
        }
        let steps = places.entry((Arc::clone(&send.topic), send.part)).or_default();
        steps.push((call.invoked, Step::Began));
        if let Some(at) = call.completed {
            let acked = matches!(call.outcome, Outcome::Ok(_));
            steps.push((at, if acked { Step::Acked } else { Step::GivenUp }));
        }
    }
    for steps in places.values_mut() {
        steps.sort_by_key(|(at, _)| *at);
    }
    places
}

fn gaps((topic, part): &Place, steps: Steps) -> Vec<Gap> {
    const NS_PER_MS: u64 = 1_000_000;
    let gap = |from: u64, to: u64, ended| {
        let (ms, from_ms) = ((to - from) / NS_PER_MS, from / NS_PER_MS);
        Gap { place: format!("{topic}/{part}"), ms, from_ms, ended }
    };
    let (mut gaps, mut waiting, mut last) = (Vec::new(), 0_u64, 0);
    // Start of the gap in progress, if any.
    let mut since = None;
    for (at, step) in steps {
        last = at.t;
        match step {
            Step::Began => {
                waiting += 1;
                since.get_or_insert(at.t);
            }
            Step::Acked => {
                waiting = waiting.saturating_sub(1);
                gaps.push(gap(since.unwrap_or(at.t), at.t, true));
                since = (waiting > 0).then_some(at.t);
            }
            Step::GivenUp => waiting = waiting.saturating_sub(1),
        }
    }
    gaps.extend(since.map(|from| gap(from, last, false)));
    gaps
}

/// Returns the given percentile of a sorted slice, or 0 if the slice is empty.
#[must_use]
pub fn percentile(sorted: &[u64], percent: usize) -> u64 {
    let rank = (sorted.len() * percent).div_ceil(100);
    sorted.get(rank.saturating_sub(1)).copied().unwrap_or(0)
}
