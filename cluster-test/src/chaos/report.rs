//! Reports of a chaos run: human-readable text, and one line of JSON for scripts.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt::Write as _;

use serde::Serialize;
use serde_json::json;
use verify::history::{FaultOutcome, History};
use verify::report::{WINDOW_MIN_MS, WriteAvailabilityGap, percentile};

use super::write_performance::WritePerformance;

/// Maximum number of findings that are printed per round, in total and per kind. The saved artifacts contain
/// all of them.
const MAX_PRINTED_FINDINGS: usize = 12;
const MAX_PRINTED_PER_KIND: usize = 3;
/// The fault outcomes, in the column order of the summary table.
const OUTCOMES: [FaultOutcome; 3] =
    [FaultOutcome::Installed, FaultOutcome::Skipped, FaultOutcome::Indeterminate];

/// The result of one attempt to inject a fault.
#[derive(Debug, Clone, Serialize)]
pub struct FaultReport {
    /// Name of the fault family.
    pub kind: &'static str,
    /// The broker or brokers that the fault targeted.
    pub target: String,
    /// Whether the fault was injected.
    pub outcome: FaultOutcome,
    /// Why the fault was skipped or its outcome is unknown, or details of its effect. May be empty.
    pub detail: String,
    /// Brokers that the fault separated from the majority while clients could still reach them.
    #[serde(skip)]
    pub minority: BTreeSet<u32>,
    /// Whether a majority of brokers stayed available during the fault.
    #[serde(skip)]
    pub quorum: bool,
    /// Time at which the fault was injected, in milliseconds since the start of the round.
    pub from_ms: u64,
    /// Time until the fault was reverted, in milliseconds.
    pub ms: u64,
    /// The rate and the latency of writes during the fault. `None` if it was skipped or the round was aborted.
    pub writes: Option<WritePerformance>,
}

/// A period in which a partition acknowledged no write although one was pending.
#[derive(Debug, Clone, PartialEq, Eq, Serialize)]
pub struct UnavailabilityWindow {
    /// The partition, formatted as `topic/3`.
    #[serde(rename = "place")]
    pub partition: String,
    /// Start of the window, in milliseconds since the start of the round.
    pub from_ms: u64,
    /// Length of the window in milliseconds.
    pub ms: u64,
    /// Kind of the first fault that overlaps the window, if any.
    #[serde(rename = "during")]
    pub fault_kind: Option<&'static str>,
    /// Whether a majority of brokers was available throughout the window.
    pub quorum: bool,
}

/// The result of one round.
#[derive(Debug, Clone, Default, Serialize)]
pub struct RoundReport {
    /// The round number, starting at 1.
    pub number: u32,
    /// The kind of disks that the brokers used: `image` or `plain`.
    pub disks: &'static str,
    /// Number of records acknowledged with `acks=all`.
    pub acked: u64,
    /// Number of records whose outcome is unknown.
    pub unknown: u64,
    /// Number of records that were definitely not written.
    pub failed: u64,
    /// Number of records that were copied exactly once in transactions.
    pub transfers: usize,
    /// Number of writes attempted by clients that could reach only the minority side of a network partition.
    #[serde(rename = "lone_writes")]
    pub minority_writes: u64,
    /// Number of replicas covered by the final read.
    pub replicas: u32,
    /// Number of records returned by the final read.
    pub records: u64,
    /// Number of acknowledged records that were lost.
    pub lost: u64,
    /// Number of records from idempotent producers that were stored twice.
    pub duplicated: u64,
    /// Time from healing until every partition accepted a write, in milliseconds. `None` if a partition never
    /// did.
    #[serde(rename = "writes_again_ms")]
    pub recovery_ms: Option<u64>,
    /// The faults that the round tried to inject.
    pub faults: Vec<FaultReport>,
    /// The periods in which a partition acknowledged no writes.
    pub windows: Vec<UnavailabilityWindow>,
    /// Descriptions of the violations that were found.
    pub findings: Vec<String>,
    /// Number of findings that were counted but are not listed in `findings`.
    #[serde(rename = "untold")]
    pub omitted_findings: u64,
    /// Notes on what the checker could not verify.
    pub notes: Vec<String>,
    /// The error that prevented the harness from completing the round, if any.
    #[serde(rename = "broken")]
    pub harness_error: Option<String>,
}

impl RoundReport {
    /// Returns whether the round completed without violations.
    pub fn is_clean(&self) -> bool {
        self.violations() == 0 && self.harness_error.is_none()
    }

    /// Returns the total number of violations.
    pub fn violations(&self) -> u64 {
        self.findings.len() as u64 + self.omitted_findings
    }

