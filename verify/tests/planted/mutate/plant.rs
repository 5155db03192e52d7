//! The history being mutated, with helpers that find suitable calls and records to modify.

use std::collections::BTreeMap;

use verify::history::*;

use super::super::generate::Rng;

/// A history into which an anomaly is being injected.
pub(in super::super) struct Plant<'a> {
    pub(in super::super) history: &'a mut History,
    pub(in super::super) expectations: Expectations,
    pub(in super::super) rng: &'a mut Rng,
}

/// A topic name and a partition number.
pub(super) type At = (std::sync::Arc<str>, u32);

/// The final reads of each partition, as call indexes in the history.
pub(super) type Finals = BTreeMap<At, Vec<usize>>;

impl Plant<'_> {
    pub(super) fn pick<T: Clone>(&mut self, from: &[T]) -> Option<T> {
        (!from.is_empty()).then(|| from[self.rng.index(from.len())].clone())
    }

    pub(super) fn finals(&self) -> Finals {
        let mut finals = Finals::new();
        for (index, call) in self.history.calls.iter().enumerate() {
            if let (Op::FinalRead(read), Outcome::Ok(_)) = (&call.op, &call.outcome) {
                finals.entry((read.topic.clone(), read.part)).or_default().push(index);
            }
        }
        finals
    }

    pub(super) fn read(&mut self, index: usize) -> &mut FinalReadAnswer {
        match &mut self.history.calls[index].outcome {
            Outcome::Ok(Answer::FinalRead(answer)) => answer,
            other => panic!("not a final read: {other:?}"),
        }
    }

    /// Returns the final reads of a random partition that has at least `min_records` records on every
    /// replica.
    pub(super) fn logs(&mut self, least: usize) -> Option<Vec<usize>> {
        let mut fitting: Vec<Vec<usize>> = self.finals().into_values().collect();
        fitting.retain(|reads| reads.iter().all(|index| self.read(*index).recs.len() >= least));
        self.pick(&fitting)
    }

    /// Returns the acknowledged sends whose offsets every replica still retains, as (call index, partition,
    /// offset, value).
    pub(super) fn acked(&mut self) -> Vec<(usize, At, u64, u64)> {
        let mut kept: BTreeMap<At, u64> = BTreeMap::new();
        for (at, reads) in self.finals() {
            let start = reads.iter().map(|index| self.read(*index).start).max().unwrap();
            kept.insert(at, start);
        }
        let mut found = Vec::new();
        for (index, call) in self.history.calls.iter().enumerate() {
            if let (Op::Send(send), Outcome::Ok(Answer::Send(receipt))) = (&call.op, &call.outcome)
                && let Some(offset) = receipt.off.first()
            {
                let at = (send.topic.clone(), send.part);
                if kept.get(&at).is_some_and(|start| offset >= start) {
                    found.push((index, at, *offset, send.vals[0]));
                }
            }
        }
        found
    }

    /// Returns every polled record, as (call index, partition index in the response, record index).
    pub(super) fn polled(&self) -> Vec<(usize, usize, usize)> {
        let mut found = Vec::new();
        for (index, call) in self.history.calls.iter().enumerate() {
            if let Outcome::Ok(Answer::Poll(answer)) = &call.outcome {
                for (part, polled) in answer.parts.iter().enumerate() {
                    found.extend((0..polled.recs.len()).map(|record| (index, part, record)));
                }
            }
        }
        found
    }

    pub(super) fn poll(&mut self, call: usize, part: usize) -> &mut PolledPartition {
        match &mut self.history.calls[call].outcome {
            Outcome::Ok(Answer::Poll(answer)) => &mut answer.parts[part],
            other => panic!("not a poll: {other:?}"),
        }
    }

    /// Returns the highest log start offset of all replicas. Polled records from that offset on are in every
    /// final read.
    pub(super) fn kept_from(&mut self, at: &At) -> u64 {
        let reads = self.finals().remove(at).unwrap_or_default();
        reads.iter().map(|index| self.read(*index).start).max().unwrap_or(0)
    }

    /// Returns the highest log start offset that a list-offsets request returned.
    pub(super) fn told_start(&self, at: &At) -> u64 {
        let told = self.history.calls.iter().filter_map(|call| match (&call.op, &call.outcome) {
            (Op::ListOffsets(ask), Outcome::Ok(Answer::ListOffsets(answer)))
                if ask.what == OffsetKind::Start && (&ask.topic, ask.part) == (&at.0, at.1) =>
            {
                Some(answer.off)
            }
            _ => None,
        });
        told.max().unwrap_or(0)
    }

    pub(super) fn send(&self, index: usize) -> &Send {
        match &self.history.calls[index].op {
            Op::Send(send) => send,
            other => panic!("not a send: {other:?}"),
        }
    }

    /// Swaps two values in all polls and final reads, and swaps the acknowledgements of their sends.
    pub(super) fn swap(&mut self, one: (usize, u64), other: (usize, u64)) {
        let exchange = |value: &mut u64| {
            if *value == one.1 {
                *value = other.1;
            } else if *value == other.1 {
                *value = one.1;
            }
        };
        for call in &mut self.history.calls {
            match &mut call.outcome {
                Outcome::Ok(Answer::Poll(answer)) => {
                    answer
                        .parts
                        .iter_mut()
                        .flat_map(|part| &mut part.recs)
                        .for_each(|record| exchange(&mut record.1));
                }
                Outcome::Ok(Answer::FinalRead(answer)) => {
                    answer.recs.iter_mut().for_each(|record| exchange(&mut record.val));
                }
                _ => {}
            }
        }
        let receipt = self.history.calls[one.0].outcome.clone();
        self.history.calls[one.0].outcome =
            std::mem::replace(&mut self.history.calls[other.0].outcome, receipt);
    }

    /// Picks a random pair of acknowledged single-value sends to the same partition that satisfies
    /// `predicate`.
    pub(super) fn pair(
        &mut self,
        fits: impl Fn(&Call, &Call) -> bool,
    ) -> Option<((usize, u64), (usize, u64))> {
        let acked: Vec<_> =
            self.acked().into_iter().filter(|(index, ..)| self.send(*index).vals.len() == 1).collect();
        let mut found = Vec::new();
        for (one, at, _, value) in &acked {
            for (other, other_at, _, other_value) in &acked {
                if at == other_at && fits(&self.history.calls[*one], &self.history.calls[*other]) {
                    found.push(((*one, *value), (*other, *other_value)));
                }
            }
        }
        self.pick(&found)
    }
}
