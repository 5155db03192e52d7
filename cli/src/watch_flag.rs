//! The `--watch` flag, shared by all commands that can refresh their output periodically.

use std::time::Duration;

use clap::Args;

use crate::value_syntax;

/// Flags for refreshing a command's output periodically.
#[derive(Debug, Clone, Args)]
pub(crate) struct WatchArgs {
    /// Refresh the output until Ctrl-C, every 2 seconds unless an interval is given
    #[arg(long, num_args = 0..=1, require_equals = true, default_missing_value = "2s", value_name = "INTERVAL", value_parser = value_syntax::parse_duration)]
    pub(crate) watch: Option<Duration>,
}
