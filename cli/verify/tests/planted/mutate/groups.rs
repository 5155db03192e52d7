//! Mutators that inject consumer group anomalies.

use verify::history::*;

use super::target::{MutationTarget, TopicPartition};

/// The assignment of a partition to a member: the call, the partition and the reported start offset.
struct Assignment {
    call: usize,
    partition: TopicPartition,
    consumer: u64,
    epoch: u64,
    start_offset: Option<u64>,
}

impl MutationTarget<'_> {
    fn assignments(&self) -> Vec<Assignment> {
        let assignments = self.history.calls.iter().enumerate().filter_map(|(call, entry)| match &entry.op {
            Op::Assign(assign) => Some(Assignment {
                call,
                partition: (assign.topic.clone(), assign.part),
                consumer: assign.consumer,
                epoch: assign.since,
                start_offset: assign.from,
            }),
            _ => None,
        });
        assignments.collect()
    }

    /// Returns pairs of assignments in which two different members owned a partition in succession.
    fn ownership_changes(&self) -> Vec<(Assignment, Assignment)> {
        let mut pairs = Vec::new();
        for later in self.assignments() {
            let before = self.assignments().into_iter().filter(|earlier| {
                earlier.partition == later.partition
                    && earlier.consumer != later.consumer
                    && earlier.epoch < later.epoch
            });
            let started_earlier = |earlier: &Assignment| {
                let assigned_at = self.history.calls[later.call].completed;
                assigned_at.is_some_and(|assigned_at| {
                    self.history.calls[earlier.call].invoked.happens_before(assigned_at)
                })
            };
            if let Some(before) = before.filter(started_earlier).max_by_key(|earlier| earlier.epoch) {
                pairs.push((before, later));
            }
        }
        pairs
    }

    /// Returns the acknowledged commits of a partition, as (call index, index within the commit, offset,
    /// consumer).
    fn commits(&self, partition: &TopicPartition) -> Vec<(usize, usize, u64, u64)> {
        let mut found = Vec::new();
        for (call, entry) in self.history.calls.iter().enumerate() {
            if let (Op::Commit(commit), Outcome::Ok(_)) = (&entry.op, &entry.outcome) {
                let parts = commit.parts.iter().enumerate();
                let matching =
                    parts.filter(|(_, part)| part.topic == partition.0 && part.part == partition.1);
                found
                    .extend(matching.map(|(part_index, part)| (call, part_index, part.off, commit.consumer)));
            }
        }
        found
    }

    fn assign_mut(&mut self, call: usize) -> &mut Assign {
        match &mut self.history.calls[call].op {
            Op::Assign(assign) => assign,
            other => panic!("not an assignment: {other:?}"),
        }
    }

    /// Returns a consumer's polls that returned records from the partition and started after `call`
    /// completed.
    fn polls_after(&self, consumer: u64, partition: &TopicPartition, call: usize) -> Vec<usize> {
        let Some(completed) = self.history.calls[call].completed else { return Vec::new() };
        let polls = self.history.calls.iter().enumerate().filter(|(_, entry)| {
            let has_records = match &entry.outcome {
                Outcome::Ok(Response::Poll(response)) => response.parts.iter().any(|part| {
                    (&part.topic, part.part) == (&partition.0, partition.1) && !part.recs.is_empty()
                }),
                _ => false,
            };
            let is_by_consumer = matches!(&entry.op, Op::Poll(poll) if poll.consumer == consumer);
            has_records && is_by_consumer && completed.happens_before(entry.invoked)
        });
        polls.map(|(index, _)| index).collect()
    }

    /// Removes a record from all polls of the group.
    fn remove_from_group_polls(&mut self, partition: &TopicPartition, offset: u64) {
        let members: Vec<u64> =
            self.assignments().into_iter().map(|assignment| assignment.consumer).collect();
        for call in &mut self.history.calls {
            let (Op::Poll(poll), Outcome::Ok(Response::Poll(response))) = (&call.op, &mut call.outcome)
            else {
                continue;
            };
            if members.contains(&poll.consumer) {
                let parts = response.parts.iter_mut();
                let matching = parts.filter(|part| (&part.topic, part.part) == (&partition.0, partition.1));
                matching.for_each(|part| part.recs.retain(|(other, _)| *other != offset));
            }
        }
    }
}

