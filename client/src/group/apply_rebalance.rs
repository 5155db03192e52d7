//! Applies assignment changes received by the session task and reports them to the application.
//!
//! Rebalances are incremental: partitions that remain assigned are not interrupted.

use std::collections::BTreeSet;

use wire::api_error::ApiError;
use wire::error_code::ErrorCode;
use wire::ids::TopicPartition;
use wire::pb;

use super::GroupConsumer;
use super::config::Guarantee;
use super::membership_state::MembershipEvent;
use super::offset_tracker::MemberIdAndEpoch;
use super::owned_partition::{OwnedPartitionState, Rebalance, is_from_partition};
use crate::config::OffsetReset;
use crate::consumer::{Position, topic_partition};
use crate::error::ClientError;

impl GroupConsumer {
    /// Applies pending membership changes, calls the rebalance listener, and releases revoked partitions.
    pub(super) async fn process_membership_events(&mut self) -> Result<(), ClientError> {
        while let Some(event) = self.membership.pending_event() {
            match &event {
                MembershipEvent::Lost(error) => self.handle_membership_lost(error),
                MembershipEvent::Assignment { member, epoch, assignment } => {
                    self.offset_tracker
                        .set_fence(Some(MemberIdAndEpoch { member_id: member.clone(), epoch: *epoch }));
                    self.remove_released();
                    self.apply_assignment(assignment);
                }
            }
            self.membership.clear_event(&event);
        }
        // If the future is cancelled after this point, the next call completes the remaining steps.
        self.notify_rebalance_listener().await;
        self.release_revoked();
        let pending_error =
            self.membership.take_join_error().or_else(|| self.membership.take_missing_topic_error());
        pending_error.map_or(Ok(()), |error| Err(ClientError::Failed(error)))
    }

    fn handle_membership_lost(&mut self, error: &ApiError) {
        let partitions = std::mem::take(&mut self.owned_partitions).into_keys();
        // Partitions with a pending release were already reported as revoked.
        let lost: Vec<TopicPartition> = partitions.filter(|tp| self.offset_tracker.is_active(tp)).collect();
        tracing::warn!(group = %self.config.group_id, count = lost.len(), %error, "lost assigned partitions");
        lost.iter().for_each(|tp| self.stop_reading(tp));
        self.offset_tracker.set_fence(None);
        self.queue_rebalance_event(Rebalance::Lost, lost);
    }

    fn apply_assignment(&mut self, assignment: &pb::Assignment) {
        let mut newly_assigned = Vec::new();
        let mut listed = BTreeSet::new();
        for assigned in &assignment.partitions {
            let tp = topic_partition(&assigned.topic, assigned.partition);
            let existing = self.owned_partitions.get(&tp);
            if existing.is_none_or(|owned_partition| {
                owned_partition.assigned_epoch != assigned.since || owned_partition.is_revoked
            }) {
                self.start_reading(&tp, assigned);
                newly_assigned.push(tp.clone());
            }
            listed.insert(tp);
        }
        let mut revoked = Vec::new();
        for revocation in &assignment.revoked {
            let tp = topic_partition(&revocation.topic, revocation.partition);
            match self.owned_partitions.get_mut(&tp) {
                Some(owned_partition) if owned_partition.is_revoked => {}
                Some(owned_partition) => {
                    owned_partition.is_revoked = true;
                    self.stop_reading(&tp);
                    revoked.push(tp.clone());
                }
                // A previous process with this static member id owned it.
                None => self.membership.release([tp.clone()]),
            }
            listed.insert(tp);
        }
        let mut lost: Vec<TopicPartition> =
            self.owned_partitions.keys().filter(|tp| !listed.contains(tp)).cloned().collect();
        lost.retain(|tp| {
            let needs_report = self.offset_tracker.is_active(tp);
            self.stop_reading(tp);
            self.offset_tracker.remove_partition(tp);
            self.owned_partitions.remove(tp);
            needs_report
        });
        self.set_group_paused(assignment.paused);
        self.queue_rebalance_event(Rebalance::Revoked, revoked);
        self.queue_rebalance_event(Rebalance::Lost, lost);
        self.queue_rebalance_event(Rebalance::Assigned, newly_assigned);
    }

