//! Mutators, each of which injects one anomaly into a valid history to test that the checker detects it.

mod groups;
mod plant;
mod queues;

use std::collections::BTreeMap;

use verify::check::Anomaly;
use verify::history::*;

use self::plant::At;

pub(super) use self::plant::Plant;

/// Injects an anomaly into the history. Returns false if the history is not suitable.
type Mutator = fn(&mut Plant<'_>) -> bool;

/// Each mutator with its description and the anomaly that the checker must report.
pub(super) const MUTATORS: &[(&str, Anomaly, Mutator)] = &[
    ("a poll returns the wrong value", Anomaly::InconsistentOffset, other_value_polled),
    ("an acknowledgement has another record's offset", Anomaly::InconsistentOffset, other_offset_acked),
    ("two records are swapped on one replica", Anomaly::ReplicaDivergence, swapped_on_replica),
    ("one replica has a different leader epoch", Anomaly::ReplicaDivergence, other_epoch),
    ("one replica has a different checksum", Anomaly::ReplicaDivergence, other_checksum),
    ("an acknowledged record is missing on all replicas", Anomaly::LostWrite, acked_gone_everywhere),
    ("an acknowledged record is missing on one replica", Anomaly::LostWrite, acked_gone_once),
    ("an acknowledged record is overwritten", Anomaly::LostWrite, acked_overwritten),
    ("all replicas are truncated", Anomaly::LostWrite, tail_cut_everywhere),
    ("a consumed but unacknowledged record is missing", Anomaly::LostWrite, seen_gone),
    ("one replica lags", Anomaly::Unseen, tail_cut_once),
    ("one replica is left unread", Anomaly::Unseen, replica_unread),
    ("an idempotent producer's record is duplicated", Anomaly::Duplicate, written_again),
    ("a failed send is stored", Anomaly::FailedRead, failed_but_there),
    ("a failed send is returned only by a poll", Anomaly::FailedRead, failed_but_polled),
    ("a poll returns a value that was never sent", Anomaly::Phantom, never_sent),
    ("a record was not written by this workload", Anomaly::Phantom, foreign),
    ("a poll returns a value from another partition", Anomaly::Phantom, misplaced),
    ("a value is polled before it was sent", Anomaly::Phantom, from_the_future),
    ("a poll returns a record twice", Anomaly::NonmonotonicPoll, polled_twice),
    ("a poll repeats a record from the previous poll", Anomaly::NonmonotonicPoll, poll_goes_back),
    ("a replica returns records out of order", Anomaly::NonmonotonicPoll, final_out_of_order),
    ("a poll skips a record", Anomaly::PollSkip, poll_skips),
    ("a poll skips the first record after a seek", Anomaly::PollSkip, seek_skips),
    ("a later send is stored before an earlier one", Anomaly::NonmonotonicSend, sends_swapped),
    ("an idempotent producer's records are swapped", Anomaly::ProducerOrder, producer_swapped),
    ("a linearizable end offset excludes an acknowledged record", Anomaly::RealtimeStale, end_misses_ack),
    ("a linearizable end offset excludes a polled record", Anomaly::RealtimeStale, end_misses_poll),
    ("a consumer's high watermark decreases", Anomaly::WatermarkRegress, watermark_goes_back),
    ("a log start offset decreases", Anomaly::WatermarkRegress, log_start_goes_back),
    ("an acknowledgement has no offsets", Anomaly::MissingOffset, receipt_emptied),
    ("all replicas have an offset gap", Anomaly::OffsetHole, hole),
    ("a topic's ID changes", Anomaly::TopicChanged, new_topic_id),
    ("two topics have the same ID", Anomaly::TopicChanged, shared_topic_id),
    ("a topic loses a partition", Anomaly::TopicChanged, topic_shrinks),
    ("a partition has two leaders in one epoch", Anomaly::TwoLeaders, two_leaders),
    ("two members are assigned a partition in the same epoch", Anomaly::TwoOwners, groups::one_epoch),
    ("a member reads a partition that it released", Anomaly::TwoOwners, groups::read_after_release),
    ("a member reads a partition after it was reassigned", Anomaly::TwoOwners, groups::late_reader),
    ("a former owner commits an offset", Anomaly::StaleCommit, groups::stale_commit),
    ("a member starts before the committed offset", Anomaly::CommitRegress, groups::begins_too_early),
    ("a commit lowers the committed offset", Anomaly::CommitRegress, groups::commits_less),
    ("a committed offset is lost", Anomaly::CommitRegress, groups::forgets_offset),
    ("a group skips a record", Anomaly::Unprocessed, groups::passes_over),
    ("a group stops before its last record", Anomaly::Unprocessed, groups::ends_too_early),
    ("a settled record is redelivered", Anomaly::DoneAgain, queues::comes_after_its_end),
    ("the next record of a key is delivered too early", Anomaly::KeyOvertaken, queues::key_overtaken),
    ("a record is never settled", Anomaly::Dropped, queues::dropped),
    ("a dead letter is duplicated", Anomaly::LetterRepeated, queues::letter_twice),
    ("a delayed record is delivered early", Anomaly::TooEarly, queues::appears_early),
    ("a delayed record is lost", Anomaly::NeverAppeared, queues::never_appears),
];

fn other_value_polled(plant: &mut Plant<'_>) -> bool {
    let mut places = plant.polled();
    places.retain(|(call, part, record)| {
        let polled = plant.poll(*call, *part);
        let at = (polled.topic.clone(), polled.part);
        let offset = polled.recs[*record].0;
        offset >= plant.kept_from(&at)
    });
    let Some((call, part, record)) = plant.pick(&places) else { return false };
    let polled = plant.poll(call, part);
    let (topic, number, own) = (polled.topic.clone(), polled.part, polled.recs[record].1);
    let acked = plant.acked();
    let Some((.., value)) =
        acked.iter().find(|(_, at, _, value)| *at == (topic.clone(), number) && *value != own)
    else {
        return false;
    };
    plant.poll(call, part).recs[record].1 = *value;
    true
}

fn other_offset_acked(plant: &mut Plant<'_>) -> bool {
    let acked: Vec<_> =
        plant.acked().into_iter().filter(|(index, ..)| plant.send(*index).vals.len() == 1).collect();
    let Some((call, at, offset, _)) = plant.pick(&acked) else { return false };
    let others: Vec<u64> =
        acked.iter().filter(|(_, other, o, _)| *other == at && *o != offset).map(|(_, _, o, _)| *o).collect();
    let Some(other) = plant.pick(&others) else { return false };
    let Outcome::Ok(Answer::Send(receipt)) = &mut plant.history.calls[call].outcome else { return false };
    receipt.off = vec![other];
    true
}

fn swapped_on_replica(plant: &mut Plant<'_>) -> bool {
    let Some(reads) = plant.logs(2) else { return false };
    let Some(index) = plant.pick(&reads) else { return false };
    let recs = &mut plant.read(index).recs;
    let last = recs.len() - 1;
    let (a, b) = (recs[last - 1].val, recs[last].val);
    (recs[last - 1].val, recs[last].val) = (b, a);
    // A non-idempotent producer may have written the same value twice, in which case the swap changes
    // nothing.
    a != b
}

/// Modifies one replica's copy of a record whose epoch and checksum are known on all replicas.
fn change_known(plant: &mut Plant<'_>, change: fn(&mut FinalRecord)) -> bool {
    let Some(reads) = plant.logs(1) else { return false };
    for back in 1..=5 {
        let known = reads.iter().all(|index| {
            let recs = &plant.read(*index).recs;
            recs.len() >= back && recs[recs.len() - back].epoch > 0
        });
        if known {
            let Some(index) = plant.pick(&reads) else { return false };
            let recs = &mut plant.read(index).recs;
            let at = recs.len() - back;
            change(&mut recs[at]);
            return true;
        }
    }
    false
}

fn other_epoch(plant: &mut Plant<'_>) -> bool {
    change_known(plant, |record| record.epoch += 1)
}

fn other_checksum(plant: &mut Plant<'_>) -> bool {
    change_known(plant, |record| record.sum ^= 1 << 31)
}

fn acked_gone_everywhere(plant: &mut Plant<'_>) -> bool {
    let acked = plant.acked();
    let Some((_, at, offset, _)) = plant.pick(&acked) else { return false };
    for index in plant.finals().remove(&at).unwrap_or_default() {
        plant.read(index).recs.retain(|record| record.off != offset);
    }
    true
}

fn acked_gone_once(plant: &mut Plant<'_>) -> bool {
    let acked = plant.acked();
    let Some((_, at, offset, _)) = plant.pick(&acked) else { return false };
    let reads = plant.finals().remove(&at).unwrap_or_default();
    let Some(index) = plant.pick(&reads) else { return false };
    plant.read(index).recs.retain(|record| record.off != offset);
    true
}

fn acked_overwritten(plant: &mut Plant<'_>) -> bool {
    let acked = plant.acked();
    let Some((_, at, offset, value)) = plant.pick(&acked) else { return false };
    let others: Vec<u64> =
        acked.iter().filter(|(_, other, _, v)| *other == at && *v != value).map(|(.., v)| *v).collect();
    let Some(other) = plant.pick(&others) else { return false };
    for index in plant.finals().remove(&at).unwrap_or_default() {
        for record in plant.read(index).recs.iter_mut().filter(|record| record.off == offset) {
            record.val = other;
        }
    }
    true
}

fn cut(plant: &mut Plant<'_>, index: usize, offset: u64) {
    let answer = plant.read(index);
    answer.recs.retain(|record| record.off < offset);
    answer.hw = offset;
}

fn tail_cut_everywhere(plant: &mut Plant<'_>) -> bool {
    let acked = plant.acked();
    let Some((_, at, offset, _)) = plant.pick(&acked) else { return false };
    for index in plant.finals().remove(&at).unwrap_or_default() {
        cut(plant, index, offset);
    }
    true
}

fn tail_cut_once(plant: &mut Plant<'_>) -> bool {
    let acked = plant.acked();
    let Some((_, at, offset, _)) = plant.pick(&acked) else { return false };
    let reads = plant.finals().remove(&at).unwrap_or_default();
    let Some(index) = plant.pick(&reads) else { return false };
    cut(plant, index, offset);
    true
}

fn seen_gone(plant: &mut Plant<'_>) -> bool {
    let acked: Vec<(At, u64)> = plant.acked().into_iter().map(|(_, at, offset, _)| (at, offset)).collect();
    let mut places = Vec::new();
    for (call, part, record) in plant.polled() {
        let polled = plant.poll(call, part);
        let at = (polled.topic.clone(), polled.part);
        let offset = polled.recs[record].0;
        if offset >= plant.kept_from(&at) && !acked.contains(&(at.clone(), offset)) {
            places.push((at, offset));
        }
    }
    let Some((at, offset)) = plant.pick(&places) else { return false };
    for index in plant.finals().remove(&at).unwrap_or_default() {
        plant.read(index).recs.retain(|record| record.off != offset);
    }
    true
}

fn replica_unread(plant: &mut Plant<'_>) -> bool {
    let acked = plant.acked();
    let Some((_, at, ..)) = plant.pick(&acked) else { return false };
    let reads = plant.finals().remove(&at).unwrap_or_default();
    let Some(index) = plant.pick(&reads) else { return false };
    plant.history.calls[index].outcome = Outcome::Fail("NotReady".into());
    true
}

fn written_again(plant: &mut Plant<'_>) -> bool {
    let acked: Vec<_> = plant.acked().into_iter().filter(|(index, ..)| plant.send(*index).idem).collect();
    let Some((_, at, _, value)) = plant.pick(&acked) else { return false };
    for index in plant.finals().remove(&at).unwrap_or_default() {
        let answer = plant.read(index);
        answer.recs.push(FinalRecord { off: answer.hw, val: value, epoch: 1, sum: 1 });
        answer.hw += 1;
    }
    true
}

fn failed_but_there(plant: &mut Plant<'_>) -> bool {
    let acked = plant.acked();
    let Some((index, ..)) = plant.pick(&acked) else { return false };
    plant.history.calls[index].outcome = Outcome::Fail("NotEnoughReplicas".into());
    true
}

fn failed_but_polled(plant: &mut Plant<'_>) -> bool {
    let places = plant.polled();
    let Some((call, part, record)) = plant.pick(&places) else { return false };
    let polled = plant.poll(call, part);
    let (topic, number) = (polled.topic.clone(), polled.part);
    let failed = plant.history.calls.iter().find_map(|call| match (&call.op, &call.outcome) {
        (Op::Send(send), Outcome::Fail(_)) if send.topic == topic && send.part == number => {
            Some(send.vals[0])
        }
        _ => None,
    });
    let Some(value) = failed else { return false };
    plant.poll(call, part).recs[record].1 = value;
    true
}

fn replace_polled(plant: &mut Plant<'_>, value: u64) -> bool {
    let places = plant.polled();
    let Some((call, part, record)) = plant.pick(&places) else { return false };
    plant.poll(call, part).recs[record].1 = value;
    true
}

fn never_sent(plant: &mut Plant<'_>) -> bool {
    replace_polled(plant, value(77, 5))
}

fn foreign(plant: &mut Plant<'_>) -> bool {
    let Some(reads) = plant.logs(1) else { return false };
    for index in reads {
        plant.read(index).recs.last_mut().unwrap().val = FOREIGN;
    }
    true
}

fn misplaced(plant: &mut Plant<'_>) -> bool {
    let places = plant.polled();
    let Some((call, part, record)) = plant.pick(&places) else { return false };
    let polled = plant.poll(call, part);
    let at = (polled.topic.clone(), polled.part);
    let acked = plant.acked();
    let Some((.., value)) = acked.iter().find(|(_, other, ..)| *other != at) else { return false };
    plant.poll(call, part).recs[record].1 = *value;
    true
}

fn from_the_future(plant: &mut Plant<'_>) -> bool {
    let places = plant.polled();
    let Some((call, part, record)) = plant.pick(&places) else { return false };
    let value = plant.poll(call, part).recs[record].1;
    let end = plant.history.end;
    let sender = plant
        .history
        .calls
        .iter_mut()
        .find(|call| matches!(&call.op, Op::Send(send) if send.vals.contains(&value)));
    let Some(sender) = sender else { return false };
    sender.invoked = Moment { t: end + 1, line: u32::MAX, ..sender.invoked };
    true
}

fn polled_twice(plant: &mut Plant<'_>) -> bool {
    let places = plant.polled();
    let Some((call, part, record)) = plant.pick(&places) else { return false };
    let recs = &mut plant.poll(call, part).recs;
    recs.insert(record, recs[record]);
    true
}

/// Returns pairs of consecutive polls of one partition by one consumer, with no seek or indeterminate poll
/// between them.
fn neighbours(plant: &Plant<'_>) -> Vec<((usize, usize), (usize, usize))> {
    let mut last: BTreeMap<(u64, At), (usize, usize)> = BTreeMap::new();
    let mut found = Vec::new();
    for (index, call) in plant.history.calls.iter().enumerate() {
        match (&call.op, &call.outcome) {
            (Op::Seek(seek), _) => {
                last.remove(&(seek.consumer, (seek.topic.clone(), seek.part)));
            }
            (Op::Poll(poll), Outcome::Info(_)) => last.retain(|(consumer, _), _| *consumer != poll.consumer),
            (Op::Poll(poll), Outcome::Ok(Answer::Poll(answer))) => {
                for (part, polled) in
                    answer.parts.iter().enumerate().filter(|(_, part)| !part.recs.is_empty())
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

fn poll_goes_back(plant: &mut Plant<'_>) -> bool {
    let pairs = neighbours(plant);
    let Some(((a, part_a), (b, part_b))) = plant.pick(&pairs) else { return false };
    let again = plant.poll(a, part_a).recs.last().copied().unwrap();
    plant.poll(b, part_b).recs.insert(0, again);
    true
}

fn final_out_of_order(plant: &mut Plant<'_>) -> bool {
    let Some(reads) = plant.logs(2) else { return false };
    let Some(index) = plant.pick(&reads) else { return false };
    let recs = &mut plant.read(index).recs;
    let last = recs.len() - 1;
    recs.swap(last - 1, last);
    true
}

/// Returns true if the checker must report the polled record when it is skipped, because retention cannot
/// explain its absence.
fn is_owed(plant: &mut Plant<'_>, call: usize, part: usize, record: usize) -> bool {
    let polled = plant.poll(call, part);
    let (offset, _) = polled.recs[record];
    let at = (polled.topic.clone(), polled.part);
    let start = plant.told_start(&at);
    offset >= start.max(plant.kept_from(&at))
}

fn poll_skips(plant: &mut Plant<'_>) -> bool {
    let mut places = plant.polled();
    places.retain(|(call, part, record)| *record > 0 && *record + 1 < plant.poll(*call, *part).recs.len());
    places.retain(|(call, part, record)| is_owed(plant, *call, *part, *record));
    let Some((call, part, record)) = plant.pick(&places) else { return false };
    plant.poll(call, part).recs.remove(record);
    true
}

fn seek_skips(plant: &mut Plant<'_>) -> bool {
    let mut places = plant.polled();
    places.retain(|(call, part, record)| *record == 0 && plant.poll(*call, *part).recs.len() > 1);
    places.retain(|(call, part, record)| is_owed(plant, *call, *part, *record));
    let Some((call, part, record)) = plant.pick(&places) else { return false };
    let polled = plant.poll(call, part);
    let (topic, number) = (polled.topic.clone(), polled.part);
    let (offset, _) = polled.recs.remove(record);
    let poll = &plant.history.calls[call];
    let Op::Poll(Poll { consumer }) = poll.op else { return false };
    // Insert a seek to the record immediately before the poll that skips it.
    let seek = Seek { consumer, topic, part: number, to: SeekTo::Offset(offset) };
    let outcome = Outcome::Ok(Answer::Seek);
    let seek = Call { op: Op::Seek(seek), outcome, ..poll.clone() };
    plant.history.calls.insert(call, seek);
    true
}

fn sends_swapped(plant: &mut Plant<'_>) -> bool {
    // A value of a non-idempotent producer may be stored twice, which would hide the swap.
    let idem = |call: &Call| matches!(&call.op, Op::Send(send) if send.idem);
    let pair = plant.pair(|one, other| {
        idem(one) && idem(other) && one.completed.is_some_and(|at| at.before(other.invoked))
    });
    let Some((one, other)) = pair else { return false };
    plant.swap(one, other);
    true
}

fn producer_swapped(plant: &mut Plant<'_>) -> bool {
    let pair = plant.pair(|one, other| {
        let (Op::Send(one), Op::Send(other)) = (&one.op, &other.op) else { return false };
        one.idem && one.producer == other.producer && one.seq < other.seq
    });
    let Some((one, other)) = pair else { return false };
    plant.swap(one, other);
    true
}

/// Returns the successful linearizable end offset queries.
fn ends(plant: &Plant<'_>) -> Vec<(usize, At)> {
    let is_end = |(index, call): (usize, &Call)| match (&call.op, &call.outcome) {
        (Op::ListOffsets(ask), Outcome::Ok(_)) if ask.what == OffsetKind::End && ask.linearizable => {
            Some((index, (ask.topic.clone(), ask.part)))
        }
        _ => None,
    };
    plant.history.calls.iter().enumerate().filter_map(is_end).collect()
}

fn answer_end(plant: &mut Plant<'_>, index: usize, off: u64) {
    plant.history.calls[index].outcome = Outcome::Ok(Answer::ListOffsets(ListOffsetsAnswer { off }));
}

fn end_misses_ack(plant: &mut Plant<'_>) -> bool {
    let mut places = Vec::new();
    let acked = plant.acked();
    for (index, at) in ends(plant) {
        let asked = plant.history.calls[index].invoked;
        let known = acked.iter().filter(|(call, to, ..)| {
            *to == at && plant.history.calls[*call].completed.is_some_and(|at| at.before(asked))
        });
        places.extend(known.map(|(_, _, offset, _)| (index, *offset)));
    }
    let Some((index, offset)) = plant.pick(&places) else { return false };
    answer_end(plant, index, offset);
    true
}

fn end_misses_poll(plant: &mut Plant<'_>) -> bool {
    let mut places = Vec::new();
    let polled = plant.polled();
    for (index, at) in ends(plant) {
        let asked = plant.history.calls[index].invoked;
        for (call, part, record) in &polled {
            let before = plant.history.calls[*call].completed.is_some_and(|at| at.before(asked));
            let polled = plant.poll(*call, *part);
            if before && (polled.topic.clone(), polled.part) == at {
                places.push((index, polled.recs[*record].0));
            }
        }
    }
    let Some((index, offset)) = plant.pick(&places) else { return false };
    answer_end(plant, index, offset);
    true
}

fn watermark_goes_back(plant: &mut Plant<'_>) -> bool {
    let mut pairs = neighbours(plant);
    pairs.retain(|(one, other)| {
        plant.poll(one.0, one.1).hw.is_some_and(|hw| hw > 0) && plant.poll(other.0, other.1).hw.is_some()
    });
    let Some((one, other)) = plant.pick(&pairs) else { return false };
    let before = plant.poll(one.0, one.1).hw.unwrap();
    plant.poll(other.0, other.1).hw = Some(before - 1);
    true
}

fn log_start_goes_back(plant: &mut Plant<'_>) -> bool {
    // Not every history has retention, so raise the log start offset in the earlier poll instead of lowering
    // it in the later one.
    let mut pairs = neighbours(plant);
    pairs.retain(|(one, other)| {
        plant.poll(one.0, one.1).start.is_some() && plant.poll(other.0, other.1).start.is_some()
    });
    let Some((one, other)) = plant.pick(&pairs) else { return false };
    let later = plant.poll(other.0, other.1).start.unwrap();
    plant.poll(one.0, one.1).start = Some(later + 1);
    true
}

fn receipt_emptied(plant: &mut Plant<'_>) -> bool {
    let acked = plant.acked();
    let Some((index, ..)) = plant.pick(&acked) else { return false };
    plant.history.calls[index].outcome = Outcome::Ok(Answer::Send(SendAnswer::default()));
    true
}

fn hole(plant: &mut Plant<'_>) -> bool {
    let Some(reads) = plant.logs(1) else { return false };
    for index in reads {
        plant.read(index).recs.pop();
    }
    true
}

/// Returns every topic in a metadata response, as (call index, topic index).
fn views(plant: &Plant<'_>) -> Vec<(usize, usize)> {
    let mut found = Vec::new();
    for (index, call) in plant.history.calls.iter().enumerate() {
        if let Outcome::Ok(Answer::Metadata(answer)) = &call.outcome {
            found.extend((0..answer.topics.len()).map(|view| (index, view)));
        }
    }
    found
}

/// Appends a modified copy of a topic's metadata response to the end of the history.
fn told_again(plant: &mut Plant<'_>, change: impl Fn(&mut TopicView) -> bool) -> bool {
    let views = views(plant);
    let fitting: Vec<_> = views
        .into_iter()
        .filter(|(index, view)| match &plant.history.calls[*index].outcome {
            Outcome::Ok(Answer::Metadata(answer)) => change(&mut answer.topics[*view].clone()),
            _ => false,
        })
        .collect();
    let Some((index, view)) = plant.pick(&fitting) else { return false };
    let mut call = plant.history.calls[index].clone();
    let end = plant.history.end;
    for moment in [Some(&mut call.invoked), call.completed.as_mut()].into_iter().flatten() {
        (moment.t, moment.line) = (end + 1, u32::MAX);
    }
    if let Outcome::Ok(Answer::Metadata(answer)) = &mut call.outcome {
        change(&mut answer.topics[view]);
    }
    plant.history.calls.push(call);
    true
}

fn new_topic_id(plant: &mut Plant<'_>) -> bool {
    told_again(plant, |view| {
        view.id = "recreated".into();
        true
    })
}

fn shared_topic_id(plant: &mut Plant<'_>) -> bool {
    told_again(plant, |view| {
        view.topic = "another".into();
        true
    })
}

fn topic_shrinks(plant: &mut Plant<'_>) -> bool {
    // If topics can grow, any broker may have stale metadata, so counts are compared only per broker.
    // Attribute all requests to one broker.
    let grows = plant.expectations.grows;
    if grows
        && views(plant)
            .iter()
            .any(|(index, _)| matches!(plant.history.calls[*index].op, Op::Metadata(Metadata { broker: 0 })))
    {
        for call in &mut plant.history.calls {
            if let Op::Metadata(ask) = &mut call.op {
                ask.broker = 9;
            }
        }
    }
    told_again(plant, |view| view.parts.pop().is_some())
}

fn two_leaders(plant: &mut Plant<'_>) -> bool {
    told_again(plant, |view| {
        let led = view.parts.iter_mut().find_map(|part| part.leader.as_mut());
        led.map(|leader| *leader += 1).is_some()
    })
}
