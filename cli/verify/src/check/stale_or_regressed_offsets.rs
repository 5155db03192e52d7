//! Checks offsets in real-time order: a linearizable end offset must not be stale, and no client may observe
//! an offset decrease.

use std::collections::BTreeMap;

use super::findings::Anomaly;
use super::indexed_history::{IndexedHistoryAndFindings, TopicPartitionRef};
use super::max_offset_tracker::{MonotonicityEvent, ObservedOffset, find_regressions};
use crate::history::{CallOutcome, CallWithOutcome, HistoryPosition, Op, Response, StartOrEndOffset};

type MonotonicityEvents = Vec<(HistoryPosition, MonotonicityEvent)>;

/// Identifies one client's view of the log start offset or high watermark of one partition.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
struct ClientOffsetKey<'h> {
    partition_id: TopicPartitionRef<'h>,
    /// The name of the offset: log start or high watermark.
    offset_name: &'static str,
    client: ObservingClientId,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum ObservingClientId {
    Worker(u32),
    Consumer(u64),
}

#[derive(Default)]
struct OffsetMonotonicityEvents<'h> {
    /// For each partition: the observed end offsets and all linearizable end offset queries.
    end_offsets: BTreeMap<TopicPartitionRef<'h>, MonotonicityEvents>,
    /// The offsets returned to each client.
    by_client: BTreeMap<ClientOffsetKey<'h>, MonotonicityEvents>,
}

pub(super) fn check(context: &IndexedHistoryAndFindings<'_>) {
    let mut timeline = OffsetMonotonicityEvents::default();
    for (index, call) in context.history.calls.iter().enumerate() {
        let (CallOutcome::Ok(response), Some(at)) = (&call.outcome, call.completed) else { continue };
        timeline.add_call(index, call, response, at);
    }
    for (partition_id, events) in timeline.end_offsets {
        for (returned, observed) in find_regressions(events) {
            context.report(Anomaly::RealtimeStale, &partition_id, || {
                format!(
                    "the end offset is {} in {}, but {} was observed before that request started, in {}",
                    returned.offset,
                    context.describe_call(returned.call),
                    observed.offset,
                    context.describe_call(observed.call)
                )
            });
        }
    }
    for (key, events) in timeline.by_client {
        for (returned, observed) in find_regressions(events) {
            context.report(Anomaly::WatermarkRegress, &key.partition_id, || {
                format!(
                    "the {} is {} in {}, but was already {} in {}",
                    key.offset_name,
                    returned.offset,
                    context.describe_call(returned.call),
                    observed.offset,
                    context.describe_call(observed.call)
                )
            });
        }
    }
}

impl<'h> OffsetMonotonicityEvents<'h> {
    fn add_call(
        &mut self,
        index: usize,
        call: &'h CallWithOutcome,
        response: &'h Response,
        at: HistoryPosition,
    ) {
        match (&call.op, response) {
            (Op::Send(send), Response::Send(receipt)) => {
                let partition_id = TopicPartitionRef { topic: &send.topic, part: send.part };
                if let Some(last) = receipt.off.iter().max() {
                    self.add_end_offset(
                        partition_id,
                        at,
                        ObservedOffset { offset: last.saturating_add(1), call: index },
                    );
                }
            }
            (Op::Poll(poll), Response::Poll(response)) => {
                for part in &response.parts {
                    let partition_id = TopicPartitionRef { topic: &part.topic, part: part.part };
                    let after_last = part.recs.iter().map(|(offset, _)| offset.saturating_add(1)).max();
                    if let Some(offset) = after_last.max(part.hw) {
                        self.add_end_offset(partition_id, at, ObservedOffset { offset, call: index });
                    }
                    let client = ObservingClientId::Consumer(poll.consumer);
                    for (offset_name, reported) in [("high watermark", part.hw), ("log start", part.start)] {
                        let Some(offset) = reported else { continue };
                        self.add_client_observation(
                            ClientOffsetKey { partition_id, offset_name, client },
                            call.invoked,
                            at,
                            ObservedOffset { offset, call: index },
                        );
                    }
                }
            }
            (Op::ListOffsets(query), Response::ListOffsets(response)) => {
                let partition_id = TopicPartitionRef { topic: &query.topic, part: query.part };
                let observed = ObservedOffset { offset: response.off, call: index };
                let client = ObservingClientId::Worker(call.worker);
                match query.kind {
                    StartOrEndOffset::Start => {
                        self.add_client_observation(
                            ClientOffsetKey { partition_id, offset_name: "log start", client },
                            call.invoked,
                            at,
                            observed,
                        );
                    }
                    StartOrEndOffset::End => {
                        self.add_end_offset(partition_id, at, observed);
                        // Any replica may serve a non-linearizable query from its local state, which can be
                        // stale.
                        if query.linearizable {
                            self.end_offsets
                                .entry(partition_id)
                                .or_default()
                                .push((call.invoked, MonotonicityEvent::Invoked(observed)));
                            self.add_client_observation(
                                ClientOffsetKey { partition_id, offset_name: "high watermark", client },
                                call.invoked,
                                at,
                                observed,
                            );
                        }
                    }
                }
            }
            _ => {}
        }
    }

    fn add_end_offset(
        &mut self,
        partition_id: TopicPartitionRef<'h>,
        at: HistoryPosition,
        observed: ObservedOffset,
    ) {
        self.end_offsets.entry(partition_id).or_default().push((at, MonotonicityEvent::Observed(observed)));
    }

    fn add_client_observation(
        &mut self,
        key: ClientOffsetKey<'h>,
        invoked: HistoryPosition,
        at: HistoryPosition,
        observed: ObservedOffset,
    ) {
        let events = self.by_client.entry(key).or_default();
        events.push((invoked, MonotonicityEvent::Invoked(observed)));
        events.push((at, MonotonicityEvent::Observed(observed)));
    }
}
