//! Gathers the facts that the diagnostic rules need from all brokers, with short timeouts. If a broker does
//! not respond, the diagnosis lists the missing facts as unknown.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use diagnostics::{
    BlockingQueueRecord, ConsumerProgress, CrashSuspect, DiagnosisSubject, Endpoint, Facts, Group,
    MembershipChange, Queue, RejectedRecords, SubjectKind,
};
use engine::metadata::image::MetadataImage;
use engine::queue::QueueSettings;
use futures::StreamExt as _;
use futures::future::join_all;
use tokio::time::{Instant, timeout_at};
use wire::collect_map::CollectMap;
use wire::ids::{BrokerId, GroupId, PartitionIndex, TopicIdPartition, TopicPartition};

use super::cluster_facts::{self, BrokerStatuses};
use super::local_broker_facts::{FactsPartitionSelection, MAX_KEY_CHARS};
use super::mirror_facts::{is_standby_queue, topics_with_role};
use crate::cluster::broker_status::BrokerStatusOutcome;
use crate::cluster::monitoring::timeseries::{TimeSeriesScope, sum_series};
use crate::cluster::partition_growth::suspended_topics;
use crate::cluster::status::ClusterAssessment;
use crate::cluster::zone_risks::restrict_to_topic;
use crate::groups::unsubscribed_topics;
use crate::{
    Api, DescribeGroupsRequest, GroupDescription, ListQueueJobsRequest, QueueDescription, RequestContext,
};

/// Timeout for each round of requests.
const ROUND_TIMEOUT: Duration = Duration::from_secs(1);
/// Timeout for listing a partition's segments in remote storage.
const LISTING_TIMEOUT: Duration = Duration::from_secs(4);
/// Maximum number of groups described in one request.
const MAX_GROUPS_PER_REQUEST: usize = 1_000;
/// A diagnosis of the cluster covers this many groups without members.
const MAX_EMPTY_GROUPS: usize = 1_000;
const MAX_EXAMINED_QUEUES: usize = 200;
const MAX_CONCURRENT_QUEUE_REQUESTS: usize = 16;
/// A group is examined in detail only if its oldest unread record is at least this old, in milliseconds.
const LAG_THRESHOLD_MS: u64 = 5_000;
/// Records that a queue lost longer ago than this are not reported, in milliseconds.
const RECENT_LOSS_WINDOW_MS: i64 = 3_600_000;
/// Maximum number of partitions for which detailed facts are requested.
const MAX_EXAMINED_PARTITIONS: usize = 500;

impl Api {
    pub(super) async fn gather_facts(&self, subject: &DiagnosisSubject, deadline: Instant) -> Facts {
        let quorum = self.access.deps().metadata.quorum();
        let round_timeout = self.access.deps().groups.peers().forwarding_timeout(ROUND_TIMEOUT);
        let round_deadline = || deadline.min(Instant::now() + round_timeout);
        // Callers with different permissions share these facts.
        let ClusterAssessment { image, statuses, unusable, is_confirmed, mut conditions, .. } =
            Box::pin(self.assess_cluster(deadline, &|_, _| !self.access.is_security_enabled())).await;
        let (groups, queues, rejected_delayed, mirrored_topics, stored_ends) = tokio::join!(
            self.group_facts(&image, subject, round_deadline()),
            self.queue_facts(&image, subject, round_deadline()),
            self.rejected_delayed_facts(subject, round_deadline()),
            self.mirrored_topic_facts(&image, subject, round_deadline()),
            self.stored_end_fact(&image, subject, deadline.min(Instant::now() + LISTING_TIMEOUT))
        );
        let mut requested = subject_partitions(&image, subject);
        if let Some(partition) = requested.first() {
            restrict_to_topic(&mut conditions, &image, &partition.topic);
        }
        requested.extend(partitions_in_transactions(&image, subject, &queues, self.access.now_ms()));
        let lagging =
            groups.values().flat_map(|group| &group.partitions).filter(|(_, progress)| is_lagging(progress));
        let names: BTreeSet<String> =
            lagging.map(|(name, _)| name.clone()).chain(requested.iter().map(ToString::to_string)).collect();
        let is_wanted =
            |topic: &str, partition: PartitionIndex| names.contains(&format!("{topic}/{partition}"));
        let mut facts =
            cluster_facts::build_facts(&image, &statuses, &unusable, self.access.now_ms(), is_wanted);
        if !is_confirmed {
            let reason = quorum
                .describe_problem()
                .unwrap_or_else(|| "the metadata leader is not responding".to_owned());
            facts.undecided = Some(reason);
        }
        self.add_downtimes(&mut facts);
        facts.conditions = conditions;
        facts.unknown = incomplete_report_notes(&statuses);
        let query = build_facts_query(&groups, requested, subject.kind == SubjectKind::Cluster);
        (facts.groups, facts.queues, facts.rejected_delayed) = (groups, queues, rejected_delayed);
        facts.mirrored_topics = mirrored_topics;
        facts.remote_storage_ends.extend(stored_ends);
        facts.growth_suspended_topics = suspended_topics(&image);
        facts.tiered_topics =
            image.live_topics().filter(|topic| topic.is_tiered()).map(|topic| topic.name.clone()).collect();
        facts.sealed_topics = topics_with_role(&image, crate::TopicRole::Sealed);
        facts.detached_topics = topics_with_role(&image, crate::TopicRole::Detached);
        if subject.kind == SubjectKind::Group && !facts.covers(subject) {
            facts.unknown.push(format!("failed to describe {subject}"));
        }
        let broker_facts = self.collect_broker_facts(&image, &statuses, &query, round_deadline()).await;
        Facts::merge_all([facts].into_iter().chain(broker_facts)).unwrap_or_else(|error| Facts {
            unknown: vec![format!("failed to merge the diagnostic data from the brokers: {error}")],
            ..Facts::empty_at(self.access.now_ms())
        })
    }

