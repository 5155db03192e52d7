//! Command-line arguments of `job`, and the flags shared by commands that start jobs.

use clap::{Args, Subcommand};

use crate::watch_flag::WatchArgs;

/// List, watch and cancel replica reassignments.
#[derive(Debug, Subcommand)]
pub(crate) enum JobCommand {
    /// List running replica reassignment jobs, including those that the cluster started automatically
    #[command(after_help = "Example: altair-cli job list --all")]
    List {
        /// Also list recently finished jobs
        #[arg(long)]
        all: bool,
        #[command(flatten)]
        watch: WatchArgs,
    },
    /// Watch a job until it ends. Exits with code 4 if the job fails
    #[command(after_help = "Example: altair-cli job watch 7")]
    Watch {
        /// Job number
        number: u64,
    },
    /// Cancel a job. Replica moves that are already in progress still complete
    #[command(after_help = "Example: altair-cli job cancel 7 --dry-run")]
    Cancel {
        /// Job number
        number: u64,
        /// Validate the request without changing anything
        #[arg(long)]
        dry_run: bool,
    },
}

/// Flags of every command that starts a job.
#[derive(Debug, Clone, Copy, Args)]
pub(crate) struct CommonJobFlags {
    /// Show the planned moves, their size, the estimated duration and any risks, without changing anything
    #[arg(long)]
    pub(crate) dry_run: bool,
    /// Wait for the job to finish; Ctrl-C stops waiting but leaves the job running
    #[arg(long, conflicts_with = "dry_run")]
    pub(crate) wait: bool,
}
