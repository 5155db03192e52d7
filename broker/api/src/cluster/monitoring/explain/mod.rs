//! The `explain` API: gathers facts about the cluster and passes them to the rules of the `diagnostics`
//! crate, which derive the causes of a problem.

mod cause_cache;
mod cluster_facts;
mod fact_gathering;
mod local_broker_facts;
mod mirror_facts;

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use diagnostics::{Diagnosis, DiagnosisSubject, Facts, SubjectKind, SubjectSummary};
use engine::metadata::image::MetadataImage;
use engine::security::ResourceKind;
use futures::future::BoxFuture;
use tokio::time::{Instant, timeout_at};
use wire::api_error::ApiError;
use wire::error_code::ErrorCode;
use wire::ids::{BrokerId, GroupId, PartitionIndex};

use crate::access::auth::authorize::CLUSTER_RESOURCE;
use crate::cluster::status::redact_conditions;
use crate::routing::describe_brokers::unknown_broker;
use crate::routing::replica_lookup;
use crate::{Api, Operation, RequestContext};

pub(crate) use cause_cache::{ClusterFactsCache, TopCauseCache};
pub(crate) use local_broker_facts::FactsPartitionSelection;

/// How long cluster-wide facts are cached and shared between callers. Consoles poll frequently.
const FACTS_CACHE_TTL: Duration = Duration::from_secs(2);
/// Timeout for gathering cluster-wide facts.
const GATHER_TIMEOUT: Duration = Duration::from_secs(10);

/// A diagnosis together with the facts that it is based on.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct DiagnosisWithFacts {
    /// The diagnosis, with its causes ranked.
    pub diagnosis: Diagnosis,
    /// The facts, with record keys removed. Empty unless the caller has permission to inspect brokers.
    pub facts: Facts,
}

