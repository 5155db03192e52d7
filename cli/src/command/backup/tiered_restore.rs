//! The `backup restore-tiered` command.

use std::sync::atomic::{AtomicBool, Ordering};

use backup::{
    ClusterClients, CopyProgress, RestoreFinding, RestoredTieredTopic, StoreOptions, TieredRestoreOptions,
};
use encryption::KeySource;
use wire::error_code::ErrorCode;

use super::args::TieredRestoreArgs;
use super::output_format::DRY_RUN_NOTE;
use super::progress_bar::with_progress_bar;
use crate::context::CommandContext;
use crate::exit_codes::{CommandFailure, UNHEALTHY};
use crate::output::{CommandOutput, kind};
use crate::stderr_messages;

kind! {
    pub(super) TOPICS = "topics" [
        name "TOPIC", partition_count "PARTITIONS" Number, records "OFFSETS" Count, size_bytes "SIZE" Size,
        source_cluster "SOURCE CLUSTER", topic_id "SOURCE TOPIC" + wide
    ] topic(restored: &RestoredTieredTopic)
    name: "string", "name of the restored topic" = restored.name;
    topic_id: "string", "ID of the source topic" = restored.source.id;
    source_cluster: "string", "ID of the source cluster" = restored.source_cluster;
    partition_count: "number", "number of partitions" = restored.source.partitions.len();
    records: "number", "number of offsets, including those that are left out" = restored.source.records();
    size_bytes: "number", "total size of the chunks" = restored.source.bytes();
    start_offsets: "array of number", "first offset of each partition"
        = restored.source.partitions.iter().map(|partition| partition.start).collect::<Vec<_>>();
    end_offsets: "array of number", "offset after the last record of each partition"
        = restored.source.partitions.iter().map(|partition| partition.end).collect::<Vec<_>>();
}

pub(super) async fn run(
    context: &CommandContext,
    cluster: ClusterClients,
    args: TieredRestoreArgs,
) -> Result<(), CommandFailure> {
    // A mount that disappears must be an error, and not look like missing objects.
    let store_options = StoreOptions { creates_root: false, ..StoreOptions::for_backups(context.timeout()) };
    let store = args.from.open(args.bucket.settings(), store_options)?;
    let root_keys = args.keys_file.map(|file| KeySource::File(file).load()).transpose();
    let options = TieredRestoreOptions {
        source_cluster: args.source_cluster,
        root_keys: root_keys.map_err(|error| CommandFailure::new(ErrorCode::BackupKey, error.to_string()))?,
        topics: args.topics,
        rename: args.rename,
        replication_factor: args.rf,
        skip_damaged: args.skip_damaged,
        prefer_quarantined: args.prefer_quarantined,
        dry_run: args.dry_run,
    };
    let (progress, is_damaged) = (CopyProgress::default(), AtomicBool::new(false));
    let report = |finding: RestoreFinding| {
        is_damaged.fetch_or(matches!(finding, RestoreFinding::Damage(_)), Ordering::Relaxed);
        let (RestoreFinding::Damage(message) | RestoreFinding::Notice(message)) = finding;
        stderr_messages::warn(&[message]);
    };
    let work = Box::pin(backup::restore_tiered(&cluster, store, &options, &progress, &report));
    let restored = with_progress_bar(context, &progress, !args.no_progress && !args.dry_run, work).await?;
    let view = CommandOutput::list(&TOPICS, restored.iter().map(topic).collect())
        .note("records that were never uploaded are not included, and new records reuse their offsets");
    context.out.show(view.note_if(args.dry_run, DRY_RUN_NOTE))?;
    if is_damaged.into_inner() { Err(CommandFailure::Reported(UNHEALTHY)) } else { Ok(()) }
}
