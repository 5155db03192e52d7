//! Tests the `altair` binary as an operator runs it: exit codes, signals and error output.

use std::io::{BufRead as _, BufReader, Read as _, Write as _};
use std::net::SocketAddr;
use std::os::fd::OwnedFd;
use std::path::Path;
use std::process::{Child, Output, Stdio};

use rustix::fs::{CWD, Mode, OFlags, mkfifoat};
use rustix::process::{Pid, Signal, kill_process};
use tokio::net::TcpStream;

use crate::support::poll_until;
use crate::support::process::{
    BrokerProcess, altair, serve_command, serve_command_with_http, spawn_broker, wait_for,
};
use crate::support::rest::get;

fn run(args: &[&str]) -> Output {
    altair(args).output().expect("altair should start")
}

fn stderr_text(output: &Output) -> String {
    String::from_utf8_lossy(&output.stderr).into_owned()
}

fn serve(dir: &Path) -> (Child, BufReader<std::process::ChildStderr>, String) {
    spawn_broker(&mut serve_command(dir))
}

fn signal(child: &Child, signal: Signal) {
    let pid =
        Pid::from_raw(i32::try_from(child.id()).expect("pid should be valid")).expect("pid should be valid");
    kill_process(pid, signal).expect("signal should be sent");
}

fn wait_for_exit(child: &mut Child) -> std::process::ExitStatus {
    wait_for("the broker to exit", || child.try_wait().expect("status should be available"))
}

#[test]
fn invalid_config_exits_with_code_2_and_reports_location_and_suggestion() {
    let dir = tempfile::tempdir().unwrap();
    let file = dir.path().join("altair.yaml");
    std::fs::write(&file, "node:\n  id: 1\nstorage:\n  datadir: x\n").unwrap();
    for command in ["serve", "check-config"] {
        let rejected = run(&[command, "--config", file.to_str().unwrap()]);
        assert_eq!(rejected.status.code(), Some(2), "{command}");
        let text = stderr_text(&rejected);
        assert!(text.starts_with("error[ALT-2105]: "), "{text}");
        assert!(text.contains("altair.yaml:4:3: storage.datadir: unknown key"), "{text}");
        assert!(text.contains("try: storage.data_dir"), "{text}");
    }
    let missing = run(&["check-config", "--config", "/nonexistent.yaml"]);
    assert_eq!(missing.status.code(), Some(2));
}

#[test]
fn check_config_prints_values_and_origins() {
    let printed = run(&["check-config", "--id", "7", "-o", "json"]);
    assert_eq!(printed.status.code(), Some(0));
    let document: serde_json::Value = serde_json::from_slice(&printed.stdout).expect("should be valid JSON");
    let id = &document["settings"]["node.id"];
    assert_eq!((id["value"].as_str(), id["origin"].as_str()), (Some("7"), Some("flag")));
    let table = run(&["check-config"]);
    assert!(String::from_utf8_lossy(&table.stdout).starts_with("KEY"));
}

#[test]
fn check_config_prints_effective_addresses_and_no_passwords() {
    let collector = "telemetry.otlp_endpoint=http://user:s3cret@127.0.0.1:4318";
    let printed = run(&["check-config", "--grpc-addr", "127.0.0.1:7401", "--set", collector, "-o", "json"]);
    let document: serde_json::Value = serde_json::from_slice(&printed.stdout).expect("should be valid JSON");
    let value = |key: &str| document["settings"][key]["value"].as_str().unwrap();
    assert_eq!((value("kafka.addr"), value("kafka.internal_addr")), ("127.0.0.1:9093", "none"));
    assert_eq!(value("telemetry.otlp_endpoint"), "http://***@127.0.0.1:4318");
}

#[test]
fn broker_stops_cleanly_on_sigterm_and_data_dir_is_reusable() {
    let dir = tempfile::tempdir().unwrap();
    for _ in 0..2 {
        let (mut child, mut log, _) = serve(dir.path());
        signal(&child, Signal::TERM);
        assert_eq!(wait_for_exit(&mut child).code(), Some(0));
        let mut rest = String::new();
        log.read_to_string(&mut rest).expect("log should be readable");
        assert!(rest.contains("the broker has stopped"), "{rest}");
    }
}

