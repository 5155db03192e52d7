//! Command-line arguments of `queue`.

use std::time::Duration;

use clap::builder::{PossibleValuesParser, TypedValueParser as _};
use clap::{Arg, Args, Subcommand, ValueEnum as _};
use clap_complete::ArgValueCompleter;

use crate::command::group::args::{GroupCreateArgs, GroupMode, QueueUpdateArgs};
use crate::command::schema_conversion::DecodeArgs;
use crate::completion_candidates;
use crate::value_syntax;
use crate::watch_flag::WatchArgs;

/// Subcommands of `queue`.
#[derive(Debug, Subcommand)]
pub(crate) enum QueueSubcommand {
    /// Create a work queue
    #[command(
        mut_arg("name", |arg| arg.help("ID of the new queue")),
        mut_arg("mode", restrict_to_queue_modes),
        after_help = "Examples:\n  \
            altair-cli queue create billing --topic orders --max-attempts 5 --dlq orders.dlq\n  \
            altair-cli queue create shipping --topic orders --mode keyed-queue --rate 100/m"
    )]
    Create(Box<GroupCreateArgs>),
    /// List queues, including those of subscriptions
    #[command(after_help = "Example: altair-cli queue list --watch")]
    List {
        /// Only queues whose ID contains this text
        filter: Option<String>,
        #[command(flatten)]
        watch: WatchArgs,
    },
    /// Show the settings and the backlog of queues
    #[command(after_help = "Example: altair-cli queue describe billing")]
    Describe {
        /// Queue IDs
        #[arg(required = true, add = ArgValueCompleter::new(completion_candidates::groups))]
        names: Vec<String>,
        #[command(flatten)]
        watch: WatchArgs,
    },
    /// Change the settings of a queue
    #[command(after_help = "Example: altair-cli queue update billing --lease 5m --backoff 10s..1h")]
    Update(Box<QueueUpdateArgs>),
    /// Delete queues. Their records remain in the topics
    #[command(after_help = "Example: altair-cli queue delete billing --dry-run")]
    Delete {
        /// Queue IDs
        #[arg(required = true, add = ArgValueCompleter::new(completion_candidates::groups))]
        names: Vec<String>,
        /// Do not ask for confirmation
        #[arg(long, short = 'y')]
        yes: bool,
        /// Validate the request without changing anything
        #[arg(long)]
        dry_run: bool,
    },
    /// Pause delivery. Workers keep the records that they have already received
    #[command(after_help = "Example: altair-cli queue pause billing")]
    Pause {
        /// Queue IDs
        #[arg(required = true, add = ArgValueCompleter::new(completion_candidates::groups))]
        names: Vec<String>,
    },
    /// Resume paused queues
    #[command(after_help = "Example: altair-cli queue resume billing")]
    Resume {
        /// Queue IDs
        #[arg(required = true, add = ArgValueCompleter::new(completion_candidates::groups))]
        names: Vec<String>,
    },
    /// Receive records from a queue. Each record has a lease (visibility timeout), and is redelivered unless
    /// you acknowledge the record before the lease expires
    #[command(
        after_help = "The command waits for the first record and then returns the records that are available. \
             Receiving no record is not an error. If the output pipe is closed, the records are released \
             back to the queue.\n\nRecords with the same key may be returned together. To preserve their \
             order, process them sequentially.\n\n-o json prints one object per line, including the lease; \
             -o name prints only the leases.\n\nExamples:\n  altair-cli queue receive billing -o \
             json\n  altair-cli queue receive billing -n 100 --lease 5m -o json | ./work \\\n    | altair-cli queue \
             ack billing -"
    )]
    Receive(ReceiveArgs),
    /// List the records that are running or wait for a retry
    #[command(
        after_help = "Values and errors are shown only if you may read the topic.\n\nExamples:\n  altair-cli queue jobs \
             billing\n  altair-cli queue jobs billing --state retrying -o json"
    )]
    Jobs(JobsArgs),
    /// Retry jobs now, or deliver finished ones again. Also works for subscriptions
    #[command(
        after_help = "A job that waits for a retry skips the rest of its backoff. A finished job is written to its \
             topic again: other queues and subscriptions skip the copy, but consumer groups read it. A webhook \
             gets the original webhook-id. Each retry of a finished job writes another copy, and a dead letter \
             stays listed until it is redriven or dropped. If one position fails, the others are still \
             processed; the exit code is that of the first error.\n\nExamples:\n  \
             altair-cli queue retry billing orders/3@4711\n  \
             altair-cli queue retry billing orders/3@4711 orders/0@12 --unfinished-only"
    )]
    Retry {
        #[command(flatten)]
        jobs: JobSelectionArgs,
        /// Do not deliver finished jobs again
        #[arg(long)]
        unfinished_only: bool,
    },
    /// Cancel jobs so that they are not delivered again. Also works for subscriptions
    #[command(
        after_help = "The records remain in the topic and are not dead-lettered. Without --waiting-only, a worker that is \
             running one of the jobs loses its lease. A RECORD can also be the schedule ID of a delayed record, \
             before or after it is due. If one position fails, the others are still processed; the exit code is \
             that of the first error.\n\nExamples:\n  \
             altair-cli queue cancel billing orders/3@4711 --waiting-only\n  \
             altair-cli queue cancel billing 3@17"
    )]
    Cancel {
        #[command(flatten)]
        jobs: JobSelectionArgs,
        /// Do not cancel jobs that a worker has or has had
        #[arg(long)]
        waiting_only: bool,
    },
    /// Acknowledge records so that they are not delivered again
    #[command(
        after_help = "A LEASE is the token returned with a record, for example orders/3@4711:1f000000025e6c1a2b. \
             Records that were received together from one partition can also be given as a range: \
             orders/3@4711-4790:1f000000025e6c1a2b. If the broker does not accept one lease, for example \
             because it has expired, the other leases are still processed; the exit code is that of the \
             first error.\nExample: altair-cli queue ack billing \
             orders/3@4711:1f000000025e6c1a2b"
    )]
    Ack {
        #[command(flatten)]
        leases: SettleLeasesArgs,
    },
    /// Release records back to the queue for redelivery
    #[command(
        after_help = "Example: altair-cli queue release billing orders/3@4711:1f000000025e6c1a2b --after 10s"
    )]
    Release {
        #[command(flatten)]
        leases: SettleLeasesArgs,
        /// Delay the redelivery by this duration
        #[arg(long, value_name = "DURATION", default_value = "0s", hide_default_value = true, value_parser = value_syntax::parse_duration)]
        after: Duration,
    },
    /// Negatively acknowledge (nack) records: retry after the backoff, or dead-letter them after
    /// `--max-attempts`
    #[command(
        after_help = "Example: altair-cli queue fail billing orders/3@4711:1f000000025e6c1a2b --reason 'no connection'"
    )]
    Fail {
        #[command(flatten)]
        leases: SettleLeasesArgs,
        /// Error message; stored with the dead letter if this was the last attempt
        #[arg(long, value_name = "TEXT", default_value = "", hide_default_value = true)]
        reason: String,
    },
    /// Dead-letter records immediately, without further retries
    #[command(
        after_help = "Example: altair-cli queue reject billing orders/3@4711:1f000000025e6c1a2b --reason 'invalid ID'"
    )]
    Reject {
        #[command(flatten)]
        leases: SettleLeasesArgs,
        /// Reason for the rejection; stored with the dead letter
        #[arg(long, value_name = "TEXT", default_value = "", hide_default_value = true)]
        reason: String,
    },
    /// Extend the lease (visibility timeout) of records
    #[command(
        after_help = "Example: altair-cli queue extend billing orders/3@4711:1f000000025e6c1a2b --lease 5m"
    )]
    Extend {
        #[command(flatten)]
        leases: SettleLeasesArgs,
        /// New lease duration, measured from now
        #[arg(long, value_name = "DURATION", default_value = "30s", value_parser = value_syntax::parse_duration)]
        lease: Duration,
    },
}

