//! Lists and describes queues, combining the status reported by their partition leaders.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use engine::metadata::image::{MetadataImage, Partition};
use engine::queue::OffsetRanges;
use engine::queue::{PushSettings, QueueDefinition, QueueSettings};
use engine::raft::PeerLiveness;
use engine::security::ResourceKind;
use futures::future::{BoxFuture, join_all, join3};
use tokio::sync::oneshot;
use tokio::time::Instant;
use wire::api_error::ApiError;
use wire::collect_map::CollectMap;
use wire::ids::{BrokerId, Offset, TopicPartition};

use crate::groups::OffsetRangeQuery;
use crate::queues::QueueLayer;
use crate::queues::request_response_types::{
    ListQueuesRequest, QueueDescription, QueuePartitionDescription, QueuePartitionStatus,
};
use crate::queues::runtime::actor::command::QueueCommand;
use crate::queues::unfinished_records::{self, UnfinishedRecords};
use crate::queues::webhook_pusher_interface::WebhookHealthReport;
use crate::routing::replica_lookup;
use crate::{Operation, RequestContext};

/// Maximum wait for the new leader of a partition to report on a queue.
const NEW_LEADER_TIMEOUT: Duration = Duration::from_secs(5);
/// Peers that appear dead are awaited for this long, because they also appear so after this broker has stalled.
const DEAD_PEER_TIMEOUT: Duration = Duration::from_secs(1);
/// Delay before the leaders are asked for their reports again.
const REPORT_RETRY_BACKOFF: Duration = Duration::from_millis(50);
/// Maximum number of recent webhook attempts in a queue description.
const MAX_REPORTED_ATTEMPTS: usize = 20;

/// One broker's report on a queue, covering the partitions that it leads.
#[derive(Debug, Clone, Default)]
pub(crate) struct LeaderQueueReport {
    pub(crate) partitions: BTreeMap<TopicPartition, (QueuePartitionStatus, OffsetRanges)>,
    pub(crate) unfinished: BTreeMap<TopicPartition, UnfinishedRecords>,
    pub(crate) endpoint: Option<WebhookHealthReport>,
    pub(crate) dead_lettered: u64,
    /// Number of discarded records. Set only in a local report.
    pub(crate) discarded: u64,
    /// Status of the requested record: attempt count, state description, and due or lease expiry time.
    pub(crate) record: Option<(u32, String, Option<i64>)>,
}

/// Optional details to include in a [`LeaderQueueReport`].
#[derive(Debug, Clone, Default)]
pub(crate) struct QueueReportOptions {
    pub(crate) record: Option<(TopicPartition, Offset)>,
    pub(crate) with_acked: bool,
    pub(crate) with_unfinished: bool,
}