    /// If the subject is a tiered partition, returns its name and the end of its segments in remote storage.
    async fn stored_end_fact(
        &self,
        image: &MetadataImage,
        subject: &DiagnosisSubject,
        deadline: Instant,
    ) -> Option<(String, u64)> {
        let remote = self.access.deps().partitions.remote_storage();
        let (topic, index) =
            subject.name.rsplit_once('/').filter(|_| subject.kind == SubjectKind::Partition)?;
        let topic =
            image.topic(topic).filter(|topic| topic.is_tiered() && remote.status().problem.is_none())?;
        let partition = TopicIdPartition { topic: topic.id, partition: PartitionIndex(index.parse().ok()?) };
        let end = timeout_at(deadline, Box::pin(remote.stored_end(partition))).await.ok()?.ok()?;
        Some((subject.name.clone(), end.0))
    }

    /// Requests facts from every reachable broker about itself and the partitions that it leads.
    async fn collect_broker_facts(
        &self,
        image: &MetadataImage,
        statuses: &BrokerStatuses,
        query: &FactsPartitionSelection,
        deadline: Instant,
    ) -> Vec<Facts> {
        let brokers = image
            .brokers
            .keys()
            .filter(|id| statuses.get(*id).is_some_and(|status| *status != BrokerStatusOutcome::Unreachable));
        let requests = brokers.map(|broker: &BrokerId| async move {
            let facts = if *broker == self.access.broker_id {
                timeout_at(deadline, self.local_facts(query)).await.ok()
            } else {
                self.request_facts(*broker, query, deadline).await.ok()
            };
            facts.unwrap_or_else(|| Facts {
                brokers: [(broker.0, diagnostics::Broker { facts_missing: true, ..Default::default() })]
                    .into(),
                unknown: vec![format!("broker {broker} did not report the state of its disk and partitions")],
                ..Facts::empty_at(self.access.now_ms())
            })
        });
        join_all(requests).await
    }

    /// For each broker that is down, fills in when its replicas will be replaced
    /// and, if the metadata has not fenced it yet, since when it has been unreachable.
    fn add_downtimes(&self, facts: &mut Facts) {
        let health = self.access.deps().groups.peers().health();
        let replaced_after = i64::try_from(self.access.deps().config.cluster.replace_after).ok();
        for (id, broker) in facts
            .brokers
            .iter_mut()
            .filter(|(_, broker)| broker.presence == diagnostics::BrokerLiveness::Down)
        {
            let silent_ms =
                health.get(&BrokerId(*id)).and_then(|peer| i64::try_from(peer.silence.as_millis()).ok());
            broker.since_ms = broker.since_ms.or_else(|| Some(facts.time_ms - silent_ms?));
            broker.replaced_ms =
                broker.since_ms.zip(replaced_after).map(|(since, after)| since.saturating_add(after));
        }
    }

