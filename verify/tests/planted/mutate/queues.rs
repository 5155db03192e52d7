//! Mutators that inject anomalies into queues and delayed records.

use std::sync::Arc;

use verify::history::*;

use super::plant::{At, Plant};

/// The delivery of a record to a worker: the call, the queue, the partition and the record.
struct Got {
    call: usize,
    queue: Arc<str>,
    at: At,
    record: Received,
}

impl Plant<'_> {
    fn got(&self) -> Vec<Got> {
        let mut found = Vec::new();
        for (call, made) in self.history.calls.iter().enumerate() {
            let (Op::Receive(receive), Outcome::Ok(Answer::Receive(answer))) = (&made.op, &made.outcome)
            else {
                continue;
            };
            for part in &answer.parts {
                found.extend(part.recs.iter().map(|record| Got {
                    call,
                    queue: receive.queue.clone(),
                    at: (part.topic.clone(), part.part),
                    record: record.clone(),
                }));
            }
        }
        found
    }

    /// Adds a record to the response of another receive call.
    fn give(&mut self, call: usize, at: &At, record: Received) {
        if let Outcome::Ok(Answer::Receive(answer)) = &mut self.history.calls[call].outcome {
            let (topic, part) = at.clone();
            answer.parts.push(ReceivedPartition { topic, part, recs: vec![record] });
        }
    }

    /// Returns the calls that acknowledged or rejected a record, or may have done so.
    fn ends(&self, queue: &str, at: &At, off: u64) -> Vec<usize> {
        let ends = self.history.calls.iter().enumerate().filter(|(_, made)| {
            let is_its = matches!(&made.op, Op::Settle(settle)
                if *settle.queue == *queue && (&settle.topic, settle.part) == (&at.0, at.1)
                    && (settle.off..=settle.last).contains(&off) && settle.word.is_end());
            is_its && !matches!(made.outcome, Outcome::Fail(_))
        });
        ends.map(|(index, _)| index).collect()
    }

    fn letters(&mut self) -> Vec<&mut Vec<Letter>> {
        let letters = self.history.calls.iter_mut().filter_map(|call| match &mut call.outcome {
            Outcome::Ok(Answer::Letters(answer)) => Some(&mut answer.letters),
            _ => None,
        });
        letters.collect()
    }

    /// Returns the delayed records that were accepted and appear in a final read, as (call index, value).
    fn delayed(&mut self) -> Vec<(usize, u64)> {
        let stored: Vec<u64> = self
            .finals()
            .into_values()
            .flatten()
            .collect::<Vec<_>>()
            .into_iter()
            .flat_map(|index| self.read(index).recs.iter().map(|record| record.val).collect::<Vec<_>>())
            .collect();
        let calls = self.history.calls.iter().enumerate().filter_map(|(index, call)| {
            match (&call.op, &call.outcome) {
                (Op::Delay(delay), Outcome::Ok(_)) => Some((index, *delay.send.vals.first()?)),
                _ => None,
            }
        });
        calls.filter(|(_, value)| stored.contains(value)).collect()
    }
}

pub(super) fn comes_after_its_end(plant: &mut Plant<'_>) -> bool {
    let got = plant.got();
    let mut places = Vec::new();
    for one in &got {
        for end in plant.ends(&one.queue, &one.at, one.record.off) {
            let ended = &plant.history.calls[end];
            let Some(at) = ended.completed.filter(|_| matches!(ended.outcome, Outcome::Ok(_))) else {
                continue;
            };
            let is_later =
                |other: &&Got| other.queue == one.queue && at.before(plant.history.calls[other.call].invoked);
            places.extend(
                got.iter().find(is_later).map(|later| (later.call, one.at.clone(), one.record.clone())),
            );
        }
    }
    let Some((call, at, record)) = plant.pick(&places) else { return false };
    plant.give(call, &at, record);
    true
}

