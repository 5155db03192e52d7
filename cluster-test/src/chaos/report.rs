//! Reports of a chaos run: human-readable text, and one line of JSON for scripts.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt::Write as _;

use serde::Serialize;
use serde_json::json;
use verify::history::{FaultOutcome, History};
use verify::report::{Gap, WINDOW_MIN_MS, percentile};

/// Maximum number of findings that are printed per round, in total and per kind. The saved artifacts contain
/// all of them.
const TOLD_MAX: usize = 12;
const TOLD_OF_A_KIND: usize = 3;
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
    pub lonely: BTreeSet<u32>,
    /// Whether a majority of brokers stayed available during the fault.
    #[serde(skip)]
    pub quorum: bool,
    /// Time at which the fault was injected, in milliseconds since the start of the round.
    pub from_ms: u64,
    /// Time until the fault was reverted, in milliseconds.
    pub ms: u64,
}

/// A period in which a partition acknowledged no write although one was pending.
#[derive(Debug, Clone, PartialEq, Eq, Serialize)]
pub struct Window {
    /// The partition, formatted as `topic/3`.
    pub place: String,
    /// Start of the window, in milliseconds since the start of the round.
    pub from_ms: u64,
    /// Length of the window in milliseconds.
    pub ms: u64,
    /// Kind of the first fault that overlaps the window, if any.
    pub during: Option<&'static str>,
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
    pub lone_writes: u64,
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
    pub writes_again_ms: Option<u64>,
    /// The faults that the round tried to inject.
    pub faults: Vec<FaultReport>,
    /// The periods in which a partition acknowledged no writes.
    pub windows: Vec<Window>,
    /// Descriptions of the violations that were found.
    pub findings: Vec<String>,
    /// Number of findings that were counted but are not listed in `findings`.
    pub untold: u64,
    /// Notes on what the checker could not verify.
    pub notes: Vec<String>,
    /// The error that prevented the harness from completing the round, if any.
    pub broken: Option<String>,
}

impl RoundReport {
    /// Returns whether the round completed without violations.
    pub fn is_clean(&self) -> bool {
        self.violations() == 0 && self.broken.is_none()
    }

    /// Returns the total number of violations.
    pub fn violations(&self) -> u64 {
        self.findings.len() as u64 + self.untold
    }

    /// Selects the findings to print: a few of each kind. The kind of a finding is its first word.
    fn told(&self) -> Vec<&str> {
        let mut kinds: BTreeMap<&str, usize> = BTreeMap::new();
        let some = self.findings.iter().filter(|finding| {
            let kind = finding.split_whitespace().next().unwrap_or_default();
            let count = kinds.entry(kind).or_default();
            *count += 1;
            *count <= TOLD_OF_A_KIND
        });
        some.take(TOLD_MAX).map(String::as_str).collect()
    }

