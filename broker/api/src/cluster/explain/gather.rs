//! Gathers the facts that the diagnostic rules need from all brokers, with short timeouts. If a broker does
//! not respond, the diagnosis lists the missing facts as unknown.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use engine::metadata::image::MetadataImage;
use futures::StreamExt as _;
use futures::future::join_all;
use tokio::time::{Instant, timeout_at};
use why::{Endpoint, Facts, Group, Kind, Move, Queue, Reading, RejectedRecords, Subject};
use wire::ids::{BrokerId, GroupId, PartitionIndex, TopicPartition};

use super::ground::{self, Words};
use super::here::Wanted;
use crate::cluster::broker_status::StatusAnswer;
use crate::cluster::hour::{HourOf, sum};
use crate::{Api, DescribeGroupsRequest, GroupDescription, QueueDescription, RequestContext};

/// Timeout for each round of requests.
const ROUND: Duration = Duration::from_secs(1);
/// Maximum number of groups described in one request.
const GROUPS_AT_ONCE: usize = 1_000;
const QUEUES_MAX: usize = 200;
const QUEUES_AT_ONCE: usize = 16;
/// A group is examined in detail only if its oldest unread record is at least this old, in milliseconds.
const LATE_MS: u64 = 5_000;
/// Records that a queue lost longer ago than this are not reported, in milliseconds.
const LOST_LATELY_MS: i64 = 3_600_000;
/// Maximum number of partitions for which detailed facts are requested.
const LOOKED_INTO_MAX: usize = 500;

impl Api {
    pub(super) async fn gather(&self, subject: &Subject, deadline: Instant) -> Facts {
        let metadata = &self.parts().metadata;
        let quorum = metadata.quorum();
        let round = || deadline.min(Instant::now() + ROUND);
        let is_confirmed = quorum.lost_for.is_none() && metadata.refresh(round()).await.is_ok();
        let image = metadata.image();
        let words = self.statuses(&image, if is_confirmed { image.version } else { 0 }, round()).await;
        let (groups, queues, rejected_delayed) = tokio::join!(
            self.group_facts(&image, subject, round()),
            self.queue_facts(&image, subject, round()),
            self.rejected_delayed_facts(subject, round())
        );
        let mut named = named(&image, subject);
        named.extend(in_transactions(&image, subject, &queues, self.now_ms()));
        let late =
            groups.values().flat_map(|group| &group.partitions).filter(|(_, reading)| is_late(reading));
        let names: BTreeSet<String> =
            late.map(|(name, _)| name.clone()).chain(named.iter().map(ToString::to_string)).collect();
        let is_wanted =
            |topic: &str, partition: PartitionIndex| names.contains(&format!("{topic}/{partition}"));
        let mut facts = ground::facts(&image, &words, self.now_ms(), is_wanted);
        if !is_confirmed {
            let why = quorum.trouble().unwrap_or_else(|| "the metadata leader is not responding".to_owned());
            facts.undecided = Some(why);
        }
        self.add_silences(&mut facts);
        facts.unknown = silent(&words);
        let wanted = wanted(&groups, named, subject.kind == Kind::Cluster);
        (facts.groups, facts.queues, facts.rejected_delayed) = (groups, queues, rejected_delayed);
        if subject.kind == Kind::Group && !facts.knows(subject) {
            facts.unknown.push(format!("failed to describe {subject}"));
        }
        let more = self.ask_facts(&image, &words, &wanted, round()).await;
        Facts::join([facts].into_iter().chain(more)).unwrap_or_else(|error| Facts {
            unknown: vec![format!("failed to merge the facts from the brokers: {error}")],
            ..Facts::at(self.now_ms())
        })
    }

    /// Requests facts from every reachable broker about itself and the partitions that it leads.
    async fn ask_facts(
        &self,
        image: &MetadataImage,
        words: &Words,
        wanted: &Wanted,
        deadline: Instant,
    ) -> Vec<Facts> {
        let brokers = image
            .brokers
            .keys()
            .filter(|id| words.get(*id).is_some_and(|word| *word != StatusAnswer::Silent));
        let asked = brokers.map(|broker: &BrokerId| async move {
            let told = if *broker == self.me {
                timeout_at(deadline, self.facts_here(wanted)).await.ok()
            } else {
                self.ask_facts_of(*broker, wanted, deadline).await.ok()
            };
            told.unwrap_or_else(|| Facts {
                unknown: vec![format!("broker {broker} did not report the state of its disk and partitions")],
                ..Facts::at(self.now_ms())
            })
        });
        join_all(asked).await
    }

