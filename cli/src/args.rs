//! The clap definition of the command line. Commands have the form noun, verb, then names and flags.

use std::path::PathBuf;
use std::time::Duration;

use clap::{Args, Parser, Subcommand};
use clap_complete::ArgValueCompleter;
use client::{ClientConfig, ConfigProblems};
use wire::topic_label::Selector;

use crate::backslash_escapes;
use crate::command::acl::args::AclCommand;
use crate::command::apply::args::{ApplyArgs, ResourceFileArgs};
use crate::command::audit::args::AuditCommand;
use crate::command::backup::args::BackupCommand;
use crate::command::bench::args::BenchCommand;
use crate::command::consume::args::ConsumeArgs;
use crate::command::debug::args::DebugCommand;
use crate::command::delete::args::DeleteKeyArgs;
use crate::command::dlq::args::DlqCommand;
use crate::command::encryption_keys::args::EncryptionCommand;
use crate::command::explain::args::ExplainArgs;
use crate::command::get::args::GetArgs;
use crate::command::group::args::GroupSubcommand;
use crate::command::job::args::{CommonJobFlags, JobCommand};
use crate::command::keys::args::ListKeysArgs;
use crate::command::message::args::MessageCommand;
use crate::command::mirror::args::MirrorCommand;
use crate::command::produce::record_args::{DelayAndTtlArgs, InputFormatArgs};
use crate::command::queue::args::QueueSubcommand;
use crate::command::quota::args::QuotaCommand;
use crate::command::schedule::args::DelayedRecordsCommand;
use crate::command::schema::args::SchemaCommand;
use crate::command::schema_conversion::EncodeArgs;
use crate::command::sub::args::SubscriptionCommand;
use crate::command::token::args::TokenCommand;
use crate::command::transaction::args::TransactionSubcommand;
use crate::command::user::args::UserCommand;
use crate::command::verify::args::VerifyCommand;
use crate::completion_candidates;
use crate::completion_candidates::TOPIC_SETTING_KEYS;
use crate::existence_flags::{self, ExistenceFlag};
use crate::output::OutputFormat;
use crate::value_syntax;
use crate::watch_flag::WatchArgs;

/// Command-line client for the Altair message broker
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
#[command(mut_subcommands = existence_flags::add_flags)]
pub(crate) struct Cli {
    #[command(flatten)]
    pub(crate) global: GlobalArgs,
    // Must precede `command`, whose parser consumes the subcommand's arguments.
    #[command(flatten)]
    pub(crate) existence_flag: ExistenceFlag,
    #[command(subcommand)]
    pub(crate) command: Command,
}

/// Flags that every command accepts.
#[derive(Debug, Clone, Args)]
#[command(next_help_heading = "Global options")]
pub(crate) struct GlobalArgs {
    /// Comma-separated bootstrap broker addresses; one reachable broker is enough [default: 127.0.0.1:7400,
    /// and the other brokers of `altair dev`]
    #[arg(
        long,
        global = true,
        env = ADDR_ENV_VAR,
        value_delimiter = ',',
        value_name = "HOST:PORT",
        hide_env_values = true
    )]
    pub(crate) addr: Vec<String>,
    /// User name for authentication; the password is read from ALTAIR_PASSWORD. Applications can set an API
    /// token in ALTAIR_TOKEN instead
    #[arg(
        id = "login",
        long = "user",
        global = true,
        env = "ALTAIR_USER",
        value_name = "NAME",
        hide_env_values = true
    )]
    pub(crate) user: Option<String>,
    /// Use TLS and trust the certificate authorities (CAs) in this file
    #[arg(long, global = true, env = "ALTAIR_CA", value_name = "FILE", hide_env_values = true)]
    pub(crate) ca: Option<String>,
    /// Use TLS and trust the system's certificate authorities, unless --ca is given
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
    pub(crate) output: Option<OutputFormat>,
    /// Print only the names of the listed resources, without hints
    #[arg(short, long, global = true)]
    pub(crate) quiet: bool,
    /// Show the requests that are sent to brokers
    #[arg(short, long, global = true)]
    pub(crate) verbose: bool,
    /// Request timeout; `consume` also uses it as the maximum wait for the next record
    #[arg(long, global = true, value_parser = value_syntax::parse_duration, value_name = "DURATION", default_value = "10s")]
    pub(crate) timeout: Duration,
}

