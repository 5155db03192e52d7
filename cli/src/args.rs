//! The command tree. A noun, a verb, then names and flags.

use std::path::PathBuf;
use std::time::Duration;

use clap::{Args, Parser, Subcommand};
use clap_complete::ArgValueCompleter;
use client::{ClientConfig, ConfigProblems};
use wire::place::{Place, Range};
use wire::topic_label::Selector;

use crate::candidates;
use crate::command::acl::args::Acl;
use crate::command::audit::args::Audit;
use crate::command::backup::args::Backup;
use crate::command::bench::args::Bench;
use crate::command::debug::args::Debug;
use crate::command::dlq::args::Dlq;
use crate::command::explain::args::Explain;
use crate::command::group::args::Group;
use crate::command::job::args::{Job, Manner};
use crate::command::message::args::Message;
use crate::command::produce::args::{InputArgs, TimeArgs};
use crate::command::queue::args::Queue;
use crate::command::quota::args::Quota;
use crate::command::schedule::args::Schedule;
use crate::command::sub::args::Sub;
use crate::command::token::args::Token;
use crate::command::transaction::args::Transaction;
use crate::command::user::args::User;
use crate::command::verify::args::Verify;
use crate::convert;
use crate::escape;
use crate::output::Format;
use crate::watch::Watch;

/// Command-line client of the message broker Altair
#[derive(Debug, Parser)]
#[command(
    name = "altair-cli",
    version,
    propagate_version = true,
    arg_required_else_help = true,
    max_term_width = 110
)]
#[command(
    after_help = "Exit codes: 0 success, 1 error, 2 usage error, 3 not found, 4 conflict, 5 permission denied, \
    6 unavailable (retry), 7 timeout or outcome unknown, 10 unhealthy, or explain found a cause.\n\
    To look up an error code: altair-cli error <code>"
)]
pub(crate) struct Cli {
    #[command(flatten)]
    pub(crate) global: Global,
    #[command(subcommand)]
    pub(crate) command: Command,
}

/// Flags of every command.
#[derive(Debug, Clone, Args)]
#[command(next_help_heading = "Global options")]
pub(crate) struct Global {
    /// Addresses of brokers, separated by commas; one reachable broker is enough [default: 127.0.0.1:7400, and the other
    /// brokers of `altair dev`]
    #[arg(
        long,
        global = true,
        env = ADDRESSES,
        value_delimiter = ',',
        value_name = "HOST:PORT",
        hide_env_values = true
    )]
    pub(crate) addr: Vec<String>,
    /// User to log in as, with the password from ALTAIR_PASSWORD. Programs may have a token in ALTAIR_TOKEN instead
    #[arg(
        id = "login",
        long = "user",
        global = true,
        env = "ALTAIR_USER",
        value_name = "NAME",
        hide_env_values = true
    )]
    pub(crate) user: Option<String>,
    /// Use TLS, and trust the certificate authorities in this file
    #[arg(long, global = true, env = "ALTAIR_CA", value_name = "FILE", hide_env_values = true)]
    pub(crate) ca: Option<String>,
    /// Use TLS, and trust the certificate authorities of this machine if no others are named
    #[arg(long, global = true, env = "ALTAIR_TLS")]
    pub(crate) tls: bool,
    /// Output format; `-o help` lists the JSON fields of a command [default: table]
    #[arg(
        short,
        long,
        global = true,
        env = "ALTAIR_OUTPUT",
        value_enum,
        hide_possible_values = true,
        value_name = "table|wide|json|yaml|ndjson|name|value|help"
    )]
    pub(crate) output: Option<Format>,
    /// Print only names, without hints
    #[arg(short, long, global = true)]
    pub(crate) quiet: bool,
    /// Show the requests that are sent to brokers
    #[arg(short, long, global = true)]
    pub(crate) verbose: bool,
    /// How long to wait for an answer; `consume` waits as long for the next record
    #[arg(long, global = true, value_parser = convert::duration, value_name = "DURATION", default_value = "10s")]
    pub(crate) timeout: Duration,
}

