//! The report of a run and its violations, as one screen of text or as one line of JSON for scripts.
//!
//! ```no_run
//! use verify::history::History;
//! use verify::report::Report;
//!
//! let history = History::read(&["history.jsonl"])?;
//! let report = Report::from_history(&history, &history.expectations.unwrap_or_default());
//! println!("{report}\n{}", report.json_line());
//! # Ok::<(), verify::history::HistoryError>(())
//! ```
//!
//! The report stays short regardless of the length of the run or the number of violations: it shows the
//! evidence for a few findings of each anomaly and only counts the rest.

mod availability_gaps;
mod event_counts;
mod text_format;

use std::collections::BTreeMap;

use serde::Serialize;

use crate::check::{Anomaly, CheckResult, Finding, check};
use crate::history::{History, RunAssumptions};

pub use self::availability_gaps::{
    WINDOW_MIN_MS, WriteAvailabilityGap, WriteAvailabilityGapStats, percentile,
};
pub use self::event_counts::{
    CallCounts, FaultCounts, GroupOperationCounts, HistoryCounts, QueueOperationCounts, ReadOperationCounts,
    SendCountsByAcks, SendOutcomeCounts,
};

/// Maximum number of findings per anomaly that a report includes with evidence. The rest are only counted.
const MAX_FINDINGS_PER_ANOMALY: usize = 5;

/// The report of a run. Its JSON form has the same fields.
#[derive(Debug, Clone, PartialEq, Serialize)]
pub struct Report {
    /// `clean` or `violated`.
    pub verdict: &'static str,
    /// Total number of violations.
    pub violations: u64,
    /// Number of acknowledged records that were lost.
    pub lost: u64,
    /// Number of records from idempotent producers that were stored twice.
    pub duplicated: u64,
    /// Number of findings per anomaly. Anomalies without findings are omitted.
    pub findings: BTreeMap<Anomaly, u64>,
    /// The first findings of each anomaly.
    pub evidence: Vec<Finding>,
    /// Notes on what could not be checked, and why.
    pub notes: Vec<String>,
    /// Number of history files that were merged.
    pub files: usize,
    /// Total number of lines in those files.
    pub lines: u64,
    /// Time from the first event to the last, in milliseconds.
    pub duration_ms: u64,
    /// Number of topics that were written or read.
    pub topics: usize,
    /// Number of partitions that were written or read.
    pub partitions: usize,
    /// Number of acknowledged records, at any `acks` level.
    pub acked: u64,
    /// Counts of client operations and injected faults, by type.
    #[serde(flatten)]
    pub counts: HistoryCounts,
    /// Periods in which a partition acknowledged no write although one was pending.
    pub without_ack: WriteAvailabilityGapStats,
    /// The expectations that the history was checked against.
    pub expectations: RunAssumptions,
}

impl Report {
    /// Checks a history and builds its report.
    #[must_use]
    pub fn from_history(history: &History, expectations: &RunAssumptions) -> Self {
        Self::new(history, expectations, check(history, expectations))
    }

    /// Builds a report from a history and the result of [`check`].
    #[must_use]
    pub fn new(history: &History, expectations: &RunAssumptions, result: CheckResult) -> Self {
        let counts = HistoryCounts::from_history(history);
        let mut shown: BTreeMap<Anomaly, usize> = BTreeMap::new();
        let mut evidence = result.findings.clone();
        evidence.retain(|finding| {
            let count = shown.entry(finding.anomaly).or_default();
            *count += 1;
            *count <= MAX_FINDINGS_PER_ANOMALY
        });
        let mut notes = result.notes.clone();
        if counts.sends.acked() == 0 {
            notes.push("no record was acknowledged, so this history is inconclusive".to_owned());
        }
        Self {
            verdict: if result.is_clean() { "clean" } else { "violated" },
            violations: result.violations(),
            lost: result.count(Anomaly::LostWrite),
            duplicated: result.count(Anomaly::Duplicate),
            findings: result.counts,
            evidence,
            notes,
            files: history.files.len(),
            lines: history.events,
            duration_ms: history.end / 1_000_000,
            topics: counts.topics(),
            partitions: counts.partitions(),
            acked: counts.sends.acked(),
            counts,
            without_ack: WriteAvailabilityGapStats::from_history(history),
            expectations: *expectations,
        }
    }

    /// Returns true if no violation was found.
    #[must_use]
    pub fn is_clean(&self) -> bool {
        self.violations == 0
    }

    /// Returns the report as one line of JSON, without a trailing newline.
    #[must_use]
    pub fn json_line(&self) -> String {
        // Serialization cannot fail: numbers and maps with string keys are always valid JSON.
        serde_json::to_string(self).unwrap_or_else(|error| format!("{{\"error\":\"{error}\"}}"))
    }
}

#[cfg(test)]
mod tests;
