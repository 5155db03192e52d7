//! Tests `altair dev` and its subcommands, and checks every `altair …` command that the product or its
//! documentation suggests.

#[path = "../../cli/src/tests/command_scanner.rs"]
mod command_scanner;

use std::collections::BTreeSet;
use std::io::{BufRead as _, BufReader, Write as _};
use std::path::Path;
use std::process::{Command, Output, Stdio};

use rustix::process::{Pid, Signal, kill_process};

/// Builds an `altair` command with `home` as the home directory and an unrelated working directory.
fn altair(home: &Path, args: &[&str]) -> Command {
    let work_dir = home.join("elsewhere");
    std::fs::create_dir_all(&work_dir).expect("directory should be created");
    let mut command = Command::new(env!("CARGO_BIN_EXE_altair"));
    command.args(args).current_dir(work_dir).env("HOME", home).stdin(Stdio::null());
    for variable in ["XDG_STATE_HOME", "ALTAIR_ADDR", "ALTAIR_CONFIG", "ALTAIR_DEV_DIR", "ALTAIR_OUTPUT"] {
        command.env_remove(variable);
    }
    command
}

fn stderr_text(output: &Output) -> String {
    String::from_utf8_lossy(&output.stderr).into_owned()
}

#[test]
fn unoptimized_demo_warns_about_its_speed_and_prints_valid_json() {
    let home = tempfile::tempdir().expect("temp dir should be created");
    let args =
        ["demo", "--seconds=4", "--rate=10", "--record-bytes=100000", "--partitions=1", "--output=json"];
    let output = altair(home.path(), &args).env("TMPDIR", home.path()).output().expect("altair should start");
    let stderr = stderr_text(&output);
    assert!(output.status.success(), "{stderr}");
    assert_eq!(stderr.contains("this build is unoptimized"), cfg!(debug_assertions), "{stderr}");
    let report: serde_json::Value = serde_json::from_slice(&output.stdout).expect("stdout should be JSON");
    assert_eq!(report["lost"], 0);
}

#[test]
fn link_named_altair_cli_runs_the_command_line_client() {
    let dir = tempfile::tempdir().expect("temp dir should be created");
    let link = dir.path().join("altair-cli");
    std::os::unix::fs::symlink(env!("CARGO_BIN_EXE_altair"), &link).expect("link should be created");
    let output = Command::new(link).args(["topic", "--help"]).output().expect("the link should start");
    let help = String::from_utf8_lossy(&output.stdout);
    assert!(help.contains("Usage: altair-cli topic"), "{help}{}", stderr_text(&output));
}

/// After killing a broker, the user must not need to know the other brokers' addresses or the directory that
/// `altair dev` runs in. The test uses free ports, so an environment variable gives the first broker's
/// address (port 7400 by default).
#[test]
fn dev_cluster_is_discovered_from_any_directory_after_a_broker_is_killed() {
    let home = tempfile::tempdir().expect("temp dir should be created");
    let dir = home.path().join("dev");
    let dir = dir.to_str().expect("path should be UTF-8");
    let mut dev_process = altair(home.path(), &["dev", "--free-ports", "--dir", dir]);
    let mut dev_process = dev_process.stdout(Stdio::piped()).spawn().expect("altair should start");
    let mut banner = String::new();
    let mut out = BufReader::new(dev_process.stdout.take().expect("stdout should be piped"));
    out.read_line(&mut banner).expect("banner should be readable");
    let brokers = banner.trim().rsplit(' ').next().unwrap_or_default().to_owned();
    let first = brokers.split(',').next().unwrap_or_default();

    let run = |args: &[&str]| {
        altair(home.path(), args).env("ALTAIR_GRPC__ADDR", first).output().expect("altair should start")
    };
    let not_found = stderr_text(&run(&["dev", "broker", "kill", "1"]));
    let hint = not_found.lines().last().unwrap_or_default().trim();
    assert_eq!(hint, format!("try: altair dev --dir {dir} broker kill 1"), "{not_found}");
    let killed = run(&["dev", "broker", "kill", "1", "--dir", dir]);
    assert!(killed.status.success(), "{}", stderr_text(&killed));
    let unreachable_list = run(&["cli", "--addr", first, "--timeout", "2s", "topic", "list"]);
    assert_eq!(unreachable_list.status.code(), Some(6), "{}", stderr_text(&unreachable_list));
    let listed = run(&["cli", "topic", "list"]);
    assert!(listed.status.success(), "{banner}{}", stderr_text(&listed));

    let control_broker = |action, id| {
        let output = run(&["dev", "broker", action, id, "--dir", dir]);
        assert!(output.status.success(), "{action} {id}: {}", stderr_text(&output));
        String::from_utf8_lossy(&output.stdout).into_owned()
    };
    control_broker("kill", "2");
    control_broker("kill", "3");
    let start_output = control_broker("start", "1");
    assert!(
        start_output.contains("is waiting for a majority") && start_output.contains("broker start 2"),
        "{start_output}"
    );
    assert!(control_broker("start", "2").contains("broker 2 ready"));

    let pid = Pid::from_raw(i32::try_from(dev_process.id()).expect("pid should fit i32"))
        .expect("pid should be nonzero");
    kill_process(pid, Signal::TERM).expect("SIGTERM should be sent");
    assert!(dev_process.wait().expect("process should exit").success());
    let after = stderr_text(&run(&["dev", "status"]));
    assert!(after.contains("try: altair dev --dir .altair-dev"), "{after}");
}

