//! Checks that the expected cause ranks first, using minimal handwritten facts and facts saved from real
//! clusters.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};

use diagnostics::{Code, Diagnosis, DiagnosisSubject, Facts, SubjectKind, explain};
use serde::Deserialize;
use serde_json::{Value, json};

/// The timestamp of all scenarios in `situations.yaml`.
const NOW_MS: i64 = 1_000_000;

#[derive(Debug, Deserialize)]
#[serde(deny_unknown_fields)]
struct DiagnosisTestCase {
    explain: String,
    expect: String,
    /// Causes that may follow the first one. If this is absent, any are allowed.
    also: Option<Vec<String>>,
    state: Option<String>,
    certainty: Option<String>,
    next: Option<String>,
    /// Substrings expected in the summary lines or in the text or the effects of the first cause.
    #[serde(default)]
    says: Vec<String>,
    facts: Value,
}

fn parse_subject(subject: &str) -> DiagnosisSubject {
    let (kind, name) = subject.split_once(' ').unwrap_or((subject, ""));
    let kind = SubjectKind::ALL
        .into_iter()
        .find(|candidate| candidate.name() == kind)
        .unwrap_or(SubjectKind::Cluster);
    DiagnosisSubject { kind, name: name.to_owned() }
}

fn top_cause_code(diagnosis: &Diagnosis) -> &str {
    diagnosis.causes.first().map_or("nothing", |cause| &cause.code)
}

#[test]
fn expected_cause_ranks_first() {
    let situations: Vec<DiagnosisTestCase> = serde_saphyr::from_str(include_str!("situations.yaml")).unwrap();
    let mut failures = Vec::new();
    for mut situation in situations {
        situation.facts["facts"] = json!(1);
        situation.facts["time_ms"] = json!(NOW_MS);
        let facts = Facts::from_json(&situation.facts.to_string()).unwrap();
        let diagnosis = explain(&facts, &parse_subject(&situation.explain));
        let others: Vec<&str> = diagnosis.causes.iter().skip(1).map(|cause| cause.code.as_str()).collect();
        let text = diagnosis.causes.first().map_or("", |cause| &cause.text);
        let effects = diagnosis.causes.first().map(|cause| cause.effects.join("\n")).unwrap_or_default();
        let lines = format!("{}\n{text}\n{effects}", diagnosis.lines.join("\n"));
        let next = diagnosis.causes.first().and_then(|cause| cause.next.clone());
        let passed = top_cause_code(&diagnosis) == situation.expect
            && situation
                .also
                .as_ref()
                .is_none_or(|also| others.iter().all(|code| also.iter().any(|allowed| allowed == code)))
            && situation.state.as_ref().is_none_or(|state| diagnosis.state.name() == state)
            && situation.certainty.as_ref().is_none_or(|name| diagnosis.causes[0].certainty.name() == name)
            && (situation.next.is_none() || situation.next == next)
            && situation.says.iter().all(|part| lines.contains(part));
        if !passed {
            failures.push(format!("{} of {situation:#?}\n{diagnosis:#?}", top_cause_code(&diagnosis)));
        }
    }
    assert!(failures.is_empty(), "{}", failures.join("\n\n"));
}

#[test]
fn every_cause_code_has_a_scenario() {
    let text = include_str!("situations.yaml");
    let missing: Vec<&str> = Code::ALL
        .iter()
        .map(|code| code.name())
        .filter(|name| !text.contains(&format!("expect: {name}")))
        .collect();
    assert_eq!(missing, ["disk-low"], "only these codes may lack a scenario");
}

/// Uses the facts that `cluster-test/explain/run_scenarios.py --save` captured from real clusters.
#[test]
fn saved_cluster_facts_yield_the_expected_cause() {
    let directory = Path::new(env!("CARGO_MANIFEST_DIR")).join("tests/clusters");
    let mut files: Vec<PathBuf> =
        std::fs::read_dir(directory).unwrap().map(|entry| entry.unwrap().path()).collect();
    files.sort();
    assert!(files.len() >= 20, "found only {} saved clusters", files.len());
    let mut mismatches = BTreeMap::new();
    for file in files {
        let saved: Value = serde_json::from_str(&std::fs::read_to_string(&file).unwrap()).unwrap();
        let subject: Vec<String> = serde_json::from_value(saved["explain"].clone()).unwrap();
        let diagnosis = explain(
            &Facts::from_json(&saved["facts"].to_string()).unwrap(),
            &parse_subject(&subject.join(" ")),
        );
        if saved["expect"] != top_cause_code(&diagnosis) {
            mismatches.insert(saved["expect"].to_string(), diagnosis);
        }
    }
    assert!(mismatches.is_empty(), "{mismatches:#?}");
}

