//! Formats a report as human-readable text.

use std::fmt;

use super::event_counts::{CallCounts, FaultCounts, QueueOperationCounts, SendOutcomeCounts};
use super::{Report, WINDOW_MIN_MS, WriteAvailabilityGap};
use crate::check::{Anomaly, Finding};

/// Maximum number of findings shown per anomaly in the text report. The JSON report includes more.
const MAX_SHOWN_PER_ANOMALY: usize = 3;
/// If there are more anomaly types than this, only one finding of each is shown so that the report fits on
/// one screen.
const MAX_DETAILED_ANOMALIES: usize = 4;
/// Maximum number of partitions whose longest gap is shown in the text report.
const MAX_SHOWN_GAPS: usize = 3;

impl fmt::Display for Report {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.write_verdict(f)?;
        let counts = &self.counts;
        let [files, topics, partitions] =
            [(self.files, "file"), (self.topics, "topic"), (self.partitions, "partition")]
                .map(|(n, noun)| if n == 1 { format!("1 {noun}") } else { format!("{n} {noun}s") });
        let (lines, time) = (format_count(self.lines), format_seconds(self.duration_ms));
        writeln!(f, "history      {files}, {lines} lines, {time}; {topics}, {partitions}")?;
        let sends =
            [("all", &counts.sends.all), ("leader", &counts.sends.leader), ("none", &counts.sends.none)];
        for (level, records) in sends.into_iter().filter(|(_, records)| records.sent > 0) {
            writeln!(f, "acks={level:<7} {}", format_sent_records(records))?;
        }
        let reads = &counts.reads;
        let records = format_count(reads.records);
        writeln!(
            f,
            "reads        {records} records consumed; polls: {}; {} seeks",
            format_calls(reads.polls),
            reads.seeks
        )?;
        let records = format_count(reads.final_records);
        writeln!(
            f,
            "final reads  {records} records read from replicas; reads: {}",
            format_calls(reads.final_reads)
        )?;
        writeln!(
            f,
            "queries      offsets: {}; metadata: {}",
            format_calls(counts.list_offsets),
            format_calls(counts.metadata)
        )?;
        if counts.groups.assigned > 0 {
            let (assigned, commits) =
                (format_count(counts.groups.assigned), format_calls(counts.groups.commits));
            writeln!(f, "groups       {assigned} partitions assigned; commits: {commits}")?;
        }
        if !counts.queues.is_empty() {
            let QueueOperationCounts { received, settled, letters: dead_letters, delayed, .. } =
                counts.queues;
            let (received, dead_letters) = (format_count(received), format_count(dead_letters));
            writeln!(
                f,
                "queues       {received} records received; settled: {}; {dead_letters} dead letters",
                format_calls(settled)
            )?;
            writeln!(f, "delayed      {}", format_calls(delayed))?;
        }
        self.write_faults(f)?;
        self.write_gaps(f)?;
        for note in &self.notes {
            writeln!(f, "note         {note}")?;
        }
        self.write_findings(f)
    }
}

impl Report {
    fn write_verdict(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        if self.is_clean() {
            return writeln!(f, "verdict      clean: {}", self.clean_summary());
        }
        let kinds: Vec<String> = self
            .findings
            .iter()
            .map(|(anomaly, count)| format!("{anomaly} {}", format_count(*count)))
            .collect();
        writeln!(f, "verdict      VIOLATED, {} findings: {}", format_count(self.violations), kinds.join(", "))
    }

    /// Describes what a clean result establishes, limited to what was actually checked.
    fn clean_summary(&self) -> String {
        match self.expectations.replicas {
            0 => "no client observed a violation of the cluster's guarantees".to_owned(),
            replicas => format!(
                "no acknowledged record was lost, no record was duplicated, and {replicas} replicas of \
                     each partition match"
            ),
        }
    }

