//! Command-line arguments of `backup`.

use std::path::PathBuf;

use backup::{BucketSettings, StoreLocation as Store};
use clap::{Args, Subcommand};
use clap_complete::ArgValueCompleter;
use wire::place::LogPosition;

use crate::completion_candidates;
use crate::value_syntax;

#[derive(Debug, Subcommand)]
pub(crate) enum BackupCommand {
    /// Back up topics to a directory or S3 bucket for disaster recovery. Reusing a backup name makes an
    /// incremental backup
    #[command(
        after_help = "Each run creates a restore point: a state of the topics that you can restore later. After \
             Ctrl-C or a failure, run the same command again to \
         resume. Only one command per backup name can run at a time.\n\nIf authentication is enabled, this \
         requires the read and describe permissions on the topics, and the describe permission on the \
         cluster and the topics' groups.\n\nExamples:\n  \
         altair-cli backup create nightly --to /mnt/backups --topic \
         orders\n  altair-cli backup create nightly --to s3://backups/shop --keep 30d"
    )]
    Create(BackupCreateArgs),
    /// List the backups in a location, or the restore points of one backup
    #[command(after_help = "Example: altair-cli backup list --from /mnt/backups")]
    List {
        /// List the restore points of this backup
        name: Option<String>,
        /// Directory or bucket that contains the backups
        #[arg(long, value_name = "LOCATION")]
        from: Store,
        #[command(flatten)]
        access: StoreAccessArgs,
    },
    /// Verify a backup by reading all of its files. Lists missing or corrupt files and exits with code 10 if
    /// there are any
    #[command(after_help = "Example: altair-cli backup verify nightly --from /mnt/backups")]
    Verify {
        /// Name of the backup
        name: String,
        /// Directory or bucket that contains the backup
        #[arg(long, value_name = "LOCATION")]
        from: Store,
        #[command(flatten)]
        access: StoreAccessArgs,
        /// Do not show a progress bar
        #[arg(long)]
        no_progress: bool,
    },
    /// Restore topics from a backup, preserving their offsets
    #[command(
        after_help = "The topic must not exist. After Ctrl-C or a failure, run the same command again to resume.\n\nIf \
         authentication is enabled, this requires the create, alter and write permissions on the topics, \
         and the create, read and alter permissions on their groups.\n\nExamples:\n  altair-cli backup \
         restore nightly --from /mnt/backups --topic orders\n  altair-cli backup restore nightly --from \
         /mnt/backups --topic orders --as orders-friday \\\n    --until 2026-11-20T10:00Z"
    )]
    Restore(BackupRestoreArgs),
    /// Restore the tiered topics of a lost cluster from its remote storage, preserving their offsets
    #[command(
        after_help = "The topics must not exist, and the source's objects are only read. After Ctrl-C or a failure, \
         run the same command again to resume.\n\nIf authentication is enabled, this requires the create, \
         alter and write permissions on the topics.\n\nExamples:\n  altair-cli backup restore-tiered --from \
         s3://altair-data/prod --dry-run\n  altair-cli backup restore-tiered --from s3://altair-data/prod \
         --keys-file disk.keys"
    )]
    RestoreTiered(TieredRestoreArgs),
}

/// The address and the server-side encryption of a bucket.
#[derive(Debug, Args)]
pub(crate) struct BucketArgs {
    /// URL of an S3-compatible object store other than Amazon S3 [default: $AWS_ENDPOINT_URL_S3]. Credentials
    /// are read from the environment variables AWS_ACCESS_KEY_ID, AWS_SECRET_ACCESS_KEY and AWS_SESSION_TOKEN.
    /// If these are not set, the IAM role of the EKS pod or ECS task is used, or else AWS_PROFILE. The region is
    /// read from AWS_REGION, and a private CA from AWS_CA_BUNDLE
    #[arg(long, value_name = "URL")]
    pub(crate) endpoint: Option<String>,
    /// Put the bucket's name in the path of URLs, or in their host name [default: path with an endpoint or a dot
    /// in the name, otherwise virtual]
    #[arg(long, value_name = "STYLE", value_parser = BucketSettings::ADDRESSING_STYLES)]
    pub(crate) addressing_style: Option<String>,
    /// Encryption that uploads request from the bucket. Reading does not need it
    #[arg(long, value_name = "ALGORITHM", value_parser = BucketSettings::ENCRYPTION_ALGORITHMS)]
    server_side_encryption: Option<String>,
    /// ID, alias or ARN of the KMS key for uploads. The algorithm then defaults to aws:kms
    #[arg(long, value_name = "KEY")]
    kms_key_id: Option<String>,
}

impl BucketArgs {
    pub(crate) fn settings(&self) -> BucketSettings<'_> {
        BucketSettings {
            endpoint: self.endpoint.as_deref(),
            addressing_style: self.addressing_style.as_deref(),
            server_side_encryption: self.server_side_encryption.as_deref(),
            kms_key_id: self.kms_key_id.as_deref(),
        }
    }
}

/// The settings of a bucket and the keys of encrypted backups.
#[derive(Debug, Args)]
pub(crate) struct StoreAccessArgs {
    #[command(flatten)]
    pub(crate) bucket: BucketArgs,
    /// File with the keys of an encrypted backup, one per line: the first key is used for encryption, and any
    /// of them for decryption [default: the keys in ALTAIR_BACKUP_KEYS]
    #[arg(long, value_name = "FILE")]
    pub(crate) keys_file: Option<PathBuf>,
}

