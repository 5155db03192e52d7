//! Command-line arguments of `group`.

use std::time::Duration;

use clap::builder::NonEmptyStringValueParser;
use clap::{Args, Subcommand, ValueEnum};
use clap_complete::ArgValueCompleter;
use wire::place::LogPosition;

use super::super::queue::delivery_policy_args::DeliveryPolicyArgs;
use crate::completion_candidates;
use crate::value_syntax;
use crate::watch_flag::WatchArgs;

/// The initial position of a new group.
#[derive(Debug, Clone, Copy, PartialEq, Eq, ValueEnum)]
pub(crate) enum NewGroupStartPosition {
    /// Start at the oldest retained record
    Earliest,
    /// Start after the newest record
    Latest,
}

/// Subcommands of `group`.
#[derive(Debug, Subcommand)]
pub(crate) enum GroupSubcommand {
    /// Create a consumer group or a work queue
    #[command(after_help = "Examples:\n  \
        altair-cli group create billing --topic orders --mode queue\n  \
        altair-cli group create billing --topic orders --mode keyed-queue \\\n    \
        --max-attempts 5 --dlq orders.dlq\n  \
        altair-cli group create reports --topic orders --mode stream --from latest")]
    Create(Box<GroupCreateArgs>),
    /// Change the settings of a queue
    #[command(after_help = "Example: altair-cli group update billing --lease 5m --backoff 10s..1h")]
    Update(Box<QueueUpdateArgs>),
    /// List consumer groups and queues
    #[command(after_help = "Example: altair-cli group list --watch")]
    List {
        /// Only groups whose ID contains this text
        filter: Option<String>,
        #[command(flatten)]
        watch: WatchArgs,
    },
    /// Show the details of groups: members or workers, partitions and lag
    #[command(after_help = "Example: altair-cli group describe billing")]
    Describe {
        /// Group IDs
        #[arg(required = true, add = ArgValueCompleter::new(completion_candidates::groups))]
        names: Vec<String>,
        #[command(flatten)]
        watch: WatchArgs,
    },
    /// Show consumer lag, in records and in time
    #[command(after_help = "Example: altair-cli group lag billing --partitions")]
    Lag {
        /// Group IDs [default: all]
        #[arg(add = ArgValueCompleter::new(completion_candidates::groups))]
        names: Vec<String>,
        /// Show one row per partition
        #[arg(long, short)]
        partitions: bool,
        #[command(flatten)]
        watch: WatchArgs,
    },
    /// Reset the offsets of a consumer group or queue
    #[command(
        after_help = "A POSITION is earliest, latest, an offset (4711), -100 (the last 100 records of each \
             partition), a time in UTC (@2026-11-20T10:00Z), or a relative time \
             (@-15m).\nExamples:\n  altair-cli group seek billing --to earliest --dry-run\n  altair-cli \
             group seek billing --to @-15m --topic orders\n  altair-cli group seek billing --shift -100 \
             --partition orders/3 --yes"
    )]
    Seek(GroupSeekArgs),
    /// Delete queues or empty consumer groups, including their offsets
    #[command(after_help = "Example: altair-cli group delete billing --dry-run")]
    Delete {
        /// Group IDs
        #[arg(required = true, add = ArgValueCompleter::new(completion_candidates::groups))]
        names: Vec<String>,
        /// Do not ask for confirmation
        #[arg(long, short = 'y')]
        yes: bool,
        /// Validate the request without changing anything
        #[arg(long)]
        dry_run: bool,
    },
    /// Delete a consumer group's offsets in topics that it no longer reads
    #[command(after_help = "Example: altair-cli group delete-offsets billing --topic clicks --dry-run")]
    DeleteOffsets(DeleteOffsetsArgs),
    /// Pause consumption. Group members keep their partitions, and queue workers keep the records that they
    /// have already received
    #[command(after_help = "Example: altair-cli group pause billing")]
    Pause {
        /// Group IDs
        #[arg(required = true, add = ArgValueCompleter::new(completion_candidates::groups))]
        names: Vec<String>,
    },
    /// Resume paused groups
    #[command(after_help = "Example: altair-cli group resume billing")]
    Resume {
        /// Group IDs
        #[arg(required = true, add = ArgValueCompleter::new(completion_candidates::groups))]
        names: Vec<String>,
    },
}

