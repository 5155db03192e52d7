//! Tests the checker against generated histories with known results.

mod fixtures;
#[path = "fixtures/write.rs"]
mod write;

use std::collections::BTreeMap;

use verify::check::{Anomaly, CheckResult, RunAssumptions, check};
use verify::history::{CallOutcome, History, Op, Response};
use verify::report::Report;

/// Number of valid histories that must pass.
const VALID_HISTORIES: u64 = 1_000;
/// Number of histories into which each anomaly is injected. Most of them are suitable for it.
const SEEDS_PER_MUTATOR: u64 = 40;
const STEPS: u64 = 600;

fn describe_findings(seed: u64, result: &CheckResult) -> String {
    let lines: Vec<String> = result.findings.iter().take(5).map(ToString::to_string).collect();
    format!("seed {seed}:\n{}", lines.join("\n"))
}

#[test]
fn valid_histories_pass() {
    for seed in 0..VALID_HISTORIES {
        let (history, expectations) = fixtures::clean(seed, 100 + seed % 900);
        let result = check(&history, &expectations);
        assert!(result.is_clean(), "{}", describe_findings(seed, &result));
    }
}

#[test]
fn every_injected_anomaly_is_detected() {
    for (mutator, (name, anomaly)) in fixtures::mutators().into_iter().enumerate() {
        let mut injected = 0;
        for seed in 0..SEEDS_PER_MUTATOR {
            let Some((history, expectations)) = fixtures::broken(mutator, seed, STEPS) else { continue };
            injected += 1;
            let result = check(&history, &expectations);
            let found = result.findings.iter().find(|finding| finding.anomaly == anomaly);
            let Some(finding) = found else {
                panic!(
                    "{name} was not detected as {anomaly}: {:?}, {}",
                    result.counts,
                    describe_findings(seed, &result)
                );
            };
            assert!(!finding.evidence.contains('\n'), "{finding}");
            let mentions_call = finding.evidence.contains('#');
            assert!(mentions_call || name.contains("unread"), "{finding}");
            assert_eq!(
                result,
                check(&history, &expectations),
                "checking the same history twice must give the same result"
            );
        }
        assert!(
            injected * 3 > SEEDS_PER_MUTATOR,
            "{name} could be injected into only {injected} of {SEEDS_PER_MUTATOR} histories"
        );
    }
}

#[test]
fn every_anomaly_has_a_mutator_and_a_unique_name() {
    let mut names = BTreeMap::new();
    for anomaly in Anomaly::ALL {
        assert!(
            fixtures::mutators().iter().any(|(_, injected)| injected == anomaly),
            "no mutator injects {anomaly}"
        );
        assert!(names.insert(anomaly.name(), anomaly.meaning()).is_none());
        assert_eq!(serde_json::to_string(anomaly).unwrap(), format!("\"{anomaly}\""));
    }
}

#[test]
fn generator_covers_all_scenarios() {
    let mut counts: BTreeMap<&str, u64> = BTreeMap::new();
    let mut count_if = |scenario, occurred: bool| *counts.entry(scenario).or_default() += u64::from(occurred);
    for seed in 0..50 {
        let (history, expectations) = fixtures::clean(seed, STEPS);
        count_if("retention", expectations.retention);
        count_if("several files", history.files.len() > 1);
        let (mut unknown, mut stored, mut has_deleted_records) = (Vec::new(), Vec::new(), false);
        for call in &history.calls {
            match (&call.op, &call.outcome) {
                (Op::FinalRead(read), CallOutcome::Ok(Response::FinalRead(response)))
                    if read.replica == 1 =>
                {
                    stored.extend(response.recs.iter().map(|record| record.val));
                    has_deleted_records |= response.start > 0;
                }
                (Op::Send(send), CallOutcome::Info(_)) => unknown.extend(&send.vals),
                _ => {}
            }
            let outcome = match &call.outcome {
                CallOutcome::Ok(_) => "ok",
                CallOutcome::Fail(_) => "fail",
                CallOutcome::Info(error) if error.is_empty() => "open",
                CallOutcome::Info(_) => "info",
            };
            count_if(outcome, true);
        }
        let total = stored.len();
        stored.sort_unstable();
        stored.dedup();
        count_if(
            "unknown outcome but stored",
            unknown.iter().any(|value| stored.binary_search(value).is_ok()),
        );
        count_if("written twice", stored.len() < total);
        count_if("deleted by retention", has_deleted_records);
    }
    assert!(counts.len() == 9 && counts.values().all(|times| *times > 5), "{counts:?}");
}

#[test]
fn generated_history_round_trips_through_files() {
    for seed in 0..10 {
        let dir = tempfile::tempdir().unwrap();
        let (mut history, expectations) = fixtures::clean(seed, STEPS);
        history.expectations = Some(expectations);
        write::write(&history, dir.path()).unwrap();
        let read = History::read(&verify::history::find_history_files(&[dir.path()]).unwrap()).unwrap();
        assert_eq!(check(&read, &expectations), check(&history, &expectations));
        assert_eq!((read.expectations, read.calls.len()), (history.expectations, history.calls.len()));
        let content = |history: &History| -> Vec<(Op, CallOutcome)> {
            history.calls.iter().map(|call| (call.op.clone(), call.outcome.clone())).collect()
        };
        assert_eq!(content(&read), content(&history));
    }
}

#[test]
fn empty_history_is_clean_and_missing_final_reads_add_a_note() {
    assert_eq!(check(&History::default(), &RunAssumptions::default()), CheckResult::default());
    let (mut history, _) = fixtures::clean(3, STEPS);
    history.calls.retain(|call| !matches!(call.op, Op::FinalRead(_)));
    let relaxed = RunAssumptions { retention: true, grows: true, ..RunAssumptions::default() };
    let result = check(&history, &relaxed);
    assert!(result.is_clean(), "{}", describe_findings(3, &result));
    assert!(result.notes[0].contains("were not read at the end"), "{:?}", result.notes);
}

#[test]
fn report_stays_short_with_thousands_of_violations() {
    let (mut history, _) = fixtures::clean(5, 40_000);
    // Every replica loses all its records although retention is disabled, which causes thousands of findings
    // of several types.
    for call in &mut history.calls {
        if let CallOutcome::Ok(Response::FinalRead(response)) = &mut call.outcome {
            response.recs.clear();
        }
    }
    let report = Report::from_history(&history, &RunAssumptions::default());
    assert!(report.violations > 1_000, "{}", report.violations);
    let text = report.to_string();
    assert!(text.lines().count() < 50, "{text}");
    assert!(text.contains("more\n"), "{text}");
    assert!(report.json_line().len() < 20_000, "{} bytes", report.json_line().len());
}

/// Time limit for checking a million events, in seconds. Enforced only in optimized builds.
const MAX_CHECK_SECONDS: f64 = 5.0;

#[test]
fn million_events_are_checked_within_seconds() {
    let steps = if cfg!(debug_assertions) { 40_000 } else { 2_000_000 };
    let (history, expectations) = fixtures::clean(7, steps);
    let started = tokio::time::Instant::now();
    let result = check(&history, &expectations);
    let seconds = started.elapsed().as_secs_f64();
    println!("checked {} events in {seconds:.2} s", history.events);
    assert!(result.is_clean(), "{}", describe_findings(7, &result));
    assert!(
        cfg!(debug_assertions) || (history.events > 1_000_000 && seconds < MAX_CHECK_SECONDS),
        "{seconds} s"
    );
}
