//! Tests of the `check` binary with history files: valid histories from a model cluster, histories with each
//! anomaly that the checker detects, and malformed files.

#![expect(clippy::unwrap_used, reason = "test helpers may panic to fail the test")]

#[path = "../../verify/tests/planted/mod.rs"]
mod planted;
#[path = "../../verify/tests/planted/write.rs"]
mod write;

use std::path::Path;
use std::process::{Command, Output};

use verify::history::{Expectations, History};
use write::write;

/// Maximum number of seeds to try when searching for a suitable history. An anomaly can be injected into most
/// histories.
const SEEDS: u64 = 40;
const STEPS: u64 = 600;

fn check(paths: &[&Path]) -> Output {
    check_with(paths, &[])
}

fn check_with(paths: &[&Path], flags: &[&str]) -> Output {
    Command::new(env!("CARGO_BIN_EXE_check")).args(paths).args(flags).output().unwrap()
}

fn text(bytes: &[u8]) -> String {
    String::from_utf8(bytes.to_vec()).unwrap()
}

/// Parses the JSON report on the last line of stdout.
fn json(output: &Output) -> serde_json::Value {
    let said = text(&output.stdout);
    serde_json::from_str(said.lines().last().unwrap_or_default()).unwrap_or_else(|e| panic!("{e}: {said}"))
}

/// Writes a history and its expectations to `dir`.
fn keep((mut history, expectations): (History, Expectations), dir: &Path) -> std::io::Result<()> {
    history.expectations = Some(expectations);
    write(&history, dir)
}

/// Writes a valid single-file history to `dir` and returns its path.
fn clean_file(dir: &Path) -> std::path::PathBuf {
    let one =
        (0..SEEDS).map(|seed| planted::clean(seed, STEPS)).find(|(history, _)| history.files.len() == 1);
    keep(one.unwrap(), dir).unwrap();
    dir.join("w0.jsonl")
}

#[test]
fn clean_histories_end_with_0_and_a_report() {
    let mut merged = 0;
    for seed in 0..20 {
        let dir = tempfile::tempdir().unwrap();
        let (history, expectations) = planted::clean(seed, STEPS);
        merged += usize::from(history.files.len() > 1);
        let events = history.events;
        keep((history, expectations), dir.path()).unwrap();
        let output = check(&[dir.path()]);
        let said = text(&output.stdout);
        assert_eq!(output.status.code(), Some(0), "seed {seed}: {said}{}", text(&output.stderr));
        assert!(said.starts_with("verdict      clean: nothing acknowledged is lost"), "{said}");
        let json = json(&output);
        assert_eq!((&json["verdict"], &json["violations"]), (&"clean".into(), &0.into()));
        assert!(json["lines"].as_u64().unwrap() >= events, "expected at least {events} lines: {json}");
    }
    assert!(merged > 5, "only {merged} runs had more than one history file");
}

#[test]
fn every_planted_anomaly_is_found_in_files_too() {
    for (way, (name, anomaly)) in planted::ways().into_iter().enumerate() {
        let dir = tempfile::tempdir().unwrap();
        let broken = (0..SEEDS).find_map(|seed| planted::broken(way, seed, STEPS));
        keep(broken.unwrap_or_else(|| panic!("no history is suitable for injecting: {name}")), dir.path())
            .unwrap();
        let output = check(&[dir.path()]);
        let said = text(&output.stdout);
        assert_eq!(output.status.code(), Some(1), "{name}: {said}{}", text(&output.stderr));
        let json = json(&output);
        assert!(json["findings"][anomaly.name()].as_u64() > Some(0), "{name}: {json}");
        assert!(said.starts_with("verdict      VIOLATED, "), "{name}: {said}");
        assert!(said.contains(&format!("\n{anomaly}: {}\n", anomaly.meaning())), "{name}: {said}");
        assert!(said.lines().count() < 60, "{name}: the report is longer than one screen: {said}");
    }
}

#[test]
fn files_of_one_run_may_be_given_one_by_one() {
    let dir = tempfile::tempdir().unwrap();
    let several = (0..SEEDS).map(|seed| planted::clean(seed, STEPS)).find(|(h, _)| h.files.len() == 3);
    keep(several.unwrap(), dir.path()).unwrap();
    let paths = ["w2.jsonl", "w0.jsonl", "w1.jsonl"].map(|name| dir.path().join(name));
    let output = check(&[&paths[0], &paths[1], &paths[2]]);
    assert_eq!(output.status.code(), Some(0), "{}", text(&output.stdout));
    assert_eq!(json(&output)["files"], 3);
    // A single file fails the check, because its consumers read values whose produce calls are in the other
    // files.
    let alone = check(&[&paths[1]]);
    assert_eq!(alone.status.code(), Some(1), "{}", text(&alone.stdout));
}