    /// Formats the report of the round as text.
    pub fn text(&self) -> String {
        let mut text = String::new();
        let again = self.writes_again_ms.map_or_else(|| "never".to_owned(), |ms| format!("after {ms} ms"));
        let longest = self.windows.iter().map(|window| window.ms).max().unwrap_or(0);
        let verdict = if self.is_clean() { "clean" } else { "FAILED" };
        let _ = writeln!(
            text,
            "round {} ({} disks): {verdict}; {} acked, {} unknown, {} failed, {} copied in \
                 transactions; {} unavailability windows, longest {longest} ms; writes recovered: {again}; \
                 {} replicas hold {} records",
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
            let _ = writeln!(text, "    {kind:<21} {target:<9} {outcome} {ms} ms {detail}");
        }
        let told = self.told();
        for finding in &told {
            let _ = writeln!(text, "  ! {finding}");
        }
        let more = self.violations().saturating_sub(told.len() as u64);
        if more > 0 {
            let _ = writeln!(text, "  ! and {more} more");
        }
        for note in &self.notes {
            let _ = writeln!(text, "  note: {note}");
        }
        if let Some(why) = &self.broken {
            let _ = writeln!(text, "  ! harness error: {why}");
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
    fn lengths(&self, meant: impl Fn(&Window) -> bool) -> Vec<u64> {
        let windows = self.rounds.iter().flat_map(|round| &round.windows);
        let mut lengths: Vec<u64> = windows.filter(|window| meant(window)).map(|window| window.ms).collect();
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
            self.sum(|round| round.lone_writes),
        );
        text.push_str(&self.table());
        let reasons: BTreeMap<(&str, &str), usize> =
            self.faults(FaultOutcome::Skipped).fold(BTreeMap::new(), |mut reasons, fault| {
                *reasons.entry((fault.kind, fault.detail.as_str())).or_default() += 1;
                reasons
            });
        for ((kind, why), count) in reasons {
            let _ = writeln!(text, "  {kind} skipped {count} times: {why}");
        }
        let broken = self.rounds.iter().filter(|round| round.broken.is_some()).count();
        let verdict = match (self.violations(), broken) {
            (0, 0) if self.rounds.is_empty() => "no rounds were run".to_owned(),
            (0, 0) => "every acknowledged record is stored exactly once on every replica".to_owned(),
            (0, _) => format!("{broken} rounds were aborted by a harness error"),
            (count, _) => format!("{count} violations"),
        };
        let _ = writeln!(text, "\nverdict: {verdict}");
        text
    }

    /// Formats a table of the faults by kind, with the unavailability windows attributed to each kind.
    fn table(&self) -> String {
        let head = ["fault", "installed", "skipped", "unknown", "windows", "p50 ms", "p99 ms", "max ms"];
        let [kind, installed, skipped, unclear, windows, p50, p99, max] = head;
        let mut text = format!(
            "  {kind:<21}{installed:>10}{skipped:>9}{unclear:>9}{windows:>9}{p50:>9}{p99:>9}{max:>9}\n"
        );
        let mut kinds: Vec<&str> =
            self.rounds.iter().flat_map(|round| &round.faults).map(|fault| fault.kind).collect();
        kinds.sort_unstable();
        kinds.dedup();
        let mut row = |name: &str, counts: [usize; 3], lengths: Vec<u64>| {
            let [installed, skipped, unclear] = counts;
            let [p50, p99, max] = [50, 99, 100].map(|percent| percentile(&lengths, percent));
            let windows = lengths.len();
            let _ = writeln!(
                text,
                "  {name:<21}{installed:>10}{skipped:>9}{unclear:>9}{windows:>9}{p50:>9}{p99:>9}{max:>9}"
            );
        };
        let count = |kind, outcome| self.faults(outcome).filter(|fault| fault.kind == kind).count();
        for kind in kinds {
            let during = self.lengths(|window| window.during == Some(kind));
            row(kind, OUTCOMES.map(|outcome| count(kind, outcome)), during);
        }
        row("(no fault)", [0; 3], self.lengths(|window| window.during.is_none()));
        let all = OUTCOMES.map(|outcome| self.faults(outcome).count());
        row("all", all, self.lengths(|_| true));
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
    pub fn line(&self, seed: u64, commit: &str) -> String {
        let (lengths, quorum) = (self.lengths(|_| true), self.lengths(|window| window.quorum));
        let [installed, skipped, indeterminate] = OUTCOMES.map(|outcome| self.faults(outcome).count());
        let failed = self.rounds.iter().filter(|round| !round.is_clean());
        let mut struck: BTreeMap<&str, usize> = BTreeMap::new();
        self.faults(FaultOutcome::Installed).for_each(|fault| *struck.entry(fault.kind).or_default() += 1);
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
            "lone_writes": self.sum(|round| round.lone_writes),
            "faults": struck,
            "installed": installed,
            "skipped": skipped,
            "indeterminate": indeterminate,
            "broken": self.rounds.iter().filter(|round| round.broken.is_some()).count(),
            "seed": seed,
            "commit": commit,
            "failed_rounds": failed.map(|round| round.number).collect::<Vec<_>>(),
        })
        .to_string()
    }
}

