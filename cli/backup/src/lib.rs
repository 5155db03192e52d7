//! Backup and restore of topics: their record batches as stored, their settings, the positions of
//! consumer groups and queues, and the schema registry, which can also be imported from another product.
//! On request, the manifest also holds the users, API tokens, ACLs and quotas.
//!
//! A backup is a named set of files in a [`BackupStore`], which is a directory or an S3 bucket. Each time the
//! backup is taken, it gains a *run*: a manifest that defines one restore point. Runs share record files, so
//! backups are incremental.
//!
//! ```text
//! nightly/runs/2026-12-21T02-00-00.000Z-9ab3c2d1.json                      manifest of one run: its topics and their files
//! nightly/records/<topic id>/<partition>/<first>-<end>-<crc>-<tail>.batches   concatenated record batches
//! nightly/schemas/<hash>.json                                              the schema registry
//! ```
//!
//! **Invariants:** files are immutable and are written atomically. The manifest is written last, so an
//! interrupted run creates no restore point, and the next run reuses the files that it copied. File names
//! contain checksums, so corruption is detected.
//!
//! A store with keys encrypts every file. The checksums in names are then keyed hashes, and the name of a
//! record file ends with the ID of its key.
//!
//! Backup and restore use only the public protocol and need no access to the brokers' disks.
//! [`restore_tiered`] restores from the objects of tiered storage instead of a backup.

mod append_packer;
mod backup_partition;
mod batch_editing;
mod cluster_clients;
mod create;
mod crons;
mod earlier_attempts;
mod excluded_batches;
mod file_naming;
mod group_positions;
mod hidden_resources;
mod manifest_format;
mod manifest_storage;
mod offset_snapshot;
mod partition_client;
mod point_in_time_restore;
mod progress_counters;
mod prune;
mod registry_file;
mod registry_import;
mod registry_snapshot;
mod restore;
mod restore_offsets;
mod restore_partition;
mod restore_point_search;
mod reusable_record_files;
mod source_registry;
mod store;
mod target_topic;
mod tiered_restore;
mod tiering_settings;
mod user_restore;
mod verify;

pub use cluster_clients::ClusterClients;
pub use create::{BackupOptions, BackupResult, create};
pub use manifest_format::{
    CompactionProgress, CronBackup, DecidedTransactionsSnapshot, GroupBackup, OffsetBackup, PartitionBackup,
    QueueBackup, QueueProgressBackup, QueueSettingsBackup, RecordFileMetadata, RunManifest, TopicBackup,
    WebhookBackup,
};
pub use manifest_storage::{BackupSummary, ManifestWithPath, list_backups, list_runs};
pub use object_storage::{BucketSettings, StoreLocation, StoreOptions};
pub use progress_counters::CopyProgress;
pub use registry_import::{ImportReport, RegistryImport};
pub use restore::{RestoreOptions, TopicRestoreResult, restore};
pub use source_registry::SourceRegistry;
pub use store::BackupStore;
pub use tiered_restore::{RestoreFinding, RestoredTieredTopic, TieredRestoreOptions, restore_tiered};
pub use user_restore::UserRestore;
pub use verify::{BadBackupFile, VerifyReport, verify};