#[test]
fn second_signal_ends_a_shutdown_that_waits_for_a_request() {
    let dir = tempfile::tempdir().unwrap();
    let (mut child, mut log, started) = serve(dir.path());
    let started: serde_json::Value = serde_json::from_str(&started).unwrap();
    let mut request = std::net::TcpStream::connect(started["http"].as_str().unwrap()).unwrap();
    let head = "POST /api/v1/topics HTTP/1.1\r\nHost: 127.0.0.1\r\nContent-Type: application/json\r\n\
                Content-Length: 9\r\nExpect: 100-continue\r\n\r\n";
    request.write_all(head.as_bytes()).unwrap();
    let mut response = String::new();
    BufReader::new(&request).read_line(&mut response).unwrap();
    assert!(response.contains("100 Continue"), "{response}");

    signal(&child, Signal::TERM);
    assert!(log.by_ref().lines().any(|line| line.unwrap().contains("shutting down")));
    signal(&child, Signal::TERM);
    assert_eq!(wait_for_exit(&mut child).code(), Some(0));
    let rest = std::io::read_to_string(log).unwrap();
    assert_eq!(rest.lines().last(), Some("received SIGTERM again: stopping immediately"), "{rest}");
}

#[test]
fn broker_keeps_working_when_its_log_cannot_be_written() {
    let dir = tempfile::tempdir().unwrap();
    let (mut child, log, _) = serve(dir.path());
    drop(log);
    signal(&child, Signal::TERM);
    assert_eq!(wait_for_exit(&mut child).code(), Some(0));
}

fn open_fd(path: &Path, access: OFlags) -> OwnedFd {
    rustix::fs::open(path, access | OFlags::CLOEXEC, Mode::empty()).expect("file should open")
}

/// Starts a broker that logs to `log`, and waits until its health warns of `error`. Returns the process and its
/// HTTP address.
async fn serve_until_log_warning(dir: &Path, log: OwnedFd, error: &str) -> (BrokerProcess, SocketAddr) {
    let http = test_support::free_address();
    let child = serve_command_with_http(dir, &http.to_string()).stderr(log).spawn();
    let process = BrokerProcess(child.expect("altair should start"));
    poll_until(async || TcpStream::connect(http).await.is_ok(), |is_listening| *is_listening).await;
    poll_until(async || get(http, "/health/ready").await.0, |status| *status == 200).await;
    let condition = poll_until(async || find_log_condition(http).await, Option::is_some).await.unwrap();
    assert!(condition["kind"] == "task-failing" && condition["scope"] == "warning", "{condition}");
    assert!(condition["error"].to_string().contains(error), "{condition}");
    for path in ["/health", "/health/live", "/health/ready"] {
        assert_eq!(get(http, path).await.0, 200, "{path}");
    }
    (process, http)
}

async fn find_log_condition(http: SocketAddr) -> Option<serde_json::Value> {
    let (_, health) = get(http, "/health").await;
    let conditions = health["conditions"].as_array().expect("conditions should be an array");
    conditions.iter().find(|condition| condition["message"].to_string().contains("writing the log")).cloned()
}

#[tokio::test]
async fn health_warns_of_a_log_on_a_full_disk() {
    let dir = tempfile::tempdir().unwrap();
    let log = open_fd(Path::new("/dev/full"), OFlags::WRONLY);
    serve_until_log_warning(dir.path(), log, "No space left on device").await;
}

#[tokio::test]
async fn broker_serves_and_stops_while_its_log_pipe_is_full() {
    let (dir, pipe_dir) = (tempfile::tempdir().unwrap(), tempfile::tempdir().unwrap());
    let pipe = pipe_dir.path().join("log");
    mkfifoat(CWD, pipe.as_path(), Mode::RUSR | Mode::WUSR).unwrap();
    let idle_reader = open_fd(&pipe, OFlags::RDWR | OFlags::NONBLOCK);
    while rustix::io::write(&idle_reader, b"x").is_ok() {}
    let log = open_fd(&pipe, OFlags::WRONLY);
    let (mut process, _) = serve_until_log_warning(dir.path(), log, "standard error is blocked").await;
    signal(&process.0, Signal::TERM);
    assert_eq!(wait_for_exit(&mut process.0).code(), Some(0));
}