    /// For each broker that is down, fills in when its replicas will be replaced and, if the metadata has not
    /// fenced it yet, since when it has been unreachable.
    fn add_silences(&self, facts: &mut Facts) {
        let health = self.parts().groups.peers().health();
        let replaced_after = i64::try_from(self.parts().config.cluster.replace_after).ok();
        for (id, broker) in
            facts.brokers.iter_mut().filter(|(_, broker)| broker.presence == why::Presence::Down)
        {
            let silent =
                health.get(&BrokerId(*id)).and_then(|peer| i64::try_from(peer.silent.as_millis()).ok());
            broker.since_ms = broker.since_ms.or_else(|| Some(facts.time_ms - silent?));
            broker.replaced_ms =
                broker.since_ms.zip(replaced_after).map(|(since, after)| since.saturating_add(after));
        }
    }

    async fn group_facts(
        &self,
        image: &MetadataImage,
        subject: &Subject,
        deadline: Instant,
    ) -> BTreeMap<String, Group> {
        let all = || image.consumer_groups.all().keys().map(|id| id.0.clone());
        let ids: Vec<String> = match subject.kind {
            Kind::Cluster => all().collect(),
            Kind::Group => all().filter(|id| *id == subject.name).collect(),
            _ => return BTreeMap::new(),
        };
        let context = RequestContext::of_broker("explain", deadline);
        let mut found = BTreeMap::new();
        for groups in ids.chunks(GROUPS_AT_ONCE) {
            let request = DescribeGroupsRequest { groups: groups.to_vec(), lag: true };
            let described = self.describe_groups(&context, request).await.map(|described| described.groups);
            let described = described.unwrap_or_default().into_iter();
            found.extend(described.filter_map(|named| Some((named.id.0, group(named.result.ok()?)))));
        }
        for (name, group) in &mut found {
            let events = self.0.hour.events(&HourOf::Group(name.clone())).into_iter();
            let moves = events.filter(|event| !event.client.is_empty());
            group.moves = moves
                .map(|event| Move { time_ms: event.time_ms, client: event.client, text: event.text })
                .collect();
            // Skip the time series once the deadline has passed: partial counts would suggest a false trend.
            let has_time = Instant::now() < deadline;
            if has_time && group.partitions.values().any(|reading| reading.lag_ms >= LATE_MS) {
                let of = HourOf::Group(name.clone());
                let counted = sum(self.ask_hours(&of, deadline).await);
                let counts = |name: &str| {
                    let series = counted.iter().find(|series| series.name == name);
                    let counts = series.iter().flat_map(|series| &series.counts);
                    counts.map(|count| count.unwrap_or(0)).collect()
                };
                (group.written, group.read) = (counts("written"), counts("committed"));
            }
        }
        found
    }

    async fn rejected_delayed_facts(
        &self,
        subject: &Subject,
        deadline: Instant,
    ) -> BTreeMap<String, RejectedRecords> {
        let mut by_topic = BTreeMap::new();
        if !matches!(subject.kind, Kind::Cluster | Kind::Topic) {
            return by_topic;
        }
        let mut records = self.rejected_scheduled(deadline).await;
        records.sort_by_key(|record| record.deliver_at_ms);
        for record in records {
            let error = record.error.as_ref().map(|error| error.message.clone()).unwrap_or_default();
            let oldest = RejectedRecords { count: 0, due_ms: record.deliver_at_ms, error };
            by_topic.entry(record.topic).or_insert(oldest).count += 1;
        }
        by_topic
    }

