//! The Rust SDK for Altair: producers, consumers, consumer groups, queue workers and administration over
//! gRPC.
//!
//! ```no_run
//! # async fn run() -> Result<(), Box<dyn std::error::Error>> {
//! use altair_client::{Client, ClientConfig, ConsumerConfig, ProducerConfig, ProducerRecord};
//!
//! let client = Client::connect(ClientConfig::new(["127.0.0.1:7400"])).await?;
//! let producer = client.producer(ProducerConfig::default())?;
//! let delivery = producer.send(ProducerRecord::new("orders", "42 apples").key("customer-7")).await?;
//! let receipt = delivery.await?;
//! println!("{}/{} at {:?}", receipt.topic, receipt.partition, receipt.offset);
//!
//! let mut consumer = client.consumer(ConsumerConfig::default())?;
//! consumer.assign_topic("orders").await?;
//! for record in consumer.poll(std::time::Duration::from_secs(1)).await? {
//!     println!("{:?}", record.value);
//! }
//! producer.close().await?;
//! # Ok(())
//! # }
//! ```
//!
//! A [`Client`] owns the connection pool and the metadata cache, which its producers and consumers share. All
//! background tasks stop when the last handle is dropped.
//!
//! **Invariant:** a record is reported as [`DeliveryError::Failed`] only if it was definitely not written by
//! any attempt. Every other record that was not acknowledged is reported as [`DeliveryError::Unknown`].

pub mod admin;
mod any_broker_rpc;
mod auth;
mod background_task_set;
pub mod codec;
mod config;
mod connection_pool;
mod consumer;
mod coordinator_cache;
mod error;
mod group;
mod health_check;
mod hedged_requests;
mod key_batcher;
mod key_requests;
mod key_value_settings;
mod metadata;
mod metrics;
mod non_poisoning_locks;
mod producer;
mod queue;
mod random;
mod retry;
mod shared_client_state;
mod single_broker_client;
pub mod testing;
mod time;
mod tls;
mod transport;

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use tokio::time::Instant;

use crate::queue::SettlementSendersByQueue;
use crate::shared_client_state::ClientCore;
use crate::time::ms;

pub use crate::admin::{
    Admin, GroupAdmin, MirrorAdmin, NewQueue, NewQueueWithOptions, NewTopic, QueueAdmin, SchemaRegistry,
    SecurityAdmin, TopicChange, TransactionAdmin,
};
pub use crate::auth::Login;
pub use crate::config::{
    Acks, ClientConfig, Clock, ConsumerConfig, OffsetReset, ProducerConfig, RetryConfig,
};
pub use crate::consumer::{ConsumedRecord, Consumer, Notice, Position};
pub use crate::error::{ClientError, ConfigProblem, ConfigProblems, DeliveryError, SendError};
pub use crate::group::config::{Assignor, GroupConfig, Guarantee};
pub use crate::group::on_message_loop::{AfterError, HandlerError, Problem};
pub use crate::group::{Committer, GroupConsumer, OffsetCommit, OwnedPartition, PendingCommit, Rebalance};
pub use crate::health_check::{BrokerHealth, Health};
pub use crate::key_requests::{Condition, GetOptions, KeyPage, ListKeysOptions, PutReceipt};
pub use crate::key_value_settings::Settings;
pub use crate::metadata::Broker;
pub use crate::metrics::{ConnectionMetrics, ConsumerMetrics, Latency, ProducerMetrics};
pub use crate::producer::delivery_future::{Delivery, RecordMetadata};
pub use crate::producer::partitioner::{KeyHashOrSticky, Partitioner, RoundRobin, Sticky};
pub use crate::producer::transaction::Transaction;
pub use crate::producer::{Producer, ProducerRecord};
pub use crate::queue::{IntoOutcome, Outcome, QueueRecord, QueueWorker, Settled};
pub use crate::single_broker_client::PinnedBroker;
pub use crate::tls::Tls;
pub use crate::transport::{ByteStream, Connect, TcpConnect};
pub use wire::api_error::ApiError;
pub use wire::error_code::ErrorCode;
pub use wire::ids::{PartitionIndex, TopicPartition};
pub use wire::record::{Compression, is_null, null};

/// A client for an Altair cluster, used to create producers, consumers, queue workers and admin handles.
/// Cheap to clone.
#[derive(Debug, Clone)]
pub struct Client {
    core: Arc<ClientCore>,
    queues: Arc<SettlementSendersByQueue>,
}

