//! Checks consumer groups: each partition has one owner at a time, no record is skipped, and committed
//! offsets never decrease.

use std::collections::BTreeMap;

use super::findings::Anomaly;
use super::indexed_history::{IndexedHistoryAndFindings, ObservationSource, TopicPartitionRef};
use crate::history::{AssignCall, CallOutcome, CommitCall, HistoryPosition, Op, PolledPartition, Response};

/// A period in which one member owned a partition.
struct PartitionOwnershipPeriod {
    start_offset: Option<u64>,
    /// Index of the `Assign` call that started the ownership.
    call: usize,
}

/// An offset that was definitely committed, and the call that committed or fetched it.
#[derive(Clone, Copy)]
struct CommittedOffset {
    offset: u64,
    call: usize,
    /// Assignment epoch of the member that committed the offset, or `None` if the offset was only fetched.
    epoch: Option<u64>,
}

/// The ownerships, commits and deliveries of one partition in one group.
#[derive(Default)]
struct GroupPartitionHistory {
    /// Ownerships, keyed by assignment epoch and consumer.
    ownerships: BTreeMap<(u64, u64), PartitionOwnershipPeriod>,
    commits: Vec<CommittedOffset>,
    /// Offsets of the records delivered to members. Sorted after all calls are processed.
    delivered: Vec<u64>,
}

type GroupPartitionKey<'h> = (&'h str, TopicPartitionRef<'h>);

/// The state of all groups, built by replaying calls in order of completion.
#[derive(Default)]
struct GroupChecker<'h> {
    partitions: BTreeMap<GroupPartitionKey<'h>, GroupPartitionHistory>,
    /// The group of each consumer.
    group_by_consumer: BTreeMap<u64, &'h str>,
    /// For each consumer and partition: the epoch of the latest assignment, and whether it was released.
    assignments: BTreeMap<(u64, TopicPartitionRef<'h>), (u64, bool)>,
}

pub(super) fn check(context: &IndexedHistoryAndFindings<'_>) {
    let mut groups = GroupChecker::default();
    for index in context.calls_by_completion() {
        let call = context.call(index);
        match (&call.op, &call.outcome) {
            (Op::Assign(assign), CallOutcome::Ok(_)) => groups.assign(context, index, assign),
            (Op::Release(release), CallOutcome::Ok(_)) => {
                let key = (release.consumer, TopicPartitionRef { topic: &release.topic, part: release.part });
                if let Some((_, is_released)) = groups.assignments.get_mut(&key) {
                    *is_released = true;
                }
            }
            (Op::Poll(poll), CallOutcome::Ok(Response::Poll(response))) => {
                if let Some(group) = groups.group_by_consumer.get(&poll.consumer).copied() {
                    for part in response.parts.iter().filter(|part| !part.recs.is_empty()) {
                        groups.poll(context, index, group, poll.consumer, part);
                    }
                }
            }
            (Op::Commit(commit), CallOutcome::Ok(_)) => groups.commit(context, index, commit),
            (Op::Committed(query), CallOutcome::Ok(Response::Committed(response))) => {
                let key = (&*query.group, TopicPartitionRef { topic: &query.topic, part: query.part });
                let offset = response.off.unwrap_or(0);
                groups.partitions.entry(key).or_default().commits.push(CommittedOffset {
                    offset,
                    call: index,
                    epoch: None,
                });
            }
            _ => {}
        }
    }
    for (key, state) in &mut groups.partitions {
        state.delivered.sort_unstable();
        state.check_commits_monotonic(context, key);
        state.check_no_skipped_records(context, key);
    }
    groups.check_drained(context);
}

impl<'h> GroupChecker<'h> {
    fn assign(&mut self, context: &IndexedHistoryAndFindings<'h>, call: usize, assign: &'h AssignCall) {
        let partition_id = TopicPartitionRef { topic: &assign.topic, part: assign.part };
        self.group_by_consumer.insert(assign.consumer, &assign.group);
        self.assignments.insert((assign.consumer, partition_id), (assign.since, false));
        let state = self.partitions.entry((&assign.group, partition_id)).or_default();
        let (consumer, epoch) = (assign.consumer, assign.since);
        let same_epoch = state.ownerships.range((epoch, 0)..=(epoch, u64::MAX));
        if let Some((_, other)) = same_epoch.into_iter().find(|((_, other), _)| *other != consumer) {
            context.report(Anomaly::TwoOwners, &partition_id, || {
                format!(
                    "group {:?}: two members were assigned the partition in epoch {}: {} and {}",
                    assign.group,
                    assign.since,
                    context.describe_call(other.call),
                    context.describe_call(call)
                )
            });
        }
        state
            .ownerships
            .insert((epoch, consumer), PartitionOwnershipPeriod { start_offset: assign.from, call });
    }