    async fn group_facts(
        &self,
        image: &MetadataImage,
        subject: &DiagnosisSubject,
        deadline: Instant,
    ) -> BTreeMap<String, Group> {
        let ids: Vec<String> = match subject.kind {
            SubjectKind::Cluster => image
                .consumer_groups
                .recently_active(MAX_EMPTY_GROUPS)
                .into_iter()
                .map(|(id, _)| id.0.clone())
                .collect(),
            SubjectKind::Group => vec![subject.name.clone()],
            _ => return BTreeMap::new(),
        };
        let context = RequestContext::internal("explain", deadline);
        let mut facts_by_group = BTreeMap::new();
        for groups in ids.chunks(MAX_GROUPS_PER_REQUEST) {
            let request = DescribeGroupsRequest { groups: groups.to_vec(), include_lag: true };
            let described =
                self.groups.describe_groups(&context, request).await.map(|described| described.groups);
            let described = described.unwrap_or_default().into_iter();
            facts_by_group
                .extend(described.filter_map(|entry| Some((entry.id.0, group_to_facts(entry.result.ok()?)))));
        }
        for (name, group) in &mut facts_by_group {
            let entry = image.consumer_groups.get(&wire::ids::GroupId(name.clone()));
            group.emptied_ms = entry.map(|entry| entry.group.idle_since_ms);
            group.unsubscribed_topics =
                entry.map(|entry| unsubscribed_topics(image, entry)).unwrap_or_default();
            let events = self.0.time_series.events(&TimeSeriesScope::Group(name.clone())).into_iter();
            let member_events = events.filter(|event| !event.client.is_empty());
            group.moves = member_events
                .map(|event| MembershipChange {
                    time_ms: event.time_ms,
                    client: event.client,
                    text: event.text,
                })
                .collect();
            // Skip the time series once the deadline has passed: partial counts would suggest a false trend.
            let has_time = Instant::now() < deadline;
            if has_time && group.partitions.values().any(|progress| progress.lag_ms >= LAG_THRESHOLD_MS) {
                let scope = TimeSeriesScope::Group(name.clone());
                let summed = sum_series(self.collect_time_series(&scope, deadline).await);
                let counts = |name: &str| {
                    let series = summed.iter().find(|series| series.name == name);
                    let counts = series.iter().flat_map(|series| &series.counts);
                    counts.map(|count| count.unwrap_or(0)).collect()
                };
                (group.written, group.read) = (counts("written"), counts("committed"));
            }
        }
        facts_by_group
    }

    async fn rejected_delayed_facts(
        &self,
        subject: &DiagnosisSubject,
        deadline: Instant,
    ) -> BTreeMap<String, RejectedRecords> {
        let mut by_topic = BTreeMap::new();
        if !matches!(subject.kind, SubjectKind::Cluster | SubjectKind::Topic) {
            return by_topic;
        }
        let mut records = self.queues.rejected_scheduled(deadline).await;
        records.sort_by_key(|record| record.deliver_at_ms);
        for record in records {
            let error = record.error.as_ref().map(|error| error.message.clone()).unwrap_or_default();
            let oldest = RejectedRecords { count: 0, due_ms: record.deliver_at_ms, error };
            by_topic.entry(record.topic).or_insert(oldest).count += 1;
        }
        by_topic
    }

    /// Finds the record that blocks the most others in a keyed queue. Its key is empty if it cannot be read in time.
    async fn blocking_record_facts(
        &self,
        queue: &QueueDescription,
        deadline: Instant,
    ) -> Option<BlockingQueueRecord> {
        let records =
            queue.partitions.iter().filter_map(|entry| Some((entry, entry.result.as_ref().ok()?.blocking?)));
        let (entry, record) = records.max_by_key(|(_, record)| record.blocked)?;
        let tp = TopicPartition { topic: entry.topic.clone(), partition: entry.partition };
        let key = self.queues.read_record(&tp, record.offset, deadline).await.ok().and_then(|read| read.key);
        Some(BlockingQueueRecord {
            partition: tp.to_string(),
            offset: record.offset,
            key: String::from_utf8_lossy(&key.unwrap_or_default()).chars().take(MAX_KEY_CHARS).collect(),
            blocked: record.blocked,
        })
    }

