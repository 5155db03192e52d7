//! Interleaves the brokers' log output with the events of the trace.

use std::io;

use anyhow::{Result, anyhow};
use tracing_subscriber::EnvFilter;

use super::trace::Trace;

/// Default filter that silences verbose crates unless the user enables them. The `turmoil[node]` spans stay
/// enabled because they identify the machine.
const DEFAULT_FILTER: &str = "openraft=error,h2=warn,hyper=warn,tonic=warn,turmoil=off,turmoil[node]=info";

/// Installs a global subscriber that writes this process's logs to the trace. `level` is a log level or a
/// filter such as `info,engine::raft=debug`. Fails if the filter is invalid.
pub(super) fn install(level: &str, trace: &Trace) -> Result<()> {
    let (filter, trace) = (EnvFilter::try_new(format!("{DEFAULT_FILTER},{level}"))?, trace.clone());
    let subscriber = tracing_subscriber::fmt().with_env_filter(filter).with_ansi(false).without_time();
    subscriber.with_writer(move || LogToTraceWriter(trace.clone())).try_init().map_err(|error| anyhow!(error))
}

/// A writer that appends one formatted log event to the trace.
struct LogToTraceWriter(Trace);

impl io::Write for LogToTraceWriter {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        self.0.append_log(&String::from_utf8_lossy(bytes));
        Ok(bytes.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}