    async fn queue_facts(
        &self,
        image: &MetadataImage,
        subject: &Subject,
        deadline: Instant,
    ) -> BTreeMap<String, Queue> {
        let is_meant = |queue: &&Arc<engine::queue::Queue>| match subject.kind {
            Kind::Cluster => true,
            Kind::Queue | Kind::Subscription | Kind::Group => queue.name == GroupId(subject.name.clone()),
            _ => false,
        };
        let queues: Vec<_> = image.queues.values().filter(is_meant).take(QUEUES_MAX).cloned().collect();
        let context = RequestContext::of_broker("explain", deadline);
        let asked = futures::stream::iter(queues).map(|queue| {
            let asked = self.describe_queue(&context, queue.name.0.clone());
            let topics = image.covered_topics(&queue.settings.topics).into_iter();
            let topics: Vec<String> = topics.map(|topic| topic.name.clone()).collect();
            async move {
                let facts = match asked.await {
                    Ok(described) => self::queue(described, self.now_ms()),
                    // Internal queues cannot be described, so skip them.
                    Err(error) if !error.retriable() => return None,
                    Err(error) => Queue { error: Some(error.message.clone()), ..Queue::default() },
                };
                Some((queue.name.0.clone(), Queue { topics, ..facts }))
            }
        });
        asked.buffer_unordered(QUEUES_AT_ONCE).filter_map(std::future::ready).collect().await
    }
}

/// Returns the partitions that the subject consists of, if it is a topic or a partition.
fn named(image: &MetadataImage, subject: &Subject) -> Vec<TopicPartition> {
    match subject.kind {
        Kind::Topic => ground::partitions(image, [subject.name.as_str()]),
        Kind::Partition => {
            let topic = subject.name.rsplit_once('/').map_or("", |(topic, _)| topic);
            let all = ground::partitions(image, [topic]).into_iter();
            all.filter(|of| of.to_string() == subject.name).collect()
        }
        _ => Vec::new(),
    }
}

/// Returns the partitions that a transaction may be blocking: for a queue, those of its topics that are in
/// any unfinished transaction; for the cluster, those in old transactions. A group needs none, because its
/// lag includes blocked records and its lagging partitions are examined anyway.
fn in_transactions(
    image: &MetadataImage,
    subject: &Subject,
    queues: &BTreeMap<String, Queue>,
    now_ms: i64,
) -> Vec<TopicPartition> {
    let topics: BTreeSet<&String> = queues.values().flat_map(|queue| &queue.topics).collect();
    let mut partitions = Vec::new();
    for (_, one) in image.transactions.open().chain(image.transactions.ending()) {
        let age_ms = now_ms.saturating_sub(one.state.began_ms().unwrap_or(one.changed_ms));
        let is_old = u64::try_from(age_ms).is_ok_and(|age_ms| age_ms >= LATE_MS);
        for at in one.state.partitions() {
            let Some(topic) = image.topic_by_id(at.topic) else { continue };
            let is_wanted = if subject.kind == Kind::Cluster { is_old } else { topics.contains(&topic.name) };
            if is_wanted {
                partitions.push(TopicPartition { topic: topic.name.clone(), partition: at.partition });
            }
        }
    }
    partitions
}

fn is_late(reading: &Reading) -> bool {
    reading.lag_ms >= LATE_MS || reading.error.is_some()
}

/// Builds the query for the partition leaders. For lagging partitions, it asks for the most frequent keys
/// among the unread records.
fn wanted(groups: &BTreeMap<String, Group>, named: Vec<TopicPartition>, busiest: bool) -> Wanted {
    let late =
        groups.values().flat_map(|group| &group.partitions).filter(|(_, reading)| reading.lag_ms >= LATE_MS);
    let late = late.filter_map(|(name, reading)| {
        let (topic, partition) = name.rsplit_once('/')?;
        let of =
            TopicPartition { topic: topic.to_owned(), partition: PartitionIndex(partition.parse().ok()?) };
        Some((of, reading.committed.or(Some(0))))
    });
    let mut partitions: Vec<_> = named.into_iter().map(|of| (of, None)).chain(late).collect();
    // If a partition is listed twice, keep the entry that has a group's offset.
    partitions.sort_by(|a, b| (&a.0, a.1.is_none(), a.1).cmp(&(&b.0, b.1.is_none(), b.1)));
    partitions.dedup_by(|b, a| a.0 == b.0);
    partitions.truncate(LOOKED_INTO_MAX);
    Wanted { partitions, busiest }
}

