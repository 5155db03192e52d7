//! Checks that CI runs every check in the repository, and reports its steps truthfully.

use std::process::Command;

use super::tree::{read_file, workspace_files, workspace_root};

/// Recipes in these groups check nothing, or only pass their arguments to a tool.
const OTHER_GROUPS: [&str; 2] = ["develop", "benchmark"];

/// `.ci/run full` runs the recipes of the group `full` itself. Those of the other tiers must call `.ci/run`.
#[test]
fn every_checking_recipe_belongs_to_a_tier() {
    let (justfile, script) = (read_file("justfile"), read_file(".ci/run"));
    let lines: Vec<&str> = justfile.lines().collect();
    let is_recipe = |line: &str| line.starts_with(|c: char| c.is_ascii_lowercase()) && !line.contains(":=");
    let recipes: Vec<_> = lines.array_windows().filter(|[_, line, _]| is_recipe(line)).collect();
    assert!(recipes.len() > 20, "only {} recipes were found", recipes.len());
    for [attribute, recipe, command] in recipes {
        match attribute.strip_prefix("[group('").and_then(|rest| rest.strip_suffix("')]")) {
            Some("quick" | "submission") => {
                assert!(command.trim().starts_with("bash .ci/run"), "{recipe} must call .ci/run");
                for step in command.split_whitespace().skip_while(|word| *word != "only").skip(1) {
                    let function = format!("\nstep_{}()", step.replace('-', "_"));
                    assert!(script.contains(&function), "{recipe} names the unknown step {step}");
                }
            }
            Some(group) if group == "full" || OTHER_GROUPS.contains(&group) => {}
            _ => panic!("{recipe} needs the group of a tier, or one of {OTHER_GROUPS:?}"),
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

/// Plans the steps `a` and `b`, and runs `script`. Returns whether the run passed, and the table's results.
fn run_steps(ci: &str, script: &str) -> std::io::Result<(bool, String)> {
    let logs = tempfile::tempdir()?;
    let script =
        format!("set -euo pipefail; source .ci/steps.sh; step_b() {{ true; }}; plan_steps a b; {script}");
    let output = Command::new("bash")
        .args(["-c", &script])
        .env("CI", ci)
        .env("logs", logs.path().join("ci"))
        .current_dir(workspace_root())
        .output()?;
    let stdout = String::from_utf8_lossy(&output.stdout);
    let rows = stdout.lines().skip_while(|line| !line.starts_with("step ")).skip(1).take(3);
    let results: Vec<_> = rows.filter_map(|row| row.split_whitespace().nth(3)).collect();
    Ok((output.status.success(), results.join(" ")))
}

#[test]
fn run_passes_only_if_every_step_ran_and_passed() {
    for (ci, script, passes, results) in [
        ("true", "step_a() { true; }; in_parallel a b", true, "passed passed passed"),
        ("", "step_a() { false; true; }; in_parallel 'a b'", false, "FAILED passed FAILED:"),
        ("", "step_a() { echo 'skipped: no root'; }; in_parallel a b", true, "skipped passed incomplete,"),
        ("true", "step_a() { echo 'skipped: no root'; }; in_parallel a b", false, "skipped passed FAILED:"),
        ("", "in_parallel b", false, "unfinished passed interrupted"),
        (
            "",
            "step_a() { kill $$; sleep 600; }; in_parallel 'a b'",
            false,
            "unfinished unfinished interrupted",
        ),
    ] {
        assert_eq!(run_steps(ci, script).unwrap(), (passes, results.to_owned()), "CI={ci} {script}");
    }
}
