//! Runs the `altair` binary as a child process.

use std::io::{BufRead as _, BufReader};
use std::path::Path;
use std::process::{Child, Command, Stdio};
use std::time::Duration;

/// Together with `POLL_INTERVAL`, this gives a timeout of 30 seconds.
const MAX_POLLS: u32 = 3_000;
const POLL_INTERVAL: Duration = Duration::from_millis(10);

pub struct BrokerProcess(pub Child);

impl Drop for BrokerProcess {
    fn drop(&mut self) {
        drop(self.0.kill());
        drop(self.0.wait());
    }
}

pub fn altair(args: &[&str]) -> Command {
    let mut command = Command::new(env!("CARGO_BIN_EXE_altair"));
    command.args(args).env_remove("ALTAIR_CONFIG").stdin(Stdio::null());
    command
}

/// Starts a broker and waits for its startup log line. Returns the process, a reader for the rest of the log, and that line.
pub fn spawn_broker(command: &mut Command) -> (Child, BufReader<std::process::ChildStderr>, String) {
    let mut child = command.stderr(Stdio::piped()).spawn().expect("altair should start");
    let mut log = BufReader::new(child.stderr.take().expect("stderr should be piped"));
    let mut line = String::new();
    while !line.contains("the broker has started") {
        line.clear();
        assert!(
            log.read_line(&mut line).expect("line should be read") > 0,
            "the broker exited during startup"
        );
    }
    (child, log, line)
}

pub fn serve_command(dir: &Path) -> Command {
    serve_command_with_http(dir, "127.0.0.1:0")
}

pub fn serve_command_with_http(dir: &Path, http: &str) -> Command {
    let mut command =
        altair(&["serve", "--grpc-addr", "127.0.0.1:0", "--http-addr", http, "--peer-addr", "127.0.0.1:0"]);
    command.arg("--data-dir").arg(dir);
    command.args(["--set", "telemetry.log_format=json", "--set", "kafka.addr=127.0.0.1:0"]);
    command
}

/// Calls `poll` until it returns a value. Panics on timeout.
pub fn wait_for<T>(description: &str, mut poll: impl FnMut() -> Option<T>) -> T {
    for _ in 0..MAX_POLLS {
        if let Some(value) = poll() {
            return value;
        }
        std::thread::sleep(POLL_INTERVAL);
    }
    panic!("timed out waiting for {description}");
}