    /// Finds the crash suspects with the most deliveries. If there are many, they were interrupted together, which
    /// points to none of them.
    async fn top_suspect_facts(&self, queue: &QueueDescription, deadline: Instant) -> Option<CrashSuspect> {
        const MAX_TIED_SUSPECTS: usize = 4;
        let statuses = || queue.partitions.iter().filter_map(|entry| entry.result.as_ref().ok());
        let has_leases = statuses().any(|status| status.leased > 0);
        if statuses().all(|status| status.suspects == 0 && (has_leases || status.waiting == 0)) {
            return None;
        }
        let request = ListQueueJobsRequest {
            queue: queue.queue.name.0.clone(),
            state: "suspect".to_owned(),
            ..ListQueueJobsRequest::default()
        };
        let context = RequestContext::internal("explain", deadline);
        let mut jobs =
            timeout_at(deadline, self.queues.list_queue_jobs(&context, request)).await.ok()?.ok()?.jobs;
        let attempts = jobs.iter().map(|job| job.attempts).max()?;
        jobs.retain(|job| job.attempts == attempts);
        let (top, tied) = jobs.split_first()?;
        // After two crashes, all jobs of a worker have equally many deliveries.
        let max_tied = if attempts > 2 { MAX_TIED_SUSPECTS } else { 0 };
        (attempts > 1 && tied.len() <= max_tied).then(|| CrashSuspect {
            partition: format!("{}/{}", top.topic, top.partition),
            offset: top.offset,
            attempts,
            tied: tied.iter().map(|job| format!("{}/{}@{}", job.topic, job.partition, job.offset)).collect(),
        })
    }

    /// Counts the jobs of an old backlog that workers have postponed without a failure. Only one page of jobs is
    /// examined. If all of them are postponed, the rest are assumed to be too.
    async fn count_postponed_jobs(&self, queue: &QueueDescription, deadline: Instant) -> u64 {
        let statuses = || queue.partitions.iter().filter_map(|entry| entry.result.as_ref().ok());
        let waiting: u64 = statuses().map(|status| status.waiting).sum();
        let is_old = statuses().any(|status| status.oldest_ms >= LAG_THRESHOLD_MS);
        if waiting == 0 || !is_old || queue.queue.settings.push.is_some() {
            return 0;
        }
        let request = ListQueueJobsRequest {
            queue: queue.queue.name.0.clone(),
            state: "retrying".to_owned(),
            ..ListQueueJobsRequest::default()
        };
        let context = RequestContext::internal("explain", deadline);
        let Ok(Ok(page)) = timeout_at(deadline, self.queues.list_queue_jobs(&context, request)).await else {
            return 0;
        };
        let now_ms = self.access.now_ms();
        let not_due = page.jobs.iter().filter(|job| job.next_delivery_ms.is_some_and(|ms| ms > now_ms));
        let count = not_due.filter(|job| job.failures == 0).count();
        if count == page.jobs.len() && !page.next.is_empty() { waiting } else { waiting.min(count as u64) }
    }

    async fn queue_facts(
        &self,
        image: &MetadataImage,
        subject: &DiagnosisSubject,
        deadline: Instant,
    ) -> BTreeMap<String, Queue> {
        let is_selected = |queue: &&Arc<engine::queue::QueueDefinition>| match subject.kind {
            SubjectKind::Cluster => !is_standby_queue(image, queue),
            SubjectKind::Queue | SubjectKind::Subscription | SubjectKind::Group => {
                queue.name == GroupId(subject.name.clone())
            }
            _ => false,
        };
        let queues: Vec<_> =
            image.queues.values().filter(is_selected).take(MAX_EXAMINED_QUEUES).cloned().collect();
        let context = RequestContext::internal("explain", deadline);
        let requests = futures::stream::iter(queues).map(|queue| {
            let describe = self.queues.describe_queue(&context, queue.name.0.clone());
            let topics = image.covered_topics(&queue.settings.topics).into_iter();
            let topics: Vec<String> = topics.map(|topic| topic.name.clone()).collect();
            let is_log_topic_missing =
                queue.settings.log_topic.as_deref().is_some_and(|topic| image.topic(topic).is_none());
            async move {
                let facts = match describe.await {
                    Ok(described) => Queue {
                        blocking: self.blocking_record_facts(&described, deadline).await,
                        top_suspect: self.top_suspect_facts(&described, deadline).await,
                        postponed: self.count_postponed_jobs(&described, deadline).await,
                        ..self::queue_to_facts(described, self.access.now_ms())
                    },
                    // Internal queues cannot be described, so skip them.
                    Err(error) if !error.retriable() => return None,
                    Err(error) => Queue { error: Some(error.message.clone()), ..Queue::default() },
                };
                Some((queue.name.0.clone(), Queue { topics, is_log_topic_missing, ..facts }))
            }
        });
        requests
            .buffer_unordered(MAX_CONCURRENT_QUEUE_REQUESTS)
            .filter_map(std::future::ready)
            .collect()
            .await
    }
}