/// Returns the unavailability windows of a history in chronological order, each attributed to the fault that
/// was active.
pub(super) fn windows(history: &History, faults: &[FaultReport]) -> Vec<Window> {
    let mut windows: Vec<Window> = Gap::windows(history).into_iter().map(|gap| blamed(gap, faults)).collect();
    windows.sort_by(|a, b| (a.from_ms, &a.place).cmp(&(b.from_ms, &b.place)));
    windows
}

fn blamed(gap: Gap, faults: &[FaultReport]) -> Window {
    let Gap { place, ms, from_ms, .. } = gap;
    let struck = faults.iter().filter(|fault| fault.outcome != FaultOutcome::Skipped);
    let mut met = struck.filter(|fault| fault.from_ms < from_ms + ms && fault.from_ms + fault.ms > from_ms);
    let quorum = met.clone().all(|fault| fault.quorum);
    Window { place, from_ms, ms, during: met.next().map(|fault| fault.kind), quorum }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn window(ms: u64, during: Option<&'static str>, quorum: bool) -> Window {
        Window { place: "t/0".to_owned(), from_ms: 0, ms, during, quorum }
    }

    fn fault(kind: &'static str, outcome: FaultOutcome, detail: &str) -> FaultReport {
        let (target, detail, lonely) = ("broker 1".to_owned(), detail.to_owned(), BTreeSet::new());
        FaultReport { kind, target, outcome, detail, lonely, quorum: true, from_ms: 0, ms: 1_000 }
    }

    fn run() -> RunReport {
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
    fn the_last_line_has_the_keys_that_scripts_read() {
        let line = run().line(7, "abc");
        let value: serde_json::Value = serde_json::from_str(&line).unwrap();
        for (key, wanted) in [
            ("rounds", 1),
            ("acked", 100),
            ("lost", 0),
            ("duplicated", 0),
            ("violations", 0),
            ("unavailable_ms_p50", 300),
            ("unavailable_ms_p99", 5_000),
            ("quorum_unavailable_ms_p99", 300),
        ] {
            assert_eq!(value[key], wanted, "{key} in {line}");
        }
        assert_eq!(
            value["faults"],
            serde_json::json!({ "kill": 1 }),
            "skipped faults must not be counted as injected"
        );
    }

    #[test]
    fn a_finding_a_broken_round_and_no_round_at_all_are_no_success() {
        assert!(run().is_clean());
        let mut found = run();
        found.rounds[0].findings.push("lost-write".to_owned());
        assert!(!found.is_clean() && found.text().contains("1 violations"), "{}", found.text());
        let mut broken = run();
        broken.rounds[0].broken = Some("mount".to_owned());
        assert!(!broken.is_clean());
        assert_eq!(broken.violations(), 0);
        assert!(!RunReport::default().is_clean());
    }

    #[test]
    fn a_finding_that_comes_often_does_not_hide_the_others() {
        let mut round = run().rounds.remove(0);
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
    fn people_are_told_what_was_skipped_and_why() {
        let text = run().text();
        assert!(text.contains("loss skipped 1 times: no packets"), "{text}");
        assert!(text.contains("every acknowledged record is stored exactly once"), "{text}");
    }

    #[test]
    fn a_window_is_blamed_on_the_first_fault_that_it_met() {
        let fault = |kind, quorum, from_ms, to_ms| FaultReport {
            kind,
            target: String::new(),
            outcome: FaultOutcome::Installed,
            detail: String::new(),
            lonely: BTreeSet::new(),
            quorum,
            from_ms,
            ms: to_ms - from_ms,
        };
        let faults = [fault("kill", true, 150, 900), fault("kill-all", false, 1_450, 1_490)];
        let told = |from, ms| {
            let gap = Gap { place: "t/0".to_owned(), ms, from_ms: from, ended: true };
            let window = blamed(gap, &faults);
            (window.during, window.quorum)
        };
        assert_eq!(told(200, 1_200), (Some("kill"), true));
        assert_eq!(told(300, 1_200), (Some("kill"), false));
        assert_eq!(told(950, 540), (Some("kill-all"), false));
        assert_eq!(told(900, 500), (None, true), "the fault ended before the window started");
    }
}