pub(super) fn assign_twice_in_one_epoch(target: &mut MutationTarget<'_>) -> bool {
    let pairs = target.ownership_changes();
    let pairs: Vec<(u64, usize)> =
        pairs.into_iter().map(|(earlier, other)| (earlier.epoch, other.call)).collect();
    let Some((epoch, call)) = target.pick(&pairs) else { return false };
    target.assign_mut(call).since = epoch;
    true
}

pub(super) fn read_after_release(target: &mut MutationTarget<'_>) -> bool {
    let mut candidates = Vec::new();
    for assignment in target.assignments() {
        let assigned_at = target.history.calls[assignment.call].completed;
        for (call, entry) in target.history.calls.iter().enumerate() {
            let is_later = assigned_at.is_some_and(|assigned_at| assigned_at.happens_before(entry.invoked));
            let is_matching_release = matches!(&entry.op, Op::Release(release)
                if release.consumer == assignment.consumer && (&release.topic, release.part) == (&assignment.partition.0, assignment.partition.1));
            let is_reassigned = target.assignments().iter().any(|other| {
                other.consumer == assignment.consumer
                    && other.partition == assignment.partition
                    && other.epoch > assignment.epoch
            });
            if is_later && is_matching_release && !is_reassigned {
                // The member keeps another partition and continues to poll; one of these polls also returns
                // records of the released one.
                let polls = target.history.calls.iter().enumerate().filter(|(_, poll)| {
                    matches!(&poll.op, Op::Poll(poll) if poll.consumer == assignment.consumer)
                        && matches!(poll.outcome, Outcome::Ok(_))
                        && entry.completed.is_some_and(|released| released.happens_before(poll.invoked))
                });
                candidates.extend(polls.map(|(poll, _)| (call, poll, assignment.partition.clone())));
            }
        }
    }
    let Some((_, poll, (topic, part))) = target.pick(&candidates) else { return false };
    let record = target.polled_records().into_iter().find_map(|(call, part_index, record)| {
        let polled = target.polled_partition_mut(call, part_index);
        ((&polled.topic, polled.part) == (&topic, part)).then(|| polled.recs[record])
    });
    let Some(record) = record else { return false };
    match &mut target.history.calls[poll].outcome {
        Outcome::Ok(Response::Poll(response)) => {
            response.parts.push(PolledPartition { topic, part, recs: vec![record], hw: None, start: None });
        }
        other => panic!("not a poll: {other:?}"),
    }
    true
}

pub(super) fn read_after_reassignment(target: &mut MutationTarget<'_>) -> bool {
    let mut candidates = Vec::new();
    for (former, owner) in target.ownership_changes() {
        // Act as if the former owner never learned that it lost the partition.
        let polls = target.polls_after(owner.consumer, &owner.partition, owner.call);
        candidates.extend(polls.into_iter().map(|poll| (poll, former.consumer, former.partition.clone())));
    }
    let Some((poll, consumer, partition)) = target.pick(&candidates) else { return false };
    target.history.calls.iter_mut().for_each(|call| {
        if let Op::Release(release) = &mut call.op
            && release.consumer == consumer
            && (&release.topic, release.part) == (&partition.0, partition.1)
        {
            release.consumer = u64::MAX;
        }
    });
    if let Op::Poll(entry) = &mut target.history.calls[poll].op {
        entry.consumer = consumer;
    }
    true
}

pub(super) fn stale_commit(target: &mut MutationTarget<'_>) -> bool {
    let mut candidates = Vec::new();
    for (former, owner) in target.ownership_changes() {
        let Some(assigned_at) = target.history.calls[owner.call].completed else { continue };
        let is_reassigned = target.assignments().into_iter().any(|other| {
            other.consumer == former.consumer
                && other.partition == former.partition
                && other.epoch > former.epoch
        });
        let commits = target.commits(&owner.partition).into_iter().filter(|(call, _, _, consumer)| {
            *consumer == owner.consumer && assigned_at.happens_before(target.history.calls[*call].invoked)
        });
        if !is_reassigned {
            candidates.extend(commits.map(|(call, ..)| (call, former.consumer)));
        }
    }
    let Some((call, consumer)) = target.pick(&candidates) else { return false };
    if let Op::Commit(commit) = &mut target.history.calls[call].op {
        commit.consumer = consumer;
    }
    true
}