#[tokio::test]
async fn health_warns_of_a_log_on_a_closed_pipe_until_it_is_reopened() {
    let (dir, pipe_dir) = (tempfile::tempdir().unwrap(), tempfile::tempdir().unwrap());
    let pipe = pipe_dir.path().join("log");
    mkfifoat(CWD, pipe.as_path(), Mode::RUSR | Mode::WUSR).unwrap();
    // Opening a named pipe for writing blocks unless it has a reader.
    let reader = open_fd(&pipe, OFlags::RDONLY | OFlags::NONBLOCK);
    let log = open_fd(&pipe, OFlags::WRONLY);
    drop(reader);
    let (_process, http) = serve_until_log_warning(dir.path(), log, "Broken pipe").await;
    // The broker is idle, so the warning must end without a new log event.
    let _reader = open_fd(&pipe, OFlags::RDONLY | OFlags::NONBLOCK);
    poll_until(async || find_log_condition(http).await, Option::is_none).await;
}

#[test]
fn second_broker_on_same_data_dir_fails_without_affecting_first() {
    let dir = tempfile::tempdir().unwrap();
    let (mut child, _log, _) = serve(dir.path());
    let second = serve_command(dir.path()).output().expect("altair should start");
    assert_eq!(second.status.code(), Some(1));
    let last_line = stderr_text(&second).lines().last().unwrap_or_default().to_owned();
    assert!(last_line.starts_with("error[ALT-6003]: another broker is running in"), "{last_line}");
    assert!(child.try_wait().expect("status should be available").is_none());
    let mut other = serve_command(dir.path());
    signal(&child, Signal::INT);
    assert_eq!(wait_for_exit(&mut child).code(), Some(0));
    let wrong_id = other.args(["--id", "2"]).output().expect("altair should start");
    assert!(
        stderr_text(&wrong_id).contains("belongs to broker 1, but node.id is 2"),
        "{}",
        stderr_text(&wrong_id)
    );
}

#[test]
fn port_in_use_error_names_the_setting() {
    let occupied = std::net::TcpListener::bind("127.0.0.1:0").unwrap();
    let address = occupied.local_addr().unwrap().to_string();
    let dir = tempfile::tempdir().unwrap();
    let rejected =
        serve_command(dir.path()).args(["--grpc-addr", &address]).output().expect("altair should start");
    // clap rejects the repeated flag, so the next attempt sets the address through the environment.
    assert_eq!(rejected.status.code(), Some(2));
    let rejected = altair(&["serve", "--http-addr", "127.0.0.1:0", "--peer-addr", "127.0.0.1:0"])
        .arg("--data-dir")
        .arg(dir.path())
        .env("ALTAIR_GRPC__ADDR", &address)
        .output()
        .expect("altair should start");
    assert_eq!(rejected.status.code(), Some(1));
    assert!(
        stderr_text(&rejected).contains(&format!("cannot listen on {address} (grpc.addr)")),
        "{}",
        stderr_text(&rejected)
    );
}

/// Returns the state and the observation of each `altair doctor` result for the given check.
fn check_results(document: &serde_json::Value, check: &str) -> Vec<(String, String)> {
    let text = |value: &serde_json::Value| value.as_str().unwrap_or_default().to_owned();
    let checks = document["checks"].as_array().expect("checks should be an array").iter();
    checks
        .filter(|entry| entry["check"] == check)
        .map(|entry| (text(&entry["state"]), text(&entry["seen"])))
        .collect()
}

