//! The background task that writes audit log entries to the internal audit topic, which only brokers can
//! write to.

use std::path::Path;
use std::time::Duration;

use bytes::Bytes;
use disk::Disk;
use engine::metadata::topic::config::{BASELINE_BATCH_BYTES_MAX, TopicConfig};
use engine::runtime::{TaskScope, TaskSubject};
use futures::FutureExt as _;
use futures::future::{BoxFuture, Shared};
use tokio::time::Instant;
use wire::api_error::ApiError;
use wire::ids::PartitionIndex;
use wire::topic_name;

use crate::access::audit::pending_entries::PendingAuditEntry;
use crate::records::RecordsLayer;
use crate::records::audit_spool::{self, AuditEntryBatch};
use crate::records::idempotency::IdempotencyKey;
use crate::records::produce_types::{ProduceItem, ProducePayload, ProduceWriteOptions, UnencodedRecord};

/// The timeout of one write attempt, and the backoff before the next.
const WRITE_TIMEOUT: Duration = Duration::from_secs(10);
const RETRY_BACKOFF: Duration = Duration::from_millis(500);
/// How long a stopping broker keeps trying to write pending entries. After that, it spools them to disk for
/// the next start.
const SHUTDOWN_FLUSH_TIMEOUT: Duration = Duration::from_secs(1);
/// How often the audit buffer is checked for repeated events.
const POLL_INTERVAL: Duration = Duration::from_secs(1);
/// The retention of the audit topic.
const AUDIT_RETENTION_MS: u64 = 365 * 24 * 3_600_000;

/// A future that completes `SHUTDOWN_FLUSH_TIMEOUT` after shutdown begins.
type ShutdownDeadline = Shared<BoxFuture<'static, ()>>;

impl RecordsLayer {
    /// Starts the audit log writer and the other background tasks that authentication needs. Does nothing if
    /// security is disabled.
    pub fn start_security_tasks(&self, tasks: &TaskScope) {
        if self.access.is_security_enabled() {
            tasks.spawn("audit-trail", self.clone().run_audit_writer(tasks.clone()));
            self.access.spawn_user_tasks(tasks);
        }
    }

    /// Writes audit log entries until the broker stops, beginning with those spooled by the previous run.
    pub(crate) async fn run_audit_writer(self, tasks: TaskScope) {
        let stop = tasks.token();
        let shutdown_deadline = {
            let stop = stop.clone();
            async move {
                stop.cancelled().await;
                tokio::time::sleep(SHUTDOWN_FLUSH_TIMEOUT).await;
            }
        };
        let shutdown_deadline: ShutdownDeadline = shutdown_deadline.boxed().shared();
        let mut unwritten_batches = Vec::new();
        for batch in self.with_data_dir(audit_spool::load).await {
            unwritten_batches.extend(self.write_audit_batch(batch, &shutdown_deadline).await);
        }
        if unwritten_batches.is_empty() {
            self.spool_audit_batches(Vec::new()).await;
        }
        loop {
            let is_stopping = tokio::select! {
                biased;
                () = stop.cancelled() => true,
                () = self.access.audit_log.entry_added.notified() => false,
                () = tokio::time::sleep(POLL_INTERVAL) => false,
            };
            self.access.audit_log.flush_summaries(is_stopping);
            loop {
                let (entries, lost) = self.access.audit_log.take_batch();
                if lost > 0 {
                    tracing::error!(lost, "audit log buffer overflowed, dropped entries");
                }
                if entries.is_empty() {
                    break;
                }
                unwritten_batches.extend(self.write_audit_entries(entries, &shutdown_deadline).await);
            }
            if is_stopping {
                if !unwritten_batches.is_empty() {
                    self.spool_audit_batches(unwritten_batches).await;
                }
                return;
            }
        }
    }

