//! Runs `altair cli` commands against a broker.

use std::io::Write as _;
use std::process::{Command, Output, Stdio};

use serde_json::Value;

use super::{TEST_TIMEOUT, TestBroker};

/// Runs a CLI command against the in-process broker, with `input` as its standard input.
pub async fn run(broker: &TestBroker, args: &str, input: &str) -> Output {
    run_at(broker.node.addresses().grpc, args, input).await
}

/// Like [`run`], for the brokers with these gRPC addresses.
pub async fn run_at(grpc: impl ToString, args: &str, input: &str) -> Output {
    let mut command = Command::new(env!("CARGO_BIN_EXE_altair"));
    command.args(["cli", "--addr", &grpc.to_string()]).args(args.split(' '));
    command.env_remove("ALTAIR_OUTPUT");
    command.stdin(Stdio::piped()).stdout(Stdio::piped()).stderr(Stdio::piped());
    let input = input.to_owned();
    let task = tokio::task::spawn_blocking(move || {
        let mut child = command.spawn().expect("failed to start altair");
        // The command may exit without reading its input.
        let _ = child.stdin.take().unwrap().write_all(input.as_bytes());
        child.wait_with_output().unwrap()
    });
    tokio::time::timeout(TEST_TIMEOUT * 2, task)
        .await
        .expect("timed out waiting for the command to exit")
        .unwrap()
}

fn text(bytes: &[u8]) -> String {
    String::from_utf8_lossy(bytes).into_owned()
}

/// Runs a command that must succeed and returns its standard output.
pub async fn run_ok(broker: &TestBroker, args: &str) -> String {
    run_ok_with_stderr(broker, args).await.0
}

pub async fn run_ok_with_stderr(broker: &TestBroker, args: &str) -> (String, String) {
    let output = run(broker, args, "").await;
    assert!(output.status.success(), "{args}: {}", text(&output.stderr));
    (text(&output.stdout), text(&output.stderr))
}

pub async fn run_json(broker: &TestBroker, args: &str) -> Value {
    serde_json::from_str(&run_ok(broker, &format!("{args} -o json")).await).unwrap()
}

/// Runs a command that is expected to fail and returns its exit code and standard error.
pub async fn run_err(broker: &TestBroker, args: &str) -> (i32, String) {
    let output = run(broker, args, "").await;
    (output.status.code().unwrap(), text(&output.stderr))
}
