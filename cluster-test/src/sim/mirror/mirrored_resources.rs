//! The queue and the schemas of a run with a mirror.

use std::collections::BTreeMap;
use std::time::Duration;

use anyhow::{Result, ensure};
use client::{ErrorCode, NewQueue};
use verify::workload::decode_value;
use wire::pb;

use super::plan::HISTORY_TOPIC;
use super::workload::ClusterClients;
use crate::sim::schema_ledger::{VersionKey, VersionState, registration};

const QUEUE: &str = "q";
const SUBJECT: &str = "s";
/// A worker abandons one in this many records, so that the acknowledgements that the mirror copies have gaps.
const ABANDON_ONE_IN: u64 = 10;

impl ClusterClients {
    pub(super) async fn create_queue(&self) -> Result<()> {
        let queue = NewQueue::new(QUEUE).topic(HISTORY_TOPIC).lease(Duration::from_secs(2));
        let queue = queue.backoff(Duration::from_millis(10)..=Duration::from_millis(100));
        match self.client.queues().create_queue(queue).await {
            Err(error) if error.code() != ErrorCode::GroupModeDiffers => Err(error.into()),
            _ => Ok(()),
        }
    }

    pub(super) async fn require_paused_queue(&self) -> Result<()> {
        let queues = self.client.queues().list_queues(pb::ListQueuesRequest::default()).await?.queues;
        ensure!(queues.iter().any(|queue| queue.name == QUEUE && !queue.paused.is_empty()), "{queues:?}");
        Ok(())
    }

    /// Receives one batch from the queue, and acknowledges most of its records.
    pub(super) async fn process_queue(&self) -> Result<()> {
        let (context, cluster) = (&self.context, self.cluster);
        let is_paused = || context.state().paused_queue == Some(cluster);
        let was_paused = is_paused();
        let requested_at = context.state().deliveries.now();
        let request = pb::ReceiveRequest {
            queue: QUEUE.to_owned(),
            max_records: 200,
            wait_ms: 200,
            ..Default::default()
        };
        let records = self.client.queues().receive(request).await?.records;
        if was_paused && is_paused() && !records.is_empty() {
            context.report_violation(format!("queue-paused: the copy in {cluster:?} delivered records"));
        }
        let (mut values, mut settlements) = (Vec::new(), Vec::new());
        for leased in records {
            let value = decode_value(leased.record.and_then(|stored| stored.record?.value).as_deref());
            let checked = context.state().deliveries.check_delivery(cluster, value, requested_at);
            context.report_failure("queue-progress", checked);
            if context.stop.is_cancelled() || self.random.range(0..ABANDON_ONE_IN) > 0 {
                context.state().deliveries.begin_finish(value);
                values.push(value);
                settlements.push(pb::Settlement {
                    lease: leased.lease,
                    outcome: Some(pb::settlement::Outcome::Done(true)),
                });
            }
        }
        if settlements.is_empty() {
            return Ok(());
        }
        let request = pb::SettleRequest { queue: QUEUE.to_owned(), settlements };
        let rejected = self.client.queues().settle(request).await?.refused;
        for (index, value) in (0_u32..).zip(values) {
            if rejected.iter().all(|error| error.at != index) {
                context.state().deliveries.confirm_finish(cluster, value);
            }
        }
        Ok(())
    }

    /// Registers a new schema. After an error, the next call registers the same schema.
    pub(super) async fn register_schema(&self) -> Result<VersionKey> {
        let number = self.context.state().schemas.versions.len() as u64;
        let version = self.client.schemas().register_schema(registration(SUBJECT, number)).await?;
        let checked = self.context.state().schemas.record_version(&version);
        self.context.report_failure("same-schema", checked);
        Ok((version.subject, version.version))
    }

    /// Soft-deletes a version, unless it is deleted already.
    pub(super) async fn delete_schema(&self, key: &VersionKey) -> Result<()> {
        let request = self.context.state().schemas.begin_deletion(key, VersionState::SoftDeleted);
        if let Err(error) = self.client.schemas().delete_subject(request).await {
            let listing = self.client.schemas().export().await?;
            ensure!(listing.iter().any(|version| version.version == key.1 && version.deleted), "{error}");
        }
        self.context.state().schemas.confirm(key, VersionState::SoftDeleted);
        Ok(())
    }

    pub(super) async fn check_registry_is_read_only(&self) {
        if let Ok(version) = self.client.schemas().register_schema(registration(SUBJECT, u64::MAX)).await {
            self.context
                .report_violation(format!("registry-read-only: {:?} accepted {version:?}", self.cluster));
        }
    }

    /// Checks that the registry has every acknowledged version and deletion.
    pub(super) async fn check_schemas(&self) -> Result<()> {
        let before = self.context.state().schemas.versions.clone();
        let listing = self.client.schemas().export().await?;
        let checked = self.context.state().schemas.check_listing(&before, &listing);
        self.context.report_failure("schemas-copied", checked);
        Ok(())
    }

    /// Checks the schemas that were copied before a failover, and imports the others. Otherwise this cluster
    /// would assign their IDs again, which prevents a failback.
    pub(super) async fn import_missing_schemas(&self, source: &Self) -> Result<()> {
        let copied = self.client.schemas().export().await?;
        let checked = self.context.state().schemas.check_listing(&BTreeMap::new(), &copied);
        self.context.report_failure("same-schema", checked);
        let versions = source.client.schemas().export().await?;
        self.client.schemas().import(&versions).await?;
        for version in versions.into_iter().filter(|version| version.deleted) {
            self.delete_schema(&(version.subject, version.version)).await?;
        }
        Ok(())
    }
}
