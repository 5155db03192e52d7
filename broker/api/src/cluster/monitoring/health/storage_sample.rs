//! The inputs of the health checks that need the disk, or a lock that is held during disk I/O. They are read on a
//! blocking thread, so that the checks still respond while the disk hangs.

use std::sync::Arc;
use std::time::Duration;

use arc_swap::ArcSwap;
use disk::FilesystemSpace;
use raft_store::data_dir_layout;

use crate::Api;
use crate::cluster::monitoring::tiering_report::TieringReport;

#[derive(Debug, Default)]
pub(super) struct StorageSample {
    /// `None` before the first sample.
    pub(super) space: Option<Result<FilesystemSpace, String>>,
    pub(super) quarantine_entries: Vec<String>,
    pub(super) log_bytes: u64,
    pub(super) tiering: Option<TieringReport>,
}

/// The latest [`StorageSample`].
#[derive(Debug, Default)]
pub(crate) struct StorageSampler {
    pub(super) latest: ArcSwap<StorageSample>,
    /// Held by the blocking job, so that a hung disk occupies only one thread.
    in_flight: Arc<tokio::sync::Mutex<()>>,
}

impl Api {
    /// Takes a new sample. Returns false if the previous one is still the latest after `timeout`.
    pub(super) async fn sample_storage(&self, timeout: Duration) -> bool {
        if self.access.deps().partitions.disk_guard().health().hung_for().is_some() {
            return false;
        }
        let sample = async {
            let (guard, api) = (self.storage_sampler.in_flight.clone().lock_owned().await, self.clone());
            let job = move || {
                api.storage_sampler.latest.store(Arc::new(api.read_storage_sample()));
                drop(guard);
            };
            self.access.deps().env.io.run(job).await;
        };
        tokio::time::timeout(timeout, sample).await.is_ok()
    }

    fn read_storage_sample(&self) -> StorageSample {
        let deps = self.access.deps();
        let (disk, dir) = (&deps.env.disk, &deps.config.storage.data_dir);
        let quarantined = disk.list(&data_dir_layout::quarantine_dir(dir));
        StorageSample {
            space: Some(disk.space(dir).map_err(|error| error.to_string())),
            quarantine_entries: quarantined.into_iter().flatten().map(|entry| entry.name).collect(),
            log_bytes: deps.partitions.all().iter().map(|replica| replica.status().size_bytes).sum(),
            tiering: self.tiering_report(),
        }
    }
}
