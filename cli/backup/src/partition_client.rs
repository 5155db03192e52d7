//! A client for one partition that sends requests to the current leader and retries them.

use std::time::Duration;

use bytes::Bytes;
use client::{ClientError, PinnedBroker};
use tokio::time::{Instant, sleep, timeout_at};
use wire::api_error::ApiError;
use wire::error_code::ErrorCode;
use wire::ids::ProducerId;
use wire::pb;
use wire::pb::partition_offset_query::At;

use crate::cluster_clients::ClusterClients;
use crate::manifest_format::CompactionProgress;

/// How long a fetch waits on the broker for records that are not committed yet.
const FETCH_MAX_WAIT_MS: u32 = 500;
const MIN_RETRY_BACKOFF: Duration = Duration::from_millis(50);
const MAX_RETRY_BACKOFF: Duration = Duration::from_secs(2);

/// A client for one partition. Caches the address of the leader.
#[derive(Debug)]
pub(crate) struct PartitionClient {
    cluster: ClusterClients,
    topic: String,
    index: u32,
    leader: Option<String>,
    /// True if [`PartitionClient::fetch`] returns the log as stored, with markers and open transactions.
    /// Requires feature level 12.
    pub(crate) reads_raw_log: bool,
}

/// The state of a partition as its leader reports it.
#[derive(Debug, Clone, Copy)]
pub(crate) struct LeaderReportedLogState {
    /// The log end, including open transactions.
    pub(crate) end: u64,
    pub(crate) transactional: bool,
    pub(crate) compaction: CompactionProgress,
}

/// Fetched record batches, in storage format.
#[derive(Debug)]
pub(crate) struct FetchedBatches {
    pub(crate) batches: Bytes,
    pub(crate) topic_id: String,
}

impl PartitionClient {
    pub(crate) fn new(cluster: &ClusterClients, topic: &str, index: u32) -> Self {
        Self { cluster: cluster.clone(), topic: topic.to_owned(), index, leader: None, reads_raw_log: false }
    }

    /// The name used in messages: `topic/index`.
    pub(crate) fn name(&self) -> String {
        format!("{}/{}", self.topic, self.index)
    }

    /// The maximum time to wait without progress.
    pub(crate) fn timeout(&self) -> Duration {
        self.cluster.timeout
    }

    /// Fetches complete batches, starting with the one that contains `offset`.
    ///
    /// # Errors
    /// `OffsetOutOfRange` if `offset` is before the log start or after the log end.
    pub(crate) async fn fetch(&mut self, offset: u64, max_bytes: u32) -> Result<FetchedBatches, ApiError> {
        if self.reads_raw_log {
            let response = self.read_raw_log(offset, max_bytes).await?;
            return Ok(FetchedBatches { batches: response.batches, topic_id: response.topic_id });
        }
        self.with_retries(async |broker, topic, partition| {
            let item = pb::PartitionFetch { topic, partition, offset, max_bytes, leader_epoch: 0 };
            let request = pb::FetchRequest {
                partitions: vec![item],
                max_bytes,
                max_wait_ms: FETCH_MAX_WAIT_MS,
                gaps: true,
                ..Default::default()
            };
            let fetched =
                broker.fetch(request).await?.partitions.pop().ok_or_else(missing_partition_error)?;
            match fetched.error {
                Some(error) => Err(to_client_error(error)),
                None => Ok(FetchedBatches { batches: fetched.batches, topic_id: fetched.topic_id }),
            }
        })
        .await
    }

    /// Fetches the partition's log end, transaction flag and compaction state. Requires feature level 12.
    pub(crate) async fn state(&mut self) -> Result<LeaderReportedLogState, ApiError> {
        let response = self.read_raw_log(0, 0).await?;
        let compaction = CompactionProgress {
            offset: response.compacted_offset,
            tombstones: response.tombstones_offset,
            running: response.compacting,
        };
        Ok(LeaderReportedLogState {
            end: response.end_offset,
            transactional: response.transactional,
            compaction,
        })
    }

    async fn read_raw_log(
        &mut self,
        offset: u64,
        max_bytes: u32,
    ) -> Result<pb::ReadPartitionResponse, ApiError> {
        self.with_retries(async |broker, topic, partition| {
            broker.read_partition(pb::ReadPartitionRequest { topic, partition, offset, max_bytes }).await
        })
        .await
    }

    /// Fetches the log start offset.
    pub(crate) async fn start_offset(&mut self) -> Result<u64, ApiError> {
        self.list_offset(At::Earliest(true)).await
    }

    /// Fetches the offset after the last record that was acknowledged before this call.
    pub(crate) async fn end_offset(&mut self) -> Result<u64, ApiError> {
        self.list_offset(At::Latest(true)).await
    }

