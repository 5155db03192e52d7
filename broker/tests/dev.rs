//! Tests `altair dev` and its subcommands, and checks every `altair …` command that the product or its
//! documentation suggests.

#![expect(clippy::expect_used, reason = "test helpers panic on unexpected results")]

#[path = "../../cli/src/tests/found.rs"]
mod found;

use std::collections::BTreeSet;
use std::io::{BufRead as _, BufReader};
use std::path::Path;
use std::process::{Command, Output, Stdio};

use rustix::process::{Pid, Signal, kill_process};

/// Builds an `altair` command with `home` as the home directory and an unrelated working directory.
fn altair(home: &Path, args: &[&str]) -> Command {
    let folder = home.join("elsewhere");
    std::fs::create_dir_all(&folder).expect("directory should be created");
    let mut command = Command::new(env!("CARGO_BIN_EXE_altair"));
    command.args(args).current_dir(folder).env("HOME", home).stdin(Stdio::null());
    for variable in ["XDG_STATE_HOME", "ALTAIR_ADDR", "ALTAIR_CONFIG", "ALTAIR_DEV_DIR", "ALTAIR_OUTPUT"] {
        command.env_remove(variable);
    }
    command
}

fn said(output: &Output) -> String {
    String::from_utf8_lossy(&output.stderr).into_owned()
}

/// After killing a broker, the user must not need to know the other brokers' addresses or the directory that
/// `altair dev` runs in. The test uses free ports, so an environment variable gives the first broker's
/// address (port 7400 by default).
#[test]
fn what_altair_dev_runs_is_found_from_any_folder_while_one_broker_lives() {
    let home = tempfile::tempdir().expect("temp dir should be created");
    let dir = home.path().join("dev");
    let dir = dir.to_str().expect("path should be UTF-8");
    let mut console = altair(home.path(), &["dev", "--free-ports", "--dir", dir]);
    let mut console = console.stdout(Stdio::piped()).spawn().expect("altair should start");
    let mut greeting = String::new();
    let mut out = BufReader::new(console.stdout.take().expect("stdout should be piped"));
    out.read_line(&mut greeting).expect("banner should be readable");
    let brokers = greeting.trim().rsplit(' ').next().unwrap_or_default().to_owned();
    let first = brokers.split(',').next().unwrap_or_default();

    let run = |args: &[&str]| {
        altair(home.path(), args).env("ALTAIR_GRPC__ADDR", first).output().expect("altair should start")
    };
    let lost = said(&run(&["dev", "broker", "kill", "1"]));
    let advice = lost.lines().last().unwrap_or_default().trim();
    assert_eq!(advice, format!("try: altair dev --dir {dir} broker kill 1"), "{lost}");
    let killed = run(&["dev", "broker", "kill", "1", "--dir", dir]);
    assert!(killed.status.success(), "{}", said(&killed));
    let alone = run(&["cli", "--addr", first, "--timeout", "2s", "topic", "list"]);
    assert_eq!(alone.status.code(), Some(6), "{}", said(&alone));
    let found = run(&["cli", "topic", "list"]);
    assert!(found.status.success(), "{greeting}{}", said(&found));

    let broker = |action, id| {
        let done = run(&["dev", "broker", action, id, "--dir", dir]);
        assert!(done.status.success(), "{action} {id}: {}", said(&done));
        String::from_utf8_lossy(&done.stdout).into_owned()
    };
    broker("kill", "2");
    broker("kill", "3");
    let alone = broker("start", "1");
    assert!(alone.contains("waits for a majority") && alone.contains("broker start 2"), "{alone}");
    assert!(broker("start", "2").contains("broker 2 ready"));

    let pid = Pid::from_raw(i32::try_from(console.id()).expect("pid should fit i32"))
        .expect("pid should be nonzero");
    kill_process(pid, Signal::TERM).expect("SIGTERM should be sent");
    assert!(console.wait().expect("process should exit").success());
    let after = said(&run(&["dev", "status"]));
    assert!(after.contains("try: altair dev --dir .altair-dev"), "{after}");
}

fn ends_with_flag(words: &[&str]) -> bool {
    words.last().is_some_and(|word| word.starts_with("--"))
}

/// Returns the subcommand words that follow `altair dev`, skipping each flag and its value.
fn console_words<'w>(rest: &[&'w str]) -> Vec<&'w str> {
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
fn every_command_that_is_proposed_is_understood() {
    let home = tempfile::tempdir().expect("temp dir should be created");
    let run = |args: &[&str]| altair(home.path(), args).output().expect("altair should start");
    let proposed: BTreeSet<Vec<String>> =
        found::commands("altair").into_iter().map(|(_, words)| words).collect();
    let mut checked = 0;
    for words in proposed {
        let words: Vec<&str> = words.iter().map(String::as_str).collect();
        let (told, rest) = match words.as_slice() {
            ["dev", rest @ ..] if !console_words(rest).is_empty() => {
                // The subcommand is parsed before the running `altair dev` process is looked up.
                (run(&[&["dev"], console_words(rest).as_slice()].concat()), rest)
            }
            [command @ ("serve" | "dev" | "demo" | "health" | "check-config"), rest @ ..] => {
                // A command quoted in a sentence may end with a flag whose value is omitted.
                let whole =
                    rest.strip_suffix(&[*rest.last().unwrap_or(&"")]).filter(|_| ends_with_flag(rest));
                let known = said(&run(&[&[*command], whole.unwrap_or(rest), &["--help"]].concat()));
                assert_eq!(known, "", "{words:?}");
                (run(&[command, "--help"]), rest)
            }
            _ => continue,
        };
        checked += 1;
        let text = String::from_utf8_lossy(&told.stdout).into_owned() + &said(&told);
        assert!(!text.contains("there is no command"), "{words:?}: {text}");
        let flags =
            rest.iter().filter_map(|word| word.split('=').next().filter(|flag| flag.starts_with("--")));
        for flag in flags.filter(|_| told.status.success()) {
            assert!(text.contains(flag), "{words:?}: {flag} is missing from the help");
        }
    }
    assert!(checked > 8, "found only {checked} commands");
}
