//! Supervises queue tasks: starts one for each queue that reads partitions led by this broker, and stops it
//! when the queue is deleted.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use engine::group::Subscription;
use engine::metadata::image::{MetadataImage, Topic};
use engine::partition::Replica;
use engine::queue::AckChange;
use engine::queue::{QueueDefinition, QueueId};
use engine::runtime::TaskScope;
use tokio::sync::watch;
use tokio::time::Instant;
use wire::collect_map::CollectMap;
use wire::ids::{BrokerId, GroupId, TopicIdPartition};

use crate::queues::runtime::actor::QueueTask;
use crate::queues::runtime::actor::command::{LocalLeaderPartition, QueueCommand};
use crate::queues::runtime::task_registry::QueueTaskEntry;
use crate::queues::runtime::{delayed_record_delivery, due_record_writer};
use crate::queues::webhook_pusher_interface::{BrokerWebhookStats, WebhookPusher};
use crate::queues::{QueueLayer, dead_letters};

/// Timeout for removing the ack state of a deleted queue. The next reconciliation retries.
const CLOSE_TIMEOUT: Duration = Duration::from_secs(5);

impl QueueLayer {
    /// Installs the webhook sender. Only the first call has an effect.
    pub fn set_pusher(&self, pusher: Arc<dyn WebhookPusher>) {
        drop(self.registry.pusher.set(pusher));
    }

    /// Watches the push queues that have partitions led by this broker. A changed queue is published as a new
    /// [`Arc`].
    #[must_use]
    pub fn watch_push_queues(&self) -> watch::Receiver<Arc<Vec<Arc<QueueDefinition>>>> {
        self.registry.push_queues.subscribe()
    }

    /// This broker's webhook delivery statistics.
    pub(crate) fn push_stats(&self) -> BrokerWebhookStats {
        self.registry.pusher().map(|pusher| pusher.stats()).unwrap_or_default()
    }

    /// True if this broker leads the first partition of a queue, and so performs the work that only one
    /// broker should do.
    #[must_use]
    pub fn leads_first_partition(&self, queue: &QueueDefinition) -> bool {
        let image = self.access.deps().metadata.image();
        let topics = image.covered_topics(&queue.settings.topics);
        let first = topics.first().and_then(|topic| topic.partitions.first());
        first.and_then(|partition| partition.leader_broker()) == Some(self.access.broker_id)
    }

    /// Serves the queues of all partitions that this broker leads, until the scope is cancelled.
    pub fn serve_queues(&self, tasks: &TaskScope) {
        // Only the first scope is kept: there is one per broker start.
        let _ = self.registry.tasks.set(tasks.clone());
        let (api, scope, stop) = (self.clone(), tasks.clone(), tasks.token());
        let mut images = self.access.deps().metadata.watch();
        tasks.spawn("queues", async move {
            let mut previous: Option<Arc<MetadataImage>> = None;
            loop {
                let image = images.borrow_and_update().clone();
                if previous.as_ref().is_none_or(|previous| api.affects_queues(previous, &image)) {
                    api.reconcile_queues(&image, &scope).await;
                }
                previous = Some(image);
                tokio::select! {
                    biased;
                    () = stop.cancelled() => break,
                    changed = images.changed() => if changed.is_err() { break },
                }
            }
            api.registry.queue_tasks().clear();
        });
        due_record_writer::spawn_scheduler(self, tasks);
    }

    /// True if a metadata change may affect the partitions or leaders of any queue. Most topics have no
    /// queue, so this check keeps the cost of creating a topic independent of the number of topics.
    fn affects_queues(&self, before: &MetadataImage, after: &MetadataImage) -> bool {
        if !Arc::ptr_eq(&before.queues, &after.queues) || after.mirrors.roles_may_differ(&before.mirrors) {
            return true;
        }
        let changed = after.groups_changed_since(before);
        let queues = if changed.is_empty() { BTreeMap::new() } else { all_queues(after) };
        changed.into_iter().any(|group| {
            let has_ack_states = |replica: Arc<Replica>| !replica.queues().is_empty();
            let is_read =
                |topic: &Topic| queues.values().any(|queue| queue.settings.topics.covers(&topic.name));
            self.access.deps().partitions.by_group(group).is_some_and(has_ack_states)
                || after.group(group).is_some_and(|(topic, _)| is_read(topic))
        })
    }