impl Client {
    /// Validates the configuration, starts a client and waits until it has fetched metadata from one of the
    /// bootstrap brokers.
    ///
    /// # Errors
    /// Returns [`ClientError::Config`] if the configuration is invalid. Otherwise fails if a broker rejects
    /// the client, for example because of invalid credentials, or if no broker responds within three times
    /// `request_timeout_ms`.
    pub async fn connect(config: ClientConfig) -> Result<Self, ClientError> {
        let timeout = ms(config.request_timeout_ms) * 3;
        let client = Self::start(config)?;
        let deadline = Instant::now() + timeout;
        loop {
            match client.core.metadata.refresh(deadline).await {
                Ok(_) => return Ok(client),
                // A cluster that is still starting may briefly refuse connections.
                Err(error) if error.retriable() && Instant::now() + CONNECT_RETRY_BACKOFF < deadline => {
                    tokio::time::sleep(CONNECT_RETRY_BACKOFF).await;
                }
                Err(error) => return Err(error),
            }
        }
    }

    /// Validates the configuration and starts a client without waiting for a broker.
    ///
    /// Must be called from within a Tokio runtime. All producers and consumers of the client run their tasks
    /// on that runtime, regardless of where they are created.
    ///
    /// # Errors
    /// Returns [`ClientError::Config`] if the configuration is invalid or there is no current Tokio runtime.
    pub fn start(config: ClientConfig) -> Result<Self, ClientError> {
        Ok(Self { core: ClientCore::start(config)?, queues: Arc::default() })
    }

    /// Starts a producer.
    ///
    /// # Errors
    /// Returns [`ClientError::Config`] if the configuration is invalid.
    pub fn producer(&self, config: ProducerConfig) -> Result<Producer, ClientError> {
        Producer::start(Arc::clone(&self.core), config)
    }

    /// Starts a standalone consumer. It fetches nothing until partitions are assigned to it.
    ///
    /// # Errors
    /// Returns [`ClientError::Config`] if the configuration is invalid.
    pub fn consumer(&self, config: ConsumerConfig) -> Result<Consumer, ClientError> {
        Consumer::start(Arc::clone(&self.core), config)
    }

    /// Creates a consumer group member. It joins the group when it subscribes to topics.
    ///
    /// # Errors
    /// Returns [`ClientError::Config`] if the configuration is invalid.
    pub fn group_consumer(&self, config: GroupConfig) -> Result<GroupConsumer, ClientError> {
        GroupConsumer::start(Arc::clone(&self.core), config)
    }

    /// Returns a handle for managing consumer groups.
    pub fn groups(&self) -> GroupAdmin {
        GroupAdmin::new(Arc::clone(&self.core))
    }

    /// Returns a worker for the named queue. Create the queue first with [`Client::queues`] or
    /// `altair-cli group create`.
    pub fn queue(&self, name: impl Into<String>) -> QueueWorker {
        QueueWorker::new(Arc::clone(&self.core), Arc::clone(&self.queues), name.into())
    }

    /// Returns a handle for managing queues and webhook subscriptions.
    pub fn queues(&self) -> QueueAdmin {
        QueueAdmin::new(Arc::clone(&self.core))
    }

    /// Returns a handle for managing mirrors, which copy topics from another cluster.
    pub fn mirrors(&self) -> MirrorAdmin {
        MirrorAdmin::new(Arc::clone(&self.core))
    }

    /// Returns a handle for recording the owners of resources and comparing secrets.
    pub fn provisioning(&self) -> admin::ProvisioningAdmin {
        admin::ProvisioningAdmin::new(Arc::clone(&self.core))
    }

    /// Returns the admin operations that verify and repair the stored data.
    #[must_use]
    pub fn scrubs(&self) -> admin::ScrubAdmin {
        admin::ScrubAdmin::new(Arc::clone(&self.core))
    }

    /// Returns a handle for managing cron schedules.
    #[must_use]
    pub fn crons(&self) -> admin::CronAdmin {
        admin::CronAdmin::new(Arc::clone(&self.core))
    }

    /// Returns a handle for managing users, API tokens and ACLs.
    pub fn security(&self) -> SecurityAdmin {
        SecurityAdmin::new(Arc::clone(&self.core))
    }

    /// Returns a handle for the schema registry.
    pub fn schemas(&self) -> SchemaRegistry {
        SchemaRegistry::new(Arc::clone(&self.core))
    }

