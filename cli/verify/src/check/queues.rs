//! Checks queues: no record is redelivered after a confirmed acknowledgement or rejection, no record is
//! dropped, records with the same key are delivered in order, and no record is dead-lettered twice.

use std::collections::BTreeMap;

use super::findings::Anomaly;
use super::indexed_history::{IndexedHistoryAndFindings, ObservationSource, TopicPartitionRef, format_value};
use crate::history::{
    CallOutcome, DeadLetter, HistoryPosition, Op, OpenQueueCall, ReceiveResponse, Response, SettleAction,
    SettleCall,
};

/// The relevant time of a call (its invocation or its completion), and the call's index.
type TimeAndCallIndex = (HistoryPosition, usize);

/// The deliveries and settlements of one record in one queue.
#[derive(Default)]
struct RecordDeliveryHistory<'h> {
    key: Option<&'h str>,
    /// Completion of the first receive that delivered the record.
    first_delivery: Option<TimeAndCallIndex>,
    /// Offset of the first record with the same key in that response, if the worker processes them in order.
    /// Otherwise the record's own offset.
    key_batch_start: u64,
    /// Indexes of all calls that delivered the record.
    deliveries: Vec<usize>,
    /// Invocation of the last receive that delivered the record.
    last_delivery: Option<TimeAndCallIndex>,
    /// Completion of the first confirmed acknowledgement or rejection.
    confirmed_settlement: Option<TimeAndCallIndex>,
    /// Invocation of the first acknowledgement or rejection that may have taken effect.
    first_settle_attempt: Option<TimeAndCallIndex>,
    /// True if a worker's acknowledgement may have taken effect.
    maybe_acked: bool,
    dead_letters: Vec<&'h DeadLetter>,
}

/// The settings and record histories of one queue.
#[derive(Default)]
struct QueueHistory<'h> {
    settings: Option<&'h OpenQueueCall>,
    /// Index of the call that listed the queue's dead letters.
    dead_letters_call: Option<usize>,
    records: BTreeMap<(TopicPartitionRef<'h>, u64), RecordDeliveryHistory<'h>>,
    /// Indexes of the calls that drained the queue, leaving no unsettled records.
    drain_calls: Vec<usize>,
}

pub(super) fn check(context: &IndexedHistoryAndFindings<'_>) {
    for (name, queue) in collect_queues(context) {
        for ((partition_id, offset), history) in &queue.records {
            history.check_no_redelivery_after_settlement(context, name, partition_id, *offset);
            if let ([first, second, ..], Some(read)) =
                (history.dead_letters.as_slice(), queue.dead_letters_call)
            {
                context.report(Anomaly::LetterRepeated, partition_id, || {
                    let (first, second, call) = (&first.reason, &second.reason, context.describe_call(read));
                    format!(
                        "queue {name:?}: offset {offset} was dead-lettered twice, with reasons {first:?} \
                         and {second:?}; see {call}"
                    )
                });
            }
        }
        if queue.settings.is_some_and(|settings| settings.keyed) {
            queue.check_key_order(context, name);
        }
        queue.check_no_dropped_records(context, name);
    }
}

fn collect_queues<'h>(context: &IndexedHistoryAndFindings<'h>) -> BTreeMap<&'h str, QueueHistory<'h>> {
    let mut queues: BTreeMap<&str, QueueHistory<'_>> = BTreeMap::new();
    for (index, call) in context.history.calls.iter().enumerate() {
        match (&call.op, &call.outcome) {
            (Op::OpenQueue(open), _) => queues.entry(&open.queue).or_default().settings = Some(open),
            (Op::Receive(receive), CallOutcome::Ok(Response::Receive(response))) => {
                queues.entry(&receive.queue).or_default().receive(context, index, receive.in_order, response);
            }
            (Op::Settle(settle), outcome) if !matches!(outcome, CallOutcome::Fail(_)) => {
                queues.entry(&settle.queue).or_default().settle(context, index, settle);
            }
            (Op::Empty(empty), CallOutcome::Ok(_)) => {
                queues.entry(&empty.queue).or_default().drain_calls.push(index);
            }
            (Op::Letters(request), CallOutcome::Ok(Response::Letters(response))) => {
                let queue = queues.entry(&request.queue).or_default();
                // A later listing includes all dead letters of an earlier one.
                queue.records.values_mut().for_each(|history| history.dead_letters.clear());
                queue.dead_letters_call = Some(index);
                for dead_letter in &response.letters {
                    let partition_id =
                        TopicPartitionRef { topic: &dead_letter.topic, part: dead_letter.part };
                    queue
                        .records
                        .entry((partition_id, dead_letter.off))
                        .or_default()
                        .dead_letters
                        .push(dead_letter);
                }
            }
            _ => {}
        }
    }
    queues
}

