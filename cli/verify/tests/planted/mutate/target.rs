//! The history being mutated, with helpers that find suitable calls and records to modify.

use std::collections::BTreeMap;

use verify::history::*;

use super::super::generate::Rng;

/// A history into which an anomaly is being injected.
pub(in super::super) struct MutationTarget<'a> {
    pub(in super::super) history: &'a mut History,
    pub(in super::super) expectations: Expectations,
    pub(in super::super) rng: &'a mut Rng,
}

/// A topic name and a partition number.
pub(super) type TopicPartition = (std::sync::Arc<str>, u32);

/// The final reads of each partition, as call indexes in the history.
pub(super) type FinalReadCalls = BTreeMap<TopicPartition, Vec<usize>>;

impl MutationTarget<'_> {
    pub(super) fn pick<T: Clone>(&mut self, candidates: &[T]) -> Option<T> {
        (!candidates.is_empty()).then(|| candidates[self.rng.index(candidates.len())].clone())
    }

    pub(super) fn final_reads(&self) -> FinalReadCalls {
        let mut final_reads = FinalReadCalls::new();
        for (index, call) in self.history.calls.iter().enumerate() {
            if let (Op::FinalRead(read), Outcome::Ok(_)) = (&call.op, &call.outcome) {
                final_reads.entry((read.topic.clone(), read.part)).or_default().push(index);
            }
        }
        final_reads
    }

    pub(super) fn final_read_mut(&mut self, index: usize) -> &mut FinalReadResponse {
        match &mut self.history.calls[index].outcome {
            Outcome::Ok(Response::FinalRead(response)) => response,
            other => panic!("not a final read: {other:?}"),
        }
    }

    /// Returns the final reads of a random partition that has at least `min_records` records on every
    /// replica.
    pub(super) fn pick_final_reads(&mut self, min_records: usize) -> Option<Vec<usize>> {
        let mut candidates: Vec<Vec<usize>> = self.final_reads().into_values().collect();
        candidates
            .retain(|reads| reads.iter().all(|index| self.final_read_mut(*index).recs.len() >= min_records));
        self.pick(&candidates)
    }

    /// Returns the acknowledged sends whose offsets every replica still retains, as (call index, partition,
    /// offset, value).
    pub(super) fn acked_sends(&mut self) -> Vec<(usize, TopicPartition, u64, u64)> {
        let mut log_starts: BTreeMap<TopicPartition, u64> = BTreeMap::new();
        for (partition, reads) in self.final_reads() {
            let start = reads.iter().map(|index| self.final_read_mut(*index).start).max().unwrap();
            log_starts.insert(partition, start);
        }
        let mut found = Vec::new();
        for (index, call) in self.history.calls.iter().enumerate() {
            if let (Op::Send(send), Outcome::Ok(Response::Send(receipt))) = (&call.op, &call.outcome)
                && let Some(offset) = receipt.off.first()
            {
                let partition = (send.topic.clone(), send.part);
                if log_starts.get(&partition).is_some_and(|start| offset >= start) {
                    found.push((index, partition, *offset, send.vals[0]));
                }
            }
        }
        found
    }

    /// Returns every polled record, as (call index, partition index in the response, record index).
    pub(super) fn polled_records(&self) -> Vec<(usize, usize, usize)> {
        let mut found = Vec::new();
        for (index, call) in self.history.calls.iter().enumerate() {
            if let Outcome::Ok(Response::Poll(response)) = &call.outcome {
                for (part, polled) in response.parts.iter().enumerate() {
                    found.extend((0..polled.recs.len()).map(|record| (index, part, record)));
                }
            }
        }
        found
    }

    pub(super) fn polled_partition_mut(&mut self, call: usize, part: usize) -> &mut PolledPartition {
        match &mut self.history.calls[call].outcome {
            Outcome::Ok(Response::Poll(response)) => &mut response.parts[part],
            other => panic!("not a poll: {other:?}"),
        }
    }

    /// Returns the highest log start offset of all replicas. Polled records from that offset on are in every
    /// final read.
    pub(super) fn max_replica_log_start(&mut self, partition: &TopicPartition) -> u64 {
        let reads = self.final_reads().remove(partition).unwrap_or_default();
        reads.iter().map(|index| self.final_read_mut(*index).start).max().unwrap_or(0)
    }

    /// Returns the highest log start offset that a list-offsets request returned.
    pub(super) fn max_listed_log_start(&self, partition: &TopicPartition) -> u64 {
        let offsets = self.history.calls.iter().filter_map(|call| match (&call.op, &call.outcome) {
            (Op::ListOffsets(query), Outcome::Ok(Response::ListOffsets(response)))
                if query.kind == OffsetKind::Start
                    && (&query.topic, query.part) == (&partition.0, partition.1) =>
            {
                Some(response.off)
            }
            _ => None,
        });
        offsets.max().unwrap_or(0)
    }

    pub(super) fn send(&self, index: usize) -> &Send {
        match &self.history.calls[index].op {
            Op::Send(send) => send,
            other => panic!("not a send: {other:?}"),
        }
    }

    /// Swaps two values in all polls and final reads, and swaps the acknowledgements of their sends.
    pub(super) fn swap(&mut self, first: (usize, u64), second: (usize, u64)) {
        let exchange = |value: &mut u64| {
            if *value == first.1 {
                *value = second.1;
            } else if *value == second.1 {
                *value = first.1;
            }
        };
        for call in &mut self.history.calls {
            match &mut call.outcome {
                Outcome::Ok(Response::Poll(response)) => {
                    response
                        .parts
                        .iter_mut()
                        .flat_map(|part| &mut part.recs)
                        .for_each(|record| exchange(&mut record.1));
                }
                Outcome::Ok(Response::FinalRead(response)) => {
                    response.recs.iter_mut().for_each(|record| exchange(&mut record.val));
                }
                _ => {}
            }
        }
        let receipt = self.history.calls[first.0].outcome.clone();
        self.history.calls[first.0].outcome =
            std::mem::replace(&mut self.history.calls[second.0].outcome, receipt);
    }

    /// Picks a random pair of acknowledged single-value sends to the same partition that satisfies
    /// `predicate`.
    pub(super) fn pick_send_pair(
        &mut self,
        predicate: impl Fn(&Call, &Call) -> bool,
    ) -> Option<((usize, u64), (usize, u64))> {
        let acked: Vec<_> =
            self.acked_sends().into_iter().filter(|(index, ..)| self.send(*index).vals.len() == 1).collect();
        let mut found = Vec::new();
        for (first, partition, _, value) in &acked {
            for (other, other_partition, _, other_value) in &acked {
                if partition == other_partition
                    && predicate(&self.history.calls[*first], &self.history.calls[*other])
                {
                    found.push(((*first, *value), (*other, *other_value)));
                }
            }
        }
        self.pick(&found)
    }
}
