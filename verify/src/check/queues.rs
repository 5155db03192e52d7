//! Checks queues: no record is redelivered after a confirmed acknowledgement or rejection, no record is
//! dropped, records with the same key are delivered in order, and no record is dead-lettered twice.

use std::collections::BTreeMap;

use super::evidence::{Evidence, Place, Source, tell_value};
use super::findings::Anomaly;
use crate::history::{Answer, Letter, Moment, Op, OpenQueue, Outcome, ReceiveAnswer, Settle, Word};

/// The relevant time of a call (its invocation or its completion), and the call's index.
type At = (Moment, usize);

/// The deliveries and settlements of one record in one queue.
#[derive(Default)]
struct Course<'h> {
    key: Option<&'h str>,
    /// Completion of the first receive that delivered the record.
    came: Option<At>,
    /// Offset of the first record with the same key in that response, if the worker processes them in order.
    /// Otherwise the record's own offset.
    came_behind: u64,
    /// Indexes of all calls that delivered the record.
    calls: Vec<usize>,
    /// Invocation of the last receive that delivered the record.
    came_again: Option<At>,
    /// Completion of the first confirmed acknowledgement or rejection.
    ended: Option<At>,
    /// Invocation of the first acknowledgement or rejection that may have taken effect.
    may_end: Option<At>,
    /// True if a worker's acknowledgement may have taken effect.
    is_done: bool,
    letters: Vec<&'h Letter>,
}

/// The settings and record histories of one queue.
#[derive(Default)]
struct Queue<'h> {
    settings: Option<&'h OpenQueue>,
    /// Index of the call that listed the queue's dead letters.
    letters_read: Option<usize>,
    records: BTreeMap<(Place<'h>, u64), Course<'h>>,
    /// Indexes of the calls that drained the queue, leaving no unsettled records.
    emptied: Vec<usize>,
}

pub(super) fn check(evidence: &Evidence<'_>) {
    for (name, queue) in gather(evidence) {
        for ((place, offset), course) in &queue.records {
            course.ends_once(evidence, (name, place, *offset));
            if let ([first, second, ..], Some(read)) = (course.letters.as_slice(), queue.letters_read) {
                evidence.found(Anomaly::LetterRepeated, place, || {
                    let (first, second, call) = (&first.reason, &second.reason, evidence.tell(read));
                    format!(
                        "queue {name:?}: offset {offset} was dead-lettered twice, with reasons {first:?} \
                         and {second:?}; see {call}"
                    )
                });
            }
        }
        if queue.settings.is_some_and(|settings| settings.keyed) {
            queue.keeps_keys_in_order(evidence, name);
        }
        queue.drops_nothing(evidence, name);
    }
}

fn gather<'h>(evidence: &Evidence<'h>) -> BTreeMap<&'h str, Queue<'h>> {
    let mut queues: BTreeMap<&str, Queue<'_>> = BTreeMap::new();
    for (index, call) in evidence.history.calls.iter().enumerate() {
        match (&call.op, &call.outcome) {
            (Op::OpenQueue(open), _) => queues.entry(&open.queue).or_default().settings = Some(open),
            (Op::Receive(receive), Outcome::Ok(Answer::Receive(answer))) => {
                queues.entry(&receive.queue).or_default().receive(
                    evidence,
                    (index, receive.in_order),
                    answer,
                );
            }
            (Op::Settle(settle), outcome) if !matches!(outcome, Outcome::Fail(_)) => {
                queues.entry(&settle.queue).or_default().settle(evidence, index, settle);
            }
            (Op::Empty(empty), Outcome::Ok(_)) => {
                queues.entry(&empty.queue).or_default().emptied.push(index);
            }
            (Op::Letters(letters), Outcome::Ok(Answer::Letters(answer))) => {
                let queue = queues.entry(&letters.queue).or_default();
                // A later listing includes all dead letters of an earlier one.
                queue.records.values_mut().for_each(|course| course.letters.clear());
                queue.letters_read = Some(index);
                for letter in &answer.letters {
                    let place = Place { topic: &letter.topic, part: letter.part };
                    queue.records.entry((place, letter.off)).or_default().letters.push(letter);
                }
            }
            _ => {}
        }
    }
    queues
}

