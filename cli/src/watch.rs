//! The flag of every command that can look again and again.

use std::time::Duration;

use clap::Args;

use crate::convert;

/// Watching instead of looking once.
#[derive(Debug, Clone, Args)]
pub(crate) struct Watch {
    /// Repeat the output until Ctrl-C, every 2 seconds unless another time is given
    #[arg(long, num_args = 0..=1, require_equals = true, default_missing_value = "2s", value_name = "INTERVAL", value_parser = convert::duration)]
    pub(crate) watch: Option<Duration>,
}
