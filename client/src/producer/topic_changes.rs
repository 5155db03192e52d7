//! Handles topics that were deleted, or recreated under the same name.
//!
//! Partition numbers are only valid for one topic ID. If a new topic takes over the name, unwritten records
//! are repartitioned across its partitions. This happens in a single step, once nothing is in flight to the
//! old topic, so that records keep their order.

use std::sync::Arc;

use tokio::time::Instant;

use super::partition_pipeline::PartitionPipeline;
use super::sender::Sender;
use crate::metadata::{ClusterMetadataSnapshot, LeaderLookupResult};

impl Sender {
    /// Reconciles the topics in use with the latest metadata.
    pub(super) fn on_metadata(&mut self) {
        let view = self.core.metadata.view();
        for topic in self.cx.accumulator.topics() {
            // Read the map directly, so that this check does not mark the topic as in use.
            match view.topics.get(&*topic) {
                Some(current) if self.cx.accumulator.ensure_queues(&topic, current) => {}
                // Pipelines with pending records trigger their own lookup of the topic.
                None if !view.is_gone(&topic) => {}
                Some(_) | None => {
                    self.changed_topics.insert(topic);
                }
            }
        }
        let cx = &self.cx;
        for (id, pipeline) in self.pipelines.iter_mut().filter(|(_, pipeline)| !pipeline.is_idle(cx)) {
            if let LeaderLookupResult::Leader { epoch, .. } =
                view.route(&pipeline.queue.topic, pipeline.queue.partition)
            {
                pipeline.end_backoff_if_new_leader(epoch);
                self.dirty.insert(*id);
            }
        }
    }

    /// Handles a pipeline that has pending records for a missing or recreated topic.
    pub(super) fn on_topic_missing(
        &mut self,
        pipeline: &mut PartitionPipeline,
        view: &ClusterMetadataSnapshot,
        now: Instant,
    ) {
        let topic = &pipeline.queue.topic;
        if view.topic(topic).is_some() || view.is_gone(topic) {
            self.changed_topics.insert(Arc::clone(topic));
        } else {
            self.core.metadata.track_topic(topic);
            self.core.metadata.request_refresh();
            pipeline.back_off_for_missing_topic(&self.cx, now);
        }
    }

    /// Moves the records of recreated topics to the new topics, and fails the records of deleted topics.
    pub(super) fn apply_topic_changes(&mut self) {
        if self.changed_topics.is_empty() {
            return;
        }
        let view = self.core.metadata.view();
        for topic in std::mem::take(&mut self.changed_topics) {
            let current = view.topic(&topic);
            match current {
                // The topic turned out to be unchanged.
                Some(current) if self.cx.accumulator.ensure_queues(&topic, current) => continue,
                // The topic may be about to be recreated, so wait for newer metadata.
                None if !view.is_gone(&topic) => continue,
                Some(_) | None => {}
            }
            let is_for_old_topic = |pipeline: &PartitionPipeline| {
                pipeline.queue.topic == topic
                    && current.is_none_or(|current| current.id != pipeline.queue.topic_id)
            };
            let old_ids: Vec<usize> = self
                .pipelines
                .iter()
                .filter(|(_, pipeline)| is_for_old_topic(pipeline))
                .map(|(id, _)| *id)
                .collect();
            if old_ids.iter().any(|id| self.pipelines[id].oldest_in_flight().is_some()) {
                // Wait until the in-flight batches get a response or expire.
                self.changed_topics.insert(topic);
                continue;
            }
            let mut unwritten = Vec::new();
            for id in old_ids {
                self.lingering.remove(&id);
                if let Some(mut pipeline) = self.pipelines.remove(&id) {
                    unwritten.append(&mut pipeline.take_all(&self.cx));
                    // Requests name the topic, so this pipeline's sequence numbers may have reached its successor.
                    self.identity = None;
                }
            }
            self.cx.accumulator.replace_topic(&topic, current, unwritten);
        }
    }
}
