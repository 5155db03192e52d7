//! Supervises queue tasks: starts one for each queue that reads partitions led by this broker, and stops it
//! when the queue is deleted.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use engine::group::Subscription;
use engine::metadata::image::{MetadataImage, Topic};
use engine::partition::Replica;
use engine::queue::Change;
use engine::queue::{Queue, QueueId};
use engine::runtime::Tasks;
use tokio::sync::watch;
use tokio::time::Instant;
use wire::ids::{BrokerId, GroupId, TopicIdPartition};

use crate::queues::ask::{Ask, LedPartition};
use crate::queues::endpoint::{PushStanding, Pusher};
use crate::queues::hub::Open;
use crate::queues::task::QueueTask;
use crate::queues::{Queues, letters, schedule};

/// Timeout for removing the ack state of a deleted queue. The next reconciliation retries.
const CLOSED_WITHIN: Duration = Duration::from_secs(5);

impl Queues {
    /// Installs the webhook sender. Only the first call has an effect.
    pub fn set_pusher(&self, pusher: Arc<dyn Pusher>) {
        drop(self.hub.pusher.set(pusher));
    }

    /// Watches the push queues that have partitions led by this broker. A changed queue is published as a new
    /// [`Arc`].
    #[must_use]
    pub fn pushed_queues(&self) -> watch::Receiver<Arc<Vec<Arc<Queue>>>> {
        self.hub.pushed.subscribe()
    }

    /// This broker's webhook delivery statistics.
    pub(crate) fn push_standing(&self) -> PushStanding {
        self.hub.pusher().map(|pusher| pusher.standing()).unwrap_or_default()
    }

    /// True if this broker leads the first partition of a queue, and so performs the work that only one
    /// broker should do.
    #[must_use]
    pub fn leads_first(&self, queue: &Queue) -> bool {
        let image = self.parts().metadata.image();
        let topics = image.covered_topics(&queue.settings.topics);
        let first = topics.first().and_then(|topic| topic.partitions.first());
        first.and_then(|partition| partition.leader_broker()) == Some(self.me)
    }

    /// Serves the queues of all partitions that this broker leads, until the scope is cancelled.
    pub fn serve_queues(&self, tasks: &Tasks) {
        // Only the first scope is kept: there is one per broker start.
        let _ = self.hub.tasks.set(tasks.clone());
        let (api, scope, stop) = (self.clone(), tasks.clone(), tasks.token());
        let mut images = self.parts().metadata.watch();
        tasks.spawn("queues", 0, async move {
            let mut seen: Option<Arc<MetadataImage>> = None;
            loop {
                let image = images.borrow_and_update().clone();
                if seen.as_ref().is_none_or(|seen| api.concerns_queues(seen, &image)) {
                    api.place_queues(&image, &scope).await;
                }
                seen = Some(image);
                tokio::select! {
                    biased;
                    () = stop.cancelled() => break,
                    changed = images.changed() => if changed.is_err() { break },
                }
            }
            api.hub.queue_tasks().clear();
        });
        schedule::serve(self, tasks);
    }

    /// True if a metadata change may affect the partitions or leaders of any queue. Most topics have no
    /// queue, so this check keeps the cost of creating a topic independent of the number of topics.
    fn concerns_queues(&self, before: &MetadataImage, now: &MetadataImage) -> bool {
        if !Arc::ptr_eq(&before.queues, &now.queues) {
            return true;
        }
        let changed = now.groups_changed_since(before);
        let queues = if changed.is_empty() { BTreeMap::new() } else { all_queues(now) };
        changed.into_iter().any(|group| {
            let has_ledgers = |replica: Arc<Replica>| !replica.queues().is_empty();
            let is_read =
                |topic: &Topic| queues.values().any(|queue| queue.settings.topics.covers(&topic.name));
            self.parts().partitions.by_group(group).is_some_and(has_ledgers)
                || now.group(group).is_some_and(|(topic, _)| is_read(topic))
        })
    }

    async fn place_queues(&self, image: &Arc<MetadataImage>, tasks: &Tasks) {
        let mut queues = all_queues(image);
        let led = self.led_partitions(image);
        // Keep serving a dead-letter topic's internal queue even if no queue uses the topic any more, so that
        // settled dead letters stay settled.
        for (at, topic, replica) in &led {
            let id = letters::queue_id(at.topic);
            if !queues.contains_key(&id) && replica.has_ledger(id) {
                queues.extend(image.topic(topic).map(|topic| (id, letters::queue(topic))));
            }
        }
        let mut pushed = Vec::new();
        let by_topic: BTreeMap<&str, &[LedPartition]> = led
            .chunk_by(|a, b| a.1 == b.1)
            .filter_map(|partitions| Some((&*partitions.first()?.1, partitions)))
            .collect();
        for queue in queues.values() {
            let own = covered(&queue.settings.topics, &by_topic);
            if queue.settings.push.is_some() && !own.is_empty() {
                pushed.push(queue.clone());
            }
            self.place_queue(queue, own, tasks).await;
        }
        let gone: Vec<Open> = {
            let mut queue_tasks = self.hub.queue_tasks();
            let gone: Vec<QueueId> =
                queue_tasks.keys().filter(|id| !queues.contains_key(id)).copied().collect();
            gone.iter().filter_map(|id| queue_tasks.remove(id)).collect()
        };
        gone.iter().for_each(|open| open.stop.cancel());
        self.hub.pushed.send_if_modified(|known| {
            let is_same =
                known.len() == pushed.len() && known.iter().zip(&pushed).all(|(a, b)| Arc::ptr_eq(a, b));
            if !is_same {
                *known = Arc::new(pushed);
            }
            !is_same
        });
        close_old_ledgers(image, &queues, &led, tasks);
    }