/// The flags of `produce` that cannot be combined with a condition.
const CONDITION_CONFLICTS: [&str; 7] = ["atomic", "delay", "at", "rate", "acks", "compression", "partition"];

/// The environment variable that holds the broker addresses.
const ADDR_ENV_VAR: &str = "ALTAIR_ADDR";

impl GlobalArgs {
    /// The bootstrap addresses, trimmed and without empty entries.
    pub(crate) fn addresses(&self) -> Vec<String> {
        let given = self.addr.iter().map(|address| address.trim());
        given.filter(|address| !address.is_empty()).map(str::to_owned).collect()
    }

    /// Adds the credentials and TLS settings from the flags and the environment to a client configuration.
    ///
    /// # Errors
    /// Fails if a referenced file cannot be read.
    pub(crate) fn apply_security(&self, config: ClientConfig) -> Result<ClientConfig, ConfigProblems> {
        let user = self.user.clone().filter(|user| !user.is_empty());
        config.with_security_from_vars(&|name| match name {
            "ALTAIR_USER" => user.clone().map(Into::into),
            "ALTAIR_CA" => self.ca.clone().map(Into::into),
            "ALTAIR_TLS" => self.tls.then(|| "true".into()),
            // An explicit user takes precedence over a token in the environment.
            "ALTAIR_TOKEN" if user.is_some() => None,
            other => std::env::var_os(other),
        })
    }

