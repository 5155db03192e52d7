//! Tests the checker against generated histories with known results.

mod planted;
#[path = "planted/write.rs"]
mod write;

use std::collections::BTreeMap;

use verify::check::{Anomaly, Expectations, Verdict, check};
use verify::history::{Answer, History, Op, Outcome};
use verify::report::Report;

/// Number of valid histories that must pass.
const CLEAN: u64 = 1_000;
/// Number of histories into which each anomaly is injected. Most of them are suitable for it.
const PLANTED: u64 = 40;
const STEPS: u64 = 600;

fn explain(seed: u64, verdict: &Verdict) -> String {
    let lines: Vec<String> = verdict.findings.iter().take(5).map(ToString::to_string).collect();
    format!("seed {seed}:\n{}", lines.join("\n"))
}

#[test]
fn a_thousand_histories_of_a_correct_cluster_pass() {
    for seed in 0..CLEAN {
        let (history, expectations) = planted::clean(seed, 100 + seed % 900);
        let verdict = check(&history, &expectations);
        assert!(verdict.is_clean(), "{}", explain(seed, &verdict));
    }
}

#[test]
fn every_planted_anomaly_is_found_by_its_name() {
    for (way, (name, anomaly)) in planted::ways().into_iter().enumerate() {
        let mut planted = 0;
        for seed in 0..PLANTED {
            let Some((history, expectations)) = planted::broken(way, seed, STEPS) else { continue };
            planted += 1;
            let verdict = check(&history, &expectations);
            let found = verdict.findings.iter().find(|finding| finding.anomaly == anomaly);
            let Some(finding) = found else {
                panic!(
                    "{name} was not detected as {anomaly}: {:?}, {}",
                    verdict.counts,
                    explain(seed, &verdict)
                );
            };
            assert!(!finding.evidence.contains('\n'), "{finding}");
            let names_a_call = finding.evidence.contains('#');
            assert!(names_a_call || name.contains("unread"), "{finding}");
            assert_eq!(
                verdict,
                check(&history, &expectations),
                "checking the same history twice must give the same result"
            );
        }
        assert!(planted * 3 > PLANTED, "{name} could be injected into only {planted} of {PLANTED} histories");
    }
}

#[test]
fn every_anomaly_has_a_mutator_a_name_and_a_meaning() {
    let mut names = BTreeMap::new();
    for anomaly in Anomaly::ALL {
        assert!(
            planted::ways().iter().any(|(_, planted)| planted == anomaly),
            "no mutator injects {anomaly}"
        );
        assert!(names.insert(anomaly.name(), anomaly.meaning()).is_none());
        assert_eq!(serde_json::to_string(anomaly).unwrap(), format!("\"{anomaly}\""));
    }
}

#[test]
fn the_generator_makes_everything_that_may_happen() {
    let mut seen: BTreeMap<&str, u64> = BTreeMap::new();
    let mut saw = |what, is_there: bool| *seen.entry(what).or_default() += u64::from(is_there);
    for seed in 0..50 {
        let (history, expectations) = planted::clean(seed, STEPS);
        saw("retention", expectations.retention);
        saw("several files", history.files.len() > 1);
        let (mut unknown, mut stored, mut is_retired) = (Vec::new(), Vec::new(), false);
        for call in &history.calls {
            match (&call.op, &call.outcome) {
                (Op::FinalRead(read), Outcome::Ok(Answer::FinalRead(answer))) if read.replica == 1 => {
                    stored.extend(answer.recs.iter().map(|record| record.val));
                    is_retired |= answer.start > 0;
                }
                (Op::Send(send), Outcome::Info(_)) => unknown.extend(&send.vals),
                _ => {}
            }
            let outcome = match &call.outcome {
                Outcome::Ok(_) => "ok",
                Outcome::Fail(_) => "fail",
                Outcome::Info(error) if error.is_empty() => "open",
                Outcome::Info(_) => "info",
            };
            saw(outcome, true);
        }
        let all = stored.len();
        stored.sort_unstable();
        stored.dedup();
        saw("unknown outcome but stored", unknown.iter().any(|value| stored.binary_search(value).is_ok()));
        saw("written twice", stored.len() < all);
        saw("deleted by retention", is_retired);
    }
    assert!(seen.len() == 9 && seen.values().all(|times| *times > 5), "{seen:?}");
}

#[test]
fn a_history_in_memory_is_written_as_the_files_it_could_have_come_from() {
    for seed in 0..10 {
        let dir = tempfile::tempdir().unwrap();
        let (mut history, expectations) = planted::clean(seed, STEPS);
        history.expectations = Some(expectations);
        write::write(&history, dir.path()).unwrap();
        let read = History::read(&verify::history::files_of(&[dir.path()]).unwrap()).unwrap();
        assert_eq!(check(&read, &expectations), check(&history, &expectations));
        assert_eq!((read.expectations, read.calls.len()), (history.expectations, history.calls.len()));
        let content = |history: &History| -> Vec<(Op, Outcome)> {
            history.calls.iter().map(|call| (call.op.clone(), call.outcome.clone())).collect()
        };
        assert_eq!(content(&read), content(&history));
    }
}

#[test]
fn an_empty_history_is_clean_and_one_without_final_reads_says_what_it_cannot_show() {
    assert_eq!(check(&History::default(), &Expectations::default()), Verdict::default());
    let (mut history, _) = planted::clean(3, STEPS);
    history.calls.retain(|call| !matches!(call.op, Op::FinalRead(_)));
    let relaxed = Expectations { retention: true, grows: true, ..Expectations::default() };
    let verdict = check(&history, &relaxed);
    assert!(verdict.is_clean(), "{}", explain(3, &verdict));
    assert!(verdict.notes[0].contains("were not read at the end"), "{:?}", verdict.notes);
}

#[test]
fn however_much_is_wrong_the_report_stays_short() {
    let (mut history, _) = planted::clean(5, 40_000);
    // Every replica loses all its records although retention is disabled, which causes thousands of findings
    // of several types.
    for call in &mut history.calls {
        if let Outcome::Ok(Answer::FinalRead(answer)) = &mut call.outcome {
            answer.recs.clear();
        }
    }
    let report = Report::judge(&history, &Expectations::default());
    assert!(report.violations > 1_000, "{}", report.violations);
    let text = report.to_string();
    assert!(text.lines().count() < 50, "{text}");
    assert!(text.contains("more\n"), "{text}");
    assert!(report.json_line().len() < 20_000, "{} bytes", report.json_line().len());
}

/// Time limit for checking a million events, in seconds. Enforced only in optimized builds.
const MILLION_MAX: f64 = 5.0;

#[test]
fn a_million_events_are_judged_in_seconds() {
    let steps = if cfg!(debug_assertions) { 40_000 } else { 2_000_000 };
    let (history, expectations) = planted::clean(7, steps);
    let begun = tokio::time::Instant::now();
    let verdict = check(&history, &expectations);
    let seconds = begun.elapsed().as_secs_f64();
    println!("checked {} events in {seconds:.2} s", history.events);
    assert!(verdict.is_clean(), "{}", explain(7, &verdict));
    assert!(cfg!(debug_assertions) || (history.events > 1_000_000 && seconds < MILLION_MAX), "{seconds} s");
}