    fn poll(
        &mut self,
        context: &IndexedHistoryAndFindings<'h>,
        call: usize,
        group: &'h str,
        consumer: u64,
        part: &'h PolledPartition,
    ) {
        let partition_id = TopicPartitionRef { topic: &part.topic, part: part.part };
        let ownership = self.assignments.get(&(consumer, partition_id)).copied();
        let state = self.partitions.entry((group, partition_id)).or_default();
        state.delivered.extend(part.recs.iter().map(|(offset, _)| *offset));
        let epoch = ownership.filter(|(_, is_released)| !is_released).map(|(epoch, _)| epoch);
        if epoch.is_none() {
            context.report(Anomaly::TwoOwners, &partition_id, || {
                format!(
                    "group {group:?}: a member read the partition without owning it: {}",
                    context.describe_call(call)
                )
            });
        }
        if let Some(epoch) = epoch
            && let Some(other) = state.find_later_owner(context, consumer, epoch, context.call(call).invoked)
        {
            context.report(Anomaly::TwoOwners, &partition_id, || {
                format!(
                    "group {group:?}: {} returned records after the partition was assigned to another \
                         member in {}",
                    context.describe_call(call),
                    context.describe_call(other.call)
                )
            });
        }
    }

    fn commit(&mut self, context: &IndexedHistoryAndFindings<'h>, call: usize, commit: &'h CommitCall) {
        for part in &commit.parts {
            let partition_id = TopicPartitionRef { topic: &part.topic, part: part.part };
            let epoch = self.assignments.get(&(commit.consumer, partition_id)).map(|(epoch, _)| *epoch);
            let state = self.partitions.entry((&commit.group, partition_id)).or_default();
            state.commits.push(CommittedOffset { offset: part.off, call, epoch: Some(epoch.unwrap_or(0)) });
            let invoked = context.call(call).invoked;
            let other = state.find_later_owner(context, commit.consumer, epoch.unwrap_or(0), invoked);
            if let Some(other) = other {
                context.report(Anomaly::StaleCommit, &partition_id, || {
                    format!(
                        "group {:?}: offset {} was committed in {} after the partition was assigned to \
                             another member in {}",
                        commit.group,
                        part.off,
                        context.describe_call(call),
                        context.describe_call(other.call)
                    )
                });
            }
        }
    }

    /// Checks that every record acknowledged before a group was drained was delivered to one of its members.
    fn check_drained(&self, context: &IndexedHistoryAndFindings<'h>) {
        for call in &context.history.calls {
            let (Op::Drain(drain), CallOutcome::Ok(_)) = (&call.op, &call.outcome) else { continue };
            for (partition_id, partition) in &context.partitions {
                if !drain.topics.iter().any(|topic| **topic == *partition_id.topic) {
                    continue;
                }
                let delivered =
                    self.partitions.get(&(&*drain.group, *partition_id)).map(|state| &state.delivered);
                let start = if context.expectations.retention { partition.log_start } else { 0 };
                let acked =
                    partition.observations.iter().filter(|seen| seen.source == ObservationSource::Ack);
                let acked = acked.filter(|seen| seen.offset >= start);
                let missed = acked.filter(|seen| {
                    let is_before =
                        context.call(seen.call).completed.is_some_and(|at| at.happens_before(call.invoked));
                    is_before
                        && delivered.is_none_or(|delivered| delivered.binary_search(&seen.offset).is_err())
                });
                for seen in missed {
                    context.report(Anomaly::Unprocessed, partition_id, || {
                        format!(
                            "group {:?}: offset {} was not delivered to any member, but was {}",
                            drain.group,
                            seen.offset,
                            context.describe_observation(seen)
                        )
                    });
                }
            }
        }
    }
}

