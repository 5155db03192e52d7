//! Runs each fuzz target once on a sample input, without coverage instrumentation.

use std::process::Command;

#[test]
fn every_fuzz_target_executes_an_input() {
    let sample = concat!(env!("CARGO_MANIFEST_DIR"), "/../../common/schema-formats/samples/order.avsc");
    for target in [
        env!("CARGO_BIN_EXE_fuzz-batch"),
        env!("CARGO_BIN_EXE_fuzz-kafka"),
        env!("CARGO_BIN_EXE_fuzz-keys"),
        env!("CARGO_BIN_EXE_fuzz-payload"),
        env!("CARGO_BIN_EXE_fuzz-remote"),
        env!("CARGO_BIN_EXE_fuzz-resources"),
        env!("CARGO_BIN_EXE_fuzz-schema"),
        env!("CARGO_BIN_EXE_fuzz-storage"),
    ] {
        let output = Command::new(target).arg(sample).output().unwrap();
        let log = String::from_utf8_lossy(&output.stderr);
        assert!(output.status.success() && log.contains("Executed"), "{target}: {log}");
    }
}