    /// Returns the flags that a suggested command needs to reach the same cluster as the same user, each with
    /// a leading space. Values that come from the environment are omitted.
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
            ("--addr", ADDR_ENV_VAR, self.addr.join(",")),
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
    /// Create, list, describe, update and delete topics
    #[command(subcommand)]
    Topic(TopicCommand),
    /// List partitions, transfer leadership, reassign replicas and recover partitions
    #[command(subcommand)]
    Partition(PartitionCommand),
    /// Produce records: one from the command line, or many from a file or standard input
    ///
    /// With --acks all, the producer uses idempotence, so its retries do not create duplicates.
    Produce(Box<ProduceArgs>),
    /// Consume records from a topic
    Consume(ConsumeArgs),
    /// Print the current value of one key of a topic with key_index=true
    Get(GetArgs),
    /// List the keys of a topic with key_index=true, and their current values
    Keys(ListKeysArgs),
    /// Delete one key of a topic with key_index=true
    Delete(DeleteKeyArgs),
    /// Manage consumer groups and queues: create, show lag, reset offsets, pause and delete
    #[command(subcommand)]
    Group(GroupSubcommand),
    /// Receive records from a queue, then ack, nack or extend their lease (visibility timeout)
    #[command(subcommand)]
    Queue(QueueSubcommand),
    /// Manage subscriptions, which push records to a webhook or copy them to another topic (a route)
    #[command(subcommand)]
    Sub(SubscriptionCommand),
    /// Inspect, redrive or drop the records in a dead-letter queue (DLQ)
    #[command(subcommand)]
    Dlq(DlqCommand),
    /// List and cancel scheduled (delayed) records
    #[command(subcommand)]
    Schedule(DelayedRecordsCommand),
    /// Manage cron schedules, which write a record to a topic at every tick
    #[command(subcommand)]
    Cron(crate::command::cron::args::CronCommand),
    /// Manage the schema registry: register, check, list and import Avro, Protobuf and JSON schemas
    // Here `--version` selects a schema version.
    #[command(subcommand, disable_version_flag = true)]
    Schema(SchemaCommand),
    /// List, describe and abort producer transactions (exactly-once)
    #[command(subcommand)]
    Transaction(TransactionSubcommand),
    /// Show the delivery history of a single record: which consumer groups and queues have processed it
    #[command(subcommand)]
    Message(MessageCommand),
    /// List, describe, drain and decommission brokers
    #[command(subcommand)]
    Broker(BrokerCommand),
    /// Diagnose the cluster, a broker, topic, group, queue or subscription: show the problem, its cause and
    /// the fix
    Explain(ExplainArgs),
    /// Check cluster health, rebalance, finalize a rolling upgrade, or recover from quorum loss
    #[command(subcommand)]
    Cluster(ClusterCommand),
    /// Create and update the topics, queues, subscriptions, schemas, users, ACLs and quotas that files declare
    #[command(after_help = "Example: altair-cli apply -f shop.yaml --prune --dry-run")]
    Apply(ApplyArgs),
    /// Show the changes that `apply` would make. Exits with code 10 if there are any
    #[command(after_help = "Example: altair-cli diff -f shop.yaml")]
    Diff(ResourceFileArgs),
    /// Print the cluster's resources as a file for `apply`, without secrets
    #[command(after_help = "Example: altair-cli export > cluster.yaml")]
    Export,
    /// Back up topics to a directory or S3 bucket and restore them (disaster recovery)
    #[command(subcommand)]
    Backup(BackupCommand),
    /// Mirror topics from another Altair or Kafka cluster with the same offsets, and fail over to the copies
    #[command(subcommand)]
    Mirror(MirrorCommand),
    /// List, watch and cancel replica reassignments
    #[command(subcommand)]
    Job(JobCommand),
    /// Manage users and their passwords (authentication, SASL)
    #[command(subcommand)]
    User(UserCommand),
    /// Manage ACLs (authorization: permissions on topics, groups and the cluster)
    #[command(subcommand)]
    Acl(AclCommand),
    /// Manage API tokens, with which applications authenticate as a user
    #[command(subcommand)]
    Token(TokenCommand),
    /// Manage quotas (rate limits) for users, clients and topics
    #[command(subcommand)]
    Quota(QuotaCommand),
    /// Show the state of encryption at rest, and rotate its keys
    #[command(subcommand)]
    Encryption(EncryptionCommand),
    /// Query the audit log: logins, denied requests and changes
    #[command(subcommand)]
    Audit(AuditCommand),
    /// Benchmark the throughput and latency of the cluster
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
    Bench(BenchCommand),
    /// Test a running cluster: produce and consume records, and check that none is lost, duplicated or
    /// reordered
    #[command(subcommand)]
    Verify(VerifyCommand),
    /// Collect diagnostic information for support
    #[command(subcommand)]
    Debug(DebugCommand),
    /// Inspect the data directory of a stopped broker
    #[command(subcommand)]
    Log(DataDirDumpCommand),
    /// Explain an error code, or list all of them
    #[command(after_help = "Example: altair-cli error ALT-1104")]
    Error {
        /// The error code, for example ALT-2107 or 2107
        code: Option<String>,
    },
    /// Print a completion script for your shell; to use it: source <(altair-cli completion bash)
    #[command(after_help = "Example: altair-cli completion zsh")]
    Completion {
        /// The shell to generate the script for
        #[arg(value_parser = ["bash", "zsh", "fish", "powershell", "elvish"])]
        shell: String,
    },
    /// Print the version
    #[command(after_help = "Example: altair-cli version")]
    Version,
}

/// Flags that set the configuration of a topic.
#[derive(Debug, Clone, Args)]
pub(crate) struct TopicConfigArgs {
    /// How long records are retained, for example 7d, or none for no limit; a number without a unit is in
    /// milliseconds
    #[arg(long, value_name = "DURATION")]
    pub(crate) retention: Option<String>,
    /// Maximum size that each partition retains, for example 10GiB, or none for no limit
    #[arg(long, value_name = "SIZE")]
    pub(crate) retention_bytes: Option<String>,
    /// Minimum number of in-sync replicas (ISR) that a partition needs to accept writes
    #[arg(long, value_name = "N")]
    pub(crate) min_insync_replicas: Option<u32>,
    /// Cleanup policy: delete old records, compact to the latest record per key (a tombstone deletes its
    /// key), both, or none to keep every record
    #[arg(long, value_name = "POLICY", value_parser = ["delete", "compact", "compact,delete", "none"])]
    pub(crate) cleanup: Option<String>,
    /// One-line description of the topic
    #[arg(long, value_name = "TEXT")]
    pub(crate) description: Option<String>,
    #[arg(help = format!("Set a topic setting: {}; can be repeated", TOPIC_SETTING_KEYS.trim().replace('\n', ", ")))]
    #[arg(add = ArgValueCompleter::new(completion_candidates::topic_settings))]
    #[arg(long = "config", short = 'c', value_name = "KEY=VALUE", value_parser = value_syntax::parse_topic_setting)]
    pub(crate) config: Vec<(String, String)>,
}