impl GroupPartitionHistory {
    /// Returns an ownership by another member, in a later epoch, that started before `at`.
    fn find_later_owner(
        &self,
        context: &IndexedHistoryAndFindings<'_>,
        consumer: u64,
        epoch: u64,
        at: HistoryPosition,
    ) -> Option<&PartitionOwnershipPeriod> {
        let later = self.ownerships.range((epoch.saturating_add(1), 0)..);
        let mut later = later.filter(|((_, other), _)| *other != consumer).map(|(_, ownership)| ownership);
        later.find(|ownership| {
            context.call(ownership.call).completed.is_some_and(|started| started.happens_before(at))
        })
    }

    /// Checks that a new owner starts at or after all offsets committed earlier, and that committed offsets
    /// never decrease.
    fn check_commits_monotonic(
        &self,
        context: &IndexedHistoryAndFindings<'_>,
        (group, partition_id): &GroupPartitionKey<'_>,
    ) {
        let report = |offset: u64, call: usize, before: &CommittedOffset| {
            context.report(Anomaly::CommitRegress, partition_id, || {
                format!(
                    "group {group:?}: the offset is {offset} in {}, but was already {} in {}",
                    context.describe_call(call),
                    before.offset,
                    context.describe_call(before.call)
                )
            });
        };
        let mut earlier: Vec<&CommittedOffset> =
            self.commits.iter().filter(|commit| commit.epoch.is_some()).collect();
        earlier.sort_by_key(|commit| commit.epoch);
        let mut earlier = earlier.into_iter().peekable();
        let mut highest: Option<&CommittedOffset> = None;
        for ((epoch, _), ownership) in &self.ownerships {
            while let Some(before) = earlier.next_if(|commit| commit.epoch < Some(*epoch)) {
                if highest.is_none_or(|highest| highest.offset <= before.offset) {
                    highest = Some(before);
                }
            }
            if let Some(highest) =
                highest.filter(|highest| highest.offset > ownership.start_offset.unwrap_or(0))
            {
                report(ownership.start_offset.unwrap_or(0), ownership.call, highest);
            }
        }
        let invoked = |commit: &&CommittedOffset| context.call(commit.call).invoked;
        let completed = |commit: &&CommittedOffset| context.call(commit.call).completed;
        let mut by_invocation: Vec<&CommittedOffset> = self.commits.iter().collect();
        let mut by_completion = by_invocation.clone();
        by_invocation.sort_by_key(invoked);
        by_completion.sort_by_key(completed);
        let mut by_completion = by_completion.into_iter().peekable();
        let mut highest: Option<&CommittedOffset> = None;
        for current in by_invocation {
            let is_before = |before: &&CommittedOffset| {
                completed(before).is_some_and(|completed| completed.happens_before(invoked(&current)))
            };
            while let Some(before) = by_completion.next_if(is_before) {
                if highest.is_none_or(|highest| highest.offset <= before.offset) {
                    highest = Some(before);
                }
            }
            if let Some(highest) = highest.filter(|highest| highest.offset > current.offset) {
                report(current.offset, current.call, highest);
            }
        }
    }

    /// Checks that every visible record below the committed offset was delivered to a member.
    fn check_no_skipped_records(
        &self,
        context: &IndexedHistoryAndFindings<'_>,
        (group, partition_id): &GroupPartitionKey<'_>,
    ) {
        let Some(partition) = context.partitions.get(partition_id) else { return };
        let started =
            self.ownerships.values().map(|ownership| (ownership.start_offset.unwrap_or(0), ownership.call));
        let committed = self.commits.iter().map(|commit| (commit.offset, commit.call));
        let Some((limit, call)) = started.chain(committed).max_by_key(|(offset, _)| *offset) else { return };
        let start = if context.expectations.retention { partition.log_start } else { 0 };
        let visible = partition.visible_offsets.iter().filter(|offset| (start..limit).contains(*offset));
        for offset in visible.filter(|offset| self.delivered.binary_search(offset).is_err()) {
            context.report(Anomaly::Unprocessed, partition_id, || {
                format!(
                    "group {group:?}: offset {offset} was not delivered to any member, but the group \
                         reached offset {limit} in {}",
                    context.describe_call(call)
                )
            });
        }
    }
}
