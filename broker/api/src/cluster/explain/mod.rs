//! The `explain` API: gathers facts about the cluster and passes them to the rules of the `diagnostics`
//! crate, which derive the causes of a problem.

mod gather;
mod ground;
mod here;
mod told;

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use engine::metadata::image::MetadataImage;
use engine::security::ResourceKind;
use futures::future::BoxFuture;
use tokio::time::{Instant, timeout_at};
use why::{Answer, Facts, Kind, Subject, Thing};
use wire::api_error::ApiError;
use wire::error_code::ErrorCode;
use wire::ids::{BrokerId, GroupId, PartitionIndex};

use crate::access::rights::CLUSTER;
use crate::routes::brokers::unknown_broker;
use crate::routes::route;
use crate::{Api, Operation, RequestContext};

pub(crate) use here::Wanted;
pub(crate) use told::{Snapshot, Told};

/// How long cluster-wide facts are cached and shared between callers. Consoles poll frequently.
const FRESH: Duration = Duration::from_secs(2);
/// Timeout for gathering cluster-wide facts.
const GATHERED_WITHIN: Duration = Duration::from_secs(10);

/// A diagnosis together with the facts that it is based on.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Explained {
    /// The diagnosis, with its causes ranked.
    pub answer: Answer,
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
        subject: Subject,
    ) -> BoxFuture<'_, Result<Explained, ApiError>> {
        let context = context.clone();
        self.serve(self.admit(&context, Operation::Explain, &[]), async move {
            let subject = plain(subject);
            self.check_subject(&context, &subject)?;
            let facts = match subject.kind {
                Kind::Cluster | Kind::Broker => Facts::clone(&*self.snapshot(context.deadline).await?),
                _ => self.gather(&subject, context.deadline).await,
            };
            let facts = self.visible(&context, facts);
            let mut answer = why::explain(&facts, &subject);
            self.0.told.steady(&subject, &mut answer);
            let facts = if self.is_allowed(&context, Operation::InspectBroker, CLUSTER) {
                facts.without_keys()
            } else {
                Facts::at(facts.time_ms)
            };
            Ok(Explained { answer, facts })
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
        kind: Kind,
    ) -> BoxFuture<'_, Result<(i64, Vec<Thing>), ApiError>> {
        let context = context.clone();
        self.serve(self.admit(&context, Operation::ExplainAll, &[]), async move {
            if matches!(kind, Kind::Cluster | Kind::Broker) {
                self.may(&context, Operation::ClusterStatus, CLUSTER)?;
            }
            let facts = Facts::clone(&*self.snapshot(context.deadline).await?);
            let facts = self.visible(&context, facts);
            let mut things = why::each(&facts, kind);
            things.retain(|thing| thing.cause.is_some());
            Ok((facts.time_ms, things))
        })
    }

    async fn snapshot(&self, deadline: Instant) -> Result<Arc<Facts>, ApiError> {
        let looked = timeout_at(deadline, async {
            let mut last = self.0.snapshot.0.lock().await;
            if let Some((_, facts)) = last.as_ref().filter(|(at, _)| at.elapsed() < FRESH) {
                return facts.clone();
            }
            let whole = Subject { kind: Kind::Cluster, name: String::new() };
            // Other callers share these facts, so gather them with the full timeout even if this caller's
            // deadline is sooner.
            let facts = Arc::new(self.gather(&whole, Instant::now() + GATHERED_WITHIN).await);
            *last = Some((Instant::now(), facts.clone()));
            facts
        });
        looked.await.map_err(|_| {
            ApiError::new(ErrorCode::Timeout, "timed out waiting for the brokers to report their status")
        })
    }

    /// Checks that the subject exists and that the caller is authorized to describe it.
    fn check_subject(
        &self,
        context: &RequestContext,
        Subject { kind, name }: &Subject,
    ) -> Result<(), ApiError> {
        let image = self.parts().metadata.image();
        match kind {
            Kind::Cluster => self.may(context, Operation::ClusterStatus, CLUSTER),
            Kind::Broker => {
                self.may(context, Operation::DescribeBroker, CLUSTER)?;
                let id = name.parse().map(BrokerId).map_err(|_| {
                    ApiError::new(ErrorCode::InvalidRequest, format!("{name:?} is not a valid broker id"))
                })?;
                image.broker(id).map(drop).ok_or_else(|| unknown_broker(id))
            }
            Kind::Topic => {
                self.may(context, Operation::DescribeTopics, name)?;
                route::topic(&image, name).map(drop).map_err(|error| self.in_doubt(error))
            }
            Kind::Partition => {
                let parts =
                    name.rsplit_once('/').and_then(|(topic, index)| Some((topic, index.parse().ok()?)));
                let (topic, index) = parts.ok_or_else(|| {
                    ApiError::new(
                        ErrorCode::InvalidRequest,
                        format!("{name:?} is not a valid partition name"),
                    )
                    .hint("use the format TOPIC/NUMBER, for example orders/3")
                })?;
                self.may(context, Operation::DescribeTopics, topic)?;
                let topic = route::topic(&image, topic).map_err(|error| self.in_doubt(error))?;
                route::partition(topic, PartitionIndex(index)).map(drop)
            }
            Kind::Group | Kind::Queue | Kind::Subscription => {
                self.may(context, Operation::DescribeGroups, name)?;
                check_group(&image, *kind, name).map_err(|error| self.in_doubt(error))
            }
        }
    }

    /// Removes the facts that the caller is not authorized to see.
    fn visible(&self, context: &RequestContext, mut facts: Facts) -> Facts {
        if !self.is_secured() {
            return facts;
        }
        let sees = |kind, name: &str| self.sees(context, kind, name);
        let topic_of =
            |partition: &str| partition.rsplit_once('/').map_or(String::new(), |(topic, _)| topic.to_owned());
        facts.partitions.retain(|name, _| sees(ResourceKind::Topic, &topic_of(name)));
        for (name, partition) in &mut facts.partitions {
            if !self.may_read(context, &topic_of(name)) {
                partition.keys.iter_mut().for_each(|key| key.key.clear());
            }
            let hidden =
                partition.transaction.as_mut().filter(|one| !sees(ResourceKind::TransactionalId, &one.id));
            hidden.into_iter().for_each(|transaction| transaction.id.clear());
        }
        facts.rejected_delayed.retain(|topic, _| self.is_allowed(context, Operation::ListScheduled, topic));
        facts.groups.retain(|name, _| sees(ResourceKind::Group, name));
        for group in facts.groups.values_mut() {
            group.partitions.retain(|name, _| sees(ResourceKind::Topic, &topic_of(name)));
        }
        facts.queues.retain(|name, _| sees(ResourceKind::Group, name));
        for (name, queue) in &mut facts.queues {
            queue.topics.retain(|topic| sees(ResourceKind::Topic, topic));
            // An endpoint's error text requires permission on the subscription. Other callers see only the
            // kind of error.
            let endpoint = queue.endpoint.as_mut().filter(|_| !sees(ResourceKind::Subscription, name));
            endpoint.into_iter().for_each(|endpoint| endpoint.error = endpoint.fault.clone());
        }
        if sees(ResourceKind::Cluster, CLUSTER) {
            for disk in facts.brokers.values_mut().filter_map(|broker| broker.disk.as_mut()) {
                disk.topics.retain(|name, _| sees(ResourceKind::Topic, name));
            }
            return facts;
        }
        facts.troubles.retain(|trouble| {
            let kind = [ResourceKind::Topic, ResourceKind::Group].into_iter();
            kind.filter(|kind| kind.name() == trouble.kind).any(|kind| sees(kind, &trouble.about))
        });
        for broker in facts.brokers.values_mut() {
            let why::Broker { presence, since_ms, .. } = *broker;
            *broker = why::Broker { presence, since_ms, ..why::Broker::default() };
        }
        let members = facts.groups.values().flat_map(|group| &group.members);
        let members: BTreeSet<&str> = members.map(|(client, _)| client.as_str()).collect();
        for partition in facts.partitions.values_mut() {
            partition.readers.retain(|reader| members.contains(reader.client.as_str()));
        }
        facts
    }
}

/// Normalizes the subject's name to the form used in facts and diagnoses: `orders/3`, not `orders/03`.
fn plain(Subject { kind, name }: Subject) -> Subject {
    let number = |text: &str| text.parse::<u32>().ok();
    let known = match kind {
        Kind::Broker => number(&name).map(|id| id.to_string()),
        Kind::Partition => {
            let parts = name.rsplit_once('/');
            parts.and_then(|(topic, index)| Some(format!("{topic}/{}", number(index)?)))
        }
        _ => None,
    };
    Subject { kind, name: known.unwrap_or(name) }
}

fn check_group(image: &MetadataImage, kind: Kind, name: &str) -> Result<(), ApiError> {
    let id = GroupId(name.to_owned());
    let queue = image.queues.get(&id);
    let is_there = match kind {
        Kind::Group => queue.is_some() || image.consumer_groups.get(&id).is_some(),
        Kind::Subscription => queue.is_some_and(|queue| queue.settings.push.is_some()),
        _ => queue.is_some(),
    };
    let missing =
        || ApiError::new(ErrorCode::UnknownGroup, format!("{} {name:?} does not exist", kind.name()));
    is_there.then_some(()).ok_or_else(missing)
}
