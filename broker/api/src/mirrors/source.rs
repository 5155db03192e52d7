//! The requests that a cluster serves as the source of a mirror.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use engine::metadata::image::{MetadataImage, Topic};
use engine::metadata::mirror::{MirrorCommand, MirrorSpec, SealToken, TopicOrigin, TopicRole};
use engine::security::{CLUSTER_RESOURCE, WILDCARD, key_digest};
use futures::future::BoxFuture;
use tokio::time::Instant;
use uuid::Uuid;
use wire::api_error::ApiError;
use wire::error_code::ErrorCode;
use wire::ids::{Offset, TopicId};
use wire::topic_pattern::TopicPattern;

use super::MirrorLayer;
use super::admin::wait_deadline;
use super::partition_states::{PartitionCopyState, partitions_of};
use super::validate::check_patterns;
use crate::routing::replica_lookup::unknown_topic;
use crate::topics::reject_internal_topic;
use crate::{ListScheduledRecordsQuery, Operation, RequestContext, invalid};

/// How long a request waits for unsealed partitions to become writable.
const UNSEAL_TIMEOUT: Duration = Duration::from_secs(2);
/// Number of delayed records that are listed at a time.
const DELAYED_PAGE_SIZE: usize = 1_000;

/// The topics that a cluster offers to a mirror.
#[derive(Debug, Clone)]
pub struct SourceDescription {
    /// The id of the cluster.
    pub cluster_id: Uuid,
    /// The highest schema id that the cluster has assigned.
    pub last_schema_id: u32,
    /// The topics, ordered by name.
    pub topics: Vec<SourceTopic>,
    /// The patterns that can match topics that the caller may not read. They depend only on the ACLs, so they
    /// do not reveal whether such a topic exists.
    pub restricted_patterns: Vec<String>,
}

/// One topic of a [`SourceDescription`].
#[derive(Debug, Clone)]
pub struct SourceTopic {
    /// The topic.
    pub topic: Arc<Topic>,
    /// Its role.
    pub role: TopicRole,
    /// The topic that it is, or was, a copy of.
    pub origin: Option<TopicOrigin>,
    /// The partitions by index, if they were requested. `None` if the leader did not respond.
    pub partitions: Vec<Option<PartitionCopyState>>,
}

/// A request to make topics read-only for a switchover.
#[derive(Debug, Clone)]
pub struct SealTopicsRequest {
    /// The switchover attempt.
    pub token: SealToken,
    /// The topics.
    pub topics: Vec<TopicId>,
    /// If true, the topics are sealed even if they have delayed records, which are never copied.
    pub force: bool,
}

/// The client ID with which a mirror connects to an Altair source.
pub const MIRROR_CLIENT_ID: &str = "altair-mirror";
/// Precedes the digest of the cluster ID in the reason of an error. The target of a mirror parses this text.
const FINGERPRINT_PREFIX: &str = "cluster fingerprint ";

/// True if `error` has the fingerprint of another cluster than `cluster_id`. Older brokers send no fingerprint.
#[must_use]
pub fn is_from_other_cluster(error: &ApiError, cluster_id: &str) -> bool {
    error.reason.strip_prefix(FINGERPRINT_PREFIX).is_some_and(|digest| digest != key_digest(cluster_id))
}

impl MirrorLayer {
    /// Adds a digest of the cluster ID to the error that asks a mirror to log in. The mirror can then recognize
    /// its source before it sends credentials, and an unauthenticated client does not learn the ID.
    #[must_use]
    pub fn add_cluster_fingerprint(&self, context: &RequestContext, error: ApiError) -> ApiError {
        if error.code != ErrorCode::LoginRequired || &*context.client_id != MIRROR_CLIENT_ID {
            return error;
        }
        error.reason(format!("{FINGERPRINT_PREFIX}{}", key_digest(&self.image().cluster_id.to_string())))
    }