    /// Selects the findings to print: a few of each kind. The kind of a finding is its first word.
    fn findings_to_print(&self) -> Vec<&str> {
        let mut kinds: BTreeMap<&str, usize> = BTreeMap::new();
        let selected = self.findings.iter().filter(|finding| {
            let kind = finding.split_whitespace().next().unwrap_or_default();
            let count = kinds.entry(kind).or_default();
            *count += 1;
            *count <= MAX_PRINTED_PER_KIND
        });
        selected.take(MAX_PRINTED_FINDINGS).map(String::as_str).collect()
    }

    /// Formats the report of the round as text.
    pub fn text(&self) -> String {
        let mut text = String::new();
        let recovery = self.recovery_ms.map_or_else(|| "never".to_owned(), |ms| format!("after {ms} ms"));
        let longest = self.windows.iter().map(|window| window.ms).max().unwrap_or(0);
        let verdict = if self.is_clean() { "clean" } else { "FAILED" };
        let _ = writeln!(
            text,
            "round {} ({} disks): {verdict}; {} acked, {} unknown, {} failed, {} copied in \
                 transactions; {} unavailability windows, longest {longest} ms; writes recovered: \
                 {recovery}; {} replicas hold {} records",
            self.number,
            self.disks,
            self.acked,
            self.unknown,
            self.failed,
            self.transfers,
            self.windows.len(),
            self.replicas,
            self.records
        );
        for fault in &self.faults {
            let FaultReport { kind, target, detail, ms, .. } = fault;
            let outcome = fault.outcome.name();
            let writes = fault.writes.map(|writes| format!(" ({writes})")).unwrap_or_default();
            let _ = writeln!(text, "    {kind:<21} {target:<9} {outcome} {ms} ms{writes} {detail}");
        }
        let printed = self.findings_to_print();
        for finding in &printed {
            let _ = writeln!(text, "  ! {finding}");
        }
        let omitted = self.violations().saturating_sub(printed.len() as u64);
        if omitted > 0 {
            let _ = writeln!(text, "  ! and {omitted} more");
        }
        for note in &self.notes {
            let _ = writeln!(text, "  note: {note}");
        }
        if let Some(reason) = &self.harness_error {
            let _ = writeln!(text, "  ! harness error: {reason}");
        }
        text
    }
}

/// The results of all rounds of a run.
#[derive(Debug, Clone, Default)]
pub struct RunReport {
    /// The report of each round.
    pub rounds: Vec<RoundReport>,
}

impl RunReport {
    /// Returns whether at least one round ran and every round was clean.
    pub fn is_clean(&self) -> bool {
        !self.rounds.is_empty() && self.rounds.iter().all(RoundReport::is_clean)
    }

    fn sum(&self, count: impl Fn(&RoundReport) -> u64) -> u64 {
        self.rounds.iter().map(count).sum()
    }

    /// Returns the sorted lengths, in milliseconds, of the windows that match `predicate`.
    fn window_lengths(&self, predicate: impl Fn(&UnavailabilityWindow) -> bool) -> Vec<u64> {
        let windows = self.rounds.iter().flat_map(|round| &round.windows);
        let mut lengths: Vec<u64> =
            windows.filter(|window| predicate(window)).map(|window| window.ms).collect();
        lengths.sort_unstable();
        lengths
    }

    fn faults(&self, outcome: FaultOutcome) -> impl Iterator<Item = &FaultReport> {
        self.rounds.iter().flat_map(|round| &round.faults).filter(move |fault| fault.outcome == outcome)
    }

    /// Returns the number of violations in all rounds.
    pub fn violations(&self) -> u64 {
        self.sum(RoundReport::violations)
    }

    /// Formats a human-readable summary of the run.
    pub fn text(&self) -> String {
        let mut text = format!(
            "\n{} rounds, {} acked, {} lost, {} duplicated, {} violations, {} writes attempted on the \
                 minority side of a network partition\n\n",
            self.rounds.len(),
            self.sum(|round| round.acked),
            self.sum(|round| round.lost),
            self.sum(|round| round.duplicated),
            self.violations(),
            self.sum(|round| round.minority_writes),
        );
        text.push_str(&self.fault_table());
        let reasons: BTreeMap<(&str, &str), usize> =
            self.faults(FaultOutcome::Skipped).fold(BTreeMap::new(), |mut reasons, fault| {
                *reasons.entry((fault.kind, fault.detail.as_str())).or_default() += 1;
                reasons
            });
        for ((kind, reason), count) in reasons {
            let _ = writeln!(text, "  {kind} skipped {count} times: {reason}");
        }
        let aborted_rounds = self.rounds.iter().filter(|round| round.harness_error.is_some()).count();
        let verdict = match (self.violations(), aborted_rounds) {
            (0, 0) if self.rounds.is_empty() => "no rounds were run".to_owned(),
            (0, 0) => "every acknowledged record is stored exactly once on every replica".to_owned(),
            (0, _) => format!("{aborted_rounds} rounds were aborted by a harness error"),
            (count, _) => format!("{count} violations"),
        };
        let _ = writeln!(text, "\nverdict: {verdict}");
        text
    }