impl QueueLayer {
    /// Lists queues in name order, without partition status.
    ///
    /// # Errors
    /// Only the errors common to all requests.
    pub fn list_queues(
        &self,
        context: &RequestContext,
        request: ListQueuesRequest,
    ) -> BoxFuture<'_, Result<Vec<QueueDescription>, ApiError>> {
        let context = context.clone();
        self.access.run_admitted(self.access.admit(&context, Operation::ListQueues, &[]), async move {
            let image = self.access.deps().metadata.image();
            let is_listed = |queue: &&Arc<QueueDefinition>| {
                queue.name.0.contains(&request.filter)
                    && (!request.push_only || queue.settings.push.is_some())
                    && self.access.may_describe(&context, ResourceKind::Group, &queue.name.0)
            };
            let queues = image.queues.values().filter(is_listed);
            let describe = |queue: &Arc<QueueDefinition>| {
                self.redact_endpoint(&context, QueueDescription::from_queue(queue.clone(), false))
            };
            Ok(queues.map(describe).collect())
        })
    }

    /// Describes a queue, including its status in each partition as reported by the partition leaders.
    ///
    /// # Errors
    /// `UnknownGroup`, `GroupModeDiffers`.
    pub fn describe_queue(
        &self,
        context: &RequestContext,
        name: String,
    ) -> BoxFuture<'_, Result<QueueDescription, ApiError>> {
        let (deadline, context) = (context.deadline, context.clone());
        self.access.run_admitted(
            self.access.admit(&context, Operation::DescribeQueue, &[&name]),
            async move {
                let queue = self.find_user_queue(&name, deadline).await?;
                let options = QueueReportOptions::default();
                let (reports, members, dead_letter_count) = join3(
                    self.leader_reports(&queue, &options, deadline),
                    self.queue_members(&queue, deadline),
                    self.count_dead_letters(&queue, deadline),
                )
                .await;
                let image = self.access.deps().metadata.image();
                let mut description = QueueDescription::from_queue(queue.clone(), false);
                description.members = members.unwrap_or_default().members;
                let mut statuses = BTreeMap::new();
                for report in reports {
                    description.dead_letter_count += report.dead_lettered;
                    merge_endpoint_report(&mut description.endpoint, report.endpoint);
                    statuses.extend(report.partitions);
                }
                for topic in image.covered_topics(&queue.settings.topics) {
                    for partition in &topic.partitions {
                        let tp = TopicPartition { topic: topic.name.clone(), partition: partition.index };
                        let no_report = || replica_lookup::redirect_to_leader(&image, topic, partition);
                        let result = statuses.remove(&tp).map(|(status, _)| status).ok_or_else(no_report);
                        description.partitions.push(QueuePartitionDescription {
                            topic: tp.topic,
                            partition: tp.partition,
                            result,
                        });
                    }
                }
                // Each leader counts only the records that it dead-lettered itself, so prefer the count from the
                // dead-letter topic.
                if let Some(count) = dead_letter_count {
                    description.dead_letter_count = count;
                }
                self.add_ages(&image, &mut description.partitions, deadline).await;
                Ok(self.redact_endpoint(&context, description))
            },
        )
    }

    /// Redacts a description for the caller. Without permission on the subscription, the endpoint's full URL,
    /// which may contain a secret, and its responses are hidden.
    pub(crate) fn redact_endpoint(
        &self,
        context: &RequestContext,
        description: QueueDescription,
    ) -> QueueDescription {
        let QueueDescription { queue, .. } = &description;
        let Some(push) = &queue.settings.push else { return description };
        if self.access.may_describe(context, ResourceKind::Subscription, &queue.name.0) {
            return description;
        }
        let push = PushSettings { url: redact_url(&push.url), ..push.clone() };
        let settings = QueueSettings { push: Some(push), ..queue.settings.clone() };
        let queue = Arc::new(QueueDefinition { settings, ..QueueDefinition::clone(queue) });
        let endpoint =
            description.endpoint.map(|report| WebhookHealthReport { attempts: Vec::new(), ..report });
        QueueDescription { queue, endpoint, ..description }
    }

    /// Fills in the age of the oldest unacknowledged record of each partition.
    async fn add_ages(
        &self,
        image: &MetadataImage,
        partitions: &mut [QueuePartitionDescription],
        deadline: Instant,
    ) {
        let backlogged = |partition: &&mut QueuePartitionDescription| {
            partition.result.as_ref().is_ok_and(|status| status.backlog > 0)
        };
        let mut backlogged: Vec<&mut QueuePartitionDescription> =
            partitions.iter_mut().filter(backlogged).collect();
        let query = |partition: &&mut QueuePartitionDescription| OffsetRangeQuery {
            topic_partition: TopicPartition {
                topic: partition.topic.clone(),
                partition: partition.partition,
            },
            age_at_offset: partition.result.as_ref().ok().map(|status| Offset(status.floor)),
            timestamp_ms: None,
        };
        let queries: Vec<OffsetRangeQuery> = backlogged.iter().map(query).collect();
        let ages = self.groups.offset_ranges(image, &queries, false, deadline).await;
        for (partition, bounds) in backlogged.iter_mut().zip(ages) {
            if let (Ok(status), Ok(bounds)) = (&mut partition.result, bounds) {
                status.oldest_ms = bounds.age_ms.unwrap_or_default();
            }
        }
    }

    /// The status of a queue in each partition whose leader responds.
    pub(crate) async fn partition_statuses(
        &self,
        queue: &QueueDefinition,
        deadline: Instant,
    ) -> BTreeMap<TopicPartition, QueuePartitionStatus> {
        let reports = self.leader_reports(queue, &QueueReportOptions::default(), deadline).await;
        reports
            .into_iter()
            .flat_map(|report| report.partitions)
            .map(|(tp, (status, _))| (tp, status))
            .collect_map()
    }

    /// Collects reports on a queue from all of its partition leaders that respond.
    ///
    /// During a leader change, no broker reports the partition, and sums over the reports would be too low. This method
    /// therefore waits for the new leader, for at most half of the caller's remaining time.
    pub(crate) async fn leader_reports(
        &self,
        queue: &QueueDefinition,
        query: &QueueReportOptions,
        deadline: Instant,
    ) -> Vec<LeaderQueueReport> {
        let started = Instant::now();
        let retry_deadline =
            started + (deadline.saturating_duration_since(started) / 2).min(NEW_LEADER_TIMEOUT);
        loop {
            let image = self.access.deps().metadata.image();
            let reports = self.request_leader_reports(&image, queue, query, deadline).await;
            let awaits_leader = image.covered_topics(&queue.settings.topics).into_iter().any(|topic| {
                topic.partitions.iter().any(|partition| {
                    let tp = TopicPartition { topic: topic.name.clone(), partition: partition.index };
                    query.record.as_ref().is_none_or(|(requested, _)| *requested == tp)
                        && !reports.iter().any(|report| report.partitions.contains_key(&tp))
                        && self.can_elect_leader(&image, partition, started.elapsed())
                })
            });
            let is_deleted = || self.find_queue(&image, &queue.name.0).is_none();
            if !awaits_leader || is_deleted() || Instant::now() + REPORT_RETRY_BACKOFF >= retry_deadline {
                return reports;
            }
            tokio::time::sleep(REPORT_RETRY_BACKOFF).await;
        }
    }

    /// True if a majority of the partition's replicas appear to be running.
    fn can_elect_leader(&self, image: &MetadataImage, partition: &Partition, waited: Duration) -> bool {
        let running = partition.replicas.iter().filter(|replica| {
            !image.is_lost(**replica)
                && image.broker(replica.broker).is_some_and(|broker| !broker.fenced)
                && (waited < DEAD_PEER_TIMEOUT
                    || self.access.deps().groups.peers().liveness(replica.broker) != PeerLiveness::Dead)
        });
        running.count() > partition.replicas.len() / 2
    }

    /// Asks each partition leader in `image` once for its report on a queue, and returns the responses.
    pub(super) async fn request_leader_reports(
        &self,
        image: &MetadataImage,
        queue: &QueueDefinition,
        query: &QueueReportOptions,
        deadline: Instant,
    ) -> Vec<LeaderQueueReport> {
        let requests = self.leaders_of_queue(image, queue).into_iter().map(|leader: BrokerId| async move {
            if leader == self.access.broker_id {
                Some(self.local_queue_report(queue, query).await)
            } else {
                self.remote_queue_report(leader, &queue.name.0, query, deadline).await.ok()
            }
        });
        join_all(requests).await.into_iter().flatten().collect()
    }

    /// Builds this broker's report on a queue.
    pub(crate) async fn local_queue_report(
        &self,
        queue: &QueueDefinition,
        query: &QueueReportOptions,
    ) -> LeaderQueueReport {
        let endpoint = self.registry.pusher().and_then(|pusher| pusher.report(queue));
        let mut report = LeaderQueueReport { endpoint, ..LeaderQueueReport::default() };
        let Some(task) = self.registry.task_handle(queue.id) else { return report };
        let confirmed = match query.with_unfinished {
            true => self.confirm_led_partitions(queue).await,
            false => BTreeMap::new(),
        };
        let (reply, response) = oneshot::channel();
        if task.send(QueueCommand::GetStatus(query.with_acked, reply)).await
            && let Ok((partitions, dead, discarded)) = response.await
        {
            (report.partitions, report.dead_lettered, report.discarded) = (partitions, dead, discarded);
        }
        if query.with_unfinished {
            let mut remaining = unfinished_records::MAX_RETRIES;
            // A partition is reported completely or not at all.
            report.partitions.retain(|tp, _| {
                let Some(replica) = confirmed.get(tp) else { return false };
                let id = replica.topic_partition();
                let unfinished =
                    unfinished_records::export(queue, (id, replica), remaining, self.access.now_ms());
                remaining -= unfinished.retries.len();
                report.unfinished.insert(tp.clone(), unfinished);
                true
            });
        }
        if let Some((tp, offset)) = &query.record {
            let (reply, response) = oneshot::channel();
            if task.send(QueueCommand::GetRecordStatus(tp.clone(), offset.0, reply)).await {
                let found = response.await.ok().flatten();
                report.record =
                    found.map(|(attempts, state, until_ms)| (attempts, state.to_owned(), until_ms));
            }
        }
        report
    }
}