impl<'h> QueueHistory<'h> {
    fn receive(
        &mut self,
        context: &IndexedHistoryAndFindings<'h>,
        index: usize,
        in_order: bool,
        response: &'h ReceiveResponse,
    ) {
        let call = context.call(index);
        let (invoked, completed) = ((call.invoked, index), (call.completed.unwrap_or(call.invoked), index));
        for part in &response.parts {
            let partition_id = TopicPartitionRef { topic: &part.topic, part: part.part };
            let mut first_offset_by_key = BTreeMap::new();
            for record in &part.recs {
                let history = self.records.entry((partition_id, record.off)).or_default();
                history.key = record.key.as_deref();
                history.deliveries.push(index);
                let batch_start = *first_offset_by_key.entry(history.key).or_insert(record.off);
                if history.first_delivery.is_none_or(|previous| completed < previous) {
                    history.first_delivery = Some(completed);
                    history.key_batch_start = if in_order { batch_start } else { record.off };
                }
                history.last_delivery = history.last_delivery.max(Some(invoked));
            }
        }
    }

    fn settle(&mut self, context: &IndexedHistoryAndFindings<'h>, index: usize, settle: &'h SettleCall) {
        if !settle.action.is_terminal() {
            return;
        }
        let call = context.call(index);
        let confirmed = call.completed.filter(|_| matches!(call.outcome, CallOutcome::Ok(_)));
        let partition_id = TopicPartitionRef { topic: &settle.topic, part: settle.part };
        for offset in settle.off..=settle.last {
            let history = self.records.entry((partition_id, offset)).or_default();
            let invoked = (call.invoked, index);
            history.first_settle_attempt =
                Some(history.first_settle_attempt.map_or(invoked, |previous| previous.min(invoked)));
            if let Some(confirmed) = confirmed.map(|at| (at, index)) {
                history.confirmed_settlement =
                    Some(history.confirmed_settlement.map_or(confirmed, |previous| previous.min(confirmed)));
            }
            history.maybe_acked |= settle.action == SettleAction::Done;
        }
    }

    /// Returns true if the set of dead-lettered records is known.
    fn dead_letters_known(&self) -> bool {
        self.dead_letters_call.is_some()
            || self.settings.is_some_and(|settings| settings.dead_letter_topic.is_none())
    }

    /// Checks that a record was delivered only after all earlier records with the same key were settled, or
    /// in the same batch as those records.
    fn check_key_order(&self, context: &IndexedHistoryAndFindings<'_>, name: &str) {
        // Records deleted by retention are never settled by a client.
        let settlements_known = self.dead_letters_known() && !context.expectations.retention;
        let mut keys: BTreeMap<(TopicPartitionRef<'_>, &str), Vec<(u64, &RecordDeliveryHistory<'_>)>> =
            BTreeMap::new();
        for ((partition_id, offset), history) in &self.records {
            if let Some(key) = history.key {
                keys.entry((*partition_id, key)).or_default().push((*offset, history));
            }
        }
        for ((partition_id, key), records) in keys {
            // For each record: the latest delivery and the latest settlement among that record and all
            // earlier ones.
            let mut prefixes: Vec<KeyLastDeliveryAndSettle> = Vec::with_capacity(records.len());
            for (offset, history) in &records {
                let predecessors = prefixes.last().copied().unwrap_or_default();
                let head = records.partition_point(|(other, _)| *other < history.key_batch_start);
                let other_batches =
                    records.get(head..prefixes.len()).unwrap_or_default().iter().filter(|(_, other)| {
                        history.first_delivery.is_none_or(|(_, call)| !other.deliveries.contains(&call))
                    });
                let required = match head < prefixes.len() {
                    true => other_batches.fold(
                        head.checked_sub(1).and_then(|at| prefixes.get(at)).copied().unwrap_or_default(),
                        |required, (other, history)| required.with_record(*other, history, settlements_known),
                    ),
                    false => predecessors,
                };
                if let Some(violation) = required
                    .find_early_delivery(history, context)
                    .or_else(|| predecessors.find_late_redelivery(history, context))
                {
                    context.report(Anomaly::KeyOvertaken, &partition_id, || {
                        format!("queue {name:?}, key {key:?}: offset {offset} {violation}")
                    });
                }
                prefixes.push(predecessors.with_record(*offset, history, settlements_known));
            }
        }
    }