#[derive(Debug, Subcommand)]
pub(crate) enum TopicCommand {
    /// Create topics
    #[command(after_help = "Examples:\n  \
        altair-cli topic create orders --rf 3 --partitions 12 --retention 7d\n  \
        altair-cli topic create invoices --label team=shop --description 'what customers owe' --protect")]
    Create(TopicCreateArgs),
    /// List topics
    #[command(after_help = "Examples:\n  \
        altair-cli topic list --label team=shop -o wide\n  \
        altair-cli topic list --deleted")]
    List {
        /// List only topics whose name contains this text
        filter: Option<String>,
        /// List only topics that have this label, or this label value; if repeated, all must match
        #[arg(long = "label", short = 'l', value_name = "KEY[=VALUE]", value_parser = value_syntax::parse_label_selector)]
        labels: Vec<Selector>,
        /// List deleted topics that can still be undeleted
        #[arg(long)]
        deleted: bool,
        #[command(flatten)]
        watch: WatchArgs,
    },
    /// Show topics with their partitions and settings
    #[command(after_help = "Example: altair-cli topic describe orders")]
    Describe {
        /// Topic names
        #[arg(required = true, add = ArgValueCompleter::new(completion_candidates::topics))]
        names: Vec<String>,
        #[command(flatten)]
        watch: WatchArgs,
    },
    /// Update the settings, labels or deletion protection of a topic, or add partitions
    #[command(after_help = "Examples:\n  \
        altair-cli topic update orders --retention 30d --label team=billing --label old-\n  \
        altair-cli topic update orders --unprotect")]
    Update(TopicUpdateArgs),
    /// Compact topics now, keeping only the latest record for each key
    #[command(after_help = "Example: altair-cli topic compact prices")]
    Compact {
        /// Topic names
        #[arg(required = true, add = ArgValueCompleter::new(completion_candidates::topics))]
        names: Vec<String>,
    },
    /// Recover deleted topics with their records and group offsets, if their data has not been purged yet
    #[command(after_help = "Examples:\n  \
        altair-cli topic undelete orders\n  \
        altair-cli topic undelete orders --as orders-old")]
    Undelete(TopicUndeleteArgs),
    /// Delete topics with all their records
    #[command(after_help = "Example: altair-cli topic delete orders --dry-run")]
    Delete {
        /// Topic names
        #[arg(required = true, add = ArgValueCompleter::new(completion_candidates::topics))]
        names: Vec<String>,
        /// Do not ask for confirmation
        #[arg(long, short = 'y')]
        yes: bool,
        /// Validate the request without changing anything
        #[arg(long)]
        dry_run: bool,
    },
}

#[derive(Debug, Args)]
pub(crate) struct TopicCreateArgs {
    /// Names of the new topics
    #[arg(required = true)]
    pub(crate) names: Vec<String>,
    /// Number of partitions [default: the broker's topics.default_partitions]
    #[arg(long, short, value_name = "N", value_parser = clap::value_parser!(u32).range(1..=10_000))]
    pub(crate) partitions: Option<u32>,
    /// Replication factor: the number of replicas per partition [default: the broker's topics.default_rf]
    #[arg(
        long = "rf",
        visible_alias = "replication-factor",
        value_name = "N",
        value_parser = clap::value_parser!(u32).range(1..)
    )]
    pub(crate) rf: Option<u32>,
    #[command(flatten)]
    pub(crate) settings: TopicConfigArgs,
    /// Add a label, which `topic list` can filter by; can be repeated
    #[arg(long = "label", short = 'l', value_name = "KEY=VALUE", value_parser = value_syntax::parse_label)]
    pub(crate) labels: Vec<(String, String)>,
    /// Reject attempts to delete the topic or to reduce its retention, until `topic update --unprotect`
    #[arg(long)]
    pub(crate) protect: bool,
    /// Validate the request without creating anything
    #[arg(long)]
    pub(crate) dry_run: bool,
    /// Do not wait until every partition has a leader
    #[arg(long)]
    pub(crate) no_wait: bool,
}

