//! Lists and describes queues, combining the status reported by their partition leaders.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use engine::metadata::image::MetadataImage;
use engine::queue::Ranges;
use engine::queue::{PushSettings, Queue, QueueSettings};
use engine::security::ResourceKind;
use futures::future::{BoxFuture, join_all};
use tokio::sync::oneshot;
use tokio::time::{Instant, timeout_at};
use wire::api_error::ApiError;
use wire::ids::{BrokerId, Offset, TopicPartition};

use crate::groups::BoundsQuery;
use crate::queues::Queues;
use crate::queues::ask::Ask;
use crate::queues::endpoint::EndpointReport;
use crate::queues::requests::{ListQueuesRequest, QueueDescription, QueuePartition, QueueStanding};
use crate::routes::route;
use crate::{Operation, RequestContext};

/// Timeout for counting the dead letters of a queue.
const COUNTED_WITHIN: Duration = Duration::from_secs(2);
/// Maximum number of recent webhook attempts in a queue description.
const ATTEMPTS_MAX: usize = 20;

/// One broker's report on a queue, covering the partitions that it leads.
#[derive(Debug, Clone, Default)]
pub(crate) struct QueueWord {
    pub(crate) partitions: BTreeMap<TopicPartition, (QueueStanding, Ranges)>,
    pub(crate) endpoint: Option<EndpointReport>,
    pub(crate) dead: u64,
    /// Status of the requested record: attempt count, state description, and due or lease expiry time.
    pub(crate) record: Option<(u32, String, Option<i64>)>,
}

/// Optional details to include in a [`LeaderQueueReport`].
#[derive(Debug, Clone, Default)]
pub(crate) struct QueueQuestion {
    pub(crate) record: Option<(TopicPartition, Offset)>,
    pub(crate) with_done: bool,
}