pub(super) fn start_before_committed_offset(target: &mut MutationTarget<'_>) -> bool {
    let mut candidates = Vec::new();
    for assignment in target
        .assignments()
        .into_iter()
        .filter(|assignment| assignment.start_offset.is_some_and(|from| from > 0))
    {
        let was_committed =
            target.commits(&assignment.partition).into_iter().any(|(call, _, offset, consumer)| {
                let earlier = target.assignments().into_iter().any(|previous| {
                    previous.consumer == consumer
                        && previous.partition == assignment.partition
                        && previous.epoch < assignment.epoch
                        && previous.call < call
                });
                earlier && Some(offset) == assignment.start_offset && call < assignment.call
            });
        if was_committed {
            candidates.push(assignment.call);
        }
    }
    let Some(call) = target.pick(&candidates) else { return false };
    let assign = target.assign_mut(call);
    assign.from = assign.from.map(|from| from - 1);
    true
}

pub(super) fn lower_committed_offset(target: &mut MutationTarget<'_>) -> bool {
    let mut candidates = Vec::new();
    for assignment in target.assignments() {
        let commits = target.commits(&assignment.partition);
        for (call, part_index, offset, _) in &commits {
            let before = commits.iter().any(|(earlier, _, earlier_offset, _)| {
                let completed = target.history.calls[*earlier].completed;
                *earlier_offset > 0
                    && earlier_offset <= offset
                    && completed.is_some_and(|time| time.happens_before(target.history.calls[*call].invoked))
            });
            if before {
                candidates.push((*call, *part_index));
            }
        }
    }
    let Some((call, part_index)) = target.pick(&candidates) else { return false };
    if let Op::Commit(commit) = &mut target.history.calls[call].op {
        commit.parts[part_index].off = 0;
    }
    true
}

pub(super) fn lose_committed_offset(target: &mut MutationTarget<'_>) -> bool {
    let fetches = target.history.calls.iter().enumerate().filter(|(_, call)| {
        matches!(&call.outcome, Outcome::Ok(Response::Committed(response)) if response.off.is_some_and(|off| off > 0))
    });
    let candidates: Vec<usize> = fetches.map(|(index, _)| index).collect();
    let Some(call) = target.pick(&candidates) else { return false };
    target.history.calls[call].outcome = Outcome::Ok(Response::Committed(CommittedResponse { off: None }));
    true
}

/// Returns each partition with its final log start offset and the group's highest committed offset.
fn committed_ranges(target: &mut MutationTarget<'_>) -> Vec<(TopicPartition, u64, u64)> {
    let mut candidates: Vec<TopicPartition> =
        target.assignments().into_iter().map(|assignment| assignment.partition).collect();
    candidates.sort();
    candidates.dedup();
    let committed = |target: &MutationTarget<'_>, partition: &TopicPartition| {
        target.commits(partition).into_iter().map(|(_, _, offset, _)| offset).max()
    };
    let mut ranges = Vec::new();
    for partition in candidates {
        let start = target.max_replica_log_start(&partition);
        if let Some(end) = committed(target, &partition).filter(|end| *end > start) {
            ranges.push((partition, start, end));
        }
    }
    ranges
}

pub(super) fn skip_record(target: &mut MutationTarget<'_>) -> bool {
    let ranges = committed_ranges(target);
    let Some((partition, start, end)) = target.pick(&ranges) else { return false };
    let offset = start + target.rng.below(end - start);
    target.remove_from_group_polls(&partition, offset);
    true
}

pub(super) fn stop_before_last_record(target: &mut MutationTarget<'_>) -> bool {
    let acked = target.acked_sends();
    let mut last: Vec<(TopicPartition, u64, u64)> = Vec::new();
    for (partition, start, end) in committed_ranges(target) {
        let matching =
            acked.iter().filter(|(_, other, offset, _)| *other == partition && (start..end).contains(offset));
        last.extend(matching.map(|(_, _, offset, _)| *offset).max().map(|offset| (partition, offset, end)));
    }
    let Some((partition, offset, end)) = target.pick(&last) else { return false };
    (offset..end).for_each(|offset| target.remove_from_group_polls(&partition, offset));
    for call in &mut target.history.calls {
        match (&mut call.op, &mut call.outcome) {
            (Op::Commit(commit), _) => {
                let parts = commit.parts.iter_mut();
                let matching = parts.filter(|part| (&part.topic, part.part) == (&partition.0, partition.1));
                matching.for_each(|part| part.off = part.off.min(offset));
            }
            (Op::Committed(query), Outcome::Ok(Response::Committed(response)))
                if (&query.topic, query.part) == (&partition.0, partition.1) =>
            {
                response.off = response.off.map(|off| off.min(offset));
            }
            _ => {}
        }
    }
    true
}