#[test]
fn incomplete_facts_are_not_reported_as_healthy() {
    let facts = Facts { unknown: vec!["broker 2 did not respond".into()], ..Facts::empty_at(NOW_MS) };
    assert_eq!(
        explain(&facts, &parse_subject("cluster")).lines,
        ["No problems found in the data that could be collected."]
    );
    assert_eq!(
        explain(&Facts::empty_at(NOW_MS), &parse_subject("cluster")).lines,
        ["The cluster is healthy."]
    );
}

#[test]
fn slow_writes_are_not_ruled_out_while_a_volume_is_at_its_limit() {
    let at_limit = json!({"bytes_per_second": 1, "requests_per_second": 1, "largest_user": "wal", "largest_user_percent": 90});
    for (saturation, expected) in [(Value::Null, true), (at_limit, false)] {
        let facts = json!({
            "facts": 1,
            "time_ms": NOW_MS,
            "brokers": {"1": {"saturation": saturation}},
            "partitions": {"orders/0": {"leader": 1, "writes": {"entries": 10, "batches": 9000, "done_us": 9000}}},
        });
        let diagnosis = explain(&Facts::from_json(&facts.to_string()).unwrap(), &parse_subject("cluster"));
        assert_eq!(diagnosis.ruled_out.iter().any(|text| text.contains("slow writes")), expected, "{facts}");
    }
}

#[test]
fn endpoint_is_ruled_out_only_if_its_latest_request_succeeded() {
    for (endpoint, expected) in [
        (json!({}), false),
        (json!({"failed": 2, "error": "status 500"}), false),
        (json!({"failed": 2, "delivered": 9, "error": "status 500"}), false),
        (json!({"failed": 2, "delivered": 9}), true),
    ] {
        let facts = json!({"facts": 1, "queues": {"s": {"dead": 1, "endpoint": endpoint}}}).to_string();
        let diagnosis = explain(&Facts::from_json(&facts).unwrap(), &parse_subject("subscription s"));
        assert_eq!(diagnosis.ruled_out.iter().any(|text| text.contains("endpoint")), expected, "{facts}");
    }
}

#[test]
fn previous_top_cause_stays_first_while_present() {
    let facts = r#"{"facts": 1, "time_ms": 1000000, "brokers": {"1": {"clock_off_ms": 9000000}, "2": {"presence": "down"}, "3": {"bytes_in": 1}}}"#;
    let mut diagnosis = explain(&Facts::from_json(facts).unwrap(), &parse_subject("cluster"));
    let codes =
        |diagnosis: &Diagnosis| diagnosis.causes.iter().map(|cause| cause.code.clone()).collect::<Vec<_>>();
    assert_eq!(codes(&diagnosis), ["broker-down", "wrong-clock"]);
    diagnosis.keep_first("wrong-clock");
    assert_eq!(codes(&diagnosis), ["wrong-clock", "broker-down"]);
    diagnosis.keep_first("burst");
    assert_eq!(codes(&diagnosis)[0], "wrong-clock");
}

#[test]
fn cluster_diagnosis_distinguishes_subscriptions_from_queues() {
    let facts = r#"{"facts": 1, "queues": {"hook": {"paused": true, "open": 5, "oldest_ms": 900000, "endpoint": {}},
        "mail": {"paused": true, "open": 5, "oldest_ms": 900000}}}"#;
    let diagnosis = explain(&Facts::from_json(facts).unwrap(), &parse_subject("cluster"));
    let subjects: Vec<_> = diagnosis.causes.iter().filter_map(|cause| cause.about.as_deref()).collect();
    assert_eq!(subjects, ["subscription hook", "queue mail"]);
}
