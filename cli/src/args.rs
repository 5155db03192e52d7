//! The clap definition of the command line. Commands have the form noun, verb, then names and flags.
//!
//! The arguments of each command are defined in the `args` module of that command.

use clap::{Parser, Subcommand};

use crate::command::acl::args::AclCommand;
use crate::command::apply::args::{ApplyArgs, ResourceFileArgs};
use crate::command::audit::args::AuditCommand;
use crate::command::backup::args::BackupCommand;
use crate::command::bench::args::BenchCommand;
use crate::command::broker::args::BrokerCommand;
use crate::command::cluster::args::ClusterCommand;
use crate::command::consume::args::ConsumeArgs;
use crate::command::data_dir_dump::args::DataDirDumpCommand;
use crate::command::debug::args::DebugCommand;
use crate::command::delayed::args::DelayedRecordsCommand;
use crate::command::delete::args::DeleteKeyArgs;
use crate::command::dlq::args::DlqCommand;
use crate::command::encryption_keys::args::EncryptionCommand;
use crate::command::explain::args::ExplainArgs;
use crate::command::get::args::GetArgs;
use crate::command::group::args::GroupSubcommand;
use crate::command::job::args::JobCommand;
use crate::command::keys::args::ListKeysArgs;
use crate::command::message::args::MessageCommand;
use crate::command::mirror::args::MirrorCommand;
use crate::command::partition::args::PartitionCommand;
use crate::command::produce::args::ProduceArgs;
use crate::command::queue::args::QueueSubcommand;
use crate::command::quota::args::QuotaCommand;
use crate::command::schema::args::SchemaCommand;
use crate::command::sub::args::SubscriptionCommand;
use crate::command::token::args::TokenCommand;
use crate::command::topic::args::TopicCommand;
use crate::command::transaction::args::TransactionSubcommand;
use crate::command::user::args::UserCommand;
use crate::command::verify::args::VerifyCommand;
use crate::existence_flags::{self, ExistenceFlag};
use crate::global_args::GlobalArgs;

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
    /// Manage queues; receive their records, then ack, nack or extend the lease (visibility timeout)
    #[command(subcommand)]
    Queue(QueueSubcommand),
    /// Manage subscriptions, which push records to a webhook or copy them to another topic (a route)
    #[command(subcommand)]
    Sub(SubscriptionCommand),
    /// Inspect, redrive or drop the records in a dead-letter queue (DLQ)
    #[command(subcommand)]
    Dlq(DlqCommand),
    /// List and cancel delayed records
    #[command(subcommand, alias = "schedule")]
    Delayed(DelayedRecordsCommand),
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

#[cfg(test)]
mod tests;