/// Reduces a URL to its scheme and host. An ellipsis, which no valid URL contains, marks the omission, so
/// that the result is not mistaken for the full URL.
fn redact_url(url: &str) -> String {
    let (scheme, rest) = url.split_once("://").unwrap_or(("", url));
    let host = rest.split(['/', '?']).next().unwrap_or_default();
    if host.len() == rest.len() { url.to_owned() } else { format!("{scheme}://{host}/…") }
}

/// Merges another broker's report on an endpoint into `merged`.
fn merge_endpoint_report(merged: &mut Option<WebhookHealthReport>, other: Option<WebhookHealthReport>) {
    let Some(other) = other else { return };
    let Some(merged) = merged else {
        *merged = Some(other);
        return;
    };
    // Prefer the fault reported by a broker whose circuit breaker is open.
    if merged.last_fault.is_empty() || (other.is_circuit_open && !merged.is_circuit_open) {
        merged.last_fault = other.last_fault;
    }
    merged.is_circuit_open |= other.is_circuit_open;
    // Only one broker probes the endpoint.
    merged.unreachable_since_ms = merged.unreachable_since_ms.or(other.unreachable_since_ms);
    merged.open_since_ms = merged.open_since_ms.into_iter().chain(other.open_since_ms).min();
    merged.in_flight += other.in_flight;
    merged.window += other.window;
    merged.delivered += other.delivered;
    merged.failed += other.failed;
    merged.pause_ms = merged.pause_ms.max(other.pause_ms);
    merged.attempts.extend(other.attempts);
    merged.attempts.sort_by_key(|attempt| std::cmp::Reverse(attempt.time_ms));
    merged.attempts.truncate(MAX_REPORTED_ATTEMPTS);
}