impl Api {
    /// Says what is wrong with something, and why.
    ///
    /// # Errors
    /// There is no such thing.
    ///
    /// # Cancel safety
    /// Cancel safe: this method is read-only.
    pub fn explain(
        &self,
        context: &RequestContext,
        subject: DiagnosisSubject,
    ) -> BoxFuture<'_, Result<DiagnosisWithFacts, ApiError>> {
        let context = context.clone();
        self.access.run_admitted(self.access.admit(&context, Operation::Explain, &[]), async move {
            let subject = normalize_subject(subject);
            self.check_subject(&context, &subject)?;
            let facts = match subject.kind {
                SubjectKind::Cluster | SubjectKind::Broker => {
                    Box::pin(self.discard_outdated_facts(context.deadline)).await;
                    Facts::clone(&*self.cached_cluster_facts(context.deadline).await?)
                }
                _ => self.gather_facts(&subject, context.deadline).await,
            };
            let facts = self.redact_facts(&context, facts);
            let mut diagnosis = diagnostics::explain(&facts, &subject);
            self.0.top_causes.stabilize(&subject, &mut diagnosis);
            let facts = if self.access.is_allowed(&context, Operation::InspectBroker, CLUSTER_RESOURCE) {
                facts.without_keys()
            } else {
                Facts::empty_at(facts.time_ms)
            };
            Ok(DiagnosisWithFacts { diagnosis, facts })
        })
    }

    /// The things of a kind with which something is wrong, each with its worst cause, and when that was so.
    ///
    /// # Errors
    /// `Denied` if `kind` is the cluster or a broker and the caller is not authorized to view the cluster
    /// status.
    pub fn explain_all(
        &self,
        context: &RequestContext,
        kind: SubjectKind,
    ) -> BoxFuture<'_, Result<(i64, Vec<SubjectSummary>), ApiError>> {
        let context = context.clone();
        self.access.run_admitted(self.access.admit(&context, Operation::ExplainAll, &[]), async move {
            if matches!(kind, SubjectKind::Cluster | SubjectKind::Broker) {
                self.access.authorize(&context, Operation::ClusterStatus, CLUSTER_RESOURCE)?;
            }
            let facts = Facts::clone(&*self.cached_cluster_facts(context.deadline).await?);
            let facts = self.redact_facts(&context, facts);
            let mut summaries = diagnostics::explain_each(&facts, kind);
            summaries.retain(|summary| summary.cause.is_some());
            Ok((facts.time_ms, summaries))
        })
    }

    /// Discards cached facts that show a healthy cluster if it is no longer healthy.
    async fn discard_outdated_facts(&self, deadline: Instant) {
        let looks_healthy = |(at, facts): &(Instant, Arc<Facts>)| {
            at.elapsed() < FACTS_CACHE_TTL && facts.conditions.is_empty()
        };
        // While the cache is locked, new facts are being gathered.
        let cache = &self.0.facts_cache.0;
        if cache.try_lock().is_ok_and(|cached| cached.as_ref().is_some_and(looks_healthy))
            && !self.assess_cluster(deadline, &|_, _| false).await.conditions.is_empty()
            && let Ok(mut cached) = cache.try_lock()
        {
            *cached = None;
        }
    }

    async fn cached_cluster_facts(&self, deadline: Instant) -> Result<Arc<Facts>, ApiError> {
        let result = timeout_at(deadline, async {
            let mut cached = self.0.facts_cache.0.lock().await;
            if let Some((_, facts)) =
                cached.as_ref().filter(|(gathered_at, _)| gathered_at.elapsed() < FACTS_CACHE_TTL)
            {
                return facts.clone();
            }
            let cluster = DiagnosisSubject { kind: SubjectKind::Cluster, name: String::new() };
            // Other callers share these facts, so gather them with the full timeout even if this caller's
            // deadline is sooner.
            let facts = Arc::new(self.gather_facts(&cluster, Instant::now() + GATHER_TIMEOUT).await);
            *cached = Some((Instant::now(), facts.clone()));
            facts
        });
        result.await.map_err(|_| {
            ApiError::new(ErrorCode::Timeout, "timed out waiting for the brokers to report their status")
        })
    }

    /// Checks that the subject exists and that the caller is authorized to describe it.
    fn check_subject(
        &self,
        context: &RequestContext,
        DiagnosisSubject { kind, name }: &DiagnosisSubject,
    ) -> Result<(), ApiError> {
        let image = self.access.deps().metadata.image();
        match kind {
            SubjectKind::Cluster => {
                self.access.authorize(context, Operation::ClusterStatus, CLUSTER_RESOURCE)
            }
            SubjectKind::Broker => {
                self.access.authorize(context, Operation::DescribeBroker, CLUSTER_RESOURCE)?;
                let id = name.parse().map(BrokerId).map_err(|_| {
                    ApiError::new(ErrorCode::InvalidRequest, format!("{name:?} is not a valid broker id"))
                })?;
                image.broker(id).map(drop).ok_or_else(|| unknown_broker(id))
            }
            SubjectKind::Topic => {
                self.access.authorize(context, Operation::DescribeTopics, name)?;
                replica_lookup::topic(&image, name)
                    .map(drop)
                    .map_err(|error| self.access.not_ready_if_stale(error))
            }
            SubjectKind::Partition => {
                let parts =
                    name.rsplit_once('/').and_then(|(topic, index)| Some((topic, index.parse().ok()?)));
                let (topic, index) = parts.ok_or_else(|| {
                    ApiError::new(
                        ErrorCode::InvalidRequest,
                        format!("{name:?} is not a valid partition name"),
                    )
                    .hint("use the format TOPIC/NUMBER, for example orders/3")
                })?;
                self.access.authorize(context, Operation::DescribeTopics, topic)?;
                let topic = replica_lookup::topic(&image, topic)
                    .map_err(|error| self.access.not_ready_if_stale(error))?;
                replica_lookup::partition(topic, PartitionIndex(index)).map(drop)
            }
            SubjectKind::Group | SubjectKind::Queue | SubjectKind::Subscription => {
                self.access.authorize(context, Operation::DescribeGroups, name)?;
                check_group(&image, *kind, name).map_err(|error| self.access.not_ready_if_stale(error))
            }
        }
    }

    /// Removes the facts that the caller is not authorized to see.
    fn redact_facts(&self, context: &RequestContext, mut facts: Facts) -> Facts {
        if !self.access.is_security_enabled() {
            return facts;
        }
        let can_see = |kind, name: &str| self.access.may_describe(context, kind, name);
        let topic_of =
            |partition: &str| partition.rsplit_once('/').map_or(String::new(), |(topic, _)| topic.to_owned());
        facts.partitions.retain(|name, _| can_see(ResourceKind::Topic, &topic_of(name)));
        for (name, partition) in &mut facts.partitions {
            if !self.access.may_read(context, &topic_of(name)) {
                partition.keys.iter_mut().for_each(|key| key.key.clear());
            }
            let hidden = partition
                .transaction
                .as_mut()
                .filter(|open_transaction| !can_see(ResourceKind::TransactionalId, &open_transaction.id));
            hidden.into_iter().for_each(|transaction| transaction.id.clear());
        }
        facts
            .rejected_delayed
            .retain(|topic, _| self.access.is_allowed(context, Operation::ListScheduled, topic));
        facts.detached_topics.retain(|topic| can_see(ResourceKind::Topic, topic));
        facts.growth_suspended_topics.retain(|topic| can_see(ResourceKind::Topic, topic));
        facts.sealed_topics.retain(|topic| can_see(ResourceKind::Topic, topic));
        // The reasons describe the source cluster, so they need the same permission as a mirror's status.
        let can_see_mirrors = self.access.is_allowed(context, Operation::MirrorStatus, CLUSTER_RESOURCE);
        facts.mirrored_topics.retain(|topic, _| can_see(ResourceKind::Topic, topic));
        for copy in facts.mirrored_topics.values_mut().filter(|_| !can_see_mirrors) {
            for reason in copy.stopped.iter_mut().chain(&mut copy.unreachable) {
                "see the mirror status for the reason".clone_into(reason);
            }
        }
        redact_tiering(&mut facts, &can_see);
        redact_conditions(&mut facts.conditions, &can_see);
        facts.groups.retain(|name, _| can_see(ResourceKind::Group, name));
        for group in facts.groups.values_mut() {
            group.partitions.retain(|name, _| can_see(ResourceKind::Topic, &topic_of(name)));
        }
        facts.queues.retain(|name, _| can_see(ResourceKind::Group, name));
        for (name, queue) in &mut facts.queues {
            queue.topics.retain(|topic| can_see(ResourceKind::Topic, topic));
            queue.top_suspect.take_if(|record| !can_see(ResourceKind::Topic, &topic_of(&record.partition)));
            if let Some(suspect) = &mut queue.top_suspect {
                suspect.tied.retain(|position| can_see(ResourceKind::Topic, &topic_of(position)));
            }
            queue.blocking.take_if(|record| !can_see(ResourceKind::Topic, &topic_of(&record.partition)));
            let hidden = queue
                .blocking
                .as_mut()
                .filter(|record| !self.access.may_read(context, &topic_of(&record.partition)));
            hidden.into_iter().for_each(|record| record.key.clear());
            // An endpoint's error text requires permission on the subscription. Other callers see only the
            // kind of error.
            let endpoint = queue.endpoint.as_mut().filter(|_| !can_see(ResourceKind::Subscription, name));
            endpoint.into_iter().for_each(|endpoint| endpoint.error = endpoint.fault.clone());
        }
        if can_see(ResourceKind::Cluster, CLUSTER_RESOURCE) {
            for disk in facts.brokers.values_mut().filter_map(|broker| broker.disk.as_mut()) {
                disk.topics.retain(|name, _| can_see(ResourceKind::Topic, name));
            }
            return facts;
        }
        facts.conditions.retain(|condition| condition.topic.is_some());
        facts.conditions.iter_mut().for_each(|condition| condition.error = None);
        facts.troubles.retain(|rejection| {
            let kind = [ResourceKind::Topic, ResourceKind::Group].into_iter();
            kind.filter(|kind| kind.name() == rejection.kind).any(|kind| can_see(kind, &rejection.about))
        });
        for broker in facts.brokers.values_mut() {
            let diagnostics::Broker { presence, since_ms, facts_missing, .. } = *broker;
            *broker =
                diagnostics::Broker { presence, since_ms, facts_missing, ..diagnostics::Broker::default() };
        }
        let members = facts.groups.values().flat_map(|group| &group.members);
        let members: BTreeSet<&str> = members.map(|(client, _)| client.as_str()).collect();
        for partition in facts.partitions.values_mut() {
            partition.readers.retain(|reader| members.contains(reader.client.as_str()));
        }
        facts
    }
}

