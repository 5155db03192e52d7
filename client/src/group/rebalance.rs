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
use super::ledger::Fence;
use super::membership::News;
use super::part::{Part, Rebalance, is_of};
use crate::config::OffsetReset;
use crate::consumer::{Position, place};
use crate::error::ClientError;

impl GroupConsumer {
    /// Applies pending membership changes, calls the rebalance listener, and releases revoked partitions.
    pub(super) async fn tend(&mut self) -> Result<(), ClientError> {
        while let Some(news) = self.membership.news() {
            match &news {
                News::Lost(error) => self.lose(error),
                News::Assignment { member, epoch, assignment } => {
                    self.ledger.set_fence(Some(Fence { member: member.clone(), epoch: *epoch }));
                    self.forget_departed();
                    self.take_over(assignment);
                }
            }
            self.membership.done_with(&news);
        }
        // If the future is cancelled after this point, the next call completes the remaining steps.
        self.tell().await;
        self.give_back();
        let trouble = self.membership.take_trouble().or_else(|| self.membership.take_missing());
        trouble.map_or(Ok(()), |error| Err(ClientError::Failed(error)))
    }

    fn lose(&mut self, error: &ApiError) {
        let parts = std::mem::take(&mut self.parts).into_keys();
        // Partitions with a pending release were already reported as revoked.
        let lost: Vec<TopicPartition> = parts.filter(|at| self.ledger.stays(at)).collect();
        tracing::warn!(group = %self.config.group_id, count = lost.len(), %error, "lost assigned partitions");
        lost.iter().for_each(|at| self.stop_reading(at));
        self.ledger.set_fence(None);
        self.note(Rebalance::Lost, lost);
    }

    fn take_over(&mut self, assignment: &pb::Assignment) {
        let mut begun = Vec::new();
        let mut kept = BTreeSet::new();
        for assigned in &assignment.partitions {
            let at = place(&assigned.topic, assigned.partition);
            let known = self.parts.get(&at);
            if known.is_none_or(|part| part.since != assigned.since || part.is_revoked) {
                self.begin(&at, assigned);
                begun.push(at.clone());
            }
            kept.insert(at);
        }
        let mut revoked = Vec::new();
        for asked in &assignment.revoked {
            let at = place(&asked.topic, asked.partition);
            match self.parts.get_mut(&at) {
                Some(part) if part.is_revoked => {}
                Some(part) => {
                    part.is_revoked = true;
                    self.stop_reading(&at);
                    revoked.push(at.clone());
                }
                // A previous process with this static member id owned it.
                None => self.membership.release([at.clone()]),
            }
            kept.insert(at);
        }
        let mut lost: Vec<TopicPartition> =
            self.parts.keys().filter(|at| !kept.contains(at)).cloned().collect();
        lost.retain(|at| {
            let is_news = self.ledger.stays(at);
            self.stop_reading(at);
            self.ledger.end(at);
            self.parts.remove(at);
            is_news
        });
        self.set_group_paused(assignment.paused);
        self.note(Rebalance::Revoked, revoked);
        self.note(Rebalance::Lost, lost);
        self.note(Rebalance::Assigned, begun);
    }

    /// Starts reading a partition from its committed offset, or according to `offset_reset` if there is none.
    fn begin(&mut self, at: &TopicPartition, assigned: &pb::AssignedPartition) {
        self.stop_reading(at);
        // If the partition was reassigned to this member before its release completed, continue at the same
        // position.
        let goes_on = self.parts.get(at).is_some_and(|part| part.since == assigned.since);
        if !goes_on || !self.ledger.stay(at) {
            self.ledger.begin(at, assigned.committed_offset);
        }
        self.membership.keep(at);
        // After an unresolved seek the next offset is unknown, so fall back to the committed offset.
        let offset = self.ledger.reached(at).or(assigned.committed_offset);
        let part = Part { since: assigned.since, from: offset, is_revoked: false };
        self.parts.insert(at.clone(), part);
        let reset = match self.config.consumer.offset_reset {
            // The partition was added after the group started, so none of its records may be skipped.
            OffsetReset::Latest if assigned.later => OffsetReset::Earliest,
            reset => reset,
        };
        let from = offset.map(Position::Offset).or(reset.start());
        let paused = self.group_paused || self.held.contains(at);
        self.core.metadata.follow(&at.topic);
        match from {
            Some(from) => self.reader.shared.add(at.clone(), from, paused),
            None => {
                let message = format!("group {:?} has no committed offset for {at}", self.config.group_id);
                let error = ApiError::new(ErrorCode::NoCommittedOffset, message);
                self.reader.shared.add_unread(at, paused, ClientError::Failed(error));
            }
        }
        if offset.is_none() && reset == OffsetReset::Latest && self.config.guarantee == Guarantee::AtLeastOnce
        {
            self.unanchored.insert(at.clone());
        }
    }

    /// Makes newly resolved start offsets (the log end or a seek target) eligible for commit, so that the
    /// next owner starts neither at a later log end nor before the seek target.
    pub(super) fn anchor(&mut self) {
        let (reader, ledger) = (&self.reader.shared, &self.ledger);
        let is_manual = self.config.guarantee == Guarantee::Manual;
        self.unanchored.retain(|at| {
            let Some(start) = reader.start(at) else { return true };
            ledger.returned(at, Some(start));
            if !is_manual {
                ledger.done([at.clone()]);
            }
            false
        });
    }

    fn stop_reading(&mut self, at: &TopicPartition) {
        self.reader.shared.remove(at);
        self.ready.retain(|record| !is_of(record, at));
        self.handed.remove(at);
        self.unanchored.remove(at);
    }

    pub(super) fn note(
        &mut self,
        change: impl Fn(Vec<TopicPartition>) -> Rebalance,
        partitions: Vec<TopicPartition>,
    ) {
        if !partitions.is_empty() {
            self.untold.push_back(change(partitions));
        }
    }

    pub(super) async fn tell(&mut self) {
        while let Some(change) = self.untold.front() {
            if let Some(listener) = &mut self.listener {
                listener(change.clone()).await;
            }
            self.untold.pop_front();
        }
    }

    /// Queues revoked partitions for release after their processed records are committed. Does not wait, so
    /// records of other partitions are returned in the meantime.
    fn give_back(&mut self) {
        let revoked = self.parts.iter().filter(|(at, part)| part.is_revoked && self.ledger.stays(at));
        let going: Vec<TopicPartition> = revoked.map(|(at, _)| at.clone()).collect();
        if !going.is_empty() {
            self.committer.give_back(going, self.config.guarantee != Guarantee::Manual);
        }
    }

    /// Removes partitions whose release has completed.
    fn forget_departed(&mut self) {
        let ledger = &self.ledger;
        self.parts.retain(|at, _| ledger.has(at));
    }
}