/// The variable with the addresses of brokers.
const ADDRESSES: &str = "ALTAIR_ADDR";

impl Global {
    /// The brokers to ask.
    pub(crate) fn addresses(&self) -> Vec<String> {
        let given = self.addr.iter().map(|address| address.trim());
        given.filter(|address| !address.is_empty()).map(str::to_owned).collect()
    }

    /// Settings of a client with the login and the certificates that the flags and the environment name.
    ///
    /// # Errors
    /// A file cannot be read.
    pub(crate) fn secured(&self, config: ClientConfig) -> Result<ClientConfig, ConfigProblems> {
        let user = self.user.clone().filter(|user| !user.is_empty());
        config.secured_by(&|name| match name {
            "ALTAIR_USER" => user.clone().map(Into::into),
            "ALTAIR_CA" => self.ca.clone().map(Into::into),
            "ALTAIR_TLS" => self.tls.then(|| "true".into()),
            // Who names a user wants to be that one.
            "ALTAIR_TOKEN" if user.is_some() => None,
            other => std::env::var_os(other),
        })
    }

    /// The flags that another command needs to reach the same cluster as the same user, each with a leading space. Values that are in
    /// the environment are left out.
    pub(crate) fn connection_flags(&self, env: impl Fn(&str) -> Option<String>) -> String {
        self.flags_for(self.user.as_deref(), env)
    }

    /// The connection flags without `--user`, for a command that an administrator has to run.
    pub(crate) fn admin_flags(&self, env: impl Fn(&str) -> Option<String>) -> String {
        self.flags_for(None, env)
    }

    fn flags_for(&self, user: Option<&str>, env: impl Fn(&str) -> Option<String>) -> String {
        let mut flags = String::new();
        for (flag, variable, value) in [
            ("--addr", ADDRESSES, self.addr.join(",")),
            ("--ca", "ALTAIR_CA", self.ca.clone().unwrap_or_default()),
            ("--user", "ALTAIR_USER", user.unwrap_or_default().to_owned()),
        ] {
            if value.is_empty() || env(variable).as_ref() == Some(&value) {
                continue;
            }
            let is_plain = value.chars().all(|c| c.is_ascii_alphanumeric() || "_@%+:,./=-".contains(c));
            let separator = if value.starts_with('-') { "=" } else { " " };
            let value = if is_plain { value } else { format!("'{}'", value.replace('\'', r"'\''")) };
            flags.extend([" ", flag, separator, value.as_str()]);
        }
        if self.tls && env("ALTAIR_TLS").is_none_or(|value| value != "true") {
            flags.push_str(" --tls");
        }
        flags
    }
}