    /// Checks that every record that existed when the queue was drained was either acknowledged or
    /// dead-lettered.
    fn check_no_dropped_records(&self, context: &IndexedHistoryAndFindings<'_>, name: &str) {
        let Some(settings) = self.settings.filter(|_| self.dead_letters_known()) else { return };
        for drain_call in &self.drain_calls {
            let invoked = context.call(*drain_call).invoked;
            for (partition_id, partition) in &context.partitions {
                if !settings.topics.iter().any(|topic| **topic == *partition_id.topic) {
                    continue;
                }
                let start = if context.expectations.retention { partition.log_start } else { 0 };
                for group in partition.observations.chunk_by(|a, b| a.offset == b.offset) {
                    let is_before = |seen: &&super::indexed_history::ValueObservation| {
                        seen.source != ObservationSource::FinalRead
                            && context.call(seen.call).completed.is_some_and(|at| at.happens_before(invoked))
                    };
                    let Some(seen) = group.iter().find(is_before).filter(|seen| seen.offset >= start) else {
                        continue;
                    };
                    let history = self.records.get(&(*partition_id, seen.offset));
                    let is_settled = history.is_some_and(|history| {
                        history.maybe_acked
                            || history.dead_letters.iter().any(|dead_letter| dead_letter.val == seen.value)
                    });
                    if !is_settled {
                        context.report(Anomaly::Dropped, partition_id, || {
                            format!(
                                "queue {name:?}: value {} at offset {}, {}, was neither acknowledged \
                                     nor dead-lettered before {}",
                                format_value(seen.value),
                                seen.offset,
                                context.describe_observation(seen),
                                context.describe_call(*drain_call)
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
struct KeyLastDeliveryAndSettle {
    last_delivery: Option<(TimeAndCallIndex, u64)>,
    last_settlement: Option<(Option<TimeAndCallIndex>, u64)>,
}

impl KeyLastDeliveryAndSettle {
    /// Returns the set extended by one record.
    fn with_record(
        mut self,
        offset: u64,
        history: &RecordDeliveryHistory<'_>,
        settlements_known: bool,
    ) -> Self {
        self.last_delivery = self.last_delivery.max(history.last_delivery.map(|at| (at, offset)));
        // A dead-lettered record may have been settled at any time.
        if history.dead_letters.is_empty() && settlements_known {
            let is_later =
                |latest: (Option<TimeAndCallIndex>, u64)| match (latest.0, history.first_settle_attempt) {
                    (None, _) => false,
                    (_, None) => true,
                    (Some(latest), Some(candidate)) => candidate > latest,
                };
            if self.last_settlement.is_none_or(is_later) {
                self.last_settlement = Some((history.first_settle_attempt, offset));
            }
        }
        self
    }

    /// Describes the violation if the given record was delivered before one of these predecessors was
    /// settled.
    fn find_early_delivery(
        &self,
        history: &RecordDeliveryHistory<'_>,
        context: &IndexedHistoryAndFindings<'_>,
    ) -> Option<String> {
        let (first, call) = history.first_delivery?;
        let call = || context.describe_call(call);
        if let Some(((redelivered, other), earlier)) = self.last_delivery
            && first.happens_before(redelivered)
        {
            let (call, other) = (call(), context.describe_call(other));
            return Some(format!(
                "was delivered by {call} before offset {earlier} was settled; the earlier record was \
                     delivered afterwards by {other}"
            ));
        }
        let (settlement, earlier) = self.last_settlement.filter(|(settlement, _)| {
            settlement.is_none_or(|(settlement, _)| first.happens_before(settlement))
        })?;
        let (call, settlement) = (
            call(),
            settlement.map_or("no call".to_owned(), |(_, settlement)| context.describe_call(settlement)),
        );
        Some(format!(
            "was delivered by {call} before offset {earlier} was settled; the earlier record was \
                 settled by {settlement}"
        ))
    }

    /// Describes the violation if one of these predecessors was redelivered after the last delivery of the
    /// given, later record. The predecessor's effect would then be applied last.
    fn find_late_redelivery(
        &self,
        history: &RecordDeliveryHistory<'_>,
        context: &IndexedHistoryAndFindings<'_>,
    ) -> Option<String> {
        let ((redelivered, other), earlier) = self.last_delivery?;
        // Compare completion times, because the receive that started first may complete last.
        let completions =
            history.deliveries.iter().filter_map(|call| Some((context.call(*call).completed?, *call)));
        let (completed, last) = completions.max()?;
        let is_out_of_order = history.dead_letters.is_empty() && completed.happens_before(redelivered);
        is_out_of_order.then(|| {
            let (last, other) = (context.describe_call(last), context.describe_call(other));
            format!(
                "was last delivered by {last}, but the earlier offset {earlier} was redelivered afterwards \
                 by {other}"
            )
        })
    }
}

impl RecordDeliveryHistory<'_> {
    fn check_no_redelivery_after_settlement(
        &self,
        context: &IndexedHistoryAndFindings<'_>,
        name: &str,
        partition_id: &TopicPartitionRef<'_>,
        offset: u64,
    ) {
        if let (Some((settled, settlement)), Some((redelivered, call))) =
            (self.confirmed_settlement, self.last_delivery)
            && settled.happens_before(redelivered)
        {
            context.report(Anomaly::DoneAgain, partition_id, || {
                format!(
                    "queue {name:?}: offset {offset} was redelivered by {} after {} was confirmed",
                    context.describe_call(call),
                    context.describe_call(settlement)
                )
            });
        }
    }
}