    /// Starts reading a partition from its committed offset, or according to `offset_reset` if there is none.
    fn start_reading(&mut self, tp: &TopicPartition, assigned: &pb::AssignedPartition) {
        self.stop_reading(tp);
        // If the partition was reassigned to this member before its release completed, continue at the same
        // position.
        let is_same_assignment = self
            .owned_partitions
            .get(tp)
            .is_some_and(|owned_partition| owned_partition.assigned_epoch == assigned.since);
        if !is_same_assignment || !self.offset_tracker.cancel_release(tp) {
            self.offset_tracker.add_partition(tp, assigned.committed_offset);
        }
        self.membership.cancel_release(tp);
        // After an unresolved seek the next offset is unknown, so fall back to the committed offset.
        let offset = self.offset_tracker.next_offset(tp).or(assigned.committed_offset);
        let owned_partition =
            OwnedPartitionState { assigned_epoch: assigned.since, start_offset: offset, is_revoked: false };
        self.owned_partitions.insert(tp.clone(), owned_partition);
        let reset = match self.config.consumer.offset_reset {
            // The partition was added after the group started, so none of its records may be skipped.
            OffsetReset::Latest if assigned.later => OffsetReset::Earliest,
            reset => reset,
        };
        let from = offset.map(Position::Offset).or(reset.start_position());
        let paused = self.group_paused || self.paused_partitions.contains(tp);
        self.core.metadata.track_topic(&tp.topic);
        match from {
            Some(from) => self.reader.shared.add(tp.clone(), from, paused),
            None => {
                let message = format!("group {:?} has no committed offset for {tp}", self.config.group_id);
                let error = ApiError::new(ErrorCode::NoCommittedOffset, message);
                self.reader.shared.add_halted(tp, paused, ClientError::Failed(error));
            }
        }
        if offset.is_none() && reset == OffsetReset::Latest && self.config.guarantee == Guarantee::AtLeastOnce
        {
            self.unresolved_starts.insert(tp.clone());
        }
    }

    /// Makes newly resolved start offsets (the log end or a seek target) eligible for commit, so that the
    /// next owner starts neither at a later log end nor before the seek target.
    pub(super) fn track_resolved_starts(&mut self) {
        let (reader, offset_tracker) = (&self.reader.shared, &self.offset_tracker);
        let is_manual = self.config.guarantee == Guarantee::Manual;
        self.unresolved_starts.retain(|tp| {
            let Some(start) = reader.start_offset(tp) else { return true };
            offset_tracker.set_returned(tp, Some(start));
            if !is_manual {
                offset_tracker.mark_processed([tp.clone()]);
            }
            false
        });
    }

    fn stop_reading(&mut self, tp: &TopicPartition) {
        self.reader.shared.remove(tp);
        self.ready.retain(|record| !is_from_partition(record, tp));
        self.last_returned.remove(tp);
        self.unresolved_starts.remove(tp);
    }

    pub(super) fn queue_rebalance_event(
        &mut self,
        change: impl Fn(Vec<TopicPartition>) -> Rebalance,
        partitions: Vec<TopicPartition>,
    ) {
        if !partitions.is_empty() {
            self.pending_rebalances.push_back(change(partitions));
        }
    }

    pub(super) async fn notify_rebalance_listener(&mut self) {
        while let Some(change) = self.pending_rebalances.front() {
            if let Some(listener) = &mut self.listener {
                listener(change.clone()).await;
            }
            self.pending_rebalances.pop_front();
        }
    }

    /// Queues revoked partitions for release after their processed records are committed, unless the guarantee is `Manual`. Does not wait, so
    /// records of other partitions are returned in the meantime.
    fn release_revoked(&mut self) {
        let revoked = self
            .owned_partitions
            .iter()
            .filter(|(tp, owned_partition)| owned_partition.is_revoked && self.offset_tracker.is_active(tp));
        let to_release: Vec<TopicPartition> = revoked.map(|(tp, _)| tp.clone()).collect();
        if !to_release.is_empty() {
            self.committer.release_partitions(to_release, self.config.guarantee != Guarantee::Manual);
        }
    }

    /// Removes partitions whose release has completed.
    fn remove_released(&mut self) {
        let offset_tracker = &self.offset_tracker;
        self.owned_partitions.retain(|tp, _| offset_tracker.contains(tp));
    }
}