fn silent(words: &Words) -> Vec<String> {
    let silent = words.iter().filter(|(_, word)| **word == StatusAnswer::Silent);
    silent.map(|(id, _)| format!("broker {id} did not respond")).collect()
}

fn group(described: GroupDescription) -> Group {
    let members: BTreeMap<_, _> = described.members.iter().map(|one| (one.id, &one.member)).collect();
    let partitions = described.partitions.iter().map(|partition| {
        let owner = partition.owner.and_then(|id| members.get(&id)).map(|member| member.client_id.clone());
        let committed = partition.committed.as_ref();
        let mut reading = Reading {
            owner,
            committed: committed.map(|committed| committed.offset.0),
            committed_ms: committed.map(|committed| committed.time_ms),
            ..Reading::default()
        };
        match &partition.position {
            Some(Ok(position)) => {
                reading.end = Some(position.high_watermark.0);
                if position.has_unread {
                    (reading.lag, reading.lag_ms) = (position.lag.records, position.lag.ms);
                }
                reading.removed = position.lag.lost;
                let has_moved_on = committed.is_some_and(|committed| committed.offset >= position.log_start);
                reading.removed_ms =
                    (has_moved_on && position.lag.lost > 0).then_some(partition.loss.time_ms);
            }
            Some(Err(error)) => reading.error = Some(error.message.clone()),
            None => {}
        }
        (partition.of.to_string(), reading)
    });
    Group {
        paused: described.summary.paused,
        partitions: partitions.collect(),
        members: described
            .members
            .iter()
            .map(|one| (one.member.client_id.clone(), one.member.host.clone()))
            .collect(),
        ..Group::default()
    }
}

fn queue(described: QueueDescription, now_ms: i64) -> Queue {
    let standings: Vec<_> =
        described.partitions.iter().filter_map(|partition| partition.result.as_ref().ok()).collect();
    let settings = &described.queue.settings;
    let address = |url: &str| {
        let (scheme, rest) = url.split_once("://").unwrap_or(("", url));
        let host = rest.split(['/', '?', '#']).next().unwrap_or_default();
        format!("{scheme}://{}", host.rsplit('@').next().unwrap_or_default())
    };
    let endpoint = settings.push.as_ref().map(|push| {
        let report = described.endpoint.clone().unwrap_or_default();
        let first = report.attempts.iter().take_while(|attempt| !attempt.error.is_empty()).last();
        let told = |text: &str| (!text.is_empty()).then(|| text.to_owned());
        let fault = told(&report.last_fault);
        Endpoint {
            address: match settings.to_topic() {
                Some(topic) => format!("topic {topic}"),
                None => address(&push.url),
            },
            is_topic: settings.to_topic().is_some(),
            is_open: report.is_open || report.silent_since_ms.is_some(),
            since_ms: report
                .open_since_ms
                .or(report.silent_since_ms)
                .or_else(|| first.map(|attempt| attempt.time_ms)),
            // Errors from before the last successful attempt are no longer relevant.
            error: report.attempts.first().map_or_else(|| fault.clone(), |newest| told(&newest.error)),
            fault,
            delivered: report.delivered,
            failed: report.failed,
        }
    });
    Queue {
        paused: settings.paused.is_some(),
        endpoint,
        open: standings.iter().map(|standing| standing.open).sum(),
        leased: standings.iter().map(|standing| standing.leased).sum(),
        waiting: standings.iter().map(|standing| standing.waiting).sum(),
        oldest_ms: standings.iter().map(|standing| standing.oldest_ms).max().unwrap_or(0),
        dead: described.dead,
        removed: standings
            .iter()
            .filter(|standing| now_ms - standing.lost_ms < LOST_LATELY_MS)
            .map(|standing| standing.lost)
            .sum(),
        error: described
            .partitions
            .iter()
            .find_map(|one| one.result.as_ref().err())
            .map(|error| error.message.clone()),
        ..Queue::default()
    }
}
