//! Command-line arguments of `delayed`.

use clap::Subcommand;
use clap_complete::ArgValueCompleter;

use crate::completion_candidates;
use crate::watch_flag::WatchArgs;

/// Subcommands of `delayed`.
#[derive(Debug, Subcommand)]
pub(crate) enum DelayedRecordsCommand {
    /// List delayed records, earliest delivery time first
    #[command(after_help = "Example: altair-cli delayed list --topic reminders")]
    List {
        /// Only records for this topic
        #[arg(long, value_name = "TOPIC", add = ArgValueCompleter::new(completion_candidates::topics))]
        topic: Option<String>,
        /// Maximum number of records to list
        #[arg(short = 'n', long = "count", value_name = "N", default_value_t = 100)]
        count: usize,
        #[command(flatten)]
        watch: WatchArgs,
    },
    /// Cancel delayed records so that they are never delivered
    #[command(after_help = "Example: altair-cli delayed cancel 3@17")]
    Cancel {
        /// Schedule IDs, as printed by `produce --delay` and `delayed list`
        #[arg(required = true, value_name = "ID")]
        ids: Vec<String>,
    },
}