#[derive(Debug, Subcommand)]
pub(crate) enum Command {
    /// Create, list, describe, change and delete topics
    #[command(subcommand)]
    Topic(Topic),
    /// List partitions, and move them and their leaders
    #[command(subcommand)]
    Partition(Partition),
    /// Write records: one from the command line, or many from a file or standard input
    Produce(Box<Produce>),
    /// Read records
    Consume(Consume),
    /// Create groups of consumers or workers, show how far they are behind, and move or delete them
    #[command(subcommand)]
    Group(Group),
    /// Work on the records of a queue: take them, and say what became of each
    #[command(subcommand)]
    Queue(Queue),
    /// Send records to HTTP endpoints (subscriptions)
    #[command(subcommand)]
    Sub(Sub),
    /// Look at records that queues and subscriptions gave up (dead letters), and try them again or drop them
    #[command(subcommand)]
    Dlq(Dlq),
    /// List and cancel records that appear in their topics later
    #[command(subcommand)]
    Schedule(Schedule),
    /// Transactions of producers: list, describe, abort
    #[command(subcommand)]
    Transaction(Transaction),
    /// Show what became of a single record
    #[command(subcommand)]
    Message(Message),
    /// List and describe brokers, empty them, and take them out of the cluster
    #[command(subcommand)]
    Broker(Broker),
    /// Say what is wrong with the cluster, a broker, topic, group, queue or subscription, why, and what to do next
    Explain(Explain),
    /// Show whether the cluster is healthy, spread its load, and finish upgrades
    #[command(subcommand)]
    Cluster(Cluster),
    /// Copy topics to a folder or bucket, and put them back
    #[command(subcommand)]
    Backup(Backup),
    /// Look at what the brokers move, and take orders back
    #[command(subcommand)]
    Job(Job),
    /// Make users, and say who may log in
    #[command(subcommand)]
    User(User),
    /// Say who may do what: rules for topics, groups and the cluster
    #[command(subcommand)]
    Acl(Acl),
    /// Make tokens with which programs act for a user
    #[command(subcommand)]
    Token(Token),
    /// Limit how much users, clients and topics may use
    #[command(subcommand)]
    Quota(Quota),
    /// See who logged in, who was refused, and who changed what
    #[command(subcommand)]
    Audit(Audit),
    /// Measure how many records per second the cluster can handle, and how long each takes
    #[command(
        subcommand,
        after_help = "The benchmark uses the same SDK as applications. Record values are random bytes, so compression \
        shows its cost but no benefit.\n\n\
        Without --rate, the result that matters is throughput, because latency is mostly queueing in the \
        client. With --rate, latency is measured from the time a record was scheduled, so a stall is not \
        hidden by the records that were not sent during it (coordinated omission). Records that complete \
        after the measurement period count towards latency and failures, but not throughput.\n\n\
        CPU time and memory cover every `altair serve` process on this machine, and are 0 for remote brokers."
    )]
    Bench(Bench),
    /// Test a running cluster: write and read records, and check that none is lost, duplicated or reordered
    #[command(subcommand)]
    Verify(Verify),
    /// Collect what support needs to know
    #[command(subcommand)]
    Debug(Debug),
    /// Show what is in the data directory of a stopped broker
    #[command(subcommand)]
    Log(Log),
    /// Explain an error code, or list all of them
    Error {
        /// The code, for example ALT-2107 or 2107
        code: Option<String>,
    },
    /// Print a completion script for your shell; to use it: source <(altair-cli completion bash)
    Completion {
        /// The shell
        #[arg(value_parser = ["bash", "zsh", "fish", "powershell", "elvish"])]
        shell: String,
    },
    /// Print the version
    Version,
}

/// Settings of a topic, as flags.
#[derive(Debug, Clone, Args)]
pub(crate) struct TopicSettings {
    /// How long records are kept, for example 7d, or none for no limit; a number without a unit means milliseconds
    #[arg(long, value_name = "DURATION")]
    pub(crate) retention: Option<String>,
    /// How much data each partition keeps, for example 10GiB, or none for no limit
    #[arg(long, value_name = "SIZE")]
    pub(crate) retention_bytes: Option<String>,
    /// How many replicas must be in sync for a partition to accept records
    #[arg(long, value_name = "N")]
    pub(crate) min_insync_replicas: Option<u32>,
    /// What becomes of old records: delete them, compact the topic to the newest record of each key, or do both
    #[arg(long, value_name = "POLICY", value_parser = ["delete", "compact", "compact,delete"])]
    pub(crate) cleanup: Option<String>,
    /// What the topic is for: a line of text
    #[arg(long, value_name = "TEXT")]
    pub(crate) description: Option<String>,
    /// Set one of retention_ms, retention_bytes, segment_bytes, max_batch_bytes, min_insync_replicas, timestamp_type, cleanup_policy,
    /// min_cleanable_dirty_ratio, delete_retention_ms, min_compaction_lag_ms, max_compaction_lag_ms and description; can be
    /// repeated
    #[arg(long = "config", short = 'c', value_name = "KEY=VALUE", value_parser = convert::topic_setting)]
    pub(crate) config: Vec<(String, String)>,
}