/// How a group distributes records among its consumers.
#[derive(Debug, Clone, Copy, PartialEq, Eq, ValueEnum)]
pub(crate) enum GroupMode {
    /// Consumer group: partitions are assigned to members, which commit offsets
    Stream,
    /// Work queue: any worker can receive any record and acknowledges it individually (at-least-once)
    Queue,
    /// Work queue with FIFO order per key: records with the same key are delivered one at a time
    KeyedQueue,
}

#[derive(Debug, Args)]
pub(crate) struct GroupCreateArgs {
    /// ID of the new group
    pub(crate) name: String,
    /// Topic to read, or a pattern such as 'pay.>'; can be repeated
    #[arg(long = "topic", value_name = "TOPIC", required = true, value_delimiter = ',', add = ArgValueCompleter::new(completion_candidates::topics))]
    pub(crate) topics: Vec<String>,
    /// How the group distributes records among its consumers. The mode cannot be changed later
    #[arg(long, value_enum)]
    pub(crate) mode: GroupMode,
    /// Where to start reading the topics [default: earliest]
    #[arg(long, value_enum, value_name = "POSITION")]
    pub(crate) from: Option<NewGroupStartPosition>,
    /// Default lease (visibility timeout): how long a worker has to process a record; 1s to 12h [default:
    /// 30s]
    #[arg(long, value_name = "DURATION", value_parser = value_syntax::parse_duration)]
    pub(crate) lease: Option<Duration>,
    #[command(flatten)]
    pub(crate) rules: DeliveryPolicyArgs,
    /// Validate the request without creating anything
    #[arg(long)]
    pub(crate) dry_run: bool,
}

#[derive(Debug, Args)]
pub(crate) struct QueueUpdateArgs {
    /// Queue ID
    #[arg(add = ArgValueCompleter::new(completion_candidates::groups))]
    pub(crate) name: String,
    /// Replace the queue's topics or patterns; can be repeated
    #[arg(long = "topic", value_name = "TOPIC", value_delimiter = ',', add = ArgValueCompleter::new(completion_candidates::topics))]
    pub(crate) topics: Vec<String>,
    /// Default lease (visibility timeout): how long a worker has to process a record
    #[arg(long, value_name = "DURATION", value_parser = value_syntax::parse_duration)]
    pub(crate) lease: Option<Duration>,
    #[command(flatten)]
    pub(crate) rules: DeliveryPolicyArgs,
    /// Validate the request without changing anything
    #[arg(long)]
    pub(crate) dry_run: bool,
}

#[derive(Debug, Args)]
pub(crate) struct DeleteOffsetsArgs {
    /// Group ID
    #[arg(add = ArgValueCompleter::new(completion_candidates::groups))]
    pub(crate) name: String,
    /// Topics to which no member subscribes, separated by commas
    #[arg(long, value_name = "TOPIC", required = true, value_delimiter = ',')]
    #[arg(value_parser = NonEmptyStringValueParser::new(), add = ArgValueCompleter::new(completion_candidates::topics))]
    pub(crate) topic: Vec<String>,
    /// Do not ask for confirmation
    #[arg(long, short = 'y')]
    pub(crate) yes: bool,
    /// Only show the offsets; delete nothing
    #[arg(long)]
    pub(crate) dry_run: bool,
}

#[derive(Debug, Clone, Args)]
pub(crate) struct GroupSeekArgs {
    /// Group ID
    #[arg(add = ArgValueCompleter::new(completion_candidates::groups))]
    pub(crate) name: String,
    /// Position to reset the offsets to
    #[arg(long, value_name = "POSITION", allow_hyphen_values = true, required_unless_present = "shift")]
    pub(crate) to: Option<LogPosition>,
    /// Shift the offsets by this many records; a negative number moves back. Not supported for queues
    #[arg(long, value_name = "N", allow_hyphen_values = true, conflicts_with = "to")]
    pub(crate) shift: Option<i64>,
    /// Only these topics, separated by commas [default: all topics that the group reads or has offsets for]
    #[arg(long, value_name = "TOPIC", value_delimiter = ',', value_parser = NonEmptyStringValueParser::new())]
    #[arg(add = ArgValueCompleter::new(completion_candidates::topics))]
    pub(crate) topic: Vec<String>,
    /// Only these partitions, separated by commas, for example orders/3. Not supported for queues
    #[arg(long, value_name = "TOPIC/N", value_delimiter = ',')]
    pub(crate) partition: Vec<String>,
    /// Do not ask for confirmation
    #[arg(long, short = 'y')]
    pub(crate) yes: bool,
    /// Only show the new offsets; change nothing
    #[arg(long)]
    pub(crate) dry_run: bool,
}
