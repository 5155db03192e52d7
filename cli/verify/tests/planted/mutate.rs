//! Mutators, each of which injects one anomaly into a valid history to test that the checker detects it.

mod groups;
mod queues;
mod target;

use std::collections::BTreeMap;

use verify::check::Anomaly;
use verify::history::*;

use self::target::TopicPartition;

pub(super) use self::target::MutationTarget;

/// Injects an anomaly into the history. Returns false if the history is not suitable.
type Mutator = fn(&mut MutationTarget<'_>) -> bool;

/// Each mutator with its description and the anomaly that the checker must report.
pub(super) const MUTATORS: &[(&str, Anomaly, Mutator)] = &[
    ("a poll returns the wrong value", Anomaly::InconsistentOffset, poll_wrong_value),
    ("an acknowledgement has another record's offset", Anomaly::InconsistentOffset, ack_wrong_offset),
    ("two records are swapped on one replica", Anomaly::ReplicaDivergence, swap_records_on_one_replica),
    ("one replica has a different leader epoch", Anomaly::ReplicaDivergence, change_epoch_on_one_replica),
    ("one replica has a different checksum", Anomaly::ReplicaDivergence, change_checksum_on_one_replica),
    ("an acknowledged record is missing on all replicas", Anomaly::LostWrite, remove_acked_from_all_replicas),
    ("an acknowledged record is missing on one replica", Anomaly::LostWrite, remove_acked_from_one_replica),
    ("an acknowledged record is overwritten", Anomaly::LostWrite, overwrite_acked_record),
    ("all replicas are truncated", Anomaly::LostWrite, truncate_all_replicas),
    ("a consumed but unacknowledged record is missing", Anomaly::LostWrite, remove_polled_unacked_record),
    ("one replica lags", Anomaly::Unseen, truncate_one_replica),
    ("one replica is left unread", Anomaly::Unseen, fail_final_read),
    ("an idempotent producer's record is duplicated", Anomaly::Duplicate, duplicate_idempotent_record),
    ("a failed send is stored", Anomaly::FailedRead, mark_stored_send_as_failed),
    ("a failed send is returned only by a poll", Anomaly::FailedRead, poll_failed_send),
    ("a poll returns a value that was never sent", Anomaly::Phantom, poll_unsent_value),
    ("a record was not written by this workload", Anomaly::Phantom, store_foreign_record),
    ("a poll returns a value from another partition", Anomaly::Phantom, poll_value_from_other_partition),
    ("a value is polled before it was sent", Anomaly::Phantom, poll_value_before_send),
    ("a poll returns a record twice", Anomaly::NonmonotonicPoll, poll_record_twice),
    ("a poll repeats a record from the previous poll", Anomaly::NonmonotonicPoll, repeat_record_in_next_poll),
    ("a replica returns records out of order", Anomaly::NonmonotonicPoll, reorder_final_read),
    ("a poll skips a record", Anomaly::PollSkip, skip_record_in_poll),
    ("a poll skips the first record after a seek", Anomaly::PollSkip, skip_record_after_seek),
    ("a later send is stored before an earlier one", Anomaly::NonmonotonicSend, swap_sequential_sends),
    ("an idempotent producer's records are swapped", Anomaly::ProducerOrder, swap_records_of_one_producer),
    (
        "a linearizable end offset excludes an acknowledged record",
        Anomaly::RealtimeStale,
        lower_end_offset_below_ack,
    ),
    (
        "a linearizable end offset excludes a polled record",
        Anomaly::RealtimeStale,
        lower_end_offset_below_poll,
    ),
    ("a consumer's high watermark decreases", Anomaly::WatermarkRegress, lower_high_watermark),
    ("a log start offset decreases", Anomaly::WatermarkRegress, lower_log_start),
    ("an acknowledgement has no offsets", Anomaly::MissingOffset, remove_ack_offsets),
    ("all replicas have an offset gap", Anomaly::OffsetHole, create_offset_gap),
    ("a topic's ID changes", Anomaly::TopicChanged, change_topic_id),
    ("two topics have the same ID", Anomaly::TopicChanged, reuse_topic_id),
    ("a topic loses a partition", Anomaly::TopicChanged, remove_partition),
    ("a partition has two leaders in one epoch", Anomaly::TwoLeaders, add_second_leader),
    (
        "two members are assigned a partition in the same epoch",
        Anomaly::TwoOwners,
        groups::assign_twice_in_one_epoch,
    ),
    ("a member reads a partition that it released", Anomaly::TwoOwners, groups::read_after_release),
    (
        "a member reads a partition after it was reassigned",
        Anomaly::TwoOwners,
        groups::read_after_reassignment,
    ),
    ("a former owner commits an offset", Anomaly::StaleCommit, groups::stale_commit),
    (
        "a member starts before the committed offset",
        Anomaly::CommitRegress,
        groups::start_before_committed_offset,
    ),
    ("a commit lowers the committed offset", Anomaly::CommitRegress, groups::lower_committed_offset),
    ("a committed offset is lost", Anomaly::CommitRegress, groups::lose_committed_offset),
    ("a group skips a record", Anomaly::Unprocessed, groups::skip_record),
    ("a group stops before its last record", Anomaly::Unprocessed, groups::stop_before_last_record),
    ("a settled record is redelivered", Anomaly::DoneAgain, queues::redeliver_settled_record),
    (
        "the next record of a key is delivered too early",
        Anomaly::KeyOvertaken,
        queues::deliver_key_out_of_order,
    ),
    ("a record is never settled", Anomaly::Dropped, queues::drop_record),
    ("a dead letter is duplicated", Anomaly::LetterRepeated, queues::duplicate_dead_letter),
    ("a delayed record is delivered early", Anomaly::TooEarly, queues::deliver_delayed_record_early),
    ("a delayed record is lost", Anomaly::NeverAppeared, queues::lose_delayed_record),
];

fn poll_wrong_value(target: &mut MutationTarget<'_>) -> bool {
    let mut candidates = target.polled_records();
    candidates.retain(|(call, part, record)| {
        let polled = target.polled_partition_mut(*call, *part);
        let partition = (polled.topic.clone(), polled.part);
        let offset = polled.recs[*record].0;
        offset >= target.max_replica_log_start(&partition)
    });
    let Some((call, part, record)) = target.pick(&candidates) else { return false };
    let polled = target.polled_partition_mut(call, part);
    let (topic, partition_id, original) = (polled.topic.clone(), polled.part, polled.recs[record].1);
    let acked = target.acked_sends();
    let Some((.., value)) = acked
        .iter()
        .find(|(_, partition, _, value)| *partition == (topic.clone(), partition_id) && *value != original)
    else {
        return false;
    };
    target.polled_partition_mut(call, part).recs[record].1 = *value;
    true
}

fn ack_wrong_offset(target: &mut MutationTarget<'_>) -> bool {
    let acked: Vec<_> =
        target.acked_sends().into_iter().filter(|(index, ..)| target.send(*index).vals.len() == 1).collect();
    let Some((call, partition, offset, _)) = target.pick(&acked) else { return false };
    let others: Vec<u64> = acked
        .iter()
        .filter(|(_, other, other_offset, _)| *other == partition && *other_offset != offset)
        .map(|(_, _, other_offset, _)| *other_offset)
        .collect();
    let Some(other) = target.pick(&others) else { return false };
    let Outcome::Ok(Response::Send(receipt)) = &mut target.history.calls[call].outcome else { return false };
    receipt.off = vec![other];
    true
}

fn swap_records_on_one_replica(target: &mut MutationTarget<'_>) -> bool {
    let Some(reads) = target.pick_final_reads(2) else { return false };
    let Some(index) = target.pick(&reads) else { return false };
    let recs = &mut target.final_read_mut(index).recs;
    let last = recs.len() - 1;
    let (a, b) = (recs[last - 1].val, recs[last].val);
    (recs[last - 1].val, recs[last].val) = (b, a);
    // A non-idempotent producer may have written the same value twice, in which case the swap changes
    // nothing.
    a != b
}

/// Modifies one replica's copy of a record whose epoch and checksum are known on all replicas.
fn modify_record_on_one_replica(target: &mut MutationTarget<'_>, change: fn(&mut FinalRecord)) -> bool {
    let Some(reads) = target.pick_final_reads(1) else { return false };
    for back in 1..=5 {
        let known = reads.iter().all(|index| {
            let recs = &target.final_read_mut(*index).recs;
            recs.len() >= back && recs[recs.len() - back].epoch > 0
        });
        if known {
            let Some(index) = target.pick(&reads) else { return false };
            let recs = &mut target.final_read_mut(index).recs;
            let position = recs.len() - back;
            change(&mut recs[position]);
            return true;
        }
    }
    false
}

fn change_epoch_on_one_replica(target: &mut MutationTarget<'_>) -> bool {
    modify_record_on_one_replica(target, |record| record.epoch += 1)
}

fn change_checksum_on_one_replica(target: &mut MutationTarget<'_>) -> bool {
    modify_record_on_one_replica(target, |record| record.sum ^= 1 << 31)
}

fn remove_acked_from_all_replicas(target: &mut MutationTarget<'_>) -> bool {
    let acked = target.acked_sends();
    let Some((_, partition, offset, _)) = target.pick(&acked) else { return false };
    for index in target.final_reads().remove(&partition).unwrap_or_default() {
        target.final_read_mut(index).recs.retain(|record| record.off != offset);
    }
    true
}

fn remove_acked_from_one_replica(target: &mut MutationTarget<'_>) -> bool {
    let acked = target.acked_sends();
    let Some((_, partition, offset, _)) = target.pick(&acked) else { return false };
    let reads = target.final_reads().remove(&partition).unwrap_or_default();
    let Some(index) = target.pick(&reads) else { return false };
    target.final_read_mut(index).recs.retain(|record| record.off != offset);
    true
}

fn overwrite_acked_record(target: &mut MutationTarget<'_>) -> bool {
    let acked = target.acked_sends();
    let Some((_, partition, offset, value)) = target.pick(&acked) else { return false };
    let others: Vec<u64> = acked
        .iter()
        .filter(|(_, other, _, other_value)| *other == partition && *other_value != value)
        .map(|(.., other_value)| *other_value)
        .collect();
    let Some(other) = target.pick(&others) else { return false };
    for index in target.final_reads().remove(&partition).unwrap_or_default() {
        for record in target.final_read_mut(index).recs.iter_mut().filter(|record| record.off == offset) {
            record.val = other;
        }
    }
    true
}

fn truncate_replica(target: &mut MutationTarget<'_>, index: usize, offset: u64) {
    let response = target.final_read_mut(index);
    response.recs.retain(|record| record.off < offset);
    response.hw = offset;
}

fn truncate_all_replicas(target: &mut MutationTarget<'_>) -> bool {
    let acked = target.acked_sends();
    let Some((_, partition, offset, _)) = target.pick(&acked) else { return false };
    for index in target.final_reads().remove(&partition).unwrap_or_default() {
        truncate_replica(target, index, offset);
    }
    true
}

fn truncate_one_replica(target: &mut MutationTarget<'_>) -> bool {
    let acked = target.acked_sends();
    let Some((_, partition, offset, _)) = target.pick(&acked) else { return false };
    let reads = target.final_reads().remove(&partition).unwrap_or_default();
    let Some(index) = target.pick(&reads) else { return false };
    truncate_replica(target, index, offset);
    true
}

fn remove_polled_unacked_record(target: &mut MutationTarget<'_>) -> bool {
    let acked: Vec<(TopicPartition, u64)> =
        target.acked_sends().into_iter().map(|(_, partition, offset, _)| (partition, offset)).collect();
    let mut candidates = Vec::new();
    for (call, part, record) in target.polled_records() {
        let polled = target.polled_partition_mut(call, part);
        let partition = (polled.topic.clone(), polled.part);
        let offset = polled.recs[record].0;
        if offset >= target.max_replica_log_start(&partition) && !acked.contains(&(partition.clone(), offset))
        {
            candidates.push((partition, offset));
        }
    }
    let Some((partition, offset)) = target.pick(&candidates) else { return false };
    for index in target.final_reads().remove(&partition).unwrap_or_default() {
        target.final_read_mut(index).recs.retain(|record| record.off != offset);
    }
    true
}

fn fail_final_read(target: &mut MutationTarget<'_>) -> bool {
    let acked = target.acked_sends();
    let Some((_, partition, ..)) = target.pick(&acked) else { return false };
    let reads = target.final_reads().remove(&partition).unwrap_or_default();
    let Some(index) = target.pick(&reads) else { return false };
    target.history.calls[index].outcome = Outcome::Fail("NotReady".into());
    true
}

fn duplicate_idempotent_record(target: &mut MutationTarget<'_>) -> bool {
    let acked: Vec<_> =
        target.acked_sends().into_iter().filter(|(index, ..)| target.send(*index).idem).collect();
    let Some((_, partition, _, value)) = target.pick(&acked) else { return false };
    for index in target.final_reads().remove(&partition).unwrap_or_default() {
        let response = target.final_read_mut(index);
        response.recs.push(FinalRecord { off: response.hw, val: value, epoch: 1, sum: 1 });
        response.hw += 1;
    }
    true
}

fn mark_stored_send_as_failed(target: &mut MutationTarget<'_>) -> bool {
    let acked = target.acked_sends();
    let Some((index, ..)) = target.pick(&acked) else { return false };
    target.history.calls[index].outcome = Outcome::Fail("NotEnoughReplicas".into());
    true
}

fn poll_failed_send(target: &mut MutationTarget<'_>) -> bool {
    let candidates = target.polled_records();
    let Some((call, part, record)) = target.pick(&candidates) else { return false };
    let polled = target.polled_partition_mut(call, part);
    let (topic, partition_id) = (polled.topic.clone(), polled.part);
    let failed = target.history.calls.iter().find_map(|call| match (&call.op, &call.outcome) {
        (Op::Send(send), Outcome::Fail(_)) if send.topic == topic && send.part == partition_id => {
            Some(send.vals[0])
        }
        _ => None,
    });
    let Some(value) = failed else { return false };
    target.polled_partition_mut(call, part).recs[record].1 = value;
    true
}

fn replace_polled_value(target: &mut MutationTarget<'_>, value: u64) -> bool {
    let candidates = target.polled_records();
    let Some((call, part, record)) = target.pick(&candidates) else { return false };
    target.polled_partition_mut(call, part).recs[record].1 = value;
    true
}

fn poll_unsent_value(target: &mut MutationTarget<'_>) -> bool {
    replace_polled_value(target, value(77, 5))
}

fn store_foreign_record(target: &mut MutationTarget<'_>) -> bool {
    let Some(reads) = target.pick_final_reads(1) else { return false };
    for index in reads {
        target.final_read_mut(index).recs.last_mut().unwrap().val = FOREIGN;
    }
    true
}

fn poll_value_from_other_partition(target: &mut MutationTarget<'_>) -> bool {
    let candidates = target.polled_records();
    let Some((call, part, record)) = target.pick(&candidates) else { return false };
    let polled = target.polled_partition_mut(call, part);
    let partition = (polled.topic.clone(), polled.part);
    let acked = target.acked_sends();
    let Some((.., value)) = acked.iter().find(|(_, other, ..)| *other != partition) else { return false };
    target.polled_partition_mut(call, part).recs[record].1 = *value;
    true
}

fn poll_value_before_send(target: &mut MutationTarget<'_>) -> bool {
    let candidates = target.polled_records();
    let Some((call, part, record)) = target.pick(&candidates) else { return false };
    let value = target.polled_partition_mut(call, part).recs[record].1;
    let end = target.history.end;
    let sender = target
        .history
        .calls
        .iter_mut()
        .find(|call| matches!(&call.op, Op::Send(send) if send.vals.contains(&value)));
    let Some(sender) = sender else { return false };
    sender.invoked = EventTime { t: end + 1, line: u32::MAX, ..sender.invoked };
    true
}

fn poll_record_twice(target: &mut MutationTarget<'_>) -> bool {
    let candidates = target.polled_records();
    let Some((call, part, record)) = target.pick(&candidates) else { return false };
    let recs = &mut target.polled_partition_mut(call, part).recs;
    recs.insert(record, recs[record]);
    true
}

/// Returns pairs of consecutive polls of one partition by one consumer, with no seek or indeterminate poll
/// between them.
fn consecutive_polls(target: &MutationTarget<'_>) -> Vec<((usize, usize), (usize, usize))> {
    let mut last: BTreeMap<(u64, TopicPartition), (usize, usize)> = BTreeMap::new();
    let mut found = Vec::new();
    for (index, call) in target.history.calls.iter().enumerate() {
        match (&call.op, &call.outcome) {
            (Op::Seek(seek), _) => {
                last.remove(&(seek.consumer, (seek.topic.clone(), seek.part)));
            }
            (Op::Poll(poll), Outcome::Info(_)) => last.retain(|(consumer, _), _| *consumer != poll.consumer),
            (Op::Poll(poll), Outcome::Ok(Response::Poll(response))) => {
                for (part, polled) in
                    response.parts.iter().enumerate().filter(|(_, part)| !part.recs.is_empty())
                {
                    let key = (poll.consumer, (polled.topic.clone(), polled.part));
                    if let Some(before) = last.insert(key, (index, part)) {
                        found.push((before, (index, part)));
                    }
                }
            }
            _ => {}
        }
    }
    found
}

fn repeat_record_in_next_poll(target: &mut MutationTarget<'_>) -> bool {
    let pairs = consecutive_polls(target);
    let Some(((a, part_a), (b, part_b))) = target.pick(&pairs) else { return false };
    let repeated = target.polled_partition_mut(a, part_a).recs.last().copied().unwrap();
    target.polled_partition_mut(b, part_b).recs.insert(0, repeated);
    true
}

fn reorder_final_read(target: &mut MutationTarget<'_>) -> bool {
    let Some(reads) = target.pick_final_reads(2) else { return false };
    let Some(index) = target.pick(&reads) else { return false };
    let recs = &mut target.final_read_mut(index).recs;
    let last = recs.len() - 1;
    recs.swap(last - 1, last);
    true
}

/// Returns true if the checker must report the polled record when it is skipped, because retention cannot
/// explain its absence.
fn is_skip_detectable(target: &mut MutationTarget<'_>, call: usize, part: usize, record: usize) -> bool {
    let polled = target.polled_partition_mut(call, part);
    let (offset, _) = polled.recs[record];
    let partition = (polled.topic.clone(), polled.part);
    let start = target.max_listed_log_start(&partition);
    offset >= start.max(target.max_replica_log_start(&partition))
}

fn skip_record_in_poll(target: &mut MutationTarget<'_>) -> bool {
    let mut candidates = target.polled_records();
    candidates.retain(|(call, part, record)| {
        *record > 0 && *record + 1 < target.polled_partition_mut(*call, *part).recs.len()
    });
    candidates.retain(|(call, part, record)| is_skip_detectable(target, *call, *part, *record));
    let Some((call, part, record)) = target.pick(&candidates) else { return false };
    target.polled_partition_mut(call, part).recs.remove(record);
    true
}

fn skip_record_after_seek(target: &mut MutationTarget<'_>) -> bool {
    let mut candidates = target.polled_records();
    candidates.retain(|(call, part, record)| {
        *record == 0 && target.polled_partition_mut(*call, *part).recs.len() > 1
    });
    candidates.retain(|(call, part, record)| is_skip_detectable(target, *call, *part, *record));
    let Some((call, part, record)) = target.pick(&candidates) else { return false };
    let polled = target.polled_partition_mut(call, part);
    let (topic, partition_id) = (polled.topic.clone(), polled.part);
    let (offset, _) = polled.recs.remove(record);
    let poll = &target.history.calls[call];
    let Op::Poll(Poll { consumer }) = poll.op else { return false };
    // Insert a seek to the record immediately before the poll that skips it.
    let seek = Seek { consumer, topic, part: partition_id, to: SeekTo::Offset(offset) };
    let outcome = Outcome::Ok(Response::Seek);
    let seek = Call { op: Op::Seek(seek), outcome, ..poll.clone() };
    target.history.calls.insert(call, seek);
    true
}

fn swap_sequential_sends(target: &mut MutationTarget<'_>) -> bool {
    // A value of a non-idempotent producer may be stored twice, which would hide the swap.
    let idem = |call: &Call| matches!(&call.op, Op::Send(send) if send.idem);
    let pair = target.pick_send_pair(|first, second| {
        idem(first) && idem(second) && first.completed.is_some_and(|time| time.happens_before(second.invoked))
    });
    let Some((first, second)) = pair else { return false };
    target.swap(first, second);
    true
}

fn swap_records_of_one_producer(target: &mut MutationTarget<'_>) -> bool {
    let pair = target.pick_send_pair(|first, second| {
        let (Op::Send(first), Op::Send(second)) = (&first.op, &second.op) else { return false };
        first.idem && first.producer == second.producer && first.seq < second.seq
    });
    let Some((first, second)) = pair else { return false };
    target.swap(first, second);
    true
}

/// Returns the successful linearizable end offset queries.
fn end_offset_queries(target: &MutationTarget<'_>) -> Vec<(usize, TopicPartition)> {
    let is_end = |(index, call): (usize, &Call)| match (&call.op, &call.outcome) {
        (Op::ListOffsets(query), Outcome::Ok(_)) if query.kind == OffsetKind::End && query.linearizable => {
            Some((index, (query.topic.clone(), query.part)))
        }
        _ => None,
    };
    target.history.calls.iter().enumerate().filter_map(is_end).collect()
}

fn set_end_offset(target: &mut MutationTarget<'_>, index: usize, off: u64) {
    target.history.calls[index].outcome = Outcome::Ok(Response::ListOffsets(ListOffsetsResponse { off }));
}

fn lower_end_offset_below_ack(target: &mut MutationTarget<'_>) -> bool {
    let mut candidates = Vec::new();
    let acked = target.acked_sends();
    for (index, partition) in end_offset_queries(target) {
        let invoked = target.history.calls[index].invoked;
        let acked_before = acked.iter().filter(|(call, sent_to, ..)| {
            *sent_to == partition
                && target.history.calls[*call].completed.is_some_and(|time| time.happens_before(invoked))
        });
        candidates.extend(acked_before.map(|(_, _, offset, _)| (index, *offset)));
    }
    let Some((index, offset)) = target.pick(&candidates) else { return false };
    set_end_offset(target, index, offset);
    true
}

fn lower_end_offset_below_poll(target: &mut MutationTarget<'_>) -> bool {
    let mut candidates = Vec::new();
    let polled = target.polled_records();
    for (index, partition) in end_offset_queries(target) {
        let invoked = target.history.calls[index].invoked;
        for (call, part, record) in &polled {
            let before =
                target.history.calls[*call].completed.is_some_and(|time| time.happens_before(invoked));
            let polled = target.polled_partition_mut(*call, *part);
            if before && (polled.topic.clone(), polled.part) == partition {
                candidates.push((index, polled.recs[*record].0));
            }
        }
    }
    let Some((index, offset)) = target.pick(&candidates) else { return false };
    set_end_offset(target, index, offset);
    true
}

fn lower_high_watermark(target: &mut MutationTarget<'_>) -> bool {
    let mut pairs = consecutive_polls(target);
    pairs.retain(|(first, second)| {
        target.polled_partition_mut(first.0, first.1).hw.is_some_and(|hw| hw > 0)
            && target.polled_partition_mut(second.0, second.1).hw.is_some()
    });
    let Some((first, second)) = target.pick(&pairs) else { return false };
    let before = target.polled_partition_mut(first.0, first.1).hw.unwrap();
    target.polled_partition_mut(second.0, second.1).hw = Some(before - 1);
    true
}

fn lower_log_start(target: &mut MutationTarget<'_>) -> bool {
    // Not every history has retention, so raise the log start offset in the earlier poll instead of lowering
    // it in the later one.
    let mut pairs = consecutive_polls(target);
    pairs.retain(|(first, second)| {
        target.polled_partition_mut(first.0, first.1).start.is_some()
            && target.polled_partition_mut(second.0, second.1).start.is_some()
    });
    let Some((first, second)) = target.pick(&pairs) else { return false };
    let later = target.polled_partition_mut(second.0, second.1).start.unwrap();
    target.polled_partition_mut(first.0, first.1).start = Some(later + 1);
    true
}

fn remove_ack_offsets(target: &mut MutationTarget<'_>) -> bool {
    let acked = target.acked_sends();
    let Some((index, ..)) = target.pick(&acked) else { return false };
    target.history.calls[index].outcome = Outcome::Ok(Response::Send(SendResponse::default()));
    true
}

fn create_offset_gap(target: &mut MutationTarget<'_>) -> bool {
    let Some(reads) = target.pick_final_reads(1) else { return false };
    for index in reads {
        target.final_read_mut(index).recs.pop();
    }
    true
}

/// Returns every topic in a metadata response, as (call index, topic index).
fn views(target: &MutationTarget<'_>) -> Vec<(usize, usize)> {
    let mut found = Vec::new();
    for (index, call) in target.history.calls.iter().enumerate() {
        if let Outcome::Ok(Response::Metadata(response)) = &call.outcome {
            found.extend((0..response.topics.len()).map(|view| (index, view)));
        }
    }
    found
}

/// Appends a modified copy of a topic's metadata response to the end of the history.
fn append_changed_metadata(target: &mut MutationTarget<'_>, change: impl Fn(&mut TopicView) -> bool) -> bool {
    let views = views(target);
    let candidates: Vec<_> = views
        .into_iter()
        .filter(|(index, view)| match &target.history.calls[*index].outcome {
            Outcome::Ok(Response::Metadata(response)) => change(&mut response.topics[*view].clone()),
            _ => false,
        })
        .collect();
    let Some((index, view)) = target.pick(&candidates) else { return false };
    let mut call = target.history.calls[index].clone();
    let end = target.history.end;
    for moment in [Some(&mut call.invoked), call.completed.as_mut()].into_iter().flatten() {
        (moment.t, moment.line) = (end + 1, u32::MAX);
    }
    if let Outcome::Ok(Response::Metadata(response)) = &mut call.outcome {
        change(&mut response.topics[view]);
    }
    target.history.calls.push(call);
    true
}

fn change_topic_id(target: &mut MutationTarget<'_>) -> bool {
    append_changed_metadata(target, |view| {
        view.id = "recreated".into();
        true
    })
}

fn reuse_topic_id(target: &mut MutationTarget<'_>) -> bool {
    append_changed_metadata(target, |view| {
        view.topic = "another".into();
        true
    })
}

fn remove_partition(target: &mut MutationTarget<'_>) -> bool {
    // If topics can grow, any broker may have stale metadata, so counts are compared only per broker.
    // Attribute all requests to one broker.
    let grows = target.expectations.grows;
    if grows
        && views(target)
            .iter()
            .any(|(index, _)| matches!(target.history.calls[*index].op, Op::Metadata(Metadata { broker: 0 })))
    {
        for call in &mut target.history.calls {
            if let Op::Metadata(query) = &mut call.op {
                query.broker = 9;
            }
        }
    }
    append_changed_metadata(target, |view| view.parts.pop().is_some())
}

fn add_second_leader(target: &mut MutationTarget<'_>) -> bool {
    append_changed_metadata(target, |view| {
        let leader_slot = view.parts.iter_mut().find_map(|part| part.leader.as_mut());
        leader_slot.map(|leader| *leader += 1).is_some()
    })
}
