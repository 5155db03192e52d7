//! Handles topics that are deleted, recreated or given more partitions while they are being consumed.

use std::sync::Arc;
use std::time::Duration;

use tokio::time::Instant;
use wire::api_error::ApiError;
use wire::error_code::ErrorCode;
use wire::ids::TopicPartition;

use super::consumer_types::Position;
use super::fetcher::{Fetcher, FetcherRpcResult, TopicLookupResult};
use super::partition_state::{AssignmentSource, NextFetchAction, PositionResetCause};
use super::shared_state::PositionsAndPrefetchState;
use crate::config::OffsetReset;
use crate::error::ClientError;
use crate::metadata::{CachedTopicMetadata, MISSING_TOPIC_GRACE, unknown_partition};

/// Timeout of one topic lookup. A lookup that times out is retried.
const TOPIC_LOOKUP_TIMEOUT: Duration = Duration::from_secs(10);

/// How long to wait for the group to reassign the partitions of a recreated topic with their start offsets.
/// If no assignment arrives in this time, it had already arrived before a stale broker responded.
const GROUP_REASSIGN_TIMEOUT: Duration = Duration::from_secs(3);

impl Fetcher {
    /// Starts a background lookup of a topic, which waits until the topic has `partition` or is known to have
    /// fewer partitions.
    pub(super) fn start_topic_lookup(&mut self, topic: String, partition: u32) {
        if !self.pending_lookups.insert(topic.clone()) {
            return;
        }
        let core = Arc::clone(&self.core);
        self.calls.spawn(async move {
            let has_partition = |result: &CachedTopicMetadata| result.partition_count() > partition;
            let deadline = Instant::now() + TOPIC_LOOKUP_TIMEOUT;
            let result =
                core.metadata.wait_for_topic(&topic, deadline, MISSING_TOPIC_GRACE, has_partition).await;
            FetcherRpcResult::TopicLookup(TopicLookupResult { topic, result })
        });
    }

    /// Applies a topic lookup to the partitions that were waiting for it. Each partition resumes, restarts on
    /// the recreated topic, or stops.
    pub(super) fn on_topic_lookup(&mut self, lookup: TopicLookupResult) {
        let TopicLookupResult { topic, result: found } = lookup;
        self.pending_lookups.remove(&topic);
        let mut state = self.shared.state.lock();
        let affected = state
            .partitions
            .iter()
            .filter(|(tp, partition_state)| partition_state.needs_topic_lookup && tp.topic == topic);
        let is_group_assigned =
            affected.clone().any(|(_, partition_state)| partition_state.source == AssignmentSource::Group);
        let affected: Vec<TopicPartition> = affected.map(|(tp, _)| tp.clone()).collect();
        match found {
            // No partition is waiting for this lookup any more.
            _ if affected.is_empty() => return,
            Ok(Some(found)) => {
                affected.iter().for_each(|tp| self.apply_topic_metadata(&mut state, tp, &found))
            }
            Ok(None) if is_group_assigned => {
                // The group consumer reports the missing topic to the application, so only retry here.
                self.back_off_all(&mut state, &affected);
            }
            Ok(None) => match self.core.metadata.topic_not_found_error(&topic) {
                error if error.code() == ErrorCode::UnknownTopic => state.mark_topic_deleted(&topic, error),
                error => affected.iter().for_each(|tp| state.report_and_retry(tp, error.clone())),
            },
            // No broker responded, so it is unknown whether the topic exists.
            Err(_) => self.back_off_all(&mut state, &affected),
        }
        drop(state);
        self.shared.notify_start_offsets();
    }

    fn back_off_all(&self, state: &mut PositionsAndPrefetchState, partitions: &[TopicPartition]) {
        for tp in partitions {
            if let Some(partition_state) = state.partitions.get_mut(tp) {
                self.back_off(partition_state, 0);
            }
        }
    }

    /// Updates a partition after a lookup has confirmed that its topic exists.
    fn apply_topic_metadata(
        &self,
        state: &mut PositionsAndPrefetchState,
        tp: &TopicPartition,
        topic_view: &CachedTopicMetadata,
    ) {
        let Some(partition_state) = state.partitions.get_mut(tp) else { return };
        if tp.partition.0 >= topic_view.partition_count() {
            match partition_state.source {
                AssignmentSource::Group => drop(self.back_off(partition_state, 0)),
                AssignmentSource::Manual => {
                    (partition_state.is_deleted, partition_state.needs_topic_lookup) = (true, false);
                    let error = unknown_partition(tp, topic_view.partition_count());
                    state.report_and_halt(tp, ClientError::Failed(error));
                }
                // The recreated topic has fewer partitions. Stop reading this one without an error.
                AssignmentSource::Topic => {
                    (partition_state.is_deleted, partition_state.needs_topic_lookup, partition_state.next) =
                        (true, false, NextFetchAction::Halted);
                    state.shrink(topic_view.partition_count());
                }
            }
            return;
        }
        (partition_state.needs_topic_lookup, partition_state.is_deleted) = (false, false);
        let out_of_range = partition_state.out_of_range.take();
        if self.check_topic_id(state, tp, &topic_view.id, None)
            && let Some(error) = out_of_range
        {
            self.handle_error(state, tp, error);
        }
    }

    /// Switches a partition to a different topic with the same name. That topic is read from the start,
    /// unless it was read before and has been restored.
    pub(super) fn switch_topic(&self, state: &mut PositionsAndPrefetchState, tp: &TopicPartition, id: &str) {
        let Some(partition_state) = state.partitions.get_mut(tp) else { return };
        let old_offset = partition_state.fetch_offset();
        let saved_offset = partition_state.identity.replace(id, old_offset);
        if let Some(offset) = saved_offset.filter(|_| partition_state.source != AssignmentSource::Group) {
            partition_state.begin_reset(Position::Earliest, PositionResetCause::Missed(offset));
            return state.set_resolved_offset(tp, offset);
        }
        if partition_state.source != AssignmentSource::Group && self.config.offset_reset == OffsetReset::Error
        {
            let message = format!("topic \"{}\" was deleted and recreated", tp.topic);
            let error = ApiError::new(ErrorCode::OffsetOutOfRange, message)
                .reason(format!("offset {old_offset} of {tp} belongs to the deleted topic"))
                .hint("seek to a position in the new topic");
            return state.report_and_halt(tp, ClientError::Failed(error));
        }
        partition_state.begin_reset(Position::Earliest, PositionResetCause::Recreated(old_offset));
        if partition_state.source == AssignmentSource::Group {
            partition_state.not_before = Some(Instant::now() + GROUP_REASSIGN_TIMEOUT);
        }
    }
}
