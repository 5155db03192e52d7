//! Moves the records of a scripted partition to remote storage, which is a temporary directory.

use serde_json::{Value, json};
use tempfile::TempDir;

use super::scripted_log::ScriptedPartition;
use crate::support::{self, TestBroker, poll_until, rest};

/// Starts a broker. With `has_remote_storage`, also returns the directory that holds its objects.
pub async fn start_broker(has_remote_storage: bool) -> (TestBroker, Option<TempDir>) {
    let bucket = has_remote_storage.then(|| tempfile::tempdir().unwrap());
    let url = bucket.as_ref().map(|bucket| format!("file://{}", bucket.path().display())).unwrap_or_default();
    let mut brokers =
        Box::pin(rest::cluster_with(1, |config| config.remote_storage.url.clone_from(&url))).await;
    (brokers.remove(0), bucket)
}

impl ScriptedPartition<'_> {
    /// Enables tiering, and waits until the broker has deleted every segment file that holds a record.
    pub async fn move_to_remote_storage(&mut self) {
        self.configure(json!({ "remote_storage_enable": "true", "local_retention_ms": "1s" })).await;
        let path = format!("topics/{}", self.topic);
        let is_remote = |topic: &Value| topic["partitions"][0]["local_start_offset"] == self.end;
        poll_until(async || self.get(&path).await, is_remote).await;
        poll_until(async || self.segment_file_bytes(), |bytes| *bytes == 0).await;
        self.configure(json!({ "local_retention_ms": "1d" })).await;
        self.local_start = Some(self.end);
    }

    fn segment_file_bytes(&self) -> u64 {
        let image = self.broker.node.api().mirrors.watch().borrow().clone();
        let partition = &image.topic(&self.topic).unwrap().partitions[0];
        let root = support::config().storage.data_dir;
        let directory =
            raft_store::data_dir_layout::group_dir(&root, partition.group.0, partition.replicas[0].id.0);
        let files = self.broker.disk.list(&directory).unwrap();
        files.iter().filter(|file| file.name.contains(".log")).map(|file| file.len).sum()
    }

    /// Checks that a tiered topic rejects compaction, and switches tiering off. That discards exactly the records
    /// below the local start offset.
    pub async fn disable_tiering(&mut self) {
        let Some(local_start) = self.local_start.take() else { return };
        let request_line = format!("PATCH /api/v1/topics/{}", self.topic);
        let compact = json!({ "config": { "cleanup_policy": "compact,delete" } });
        let (status, problem) = rest::send(rest::http(self.broker), &request_line, compact).await;
        assert!(
            status == 400 && problem.to_string().contains("remote_storage_enable"),
            "{status}: {problem}"
        );
        self.configure(json!({ "remote_storage_enable": "false", "remote_log_delete_on_disable": "true" }))
            .await;
        self.wait_for_log_start(local_start).await;
    }
}