    async fn reconcile_queues(&self, image: &Arc<MetadataImage>, tasks: &TaskScope) {
        let mut queues = all_queues(image);
        let led = self.led_partitions(image);
        // Keep serving a dead-letter topic's internal queue even if no queue uses the topic any more, so that
        // settled dead letters stay settled.
        for (partition_id, topic, replica) in &led {
            let id = dead_letters::queue_id(partition_id.topic);
            if !queues.contains_key(&id) && replica.has_ack_state(id) {
                queues.extend(image.topic(topic).map(|topic| (id, dead_letters::dlq_queue(topic))));
            }
        }
        let mut push_queues = Vec::new();
        let by_topic: BTreeMap<&str, &[LocalLeaderPartition]> = led
            .chunk_by(|a, b| a.1 == b.1)
            .filter_map(|partitions| Some((&*partitions.first()?.1, partitions)))
            .collect_map();
        for queue in queues.values() {
            let local = subscribed_partitions(image, &queue.settings.topics, &by_topic);
            if queue.settings.push.is_some() && !local.is_empty() {
                push_queues.push(queue.clone());
            }
            self.reconcile_queue(queue, local, tasks).await;
        }
        let removed: Vec<QueueTaskEntry> = {
            let mut queue_tasks = self.registry.queue_tasks();
            let removed: Vec<QueueId> =
                queue_tasks.keys().filter(|id| !queues.contains_key(id)).copied().collect();
            removed.iter().filter_map(|id| queue_tasks.remove(id)).collect()
        };
        removed.iter().for_each(|entry| entry.stop.cancel());
        disk::locked(&self.registry.rate_limiters)
            .retain(|id, _| queues.get(id).is_some_and(|queue| queue.settings.rate_limit().is_some()));
        self.registry.push_queues.send_if_modified(|current| {
            let is_same = current.len() == push_queues.len()
                && current.iter().zip(&push_queues).all(|(a, b)| Arc::ptr_eq(a, b));
            if !is_same {
                *current = Arc::new(push_queues);
            }
            !is_same
        });
        close_stale_ack_states(image, &queues, &led, tasks);
    }

    /// Sends a queue's current settings and partitions to its task, starting the task if necessary.
    async fn reconcile_queue(
        &self,
        queue: &Arc<QueueDefinition>,
        led: Vec<LocalLeaderPartition>,
        tasks: &TaskScope,
    ) {
        let current = self.registry.queue_tasks().get(&queue.id).cloned();
        let Some(mut entry) = current.or_else(|| (!led.is_empty()).then(|| self.spawn_task(queue, tasks)))
        else {
            return;
        };
        if !Arc::ptr_eq(&entry.queue, queue) && *entry.queue != **queue {
            entry.handle.send(QueueCommand::UpdateSettings(queue.clone())).await;
        }
        let is_same = |(a, b): (&LocalLeaderPartition, &LocalLeaderPartition)| {
            (a.0, &a.1) == (b.0, &b.1) && Arc::ptr_eq(&a.2, &b.2)
        };
        if entry.led.len() != led.len() || !entry.led.iter().zip(&led).all(is_same) {
            entry.handle.send(QueueCommand::SetPartitions(led.clone())).await;
        }
        (entry.queue, entry.led) = (queue.clone(), led);
        self.registry.queue_tasks().insert(queue.id, entry);
    }

    fn spawn_task(&self, queue: &Arc<QueueDefinition>, tasks: &TaskScope) -> QueueTaskEntry {
        let (task, handle) = QueueTask::new(self.clone(), queue.clone());
        let stop = tasks.token().child_token();
        tasks.spawn("queue", task.run(stop.clone()));
        QueueTaskEntry { handle, queue: queue.clone(), led: Vec::new(), stop }
    }

    /// The partitions that this broker leads, with their topics.
    fn led_partitions(&self, image: &MetadataImage) -> Vec<LocalLeaderPartition> {
        let mut led = Vec::new();
        for topic in image.live_topics() {
            let name: Arc<str> = topic.name.as_str().into();
            for (partition_id, replica) in self.led_replicas(topic) {
                led.push((partition_id, name.clone(), replica));
            }
        }
        led
    }

