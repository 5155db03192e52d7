//! Frees the space of deleted records that share a segment with retained ones, by [rewriting](PrefixRemoval) it.
//! Each replica decides for itself, because that changes no readable record.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use partition_log::{LogError, PrefixRemoval};
use tokio::time::sleep;
use tokio_util::sync::CancellationToken;
use wire::ids::{Offset, RaftGroupId};

use crate::metadata::feature_level;
use crate::partition::manager_context::PartitionManagerContext;
use crate::partition::replica::Replica;
use crate::runtime::DiskWork;
use crate::runtime::format_error_chain;

/// This also limits how often a log whose start advances all the time is rewritten.
const CHECK_INTERVAL: Duration = Duration::from_secs(15);
/// A rewrite is due once the deleted records have this size, and the size of the retained ones divided by
/// `RETAINED_BYTES_DIVISOR`. Smaller amounts wait for the next erasure.
const MIN_DELETED_BYTES: u64 = 1 << 20;
const RETAINED_BYTES_DIVISOR: u64 = 16;

/// The deleted records in the first segment of a replica.
pub(super) struct DeletedPrefix {
    replica: Arc<Replica>,
    deleted_bytes: u64,
    /// The rest of the segment, which a rewrite copies.
    copied_bytes: u64,
}

/// Runs until `stop` is cancelled.
pub(crate) async fn run(shared: Arc<PartitionManagerContext>, stop: CancellationToken) {
    // The log start offsets at which no rewrite was due.
    let mut checked: BTreeMap<RaftGroupId, Offset> = BTreeMap::new();
    while stop.run_until_cancelled(sleep(CHECK_INTERVAL)).await.is_some() {
        let (previous, mut due) = (std::mem::take(&mut checked), Vec::new());
        for replica in list_candidates(&shared) {
            let (group, log_start) = (replica.group(), replica.core().log.log_start());
            let is_unchanged = previous.get(&group) == Some(&log_start);
            match if is_unchanged { Ok(None) } else { DeletedPrefix::measure(&shared, replica).await } {
                Ok(Some(prefix)) if prefix.is_due() => due.push(prefix),
                Ok(_) => _ = checked.insert(group, log_start),
                // Damage has been reported, and the next check tries again.
                Err(_) => {}
            }
        }
        // On a full disk, each rewrite frees space for a larger one.
        due.sort_unstable_by_key(|prefix| (prefix.copied_bytes, prefix.replica.group()));
        for prefix in due {
            // The next check tries again after a compaction or a repair.
            let Ok(_rewrite) = prefix.replica.core().log.rewrite.try_lock() else { continue };
            drop(prefix.remove(&shared, &stop).await);
        }
    }
}

/// Returns the replicas whose log start is within a segment.
pub(super) fn list_candidates(shared: &PartitionManagerContext) -> Vec<Arc<Replica>> {
    let mut replicas = shared.replicas.all_by_group();
    let is_enabled = shared.metadata.image().feature_level >= feature_level::RECORD_ERASURE;
    replicas.retain(|replica| is_enabled && replica.core().log.reader().starts_within_segment());
    replicas
}

impl DeletedPrefix {
    /// Returns `None` if the replica's segments have no deleted record.
    pub(super) async fn measure(
        shared: &PartitionManagerContext,
        replica: Arc<Replica>,
    ) -> Result<Option<Self>, String> {
        let (log, reader) = (&replica.core().log, replica.core().log.reader());
        let task_reader = reader.clone();
        match shared.env.io.run(move || task_reader.measure_deleted_prefix()).await {
            Ok(sizes) => {
                Ok(sizes.map(|(deleted_bytes, copied_bytes)| Self { replica, deleted_bytes, copied_bytes }))
            }
            Err(error) => {
                if !log.is_replaced(&reader).await {
                    log.record_read_error(&error);
                }
                Err(format_error_chain(&error))
            }
        }
    }

    fn is_due(&self) -> bool {
        let retained_bytes = self.replica.size_bytes().saturating_sub(self.deleted_bytes);
        self.deleted_bytes >= MIN_DELETED_BYTES.max(retained_bytes / RETAINED_BYTES_DIVISOR)
    }

    /// Rewrites the segment, and reports a failure in health. Does nothing if the replica is closed or has installed a snapshot meanwhile. The caller
    /// holds the replica's rewrite lock.
    pub(super) async fn remove(
        &self,
        shared: &PartitionManagerContext,
        stop: &CancellationToken,
    ) -> Result<(), String> {
        let result = self.rewrite(shared, stop).await;
        let task = "rewriting a segment without its deleted records";
        shared.tasks.failures().record_slow(task, self.replica.group(), CHECK_INTERVAL, &result);
        result
    }

    async fn rewrite(
        &self,
        shared: &PartitionManagerContext,
        stop: &CancellationToken,
    ) -> Result<(), String> {
        let log = &self.replica.core().log;
        // The rewrite frees more than it takes, so it may use the reserve.
        let Some(mut reservation) = shared.disk_guard.reserve_for_copy(self.copied_bytes, false) else {
            let mib = self.copied_bytes.div_ceil(1 << 20);
            return Err(format!(
                "the disk has no space to copy the {mib} MiB that share a segment with deleted records"
            ));
        };
        let (reader, mut removal) = (log.reader(), None::<PrefixRemoval>);
        loop {
            // As in compaction, no flush or snapshot installation may see the files change.
            let files = stop.run_until_cancelled(log.files.lock()).await;
            if files.is_none() || !Arc::ptr_eq(&reader, &log.reader()) || !shared.is_open(&self.replica) {
                return Ok(());
            }
            let task_log = log.clone();
            let step = shared.env.disk_scheduler.run(DiskWork::Cleanup, move || {
                let started = removal
                    .map_or_else(|| task_log.lock().log.start_prefix_removal(), |removal| Ok(Some(removal)));
                let Some(mut removal) = started? else { return Ok(None) };
                Ok(removal.step()?.map(|bytes| (removal, bytes as u64)))
            });
            let Some((resumed, bytes)) = step.await.map_err(|error| self.report(shared, &error))? else {
                // The flush deletes the old segment.
                log.lock().request_flush();
                shared.groups.activate(self.replica.group());
                return Ok(());
            };
            drop(files);
            removal = Some(resumed);
            if !reservation.consume(bytes) {
                return Err("the disk has run out of space".to_owned());
            }
            stop.run_until_cancelled(shared.wait_for_copy_limit(DiskWork::Cleanup, bytes)).await;
        }
    }

    fn report(&self, shared: &PartitionManagerContext, error: &LogError) -> String {
        match error {
            LogError::Disk(error) => shared.env.fatal.stop_on_failed_sync(error),
            error => self.replica.core().log.record_read_error(error),
        }
        format_error_chain(error)
    }
}
