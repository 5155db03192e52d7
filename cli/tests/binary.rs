//! Tests of the `altair-cli` binary without a cluster: exit codes, use of stdout and stderr, and error
//! formatting.

#![expect(clippy::unwrap_used, reason = "a panic in a test helper fails the calling test")]

use std::io::Write;
use std::process::{Command, Output, Stdio};
use std::time::Duration;

use tokio::time::Instant;

/// The loopback discard port, on which nothing listens on a test machine.
const CLOSED_ADDR: &str = "127.0.0.1:9";

fn command(args: &[&str]) -> Command {
    let mut command = Command::new(env!("CARGO_BIN_EXE_altair-cli"));
    command.args(args).stdin(Stdio::null());
    for variable in ["ALTAIR_ADDR", "ALTAIR_OUTPUT", "COMPLETE", "NO_COLOR"] {
        command.env_remove(variable);
    }
    command
}

fn run(args: &[&str]) -> Output {
    command(args).output().unwrap()
}

fn exit_code(output: &Output) -> i32 {
    output.status.code().unwrap()
}

fn text(bytes: &[u8]) -> String {
    String::from_utf8(bytes.to_vec()).unwrap()
}

#[test]
fn error_prints_code_cause_and_hint_to_stderr() {
    let output = run(&["--addr", CLOSED_ADDR, "topic", "list", "--timeout", "2s"]);
    assert_eq!(exit_code(&output), 6);
    assert!(output.stdout.is_empty());
    let stderr = text(&output.stderr);
    let lines: Vec<&str> = stderr.lines().collect();
    assert!(lines[0].starts_with("error[ALT-7001]: "), "{stderr}");
    assert!(lines.last().unwrap().starts_with("  try: "), "{stderr}");
    assert!(lines[1..].iter().all(|line| line.starts_with("  ")), "{stderr}");
    assert!(!stderr.contains('\u{1b}'), "piped output should not be colored: {stderr}");
}

/// `script` runs the binary in a pseudo-terminal, which has no size if `script` itself is not run in a
/// terminal.
#[test]
fn output_is_not_truncated_on_terminal_without_size() {
    let line = format!("'{}' error", env!("CARGO_BIN_EXE_altair-cli"));
    let terminal = Command::new("script").args(["-qec", &line, "/dev/null"]).stdin(Stdio::null()).output();
    let Ok(output) = terminal else {
        test_support::skip("this test requires `script` from util-linux");
        return;
    };
    let stdout = text(&output.stdout);
    assert!(stdout.contains("ALT-1001  invalid_request "), "{stdout}");
}

#[test]
fn unreachable_cluster_is_reported_within_timeout() {
    for args in [
        &["cluster", "health"][..],
        &["produce", "orders", "x"],
        &["consume", "orders"],
        &["topic", "create", "orders"],
        &["verify", "run"],
    ] {
        let started = Instant::now();
        let output = command(args).args(["--addr", CLOSED_ADDR, "--timeout", "3s"]).output().unwrap();
        assert_eq!(exit_code(&output), 6, "{args:?}: {}", text(&output.stderr));
        assert!(started.elapsed() < Duration::from_secs(20), "{args:?}");
    }
}

#[test]
fn usage_errors_exit_with_code_2() {
    for args in [
        &["topic"][..],
        &["topic", "create"],
        &["nonsense"],
        &["topic", "list", "-o", "xml"],
        &["consume", "orders", "--from", "never"],
        &["consume", "orders", "--group", "g", "--partition", "3"],
        &["partition", "transfer-leader", "orders"],
        &["error", "ALT-0000"],
        &["topic", "create", "a b"],
        &["topic", "update", "orders"],
        &["topic", "delete", "orders"],
        &["produce", "orders", "--format", "json", "--delimiter", "x"],
        &["produce", "orders", "--value-column", "name"],
        &["produce", "orders", "--format", "csv", "--separator", "::"],
        &["produce", "orders", "--format", "text", "--encoding", "morse"],
        &["verify", "run", "--with", "transfers"],
        &["verify", "run", "--topic-prefix", "a b"],
        &["verify", "report", "/nowhere/at/all.jsonl"],
        &["cluster", "health", "-o", "value", "--help-me"],
    ] {
        let output = run(args);
        assert_eq!(exit_code(&output), 2, "{args:?}: {}", text(&output.stderr));
        assert!(output.stdout.is_empty(), "{args:?}");
    }
}

#[test]
fn help_and_version_exit_successfully() {
    for args in
        [&["--help"][..], &["topic", "create", "--help"], &["--version"], &["version"], &["help", "consume"]]
    {
        let output = run(args);
        assert_eq!(exit_code(&output), 0, "{args:?}");
        assert!(!output.stdout.is_empty());
    }
}

#[test]
fn error_code_is_explained_in_every_output_format() {
    assert!(text(&run(&["error", "ALT-2107"]).stdout).contains("Next: "));
    let json: serde_json::Value =
        serde_json::from_slice(&run(&["error", "2107", "-o", "json"]).stdout).unwrap();
    assert_eq!((&json["name"], &json["exit_code"]), (&"not_enough_brokers".into(), &4.into()));
    let names = text(&run(&["error", "-q"]).stdout);
    assert!(names.lines().all(|line| line.starts_with("ALT-")) && names.lines().count() > 40);
    let yaml = text(&run(&["error", "not_leader", "-o", "yaml"]).stdout);
    assert!(yaml.contains("code: ALT-5001\n"), "{yaml}");
    let lines = text(&run(&["error", "-o", "ndjson"]).stdout);
    assert!(lines.lines().all(|line| serde_json::from_str::<serde_json::Value>(line).unwrap().is_object()));
}