#[derive(Debug, Args)]
pub(crate) struct BackupCreateArgs {
    /// Name of the backup
    pub(crate) name: String,
    /// Destination directory, or s3://bucket/prefix; it may contain other backups
    #[arg(long, value_name = "LOCATION")]
    pub(crate) to: Store,
    #[command(flatten)]
    pub(crate) access: StoreAccessArgs,
    /// Back up only this topic, or the topics that match a pattern (orders.*, orders.>); can be repeated
    /// [default: all topics]
    #[arg(long = "topic", value_name = "TOPIC", add = ArgValueCompleter::new(completion_candidates::topics))]
    pub(crate) topics: Vec<String>,
    /// After the backup, delete restore points older than this, such as 30d, and the files that no remaining
    /// restore point needs [default: keep all]
    #[arg(long, value_name = "DURATION", value_parser = value_syntax::parse_deletion_age_ms)]
    pub(crate) keep: Option<u64>,
    /// Also back up users with their password hashes, API tokens, ACLs and quotas. Requires the alter permission
    /// on the cluster. Use --keys-file to encrypt them
    #[arg(long)]
    pub(crate) users: bool,
    /// Show what would be backed up without writing anything
    #[arg(long)]
    pub(crate) dry_run: bool,
    /// Do not show a progress bar
    #[arg(long)]
    pub(crate) no_progress: bool,
}

#[derive(Debug, Args)]
pub(crate) struct BackupRestoreArgs {
    /// Name of the backup
    pub(crate) name: String,
    /// Directory that contains the backup, or s3://bucket/prefix
    #[arg(long, value_name = "LOCATION")]
    pub(crate) from: Store,
    #[command(flatten)]
    pub(crate) access: StoreAccessArgs,
    /// Restore only this topic; can be repeated [default: all topics]
    #[arg(long = "topic", value_name = "TOPIC")]
    pub(crate) topics: Vec<String>,
    /// Restore the topic under another name
    #[arg(long = "as", value_name = "NAME")]
    pub(crate) rename: Option<String>,
    /// With --as: also restore the committed offsets of consumer groups, and apply them to the renamed topic
    #[arg(long, requires = "rename")]
    pub(crate) groups: bool,
    /// Restore the topic as it was at this time (2026-11-20T10:00Z, or -2h for two hours ago) [default: the newest backup]
    #[arg(long, visible_alias = "at", value_name = "TIME", allow_hyphen_values = true, value_parser = value_syntax::parse_time)]
    pub(crate) until: Option<LogPosition>,
    /// Replication factor [default: that of the original topic]
    #[arg(long = "rf", visible_alias = "replication-factor", value_name = "N", value_parser = clap::value_parser!(u32).range(1..))]
    pub(crate) rf: Option<u32>,
    /// Do not restore the schema registry. To decode restored records, this cluster's registry must then have
    /// their schemas under the same IDs
    #[arg(long)]
    pub(crate) no_schemas: bool,
    /// Also restore users, API tokens, ACLs and quotas. Existing users are kept. Requires the alter permission on
    /// the cluster
    #[arg(long, group = "with_users")]
    pub(crate) users: bool,
    /// Like --users, but restore no topics
    #[arg(long, group = "with_users", conflicts_with_all = ["topics", "rename", "rf"])]
    pub(crate) only_users: bool,
    /// Replace existing users and quotas that differ from the backup, except for your own user
    #[arg(long, requires = "with_users")]
    pub(crate) overwrite_users: bool,
    /// Show what would be restored without changing anything
    #[arg(long)]
    pub(crate) dry_run: bool,
    /// Do not show a progress bar
    #[arg(long)]
    pub(crate) no_progress: bool,
}

#[derive(Debug, Args)]
pub(crate) struct TieredRestoreArgs {
    /// The remote_storage.url of the source cluster, or a copy of its objects
    #[arg(long, value_name = "LOCATION")]
    pub(crate) from: Store,
    #[command(flatten)]
    pub(crate) bucket: BucketArgs,
    /// File with the root keys of one of the source's brokers, if they were encrypted
    #[arg(long, value_name = "FILE")]
    pub(crate) keys_file: Option<PathBuf>,
    /// ID of the source cluster, if several clusters have used the location
    #[arg(long, value_name = "ID")]
    pub(crate) source_cluster: Option<String>,
    /// Restore only the topic with this name or ID; can be repeated [default: all topics that were not deleted]
    #[arg(long = "topic", value_name = "TOPIC")]
    pub(crate) topics: Vec<String>,
    /// Restore the topic under another name
    #[arg(long = "as", value_name = "NAME")]
    pub(crate) rename: Option<String>,
    /// Replication factor [default: that of the original topic]
    #[arg(long = "rf", visible_alias = "replication-factor", value_name = "N", value_parser = clap::value_parser!(u32).range(1..))]
    pub(crate) rf: Option<u32>,
    /// Continue past missing and corrupt objects, list their offsets, and exit with code 10 if there are any
    #[arg(long)]
    pub(crate) skip_damaged: bool,
    /// Restore the records that an unclean recovery or a copy of the cluster has lost: from a partition's first
    /// quarantined segment on, use only quarantined segments
    #[arg(long)]
    pub(crate) prefer_quarantined: bool,
    /// Show what would be restored without changing anything, and exit with code 10 if objects are missing
    #[arg(long)]
    pub(crate) dry_run: bool,
    /// Do not show a progress bar
    #[arg(long)]
    pub(crate) no_progress: bool,
}
