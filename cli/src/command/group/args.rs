//! The flags of `group`.

use std::time::Duration;

use clap::{Args, Subcommand, ValueEnum};
use clap_complete::ArgValueCompleter;
use wire::place::Place;

use super::super::queue::args::Start;
use super::super::queue::rules::Rules;
use crate::candidates;
use crate::convert;
use crate::watch::Watch;

/// What is done with groups.
#[derive(Debug, Subcommand)]
pub(crate) enum Group {
    /// Create a group, and choose how it shares out the records of its topics
    #[command(after_help = "Examples:\n  \
        altair-cli group create billing --topic orders --mode queue\n  \
        altair-cli group create billing --topic orders --mode keyed-queue --max-attempts 5 --dlq orders.dlq\n  \
        altair-cli group create reports --topic orders --mode stream --from latest")]
    Create(Box<GroupCreate>),
    /// Change what a queue does with its records
    #[command(after_help = "Example: altair-cli group update billing --lease 5m --backoff 10s..1h")]
    Update(Box<GroupUpdate>),
    /// List groups of all modes
    List {
        /// Only groups whose id contains this
        filter: Option<String>,
        #[command(flatten)]
        watch: Watch,
    },
    /// Show everything about groups: members or workers, partitions, and how far they are behind
    Describe {
        /// Ids of groups
        #[arg(required = true, add = ArgValueCompleter::new(candidates::groups))]
        names: Vec<String>,
        #[command(flatten)]
        watch: Watch,
    },
    /// Show how far groups are behind, in records and in time
    Lag {
        /// Ids of groups [default: all]
        #[arg(add = ArgValueCompleter::new(candidates::groups))]
        names: Vec<String>,
        /// One line for each partition
        #[arg(long, short)]
        partitions: bool,
        #[command(flatten)]
        watch: Watch,
    },
    /// Move a group forward or back: its members, or the workers of a queue, continue from there
    #[command(
        after_help = "A POSITION is earliest, latest, an offset (4711), -100 (the last 100 records of each \
             partition), a time in UTC (@2026-11-20T10:00Z), or a relative time \
             (@-15m).\nExamples:\n  altair-cli group seek billing --to earliest --dry-run\n  altair-cli \
             group seek billing --to @-15m --topic orders\n  altair-cli group seek billing --shift -100 \
             --partition orders/3 --yes"
    )]
    Seek(GroupSeek),
    /// Delete queues, and other groups that have no members, with their offsets
    Delete {
        /// Ids of groups
        #[arg(required = true, add = ArgValueCompleter::new(candidates::groups))]
        names: Vec<String>,
        /// Do not ask for confirmation
        #[arg(long, short = 'y')]
        yes: bool,
        /// Only check whether it would work; change nothing
        #[arg(long)]
        dry_run: bool,
    },
    /// Make groups stop reading; members keep their partitions, and workers the records that they have
    Pause {
        /// Ids of groups
        #[arg(required = true, add = ArgValueCompleter::new(candidates::groups))]
        names: Vec<String>,
    },
    /// Let paused groups read again
    Resume {
        /// Ids of groups
        #[arg(required = true, add = ArgValueCompleter::new(candidates::groups))]
        names: Vec<String>,
    },
}

/// How a group shares out records.
#[derive(Debug, Clone, Copy, PartialEq, Eq, ValueEnum)]
pub(crate) enum Mode {
    /// Members share partitions, and remember how far they are
    Stream,
    /// Any worker gets any record, and says what became of it
    Queue,
    /// The same, but records with the same key come one after the other
    KeyedQueue,
}

#[derive(Debug, Args)]
pub(crate) struct GroupCreate {
    /// Id of the new group
    pub(crate) name: String,
    /// Topic to read, or a pattern such as 'pay.>'; can be repeated
    #[arg(long = "topic", value_name = "TOPIC", required = true, value_delimiter = ',', add = ArgValueCompleter::new(candidates::topics))]
    pub(crate) topics: Vec<String>,
    /// How the group shares out records. It cannot become a stream, or stop being one, later
    #[arg(long, value_enum)]
    pub(crate) mode: Mode,
    /// Where it begins [default: earliest]
    #[arg(long, value_enum, value_name = "POSITION")]
    pub(crate) from: Option<Start>,
    /// How long a worker has for a record, unless it asks for another time; 1s to 12h [default: 30s]
    #[arg(long, value_name = "DURATION", value_parser = convert::duration)]
    pub(crate) lease: Option<Duration>,
    #[command(flatten)]
    pub(crate) rules: Rules,
    /// Only check whether it would work; create nothing
    #[arg(long)]
    pub(crate) dry_run: bool,
}

#[derive(Debug, Args)]
pub(crate) struct GroupUpdate {
    /// Id of the queue
    #[arg(add = ArgValueCompleter::new(candidates::groups))]
    pub(crate) name: String,
    /// Topics or patterns to read instead of the present ones; can be repeated
    #[arg(long = "topic", value_name = "TOPIC", value_delimiter = ',', add = ArgValueCompleter::new(candidates::topics))]
    pub(crate) topics: Vec<String>,
    /// How long a worker has for a record, unless it asks for another time
    #[arg(long, value_name = "DURATION", value_parser = convert::duration)]
    pub(crate) lease: Option<Duration>,
    #[command(flatten)]
    pub(crate) rules: Rules,
    /// Only check whether it would work; change nothing
    #[arg(long)]
    pub(crate) dry_run: bool,
}

#[derive(Debug, Clone, Args)]
pub(crate) struct GroupSeek {
    /// Id of the group
    #[arg(add = ArgValueCompleter::new(candidates::groups))]
    pub(crate) name: String,
    /// Where the group continues to read
    #[arg(long, value_name = "POSITION", allow_hyphen_values = true, required_unless_present = "shift")]
    pub(crate) to: Option<Place>,
    /// Move by this many records; a negative number moves back. Not for queues
    #[arg(long, value_name = "N", allow_hyphen_values = true, conflicts_with = "to")]
    pub(crate) shift: Option<i64>,
    /// Only these topics, separated by commas [default: all that the group reads or has offsets for]
    #[arg(long, value_name = "TOPIC", value_delimiter = ',', add = ArgValueCompleter::new(candidates::topics))]
    pub(crate) topic: Vec<String>,
    /// Only these partitions, separated by commas, for example orders/3. Not for queues
    #[arg(long, value_name = "TOPIC/N", value_delimiter = ',')]
    pub(crate) partition: Vec<String>,
    /// Do not ask for confirmation
    #[arg(long, short = 'y')]
    pub(crate) yes: bool,
    /// Only show the new offsets; change nothing
    #[arg(long)]
    pub(crate) dry_run: bool,
}