    async fn list_offset(&mut self, at: At) -> Result<u64, ApiError> {
        self.with_retries(async |broker, topic, partition| {
            let query = pb::PartitionOffsetQuery { topic, partition, at: Some(at) };
            let request = pb::ListOffsetsRequest { partitions: vec![query], linearizable: true };
            let found =
                broker.list_offsets(request).await?.partitions.pop().ok_or_else(missing_partition_error)?;
            found.error.map_or(Ok(found.offset), |error| Err(to_client_error(error)))
        })
        .await
    }

    /// Sets the start offset of a partition that has never had a record.
    pub(crate) async fn set_start_offset(&mut self, offset: u64) -> Result<(), ApiError> {
        self.with_retries(async |broker, topic, partition| {
            broker.begin_partition(pb::BeginPartitionRequest { topic, partition, offset }).await.map(drop)
        })
        .await
    }

    /// Allocates a new ID for an idempotent producer.
    pub(crate) async fn init_producer(&mut self) -> Result<ProducerId, ApiError> {
        let response = self
            .with_retries(async |broker, _, _| broker.init_producer(pb::InitProducerRequest::default()).await)
            .await?;
        Ok(ProducerId(response.producer_id))
    }

    /// Appends batches without retrying, and returns the offset of the first record.
    ///
    /// # Errors
    /// The error of the single attempt. The next call looks up the leader again.
    pub(crate) async fn append(&mut self, batches: Bytes) -> Result<u64, ApiError> {
        let broker = self.leader_client().await?;
        let request = pb::RestoreRecordsRequest { topic: self.topic.clone(), partition: self.index, batches };
        let written = broker.restore_records(request).await;
        written.map(|written| written.base_offset).map_err(|error| self.update_leader(error.into_api()))
    }

    /// Retries an idempotent request until it succeeds, fails permanently or times out.
    async fn with_retries<T>(
        &mut self,
        send: impl AsyncFn(PinnedBroker, String, u32) -> Result<T, ClientError>,
    ) -> Result<T, ApiError> {
        let mut deadline = Instant::now() + self.timeout();
        let mut base_backoff = MIN_RETRY_BACKOFF;
        loop {
            let attempt = async {
                let broker = self.leader_client().await?;
                send(broker, self.topic.clone(), self.index).await.map_err(ClientError::into_api)
            };
            let error = match timeout_at(deadline, attempt).await {
                Ok(Ok(response)) => return Ok(response),
                Ok(Err(error)) => self.update_leader(error),
                Err(_) => return Err(self.stalled_error()),
            };
            let backoff = base_backoff.max(Duration::from_millis(u64::from(error.retry_after_ms)));
            if error.code == ErrorCode::QuotaExceeded {
                // Throttling is not an outage, so it does not count towards the timeout.
                deadline += backoff;
            }
            if !error.retriable() || Instant::now() + backoff >= deadline {
                return Err(error);
            }
            sleep(backoff).await;
            base_backoff = (base_backoff * 2).min(MAX_RETRY_BACKOFF);
        }
    }

    /// The error for a partition that made no progress within [`PartitionClient::timeout`].
    pub(crate) fn stalled_error(&self) -> ApiError {
        let timeout = humantime::format_duration(self.timeout());
        ApiError::new(ErrorCode::Timeout, format!("{} made no progress for {timeout}", self.name()))
            .hint("run the command again to resume, or increase --timeout")
    }

    /// Returns a client for the last known leader of the partition.
    async fn leader_client(&mut self) -> Result<PinnedBroker, ApiError> {
        let address = match &self.leader {
            Some(address) => address.clone(),
            None => self.leader.insert(self.find_leader().await?).clone(),
        };
        Ok(self.cluster.bulk.pinned(address))
    }

    async fn find_leader(&self) -> Result<String, ApiError> {
        let metadata = self.cluster.client.admin().metadata(vec![self.topic.clone()]).await;
        let metadata = metadata.map_err(ClientError::into_api)?;
        let topic = metadata.topics.into_iter().next();
        if let Some(error) = topic.as_ref().and_then(|topic| topic.error.clone()) {
            return Err(error.into());
        }
        let partitions = topic.map(|topic| topic.partitions).unwrap_or_default();
        let leader = partitions.iter().find(|partition| partition.partition == self.index);
        let leader = leader.and_then(|partition| partition.leader);
        let broker = metadata.brokers.into_iter().find(|broker| Some(broker.id) == leader);
        broker.map(|broker| broker.grpc_address).ok_or_else(|| {
            ApiError::new(ErrorCode::NoLeader, format!("partition {} currently has no leader", self.name()))
        })
    }

    /// Updates the cached leader from the error's leader hint. Without a hint, clears it so that the next
    /// request fetches metadata.
    fn update_leader(&mut self, error: ApiError) -> ApiError {
        self.leader = error.leader.as_ref().map(|leader| leader.address.clone());
        error
    }
}

fn to_client_error(error: pb::ErrorDetail) -> ClientError {
    ClientError::Failed(error.into())
}

fn missing_partition_error() -> ClientError {
    ClientError::Unknown(ApiError::new(
        ErrorCode::Internal,
        "the broker's response does not contain the partition",
    ))
}
