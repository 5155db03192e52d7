//! Command-line arguments of `audit`.

use clap::{Args, Subcommand, ValueEnum};
use wire::place::LogPosition;

use crate::value_syntax;

/// Subcommands of `audit`.
#[derive(Debug, Subcommand)]
pub(crate) enum AuditCommand {
    /// Show the most recent audit log entries: authentication attempts, denied requests and changes
    #[command(after_help = "Example: altair-cli audit tail -f")]
    Tail {
        /// Number of entries to show
        #[arg(short = 'n', long, default_value_t = 20)]
        count: u64,
        /// Keep printing new entries until Ctrl-C
        #[arg(short, long)]
        follow: bool,
    },
    /// Search the audit log
    #[command(after_help = "Examples:\n  \
        altair-cli audit search --principal alice --since -1d\n  \
        altair-cli audit search --operation delete_topic --name orders -o json")]
    Search {
        /// Only entries at or after this time, such as -1d or 2026-12-01T08:00Z
        #[arg(long, value_name = "TIME", allow_hyphen_values = true, value_parser = value_syntax::parse_time)]
        since: Option<LogPosition>,
        #[command(flatten)]
        wanted: AuditFilter,
        /// Maximum number of entries to show; the newest are kept
        #[arg(short = 'n', long, default_value_t = 1_000)]
        count: usize,
    },
}

/// Filters for audit log entries.
#[derive(Debug, Clone, Default, Args)]
pub(crate) struct AuditFilter {
    /// Only entries for this user
    #[arg(long, value_name = "NAME")]
    pub(crate) principal: Option<String>,
    /// Only operations whose name contains this text: login, create_topic, put_user, change_rules, set_quota,
    /// …
    #[arg(long, value_name = "OPERATION")]
    pub(crate) operation: Option<String>,
    /// Only entries that affect this topic, group, user or ACL
    #[arg(long, value_name = "NAME")]
    pub(crate) name: Option<String>,
    /// Only requests from this client address
    #[arg(long, value_name = "ADDRESS")]
    pub(crate) host: Option<String>,
    /// Only entries with this outcome
    #[arg(long, value_enum)]
    pub(crate) outcome: Option<AuditOutcome>,
    /// Only entries that contain this text
    #[arg(long)]
    pub(crate) text: Option<String>,
}

/// The outcome of an audited operation.
#[derive(Debug, Clone, Copy, PartialEq, Eq, ValueEnum)]
pub(crate) enum AuditOutcome {
    /// The operation succeeded
    Done,
    /// The operation was denied
    Refused,
    /// The operation failed and had no effect
    Failed,
    /// The outcome is unknown
    Unknown,
}
