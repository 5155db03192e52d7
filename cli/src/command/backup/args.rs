//! The flags of `backup`.

use backup::Place as Store;
use clap::{Args, Subcommand};
use clap_complete::ArgValueCompleter;
use wire::place::Place;

use crate::candidates;
use crate::convert;

#[derive(Debug, Subcommand)]
pub(crate) enum Backup {
    /// Copy topics to a folder or bucket. The same name again adds what is new
    #[command(
        after_help = "Each run creates a restore point. After Ctrl-C or a failure, run the same command again to \
         resume. Only one command per backup name can run at a time.\n\nIf authentication is enabled, this \
         requires the read and describe permissions on the topics, and the describe permission on their \
         groups.\n\nExamples:\n  altair-cli backup create nightly --to /mnt/backups --topic \
         orders\n  altair-cli backup create nightly --to s3://backups/shop --keep 30d"
    )]
    Create(BackupCreate),
    /// Show the backups at a place, or every moment of one backup that can be restored
    #[command(after_help = "Example: altair-cli backup list --from /mnt/backups")]
    List {
        /// Only this backup, with all its moments
        name: Option<String>,
        /// Folder or bucket that has them
        #[arg(long, value_name = "LOCATION")]
        from: Store,
        #[command(flatten)]
        endpoint: Endpoint,
    },
    /// Read a whole backup, and name each file that is missing or damaged; the exit code is then 10
    #[command(after_help = "Example: altair-cli backup verify nightly --from /mnt/backups")]
    Verify {
        /// Name of the backup
        name: String,
        /// Folder or bucket that has it
        #[arg(long, value_name = "LOCATION")]
        from: Store,
        #[command(flatten)]
        endpoint: Endpoint,
        /// Do not show a progress bar
        #[arg(long)]
        no_progress: bool,
    },
    /// Put topics back, with the same offsets
    #[command(
        after_help = "The topic must not exist. After Ctrl-C or a failure, run the same command again to resume.\n\nIf \
         authentication is enabled, this requires the create, alter and write permissions on the topics, \
         and the create, read and alter permissions on their groups.\n\nExamples:\n  altair-cli backup \
         restore nightly --from /mnt/backups --topic orders\n  altair-cli backup restore nightly --from \
         /mnt/backups --topic orders --as orders-friday --until 2026-11-20T10:00Z"
    )]
    Restore(BackupRestore),
}

/// Where buckets are that are not Amazon's.
#[derive(Debug, Args)]
pub(crate) struct Endpoint {
    /// Address of a server for buckets other than Amazon S3 [default: AWS_ENDPOINT_URL_S3]. Credentials come from
    /// AWS_ACCESS_KEY_ID, AWS_SECRET_ACCESS_KEY and AWS_SESSION_TOKEN, or the role that AWS_* variables name, the region
    /// from AWS_REGION
    #[arg(long, value_name = "URL")]
    pub(crate) endpoint: Option<String>,
}

#[derive(Debug, Args)]
pub(crate) struct BackupCreate {
    /// Name of the backup
    pub(crate) name: String,
    /// Folder to write to, or s3://bucket/folder; it may have other backups
    #[arg(long, value_name = "LOCATION")]
    pub(crate) to: Store,
    #[command(flatten)]
    pub(crate) endpoint: Endpoint,
    /// Only this topic, or topics by pattern (orders.*, orders.>); can be repeated [default: all topics]
    #[arg(long = "topic", value_name = "TOPIC", add = ArgValueCompleter::new(candidates::topics))]
    pub(crate) topics: Vec<String>,
    /// Then remove what only older moments need, for example those of more than 30d ago [default: keep all]
    #[arg(long, value_name = "DURATION", value_parser = convert::duration_ms)]
    pub(crate) keep: Option<u64>,
    /// Only show what would be in the backup; write nothing
    #[arg(long)]
    pub(crate) dry_run: bool,
    /// Do not show a progress bar
    #[arg(long)]
    pub(crate) no_progress: bool,
}

#[derive(Debug, Args)]
pub(crate) struct BackupRestore {
    /// Name of the backup
    pub(crate) name: String,
    /// Folder that has it, or s3://bucket/folder
    #[arg(long, value_name = "LOCATION")]
    pub(crate) from: Store,
    #[command(flatten)]
    pub(crate) endpoint: Endpoint,
    /// Only this topic; can be repeated [default: all topics]
    #[arg(long = "topic", value_name = "TOPIC")]
    pub(crate) topics: Vec<String>,
    /// Restore the topic under another name
    #[arg(long = "as", value_name = "NAME")]
    pub(crate) rename: Option<String>,
    /// With --as: also give consumer groups the places in it that they had under its old name
    #[arg(long, requires = "rename")]
    pub(crate) groups: bool,
    /// Restore the topic as it was at this time (2026-11-20T10:00Z, or -2h for two hours ago) [default: the newest backup]
    #[arg(long, visible_alias = "at", value_name = "TIME", allow_hyphen_values = true, value_parser = convert::time)]
    pub(crate) until: Option<Place>,
    /// Replicas of each partition [default: as many as before]
    #[arg(long = "rf", visible_alias = "replication-factor", value_name = "N", value_parser = clap::value_parser!(u32).range(1..))]
    pub(crate) rf: Option<u32>,
    /// Only show what would be restored; change nothing
    #[arg(long)]
    pub(crate) dry_run: bool,
    /// Do not show a progress bar
    #[arg(long)]
    pub(crate) no_progress: bool,
}