#[test]
fn doctor_recognizes_running_broker_and_leaves_no_files() {
    let dir = tempfile::tempdir().unwrap();
    let (mut child, _log, started) = serve(dir.path());
    let started: serde_json::Value = serde_json::from_str(&started).expect("should be valid JSON");
    let mut doctor = altair(&["doctor", "-o", "json"]);
    for listener in ["grpc", "http", "peer"] {
        doctor
            .arg(format!("--{listener}-addr"))
            .arg(started[listener].as_str().expect("address should be logged"));
    }
    doctor
        .arg("--set")
        .arg(format!("kafka.addr={}", started["kafka"].as_str().expect("address should be logged")));
    let output = doctor.arg("--data-dir").arg(dir.path()).output().expect("altair should start");
    let document: serde_json::Value = serde_json::from_slice(&output.stdout).expect("should be valid JSON");
    let [(state, detail)] = &check_results(&document, "data directory")[..] else {
        panic!("expected one result: {document:#}")
    };
    assert!(state == "ok" && detail.contains(&format!("is running with PID {}", child.id())), "{detail}");
    let ports = check_results(&document, "port");
    assert!(ports.len() == 4 && ports.iter().all(|(state, _)| state == "ok"), "{ports:?}");
    let names = std::fs::read_dir(dir.path()).unwrap().flatten().map(|entry| entry.file_name());
    assert!(!names.into_iter().any(|name| name.to_string_lossy().contains("doctor")));
    signal(&child, Signal::TERM);
    assert_eq!(wait_for_exit(&mut child).code(), Some(0), "the broker should survive and exit cleanly");
}

#[test]
fn doctor_reports_problems_that_prevent_startup() {
    let dir = tempfile::tempdir().unwrap();
    let (mut child, _log, _) = serve(dir.path());
    signal(&child, Signal::TERM);
    wait_for_exit(&mut child);
    let occupied = std::net::TcpListener::bind("127.0.0.1:0").unwrap();
    let address = occupied.local_addr().unwrap().to_string();
    let mut doctor = altair(&["doctor", "--id", "2", "--grpc-addr", &address]);
    let output = doctor
        .args(["--http-addr", "127.0.0.1:0", "--peer-addr", "127.0.0.1:0", "--data-dir"])
        .arg(dir.path())
        .output()
        .expect("altair should start");
    let text = String::from_utf8_lossy(&output.stdout);
    assert_eq!(output.status.code(), Some(10), "{text}");
    for expected in
        ["belongs to broker 1, but node.id is 2", "is in use by another process", "-> set grpc.addr"]
    {
        assert!(text.contains(expected), "{expected}: {text}");
    }
    assert_eq!(run(&["doctor", "--set", "node.id=x"]).status.code(), Some(2));
}

#[test]
fn health_command_reports_broker_state_in_exit_code() {
    let closed = test_support::free_address().to_string();
    assert_eq!(run(&["health", "--addr", &closed]).status.code(), Some(1));
    let dir = tempfile::tempdir().unwrap();
    let (mut child, _log, started) = serve(dir.path());
    let line: serde_json::Value = serde_json::from_str(&started).expect("log line should be JSON");
    let http = line["http"].as_str().expect("address should be logged").to_owned();
    wait_for("readiness", || (run(&["health", "--addr", &http]).status.code() == Some(0)).then_some(()));
    signal(&child, Signal::TERM);
    wait_for_exit(&mut child);
}

#[test]
fn memory_storage_warns_and_writes_nothing_to_disk() {
    let dir = tempfile::tempdir().unwrap();
    let mut command = serve_command(dir.path());
    let mut child =
        command.args(["--storage", "memory"]).stderr(Stdio::piped()).spawn().expect("altair should start");
    let mut log = BufReader::new(child.stderr.take().expect("stderr should be piped"));
    let (mut line, mut has_warned) = (String::new(), false);
    while !line.contains("cluster formed") {
        line.clear();
        assert!(
            log.read_line(&mut line).expect("line should be read") > 0,
            "the broker exited during startup"
        );
        has_warned |= line.contains("all data will be lost when this process exits");
    }
    assert!(has_warned, "memory storage should log a data loss warning");
    assert_eq!(std::fs::read_dir(dir.path()).unwrap().count(), 0, "memory storage must not write to disk");
    signal(&child, Signal::TERM);
    assert_eq!(wait_for_exit(&mut child).code(), Some(0));
}
