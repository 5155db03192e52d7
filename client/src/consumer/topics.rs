//! Handles topics that are deleted, recreated or given more partitions while they are being consumed.

use std::sync::Arc;
use std::time::Duration;

use tokio::time::Instant;
use wire::api_error::ApiError;
use wire::error_code::ErrorCode;
use wire::ids::TopicPartition;

use super::fetcher::{Done, Fetcher, Looked};
use super::record::Position;
use super::shared::State;
use super::slot::{Jump, Next, Origin};
use crate::config::OffsetReset;
use crate::error::ClientError;
use crate::metadata::{TOPIC_GRACE, TopicView, unknown_partition};

/// Timeout of one topic lookup. A lookup that times out is retried.
const LOOK_PATIENCE: Duration = Duration::from_secs(10);

/// How long to wait for the group to reassign the partitions of a recreated topic with their start offsets.
/// If no assignment arrives in this time, it had already arrived before a stale broker responded.
const GROUP_PATIENCE: Duration = Duration::from_secs(3);

impl Fetcher {
    /// Starts a background lookup of a topic, which waits until the topic has `partition` or is known to have
    /// fewer partitions.
    pub(super) fn look(&mut self, topic: String, partition: u32) {
        if !self.looking.insert(topic.clone()) {
            return;
        }
        let core = Arc::clone(&self.core);
        self.calls.spawn(async move {
            let is_whole = |found: &TopicView| found.partition_count() > partition;
            let deadline = Instant::now() + LOOK_PATIENCE;
            let found = core.metadata.look(&topic, deadline, TOPIC_GRACE, is_whole).await;
            Done::Looked(Looked { topic, found })
        });
    }

    /// Applies a topic lookup to the partitions that were waiting for it. Each partition resumes, restarts on
    /// the recreated topic, or stops.
    pub(super) fn on_looked(&mut self, looked: Looked) {
        let Looked { topic, found } = looked;
        self.looking.remove(&topic);
        let mut state = self.shared.state.lock();
        let doubtful = state.slots.iter().filter(|(at, slot)| slot.in_doubt && at.topic == topic);
        let is_groups = doubtful.clone().any(|(_, slot)| slot.origin == Origin::Group);
        let doubtful: Vec<TopicPartition> = doubtful.map(|(at, _)| at.clone()).collect();
        match found {
            // No partition is waiting for this lookup any more.
            _ if doubtful.is_empty() => return,
            Ok(Some(found)) => doubtful.iter().for_each(|at| self.clear_up(&mut state, at, &found)),
            Ok(None) if is_groups => {
                // The group consumer reports the missing topic to the application, so only retry here.
                self.try_later(&mut state, &doubtful);
            }
            Ok(None) => match self.core.metadata.not_found(&topic) {
                error if error.code() == ErrorCode::UnknownTopic => state.lose(&topic, error),
                error => doubtful.iter().for_each(|at| state.report(at, error.clone())),
            },
            // No broker responded, so it is unknown whether the topic exists.
            Err(_) => self.try_later(&mut state, &doubtful),
        }
        drop(state);
        self.shared.announce_starts();
    }

    fn try_later(&self, state: &mut State, partitions: &[TopicPartition]) {
        for at in partitions {
            if let Some(slot) = state.slots.get_mut(at) {
                self.wait(slot, 0);
            }
        }
    }

    /// Updates a partition after a lookup has confirmed that its topic exists.
    fn clear_up(&self, state: &mut State, at: &TopicPartition, found: &TopicView) {
        let Some(slot) = state.slots.get_mut(at) else { return };
        if at.partition.0 >= found.partition_count() {
            match slot.origin {
                Origin::Group => drop(self.wait(slot, 0)),
                Origin::Chosen => {
                    (slot.is_gone, slot.in_doubt) = (true, false);
                    let error = unknown_partition(at, found.partition_count());
                    state.fail(at, ClientError::Failed(error));
                }
                // The recreated topic has fewer partitions. Stop reading this one without an error.
                Origin::Topic => {
                    (slot.is_gone, slot.in_doubt, slot.next) = (true, false, Next::Halted);
                    state.shrink(found.partition_count());
                }
            }
            return;
        }
        (slot.in_doubt, slot.is_gone) = (false, false);
        let out_of_range = slot.out_of_range.take();
        if self.is_about_this(state, at, &found.id, None)
            && let Some(error) = out_of_range
        {
            self.failed(state, at, error);
        }
    }

    /// Switches a partition to a different topic with the same name. That topic is read from the start,
    /// unless it was read before and has been restored.
    pub(super) fn begin_another(&self, state: &mut State, at: &TopicPartition, id: &str) {
        let Some(slot) = state.slots.get_mut(at) else { return };
        let reached = slot.reached();
        let back = slot.identity.replace(id, reached);
        if let Some(offset) = back.filter(|_| slot.origin != Origin::Group) {
            slot.look_up(Position::Earliest, Jump::Missed(offset));
            return state.resolved(at, offset);
        }
        if slot.origin != Origin::Group && self.config.offset_reset == OffsetReset::Error {
            let message = format!("topic \"{}\" was deleted and recreated", at.topic);
            let error = ApiError::new(ErrorCode::OffsetOutOfRange, message)
                .reason(format!("offset {reached} of {at} belongs to the deleted topic"))
                .hint("seek to a position in the new topic");
            return state.fail(at, ClientError::Failed(error));
        }
        slot.look_up(Position::Earliest, Jump::Recreated(reached));
        if slot.origin == Origin::Group {
            slot.not_before = Some(Instant::now() + GROUP_PATIENCE);
        }
    }
}