#[derive(Debug, Subcommand)]
pub(crate) enum Topic {
    /// Create topics
    #[command(after_help = "Examples:\n  \
        altair-cli topic create orders --rf 3 --partitions 12 --retention 7d\n  \
        altair-cli topic create invoices --label team=shop --description 'what customers owe' --protect")]
    Create(TopicCreate),
    /// List topics
    #[command(after_help = "Examples:\n  \
        altair-cli topic list --label team=shop -o wide\n  \
        altair-cli topic list --deleted")]
    List {
        /// Only topics whose name contains this
        filter: Option<String>,
        /// Only topics with this label, or with this value of it; can be repeated, and then all must hold
        #[arg(long = "label", short = 'l', value_name = "KEY[=VALUE]", value_parser = convert::label_selector)]
        labels: Vec<Selector>,
        /// Those that were deleted and can come back
        #[arg(long)]
        deleted: bool,
        #[command(flatten)]
        watch: Watch,
    },
    /// Show topics with their partitions and settings
    Describe {
        /// Names of topics
        #[arg(required = true, add = ArgValueCompleter::new(candidates::topics))]
        names: Vec<String>,
        #[command(flatten)]
        watch: Watch,
    },
    /// Change the settings of a topic, its labels and its protection, or add partitions
    #[command(after_help = "Examples:\n  \
        altair-cli topic update orders --retention 30d --label team=billing --label old-\n  \
        altair-cli topic update orders --unprotect")]
    Update(TopicUpdate),
    /// Compact topics at once: of each key only the newest record stays
    Compact {
        /// Names of topics
        #[arg(required = true, add = ArgValueCompleter::new(candidates::topics))]
        names: Vec<String>,
    },
    /// Bring deleted topics back, with their records and the offsets of groups, while their data is there
    #[command(after_help = "Examples:\n  \
        altair-cli topic undelete orders\n  \
        altair-cli topic undelete orders --as orders-old")]
    Undelete(TopicUndelete),
    /// Delete topics with all their records
    Delete {
        /// Names of topics
        #[arg(required = true, add = ArgValueCompleter::new(candidates::topics))]
        names: Vec<String>,
        /// Do not ask for confirmation
        #[arg(long, short = 'y')]
        yes: bool,
        /// Only check whether it would work; change nothing
        #[arg(long)]
        dry_run: bool,
    },
}

#[derive(Debug, Args)]
pub(crate) struct TopicCreate {
    /// Names of the new topics
    #[arg(required = true)]
    pub(crate) names: Vec<String>,
    /// Number of partitions [default: the broker's topics.default_partitions]
    #[arg(long, short, value_name = "N", value_parser = clap::value_parser!(u32).range(1..=10_000))]
    pub(crate) partitions: Option<u32>,
    /// Replicas of each partition [default: the broker's topics.default_rf]
    #[arg(
        long = "rf",
        visible_alias = "replication-factor",
        value_name = "N",
        value_parser = clap::value_parser!(u32).range(1..)
    )]
    pub(crate) rf: Option<u32>,
    #[command(flatten)]
    pub(crate) settings: TopicSettings,
    /// Add a label by which people find the topic; can be repeated
    #[arg(long = "label", short = 'l', value_name = "KEY=VALUE", value_parser = convert::label)]
    pub(crate) labels: Vec<(String, String)>,
    /// Protect it: it can neither be deleted nor told to keep less until `topic update --unprotect`
    #[arg(long)]
    pub(crate) protect: bool,
    /// Only check whether it would work; create nothing
    #[arg(long)]
    pub(crate) dry_run: bool,
    /// Do not wait until every partition has a leader
    #[arg(long)]
    pub(crate) no_wait: bool,
}

#[derive(Debug, Clone, Args)]
pub(crate) struct TopicUndelete {
    /// Names of topics
    #[arg(required = true, add = ArgValueCompleter::new(candidates::deleted_topics))]
    pub(crate) names: Vec<String>,
    /// Which of those that had the name [default: the one that was deleted last]
    #[arg(long, value_name = "TOPIC_ID")]
    pub(crate) id: Option<String>,
    /// Give the topic another name, for example because a new one has the old name
    #[arg(long = "as", value_name = "NAME")]
    pub(crate) new_name: Option<String>,
    /// Only check whether it would work; change nothing
    #[arg(long)]
    pub(crate) dry_run: bool,
}

