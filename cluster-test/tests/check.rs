//! Tests of the `check` binary with history files: valid histories from a model cluster, histories with
//! each anomaly that the checker detects, and malformed files.

#![expect(clippy::unwrap_used, reason = "test helpers may panic to fail the test")]

#[path = "../../cli/verify/tests/fixtures/mod.rs"]
mod fixtures;
#[path = "../../cli/verify/tests/fixtures/write.rs"]
mod write;

use std::path::Path;
use std::process::{Command, Output};

use verify::history::{History, RunAssumptions};
use write::write;

/// Maximum number of seeds to try when searching for a suitable history. An anomaly can be injected into most
/// histories.
const MAX_SEEDS: u64 = 40;
const STEPS: u64 = 600;

fn run_check(paths: &[&Path]) -> Output {
    run_check_with_flags(paths, &[])
}

fn run_check_with_flags(paths: &[&Path], flags: &[&str]) -> Output {
    Command::new(env!("CARGO_BIN_EXE_check")).args(paths).args(flags).output().unwrap()
}

fn to_text(bytes: &[u8]) -> String {
    String::from_utf8(bytes.to_vec()).unwrap()
}

/// Parses the JSON report on the last line of stdout.
fn json_report(output: &Output) -> serde_json::Value {
    let stdout = to_text(&output.stdout);
    serde_json::from_str(stdout.lines().last().unwrap_or_default())
        .unwrap_or_else(|e| panic!("{e}: {stdout}"))
}

/// Writes a history and its expectations to `dir`.
fn write_history((mut history, expectations): (History, RunAssumptions), dir: &Path) -> std::io::Result<()> {
    history.expectations = Some(expectations);
    write(&history, dir)
}

/// Writes a valid single-file history to `dir` and returns its path.
fn write_valid_history(dir: &Path) -> std::path::PathBuf {
    let single_file =
        (0..MAX_SEEDS).map(|seed| fixtures::clean(seed, STEPS)).find(|(history, _)| history.files.len() == 1);
    write_history(single_file.unwrap(), dir).unwrap();
    dir.join("w0.jsonl")
}

#[test]
fn valid_history_exits_with_0_and_prints_a_report() {
    let mut multi_file_runs = 0;
    for seed in 0..20 {
        let dir = tempfile::tempdir().unwrap();
        let (history, expectations) = fixtures::clean(seed, STEPS);
        multi_file_runs += usize::from(history.files.len() > 1);
        let events = history.events;
        write_history((history, expectations), dir.path()).unwrap();
        let output = run_check(&[dir.path()]);
        let stdout = to_text(&output.stdout);
        assert_eq!(output.status.code(), Some(0), "seed {seed}: {stdout}{}", to_text(&output.stderr));
        assert!(stdout.starts_with("verdict      clean: no acknowledged record was lost"), "{stdout}");
        let report = json_report(&output);
        assert_eq!((&report["verdict"], &report["violations"]), (&"clean".into(), &0.into()));
        assert!(report["lines"].as_u64().unwrap() >= events, "expected at least {events} lines: {report}");
    }
    assert!(multi_file_runs > 5, "only {multi_file_runs} runs had more than one history file");
}

#[test]
fn every_injected_anomaly_is_detected_in_history_files() {
    for (index, (name, anomaly)) in fixtures::mutators().into_iter().enumerate() {
        let dir = tempfile::tempdir().unwrap();
        let broken = (0..MAX_SEEDS).find_map(|seed| fixtures::broken(index, seed, STEPS));
        write_history(
            broken.unwrap_or_else(|| panic!("no history is suitable for injecting: {name}")),
            dir.path(),
        )
        .unwrap();
        let output = run_check(&[dir.path()]);
        let stdout = to_text(&output.stdout);
        assert_eq!(output.status.code(), Some(1), "{name}: {stdout}{}", to_text(&output.stderr));
        let report = json_report(&output);
        assert!(report["findings"][anomaly.name()].as_u64() > Some(0), "{name}: {report}");
        assert!(stdout.starts_with("verdict      VIOLATED, "), "{name}: {stdout}");
        assert!(stdout.contains(&format!("\n{anomaly}: {}\n", anomaly.meaning())), "{name}: {stdout}");
        assert!(stdout.lines().count() < 60, "{name}: the report is longer than one screen: {stdout}");
    }
}

