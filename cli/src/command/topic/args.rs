//! Command-line arguments of `topic`.

use clap::{Args, Subcommand};
use clap_complete::ArgValueCompleter;
use wire::topic_label::Selector;

use crate::completion_candidates;
use crate::completion_candidates::TOPIC_SETTING_KEYS;
use crate::value_syntax;
use crate::watch_flag::WatchArgs;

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
    /// Permanently remove deleted topics now, so that they cannot be undeleted
    #[command(after_help = "Example: altair-cli topic purge orders --dry-run")]
    Purge(TopicPurgeArgs),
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

#[derive(Debug, Args)]
pub(crate) struct TopicPurgeArgs {
    /// Names of deleted topics; a topic that is not deleted is never affected
    #[arg(required = true, add = ArgValueCompleter::new(completion_candidates::deleted_topics))]
    pub(crate) names: Vec<String>,
    /// ID of the topic, if several deleted topics had this name [default: all of them]
    #[arg(long, value_name = "TOPIC_ID", value_parser = clap::builder::NonEmptyStringValueParser::new())]
    pub(crate) id: Option<String>,
    /// Do not ask for confirmation
    #[arg(long, short = 'y')]
    pub(crate) yes: bool,
    /// Validate the request without changing anything
    #[arg(long)]
    pub(crate) dry_run: bool,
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