#[test]
fn dev_cluster_starts_with_the_resources_of_a_file() {
    let home = tempfile::tempdir().expect("temp dir should be created");
    let run = |text: &str| {
        std::fs::write(home.path().join("shop.yaml"), text).expect("file should be written");
        let (stdin, mut commands) = std::io::pipe().expect("pipe should be created");
        commands.write_all(b"quit\n").expect("command should be written");
        let args = ["dev", "--brokers", "1", "--free-ports", "--apply", "../shop.yaml"];
        let output = altair(home.path(), &args).stdin(stdin).output().expect("altair should start");
        (
            output.status.success(),
            format!("{}{}", stderr_text(&output), String::from_utf8_lossy(&output.stdout)),
        )
    };
    for (text, succeeds, expected) in [
        ("topcis: []", false, "shop.yaml:1: unknown key"),
        ("topics: [{name: orders}]", true, "changes applied: 1"),
        ("topics: [{name: orders, config: {retention_ms: 1h}}]", false, "orders"),
    ] {
        let (success, log) = run(text);
        assert!(success == succeeds && log.contains(expected), "{text}: {log}");
        assert_eq!(log.contains("warning: topic orders") && log.contains("topic list"), succeeds, "{log}");
    }
}

#[test]
fn dev_cluster_warns_at_once_if_its_directory_has_more_brokers() {
    let home = tempfile::tempdir().expect("temp dir should be created");
    let run = || {
        let (stdin, mut commands) = std::io::pipe().expect("pipe should be created");
        commands.write_all(b"quit\n").expect("command should be written");
        let mut command = altair(home.path(), &["dev", "--brokers", "1", "--free-ports", "--dir", "../dev"]);
        let output = command.stdin(stdin).output().expect("altair should start");
        assert!(output.status.success(), "{}", stderr_text(&output));
        stderr_text(&output)
    };
    assert!(!run().contains("--brokers"));
    for broker in ["broker-2", "broker-3"] {
        let data = home.path().join("dev").join(broker).join("data");
        std::fs::create_dir_all(data).expect("directory should be created");
    }
    let log = run();
    assert!(log.contains("--brokers 3") && log.contains("--dir"), "{log}");
}

fn ends_with_flag(words: &[&str]) -> bool {
    words.last().is_some_and(|word| word.starts_with("--"))
}

/// Returns the subcommand words that follow `altair dev`, skipping each flag and its value.
fn subcommand_words<'w>(rest: &[&'w str]) -> Vec<&'w str> {
    let (mut rest, mut words) = (rest.iter(), Vec::new());
    while let Some(word) = rest.next() {
        if word.starts_with("--") {
            rest.next();
        } else {
            words.push(*word);
        }
    }
    words
}

#[test]
fn every_suggested_command_parses() {
    let home = tempfile::tempdir().expect("temp dir should be created");
    let run = |args: &[&str]| altair(home.path(), args).output().expect("altair should start");
    let suggested: BTreeSet<Vec<String>> =
        command_scanner::scan_repository("altair").into_iter().map(|(_, words)| words).collect();
    let mut checked = 0;
    for words in suggested {
        let words: Vec<&str> = words.iter().map(String::as_str).collect();
        let (output, rest) = match words.as_slice() {
            ["dev", rest @ ..] if !subcommand_words(rest).is_empty() => {
                // The subcommand is parsed before the running `altair dev` process is looked up.
                (run(&[&["dev"], subcommand_words(rest).as_slice()].concat()), rest)
            }
            [command @ ("serve" | "dev" | "demo" | "health" | "check-config"), rest @ ..] => {
                // A command quoted in a sentence may end with a flag whose value is omitted.
                let without_last_flag =
                    rest.strip_suffix(&[*rest.last().unwrap_or(&"")]).filter(|_| ends_with_flag(rest));
                let help_errors =
                    stderr_text(
                        &run(&[&[*command], without_last_flag.unwrap_or(rest), &["--help"]].concat()),
                    );
                assert_eq!(help_errors, "", "{words:?}");
                (run(&[command, "--help"]), rest)
            }
            _ => continue,
        };
        checked += 1;
        let text = String::from_utf8_lossy(&output.stdout).into_owned() + &stderr_text(&output);
        assert!(!text.contains("unknown command"), "{words:?}: {text}");
        let flags =
            rest.iter().filter_map(|word| word.split('=').next().filter(|flag| flag.starts_with("--")));
        for flag in flags.filter(|_| output.status.success()) {
            assert!(text.contains(flag), "{words:?}: {flag} is missing from the help");
        }
    }
    assert!(checked > 8, "found only {checked} commands");
}
