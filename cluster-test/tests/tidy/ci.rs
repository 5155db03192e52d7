//! Checks that CI runs every check in the repository, and reports their results truthfully.

use std::process::Command;

use super::tree::{read_file, workspace_files, workspace_root};

/// Returns the word after each occurrence of `prefix` in `text`.
fn words_after<'a>(text: &'a str, prefix: &'a str) -> impl Iterator<Item = &'a str> {
    let is_separator = |c: char| !c.is_ascii_lowercase() && !c.is_ascii_digit() && !"-_,".contains(c);
    text.split(prefix)
        .skip(1)
        .filter_map(move |rest| rest.split(is_separator).next())
        .filter(|word| !word.is_empty())
}

fn check_definitions() -> String {
    let runner = read_file(".ci/runner.sh");
    words_after(&runner, "source .ci/checks/")
        .map(|name| read_file(&format!(".ci/checks/{name}.sh")))
        .collect()
}

/// `.ci/run` runs the checks that are declared with `define`.
#[test]
fn every_check_is_declared() {
    let definitions = check_definitions();
    let declared: Vec<_> =
        words_after(&definitions, "\ndefine ").map(|name| name.replace('-', "_")).collect();
    assert!(declared.len() > 20, "only {declared:?} were found");
    assert_eq!(declared, words_after(&definitions, "\ncheck_").collect::<Vec<_>>());
}

#[test]
fn docs_name_only_existing_recipes_and_checks() {
    let (justfile, definitions) = (read_file("justfile"), check_definitions());
    let recipes: Vec<_> = words_after(&justfile, "\n").collect();
    let checks: Vec<_> = words_after(&definitions, "\ndefine ").chain(["all"]).collect();
    for file in workspace_files(".md") {
        let text = read_file(&file);
        for recipe in words_after(&text, "`just ").chain(words_after(&text, "\njust ")) {
            assert!(recipes.contains(&recipe), "{file} names the unknown recipe {recipe}");
        }
        for check in words_after(&text, "just check ").flat_map(|names| names.split(',')) {
            assert!(checks.contains(&check), "{file} names the unknown check {check}");
        }
    }
}

/// With `autotests = false`, Cargo silently ignores a test file that nothing names.
#[test]
fn every_test_file_is_compiled() {
    let files = workspace_files(".rs");
    for directory in files.iter().filter_map(|file| file.strip_suffix("tests/main.rs")) {
        let tests = format!("{directory}tests/");
        let (root, manifest) =
            (read_file(&format!("{tests}main.rs")), read_file(&format!("{directory}Cargo.toml")));
        for name in files.iter().filter_map(|file| file.strip_prefix(&tests)?.split(['/', '.']).next()) {
            let is_named =
                root.contains(&format!("mod {name};")) || manifest.contains(&format!("name = \"{name}\""));
            assert!(is_named || name == "main", "{tests}main.rs needs `mod {name};`");
        }
    }
}

/// Plans the checks `a` and `tests`, and runs `script`. Returns whether the run passed, and its output.
fn run_checks(ci: &str, script: &str) -> std::io::Result<(bool, String)> {
    let target = tempfile::tempdir()?;
    let script = format!(
        "set -euo pipefail; source .ci/runner.sh; check_tests() {{ true; }}; plan_checks a tests; {script}"
    );
    let output = Command::new("bash")
        .args(["-c", &script])
        .envs([("CI", ci), ("ALTAIR_SEED", "7"), ("ALTAIR_BINARIES", "")])
        .env("CARGO_TARGET_DIR", target.path())
        .current_dir(workspace_root())
        .output()?;
    Ok((output.status.success(), String::from_utf8_lossy(&output.stdout).into_owned()))
}

#[test]
fn run_passes_only_if_every_check_ran_and_passed() {
    for (ci, script, passes, results) in [
        ("true", "check_a() { true; }; in_parallel a tests", true, "passed passed passed"),
        ("", "check_a() { false; true; }; in_parallel 'a tests'", false, "FAILED passed FAILED:"),
        (
            "",
            "check_a() { echo 'skipped: no root'; }; in_parallel a tests",
            true,
            "skipped passed incomplete,",
        ),
        (
            "true",
            "check_a() { echo 'skipped: no root'; }; in_parallel a tests",
            false,
            "skipped passed FAILED:",
        ),
        // A second run of `a` would fail.
        (
            "",
            "check_a() { mkdir $logs/ran; }; in_parallel a a tests; in_parallel a",
            true,
            "passed passed passed",
        ),
        ("", "in_parallel tests", false, "unfinished passed interrupted"),
        (
            "",
            "check_a() { kill $$; sleep 600; }; in_parallel 'a tests'",
            false,
            "unfinished unfinished interrupted",
        ),
    ] {
        let (passed, output) = run_checks(ci, script).unwrap();
        let rows = output.lines().skip_while(|line| !line.starts_with("check ")).skip(1).take(3);
        let found: Vec<_> = rows.filter_map(|row| row.split_whitespace().nth(3)).collect();
        assert_eq!((passed, found.join(" ")), (passes, results.to_owned()), "CI={ci} {script}");
    }
}

#[test]
fn failure_ends_with_its_cause_and_the_command_that_repeats_it() {
    let script = "check_a() { echo FAIL outage $(seq 500) timed out; seq 50; false; }
        check_tests() { echo '---- queues::retry stdout ----'; false; }
        in_parallel a tests";
    let (_, output) = run_checks("", script).unwrap();
    let (_, summary) = output.split_once("\ntotal ").unwrap();
    for expected in [
        "a: FAIL outage 1 2 ",
        " 500 timed out\n",
        "ALTAIR_SEED=7 just check a\n",
        "ALTAIR_SEED=7 just check tests queues::retry\n",
    ] {
        assert!(summary.contains(expected), "{expected:?} is missing from {summary}");
    }
}
