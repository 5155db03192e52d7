//! [`Source`], the interface through which a mirror reads an Altair or Kafka cluster.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use engine::metadata::mirror::ClientCertificate;
use engine::runtime::Env;
use futures::future::BoxFuture;
use wire::api_error::ApiError;
use wire::ids::TopicPartition;

/// Timeout for every call to the source.
pub(crate) const SOURCE_TIMEOUT: Duration = Duration::from_secs(15);

/// The result of a call to a [`Source`].
pub type SourceResult<'a, T> = BoxFuture<'a, Result<T, ApiError>>;

/// Creates a [`Source`] without connecting to it. Fails if the configuration is invalid.
pub type OpenSource = fn(&SourceConfig, &Env) -> Result<Arc<dyn Source>, ApiError>;

/// Read access to the cluster that a mirror copies.
///
/// The caller puts a deadline on every call and retries it, so each future must be safe to drop at any point.
/// Calls run concurrently, also to the same broker, and a waiting fetch must not delay other calls.
pub trait Source: Send + Sync {
    /// Returns the cluster ID and all topics that the user may see, except internal ones. A topic that exists
    /// but is unavailable must be listed or fail the call, because a missing topic counts as deleted.
    fn metadata(&self) -> SourceResult<'_, SourceMetadata>;

    /// Returns the settings of each of `topics`, in the same order.
    fn topic_settings<'a>(&'a self, topics: &'a [String]) -> SourceResult<'a, Vec<SourceTopicSettings>>;

    /// Reads committed records from the leader at `broker`, an address from [`SourceTopic::leaders`]. Returns
    /// one result for each requested partition, in the same order.
    fn fetch<'a>(
        &'a self,
        broker: &'a str,
        request: SourceFetch,
    ) -> SourceResult<'a, Vec<Result<FetchedPartition, ApiError>>>;

    /// Returns the groups that have committed offsets in the topics, with only those offsets. Fails if the
    /// offsets of any group cannot be read, because a switchover relies on a complete result.
    fn group_offsets<'a>(&'a self, query: &'a GroupOffsetQuery) -> SourceResult<'a, Vec<SourceGroup>>;

    /// Fails with `Denied` if the source's ACLs silently omit groups, queues or schemas that the mirror should copy.
    fn check_visibility<'a>(
        &'a self,
        excluded_groups: &'a BTreeSet<String>,
        with_schemas: bool,
    ) -> SourceResult<'a, ()>;
}

/// The addresses and credentials of a source cluster.
#[derive(Clone, Default, PartialEq, Eq)]
pub struct SourceConfig {
    /// Bootstrap addresses as `host:port`, without a scheme.
    pub addresses: Vec<String>,
    /// The credentials, or `None` for anonymous access.
    pub credentials: Option<SourceCredentials>,
    /// True if connections use TLS.
    pub tls: bool,
    /// The trusted CA certificates in PEM format. `None` selects the system's trust store.
    pub ca_pem: Option<String>,
    /// The client certificate for TLS connections.
    pub certificate: Option<ClientCertificate>,
}

/// Adds advice to an error whose message has a TLS alert with which servers reject a client's certificate.
#[must_use]
pub fn explain_tls_alert(error: ApiError, has_certificate: bool) -> ApiError {
    const ALERTS: [&str; 4] = ["Certificate", "UnknownCA", "DecryptError", "AccessDenied"];
    let alert = error.message.split_once("received fatal alert").map_or("", |(_, alert)| alert);
    match (ALERTS.iter().any(|name| alert.contains(name)), has_certificate) {
        (false, _) => error,
        (true, false) => error.reason("the source requires a client certificate"),
        (true, true) => error.reason(
            "the source rejected the client certificate; check that it has not expired, that the source \
             trusts its CA, and that it includes the intermediate CAs",
        ),
    }
}

