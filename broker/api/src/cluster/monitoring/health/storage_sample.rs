//! The inputs of the health checks that need the disk, or a lock that is held during disk I/O. They are read on a
//! blocking thread, so that the checks still respond while the disk hangs.

use std::collections::BTreeSet;
use std::path::Path;
use std::sync::Arc;

use arc_swap::ArcSwap;
use disk::FilesystemSpace;
use disk::{DirEntry, Disk};
use engine::runtime::TlsProblem;
use raft_store::data_dir_layout;
use wire::ids::RaftGroupId;

use super::limits::LimitSample;
use crate::ApiDependencies;
use crate::cluster::monitoring::tiering_report::TieringReport;

#[derive(Debug, Default)]
pub(super) struct StorageSample {
    /// `None` before the first sample.
    pub(super) space: Option<Result<FilesystemSpace, String>>,
    pub(super) quarantine_entries: Vec<String>,
    pub(super) quarantine_bytes: u64,
    pub(super) log_bytes: u64,
    /// The local replicas whose compaction does not keep up with their writes.
    pub(super) behind_compaction: Vec<RaftGroupId>,
    pub(super) limits: LimitSample,
    pub(super) tiering: Option<TieringReport>,
    pub(super) tls_problem: Option<TlsProblem>,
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
        let quarantine = data_dir_layout::quarantine_dir(dir);
        let quarantined = disk.list(&quarantine);
        let replicas = deps.partitions.all();
        let behind = replicas.iter().filter(|replica| replica.check_compaction_behind());
        StorageSample {
            space: Some(disk.space(dir).map_err(|error| error.to_string())),
            quarantine_entries: quarantined.iter().flatten().map(|entry| entry.name.clone()).collect(),
            // A quarantined data directory can have many files, so it is measured only while its size matters.
            quarantine_bytes: if quarantined.is_ok() && is_short_of_space(deps) {
                directory_bytes(&**disk, &quarantine, &mut BTreeSet::new())
            } else {
                0
            },
            log_bytes: replicas.iter().map(|replica| replica.size_bytes()).sum(),
            behind_compaction: behind.map(|replica| replica.group()).collect(),
            limits: LimitSample::read(deps),
            tiering: TieringReport::collect(deps),
            tls_problem: deps.tls.as_ref().and_then(|tls| tls.check_files()),
        }
    }
}

/// Returns true if the disk is low on space, or if a rebuild may be waiting for space.
fn is_short_of_space(deps: &ApiDependencies) -> bool {
    let (image, broker) = (deps.metadata.image(), deps.metadata.broker_id());
    let mut replicas =
        image.live_topics().flat_map(|topic| &topic.partitions).flat_map(|partition| &partition.replicas);
    deps.metadata.full_brokers().contains(&broker)
        || replicas.any(|replica| replica.broker == broker && image.is_lost(*replica))
}

/// Returns the size of the readable files below `dir`. A file with several hard links counts once.
fn directory_bytes(disk: &dyn Disk, dir: &Path, seen: &mut BTreeSet<u128>) -> u64 {
    let entry_bytes = |entry: DirEntry| match dir.join(&entry.name) {
        path if entry.is_dir => directory_bytes(disk, &path, seen),
        path if disk.file_id(&path).is_ok_and(|id| seen.insert(id)) => entry.len,
        _ => 0,
    };
    disk.list(dir).into_iter().flatten().map(entry_bytes).sum()
}
