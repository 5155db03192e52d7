//! Runs clusters of broker processes on the local machine. Contains the `altair dev` and `altair demo`
//! commands, and the supervisor that starts, kills and restarts brokers for those commands and for tests.
//! This crate treats a broker only as a binary that listens on ports.

pub mod demo;
pub mod dev;
mod print;
pub mod supervise;
mod topic_admin_requests;

use std::process::ExitCode;

/// Runs a command to completion on a small Tokio runtime, which is enough for commands that only act as
/// clients.
fn block_on(command: impl Future<Output = anyhow::Result<ExitCode>>) -> anyhow::Result<ExitCode> {
    tokio::runtime::Builder::new_multi_thread().worker_threads(2).enable_all().build()?.block_on(command)
}