    /// Sends a queue's current settings and partitions to its task, starting the task if necessary.
    async fn place_queue(&self, queue: &Arc<Queue>, led: Vec<LedPartition>, tasks: &Tasks) {
        let known = self.hub.queue_tasks().get(&queue.id).cloned();
        let Some(mut open) = known.or_else(|| (!led.is_empty()).then(|| self.open_task(queue, tasks))) else {
            return;
        };
        if !Arc::ptr_eq(&open.queue, queue) && *open.queue != **queue {
            open.handle.ask(Ask::Changed(queue.clone())).await;
        }
        let is_same =
            |(a, b): (&LedPartition, &LedPartition)| (a.0, &a.1) == (b.0, &b.1) && Arc::ptr_eq(&a.2, &b.2);
        if open.led.len() != led.len() || !open.led.iter().zip(&led).all(is_same) {
            open.handle.ask(Ask::Places(led.clone())).await;
        }
        (open.queue, open.led) = (queue.clone(), led);
        self.hub.queue_tasks().insert(queue.id, open);
    }

    fn open_task(&self, queue: &Arc<Queue>, tasks: &Tasks) -> Open {
        let (task, handle) = QueueTask::new(self.clone(), queue.clone(), self.hub.read_ahead.clone());
        let stop = tasks.token().child_token();
        tasks.spawn("queue", 0, task.run(stop.clone()));
        Open { handle, queue: queue.clone(), led: Vec::new(), stop }
    }

    /// The partitions that this broker leads, with their topics.
    fn led_partitions(&self, image: &MetadataImage) -> Vec<LedPartition> {
        let mut led = Vec::new();
        for topic in image.live_topics() {
            let name: Arc<str> = topic.name.as_str().into();
            for (at, replica) in self.led_of(topic) {
                led.push((at, name.clone(), replica));
            }
        }
        led
    }

    fn led_of<'a>(&'a self, topic: &'a Topic) -> impl Iterator<Item = (TopicIdPartition, Arc<Replica>)> + 'a {
        let own = topic.partitions.iter().filter(|partition| partition.leader_broker() == Some(self.me));
        own.filter_map(|partition| {
            let at = TopicIdPartition { topic: topic.id, partition: partition.index };
            Some((at, self.parts().partitions.get(topic.id, partition.index)?))
        })
    }

    /// Looks up a queue by name, including internal queues.
    pub(crate) fn queue_in(&self, image: &MetadataImage, name: &str) -> Option<Arc<Queue>> {
        let known = image.queues.get(&GroupId(name.to_owned())).cloned();
        known
            .or_else(|| schedule::queue(image).filter(|queue| queue.name.0 == name))
            .or_else(|| letters::named(image, name))
    }

    /// The brokers that lead partitions of a queue.
    pub(super) fn leaders_of_queue(&self, image: &MetadataImage, queue: &Queue) -> Vec<BrokerId> {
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
    pub(super) fn metadata_version(&self) -> u64 {
        self.parts().metadata.image().version
    }
}

/// Selects the led partitions of the topics that a queue reads. All topics are scanned only if the
/// subscription has patterns.
fn covered(topics: &Subscription, by_topic: &BTreeMap<&str, &[LedPartition]>) -> Vec<LedPartition> {
    let partitions: Vec<&[LedPartition]> = if topics.patterns.is_empty() {
        topics.topics.iter().filter_map(|name| by_topic.get(name.as_str()).copied()).collect()
    } else {
        let covered = by_topic.iter().filter(|(name, _)| topics.covers(name));
        covered.map(|(_, partitions)| *partitions).collect()
    };
    partitions.concat()
}

fn all_queues(image: &MetadataImage) -> BTreeMap<QueueId, Arc<Queue>> {
    image.queues.values().cloned().chain(own_queues(image)).map(|queue| (queue.id, queue)).collect()
}

/// The internal queues: the one for delayed records, and one per dead-letter topic.
fn own_queues(image: &MetadataImage) -> impl Iterator<Item = Arc<Queue>> {
    schedule::queue(image).into_iter().chain(letters::queues(image))
}

/// Removes the ack states of queues that were deleted or no longer read the topic. Absence from the image is
/// not enough, because a stale image lacks queues that were created after it.
fn close_old_ledgers(
    image: &Arc<MetadataImage>,
    queues: &BTreeMap<QueueId, Arc<Queue>>,
    led: &[LedPartition],
    tasks: &Tasks,
) {
    for (_, topic, replica) in led {
        let is_old = |(id, born): &(QueueId, u64)| {
            let reads = queues.get(id).is_some_and(|queue| queue.settings.topics.covers(topic));
            !reads && image.version >= *born
        };
        let old: Vec<_> =
            replica.queues().into_iter().filter(is_old).map(|(id, _)| (id, Change::Close)).collect();
        if old.is_empty() {
            continue;
        }
        let replica = replica.clone();
        tasks.spawn("ledgers", 0, async move {
            if let Err(error) = replica.change_ledgers(&old, Instant::now() + CLOSED_WITHIN).await {
                tracing::debug!(partition = %replica.name(), %error, "failed to remove the ack state of deleted queues, will retry");
            }
        });
    }
}