impl<'h> Queue<'h> {
    fn receive(
        &mut self,
        evidence: &Evidence<'h>,
        (index, in_order): (usize, bool),
        answer: &'h ReceiveAnswer,
    ) {
        let call = evidence.call(index);
        let (begun, came) = ((call.invoked, index), (call.completed.unwrap_or(call.invoked), index));
        for part in &answer.parts {
            let place = Place { topic: &part.topic, part: part.part };
            let mut first = BTreeMap::new();
            for record in &part.recs {
                let course = self.records.entry((place, record.off)).or_default();
                course.key = record.key.as_deref();
                course.calls.push(index);
                let behind = *first.entry(course.key).or_insert(record.off);
                if course.came.is_none_or(|before| came < before) {
                    course.came = Some(came);
                    course.came_behind = if in_order { behind } else { record.off };
                }
                course.came_again = course.came_again.max(Some(begun));
            }
        }
    }

    fn settle(&mut self, evidence: &Evidence<'h>, index: usize, settle: &'h Settle) {
        if !settle.word.is_end() {
            return;
        }
        let call = evidence.call(index);
        let confirmed = call.completed.filter(|_| matches!(call.outcome, Outcome::Ok(_)));
        let place = Place { topic: &settle.topic, part: settle.part };
        for offset in settle.off..=settle.last {
            let course = self.records.entry((place, offset)).or_default();
            let begun = (call.invoked, index);
            course.may_end = Some(course.may_end.map_or(begun, |before| before.min(begun)));
            if let Some(confirmed) = confirmed.map(|at| (at, index)) {
                course.ended = Some(course.ended.map_or(confirmed, |before| before.min(confirmed)));
            }
            course.is_done |= settle.word == Word::Done;
        }
    }

    /// Returns true if the set of dead-lettered records is known.
    fn knows_letters(&self) -> bool {
        self.letters_read.is_some() || self.settings.is_some_and(|settings| settings.letters.is_none())
    }

    /// Checks that a record was delivered only after all earlier records with the same key were settled, or
    /// in the same batch as those records.
    fn keeps_keys_in_order(&self, evidence: &Evidence<'_>, name: &str) {
        // Records deleted by retention are never settled by a client.
        let has_ends = self.knows_letters() && !evidence.expectations.retention;
        let mut keys: BTreeMap<(Place<'_>, &str), Vec<(u64, &Course<'_>)>> = BTreeMap::new();
        for ((place, offset), course) in &self.records {
            if let Some(key) = course.key {
                keys.entry((*place, key)).or_default().push((*offset, course));
            }
        }
        for ((place, key), records) in keys {
            // For each record: the latest delivery and the latest settlement among that record and all
            // earlier ones.
            let mut until: Vec<Before> = Vec::with_capacity(records.len());
            for (offset, course) in &records {
                let all_before = until.last().copied().unwrap_or_default();
                let head = records.partition_point(|(other, _)| *other < course.came_behind);
                let apart =
                    records.get(head..until.len()).unwrap_or_default().iter().filter(|(_, other)| {
                        course.came.is_none_or(|(_, call)| !other.calls.contains(&call))
                    });
                let before = match head < until.len() {
                    true => apart.fold(
                        head.checked_sub(1).and_then(|at| until.get(at)).copied().unwrap_or_default(),
                        |before, (other, course)| before.and(*other, course, has_ends),
                    ),
                    false => all_before,
                };
                if let Some(what) =
                    before.overtaken_by(course, evidence).or_else(|| all_before.outlives(course, evidence))
                {
                    evidence.found(Anomaly::KeyOvertaken, &place, || {
                        format!("queue {name:?}, key {key:?}: offset {offset} {what}")
                    });
                }
                until.push(all_before.and(*offset, course, has_ends));
            }
        }
    }