impl Queues {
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
        self.serve(self.admit(&context, Operation::ListQueues, &[]), async move {
            let image = self.parts().metadata.image();
            let is_wanted = |queue: &&Arc<Queue>| {
                queue.name.0.contains(&request.filter)
                    && (!request.push_only || queue.settings.push.is_some())
                    && self.sees(&context, ResourceKind::Group, &queue.name.0)
            };
            let queues = image.queues.values().filter(is_wanted);
            let shown = |queue: &Arc<Queue>| self.shown(&context, QueueDescription::of(queue.clone(), false));
            Ok(queues.map(shown).collect())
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
        self.serve(self.admit(&context, Operation::DescribeQueue, &[&name]), async move {
            let queue = self.users_queue(&name, deadline).await?;
            let image = self.parts().metadata.image();
            let words = self.words_of(&image, &queue, &QueueQuestion::default(), deadline).await;
            let mut description = QueueDescription::of(queue.clone(), false);
            let mut known = BTreeMap::new();
            for word in words {
                description.dead += word.dead;
                merge(&mut description.endpoint, word.endpoint);
                known.extend(word.partitions);
            }
            for topic in image.covered_topics(&queue.settings.topics) {
                for partition in &topic.partitions {
                    let of = TopicPartition { topic: topic.name.clone(), partition: partition.index };
                    let silent = || route::elsewhere(&image, topic, partition);
                    let result = known.remove(&of).map(|(standing, _)| standing).ok_or_else(silent);
                    description.partitions.push(QueuePartition {
                        topic: of.topic,
                        partition: of.partition,
                        result,
                    });
                }
            }
            // Each leader counts only the records that it dead-lettered itself, so prefer the count from the
            // dead-letter topic.
            let until = deadline.min(Instant::now() + COUNTED_WITHIN);
            if let Ok(Some(letters)) = timeout_at(until, self.letters_from(&queue, until)).await {
                description.dead = letters;
            }
            self.add_ages(&image, &mut description.partitions, deadline).await;
            Ok(self.shown(&context, description))
        })
    }

    /// Redacts a description for the caller. Without permission on the subscription, the endpoint's full URL,
    /// which may contain a secret, and its responses are hidden.
    pub(super) fn shown(&self, context: &RequestContext, description: QueueDescription) -> QueueDescription {
        let QueueDescription { queue, .. } = &description;
        let Some(push) = &queue.settings.push else { return description };
        if self.sees(context, ResourceKind::Subscription, &queue.name.0) {
            return description;
        }
        let push = PushSettings { url: place(&push.url), ..push.clone() };
        let settings = QueueSettings { push: Some(push), ..queue.settings.clone() };
        let queue = Arc::new(Queue { settings, ..Queue::clone(queue) });
        let endpoint = description.endpoint.map(|report| EndpointReport { attempts: Vec::new(), ..report });
        QueueDescription { queue, endpoint, ..description }
    }

    /// Fills in the age of the oldest unacknowledged record of each partition.
    async fn add_ages(&self, image: &MetadataImage, partitions: &mut [QueuePartition], deadline: Instant) {
        let open = |partition: &&mut QueuePartition| {
            partition.result.as_ref().is_ok_and(|standing| standing.open > 0)
        };
        let mut open: Vec<&mut QueuePartition> = partitions.iter_mut().filter(open).collect();
        let query = |partition: &&mut QueuePartition| BoundsQuery {
            of: TopicPartition { topic: partition.topic.clone(), partition: partition.partition },
            age_of: partition.result.as_ref().ok().map(|standing| Offset(standing.floor)),
            timestamp_ms: None,
        };
        let queries: Vec<BoundsQuery> = open.iter().map(query).collect();
        let ages = self.bounds(image, &queries, false, deadline).await;
        for (partition, bounds) in open.iter_mut().zip(ages) {
            if let (Ok(standing), Ok(bounds)) = (&mut partition.result, bounds) {
                standing.oldest_ms = bounds.age_ms.unwrap_or_default();
            }
        }
    }

    /// The status of a queue in each partition whose leader responds.
    pub(super) async fn standing_of(
        &self,
        queue: &Queue,
        deadline: Instant,
    ) -> BTreeMap<TopicPartition, QueueStanding> {
        let image = self.parts().metadata.image();
        let words = self.words_of(&image, queue, &QueueQuestion::default(), deadline).await;
        words.into_iter().flat_map(|word| word.partitions).map(|(of, (standing, _))| (of, standing)).collect()
    }

    /// Collects reports on a queue from all of its partition leaders that respond.
    pub(super) async fn words_of(
        &self,
        image: &MetadataImage,
        queue: &Queue,
        question: &QueueQuestion,
        deadline: Instant,
    ) -> Vec<QueueWord> {
        let asked = self.leaders_of_queue(image, queue).into_iter().map(|leader: BrokerId| async move {
            if leader == self.me {
                Some(self.queue_word(queue, question).await)
            } else {
                self.ask_queue_word(leader, &queue.name.0, question, deadline).await.ok()
            }
        });
        join_all(asked).await.into_iter().flatten().collect()
    }

    /// Builds this broker's report on a queue.
    pub(crate) async fn queue_word(&self, queue: &Queue, question: &QueueQuestion) -> QueueWord {
        let endpoint = self.hub.pusher().and_then(|pusher| pusher.report(queue));
        let mut word = QueueWord { endpoint, ..QueueWord::default() };
        let Some(task) = self.hub.task_of(queue.id) else { return word };
        let (reply, answer) = oneshot::channel();
        if task.ask(Ask::Standing(question.with_done, reply)).await
            && let Ok((partitions, dead)) = answer.await
        {
            (word.partitions, word.dead) = (partitions, dead);
        }
        if let Some((of, offset)) = &question.record {
            let (reply, answer) = oneshot::channel();
            if task.ask(Ask::Word(of.clone(), offset.0, reply)).await {
                let found = answer.await.ok().flatten();
                word.record = found.map(|(attempts, word, until_ms)| (attempts, word.to_owned(), until_ms));
            }
        }
        word
    }
}

/// Reduces a URL to its scheme and host. An ellipsis, which no valid URL contains, marks the omission, so
/// that the result is not mistaken for the full URL.
fn place(url: &str) -> String {
    let (scheme, rest) = url.split_once("://").unwrap_or(("", url));
    let host = rest.split(['/', '?']).next().unwrap_or_default();
    if host.len() == rest.len() { url.to_owned() } else { format!("{scheme}://{host}/…") }
}

/// Merges another broker's report on an endpoint into `merged`.
fn merge(known: &mut Option<EndpointReport>, other: Option<EndpointReport>) {
    let Some(other) = other else { return };
    let Some(known) = known else {
        *known = Some(other);
        return;
    };
    // Prefer the fault reported by a broker whose circuit breaker is open.
    if known.last_fault.is_empty() || (other.is_open && !known.is_open) {
        known.last_fault = other.last_fault;
    }
    known.is_open |= other.is_open;
    // Only one broker probes the endpoint.
    known.silent_since_ms = known.silent_since_ms.or(other.silent_since_ms);
    known.open_since_ms = known.open_since_ms.into_iter().chain(other.open_since_ms).min();
    known.in_flight += other.in_flight;
    known.window += other.window;
    known.delivered += other.delivered;
    known.failed += other.failed;
    known.pause_ms = known.pause_ms.max(other.pause_ms);
    known.attempts.extend(other.attempts);
    known.attempts.sort_by_key(|attempt| std::cmp::Reverse(attempt.time_ms));
    known.attempts.truncate(ATTEMPTS_MAX);
}
