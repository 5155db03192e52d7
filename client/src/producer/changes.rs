//! Handles topics that were deleted, or recreated under the same name.
//!
//! Partition numbers are only valid for one topic ID. If a new topic takes over the name, unwritten records
//! are repartitioned across its partitions. This happens in a single step, once nothing is in flight to the
//! old topic, so that records keep their order.

use std::sync::Arc;

use tokio::time::Instant;

use super::lane::Lane;
use super::sender::Sender;
use crate::metadata::{Route, View};

impl Sender {
    /// Reconciles the topics in use with the latest metadata.
    pub(super) fn on_metadata(&mut self) {
        let view = self.core.metadata.view();
        for topic in self.cx.accumulator.topics() {
            // Read the map directly, so that this check does not mark the topic as in use.
            match view.topics.get(&*topic) {
                Some(now) if self.cx.accumulator.learn(&topic, now) => {}
                // Pipelines with pending records trigger their own lookup of the topic.
                None if !view.is_gone(&topic) => {}
                Some(_) | None => {
                    self.changing.insert(topic);
                }
            }
        }
        let cx = &self.cx;
        for (number, lane) in self.lanes.iter_mut().filter(|(_, lane)| !lane.is_idle(cx)) {
            if let Route::Leader { epoch, .. } = view.route(&lane.queue.topic, lane.queue.partition) {
                lane.release(epoch);
                self.touched.insert(*number);
            }
        }
    }

    /// Handles a pipeline that has pending records for a missing or recreated topic.
    pub(super) fn look_for_topic(&mut self, lane: &mut Lane, view: &View, now: Instant) {
        let topic = &lane.queue.topic;
        if view.topic(topic).is_some() || view.is_gone(topic) {
            self.changing.insert(Arc::clone(topic));
        } else {
            self.core.metadata.follow(topic);
            self.core.metadata.request_refresh();
            lane.hold_for_topic(&self.cx, now);
        }
    }

    /// Moves the records of recreated topics to the new topics, and fails the records of deleted topics.
    pub(super) fn change_topics(&mut self) {
        if self.changing.is_empty() {
            return;
        }
        let view = self.core.metadata.view();
        for topic in std::mem::take(&mut self.changing) {
            let now = view.topic(&topic);
            match now {
                // The topic turned out to be unchanged.
                Some(now) if self.cx.accumulator.learn(&topic, now) => continue,
                // The topic may be about to be recreated, so wait for newer metadata.
                None if !view.is_gone(&topic) => continue,
                Some(_) | None => {}
            }
            let of_topic = |lane: &Lane| {
                lane.queue.topic == topic && now.is_none_or(|now| now.id != lane.queue.topic_id)
            };
            let old: Vec<usize> =
                self.lanes.iter().filter(|(_, lane)| of_topic(lane)).map(|(number, _)| *number).collect();
            if old.iter().any(|number| self.lanes[number].oldest_sent().is_some()) {
                // Wait until the in-flight batches get a response or expire.
                self.changing.insert(topic);
                continue;
            }
            let mut left = Vec::new();
            for number in old {
                self.lingering.remove(&number);
                if let Some(mut lane) = self.lanes.remove(&number) {
                    left.append(&mut lane.take_all(&self.cx));
                }
            }
            self.cx.accumulator.replace(&topic, now, left);
        }
    }
}