#[derive(Debug, Args)]
pub(crate) struct TopicUpdate {
    /// Name of the topic
    #[arg(add = ArgValueCompleter::new(candidates::topics))]
    pub(crate) name: String,
    /// New number of partitions; it can only grow
    #[arg(long, short, value_name = "N", value_parser = clap::value_parser!(u32).range(1..=10_000))]
    pub(crate) partitions: Option<u32>,
    /// New number of replicas of each partition
    #[arg(
        long = "rf",
        visible_alias = "replication-factor",
        value_name = "N",
        value_parser = clap::value_parser!(u32).range(1..)
    )]
    pub(crate) replicas: Option<u32>,
    /// With --rf: wait until all partitions have their replicas; Ctrl-C leaves the job running
    #[arg(long, requires = "replicas", conflicts_with = "dry_run")]
    pub(crate) wait: bool,
    #[command(flatten)]
    pub(crate) settings: TopicSettings,
    /// Settings to reset to their defaults, separated by commas
    #[arg(long, value_name = "KEY", value_delimiter = ',')]
    pub(crate) reset: Vec<String>,
    /// Set a label, or remove it with KEY-; can be repeated
    #[arg(long = "label", short = 'l', value_name = "KEY=VALUE|KEY-", value_parser = convert::label_change)]
    pub(crate) labels: Vec<(String, Option<String>)>,
    /// Protect it: it can neither be deleted nor told to keep less
    #[arg(long)]
    pub(crate) protect: bool,
    /// Lift the protection
    #[arg(long, conflicts_with = "protect")]
    pub(crate) unprotect: bool,
    /// Do not ask for confirmation if the new settings delete existing records; only a terminal is asked
    #[arg(long, short = 'y')]
    pub(crate) yes: bool,
    /// Only check whether it would work; change nothing
    #[arg(long)]
    pub(crate) dry_run: bool,
}

#[derive(Debug, Subcommand)]
pub(crate) enum Partition {
    /// List partitions with leader, replicas, offsets and size
    List {
        /// Only partitions of this topic
        #[arg(add = ArgValueCompleter::new(candidates::topics))]
        topic: Option<String>,
        #[command(flatten)]
        watch: Watch,
    },
    /// Move the leadership of a partition to another replica
    TransferLeader {
        /// The partition, for example orders/3
        partition: String,
        /// Id of the broker that becomes the leader [default: the preferred leader]
        #[arg(long, value_name = "BROKER")]
        to: Option<u32>,
    },
    /// Let a partition go on after most of its replicas were lost for good
    ///
    /// The living replica that has most goes on alone, and the others are given up, even if they come back.
    /// Records that were acknowledged may be missing then; --dry-run says how many.
    #[command(after_help = "Examples:\n  \
        altair-cli partition recover orders/0 --dry-run\n  \
        altair-cli partition recover orders/0 --unsafe\n  \
        altair-cli partition recover --all --unsafe")]
    Recover {
        /// Partitions, for example orders/3; of a topic, all that have no majority
        #[arg(required_unless_present = "all")]
        names: Vec<String>,
        /// All partitions of the cluster that have no majority
        #[arg(long, conflicts_with = "names")]
        all: bool,
        /// The lost brokers are gone for good, and records may be missing
        #[arg(long = "unsafe")]
        accepts_loss: bool,
        /// Only say what would go on and what may be missing; change nothing
        #[arg(long)]
        dry_run: bool,
    },
    /// Move the replicas of a partition to other brokers
    #[command(after_help = "Example: altair-cli partition move orders/3 --to 1,2,4")]
    Move {
        /// The partition, for example orders/3
        partition: String,
        /// Ids of all brokers that shall have it, the leader first
        #[arg(long, value_name = "BROKER", value_delimiter = ',', required = true)]
        to: Vec<u32>,
        #[command(flatten)]
        manner: Manner,
    },
}

