//! Checks that the expected cause ranks first, using minimal handwritten facts and facts saved from real
//! clusters.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};

use serde::Deserialize;
use serde_json::{Value, json};
use why::{Answer, Code, Facts, Kind, Subject, explain};

/// The timestamp of all scenarios in `situations.yaml`.
const NOW_MS: i64 = 1_000_000;

#[derive(Debug, Deserialize)]
#[serde(deny_unknown_fields)]
struct Situation {
    explain: String,
    expect: String,
    /// Causes that may follow the first one. If this is absent, any are allowed.
    also: Option<Vec<String>>,
    state: Option<String>,
    next: Option<String>,
    /// Substrings expected in the summary lines or in the text of the first cause.
    #[serde(default)]
    says: Vec<String>,
    facts: Value,
}

fn asked(subject: &str) -> Subject {
    let (kind, name) = subject.split_once(' ').unwrap_or((subject, ""));
    let kind = Kind::ALL.into_iter().find(|known| known.name() == kind).unwrap_or(Kind::Cluster);
    Subject { kind, name: name.to_owned() }
}

fn first(answer: &Answer) -> &str {
    answer.causes.first().map_or("nothing", |cause| &cause.code)
}

#[test]
fn the_right_cause_comes_first() {
    let situations: Vec<Situation> = serde_saphyr::from_str(include_str!("situations.yaml")).unwrap();
    let mut wrong = Vec::new();
    for mut situation in situations {
        situation.facts["facts"] = json!(1);
        situation.facts["time_ms"] = json!(NOW_MS);
        let facts = Facts::read(&situation.facts.to_string()).unwrap();
        let answer = explain(&facts, &asked(&situation.explain));
        let others: Vec<&str> = answer.causes.iter().skip(1).map(|cause| cause.code.as_str()).collect();
        let text = answer.causes.first().map_or("", |cause| &cause.text);
        let lines = format!("{}\n{text}", answer.lines.join("\n"));
        let next = answer.causes.first().and_then(|cause| cause.next.clone());
        let good = first(&answer) == situation.expect
            && situation
                .also
                .as_ref()
                .is_none_or(|also| others.iter().all(|code| also.iter().any(|one| one == code)))
            && situation.state.as_ref().is_none_or(|state| answer.state.name() == state)
            && (situation.next.is_none() || situation.next == next)
            && situation.says.iter().all(|part| lines.contains(part));
        if !good {
            wrong.push(format!("{} of {situation:#?}\n{answer:#?}", first(&answer)));
        }
    }
    assert!(wrong.is_empty(), "{}", wrong.join("\n\n"));
}

#[test]
fn each_kind_of_cause_has_a_situation() {
    let text = include_str!("situations.yaml");
    let missing: Vec<&str> = Code::ALL
        .iter()
        .map(|code| code.name())
        .filter(|name| !text.contains(&format!("expect: {name}")))
        .collect();
    assert_eq!(missing, ["disk-low"], "only these codes may lack a scenario");
}

/// Uses the facts that `cluster-test/why/matrix.py --save` captured from real clusters.
#[test]
fn clusters_that_were_are_explained_as_then() {
    let folder = Path::new(env!("CARGO_MANIFEST_DIR")).join("tests/clusters");
    let mut files: Vec<PathBuf> =
        std::fs::read_dir(folder).unwrap().map(|entry| entry.unwrap().path()).collect();
    files.sort();
    assert!(files.len() >= 20, "found only {} saved clusters", files.len());
    let mut found = BTreeMap::new();
    for file in files {
        let saved: Value = serde_json::from_str(&std::fs::read_to_string(&file).unwrap()).unwrap();
        let subject: Vec<String> = serde_json::from_value(saved["explain"].clone()).unwrap();
        let answer = explain(&Facts::read(&saved["facts"].to_string()).unwrap(), &asked(&subject.join(" ")));
        if saved["expect"] != first(&answer) {
            found.insert(saved["expect"].to_string(), answer);
        }
    }
    assert!(found.is_empty(), "{found:#?}");
}

#[test]
fn nobody_says_that_all_is_well_who_could_not_ask() {
    let facts = Facts { unknown: vec!["broker 2 did not respond".into()], ..Facts::at(NOW_MS) };
    assert_eq!(explain(&facts, &asked("cluster")).lines, ["No problems found in the available facts."]);
    assert_eq!(explain(&Facts::at(NOW_MS), &asked("cluster")).lines, ["The cluster is healthy."]);
}

#[test]
fn the_first_cause_stays_first_while_it_is_one() {
    let facts = r#"{"facts": 1, "time_ms": 1000000, "brokers": {"1": {"clock_off_ms": 9000000}, "2": {"presence": "down"}, "3": {"bytes_in": 1}}}"#;
    let mut answer = explain(&Facts::read(facts).unwrap(), &asked("cluster"));
    let codes = |answer: &Answer| answer.causes.iter().map(|cause| cause.code.clone()).collect::<Vec<_>>();
    assert_eq!(codes(&answer), ["broker-down", "wrong-clock"]);
    answer.keep_first("wrong-clock");
    assert_eq!(codes(&answer), ["wrong-clock", "broker-down"]);
    answer.keep_first("burst");
    assert_eq!(codes(&answer)[0], "wrong-clock");
}
