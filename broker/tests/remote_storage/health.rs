//! Tests that lasting failures of tiered storage are reported everywhere.

use std::sync::atomic::{AtomicBool, Ordering};

use bytes::Bytes;
use futures::future::{BoxFuture, ready};
use object_storage::{FileEntry, ObjectStore, StoreError};

use super::*;
use crate::support::cli::run;
use crate::support::health::{wait_for_condition, wait_until_healthy};

/// A store that refuses to delete segments until `allows_deletion` is set.
#[derive(Debug, Default)]
struct AppendOnlyStore {
    objects: MemoryStore,
    allows_deletion: AtomicBool,
}

impl ObjectStore for AppendOnlyStore {
    fn location(&self) -> String {
        self.objects.location()
    }

    fn put(&self, name: String, content: Bytes) -> BoxFuture<'_, Result<(), StoreError>> {
        self.objects.put(name, content)
    }

    fn get(&self, name: String) -> BoxFuture<'_, Result<Bytes, StoreError>> {
        self.objects.get(name)
    }

    fn list_files(&self, dir: String) -> BoxFuture<'_, Result<Vec<FileEntry>, StoreError>> {
        self.objects.list_files(dir)
    }

    fn list_dirs(&self, dir: String) -> BoxFuture<'_, Result<Vec<String>, StoreError>> {
        self.objects.list_dirs(dir)
    }

    fn remove(&self, name: String) -> BoxFuture<'_, Result<(), StoreError>> {
        if self.allows_deletion.load(Ordering::Relaxed) || name.contains("marker") {
            return self.objects.remove(name);
        }
        Box::pin(ready(Err(StoreError::Failed { what: name, reason: "AccessDenied".to_owned() })))
    }
}

async fn start(disk: &FaultyDisk, clock: Clock, store: Arc<dyn ObjectStore>) -> TestBroker {
    let mut config = support::config();
    "s3://a".clone_into(&mut config.remote_storage.url);
    let mut env = support::environment(Arc::new(disk.clone()), clock, Arc::new(TcpNet));
    (env.remote_store, env.remote_tuning.cleanup_interval) = (Some(store), Duration::from_secs(1));
    Box::pin(support::start_in(frontends(&config), config, env)).await.unwrap()
}

async fn start_and_upload(disk: &FaultyDisk, store: Arc<dyn ObjectStore>) -> TestBroker {
    let broker = start(disk, Clock::system(), store).await;
    broker.topic("t", 1).await;
    enable(&broker).await;
    produce(&broker, "a").await;
    wait_for_local_start(&broker, 1).await;
    broker
}

#[tokio::test]
async fn refused_deletions_are_reported_but_do_not_block_a_rolling_restart() {
    let store = Arc::<AppendOnlyStore>::default();
    let broker = start_and_upload(&FaultyDisk::without_crashes(), store.clone()).await;
    assert!(run(&broker, "topic update t --retention 1s --yes", "").await.status.success());
    wait_for_condition(&broker, &broker, "task-failing", "AccessDenied").await;
    assert_eq!(run(&broker, "cluster health", "").await.status.code(), Some(10));
    assert!(run(&broker, "cluster health --wait", "").await.status.success());
    store.allows_deletion.store(true, Ordering::Relaxed);
    wait_until_healthy(&broker).await;
}

#[tokio::test]
async fn uploads_that_wait_after_a_downtime_are_reported_with_the_remaining_time() {
    let (disk, store) = (FaultyDisk::without_crashes(), Arc::<MemoryStore>::default());
    start_and_upload(&disk, store.clone()).await.stop().await;
    let broker = start(&disk, Clock::simulated(|| Clock::system().now_ms() + 3_600_000), store).await;
    produce(&broker, "b").await;
    wait_for_condition(&broker, &broker, "uploads-stalled", "uploads wait another").await;
    assert!(broker.get("/metrics").await.1.contains("altair_remote_stalled_partitions 1"));
}