#[test]
fn output_flag_overrides_environment_variable() {
    let output = command(&["version"]).env("ALTAIR_OUTPUT", "json").output().unwrap();
    assert!(text(&output.stdout).starts_with('{'));
    let output = command(&["version", "-o", "name"]).env("ALTAIR_OUTPUT", "json").output().unwrap();
    assert_eq!(text(&output.stdout).trim(), env!("CARGO_PKG_VERSION"));
}

#[test]
fn json_fields_are_listed_without_cluster() {
    for args in [
        &["topic", "list"][..],
        &["partition", "list"],
        &["broker", "list"],
        &["cluster", "status"],
        &["produce", "orders"],
        &["consume", "orders"],
        &["log", "dump", "nowhere"],
        &["verify", "run"],
        &["verify", "report", "nowhere"],
    ] {
        let output = command(args).args(["-o", "help", "--addr", CLOSED_ADDR]).output().unwrap();
        assert_eq!(exit_code(&output), 0, "{args:?}");
        assert!(text(&output.stdout).contains("MEANING"), "{args:?}");
    }
}

#[test]
fn broken_pipe_is_not_an_error() {
    // The pipe is closed before or during the output; the write fails in both cases.
    let mut child =
        command(&["error", "-o", "json"]).stdout(Stdio::piped()).stderr(Stdio::piped()).spawn().unwrap();
    drop(child.stdout.take());
    let output = child.wait_with_output().unwrap();
    assert_eq!((exit_code(&output), text(&output.stderr)), (0, String::new()));
}

#[test]
fn destructive_command_does_not_accept_confirmation_from_pipe() {
    let mut child = command(&["topic", "delete", "orders", "--addr", CLOSED_ADDR])
        .stdin(Stdio::piped())
        .stderr(Stdio::piped())
        .spawn()
        .unwrap();
    child.stdin.take().unwrap().write_all(b"y\n").unwrap();
    let output = child.wait_with_output().unwrap();
    assert_eq!(exit_code(&output), 2);
    assert!(text(&output.stderr).contains("--yes"), "{}", text(&output.stderr));
}

#[test]
fn shell_completion_provides_scripts_and_candidates() {
    for shell in ["bash", "zsh", "fish", "powershell", "elvish"] {
        let script = text(&run(&["completion", shell]).stdout);
        assert!(script.contains("COMPLETE"), "{shell}: {script}");
    }
    let output = command(&["--", "altair-cli", "topic", "desc"])
        .env("COMPLETE", "bash")
        .env("_CLAP_COMPLETE_INDEX", "2")
        .output()
        .unwrap();
    assert_eq!(text(&output.stdout).trim(), "describe");
    // Topic names come from the cluster. Without a cluster, completion returns quickly with no candidates.
    let started = Instant::now();
    let output = command(&["--", "altair-cli", "consume", ""])
        .env("COMPLETE", "bash")
        .env("_CLAP_COMPLETE_INDEX", "2")
        .env("ALTAIR_ADDR", CLOSED_ADDR)
        .output()
        .unwrap();
    assert!(output.status.success());
    assert!(started.elapsed() < Duration::from_secs(5));
}

#[test]
fn log_dump_rejects_non_data_directory() {
    let dir = tempfile::tempdir().unwrap();
    let output = run(&["log", "dump", dir.path().to_str().unwrap()]);
    assert_eq!(exit_code(&output), 4);
    assert!(text(&output.stderr).starts_with("error[ALT-6004]: "), "{}", text(&output.stderr));
    assert_eq!(
        std::fs::read_dir(dir.path()).unwrap().count(),
        0,
        "the command should not create files in the directory"
    );
}

/// A second interrupt makes `verify run` exit without waiting, and report the topic that it may have left
/// behind. The test uses a port that accepts connections but never responds.
#[test]
fn verify_run_interrupted_twice_during_setup_exits_and_reports_topic() {
    let silent = std::net::TcpListener::bind("127.0.0.1:0").unwrap();
    let address = silent.local_addr().unwrap().to_string();
    let args = ["verify", "run", "--rf", "1", "--timeout", "20s", "--addr", &address];
    let mut child = command(&args).stderr(Stdio::piped()).spawn().unwrap();
    // The signal handler is installed before the first connection is opened.
    let _connection = silent.accept().unwrap();
    let pid = child.id().to_string();
    let interrupt = || Command::new("kill").args(["-INT", &pid]).status().unwrap();
    while interrupt().success() && child.try_wait().unwrap().is_none() {
        std::thread::sleep(Duration::from_millis(600));
    }
    let output = child.wait_with_output().unwrap();
    assert_eq!(exit_code(&output), 1);
    let stderr = text(&output.stderr);
    assert!(stderr.contains("may still exist") && stderr.contains("topic delete altair-verify-"), "{stderr}");
}