    /// Describes the topics that match `patterns` and that the caller may read, from the latest metadata.
    ///
    /// # Errors
    /// `Denied` if the caller may not read a topic that is named exactly; `NotSupported`; `NoQuorum`.
    pub fn describe_source(
        &self,
        context: &RequestContext,
        patterns: Vec<String>,
        with_partitions: bool,
    ) -> BoxFuture<'_, Result<SourceDescription, ApiError>> {
        let names: Vec<&str> =
            patterns.iter().map(String::as_str).filter(|text| !TopicPattern::is_pattern(text)).collect();
        let admitted = self.access.admit(context, Operation::DescribeMirrorSource, &names);
        let context = context.clone();
        self.access.run_admitted(admitted, async move {
            check_patterns(&patterns)?;
            self.require_support(context.deadline).await?;
            // The mirror treats a missing topic as deleted, so a stale image must not be used.
            self.access.deps().metadata.refresh(context.deadline).await?;
            let (image, spec) = (self.image(), MirrorSpec { topics: patterns, ..MirrorSpec::default() });
            let is_offered = |topic: &&Arc<Topic>| {
                spec.covers(&topic.name)
                    && !topic.is_restoring()
                    && image.mirrors.role(topic.id) != TopicRole::Detached
                    && self.access.is_allowed(&context, Operation::Fetch, &topic.name)
            };
            let offered: Vec<Arc<Topic>> = image.live_topics().filter(is_offered).cloned().collect();
            let ids: Vec<TopicId> =
                offered.iter().map(|topic| topic.id).filter(|_| with_partitions).collect();
            let states = self.partition_states(ids, context.deadline).await;
            let describe = |topic: Arc<Topic>| {
                let partitions =
                    if with_partitions { partitions_of(&image, &[topic.id]) } else { Vec::new() };
                SourceTopic {
                    role: image.mirrors.role(topic.id),
                    origin: image.mirrors.topic(topic.id).and_then(|state| state.origin.clone()),
                    partitions: partitions.iter().map(|id| states.get(id).copied()).collect(),
                    topic,
                }
            };
            let topics = offered.into_iter().map(describe).collect();
            let mut restricted_patterns = spec.topics.clone();
            restricted_patterns.retain(|text| {
                TopicPattern::is_pattern(text) && !self.access.may_read_pattern(&context, text)
            });
            Ok(SourceDescription {
                restricted_patterns,
                cluster_id: image.cluster_id,
                last_schema_id: image.schemas.last_id(),
                topics,
            })
        })
    }

    /// The highest schema id that this broker knows to be assigned.
    pub fn last_schema_id(&self) -> u32 {
        self.image().schemas.last_id()
    }

    /// Seals topics, pauses their queues and aborts their open transactions. Returns the final end offset of each
    /// partition. The request can be repeated.
    ///
    /// # Errors
    /// `Conflict`, `UnknownTopic` or `Denied` if the switchover cannot succeed; `NotReady` if a partition is not
    /// sealed yet. After any error, the topics may be sealed.
    pub fn seal_topics(
        &self,
        context: &RequestContext,
        request: SealTopicsRequest,
    ) -> BoxFuture<'_, Result<BTreeMap<TopicId, Vec<Offset>>, ApiError>> {
        let admitted = self.access.admit(context, Operation::SealTopics, &[]);
        let admitted =
            admitted.and_then(|audit| self.authorize_any(context, Operation::SealTopics).map(|()| audit));
        let admitted = admitted
            .map(|audit| audit.with_resources(&self.access, topic_names(&self.image(), &request.topics)));
        let context = context.clone();
        self.access.run_admitted(admitted, async move {
            let (SealTopicsRequest { token, topics, force }, deadline) = (request, context.deadline);
            self.access.deps().metadata.refresh(deadline).await?;
            let mut image = self.image();
            if let Some(id) =
                topics.iter().find(|id| image.topic_by_id(**id).is_none_or(|t| t.deleted_ms.is_some()))
            {
                return Err(unknown_topic(&id.to_string()));
            }
            let names = self.authorize_topics(&context, Operation::SealTopics, &image, &topics)?;
            for queue in image.queues_reading(&topics) {
                self.access.authorize(&context, Operation::PauseQueue, &queue.name.0)?;
            }
            // The mirror would silently skip the offsets of a group that the caller may not describe.
            for (id, group) in image.consumer_groups.all().iter() {
                if group.offsets.iter().any(|(topic, _)| topics.contains(topic)) {
                    self.access.authorize(&context, Operation::FetchOffsets, &id.0)?;
                }
            }
            let blocking = if force { BTreeSet::new() } else { names };
            if !holds_seal(&image, token, &topics) {
                self.reject_delayed_records(&blocking, deadline).await?;
                self.propose(MirrorCommand::Seal(token, topics.clone()), deadline).await?;
                image = self.image();
            }
            let not_sealed = |what: String| {
                ApiError::new(
                    ErrorCode::NotReady,
                    format!("{what} is not sealed (read-only) for the switchover yet"),
                )
            };
            if !holds_seal(&image, token, &topics) {
                return Err(not_sealed("a topic".to_owned()));
            }
            let states =
                self.wait_for_partitions(&image, &topics, |state| state.is_final, wait_deadline(deadline));
            let states = states.await.map_err(|pending| {
                let name = image.topic_by_id(pending.topic).map_or("", |topic| topic.name.as_str());
                not_sealed(format!("partition {name}/{}", pending.partition))
                    .reason("the partition has no leader, or a transaction marker has not been written")
            })?;
            // A delayed record may have been accepted between the first check and the seal.
            self.reject_delayed_records(&blocking, deadline).await?;
            let mut ends: BTreeMap<TopicId, Vec<Offset>> = BTreeMap::new();
            states.iter().for_each(|(id, state)| ends.entry(id.topic).or_default().push(state.end));
            Ok(ends)
        })
    }

    /// Releases the seal of a cancelled switchover attempt, even if that seal has not arrived yet.
    ///
    /// # Errors
    /// `Denied`, or any error of a metadata change.
    pub fn unseal_topics(
        &self,
        context: &RequestContext,
        token: SealToken,
        mut topics: Vec<TopicId>,
    ) -> BoxFuture<'_, Result<(), ApiError>> {
        let admitted = self.access.admit(context, Operation::UnsealTopics, &[]);
        let admitted =
            admitted.and_then(|audit| self.authorize_any(context, Operation::UnsealTopics).map(|()| audit));
        let admitted =
            admitted.map(|audit| audit.with_resources(&self.access, topic_names(&self.image(), &topics)));
        let context = context.clone();
        self.access.run_admitted(admitted, async move {
            self.access.deps().metadata.refresh(context.deadline).await?;
            let image = self.image();
            // The mirror may have dropped topics since it sealed them.
            let held = image.mirrors.topics().filter(|(_, state)| {
                state.role == TopicRole::Sealed && state.seal.is_some_and(|holder| token.supersedes(holder))
            });
            topics.extend(held.map(|(id, _)| id));
            topics.retain(|id| image.topic_by_id(*id).is_some());
            topics.sort_unstable();
            topics.dedup();
            if topics.is_empty() {
                return Ok(());
            }
            self.authorize_topics(&context, Operation::UnsealTopics, &image, &topics)?;
            self.make_writable(MirrorCommand::Unseal(token, topics.clone()), &topics, context.deadline).await
        })
    }

    /// Makes sealed or detached topics writable. The operator must ensure that no other cluster accepts their
    /// writes.
    ///
    /// # Errors
    /// `UnknownTopic`; `Conflict` if a topic belongs to a mirror of this cluster.
    pub fn release_topics(
        &self,
        context: &RequestContext,
        topics: Vec<String>,
    ) -> BoxFuture<'_, Result<(), ApiError>> {
        let admitted = self.access.admit(context, Operation::ReleaseTopics, &[CLUSTER_RESOURCE]);
        let existing: Vec<String> =
            topics.iter().filter(|name| self.image().topic(name).is_some()).cloned().collect();
        let deadline = context.deadline;
        self.access.run_admitted(
            admitted.map(|audit| audit.with_resources(&self.access, existing)),
            async move {
                if topics.is_empty() {
                    return Err(invalid(
                        "the request names no topic",
                        "specify the sealed (read-only) topics to make writable",
                    ));
                }
                self.access.deps().metadata.refresh(deadline).await?;
                let (image, mut ids) = (self.image(), Vec::new());
                for name in &topics {
                    ids.push(self.routing.topic(&image, name)?.id);
                }
                self.make_writable(MirrorCommand::Release(ids.clone()), &ids, deadline).await
            },
        )
    }

    async fn make_writable(
        &self,
        command: MirrorCommand,
        topics: &[TopicId],
        deadline: Instant,
    ) -> Result<(), ApiError> {
        self.propose(command, deadline).await?;
        let until = wait_deadline(deadline).min(Instant::now() + UNSEAL_TIMEOUT);
        drop(self.wait_for_partitions(&self.image(), topics, |state| state.is_current, until).await);
        Ok(())
    }

    /// Rejects a caller who may not use the operation on any topic, before the request reveals which ids exist.
    fn authorize_any(&self, context: &RequestContext, operation: Operation) -> Result<(), ApiError> {
        if self.access.is_allowed_on_any(
            &self.access.security(),
            context,
            (operation.permission(), operation.resource()),
        ) {
            return Ok(());
        }
        self.access.authorize(context, operation, WILDCARD)
    }

    /// Authorizes an operation on topics that the request identifies by id, and returns their names.
    fn authorize_topics(
        &self,
        context: &RequestContext,
        operation: Operation,
        image: &MetadataImage,
        topics: &[TopicId],
    ) -> Result<BTreeSet<String>, ApiError> {
        let names = topic_names(image, topics);
        for name in &names {
            self.access.authorize(context, operation, name)?;
            reject_internal_topic(name)?;
        }
        Ok(names)
    }

    /// Fails if a delayed record is scheduled for one of `topics`, because it would never reach the target
    /// cluster. The tick of a cron schedule is exempt: it can race with the seal, and would then block the switchover.
    async fn reject_delayed_records(
        &self,
        topics: &BTreeSet<String>,
        deadline: Instant,
    ) -> Result<(), ApiError> {
        if topics.is_empty() {
            return Ok(());
        }
        let (context, mut after) = (RequestContext::internal("mirror", deadline), String::new());
        loop {
            let query = ListScheduledRecordsQuery { topic: String::new(), limit: DELAYED_PAGE_SIZE, after };
            let page = self.queues.list_scheduled(&context, query).await?;
            if let Some(delayed) =
                page.records.iter().find(|delayed| topics.contains(&delayed.topic) && !delayed.is_tick)
            {
                let message =
                    format!("topic {:?} has pending delayed records in the source cluster", delayed.topic);
                return Err(ApiError::new(ErrorCode::Conflict, message).hint(
                    "wait until the delayed records are delivered, cancel them, or force the switchover; a \
                     forced switchover does not copy pending delayed records",
                ));
            }
            if page.next.is_empty() {
                return Ok(());
            }
            after = page.next;
        }
    }
}

fn topic_names(image: &MetadataImage, topics: &[TopicId]) -> BTreeSet<String> {
    topics.iter().filter_map(|id| image.topic_by_id(*id)).map(|topic| topic.name.clone()).collect()
}

fn holds_seal(image: &MetadataImage, token: SealToken, topics: &[TopicId]) -> bool {
    topics.iter().all(|id| {
        image
            .mirrors
            .topic(*id)
            .is_some_and(|state| state.role == TopicRole::Sealed && state.seal == Some(token))
    })
}
