//! [`MirrorContext`], the state that the tasks of one mirror share on one broker.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use api::{
    Api, DEFAULT_METADATA_TIMEOUT, Mirror, MirrorChange, MirrorId, MirrorSpec, MirrorState, MirrorTopicState,
    PartitionCopyState, PartitionRoutingScope, RequestContext, SourceKind,
};
use engine::metadata::image::{MetadataImage, Topic};
use engine::metadata::mirror::MirrorFence;
use engine::runtime::{Env, Random};
use futures::StreamExt as _;
use futures::future::{BoxFuture, ready};
use tokio::sync::{Mutex, watch};
use tokio::time::{Instant, timeout};
use wire::api_error::ApiError;
use wire::error_code::ErrorCode;
use wire::ids::{PartitionIndex, TopicId, TopicIdPartition, TopicPartition};

use crate::altair_source::AltairSource;
use crate::fetch_queue::FetchQueue;
use crate::mirror_memory::MirrorMemory;
use crate::progress::ProgressTable;
use crate::schema_conflicts::SchemaConflicts;
use crate::source::{
    FetchPosition, OpenSource, SOURCE_TIMEOUT, Source, SourceConfig, SourceCredentials, SourceMetadata,
};

/// Maximum number of concurrent requests in [`run_all`].
const MAX_CONCURRENT_REQUESTS: usize = 64;
/// Interval at which tasks check the state of their mirror and the leadership of this broker.
pub(crate) const POLL_INTERVAL: Duration = Duration::from_millis(100);

/// A client for the source of a mirror.
pub(crate) struct SourceClient {
    pub(crate) reader: Arc<dyn Source>,
    /// The same client if the source is an Altair cluster, for the calls that Kafka lacks.
    pub(crate) altair: Option<Arc<AltairSource>>,
}

impl SourceClient {
    pub(crate) fn open(spec: &MirrorSpec, env: &Env, open_kafka: OpenSource) -> Result<Self, ApiError> {
        let source = &spec.source;
        let credentials = match source.credentials.login() {
            api::SourceCredentials::None | api::SourceCredentials::Certificate(..) => None,
            api::SourceCredentials::Token(token) => Some(SourceCredentials::Token(token.0.clone())),
            api::SourceCredentials::Password { user, password, mechanism } => {
                Some(SourceCredentials::Password {
                    user: user.clone(),
                    password: password.0.clone(),
                    mechanism: Some(mechanism.name().to_owned()),
                })
            }
        };
        let (tls, ca_pem) = (source.tls || source.ca_pem.is_some(), source.ca_pem.clone());
        let certificate = source.credentials.certificate().cloned();
        let config =
            SourceConfig { addresses: source.addresses.clone(), credentials, tls, ca_pem, certificate };
        if source.kind == SourceKind::Kafka {
            return Ok(Self { reader: open_kafka(&config, env)?, altair: None });
        }
        let altair = Arc::new(AltairSource::open(&config, spec.topics.clone(), env)?);
        Ok(Self { reader: altair.clone(), altair: Some(altair) })
    }
}

/// The state that the tasks of one mirror share. It is replaced when the mirror's spec changes.
pub(crate) struct MirrorContext {
    pub(crate) api: Api,
    pub(crate) random: Random,
    pub(crate) memory: MirrorMemory,
    pub(crate) images: watch::Receiver<Arc<MetadataImage>>,
    pub(crate) id: MirrorId,
    pub(crate) spec: MirrorSpec,
    pub(crate) source_cluster: String,
    pub(crate) source: SourceClient,
    pub(crate) progress: Arc<ProgressTable>,
    pub(crate) fetches: FetchQueue,
    /// Locked while a fetch copies the registry.
    pub(crate) schemas: Mutex<SchemaConflicts>,
}

/// A topic that is being copied.
#[derive(Clone)]
pub(crate) struct CopiedTopic {
    pub(crate) local: Arc<Topic>,
    /// The topic's ID in the source. Empty if the source has no topic IDs.
    pub(crate) source_id: String,
}

impl CopiedTopic {
    pub(crate) fn partitions(&self) -> Vec<TopicIdPartition> {
        let topic = self.local.id;
        self.local
            .partitions
            .iter()
            .map(|partition| TopicIdPartition { topic, partition: partition.index })
            .collect()
    }

    pub(crate) fn position(&self, partition: PartitionIndex, offset: u64) -> FetchPosition {
        let partition = TopicPartition { topic: self.local.name.clone(), partition };
        FetchPosition { partition, topic_id: self.source_id.clone(), offset }
    }
}

/// Why a partition cannot be copied.
pub(crate) enum CopyError {
    /// The copy resumes after a backoff.
    Transient(ApiError),
    /// Continuing could corrupt the copy, so the topic must be stopped with this reason.
    Stop(String),
}

impl From<ApiError> for CopyError {
    fn from(error: ApiError) -> Self {
        Self::Transient(error)
    }
}

impl MirrorContext {
    pub(crate) fn image(&self) -> Arc<MetadataImage> {
        self.images.borrow().clone()
    }

    pub(crate) fn mirror(&self) -> Result<Arc<Mirror>, ApiError> {
        self.image().mirrors.by_id(self.id).cloned().ok_or_else(|| not_ready("the mirror was deleted"))
    }

