//! Starts, describes and cancels scrubs. Each broker scrubs its own data, and the broker that receives a request
//! calls all others.

use std::collections::{BTreeMap, BTreeSet};

use engine::metadata::feature_level::{self, all_brokers};
use engine::metadata::image::Topic;
use engine::partition::{BrokerScrubReport, ScrubFinding, ScrubOptions, ScrubProgress};
use futures::future::{BoxFuture, join_all};
use prost::Message;
use wire::api_error::ApiError;
use wire::collect_map::CollectMap;
use wire::error_code::ErrorCode;
use wire::ids::{BrokerId, PartitionIndex};

use crate::access::auth::authorize::CLUSTER_RESOURCE;
use crate::routing::peer_rpc::{PeerHandlers, PeerMethod, map_read_error};
use crate::routing::replica_lookup;
use crate::{Api, Operation, RequestContext};

const SCRUB: PeerMethod<ScrubCall, BrokerScrubReport> = PeerMethod::bulk(60);
/// IDs are below this number, so that JavaScript can represent them.
const ID_LIMIT: u64 = 1 << 48;

/// Requests the report of a scrub, after starting or cancelling it. Without an ID, it is the background scrub.
#[derive(Clone, Message)]
struct ScrubCall {
    #[prost(uint64, optional, tag = "1")]
    id: Option<u64>,
    #[prost(message, required, tag = "2")]
    options: ScrubOptions,
    #[prost(bool, tag = "3")]
    starts: bool,
    #[prost(bool, tag = "4")]
    cancels: bool,
}

/// The results of a scrub on all brokers.
#[derive(Debug, Clone, Default)]
pub struct ScrubReport {
    /// `None` for the background scrub.
    pub id: Option<u64>,
    /// The brokers, ordered by ID.
    pub brokers: Vec<BrokerScrubStatus>,
    /// The remaining damage, followed by the repairs. A topic that the caller may not describe has no name.
    pub findings: Vec<ScrubFinding>,
    /// For each topic, the time since which every replica has been verified. Empty while a requested scrub runs.
    pub verified_ms: BTreeMap<String, Option<i64>>,
}

/// The state of a scrub on one broker.
#[derive(Debug, Clone)]
pub struct BrokerScrubStatus {
    /// The broker.
    pub broker: BrokerId,
    /// All zero if the broker did not respond.
    pub progress: ScrubProgress,
    /// Set if the broker did not respond or could not verify everything.
    pub error: Option<ApiError>,
}

pub(super) fn register(handlers: &mut PeerHandlers<Api>) {
    handlers.add(SCRUB, |api, call| async move { Ok(api.call_local_scrub(&call)?) });
}