    /// Formats a table of the faults by kind, with the unavailability windows attributed to each kind.
    fn fault_table(&self) -> String {
        let headers = ["fault", "installed", "skipped", "unknown", "windows", "p50 ms", "p99 ms", "max ms"];
        let [kind, installed, skipped, unknown, windows, p50, p99, max] = headers;
        let mut text = format!(
            "  {kind:<21}{installed:>10}{skipped:>9}{unknown:>9}{windows:>9}{p50:>9}{p99:>9}{max:>9}\n"
        );
        let mut kinds: Vec<&str> =
            self.rounds.iter().flat_map(|round| &round.faults).map(|fault| fault.kind).collect();
        kinds.sort_unstable();
        kinds.dedup();
        let mut row = |name: &str, counts: [usize; 3], lengths: Vec<u64>| {
            let [installed, skipped, unknown] = counts;
            let [p50, p99, max] = [50, 99, 100].map(|percent| percentile(&lengths, percent));
            let windows = lengths.len();
            let _ = writeln!(
                text,
                "  {name:<21}{installed:>10}{skipped:>9}{unknown:>9}{windows:>9}{p50:>9}{p99:>9}{max:>9}"
            );
        };
        let count = |kind, outcome| self.faults(outcome).filter(|fault| fault.kind == kind).count();
        for kind in kinds {
            let fault_windows = self.window_lengths(|window| window.fault_kind == Some(kind));
            row(kind, OUTCOMES.map(|outcome| count(kind, outcome)), fault_windows);
        }
        row("(no fault)", [0; 3], self.window_lengths(|window| window.fault_kind.is_none()));
        let totals = OUTCOMES.map(|outcome| self.faults(outcome).count());
        row("all", totals, self.window_lengths(|_| true));
        let _ = writeln!(
            text,
            "  (windows: periods of {WINDOW_MIN_MS} ms or more in which a partition acknowledged no \
                 writes)"
        );
        text
    }

    /// Formats the JSON summary that is printed as the last line. `quorum_unavailable_ms_p99` covers only the
    /// windows during which a majority was available throughout, and `faults` counts only the faults that
    /// were injected.
    pub fn json_summary(&self, seed: u64, commit: &str) -> String {
        let (lengths, quorum) = (self.window_lengths(|_| true), self.window_lengths(|window| window.quorum));
        let [installed, skipped, indeterminate] = OUTCOMES.map(|outcome| self.faults(outcome).count());
        let failed = self.rounds.iter().filter(|round| !round.is_clean());
        let mut injected: BTreeMap<&str, usize> = BTreeMap::new();
        self.faults(FaultOutcome::Installed).for_each(|fault| *injected.entry(fault.kind).or_default() += 1);
        json!({
            "rounds": self.rounds.len(),
            "acked": self.sum(|round| round.acked),
            "lost": self.sum(|round| round.lost),
            "duplicated": self.sum(|round| round.duplicated),
            "violations": self.violations(),
            "unavailable_ms_p50": percentile(&lengths, 50),
            "unavailable_ms_p99": percentile(&lengths, 99),
            "unavailable_ms_max": percentile(&lengths, 100),
            "quorum_unavailable_ms_p99": percentile(&quorum, 99),
            "windows": lengths.len(),
            "unknown": self.sum(|round| round.unknown),
            "lone_writes": self.sum(|round| round.minority_writes),
            "faults": injected,
            "installed": installed,
            "skipped": skipped,
            "indeterminate": indeterminate,
            "broken": self.rounds.iter().filter(|round| round.harness_error.is_some()).count(),
            "seed": seed,
            "commit": commit,
            "failed_rounds": failed.map(|round| round.number).collect::<Vec<_>>(),
        })
        .to_string()
    }
}

/// Returns the unavailability windows of a history in chronological order, each attributed to the fault that
/// was active.
pub(super) fn unavailability_windows(history: &History, faults: &[FaultReport]) -> Vec<UnavailabilityWindow> {
    let mut windows: Vec<UnavailabilityWindow> = WriteAvailabilityGap::windows(history)
        .into_iter()
        .map(|gap| attribute_to_fault(gap, faults))
        .collect();
    windows.sort_by(|a, b| (a.from_ms, &a.partition).cmp(&(b.from_ms, &b.partition)));
    windows
}