    fn write_faults(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        if self.counts.faults.is_empty() {
            return writeln!(f, "faults       none");
        }
        let kinds: Vec<String> = self
            .counts
            .faults
            .iter()
            .map(|(kind, counts)| format!("{kind} {}", format_faults(counts)))
            .collect();
        writeln!(f, "faults       {}", kinds.join(", "))
    }

    fn write_gaps(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let gaps = &self.without_ack;
        let threshold = format_seconds(WINDOW_MIN_MS);
        if gaps.windows == 0 {
            let longest = gaps.longest_ms;
            return writeln!(
                f,
                "write stalls none lasting {threshold} or more; longest wait for an ack {longest} ms"
            );
        }
        writeln!(
            f,
            "write stalls {} lasting {threshold} or more: p50 {}, p90 {}, p99 {}, longest {}",
            format_count(gaps.windows),
            format_seconds(gaps.p50_ms),
            format_seconds(gaps.p90_ms),
            format_seconds(gaps.p99_ms),
            format_seconds(gaps.longest_ms)
        )?;
        for gap in gaps.partitions.iter().filter(|gap| gap.ms >= WINDOW_MIN_MS).take(MAX_SHOWN_GAPS) {
            writeln!(f, "             {}", format_gap(gap))?;
        }
        Ok(())
    }

    fn write_findings(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let shown = if self.findings.len() > MAX_DETAILED_ANOMALIES { 1 } else { MAX_SHOWN_PER_ANOMALY };
        for (anomaly, count) in &self.findings {
            writeln!(f, "\n{anomaly}: {}", anomaly.meaning())?;
            for finding in self.findings_for(*anomaly).take(shown) {
                writeln!(f, "  {}: {}", finding.location, finding.evidence)?;
            }
            let more = count.saturating_sub(shown as u64);
            if more > 0 {
                writeln!(f, "  and {} more", format_count(more))?;
            }
        }
        Ok(())
    }

    fn findings_for(&self, anomaly: Anomaly) -> impl Iterator<Item = &Finding> {
        self.evidence.iter().filter(move |finding| finding.anomaly == anomaly)
    }
}

fn format_sent_records(records: &SendOutcomeCounts) -> String {
    format!(
        "{} records sent: {} acknowledged, {} failed, {} unknown",
        format_count(records.sent),
        format_count(records.acked),
        format_count(records.failed),
        format_count(records.unknown)
    )
}

fn format_calls(calls: CallCounts) -> String {
    format!(
        "{} ok, {} failed, {} unknown",
        format_count(calls.ok),
        format_count(calls.failed),
        format_count(calls.unknown)
    )
}

/// Formats fault counts, for example `3 (and 1 skipped)`.
fn format_faults(counts: &FaultCounts) -> String {
    let mut extras = Vec::new();
    for (count, label) in [(counts.skipped, "skipped"), (counts.indeterminate, "indeterminate")] {
        if count > 0 {
            extras.push(format!("{} {label}", format_count(count)));
        }
    }
    match extras.is_empty() {
        true => format_count(counts.installed),
        false => format!("{} (and {})", format_count(counts.installed), extras.join(", ")),
    }
}

fn format_gap(gap: &WriteAvailabilityGap) -> String {
    let end = if gap.ended { "" } else { ", until the end of the run" };
    format!("{}: {}, starting at {}{end}", gap.partition, format_seconds(gap.ms), format_seconds(gap.from_ms))
}

/// Formats milliseconds as seconds, for example `1.2 s`.
fn format_seconds(ms: u64) -> String {
    format!("{}.{} s", ms / 1_000, ms % 1_000 / 100)
}

/// Formats a number with thousands separators, for example `1,234,567`.
fn format_count(n: u64) -> String {
    let digits = n.to_string();
    let mut text = String::new();
    for (index, digit) in digits.chars().enumerate() {
        if index > 0 && (digits.len() - index).is_multiple_of(3) {
            text.push(',');
        }
        text.push(digit);
    }
    text
}