    /// Returns an encoder and decoder for keys or values of type `T`, which uses the schema registry.
    pub fn codec<T: 'static>(&self, codec: impl codec::Codec<T>) -> codec::TypedCodec<T> {
        codec::TypedCodec::new(self.schemas(), codec)
    }

    /// Returns a handle for inspecting and managing producer transactions.
    pub fn transactions(&self) -> TransactionAdmin {
        TransactionAdmin::new(Arc::clone(&self.core))
    }

    /// Returns a handle for managing topics, partitions and brokers.
    pub fn admin(&self) -> Admin {
        Admin::new(Arc::clone(&self.core))
    }

    /// Returns a handle that sends requests only to the broker at `address` (`host:port`), whether or not it
    /// leads any partition.
    pub fn pinned(&self, address: impl Into<String>) -> PinnedBroker {
        PinnedBroker::new(Arc::clone(&self.core), address.into())
    }

    /// Returns the newest record of a key in a topic with `key_index=true`, or `None` if the key has no record or
    /// was deleted. The result reflects every write that was acknowledged with `acks=all` before the call.
    ///
    /// # Errors
    /// Fails with `NoKeyIndex` or `UnknownTopic`, or if the partition is unavailable or still being indexed after
    /// three times `request_timeout_ms`.
    pub async fn get(
        &self,
        topic: &str,
        key: impl Into<Bytes>,
    ) -> Result<Option<ConsumedRecord>, ClientError> {
        self.get_with(topic, key, GetOptions::default()).await
    }

    /// Like [`get`](Self::get), with options.
    ///
    /// # Errors
    /// Same as [`get`](Self::get).
    pub async fn get_with(
        &self,
        topic: &str,
        key: impl Into<Bytes>,
        options: GetOptions,
    ) -> Result<Option<ConsumedRecord>, ClientError> {
        key_requests::get(&self.core, topic, key.into(), options).await
    }

    /// Returns one page of the keys of a topic with `key_index=true`, in no particular order. A key that exists
    /// from the first page to the last is returned at least once. Only a key that is written meanwhile can repeat.
    ///
    /// # Errors
    /// As [`get`](Self::get), and `InvalidRequest` if the limit is too high or the cursor is from another listing.
    pub async fn list_keys(&self, topic: &str, options: ListKeysOptions) -> Result<KeyPage, ClientError> {
        key_requests::list(&self.core, topic, options).await
    }

    /// Writes a record to a topic with `key_index=true`, and waits until it is committed. The record must have a
    /// key, and no partition or delay. With a [TTL](ProducerRecord::ttl), the key is absent after that time.
    /// Retries do not create duplicates.
    ///
    /// # Errors
    /// [`ClientError::Failed`] if the record was not written, [`ClientError::Unknown`] if it may have been.
    pub async fn put(&self, record: ProducerRecord) -> Result<PutReceipt, ClientError> {
        key_requests::put(&self.core, record, None).await
    }

    /// Like [`put`](Self::put), but writes only if the key meets `condition`. Pass a
    /// [tombstone](ProducerRecord::tombstone) to delete the key conditionally.
    ///
    /// # Errors
    /// As [`put`](Self::put). The code `ConditionFailed` always means that the record was not written and never
    /// will be, also if the client had to retry.
    pub async fn put_if(
        &self,
        record: ProducerRecord,
        condition: Condition,
    ) -> Result<PutReceipt, ClientError> {
        key_requests::put(&self.core, record, Some(condition)).await
    }

    /// Deletes a key by writing a tombstone, whether or not the key exists.
    ///
    /// # Errors
    /// Same as [`put`](Self::put).
    pub async fn delete(&self, topic: &str, key: impl Into<Bytes>) -> Result<PutReceipt, ClientError> {
        self.put(ProducerRecord::tombstone(topic, key)).await
    }

    /// Returns the number of partitions of a topic.
    ///
    /// # Errors
    /// Fails with `UnknownTopic` if the topic does not exist, or if no broker responds.
    pub async fn partitions(&self, topic: &str) -> Result<u32, ClientError> {
        let timeout = ms(self.core.config.request_timeout_ms);
        self.core.metadata.partition_count(topic, Instant::now() + timeout).await
    }

    /// Returns the number of partitions of a topic that the caller is about to write to. If the topic does
    /// not exist and the brokers have `topics.auto_create` enabled, it is created.
    ///
    /// # Errors
    /// Same as [`partitions`](Self::partitions).
    pub async fn partitions_to_write(&self, topic: &str) -> Result<u32, ClientError> {
        match self.partitions(topic).await {
            Err(error) if error.code() == ErrorCode::UnknownTopic => {
                if self.core.try_auto_create_topic(topic).await {
                    self.partitions(topic).await
                } else {
                    Err(error)
                }
            }
            result => result,
        }
    }

    /// Returns the brokers listed in the most recently fetched metadata.
    pub fn brokers(&self) -> Vec<Broker> {
        self.core.metadata.view().brokers.values().cloned().collect()
    }

    /// Returns the cluster ID, or an empty string until the first metadata response arrives.
    pub fn cluster_id(&self) -> String {
        self.core.metadata.view().cluster_id.clone()
    }

    /// Returns the connection metrics, covering all producers and consumers of this client. Cheap enough to
    /// call every second.
    pub fn metrics(&self) -> ConnectionMetrics {
        self.core.connections.metrics()
    }

    /// Probes every known broker and reports whether it responds and with what latency. Intended for
    /// application health checks.
    pub async fn health(&self) -> Health {
        health_check::check(&self.core).await
    }
}

/// Compiles the README example as a documentation test.
#[cfg(doctest)]
#[doc = include_str!("../README.md")]
struct Readme;

/// Backoff between attempts to reach a bootstrap broker.
const CONNECT_RETRY_BACKOFF: Duration = Duration::from_millis(100);