impl Api {
    /// Starts a scrub without a rate limit on every broker that has selected data.
    ///
    /// # Errors
    /// `UnknownTopic`, `UnknownPartition`, `InvalidRequest`, or the error of a broker if none could start.
    pub fn start_scrub(
        &self,
        context: &RequestContext,
        options: ScrubOptions,
    ) -> BoxFuture<'_, Result<ScrubReport, ApiError>> {
        let admitted = self.access.admit(context, Operation::StartScrub, &[CLUSTER_RESOURCE]);
        let admitted = admitted.map(|audit| audit.with_resources(&self.access, audited_scope(&options)));
        let context = context.clone();
        self.access.run_admitted(admitted, async move {
            self.check_scrub_options(&context, &options)?;
            let id = Some(self.access.deps().env.random.u64() % ID_LIMIT);
            self.call_scrubs(&context, ScrubCall { id, options, starts: true, cancels: false }).await
        })
    }

    /// Describes a requested scrub, or without `id` the current damage and the background scrub.
    ///
    /// # Errors
    /// `UnknownTopic`, or `UnknownJob` if no broker knows the scrub.
    pub fn describe_scrub(
        &self,
        context: &RequestContext,
        id: Option<u64>,
        topic: Option<String>,
    ) -> BoxFuture<'_, Result<ScrubReport, ApiError>> {
        let (admitted, context) =
            (self.access.admit(context, Operation::DescribeScrub, &[CLUSTER_RESOURCE]), context.clone());
        let call = ScrubCall {
            id,
            options: ScrubOptions { topic, ..ScrubOptions::default() },
            ..ScrubCall::default()
        };
        self.access.run_admitted(admitted, async move {
            self.check_scrub_options(&context, &call.options)?;
            self.call_scrubs(&context, call).await
        })
    }

    /// Stops a requested scrub.
    ///
    /// # Errors
    /// `UnknownJob` if no broker knows the scrub.
    pub fn cancel_scrub(
        &self,
        context: &RequestContext,
        id: u64,
    ) -> BoxFuture<'_, Result<ScrubReport, ApiError>> {
        let (admitted, context) =
            (self.access.admit(context, Operation::CancelScrub, &[CLUSTER_RESOURCE]), context.clone());
        let call = ScrubCall { id: Some(id), cancels: true, ..ScrubCall::default() };
        self.access.run_admitted(admitted, async move { self.call_scrubs(&context, call).await })
    }

    fn check_scrub_options(&self, context: &RequestContext, options: &ScrubOptions) -> Result<(), ApiError> {
        let invalid = |message: &str| Err(ApiError::new(ErrorCode::InvalidRequest, message));
        let discards_records = options.skip_lost.is_some() || options.trusted_broker.is_some();
        if discards_records && options.partition.is_none() {
            return invalid("skipping offsets or trusting a broker requires a topic and a partition");
        } else if options.skip_lost.is_some_and(|span| span.first > span.last) {
            return invalid("the first offset to skip is greater than the last");
        } else if options.force && options.skip_lost.is_none() {
            return invalid("force requires the offsets to skip");
        }
        let Some(name) = &options.topic else {
            return options.partition.map_or(Ok(()), |_| invalid("a partition requires a topic"));
        };
        let operation = if discards_records { Operation::DeleteRecords } else { Operation::DescribeTopics };
        self.access.authorize(context, operation, name)?;
        let image = self.access.deps().metadata.image();
        let topic = self.routing.topic(&image, name)?;
        let partition = options
            .partition
            .map(|index| replica_lookup::partition(topic, PartitionIndex(index)))
            .transpose()?;
        match partition.zip(options.trusted_broker) {
            Some((partition, broker)) if partition.replica_on(BrokerId(broker)).is_none() => {
                invalid(&format!("broker {broker} has no replica of {name}/{}", partition.index))
            }
            _ => Ok(()),
        }
    }

    async fn call_scrubs(&self, context: &RequestContext, call: ScrubCall) -> Result<ScrubReport, ApiError> {
        let message = "scrubs are not available until the cluster upgrade is finalized";
        self.access.require_feature_level(feature_level::SCRUB, message, context.deadline).await?;
        let image = self.access.deps().metadata.image();
        let brokers = match call.options.topic.as_ref().filter(|_| !call.starts) {
            Some(name) => brokers_of(self.routing.topic(&image, name)?),
            None => all_brokers(&image),
        };
        let call = &call;
        let responses = join_all(brokers.into_iter().map(|broker| async move {
            match broker == self.access.broker_id {
                true => (broker, self.call_local_scrub(call)),
                false => (
                    broker,
                    self.routing
                        .call_peer(broker, SCRUB, call, context.deadline)
                        .await
                        .map_err(map_read_error),
                ),
            }
        }))
        .await;
        if let Some((_, Err(error))) = responses
            .first()
            .filter(|_| call.id.is_some() && responses.iter().all(|(_, response)| response.is_err()))
        {
            return Err(error.clone());
        }
        let is_visible = |topic: &str| self.access.is_allowed(context, Operation::DescribeTopics, topic);
        let mut report = ScrubReport { id: call.id, ..ScrubReport::default() };
        let reports = responses
            .iter()
            .filter_map(|(broker, response)| Some((*broker, response.as_ref().ok()?)))
            .collect_map();
        if call.id.is_none() || reports.values().all(|report| !report.progress.is_running) {
            let is_selected = |name: &String| match (call.id, &call.options.topic) {
                (Some(_), _) => reports.values().any(|report| report.verified_ms.contains_key(name)),
                (None, only) => only.as_ref().is_none_or(|only| only == name),
            };
            for topic in
                image.live_topics().filter(|topic| is_selected(&topic.name) && is_visible(&topic.name))
            {
                let times = brokers_of(topic)
                    .into_iter()
                    .map(|broker| reports.get(&broker)?.verified_ms.get(&topic.name).copied());
                report
                    .verified_ms
                    .insert(topic.name.clone(), times.min().flatten().filter(|time_ms| *time_ms > 0));
            }
        }
        for (broker, response) in responses {
            let error = response.as_ref().err().cloned();
            let BrokerScrubReport { mut progress, findings, .. } = response.unwrap_or_default();
            let error =
                error.or(progress.error.take().map(|error| ApiError::new(ErrorCode::StorageFault, error)));
            report.brokers.push(BrokerScrubStatus { broker, progress, error });
            report.findings.extend(findings);
        }
        report
            .findings
            .iter_mut()
            .filter(|finding| !is_visible(&finding.topic))
            .for_each(|finding| finding.topic.clear());
        report.findings.sort_by_cached_key(|finding| {
            (finding.state().is_resolved(), finding.topic.clone(), finding.partition)
        });
        Ok(report)
    }

    fn call_local_scrub(&self, call: &ScrubCall) -> Result<BrokerScrubReport, ApiError> {
        let partitions = &self.access.deps().partitions;
        let Some(id) = call.id else { return Ok(partitions.background_scrub_report(&call.options)) };
        if call.starts {
            partitions.start_scrub(id, call.options.clone())?;
        } else if call.cancels {
            partitions.cancel_scrub(id);
        }
        partitions.requested_scrub_report(id).ok_or_else(|| {
            ApiError::new(
                ErrorCode::UnknownJob,
                format!("broker {} does not know scrub {id}", self.access.broker_id),
            )
            .reason("the broker did not start the scrub, has restarted since, or has run many later scrubs")
            .hint("start another scrub")
        })
    }
}

fn brokers_of(topic: &Topic) -> BTreeSet<BrokerId> {
    topic
        .partitions
        .iter()
        .flat_map(|partition| partition.replicas.iter().map(|replica| replica.broker))
        .collect()
}

/// Names the data and the decisions of a scrub for the audit log.
fn audited_scope(options: &ScrubOptions) -> Vec<String> {
    let parts = [
        Some(options.topic.clone().unwrap_or_else(|| CLUSTER_RESOURCE.to_owned())),
        options.partition.map(|partition| format!("partition {partition}")),
        options
            .skip_lost
            .map(|span| format!("skip lost offsets {span}{}", if options.force { " by force" } else { "" })),
        options.trusted_broker.map(|broker| format!("trust broker {broker}")),
    ];
    parts.into_iter().flatten().collect()
}
