//! Direct access to one broker by address, whether or not it leads any partition.

use std::sync::Arc;
use std::time::Duration;

use tonic::{Response, Status};
use wire::pb;

use crate::connection_pool::CheckedOutConnection;
use crate::error::ClientError;
use crate::shared_client_state::ClientCore;
use crate::time::ms;

/// A handle that sends requests to one specific broker, without leader routing or retries. Intended for tools
/// that compare replicas. Applications should read with a [`Consumer`](crate::Consumer).
///
/// Each call makes a single attempt, limited by `request_timeout_ms` (plus `max_wait_ms` for a fetch). All
/// calls except [`produce`](Self::produce), `init_producer`, [`restore_records`](Self::restore_records) and
/// [`begin_partition`](Self::begin_partition) are read-only.
#[derive(Debug, Clone)]
pub struct PinnedBroker {
    core: Arc<ClientCore>,
    address: String,
}

impl PinnedBroker {
    pub(crate) fn new(core: Arc<ClientCore>, address: String) -> Self {
        Self { core, address }
    }

    /// Returns the broker's address (`host:port`).
    pub fn address(&self) -> &str {
        &self.address
    }

    /// Fetches committed records from this broker's replicas, whether leaders or followers, except replicas
    /// that are still being copied.
    ///
    /// # Errors
    /// Fails if the broker does not respond or rejects the entire request. Errors for individual partitions
    /// are reported in the response.
    pub async fn fetch(&self, request: pb::FetchRequest) -> Result<pb::FetchResponse, ClientError> {
        let wait = ms(request.max_wait_ms);
        self.call(wait, |connection| async move { connection.broker().fetch(request).await }).await
    }

    async fn call<T, F, Fut>(&self, wait: Duration, call: F) -> Result<T, ClientError>
    where
        F: FnOnce(CheckedOutConnection) -> Fut,
        Fut: Future<Output = Result<Response<T>, Status>>,
    {
        let timeout = ms(self.core.config.request_timeout_ms) + wait;
        Ok(self.core.connections.call(&self.address, timeout, call).await?)
    }
}

macro_rules! calls {
    ($($(#[$doc:meta])* $name:ident($request:ident) -> $answer:ident, $service:ident.$call:ident;)+) => {
        impl PinnedBroker {
            $(
                $(#[$doc])*
                ///
                /// # Errors
                /// Returns [`ClientError::Failed`] if the request definitely had no effect, and
                /// [`ClientError::Unknown`] if it may have taken effect. If the request covers several
                /// partitions, their errors are reported individually in the response.
                pub async fn $name(&self, request: pb::$request) -> Result<pb::$answer, ClientError> {
                    let call = |connection: CheckedOutConnection| async move { connection.$service().$call(request).await };
                    self.call(Duration::ZERO, call).await
                }
            )+
        }
    };
}

calls! {
    /// Writes raw batches once, without retries or ordering guarantees. Intended for tools that test how a
    /// broker handles clients other than this SDK. Applications should write with a
    /// [`Producer`](crate::Producer).
    produce(ProduceRequest) -> ProduceResponse, broker.produce;
    /// Allocates a unique producer ID for batches written with [`produce`](Self::produce).
    init_producer(InitProducerRequest) -> InitProducerResponse, broker.init_producer;
    /// Appends batches, without retries, to a partition of a topic that is being restored. The broker must be
    /// the partition leader.
    restore_records(RestoreRecordsRequest) -> RestoreRecordsResponse, backup.restore_records;
    /// Sets a start offset above 0 for a partition of a topic that is being restored. The partition must
    /// never have contained a record, and the broker must be its leader.
    begin_partition(BeginPartitionRequest) -> BeginPartitionResponse, backup.begin_partition;
    /// Reads a partition for a backup, including transaction markers and open transactions. The broker must
    /// be the partition leader.
    read_partition(ReadPartitionRequest) -> ReadPartitionResponse, backup.read_partition;
    /// Fetches records for a mirror. `max_wait_ms` must be well below `request_timeout_ms`.
    fetch_for_mirror(FetchRequest) -> MirrorFetchResponse, mirror_replication.fetch_for_mirror;
    /// Returns offsets as known to this broker. With `linearizable`, the broker must be the partition leader.
    list_offsets(ListOffsetsRequest) -> ListOffsetsResponse, broker.list_offsets;
    /// Returns this broker's view of the brokers, topics, partitions and leaders.
    metadata(GetMetadataRequest) -> GetMetadataResponse, broker.get_metadata;
}
