//! The background task that writes audit log entries to the internal audit topic, which only brokers can
//! write to.

use std::path::Path;
use std::time::Duration;

use bytes::Bytes;
use disk::Disk;
use engine::metadata::topic_config::{BATCH_BYTES_MAX, TopicConfig};
use engine::partition::Acks;
use engine::runtime::Tasks;
use futures::FutureExt as _;
use futures::future::{BoxFuture, Shared};
use tokio::time::Instant;
use wire::api_error::ApiError;
use wire::ids::PartitionIndex;
use wire::topic_name;

use crate::Reach;
use crate::access::trail::Waiting;
use crate::records::Records;
use crate::records::item::{PlainRecord, ProduceItem, ProducePayload, WriteOptions};
use crate::records::keyed::IdempotencyKey;
use crate::records::unwritten::{self, Batch};

/// The timeout of one write attempt, and the backoff before the next.
const ATTEMPT_WITHIN: Duration = Duration::from_secs(10);
const AGAIN_AFTER: Duration = Duration::from_millis(500);
/// How long a stopping broker keeps trying to write pending entries. After that, it spools them to disk for
/// the next start.
const LAST_WITHIN: Duration = Duration::from_secs(1);
/// How often the audit buffer is checked for repeated events.
const LOOK_EVERY: Duration = Duration::from_secs(1);
/// The retention of the audit topic.
const KEPT_MS: u64 = 365 * 24 * 3_600_000;

/// A future that completes `SHUTDOWN_FLUSH_TIMEOUT` after shutdown begins.
type Over = Shared<BoxFuture<'static, ()>>;

impl Records {
    /// Starts the audit log writer and the other background tasks that authentication needs. Does nothing if
    /// security is disabled.
    pub fn serve_security(&self, tasks: &Tasks) {
        if self.is_secured() {
            tasks.spawn("audit-trail", 0, self.clone().write_trail(tasks.clone()));
            self.serve_users(tasks);
        }
    }

    /// Writes audit log entries until the broker stops, beginning with those spooled by the previous run.
    pub(crate) async fn write_trail(self, tasks: Tasks) {
        let stop = tasks.token();
        let over = {
            let stop = stop.clone();
            async move {
                stop.cancelled().await;
                tokio::time::sleep(LAST_WITHIN).await;
            }
        };
        let over: Over = over.boxed().shared();
        let mut left = Vec::new();
        for batch in self.on_disk(unwritten::read).await {
            left.extend(self.write_batch(batch, &over).await);
        }
        if left.is_empty() {
            self.leave(Vec::new()).await;
        }
        loop {
            let is_last = tokio::select! {
                biased;
                () = stop.cancelled() => true,
                () = self.trail.news.notified() => false,
                () = tokio::time::sleep(LOOK_EVERY) => false,
            };
            self.trail.look(is_last);
            loop {
                let (entries, lost) = self.trail.take();
                if lost > 0 {
                    tracing::error!(lost, "audit log buffer overflowed, dropped entries");
                }
                if entries.is_empty() {
                    break;
                }
                left.extend(self.write_entries(entries, &over).await);
            }
            if is_last {
                if !left.is_empty() {
                    self.leave(left).await;
                }
                return;
            }
        }
    }

    /// Runs blocking I/O on the data directory.
    async fn on_disk<T: Send + 'static>(
        &self,
        work: impl FnOnce(&dyn Disk, &Path) -> T + Send + 'static,
    ) -> T {
        let (seams, root) = (&self.parts().seams, self.parts().config.storage.data_dir.clone());
        let disk = seams.disk.clone();
        seams.io.run(move || work(&*disk, &root)).await
    }

    /// Saves unwritten entries to disk for the next start of the broker.
    async fn leave(&self, batches: Vec<Batch>) {
        let entries: usize = batches.iter().map(|batch| batch.entries.len()).sum();
        match self.on_disk(move |disk, root| unwritten::leave(disk, root, &batches)).await {
            Ok(()) if entries == 0 => {}
            Ok(()) => tracing::warn!(
                entries,
                "spooled unwritten audit log entries to disk, they will be written after the next start"
            ),
            Err(error) => {
                tracing::error!(%error, lost = entries, "failed to spool audit log entries, they are lost")
            }
        }
    }

    /// Writes entries as one batch and notifies their waiters. Returns the batch if the broker stops before
    /// it is written.
    async fn write_entries(&self, entries: Vec<Waiting>, over: &Over) -> Option<Batch> {
        let key = format!("audit-{}", self.parts().seams.random.uuid());
        let (entries, waiting): (Vec<_>, Vec<_>) =
            entries.into_iter().map(|Waiting { entry, written }| (entry, written)).unzip();
        let left = self.write_batch(Batch { key, entries }, over).await;
        for written in waiting.into_iter().flatten() {
            // The waiter may have been dropped.
            let _ = written.send(());
        }
        left
    }

    /// Writes a batch exactly once, retrying transient errors. Returns the batch if the broker stops before
    /// it is written.
    async fn write_batch(&self, batch: Batch, over: &Over) -> Option<Batch> {
        loop {
            let written = tokio::select! {
                biased;
                written = self.write_records(&batch, Instant::now() + ATTEMPT_WITHIN) => written,
                () = over.clone() => return Some(batch),
            };
            match written {
                Ok(()) => return None,
                Err(error) if !error.retriable() => {
                    let lost = batch.entries.len();
                    tracing::error!(%error, lost, "failed to write audit log entries, they are lost");
                    return None;
                }
                Err(error) => tracing::warn!(%error, "failed to write audit log entries, retrying"),
            }
            tokio::select! {
                () = over.clone() => return Some(batch),
                () = tokio::time::sleep(AGAIN_AFTER) => {}
            }
        }
    }

    fn write_records<'a>(
        &'a self,
        Batch { key, entries }: &'a Batch,
        deadline: Instant,
    ) -> BoxFuture<'a, Result<(), ApiError>> {
        Box::pin(async move {
            let config = TopicConfig {
                retention_ms: Some(KEPT_MS),
                max_batch_bytes: BATCH_BYTES_MAX,
                description: "who did what".to_owned(),
                ..TopicConfig::default()
            };
            let overridden = ["retention_ms", "max_batch_bytes"];
            self.make_own_topic("the audit log", (topic_name::AUDIT, 1), config, &overridden, deadline)
                .await?;
            let key = IdempotencyKey::check(key)?;
            let records = entries.iter().map(|(time_ms, text)| PlainRecord {
                value: Some(Bytes::from(text.clone())),
                timestamp_ms: *time_ms,
                ..PlainRecord::default()
            });
            let item = ProduceItem {
                topic: topic_name::AUDIT.to_owned(),
                partition: Some(PartitionIndex(0)),
                payload: ProducePayload::Records(records.collect()),
            };
            let options = WriteOptions { acks: Acks::All, reach: Reach::Cluster, deadline };
            let outcomes = self.append([(0, item)], Some(&key), options).await;
            outcomes.into_iter().try_for_each(|outcome| outcome.result.map(drop))
        })
    }
}