#[derive(Debug, Clone, Args)]
pub(crate) struct TopicUndeleteArgs {
    /// Topic names
    #[arg(required = true, add = ArgValueCompleter::new(completion_candidates::deleted_topics))]
    pub(crate) names: Vec<String>,
    /// ID of the topic, if several deleted topics had this name [default: the most recently deleted one]
    #[arg(long, value_name = "TOPIC_ID")]
    pub(crate) id: Option<String>,
    /// Recover the topic under a different name, for example because the old name is in use again
    #[arg(long = "as", value_name = "NAME")]
    pub(crate) new_name: Option<String>,
    /// Validate the request without changing anything
    #[arg(long)]
    pub(crate) dry_run: bool,
}

#[derive(Debug, Args)]
pub(crate) struct TopicUpdateArgs {
    /// Name of the topic
    #[arg(add = ArgValueCompleter::new(completion_candidates::topics))]
    pub(crate) name: String,
    /// New number of partitions; it can only be increased
    #[arg(long, short, value_name = "N", value_parser = clap::value_parser!(u32).range(1..=10_000))]
    pub(crate) partitions: Option<u32>,
    /// New replication factor: the number of replicas per partition
    #[arg(
        long = "rf",
        visible_alias = "replication-factor",
        value_name = "N",
        value_parser = clap::value_parser!(u32).range(1..)
    )]
    pub(crate) replicas: Option<u32>,
    /// With --rf: wait until the reassignment completes; Ctrl-C leaves the job running
    #[arg(long, requires = "replicas", conflicts_with = "dry_run")]
    pub(crate) wait: bool,
    #[command(flatten)]
    pub(crate) settings: TopicConfigArgs,
    /// Comma-separated settings to reset to their defaults
    #[arg(long, value_name = "KEY", value_delimiter = ',')]
    #[arg(add = ArgValueCompleter::new(completion_candidates::topic_settings))]
    pub(crate) reset: Vec<String>,
    /// Set a label with KEY=VALUE, or remove one by appending a dash to its key (KEY-); can be repeated
    #[arg(long = "label", short = 'l', value_name = "KEY=VALUE|KEY-", value_parser = value_syntax::parse_label_change)]
    pub(crate) labels: Vec<(String, Option<String>)>,
    /// Reject attempts to delete the topic or to reduce its retention
    #[arg(long)]
    pub(crate) protect: bool,
    /// Remove the topic's protection, so that it can be deleted and its retention can be reduced
    #[arg(long, conflicts_with = "protect")]
    pub(crate) unprotect: bool,
    /// Do not ask for confirmation if the new settings delete existing records; the prompt appears only in a
    /// terminal
    #[arg(long, short = 'y')]
    pub(crate) yes: bool,
    /// Validate the request without changing anything
    #[arg(long)]
    pub(crate) dry_run: bool,
}