/// Adapts the `--mode` flag of `group create` to `queue create`.
fn restrict_to_queue_modes(mode: Arg) -> Arg {
    let names = [GroupMode::Queue, GroupMode::KeyedQueue].iter().filter_map(GroupMode::to_possible_value);
    let parser = PossibleValuesParser::new(names).try_map(|name: String| GroupMode::from_str(&name, false));
    mode.help("How the queue orders records. The mode cannot be changed later")
        .required(false)
        .default_value("queue")
        .value_parser(parser)
}

#[derive(Debug, Args)]
pub(crate) struct ReceiveArgs {
    /// Queue ID
    #[arg(add = ArgValueCompleter::new(completion_candidates::groups))]
    pub(crate) name: String,
    /// Maximum number of records to receive
    #[arg(short = 'n', long = "count", value_name = "N", default_value_t = 1, value_parser = clap::value_parser!(u64).range(1..))]
    pub(crate) count: u64,
    /// Lease duration (visibility timeout) [default: the queue's setting]
    #[arg(long, value_name = "DURATION", value_parser = value_syntax::parse_duration)]
    pub(crate) lease: Option<Duration>,
    /// How long to wait if no record is available
    #[arg(long, value_name = "DURATION", default_value = "10s", value_parser = value_syntax::parse_duration)]
    pub(crate) wait: Duration,
    #[command(flatten)]
    pub(crate) decode: DecodeArgs,
}

/// A queue, and the leases of the records to settle.
#[derive(Debug, Args)]
pub(crate) struct SettleLeasesArgs {
    /// Queue ID
    #[arg(add = ArgValueCompleter::new(completion_candidates::groups))]
    pub(crate) name: String,
    /// Lease tokens that were returned with the records; - reads them from standard input, one per line,
    /// either plain or as printed by `queue receive -o json`
    #[arg(required = true, value_name = "LEASE")]
    pub(crate) leases: Vec<String>,
}

/// A queue, and the positions of some of its jobs.
#[derive(Debug, Args)]
pub(crate) struct JobSelectionArgs {
    /// Queue ID, or name of a subscription
    #[arg(add = ArgValueCompleter::new(completion_candidates::groups))]
    pub(crate) name: String,
    /// Positions of up to 1,000 records, as listed by `queue jobs`, such as orders/3@4711
    #[arg(required = true, value_name = "RECORD")]
    pub(crate) positions: Vec<String>,
}

/// Arguments of `queue jobs`.
#[derive(Debug, Args)]
pub(crate) struct JobsArgs {
    /// Queue ID
    #[arg(add = ArgValueCompleter::new(completion_candidates::groups))]
    pub(crate) name: String,
    /// List only the jobs in this state. Jobs that were never delivered are listed only with `waiting`
    #[arg(long, value_parser = ["waiting", "running", "retrying", "suspect", "blocked"])]
    pub(crate) state: Option<String>,
    /// Maximum number of jobs to list
    #[arg(short = 'n', long, value_name = "N", default_value_t = 100, value_parser = clap::value_parser!(u32).range(1..))]
    pub(crate) count: u32,
    /// Start after this record, such as orders/3@4711
    #[arg(long, value_name = "RECORD")]
    pub(crate) after: Option<String>,
    #[command(flatten)]
    pub(crate) watch: WatchArgs,
}
