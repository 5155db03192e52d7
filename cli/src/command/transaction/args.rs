//! Command-line arguments of `transaction`.

use clap::Subcommand;
use clap::builder::NonEmptyStringValueParser;

use crate::watch_flag::WatchArgs;

/// Inspect and abort the transactions of exactly-once producers.
#[derive(Debug, Subcommand)]
pub(crate) enum TransactionSubcommand {
    /// List transactional IDs, starting with those that have an open transaction
    #[command(after_help = "Example: altair-cli transaction list --open")]
    List {
        /// Only IDs that have an open transaction; an open transaction blocks read-committed consumers until
        /// it ends
        #[arg(long)]
        open: bool,
        #[command(flatten)]
        watch: WatchArgs,
    },
    /// Show a transactional ID and the consumer groups that its transaction blocks
    #[command(after_help = "Example: altair-cli transaction describe billing-1")]
    Describe {
        /// Transactional ID
        #[arg(value_parser = NonEmptyStringValueParser::new())]
        id: String,
    },
    /// Abort the open transaction of a transactional ID and fence its producer
    #[command(after_help = "Example: altair-cli transaction abort billing-1")]
    Abort {
        /// Transactional ID
        #[arg(value_parser = NonEmptyStringValueParser::new())]
        id: String,
    },
}