#[test]
fn flags_say_more_than_the_history_does() {
    let dir = tempfile::tempdir().unwrap();
    let path = clean_file(dir.path());
    assert_eq!(check_with(&[&path], &["--replicas", "3"]).status.code(), Some(0));
    let output = check_with(&[&path], &["--replicas", "4"]);
    assert_eq!(output.status.code(), Some(1), "{}", text(&output.stdout));
    assert!(json(&output)["findings"]["unseen"].as_u64() > Some(0));
}

/// A test case for a malformed history: its name, a function that corrupts the lines of a valid file, and the
/// expected error message.
type Spoilt = (&'static str, fn(Vec<String>) -> String, &'static str);

fn lines(lines: &[String]) -> String {
    lines.iter().map(|line| format!("{line}\n")).collect()
}

/// Returns the index of the first line that contains all of `parts`.
fn first(lines: &[String], parts: &[&str]) -> usize {
    lines.iter().position(|line| parts.iter().all(|part| line.contains(part))).unwrap()
}

const SPOILT: &[Spoilt] = &[
    (
        "missing invocation",
        |mut all| {
            all.remove(first(&all, &["\"e\":\"invoke\""]));
            lines(&all)
        },
        "lines are missing",
    ),
    (
        "missing outcome",
        |mut all| {
            all.remove(first(&all, &["\"e\":\"ok\""]));
            lines(&all)
        },
        "lines are missing",
    ),
    (
        "truncated last line",
        |all| {
            let whole = lines(&all);
            whole[..whole.len() - 5].to_owned()
        },
        "delete that line",
    ),
    ("missing first lines", |all| lines(&all[5..]), "the beginning is missing"),
    (
        "unsupported version",
        |all| lines(&all).replacen("\"version\":1", "\"version\":99", 1),
        "check it with the version of Altair that recorded it",
    ),
    (
        "unknown operation",
        |all| lines(&all).replacen("\"op\":\"poll\"", "\"op\":\"dance\"", 1),
        "unknown variant `dance`",
    ),
    (
        "duplicate call ID",
        |mut all| {
            let at = first(&all, &["\"e\":\"invoke\"", "\"id\":3,"]);
            all[at] = all[at].replacen("\"id\":3,", "\"id\":2,", 1);
            lines(&all)
        },
        "call #2 begins where call #3 is due",
    ),
    (
        "duplicate outcome",
        |mut all| {
            let at = first(&all, &["\"e\":\"ok\""]);
            all.insert(at, all[at].clone());
            lines(&all)
        },
        "a second outcome",
    ),
    (
        "decreasing timestamps",
        |mut all| {
            let (early, late) = (all[3].clone(), all.len() - 2);
            all[late] = early;
            lines(&all)
        },
        "time goes back",
    ),
    ("not a history file", |_| "hello\n".to_owned(), "expected value"),
    ("empty file", |_| String::new(), "no line at all"),
];

#[test]
fn a_history_with_holes_is_refused_with_file_line_and_advice() {
    for (name, spoil, expected) in SPOILT {
        let dir = tempfile::tempdir().unwrap();
        let path = clean_file(dir.path());
        let all: Vec<String> = std::fs::read_to_string(&path).unwrap().lines().map(str::to_owned).collect();
        std::fs::write(&path, spoil(all)).unwrap();
        let output = check(&[&path]);
        let said = text(&output.stderr);
        assert_eq!(output.status.code(), Some(2), "{name}: {said}{}", text(&output.stdout));
        assert!(output.stdout.is_empty(), "{name}");
        assert!(said.starts_with(&format!("check: {}:", path.display())), "{name}: {said}");
        assert!(said.contains(expected), "{name}: {said}");
    }
}

#[test]
fn what_cannot_be_read_and_wrong_usage_end_with_2() {
    let dir = tempfile::tempdir().unwrap();
    let missing = check(&[&dir.path().join("none.jsonl")]);
    assert_eq!(missing.status.code(), Some(2));
    assert!(text(&missing.stderr).contains("cannot be opened; check the path"), "{}", text(&missing.stderr));
    let empty = check(&[dir.path()]);
    assert_eq!(empty.status.code(), Some(2));
    assert!(text(&empty.stderr).contains("no .jsonl file in it"), "{}", text(&empty.stderr));
    assert_eq!(check(&[]).status.code(), Some(2));
    assert_eq!(check_with(&[dir.path()], &["--replicas", "many"]).status.code(), Some(2));
}
