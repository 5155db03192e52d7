//! Command-line arguments of `dlq`.

use clap::builder::NonEmptyStringValueParser;
use clap::{Args, Subcommand, ValueEnum};
use clap_complete::ArgValueCompleter;
use wire::place::LogPosition;

use crate::command::schema_conversion::DecodeArgs;
use crate::completion_candidates;
use crate::value_syntax;
use crate::watch_flag::WatchArgs;

/// Subcommands of `dlq`.
#[derive(Debug, Subcommand)]
pub(crate) enum DlqCommand {
    /// List dead-letter (DLQ) topics, or the dead letters in one topic
    #[command(after_help = "Example: altair-cli dlq list orders.dlq --reason rejected")]
    List {
        /// Dead-letter topic [default: list all dead-letter topics]
        #[arg(add = ArgValueCompleter::new(completion_candidates::topics))]
        topic: Option<String>,
        #[command(flatten)]
        which: DeadLetterFilter,
        /// Maximum number of dead letters to list
        #[arg(short = 'n', long = "count", value_name = "N", default_value_t = 100)]
        count: usize,
        #[command(flatten)]
        watch: WatchArgs,
    },
    /// Show the full contents of dead letters and why each was dead-lettered
    #[command(
        after_help = "Examples:\n  altair-cli dlq inspect orders.dlq --reason rejected -n 3\n  altair-cli dlq inspect \
         orders.dlq -o ndjson | jq -c .record >fixed\n  altair-cli produce orders --format json --file fixed"
    )]
    Inspect {
        /// Dead-letter topic
        #[arg(add = ArgValueCompleter::new(completion_candidates::topics))]
        topic: String,
        #[command(flatten)]
        which: DeadLetterFilter,
        /// Maximum number of dead letters to show
        #[arg(short = 'n', long = "count", value_name = "N", default_value_t = 10)]
        count: usize,
        #[command(flatten)]
        decode: DecodeArgs,
    },
    /// Redrive dead letters: write them back to their source topics to be processed again
    #[command(
        after_help = "With --queue, other queues and subscriptions skip the redriven records, and a webhook gets the \
             original webhook-id. Without it, every reader of the source topics gets them again. Consumer groups \
             always do.\n\
             Example: altair-cli dlq redrive orders.dlq --queue billing --reason attempts --from @-1h --dry-run"
    )]
    Redrive(DlqRedriveOrDropArgs),
    /// Permanently drop dead letters
    #[command(after_help = "Example: altair-cli dlq drop orders.dlq --key customer-7 --yes")]
    Drop(DlqRedriveOrDropArgs),
}

/// The reason why a record was dead-lettered.
#[derive(Debug, Clone, Copy, PartialEq, Eq, ValueEnum)]
pub(crate) enum DeadLetterReason {
    /// The record reached the maximum number of delivery attempts
    Attempts,
    /// The record's time to live (TTL) expired
    Expired,
    /// A worker rejected the record
    Rejected,
}

/// Filters that select dead letters. A dead letter must match all given filters.
#[derive(Debug, Clone, Default, PartialEq, Args)]
pub(crate) struct DeadLetterFilter {
    /// Only records dead-lettered by this queue or subscription
    #[arg(long, value_name = "QUEUE", value_parser = NonEmptyStringValueParser::new())]
    #[arg(add = ArgValueCompleter::new(completion_candidates::groups))]
    pub(crate) queue: Option<String>,
    /// Only records dead-lettered for this reason
    #[arg(long, value_enum)]
    pub(crate) reason: Option<DeadLetterReason>,
    /// Only records with this key
    #[arg(long, value_name = "KEY")]
    pub(crate) key: Option<String>,
    /// Only records dead-lettered at or after this time (@2026-11-20T10:00Z, @-15m)
    #[arg(long, value_name = "TIME", allow_hyphen_values = true, value_parser = value_syntax::parse_time)]
    pub(crate) from: Option<LogPosition>,
    /// Only records dead-lettered before this time
    #[arg(long, value_name = "TIME", allow_hyphen_values = true, value_parser = value_syntax::parse_time)]
    pub(crate) until: Option<LogPosition>,
    /// Only these dead letter IDs, separated by commas, for example orders.dlq/0@12
    #[arg(long = "id", value_name = "ID", value_delimiter = ',')]
    pub(crate) ids: Vec<String>,
}

#[derive(Debug, Args)]
pub(crate) struct DlqRedriveOrDropArgs {
    /// Dead-letter topic
    #[arg(add = ArgValueCompleter::new(completion_candidates::topics))]
    pub(crate) topic: String,
    #[command(flatten)]
    pub(crate) which: DeadLetterFilter,
    /// Do not ask for confirmation
    #[arg(long, short = 'y')]
    pub(crate) yes: bool,
    /// Only count the matching dead letters; change nothing
    #[arg(long)]
    pub(crate) dry_run: bool,
}