    fn led_replicas<'a>(
        &'a self,
        topic: &'a Topic,
    ) -> impl Iterator<Item = (TopicIdPartition, Arc<Replica>)> + 'a {
        let local = topic
            .partitions
            .iter()
            .filter(|partition| partition.leader_broker() == Some(self.access.broker_id));
        local.filter_map(|partition| {
            let partition_id = TopicIdPartition { topic: topic.id, partition: partition.index };
            Some((partition_id, self.access.deps().partitions.get(topic.id, partition.index)?))
        })
    }

    /// Looks up a queue by name, including internal queues.
    pub(crate) fn find_queue(&self, image: &MetadataImage, name: &str) -> Option<Arc<QueueDefinition>> {
        let current = image.queues.get(&GroupId(name.to_owned())).cloned();
        current
            .or_else(|| delayed_record_delivery::schedule_queue(image).filter(|queue| queue.name.0 == name))
            .or_else(|| dead_letters::dlq_queue_by_name(image, name))
    }

    /// The brokers that lead partitions of a queue.
    pub(crate) fn leaders_of_queue(&self, image: &MetadataImage, queue: &QueueDefinition) -> Vec<BrokerId> {
        let topics = image.covered_topics(&queue.settings.topics);
        let leaders = topics
            .into_iter()
            .flat_map(|topic| &topic.partitions)
            .filter_map(|partition| partition.leader_broker());
        let mut leaders: Vec<BrokerId> = leaders.collect();
        leaders.sort_unstable();
        leaders.dedup();
        leaders
    }

    /// The version of the local metadata image.
    pub(crate) fn metadata_version(&self) -> u64 {
        self.access.deps().metadata.image().version
    }
}

/// Selects the led partitions of the topics that a queue reads. All topics are scanned only if the
/// subscription has patterns.
fn subscribed_partitions(
    image: &MetadataImage,
    topics: &Subscription,
    by_topic: &BTreeMap<&str, &[LocalLeaderPartition]>,
) -> Vec<LocalLeaderPartition> {
    let partitions: Vec<&[LocalLeaderPartition]> = if topics.patterns.is_empty() {
        topics.topics.iter().filter_map(|name| by_topic.get(name.as_str()).copied()).collect()
    } else {
        let covered = by_topic.iter().filter(|(name, _)| image.is_subscribed(topics, name));
        covered.map(|(_, partitions)| *partitions).collect()
    };
    partitions.concat()
}

fn all_queues(image: &MetadataImage) -> BTreeMap<QueueId, Arc<QueueDefinition>> {
    image.queues.values().cloned().chain(internal_queues(image)).map(|queue| (queue.id, queue)).collect_map()
}

/// The internal queues: the one for delayed records, and one per dead-letter topic.
fn internal_queues(image: &MetadataImage) -> impl Iterator<Item = Arc<QueueDefinition>> {
    delayed_record_delivery::schedule_queue(image).into_iter().chain(dead_letters::dlq_queues(image))
}

/// Removes the ack states of queues that were deleted or no longer read the topic. Absence from the image is
/// not enough, because a stale image lacks queues that were created after it.
fn close_stale_ack_states(
    image: &Arc<MetadataImage>,
    queues: &BTreeMap<QueueId, Arc<QueueDefinition>>,
    led: &[LocalLeaderPartition],
    tasks: &TaskScope,
) {
    for (_, topic, replica) in led {
        let is_stale = |(id, min_version): &(QueueId, u64)| {
            let reads = queues.get(id).is_some_and(|queue| queue.settings.topics.covers(topic));
            !reads && image.version >= *min_version
        };
        let changes: Vec<_> =
            replica.queues().into_iter().filter(is_stale).map(|(id, _)| (id, AckChange::Close)).collect();
        if changes.is_empty() {
            continue;
        }
        let replica = replica.clone();
        tasks.spawn("ledgers", async move {
            if let Err(error) = replica.propose_ack_changes(&changes, Instant::now() + CLOSE_TIMEOUT).await {
                tracing::debug!(partition = %replica.name(), %error, "failed to remove the acknowledgement state of deleted queues, will retry");
            }
        });
    }
}