/// Returns the partitions that the subject consists of, if it is a topic or a partition.
fn subject_partitions(image: &MetadataImage, subject: &DiagnosisSubject) -> Vec<TopicPartition> {
    match subject.kind {
        SubjectKind::Topic => cluster_facts::topic_partitions(image, [subject.name.as_str()]),
        SubjectKind::Partition => {
            let topic = subject.name.rsplit_once('/').map_or("", |(topic, _)| topic);
            let all = cluster_facts::topic_partitions(image, [topic]).into_iter();
            all.filter(|topic_partition| topic_partition.to_string() == subject.name).collect()
        }
        _ => Vec::new(),
    }
}

/// Returns the partitions that a transaction may be blocking: for a queue, those of its topics that are in
/// any unfinished transaction; for the cluster, those in old transactions. A group needs none, because its
/// lag includes blocked records and its lagging partitions are examined anyway.
fn partitions_in_transactions(
    image: &MetadataImage,
    subject: &DiagnosisSubject,
    queues: &BTreeMap<String, Queue>,
    now_ms: i64,
) -> Vec<TopicPartition> {
    let topics: BTreeSet<&String> = queues.values().flat_map(|queue| &queue.topics).collect();
    let mut partitions = Vec::new();
    for (_, transaction) in image.transactions.open().chain(image.transactions.ending()) {
        let age_ms = now_ms.saturating_sub(transaction.state.began_ms().unwrap_or(transaction.changed_ms));
        let is_old = u64::try_from(age_ms).is_ok_and(|age_ms| age_ms >= LAG_THRESHOLD_MS);
        for partition_id in transaction.state.partitions() {
            let Some(topic) = image.topic_by_id(partition_id.topic) else { continue };
            let is_wanted =
                if subject.kind == SubjectKind::Cluster { is_old } else { topics.contains(&topic.name) };
            if is_wanted {
                partitions
                    .push(TopicPartition { topic: topic.name.clone(), partition: partition_id.partition });
            }
        }
    }
    partitions
}

fn is_lagging(progress: &ConsumerProgress) -> bool {
    progress.lag_ms >= LAG_THRESHOLD_MS || progress.error.is_some()
}

/// Builds the query for the partition leaders. For lagging partitions, it asks for the most frequent keys
/// among the unread records.
fn build_facts_query(
    groups: &BTreeMap<String, Group>,
    requested: Vec<TopicPartition>,
    busiest: bool,
) -> FactsPartitionSelection {
    let lagging = groups
        .values()
        .flat_map(|group| &group.partitions)
        .filter(|(_, progress)| progress.lag_ms >= LAG_THRESHOLD_MS);
    let lagging = lagging.filter_map(|(name, progress)| {
        let (topic, partition) = name.rsplit_once('/')?;
        let topic_partition =
            TopicPartition { topic: topic.to_owned(), partition: PartitionIndex(partition.parse().ok()?) };
        Some((topic_partition, progress.committed.or(Some(0))))
    });
    let mut partitions: Vec<_> =
        requested.into_iter().map(|topic_partition| (topic_partition, None)).chain(lagging).collect();
    // If a partition is listed twice, keep the entry that has a group's offset.
    partitions.sort_by(|a, b| (&a.0, a.1.is_none(), a.1).cmp(&(&b.0, b.1.is_none(), b.1)));
    partitions.dedup_by(|b, a| a.0 == b.0);
    partitions.truncate(MAX_EXAMINED_PARTITIONS);
    FactsPartitionSelection { partitions, include_busiest: busiest }
}

fn incomplete_report_notes(statuses: &BrokerStatuses) -> Vec<String> {
    let notes = statuses.iter().filter_map(|(id, status)| match status {
        BrokerStatusOutcome::Unreachable => Some(format!("broker {id} did not respond")),
        BrokerStatusOutcome::Reported(report) if !report.is_partial => None,
        _ => Some(format!("broker {id} runs an older release, which reports only some of its conditions")),
    });
    notes.collect()
}