/// Errors of remote storage can name the bucket and the brokers' account, so they need a cluster permission.
fn redact_tiering(facts: &mut Facts, can_see: &dyn Fn(ResourceKind, &str) -> bool) {
    facts.tiered_topics.retain(|topic| can_see(ResourceKind::Topic, topic));
    facts.tiering_problems.retain(|name, _| {
        name.rsplit_once('/').is_some_and(|(topic, _)| can_see(ResourceKind::Topic, topic))
    });
    let hides_errors = !can_see(ResourceKind::Cluster, CLUSTER_RESOURCE);
    for problem in facts.tiering_problems.values_mut().filter(|_| hides_errors) {
        for error in problem.upload_error.iter_mut().chain(&mut problem.read_error) {
            "the reason requires the describe permission on the cluster".clone_into(error);
        }
    }
}

/// Normalizes the subject's name to the form used in facts and diagnoses: `orders/3`, not `orders/03`.
fn normalize_subject(DiagnosisSubject { kind, name }: DiagnosisSubject) -> DiagnosisSubject {
    let number = |text: &str| text.parse::<u32>().ok();
    let normalized = match kind {
        SubjectKind::Broker => number(&name).map(|id| id.to_string()),
        SubjectKind::Partition => {
            let parts = name.rsplit_once('/');
            parts.and_then(|(topic, index)| Some(format!("{topic}/{}", number(index)?)))
        }
        _ => None,
    };
    DiagnosisSubject { kind, name: normalized.unwrap_or(name) }
}

fn check_group(image: &MetadataImage, kind: SubjectKind, name: &str) -> Result<(), ApiError> {
    let id = GroupId(name.to_owned());
    let queue = image.queues.get(&id);
    let exists = match kind {
        SubjectKind::Group => queue.is_some() || image.consumer_groups.get(&id).is_some(),
        SubjectKind::Subscription => queue.is_some_and(|queue| queue.settings.push.is_some()),
        _ => queue.is_some(),
    };
    let missing =
        || ApiError::new(ErrorCode::UnknownGroup, format!("{} {name:?} does not exist", kind.name()));
    exists.then_some(()).ok_or_else(missing)
}
