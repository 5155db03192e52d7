//! The inputs of the health checks that need the disk, or a lock that is held during disk I/O. They are read on a
//! blocking thread, so that the checks still respond while the disk hangs.

use std::sync::Arc;

use arc_swap::ArcSwap;
use disk::FilesystemSpace;
use raft_store::data_dir_layout;

use super::limits::LimitSample;
use crate::ApiDependencies;
use crate::cluster::monitoring::tiering_report::TieringReport;

#[derive(Debug, Default)]
pub(super) struct StorageSample {
    /// `None` before the first sample.
    pub(super) space: Option<Result<FilesystemSpace, String>>,
    pub(super) quarantine_entries: Vec<String>,
    pub(super) log_bytes: u64,
    pub(super) limits: LimitSample,
    pub(super) tiering: Option<TieringReport>,
}

/// The latest [`StorageSample`].
#[derive(Debug, Default)]
pub(crate) struct StorageSampler {
    pub(super) latest: ArcSwap<StorageSample>,
    /// Held by the blocking job, so that a hung disk occupies only one thread.
    pub(super) in_flight: Arc<tokio::sync::Mutex<()>>,
}

impl StorageSample {
    pub(super) fn read(deps: &ApiDependencies) -> Self {
        let (disk, dir) = (&deps.env.disk, &deps.config.storage.data_dir);
        let quarantined = disk.list(&data_dir_layout::quarantine_dir(dir));
        StorageSample {
            space: Some(disk.space(dir).map_err(|error| error.to_string())),
            quarantine_entries: quarantined.into_iter().flatten().map(|entry| entry.name).collect(),
            log_bytes: deps.partitions.all().iter().map(|replica| replica.size_bytes()).sum(),
            limits: LimitSample::read(deps),
            tiering: TieringReport::collect(deps),
        }
    }
}