#[derive(Debug, Args)]
#[command(after_help = "\
Text: UTF-8 and UTF-16 are detected, with or without a byte-order mark; other encodings need --encoding. \
The `lines` format keeps every byte.\n\n\
CSV: quoted text is taken literally, and a quote inside it is doubled. An empty cell gives an empty value, \
but no key and no header. Columns that are not selected are ignored.\n\n\
JSON: an object has the fields key, value, headers, timestamp_ms (or timestamp) and partition; binary data \
goes in key_base64 and value_base64. A null value is a tombstone, and a value that is not a string is \
written as JSON. The fields topic and offset are ignored, and any other field is rejected. Output of \
`consume -o json` keeps its original partitions if the topic has the same number of partitions; otherwise \
it is partitioned by key.\n\n\
Failures: the first record that fails stops the input, and no later record is written to its partition. \
Records in flight to other partitions may still be written. The error reports how many, and gives the line \
to pass to --start-at to resume. Ctrl-C stops in the same way, after writing the records already read. A \
record is limited by the topic's max_batch_bytes, and to 8 MiB.\n\n\
Examples:\n  \
    altair-cli produce orders --key a hello\n  \
    seq 1000 | altair-cli produce numbers\n  \
    altair-cli produce users --key-separator : --file users.txt\n  \
    altair-cli produce users --format csv --key-column id --value-column name --file users.csv\n  \
    altair-cli consume a -o json | altair-cli produce b --format json\n  \
    altair-cli produce reminders --delay 10m 'call back'\n  \
    apt-cache dumpavail | altair-cli produce packages --delimiter '\\n\\n' --key-field Package --compression zstd")]
pub(crate) struct Produce {
    /// Topic to write to
    #[arg(add = ArgValueCompleter::new(candidates::topics))]
    pub(crate) topic: String,
    /// The value of one record; without it, records are read from --file or standard input
    #[arg(conflicts_with_all = ["file", "delimiter", "key_separator", "key_field", "format"])]
    pub(crate) value: Option<String>,
    /// Read records from this file; - is standard input
    #[arg(long, short, value_name = "PATH")]
    pub(crate) file: Option<PathBuf>,
    #[command(flatten)]
    pub(crate) input: InputArgs,
    #[command(flatten)]
    pub(crate) time: TimeArgs,
    /// Text between two records; it may contain \n \t \r \0 \\ \xNN, and '' makes the whole input one record [default: \n]
    #[arg(long, short, value_parser = escape::unescape, value_name = "TEXT")]
    pub(crate) delimiter: Option<std::vec::Vec<u8>>,
    /// Also write empty records, instead of skipping them
    #[arg(long)]
    pub(crate) keep_empty: bool,
    /// Key for all records
    #[arg(long, short, conflicts_with_all = ["key_separator", "key_field"])]
    pub(crate) key: Option<String>,
    /// Text between the key and the value in each record, for example :
    #[arg(long, value_parser = escape::separator, value_name = "TEXT", conflicts_with = "key_field")]
    pub(crate) key_separator: Option<std::vec::Vec<u8>>,
    /// Take the key from the line of the record that starts with `NAME:`, for example Package; the value is still the
    /// whole record
    #[arg(long, value_name = "NAME")]
    pub(crate) key_field: Option<String>,
    /// Header for all records; can be repeated
    #[arg(long = "header", short = 'H', value_name = "KEY=VALUE", value_parser = convert::header)]
    pub(crate) headers: Vec<(String, String)>,
    /// Write to this partition, instead of choosing one by key
    #[arg(long, short, value_name = "N")]
    pub(crate) partition: Option<u32>,
    /// When a record counts as written: all (on disk on a majority of its replicas), leader (on the leader's disk), or none
    /// (as soon as it is sent)
    #[arg(long, default_value = "all", value_parser = ["all", "leader", "none", "-1", "1", "0"])]
    pub(crate) acks: String,
    /// Compression: none, gzip, snappy, lz4 or zstd
    #[arg(long, short = 'z', default_value = "none", value_parser = clap::value_parser!(wire::record::Compression))]
    pub(crate) compression: wire::record::Compression,
    /// Write at most this many records per second
    #[arg(long, value_name = "N", default_value_t = 0, hide_default_value = true)]
    pub(crate) rate: u32,
    /// Give up on a record after this time, including retries
    #[arg(long, value_name = "DURATION", default_value = "2m", value_parser = convert::duration)]
    pub(crate) delivery_timeout: Duration,
    /// Write all records of the input or none: readers see them at once. It may have 12 MiB, and each record counts 32 bytes more
    #[arg(long, conflicts_with_all = ["value", "delay", "at", "ttl", "rate", "acks", "compression"])]
    pub(crate) atomic: bool,
    /// Do not show a progress bar
    #[arg(long)]
    pub(crate) no_progress: bool,
}