#[test]
fn history_files_can_be_passed_individually() {
    let dir = tempfile::tempdir().unwrap();
    let three_files =
        (0..MAX_SEEDS).map(|seed| fixtures::clean(seed, STEPS)).find(|(history, _)| history.files.len() == 3);
    write_history(three_files.unwrap(), dir.path()).unwrap();
    let paths = ["w2.jsonl", "w0.jsonl", "w1.jsonl"].map(|name| dir.path().join(name));
    let output = run_check(&[&paths[0], &paths[1], &paths[2]]);
    assert_eq!(output.status.code(), Some(0), "{}", to_text(&output.stdout));
    assert_eq!(json_report(&output)["files"], 3);
    // A single file fails the check, because its consumers read values whose produce calls are in the other
    // files.
    let partial = run_check(&[&paths[1]]);
    assert_eq!(partial.status.code(), Some(1), "{}", to_text(&partial.stdout));
}

#[test]
fn flags_override_the_recorded_expectations() {
    let dir = tempfile::tempdir().unwrap();
    let path = write_valid_history(dir.path());
    assert_eq!(run_check_with_flags(&[&path], &["--replicas", "3"]).status.code(), Some(0));
    let output = run_check_with_flags(&[&path], &["--replicas", "4"]);
    assert_eq!(output.status.code(), Some(1), "{}", to_text(&output.stdout));
    assert!(json_report(&output)["findings"]["unseen"].as_u64() > Some(0));
}

/// A test case for a malformed history: its name, a function that corrupts the lines of a valid file, and the
/// expected error message.
type MalformedHistoryCase = (&'static str, fn(Vec<String>) -> String, &'static str);

fn lines(lines: &[String]) -> String {
    lines.iter().map(|line| format!("{line}\n")).collect()
}

/// Returns the index of the first line that contains all of `parts`.
fn find_line(lines: &[String], parts: &[&str]) -> usize {
    lines.iter().position(|line| parts.iter().all(|part| line.contains(part))).unwrap()
}

const CORRUPTION_CASES: &[MalformedHistoryCase] = &[
    (
        "missing invocation",
        |mut all| {
            all.remove(find_line(&all, &["\"e\":\"invoke\""]));
            lines(&all)
        },
        "lines are missing",
    ),
    (
        "missing outcome",
        |mut all| {
            all.remove(find_line(&all, &["\"e\":\"ok\""]));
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
    ("missing first lines", |all| lines(&all[5..]), "missing \"begin\" event"),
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
            let index = find_line(&all, &["\"e\":\"invoke\"", "\"id\":3,"]);
            all[index] = all[index].replacen("\"id\":3,", "\"id\":2,", 1);
            lines(&all)
        },
        "found call #2, but expected call #3",
    ),
    (
        "duplicate outcome",
        |mut all| {
            let index = find_line(&all, &["\"e\":\"ok\""]);
            all.insert(index, all[index].clone());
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
        "time goes backwards",
    ),
    ("not a history file", |_| "hello\n".to_owned(), "expected value"),
    ("empty file", |_| String::new(), "the file is empty"),
];

#[test]
fn malformed_history_is_rejected_with_file_line_and_hint() {
    for (name, corrupt, expected) in CORRUPTION_CASES {
        let dir = tempfile::tempdir().unwrap();
        let path = write_valid_history(dir.path());
        let all: Vec<String> = std::fs::read_to_string(&path).unwrap().lines().map(str::to_owned).collect();
        std::fs::write(&path, corrupt(all)).unwrap();
        let output = run_check(&[&path]);
        let stderr = to_text(&output.stderr);
        assert_eq!(output.status.code(), Some(2), "{name}: {stderr}{}", to_text(&output.stdout));
        assert!(output.stdout.is_empty(), "{name}");
        assert!(stderr.starts_with(&format!("check: {}:", path.display())), "{name}: {stderr}");
        assert!(stderr.contains(expected), "{name}: {stderr}");
    }
}

#[test]
fn unreadable_input_and_usage_errors_exit_with_2() {
    let dir = tempfile::tempdir().unwrap();
    let missing = run_check(&[&dir.path().join("none.jsonl")]);
    assert_eq!(missing.status.code(), Some(2));
    assert!(
        to_text(&missing.stderr).contains("cannot be opened; check the path"),
        "{}",
        to_text(&missing.stderr)
    );
    let empty = run_check(&[dir.path()]);
    assert_eq!(empty.status.code(), Some(2));
    assert!(to_text(&empty.stderr).contains("no .jsonl file found"), "{}", to_text(&empty.stderr));
    assert_eq!(run_check(&[]).status.code(), Some(2));
    assert_eq!(run_check_with_flags(&[dir.path()], &["--replicas", "many"]).status.code(), Some(2));
}