fn group_to_facts(described: GroupDescription) -> Group {
    let members = described.members.iter().map(|entry| (entry.id, &entry.member)).collect_map();
    let partitions = described.partitions.iter().map(|partition| {
        let owner = partition.owner.and_then(|id| members.get(&id)).map(|member| member.client_id.clone());
        let committed = partition.committed.as_ref();
        let mut progress = ConsumerProgress {
            owner,
            committed: committed.map(|committed| committed.offset.0),
            committed_ms: committed.map(|committed| committed.time_ms),
            ..ConsumerProgress::default()
        };
        match &partition.position {
            Some(Ok(position)) => {
                progress.end = Some(position.high_watermark.0);
                if position.has_unread {
                    (progress.lag, progress.lag_ms) = (position.lag.records, position.lag.ms);
                }
                progress.removed = position.lag.lost;
                let has_resumed = committed.is_some_and(|committed| committed.offset >= position.log_start);
                progress.removed_ms =
                    (has_resumed && position.lag.lost > 0).then_some(partition.loss.time_ms);
            }
            Some(Err(error)) => progress.error = Some(error.message.clone()),
            None => {}
        }
        (partition.topic_partition.to_string(), progress)
    });
    Group {
        paused: described.summary.paused,
        partitions: partitions.collect_map(),
        members: described
            .members
            .iter()
            .map(|entry| (entry.member.client_id.clone(), entry.member.host.clone()))
            .collect(),
        ..Group::default()
    }
}

/// The time that the rate limit requires for this many records, if every request of a subscription is a full batch.
fn min_drain_ms(settings: &QueueSettings, records: u64) -> u64 {
    let batch = settings.push.as_ref().map_or(1, |push| u64::from(push.batch).max(1));
    let deliveries = u32::try_from(records.div_ceil(batch)).unwrap_or(u32::MAX);
    let time =
        settings.rate_limit().map(|rate| rate.interval().saturating_mul(deliveries)).unwrap_or_default();
    u64::try_from(time.as_millis()).unwrap_or(u64::MAX)
}

fn queue_to_facts(described: QueueDescription, now_ms: i64) -> Queue {
    let statuses: Vec<_> =
        described.partitions.iter().filter_map(|partition| partition.result.as_ref().ok()).collect();
    let settings = &described.queue.settings;
    let address = |url: &str| {
        let (scheme, rest) = url.split_once("://").unwrap_or(("", url));
        let host = rest.split(['/', '?', '#']).next().unwrap_or_default();
        format!("{scheme}://{}", host.rsplit('@').next().unwrap_or_default())
    };
    let endpoint = settings.push.as_ref().map(|push| {
        let report = described.endpoint.clone().unwrap_or_default();
        let first_failure = report.attempts.iter().take_while(|attempt| !attempt.error.is_empty()).last();
        let non_empty = |text: &str| (!text.is_empty()).then(|| text.to_owned());
        let fault = non_empty(&report.last_fault);
        Endpoint {
            address: match settings.target_topic() {
                Some(topic) => format!("topic {topic}"),
                None => address(&push.url),
            },
            is_topic: settings.target_topic().is_some(),
            is_open: report.is_circuit_open || report.unreachable_since_ms.is_some(),
            since_ms: report
                .open_since_ms
                .or(report.unreachable_since_ms)
                .or_else(|| first_failure.map(|attempt| attempt.time_ms)),
            // Errors from before the last successful attempt are no longer relevant.
            error: report.attempts.first().map_or_else(|| fault.clone(), |newest| non_empty(&newest.error)),
            fault,
            delivered: report.delivered,
            failed: report.failed,
        }
    });
    let undelivered = statuses.iter().map(|status| status.backlog.saturating_sub(status.leased)).sum();
    Queue {
        rate: settings.rate_limit().map(|rate| rate.to_string()),
        is_rate_limited: statuses.iter().any(|status| status.is_rate_limited),
        min_drain_ms: min_drain_ms(settings, undelivered),
        memory_limited: statuses.iter().map(|status| status.memory_limited).sum(),
        suspects: statuses.iter().map(|status| status.suspects).sum(),
        has_idle_workers: statuses.len() == described.partitions.len()
            && statuses.iter().all(|status| status.has_idle_workers),
        paused: settings.paused.is_some(),
        endpoint,
        open: statuses.iter().map(|status| status.backlog).sum(),
        leased: statuses.iter().map(|status| status.leased).sum(),
        waiting: statuses.iter().map(|status| status.waiting).sum(),
        oldest_ms: statuses.iter().map(|status| status.oldest_ms).max().unwrap_or(0),
        dead: described.dead_letter_count,
        members: described.members.len() as u64,
        removed: statuses
            .iter()
            .filter(|status| now_ms - status.lost_ms < RECENT_LOSS_WINDOW_MS)
            .map(|status| status.lost)
            .sum(),
        error: described
            .partitions
            .iter()
            .find_map(|entry| entry.result.as_ref().err())
            .map(|error| error.message.clone()),
        ..Queue::default()
    }
}