    /// Checks that every record that existed when the queue was drained was either acknowledged or
    /// dead-lettered.
    fn drops_nothing(&self, evidence: &Evidence<'_>, name: &str) {
        let Some(settings) = self.settings.filter(|_| self.knows_letters()) else { return };
        for emptied in &self.emptied {
            let begun = evidence.call(*emptied).invoked;
            for (place, partition) in &evidence.partitions {
                if !settings.topics.iter().any(|topic| **topic == *place.topic) {
                    continue;
                }
                let start = if evidence.expectations.retention { partition.log_start } else { 0 };
                for group in partition.sightings.chunk_by(|a, b| a.offset == b.offset) {
                    let is_before = |seen: &&super::evidence::Sighting| {
                        seen.source != Source::Final
                            && evidence.call(seen.call).completed.is_some_and(|at| at.before(begun))
                    };
                    let Some(seen) = group.iter().find(is_before).filter(|seen| seen.offset >= start) else {
                        continue;
                    };
                    let course = self.records.get(&(*place, seen.offset));
                    let is_over = course.is_some_and(|course| {
                        course.is_done || course.letters.iter().any(|letter| letter.val == seen.value)
                    });
                    if !is_over {
                        evidence.found(Anomaly::Dropped, place, || {
                            format!(
                                "queue {name:?}: value {} at offset {}, {}, was neither acknowledged \
                                     nor dead-lettered before {}",
                                tell_value(seen.value),
                                seen.offset,
                                evidence.tell_sighting(seen),
                                evidence.tell(*emptied)
                            )
                        });
                    }
                }
            }
        }
    }
}

/// The latest delivery and the latest settlement, each with its offset, among a set of earlier records with
/// the same key.
#[derive(Clone, Copy, Default)]
struct Before {
    came: Option<(At, u64)>,
    ended: Option<(Option<At>, u64)>,
}

impl Before {
    /// Returns the set extended by one record.
    fn and(mut self, offset: u64, course: &Course<'_>, has_ends: bool) -> Self {
        self.came = self.came.max(course.came_again.map(|at| (at, offset)));
        // A dead-lettered record may have been settled at any time.
        if course.letters.is_empty() && has_ends {
            let is_later = |known: (Option<At>, u64)| match (known.0, course.may_end) {
                (None, _) => false,
                (_, None) => true,
                (Some(known), Some(own)) => own > known,
            };
            if self.ended.is_none_or(is_later) {
                self.ended = Some((course.may_end, offset));
            }
        }
        self
    }

    /// Describes the violation if the given record was delivered before one of these predecessors was
    /// settled.
    fn overtaken_by(&self, course: &Course<'_>, evidence: &Evidence<'_>) -> Option<String> {
        let (first, call) = course.came?;
        let call = || evidence.tell(call);
        if let Some(((again, other), earlier)) = self.came
            && first.before(again)
        {
            let (call, other) = (call(), evidence.tell(other));
            return Some(format!(
                "was delivered by {call} before offset {earlier} was settled; the earlier record was \
                     delivered afterwards by {other}"
            ));
        }
        let (end, earlier) = self.ended.filter(|(end, _)| end.is_none_or(|(end, _)| first.before(end)))?;
        let (call, end) = (call(), end.map_or("no call".to_owned(), |(_, end)| evidence.tell(end)));
        Some(format!(
            "was delivered by {call} before offset {earlier} was settled; the earlier record was \
                 settled by {end}"
        ))
    }

    /// Describes the violation if one of these predecessors was redelivered after the last delivery of the
    /// given, later record. The predecessor's effect would then be applied last.
    fn outlives(&self, course: &Course<'_>, evidence: &Evidence<'_>) -> Option<String> {
        let ((again, other), earlier) = self.came?;
        // Compare completion times, because the receive that started first may complete last.
        let answers = course.calls.iter().filter_map(|call| Some((evidence.call(*call).completed?, *call)));
        let (answered, last) = answers.max()?;
        let is_over = course.letters.is_empty() && answered.before(again);
        is_over.then(|| {
            let (last, other) = (evidence.tell(last), evidence.tell(other));
            format!(
                "was last delivered by {last}, but the earlier offset {earlier} was redelivered afterwards \
                 by {other}"
            )
        })
    }
}

impl Course<'_> {
    fn ends_once(&self, evidence: &Evidence<'_>, (name, place, offset): (&str, &Place<'_>, u64)) {
        if let (Some((ended, end)), Some((again, call))) = (self.ended, self.came_again)
            && ended.before(again)
        {
            evidence.found(Anomaly::DoneAgain, place, || {
                format!(
                    "queue {name:?}: offset {offset} was redelivered by {} after {} was confirmed",
                    evidence.tell(call),
                    evidence.tell(end)
                )
            });
        }
    }
}