#[derive(Debug, Args)]
#[command(
    after_help = "A POSITION is earliest, latest, an offset (4711), -100 (the last 100 records of each partition), \
    a time in UTC (@2026-11-20T10:00Z), or a relative time (@-15m). Seconds and the time of day are \
    optional. A range is two positions, such as 100..200, and excludes its end.\n\n\
    A partition without a leader does not block the others: it is reported at the end, and the exit code is \
    6. With --follow it is read as soon as it has a leader. --follow also reads added partitions, and a \
    topic that is deleted and recreated, from their first record. If retention deletes records before they \
    are read, their number is reported on standard error.\n\n\
    With --group, the offsets of printed records are committed (at-least-once), and records beyond -n stay \
    unconsumed. --from earliest or latest applies only to partitions without a committed offset. Ctrl-C \
    commits and leaves the group. If the output pipe is closed (| head), nothing more is committed, and the \
    next member receives those records again.\n\n\
    Examples:\n  \
    altair-cli consume orders --from earliest\n  \
    altair-cli consume orders --follow -o json\n  \
    altair-cli consume orders --partition 3 --from 100..200\n  \
    altair-cli consume orders --from @-15m -n 10\n  \
    altair-cli consume orders --group billing --follow"
)]
pub(crate) struct Consume {
    /// Topic to read
    #[arg(add = ArgValueCompleter::new(candidates::topics))]
    pub(crate) topic: String,
    /// Where to start, or a range such as 100..200 [default: earliest, or latest with --follow; of a group: where it stands]
    #[arg(long, value_name = "POSITION", allow_hyphen_values = true)]
    pub(crate) from: Option<Range>,
    /// Where to stop; the record at this place is not read [default: the end of the log when reading started]
    #[arg(long, value_name = "POSITION", allow_hyphen_values = true, conflicts_with = "follow")]
    pub(crate) to: Option<Place>,
    /// Wait for new records until Ctrl-C
    #[arg(long, short)]
    pub(crate) follow: bool,
    /// Stop at the end of the log; this is the default
    #[arg(long, conflicts_with = "follow")]
    pub(crate) no_follow: bool,
    /// Stop after this many records
    #[arg(short = 'n', long = "count", value_name = "N")]
    pub(crate) count: Option<u64>,
    /// Only these partitions, separated by commas
    #[arg(long, short, value_name = "N", value_delimiter = ',')]
    pub(crate) partition: Vec<u32>,
    /// Only records that pass, such as 'header.type ~ "order-*" and key != 7'; a group counts the others as read
    #[arg(long, value_name = "FILTER")]
    pub(crate) filter: Option<String>,
    /// Text after each value with -o value; it may contain \n \t \r \0 \\ \xNN
    #[arg(long, short, default_value = "\\n", value_parser = escape::unescape, value_name = "TEXT")]
    pub(crate) delimiter: std::vec::Vec<u8>,
    /// Read as a member of this consumer group, from its committed offsets; the topic may then be a pattern (orders.*,
    /// orders.>)
    #[arg(long, short, value_name = "GROUP", conflicts_with_all = ["partition", "to"], add = ArgValueCompleter::new(candidates::groups))]
    pub(crate) group: Option<String>,
}