    /// Returns the topics that are being copied, ordered by name.
    pub(crate) fn copied_topics(&self) -> Vec<CopiedTopic> {
        let image = self.image();
        let entries = image.mirrors.by_id(self.id).into_iter().flat_map(|mirror| mirror.topics.values());
        let copying = entries.filter(|entry| entry.state == MirrorTopicState::Copying);
        let topics = copying.filter_map(|entry| {
            let local = image.topic_by_id(entry.local?)?.clone();
            let origin = image.mirrors.topic(local.id)?.origin.as_ref()?.topic;
            Some(CopiedTopic {
                local,
                source_id: if origin.is_nil() { String::new() } else { origin.to_string() },
            })
        });
        topics.collect()
    }

    /// Returns the fence for the writes that are prepared in `state`.
    pub(crate) fn fence(&self, state: MirrorState) -> MirrorFence {
        MirrorFence { mirror: self.id, state }
    }

    /// Returns the context for a request to this cluster. Fails once the mirror no longer copies. The local image
    /// may be stale, so a write must also run in the scope of a [`MirrorContext::fence`].
    pub(crate) fn local_request(&self) -> Result<RequestContext, ApiError> {
        if !self.mirror()?.state.is_copying() {
            return Err(not_ready("the mirror is no longer copying"));
        }
        let context = RequestContext::internal("mirror", local_deadline());
        Ok(RequestContext { routing_scope: PartitionRoutingScope::Cluster, ..context })
    }

    pub(crate) async fn apply(&self, change: MirrorChange) -> Result<(), ApiError> {
        self.api.mirrors.apply(self.id, change, local_deadline()).await
    }

    pub(crate) async fn stop_topic(
        &self,
        name: &str,
        local: Option<TopicId>,
        reason: String,
    ) -> Result<(), ApiError> {
        tracing::error!(topic = name, reason, "stopped mirroring a topic");
        self.apply(MirrorChange::StopTopic { name: name.to_owned(), local, reason }).await
    }

    /// Requests the state of each partition from its leader.
    pub(crate) async fn partition_states(&self, topics: &[CopiedTopic]) -> PartitionStates {
        let ids = topics.iter().map(|topic| topic.local.id).collect();
        let states = self.api.mirrors.partition_states(ids, local_deadline()).await;
        let mut by_name = BTreeMap::new();
        for topic in topics {
            for id in topic.partitions() {
                let name = TopicPartition { topic: topic.local.name.clone(), partition: id.partition };
                by_name.insert(name, states.get(&id).copied());
            }
        }
        PartitionStates(by_name)
    }

    /// Returns the source's metadata, or an error if its addresses now belong to another cluster.
    pub(crate) async fn source_metadata(&self) -> Result<SourceMetadata, ApiError> {
        let metadata = call_source(self.source.reader.metadata()).await?;
        if metadata.cluster_id != self.source_cluster {
            let (found, expected) = (&metadata.cluster_id, &self.source_cluster);
            let message = format!("the source addresses belong to cluster {found}, not to {expected}");
            return Err(ApiError::new(ErrorCode::MirrorSource, message));
        }
        Ok(metadata)
    }
}

/// The state of each local partition of some topics. `None` if the partition's leader did not respond.
pub(crate) struct PartitionStates(pub(crate) BTreeMap<TopicPartition, Option<PartitionCopyState>>);

impl PartitionStates {
    pub(crate) fn get(&self, partition: &TopicPartition) -> Result<PartitionCopyState, ApiError> {
        let state = self.0.get(partition).copied().flatten();
        state.ok_or_else(|| not_ready(format!("partition {partition} has no leader in this cluster")))
    }
}

pub(crate) fn local_deadline() -> Instant {
    Instant::now() + DEFAULT_METADATA_TIMEOUT
}

pub(crate) fn not_ready(message: impl Into<String>) -> ApiError {
    ApiError::new(ErrorCode::NotReady, message)
}

/// Applies a timeout to a call to the source.
pub(crate) fn call_source<'a, T: 'a>(
    call: impl Future<Output = Result<T, ApiError>> + Send + 'a,
) -> BoxFuture<'a, Result<T, ApiError>> {
    call_source_within(SOURCE_TIMEOUT, call)
}

pub(crate) fn call_source_within<'a, T: 'a>(
    limit: Duration,
    call: impl Future<Output = Result<T, ApiError>> + Send + 'a,
) -> BoxFuture<'a, Result<T, ApiError>> {
    Box::pin(async move {
        let timed_out =
            || ApiError::new(ErrorCode::Unavailable, "the source cluster did not respond in time");
        timeout(limit, call).await.unwrap_or_else(|_| Err(timed_out()))
    })
}

/// Runs all requests, also after one has failed, and returns the first error.
pub(crate) fn run_all<'a, F>(requests: Vec<F>) -> BoxFuture<'a, Result<(), ApiError>>
where
    F: Future<Output = Result<(), ApiError>> + Send + 'a,
{
    let results = futures::stream::iter(requests).buffer_unordered(MAX_CONCURRENT_REQUESTS);
    Box::pin(results.fold(Ok(()), |first: Result<(), ApiError>, result| ready(first.and(result))))
}

/// Prefixes an error's message with the `subject` that could not be copied.
pub(crate) fn prefix_error(subject: &str, error: ApiError) -> ApiError {
    ApiError { message: format!("cannot copy {subject}: {}", error.message), ..error }
}

/// Like [`prefix_error`] for a consumer group or a queue, which the operator can exclude.
pub(crate) fn group_error(subject: &str, error: ApiError) -> ApiError {
    let mut error = prefix_error(subject, error);
    if error.code == ErrorCode::GroupLimit {
        error
            .message
            .push_str(" (raise limits.consumer_groups or limits.consumer_group_bytes in this cluster)");
    } else if !error.retriable() {
        error.message.push_str(" (to skip it, update the mirror to exclude the group)");
    }
    error
}
