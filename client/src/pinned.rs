//! Access to one particular broker by its address, whether or not it leads anything.

use std::sync::Arc;
use std::time::Duration;

use tonic::{Response, Status};
use wire::pb;

use crate::connection::Connection;
use crate::core::ClientCore;
use crate::error::ClientError;
use crate::time::ms;

/// Calls to exactly one broker: not routed to leaders and not repeated. For tools that compare replicas;
/// applications read with a [`Consumer`](crate::Consumer).
///
/// Every call has one attempt of `request_timeout_ms`. All calls except [`produce`](Self::produce),
/// [`restore_records`](Self::restore_records) and [`begin_partition`](Self::begin_partition) only read.
#[derive(Debug, Clone)]
pub struct PinnedBroker {
    core: Arc<ClientCore>,
    address: String,
}

impl PinnedBroker {
    pub(crate) fn new(core: Arc<ClientCore>, address: String) -> Self {
        Self { core, address }
    }

    /// The address (`host:port`).
    pub fn address(&self) -> &str {
        &self.address
    }

    /// Committed records of replicas on this broker, leader or not, unless they are still being copied.
    ///
    /// # Errors
    /// The broker did not answer or refused the whole call; the answer has a separate error for each
    /// partition.
    pub async fn fetch(&self, request: pb::FetchRequest) -> Result<pb::FetchResponse, ClientError> {
        let wait = ms(request.max_wait_ms);
        self.call(wait, |connection| async move { connection.broker().fetch(request).await }).await
    }

    async fn call<T, F, Fut>(&self, wait: Duration, call: F) -> Result<T, ClientError>
    where
        F: FnOnce(Connection) -> Fut,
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
                /// [`ClientError::Failed`] when it certainly had no effect, [`ClientError::Unknown`] when it may have had.
                /// If the answer is about several partitions, it has a separate error for each.
                pub async fn $name(&self, request: pb::$request) -> Result<pb::$answer, ClientError> {
                    let call = |connection: Connection| async move { connection.$service().$call(request).await };
                    self.call(Duration::ZERO, call).await
                }
            )+
        }
    };
}

calls! {
    /// Writes batches once as they are, without retries or ordering. For tools that test how a broker handles
    /// clients other than this SDK; applications write with a [`Producer`](crate::Producer).
    produce(ProduceRequest) -> ProduceResponse, broker.produce;
    /// A unique producer id, for batches of [`produce`](Self::produce).
    init_producer(InitProducerRequest) -> InitProducerResponse, broker.init_producer;
    /// Appends batches once to a partition of a topic that is being restored. Only its leader does.
    restore_records(RestoreRecordsRequest) -> RestoreRecordsResponse, backup.restore_records;
    /// Lets a partition of such a topic begin at an offset above 0, if it never had a record. Only its leader does.
    begin_partition(BeginPartitionRequest) -> BeginPartitionResponse, backup.begin_partition;
    /// Reads a partition with its markers and open transactions, for a backup. Only its leader responds.
    read_partition(ReadPartitionRequest) -> ReadPartitionResponse, backup.read_partition;
    /// Offsets as this broker knows them; with `linearizable` only a leader answers.
    list_offsets(ListOffsetsRequest) -> ListOffsetsResponse, broker.list_offsets;
    /// Brokers, topics, partitions and leaders as this broker sees them.
    metadata(GetMetadataRequest) -> GetMetadataResponse, broker.get_metadata;
}