    /// Runs blocking I/O on the data directory.
    async fn with_data_dir<T: Send + 'static>(
        &self,
        work: impl FnOnce(&dyn Disk, &Path) -> T + Send + 'static,
    ) -> T {
        let (env, data_dir) = (&self.access.deps().env, self.access.deps().config.storage.data_dir.clone());
        let disk = env.disk.clone();
        env.io.run(move || work(&*disk, &data_dir)).await
    }

    /// Saves unwritten entries to disk for the next start of the broker.
    async fn spool_audit_batches(&self, batches: Vec<AuditEntryBatch>) {
        let entries: usize = batches.iter().map(|batch| batch.entries.len()).sum();
        match self.with_data_dir(move |disk, data_dir| audit_spool::save(disk, data_dir, &batches)).await {
            Ok(()) if entries == 0 => {}
            Ok(()) => tracing::warn!(
                entries,
                "saved pending audit log entries to disk; they will be written to the audit log when the \
                 broker restarts"
            ),
            Err(error) => {
                tracing::error!(%error, lost = entries, "failed to save pending audit log entries to disk; the entries are lost")
            }
        }
    }

    /// Writes entries as one batch and notifies their waiters. Returns the batch if the broker stops before
    /// it is written.
    async fn write_audit_entries(
        &self,
        entries: Vec<PendingAuditEntry>,
        shutdown_deadline: &ShutdownDeadline,
    ) -> Option<AuditEntryBatch> {
        let key = format!("audit-{}", self.access.deps().env.random.uuid());
        let (entries, waiters): (Vec<_>, Vec<_>) = entries
            .into_iter()
            .map(|PendingAuditEntry { entry, on_written: written }| (entry, written))
            .unzip();
        let unwritten_batch =
            self.write_audit_batch(AuditEntryBatch { key, entries }, shutdown_deadline).await;
        for written in waiters.into_iter().flatten() {
            // The waiter may have been dropped.
            let _ = written.send(());
        }
        unwritten_batch
    }

    /// Writes a batch exactly once, retrying transient errors. Returns the batch if the broker stops before
    /// it is written.
    async fn write_audit_batch(
        &self,
        batch: AuditEntryBatch,
        shutdown_deadline: &ShutdownDeadline,
    ) -> Option<AuditEntryBatch> {
        loop {
            let result = tokio::select! {
                biased;
                result = self.append_audit_records(&batch, Instant::now() + WRITE_TIMEOUT) => result,
                () = shutdown_deadline.clone() => return Some(batch),
            };
            self.access.task_failures().record_until_success(
                "writing the audit log",
                TaskSubject::Broker,
                &result,
            );
            match result {
                Ok(()) => return None,
                Err(error) if !error.retriable() => {
                    let lost = batch.entries.len();
                    tracing::error!(%error, lost, "failed to write audit log entries, they are lost");
                    return None;
                }
                Err(error) => tracing::warn!(%error, "failed to write audit log entries, retrying"),
            }
            tokio::select! {
                () = shutdown_deadline.clone() => return Some(batch),
                () = tokio::time::sleep(RETRY_BACKOFF) => {}
            }
        }
    }

    fn append_audit_records<'a>(
        &'a self,
        AuditEntryBatch { key, entries }: &'a AuditEntryBatch,
        deadline: Instant,
    ) -> BoxFuture<'a, Result<(), ApiError>> {
        Box::pin(async move {
            let config = TopicConfig {
                retention_ms: Some(AUDIT_RETENTION_MS),
                max_batch_bytes: BASELINE_BATCH_BYTES_MAX,
                description: "who did what".to_owned(),
                ..TopicConfig::default()
            };
            let overridden = ["retention_ms", "max_batch_bytes"];
            self.topics
                .ensure_internal_topic("the audit log", topic_name::AUDIT, 1, config, &overridden, deadline)
                .await?;
            let key = IdempotencyKey::new_internal(key)?;
            let records = entries.iter().map(|(time_ms, text)| UnencodedRecord {
                value: Some(Bytes::from(text.clone())),
                timestamp_ms: *time_ms,
                ..UnencodedRecord::default()
            });
            let item = ProduceItem {
                topic: topic_name::AUDIT.to_owned(),
                partition: Some(PartitionIndex(0)),
                payload: ProducePayload::Records(records.collect()),
            };
            let options = ProduceWriteOptions::durable(deadline);
            let outcomes = self.append([(0, item)], Some(&key), options).await;
            outcomes.into_iter().try_for_each(|outcome| outcome.result.map(drop))
        })
    }
}