fn attribute_to_fault(gap: WriteAvailabilityGap, faults: &[FaultReport]) -> UnavailabilityWindow {
    let WriteAvailabilityGap { partition, ms, from_ms, .. } = gap;
    let injected = faults.iter().filter(|fault| fault.outcome != FaultOutcome::Skipped);
    let mut overlapping =
        injected.filter(|fault| fault.from_ms < from_ms + ms && fault.from_ms + fault.ms > from_ms);
    let quorum = overlapping.clone().all(|fault| fault.quorum);
    UnavailabilityWindow {
        partition,
        from_ms,
        ms,
        fault_kind: overlapping.next().map(|fault| fault.kind),
        quorum,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn window(ms: u64, fault_kind: Option<&'static str>, quorum: bool) -> UnavailabilityWindow {
        UnavailabilityWindow { partition: "t/0".to_owned(), from_ms: 0, ms, fault_kind, quorum }
    }

    fn fault(kind: &'static str, outcome: FaultOutcome, detail: &str) -> FaultReport {
        let (target, detail, minority) = ("broker 1".to_owned(), detail.to_owned(), BTreeSet::new());
        FaultReport {
            kind,
            target,
            outcome,
            detail,
            minority,
            quorum: true,
            from_ms: 0,
            ms: 1_000,
            writes: None,
        }
    }

    fn sample_run() -> RunReport {
        let clean = RoundReport {
            number: 1,
            acked: 100,
            faults: vec![
                fault("kill", FaultOutcome::Installed, ""),
                fault("loss", FaultOutcome::Skipped, "no packets"),
            ],
            windows: vec![window(300, Some("kill"), true), window(5_000, Some("kill-all"), false)],
            ..RoundReport::default()
        };
        RunReport { rounds: vec![clean] }
    }

    #[test]
    fn json_summary_has_the_keys_that_scripts_read() {
        let line = sample_run().json_summary(7, "abc");
        let value: serde_json::Value = serde_json::from_str(&line).unwrap();
        for (key, expected) in [
            ("rounds", 1),
            ("acked", 100),
            ("lost", 0),
            ("duplicated", 0),
            ("violations", 0),
            ("unavailable_ms_p50", 300),
            ("unavailable_ms_p99", 5_000),
            ("quorum_unavailable_ms_p99", 300),
        ] {
            assert_eq!(value[key], expected, "{key} in {line}");
        }
        assert_eq!(
            value["faults"],
            serde_json::json!({ "kill": 1 }),
            "skipped faults must not be counted as injected"
        );
    }

    #[test]
    fn run_with_a_finding_a_harness_error_or_no_rounds_is_not_clean() {
        assert!(sample_run().is_clean());
        let mut with_finding = sample_run();
        with_finding.rounds[0].findings.push("lost-write".to_owned());
        assert!(
            !with_finding.is_clean() && with_finding.text().contains("1 violations"),
            "{}",
            with_finding.text()
        );
        let mut aborted = sample_run();
        aborted.rounds[0].harness_error = Some("mount".to_owned());
        assert!(!aborted.is_clean());
        assert_eq!(aborted.violations(), 0);
        assert!(!RunReport::default().is_clean());
    }

    #[test]
    fn frequent_finding_does_not_hide_other_kinds() {
        let mut round = sample_run().rounds.remove(0);
        round.findings = vec!["phantom t/0".to_owned(); 50];
        round.findings.push("lost-write t/0".to_owned());
        let text = round.text();
        assert_eq!(
            (text.matches("! phantom").count(), text.matches("! lost-write").count()),
            (3, 1),
            "{text}"
        );
        assert!(text.contains("and 47 more"), "{text}");
    }

    #[test]
    fn summary_lists_skipped_faults_with_their_reason() {
        let text = sample_run().text();
        assert!(text.contains("loss skipped 1 times: no packets"), "{text}");
        assert!(text.contains("every acknowledged record is stored exactly once"), "{text}");
    }

    #[test]
    fn window_is_attributed_to_the_first_overlapping_fault() {
        let fault = |kind, quorum, from_ms, to_ms| FaultReport {
            kind,
            target: String::new(),
            outcome: FaultOutcome::Installed,
            detail: String::new(),
            minority: BTreeSet::new(),
            quorum,
            from_ms,
            ms: to_ms - from_ms,
            writes: None,
        };
        let faults = [fault("kill", true, 150, 900), fault("kill-all", false, 1_450, 1_490)];
        let attribution = |from, ms| {
            let gap = WriteAvailabilityGap { partition: "t/0".to_owned(), ms, from_ms: from, ended: true };
            let window = attribute_to_fault(gap, &faults);
            (window.fault_kind, window.quorum)
        };
        assert_eq!(attribution(200, 1_200), (Some("kill"), true));
        assert_eq!(attribution(300, 1_200), (Some("kill"), false));
        assert_eq!(attribution(950, 540), (Some("kill-all"), false));
        assert_eq!(attribution(900, 500), (None, true), "the fault ended before the window started");
    }
}