#[derive(Debug, Subcommand)]
pub(crate) enum PartitionCommand {
    /// List partitions with leader, replicas, offsets and size
    #[command(after_help = "Example: altair-cli partition list orders")]
    List {
        /// List only the partitions of this topic
        #[arg(add = ArgValueCompleter::new(completion_candidates::topics))]
        topic: Option<String>,
        #[command(flatten)]
        watch: WatchArgs,
    },
    /// Transfer the leadership of a partition to another replica
    #[command(after_help = "Example: altair-cli partition transfer-leader orders/3 --to 2")]
    TransferLeader {
        /// The partition, for example orders/3
        partition: String,
        /// ID of the broker that becomes the leader [default: the preferred leader]
        #[arg(long, value_name = "BROKER")]
        to: Option<u32>,
    },
    /// Recover a partition that has permanently lost a majority of its replicas (unclean recovery)
    ///
    /// The most up-to-date surviving replica becomes the leader. The other replicas are permanently excluded
    /// (fenced), even if their brokers come back. Acknowledged records may be lost; --dry-run shows how many.
    #[command(after_help = "Examples:\n  \
        altair-cli partition recover orders/0 --dry-run\n  \
        altair-cli partition recover orders/0 --unsafe\n  \
        altair-cli partition recover --all --unsafe")]
    Recover {
        /// Partitions, for example orders/3; a topic name selects all its partitions that have no quorum
        #[arg(required_unless_present = "all")]
        names: Vec<String>,
        /// Recover all partitions in the cluster that have no quorum
        #[arg(long, conflicts_with = "names")]
        all: bool,
        /// Confirm that the lost brokers are gone permanently and that records may be lost
        #[arg(long = "unsafe")]
        accepts_loss: bool,
        /// Show which replica would survive and what may be lost, without changing anything
        #[arg(long)]
        dry_run: bool,
    },
    /// Reassign the replicas of a partition to other brokers
    #[command(after_help = "Example: altair-cli partition move orders/3 --to 1,2,4")]
    Move {
        /// The partition, for example orders/3
        partition: String,
        /// IDs of all brokers that should host a replica, with the leader first
        #[arg(long, value_name = "BROKER", value_delimiter = ',', required = true)]
        to: Vec<u32>,
        #[command(flatten)]
        manner: CommonJobFlags,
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
written as JSON. The fields topic and offset are ignored, and any other field is rejected. Records printed \
by `consume -o json` keep their partition numbers if both topics have the same number of partitions; \
otherwise they are partitioned by key.\n\n\
Failures: when a record fails, the command stops reading the input and writes no later record to that \
partition. Records in flight to other partitions may still be written. The error message reports how many \
were written, and the line number to pass to --start-at to resume. Ctrl-C stops in the same way, after writing \
the records already read. A record cannot be larger than the topic's max_batch_bytes, which is at most 11 \
MiB.\n\n\
Examples:\n  \
    altair-cli produce orders --key a hello\n  \
    seq 1000 | altair-cli produce numbers\n  \
    altair-cli produce users --key-separator : --file users.txt\n  \
    altair-cli produce users --format csv --key-column id --value-column name --file users.csv\n  \
    altair-cli consume a -o json | altair-cli produce b --format json\n  \
    altair-cli produce reminders --delay 10m 'call back'\n  \
    apt-cache dumpavail | altair-cli produce packages --delimiter '\\n\\n' --key-field Package \\\n    \
    --compression zstd")]
pub(crate) struct ProduceArgs {
    /// Topic to write to
    #[arg(add = ArgValueCompleter::new(completion_candidates::topics))]
    pub(crate) topic: String,
    /// Value of a single record; if omitted, records are read from --file or standard input
    #[arg(conflicts_with_all = ["file", "delimiter", "key_separator", "key_field", "format"])]
    pub(crate) value: Option<String>,
    /// Read records from this file; - is standard input
    #[arg(long, short, value_name = "PATH")]
    pub(crate) file: Option<PathBuf>,
    #[command(flatten)]
    pub(crate) input: InputFormatArgs,
    #[command(flatten)]
    pub(crate) time: DelayAndTtlArgs,
    #[command(flatten)]
    pub(crate) schemas: EncodeArgs,
    /// Record delimiter; supports the escapes \n \t \r \0 \\ \xNN, and '' makes the whole input one record
    /// [default: \n]
    #[arg(long, short, value_parser = backslash_escapes::unescape, value_name = "TEXT")]
    pub(crate) delimiter: Option<std::vec::Vec<u8>>,
    /// Also write empty records, instead of skipping them
    #[arg(long)]
    pub(crate) keep_empty: bool,
    /// Key for all records
    #[arg(long, short, conflicts_with_all = ["key_separator", "key_field"])]
    pub(crate) key: Option<String>,
    /// Separator between the key and the value in each record, for example :
    #[arg(long, value_parser = backslash_escapes::parse_separator, value_name = "TEXT", conflicts_with = "key_field")]
    pub(crate) key_separator: Option<std::vec::Vec<u8>>,
    /// For multi-line records: use the text after `NAME:` as the key, for example Package for a line
    /// `Package: curl`; the value is still the whole record
    #[arg(long, value_name = "NAME")]
    pub(crate) key_field: Option<String>,
    /// Header for all records; can be repeated
    #[arg(long = "header", short = 'H', value_name = "KEY=VALUE", value_parser = value_syntax::parse_header)]
    pub(crate) headers: Vec<(String, String)>,
    /// Write to this partition, instead of choosing one by key
    #[arg(long, short, value_name = "N")]
    pub(crate) partition: Option<u32>,
    /// When a record counts as written: all (a majority of the replicas have it on disk), leader (the leader
    /// has it on disk), or none (as soon as it is sent)
    #[arg(long, default_value = "all", value_parser = ["all", "leader", "none", "-1", "1", "0"])]
    pub(crate) acks: String,
    /// Compression: none, gzip, snappy, lz4 or zstd
    #[arg(long, short = 'z', default_value = "none", value_parser = clap::value_parser!(wire::record::Compression))]
    pub(crate) compression: wire::record::Compression,
    /// Rate limit, in records per second
    #[arg(long, value_name = "N", default_value_t = 0, hide_default_value = true)]
    pub(crate) rate: u32,
    /// Fail a record that is not delivered within this time, including retries
    #[arg(long, value_name = "DURATION", default_value = "2m", value_parser = value_syntax::parse_duration)]
    pub(crate) delivery_timeout: Duration,
    /// Write the records in one transaction, so that consumers see all of them or none. The input is limited
    /// to 12 MiB, counting 32 bytes of overhead per record
    #[arg(long, conflicts_with_all = ["value", "delay", "at", "ttl", "rate", "acks", "compression"])]
    pub(crate) atomic: bool,
    /// Conditional write: write one record only if its key's newest record has this offset; otherwise exit
    /// with code 4. The topic needs key_index=true
    #[arg(long, value_name = "OFFSET", conflicts_with_all = CONDITION_CONFLICTS, conflicts_with = "if_absent")]
    pub(crate) if_offset: Option<u64>,
    /// Conditional write: write one record only if its key does not exist; otherwise exit with code 4. The
    /// topic needs key_index=true
    #[arg(long, conflicts_with_all = CONDITION_CONFLICTS)]
    pub(crate) if_absent: bool,
    /// Do not show a progress bar
    #[arg(long)]
    pub(crate) no_progress: bool,
}

#[derive(Debug, Subcommand)]
pub(crate) enum BrokerCommand {
    /// List the brokers of the cluster
    #[command(after_help = "Example: altair-cli broker list -o wide")]
    List {
        #[command(flatten)]
        watch: WatchArgs,
    },
    /// Show one broker and the partitions it leads and follows
    #[command(after_help = "Example: altair-cli broker describe 3")]
    Describe {
        /// Broker ID
        id: u32,
        #[command(flatten)]
        watch: WatchArgs,
    },
    /// Move all replicas off a broker; it stays in the cluster but gets no new replicas until `undrain`
    #[command(after_help = "Example: altair-cli broker drain 3 --dry-run")]
    Drain {
        /// Broker ID
        id: u32,
        #[command(flatten)]
        manner: CommonJobFlags,
    },
    /// Return a drained broker to service
    #[command(after_help = "Example: altair-cli broker undrain 3")]
    Undrain {
        /// Broker ID
        id: u32,
        /// Validate the request without changing anything
        #[arg(long)]
        dry_run: bool,
    },
    /// Decommission a broker: move all its replicas and remove it from the cluster permanently; also works if
    /// it is down
    #[command(after_help = "Example: altair-cli broker remove 3 --yes --wait")]
    Remove {
        /// Broker ID
        id: u32,
        /// Do not ask for confirmation
        #[arg(long, short = 'y')]
        yes: bool,
        #[command(flatten)]
        manner: CommonJobFlags,
    },
}

#[derive(Debug, Subcommand)]
pub(crate) enum ClusterCommand {
    /// Show the brokers, the number of topics and all current problems
    #[command(after_help = "Example: altair-cli cluster status --watch")]
    Status {
        #[command(flatten)]
        watch: WatchArgs,
    },
    /// Check whether the cluster is healthy; if not, the exit code is 10
    #[command(after_help = "Example: altair-cli cluster health --wait --timeout 10m")]
    Health {
        /// Wait until the cluster is healthy or has only warnings, but no longer than --timeout
        #[arg(long)]
        wait: bool,
        /// Require at least this many brokers; a broker that has just started may not be known to the others
        /// yet
        #[arg(long, value_name = "N", default_value_t = 0, hide_default_value = true)]
        brokers: usize,
    },
    /// Distribute replicas and leaders across the brokers as evenly as possible
    ///
    /// Automatic rebalancing tolerates an imbalance of up to 10% between brokers; this command also corrects
    /// that remaining imbalance.
    #[command(after_help = "Example: altair-cli cluster rebalance --dry-run")]
    Rebalance {
        #[command(flatten)]
        manner: CommonJobFlags,
    },
    /// Verify all stored data now, and repair it from intact copies; if damage remains, the exit code is 10
    ///
    /// Each broker reads its files from the disk without a rate limit, and compares its replicas with the others.
    /// If a broker could not verify everything, the exit code is 6. Ctrl-C stops the scrub.
    #[command(after_help = "Examples:\n  \
        altair-cli cluster scrub\n  \
        altair-cli cluster scrub --topic orders --remote -o json\n  \
        altair-cli cluster scrub --status")]
    Scrub(crate::command::scrub::args::ScrubArgs),
    /// Monitor and finalize a rolling upgrade
    #[command(subcommand)]
    Upgrade(UpgradeCommand),
    /// Recover the cluster after it has permanently lost a majority of its metadata voters (disaster
    /// recovery)
    ///
    /// The most up-to-date surviving broker becomes the source of the metadata, and the others follow it.
    /// Afterwards, use partition recover for partitions that lost a majority of their replicas.
    #[command(after_help = "Examples:\n  \
        altair-cli cluster recover --dry-run\n  \
        altair-cli cluster recover --unsafe --gone 2,3")]
    Recover {
        /// Confirm that the lost brokers will not return and that changes to topics, groups and offsets may
        /// be lost
        #[arg(long = "unsafe")]
        accepts_loss: bool,
        /// Comma-separated IDs of the brokers that are permanently lost
        #[arg(long, value_name = "BROKER", value_delimiter = ',')]
        gone: Vec<u32>,
        /// Treat all unreachable members of the metadata quorum (voters) as permanently lost, without asking
        /// for confirmation
        #[arg(long, conflicts_with = "gone")]
        yes: bool,
        /// Show which broker's copy of the metadata would be kept and what may be lost, without changing
        /// anything
        #[arg(long)]
        dry_run: bool,
    },
}

#[derive(Debug, Subcommand)]
pub(crate) enum UpgradeCommand {
    /// Show the progress of an upgrade, the features that finalizing enables, whether a downgrade is
    /// possible, and the next step
    #[command(after_help = "Example: altair-cli cluster upgrade status --watch")]
    Status {
        #[command(flatten)]
        watch: WatchArgs,
    },
    /// Enable the features of the new version. Every broker must run that version, and this cannot be undone
    #[command(after_help = "Example: altair-cli cluster upgrade finalize --dry-run")]
    Finalize {
        /// Validate the request without changing anything
        #[arg(long)]
        dry_run: bool,
    },
}

#[derive(Debug, Subcommand)]
pub(crate) enum DataDirDumpCommand {
    /// List the files of a data directory: write-ahead log, checkpoints and partitions. Nothing is modified
    #[command(after_help = "Example: altair-cli log dump /var/lib/altair --records --topic orders")]
    Dump {
        /// Data directory of the broker (storage.data_dir)
        directory: PathBuf,
        /// File with the root key, if the data directory is encrypted
        #[arg(long, value_name = "FILE")]
        keys_file: Option<PathBuf>,
        /// Also list every frame of the write-ahead log and every batch of records
        #[arg(long)]
        full: bool,
        /// Print the stored records with their topic names instead of the files
        #[arg(long, conflicts_with = "full")]
        records: bool,
        /// Print only the records of this topic
        #[arg(long, value_name = "NAME", requires = "records")]
        topic: Option<String>,
        /// Show only the Raft group with this ID; each partition has its own Raft group
        #[arg(long, value_name = "GROUP")]
        group: Option<u64>,
    },
}

#[cfg(test)]
mod tests;