#[derive(Debug, Subcommand)]
pub(crate) enum Broker {
    /// List the brokers of the cluster
    List {
        #[command(flatten)]
        watch: Watch,
    },
    /// Show one broker and the partitions it leads and follows
    Describe {
        /// Id of the broker
        id: u32,
        #[command(flatten)]
        watch: Watch,
    },
    /// Move everything off a broker; it stays in the cluster and is given nothing until `undrain`
    #[command(after_help = "Example: altair-cli broker drain 3 --dry-run")]
    Drain {
        /// Id of the broker
        id: u32,
        #[command(flatten)]
        manner: Manner,
    },
    /// Take a drained broker back into service
    Undrain {
        /// Id of the broker
        id: u32,
        /// Only check whether it would work; change nothing
        #[arg(long)]
        dry_run: bool,
    },
    /// Move everything off a broker, and take it out of the cluster for good; also one that is dead
    #[command(after_help = "Example: altair-cli broker remove 3 --yes --wait")]
    Remove {
        /// Id of the broker
        id: u32,
        /// Do not ask for confirmation
        #[arg(long, short = 'y')]
        yes: bool,
        #[command(flatten)]
        manner: Manner,
    },
}

#[derive(Debug, Subcommand)]
pub(crate) enum Cluster {
    /// Show brokers, the number of topics, and everything that is wrong
    Status {
        #[command(flatten)]
        watch: Watch,
    },
    /// Check whether the cluster is healthy; if not, the exit code is 10
    Health {
        /// Wait until the cluster is healthy, but no longer than --timeout
        #[arg(long)]
        wait: bool,
        /// Not healthy with fewer brokers: one that has just been started may be unknown to the others
        #[arg(long, value_name = "N", default_value_t = 0, hide_default_value = true)]
        brokers: usize,
    },
    /// Spread replicas and leaderships as evenly as they can be
    ///
    /// The cluster keeps itself even to a tenth; this brings it the rest of the way.
    Rebalance {
        #[command(flatten)]
        manner: Manner,
    },
    /// Follow a rolling upgrade, and finish it
    #[command(subcommand)]
    Upgrade(Upgrade),
    /// Let the cluster go on after most of the brokers that vote were lost for good
    ///
    /// The living broker that knows most goes on, and the others follow it. Partitions that lost most of their replicas
    /// are recovered after that, with partition recover.
    #[command(after_help = "Examples:\n  \
        altair-cli cluster recover --dry-run\n  \
        altair-cli cluster recover --unsafe --gone 2,3")]
    Recover {
        /// The lost brokers do not come back, and changes of topics, groups and offsets may be missing
        #[arg(long = "unsafe")]
        accepts_loss: bool,
        /// Ids of the brokers that are gone for good, separated by commas
        #[arg(long, value_name = "BROKER", value_delimiter = ',')]
        gone: Vec<u32>,
        /// All brokers that vote and do not answer are gone for good: do not ask
        #[arg(long, conflicts_with = "gone")]
        yes: bool,
        /// Only say who would go on and what may be missing; change nothing
        #[arg(long)]
        dry_run: bool,
    },
}

#[derive(Debug, Subcommand)]
pub(crate) enum Upgrade {
    /// Show how far an upgrade is, what finalizing brings, whether brokers can still go back, and what to do next
    #[command(after_help = "Example: altair-cli cluster upgrade status --watch")]
    Status {
        #[command(flatten)]
        watch: Watch,
    },
    /// Turn on the features of the new version. Every broker must run it, and this cannot be undone
    #[command(after_help = "Example: altair-cli cluster upgrade finalize --dry-run")]
    Finalize {
        /// Only check whether it would work; change nothing
        #[arg(long)]
        dry_run: bool,
    },
}

#[derive(Debug, Subcommand)]
pub(crate) enum Log {
    /// List the files of a data directory: write-ahead log, checkpoints and partitions. Changes nothing
    Dump {
        /// Data directory of the broker (storage.data_dir)
        directory: PathBuf,
        /// Also list every frame of the write-ahead log and every batch of records
        #[arg(long)]
        full: bool,
        /// Only this Raft group
        #[arg(long, value_name = "GROUP")]
        group: Option<u64>,
    },
}

#[cfg(test)]
mod tests;
