//! Runs openraft's conformance suite for log stores on the real disk and on the simulated disk, with several
//! groups sharing one WAL.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use disk::OsDisk;
use disk::faulty::FaultyDisk;
use openraft::StorageError;
use openraft::testing::log::{StoreBuilder, Suite};
use raft_store::{DirectIoMode, Wal, WalConfig};

use crate::common::{TestLog, TestStateMachine, TestTypeConfig, group_spec, open_with_thread, small_config};

/// Creates a new group on the shared WAL for each test of the suite.
struct GroupStoreBuilder {
    wal: Wal,
    next_group: AtomicU64,
}

impl StoreBuilder<TestTypeConfig, TestLog, TestStateMachine> for GroupStoreBuilder {
    async fn build(&self) -> Result<((), TestLog, TestStateMachine), StorageError<TestTypeConfig>> {
        let spec = group_spec(self.next_group.fetch_add(1, Ordering::Relaxed));
        self.wal.create_group(spec).await.unwrap();
        Ok(((), self.wal.log(spec.group, spec.replica).unwrap(), TestStateMachine::default()))
    }
}

async fn run_suite(wal: Wal) {
    // Run the suite twice concurrently, so that different groups share WAL writes.
    let first = GroupStoreBuilder { wal: wal.clone(), next_group: AtomicU64::new(1) };
    let second = GroupStoreBuilder { wal, next_group: AtomicU64::new(1_000_000) };
    let (first, second) = tokio::join!(Suite::test_all(first), Suite::test_all(second));
    first.unwrap();
    second.unwrap();
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn suite_passes_on_the_real_disk_with_direct_io() {
    let root = tempfile::tempdir().unwrap();
    let (wal, _thread, _) = open_with_thread(Arc::new(OsDisk::new()), root.path(), small_config());
    run_suite(wal).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn suite_passes_on_the_real_disk_without_direct_io() {
    let root = tempfile::tempdir().unwrap();
    let config = WalConfig { direct: DirectIoMode::Never, ..small_config() };
    let (wal, _thread, _) = open_with_thread(Arc::new(OsDisk::new()), root.path(), config);
    run_suite(wal).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn suite_passes_on_the_simulated_disk() {
    let disk = Arc::new(FaultyDisk::new(3));
    let (wal, _thread, _) = open_with_thread(disk, std::path::Path::new("/data"), small_config());
    run_suite(wal).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn suite_passes_with_tail_cache_disabled() {
    let disk = Arc::new(FaultyDisk::new(4));
    let config = WalConfig { tail_cache_bytes: 0, file_bytes: 64 << 10, ..small_config() };
    let (wal, _thread, _) = open_with_thread(disk, std::path::Path::new("/data"), config);
    run_suite(wal).await;
}