pub(super) fn key_overtaken(plant: &mut Plant<'_>) -> bool {
    let got: Vec<Got> = plant.got().into_iter().filter(|got| got.queue.contains("keyed")).collect();
    let mut places = Vec::new();
    for earlier in &got {
        let is_first = |other: &Got| {
            (&other.at, other.record.off, other.call < earlier.call)
                != (&earlier.at, earlier.record.off, true)
        };
        // If the record may already have been settled, the next one may legitimately be delivered with it.
        let came = plant.history.calls[earlier.call].completed;
        let may_be_over =
            |end: &usize| came.is_none_or(|came| !came.before(plant.history.calls[*end].invoked));
        let ends = plant.ends(&earlier.queue, &earlier.at, earlier.record.off);
        if !got.iter().all(is_first) || ends.iter().any(may_be_over) {
            continue;
        }
        let follows = |other: &&Got| {
            other.at == earlier.at
                && other.record.key == earlier.record.key
                && other.record.off > earlier.record.off
        };
        places.extend(
            got.iter()
                .find(follows)
                .map(|later| (earlier.call, earlier.at.clone(), later.record.clone(), earlier.record.off)),
        );
    }
    let given_up: Vec<(At, u64)> = plant
        .letters()
        .into_iter()
        .flatten()
        .map(|letter| ((letter.topic.clone(), letter.part), letter.off))
        .collect();
    places.retain(|(_, at, _, earlier)| !given_up.contains(&(at.clone(), *earlier)));
    let Some((call, at, record, _)) = plant.pick(&places).filter(|_| !plant.expectations.retention) else {
        return false;
    };
    plant.give(call, &at, record);
    true
}

pub(super) fn dropped(plant: &mut Plant<'_>) -> bool {
    let calls = &plant.history.calls;
    // A record seen only by the draining worker may have been written after the queue became empty.
    let is_early = |got: &Got| {
        calls.iter().any(|call| {
            matches!(&call.op, Op::Empty(empty) if empty.queue == got.queue)
                && calls[got.call].completed.is_some_and(|at| at.before(call.invoked))
        })
    };
    let places: Vec<(Arc<str>, At, u64)> =
        plant.got().into_iter().filter(is_early).map(|got| (got.queue, got.at, got.record.off)).collect();
    let kept: Vec<_> = places.into_iter().filter(|(_, at, off)| *off >= plant.told_start(at)).collect();
    let Some((queue, at, off)) = plant.pick(&kept) else { return false };
    for end in plant.ends(&queue, &at, off) {
        plant.history.calls[end].outcome = Outcome::Fail("LeaseLost".into());
    }
    for letters in plant.letters() {
        letters.retain(|letter| (&letter.topic, letter.part, letter.off) != (&at.0, at.1, off));
    }
    true
}

pub(super) fn letter_twice(plant: &mut Plant<'_>) -> bool {
    let Some(letters) = plant.letters().into_iter().find(|letters| !letters.is_empty()) else { return false };
    letters.push(letters[0].clone());
    true
}

pub(super) fn appears_early(plant: &mut Plant<'_>) -> bool {
    let delayed = plant.delayed();
    let Some((index, _)) = plant.pick(&delayed) else { return false };
    if let Op::Delay(delay) = &mut plant.history.calls[index].op {
        delay.delay_ms = 3_600_000;
    }
    true
}

pub(super) fn never_appears(plant: &mut Plant<'_>) -> bool {
    let delayed = plant.delayed();
    let Some((_, value)) = plant.pick(&delayed).filter(|_| !plant.expectations.retention) else {
        return false;
    };
    for call in &mut plant.history.calls {
        match &mut call.outcome {
            Outcome::Ok(Answer::Poll(answer)) => {
                answer.parts.iter_mut().for_each(|part| part.recs.retain(|(_, other)| *other != value));
            }
            Outcome::Ok(Answer::Receive(answer)) => {
                answer.parts.iter_mut().for_each(|part| part.recs.retain(|record| record.val != value));
            }
            Outcome::Ok(Answer::FinalRead(answer)) => answer.recs.retain(|record| record.val != value),
            _ => {}
        }
    }
    true
}