/// The credentials for a source cluster. Does not implement `Debug`, so that they cannot be logged.
#[derive(Clone, PartialEq, Eq)]
pub enum SourceCredentials {
    /// A user name and password.
    Password {
        /// The user name.
        user: String,
        /// The password.
        password: String,
        /// Kafka's SASL mechanism: `SCRAM-SHA-256` (also if `None`), `SCRAM-SHA-512` or `PLAIN`.
        mechanism: Option<String>,
    },
    /// An API key or OIDC token.
    Token(String),
}

/// The identity and topics of a source cluster.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct SourceMetadata {
    /// The cluster ID.
    pub cluster_id: String,
    /// The topics by name.
    pub topics: BTreeMap<String, SourceTopic>,
}

/// A topic of a source cluster.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct SourceTopic {
    /// An ID that changes when the topic is recreated. Empty if the source has no topic IDs.
    pub id: String,
    /// The address of each partition's leader, by partition index. `None` while a partition has no leader.
    pub leaders: Vec<Option<String>>,
}

/// The settings of a source topic.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct SourceTopicSettings {
    /// The settings to copy, with the names and value formats of Altair's topic settings.
    pub settings: BTreeMap<String, String>,
    /// The topic's labels.
    pub labels: BTreeMap<String, String>,
    /// The names of settings that are set on the source topic but have no equivalent in Altair.
    pub unsupported: Vec<String>,
}

/// A request for the records of several partitions that have the same leader.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct SourceFetch {
    /// The partitions, in the order in which they use up `max_bytes`.
    pub partitions: Vec<FetchPosition>,
    /// The size limit of the response. The first batch is returned even if it is larger.
    pub max_bytes: u32,
    /// The size limit for each partition.
    pub partition_max_bytes: u32,
    /// How long the source waits if no partition has records.
    pub max_wait: Duration,
}

/// The position from which one partition is fetched.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct FetchPosition {
    /// The partition.
    pub partition: TopicPartition,
    /// The [`SourceTopic::id`] that the caller expects. The partition fails if the source has another ID.
    pub topic_id: String,
    /// The first offset to return.
    pub offset: u64,
}

/// The records and log bounds of one partition.
///
/// An offset outside the log is not an error: the result has no batches, `next_offset` is the requested
/// offset, and the bounds show on which side the offset lies.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct FetchedPartition {
    /// Complete v2 batches with their source offsets, in order. Aborted batches and transaction markers are
    /// omitted, and no batch has the transactional flag. Offsets may have gaps, and the first batch may start
    /// before the requested offset.
    pub batches: Bytes,
    /// The offset to fetch next. Offsets below it that `batches` does not cover hold no committed record.
    pub next_offset: u64,
    /// The log start offset.
    pub log_start: u64,
    /// The high watermark, which includes open transactions.
    pub end_offset: u64,
    /// The leader epoch, or 0 if the source does not report it.
    pub leader_epoch: u64,
    /// Compaction may have removed tombstones below this offset. `None` if the source does not report it.
    pub tombstone_horizon: Option<u64>,
    /// True if compaction removed records between the requested offset and `next_offset`. Set only by sources
    /// that report no `tombstone_horizon`.
    pub has_compacted_gap: bool,
}

/// A request for the committed offsets of all consumer groups.
#[derive(Debug, Clone, Default)]
pub struct GroupOffsetQuery {
    /// The topics, each with its partition count.
    pub topics: BTreeMap<String, u32>,
    /// The groups to omit.
    pub excluded: BTreeSet<String>,
    /// If true, a Kafka source fails while a transaction has pending offsets in the topics. The seal of an Altair
    /// source aborts such transactions.
    pub require_stable: bool,
}

/// The committed offsets of a consumer group in a source cluster.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct SourceGroup {
    /// The group ID.
    pub group_id: String,
    /// The committed offsets.
    pub offsets: Vec<SourceGroupOffset>,
}

/// A group's committed offset in one partition.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct SourceGroupOffset {
    /// The partition.
    pub partition: TopicPartition,
    /// The next offset that the group reads, or [`engine::group::RESET_TO_EARLIEST`].
    pub offset: u64,
    /// The metadata that the consumer committed with the offset.
    pub metadata: String,
}
