//! The shared context of all checks: the history indexed by partition, with the sender of each value and
//! every observation of each offset.

use std::cell::RefCell;
use std::collections::{BTreeMap, HashMap};
use std::fmt;

use super::RunAssumptions;
use super::findings::{Anomaly, CheckResult, FindingCollector};
use crate::history::{
    AckLevel, CallOutcome, CallWithOutcome, FOREIGN, FinalReadResponse, History, HistoryPosition, Op,
    PollResponse, ReceiveResponse, Response, SendCall, StartOrEndOffset, value_parts,
};

/// A topic name and a partition number.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct TopicPartitionRef<'h> {
    pub(super) topic: &'h str,
    pub(super) part: u32,
}

impl fmt::Display for TopicPartitionRef<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}/{}", self.topic, self.part)
    }
}

/// The kind of response in which a value was observed at an offset.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum ObservationSource {
    /// The acknowledgement of the send.
    Ack,
    /// A consumer's poll.
    Poll,
    /// A queue worker's receive.
    Receive,
    /// The final read of a replica.
    FinalRead,
}

/// One observation of a value at an offset.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct ValueObservation {
    pub(super) offset: u64,
    pub(super) value: u64,
    pub(super) source: ObservationSource,
    /// Index of the call in the history.
    pub(super) call: usize,
}

/// The last successful final read of one replica.
#[derive(Debug, Clone, Copy)]
pub(super) struct LastFinalRead<'h> {
    pub(super) call: usize,
    pub(super) response: &'h FinalReadResponse,
}

/// The sends, observations and final reads of one partition.
#[derive(Debug, Default)]
pub(super) struct PartitionHistory<'h> {
    /// Indexes of the calls that sent records to this partition, in order.
    pub(super) sends: Vec<usize>,
    /// All observations, sorted by offset and then by value.
    pub(super) observations: Vec<ValueObservation>,
    /// All observed (value, offset) pairs, sorted and deduplicated.
    pub(super) offsets: Vec<(u64, u64)>,
    /// All offsets at which a value was observed, sorted.
    pub(super) visible_offsets: Vec<u64>,
    /// Final reads by replica.
    pub(super) final_reads: BTreeMap<u32, LastFinalRead<'h>>,
    /// The highest log start offset returned to any client.
    pub(super) log_start: u64,
}

impl PartitionHistory<'_> {
    /// Returns the lowest offset at which `value` was observed.
    pub(super) fn offset_of(&self, value: u64) -> Option<u64> {
        let index = self.offsets.partition_point(|(other, _)| *other < value);
        self.offsets.get(index).filter(|(other, _)| *other == value).map(|(_, offset)| *offset)
    }

    /// Returns the first observation of `value` at `offset`.
    pub(super) fn find_observation(&self, offset: u64, value: u64) -> Option<&ValueObservation> {
        let index = self.observations.partition_point(|seen| (seen.offset, seen.value) < (offset, value));
        self.observations.get(index).filter(|seen| (seen.offset, seen.value) == (offset, value))
    }
}

/// The indexed history that the checks read, and the findings that they report.
#[derive(Debug)]
pub(super) struct IndexedHistoryAndFindings<'h> {
    pub(super) history: &'h History,
    pub(super) expectations: RunAssumptions,
    findings: RefCell<FindingCollector>,
    pub(super) partitions: BTreeMap<TopicPartitionRef<'h>, PartitionHistory<'h>>,
    /// Index of the call that sent each value. Use it only for lookups, because its iteration order is
    /// random.
    senders: HashMap<u64, usize>,
    calls_by_completion: Vec<(HistoryPosition, usize)>,
}

impl<'h> IndexedHistoryAndFindings<'h> {
    pub(super) fn new(history: &'h History, expectations: RunAssumptions) -> Self {
        let with_completion_time =
            |(index, call): (usize, &CallWithOutcome)| (call.completed.unwrap_or(call.invoked), index);
        let mut calls_by_completion: Vec<(HistoryPosition, usize)> =
            history.calls.iter().enumerate().map(with_completion_time).collect();
        calls_by_completion.sort();
        let (findings, partitions, senders) = Default::default();
        let mut context = Self { history, expectations, findings, partitions, senders, calls_by_completion };
        for (index, call) in history.calls.iter().enumerate() {
            context.index_call(index, call);
        }
        for partition in context.partitions.values_mut() {
            partition.observations.sort_unstable();
            partition.offsets = partition.observations.iter().map(|seen| (seen.value, seen.offset)).collect();
            partition.offsets.sort_unstable();
            partition.offsets.dedup();
            partition.visible_offsets = partition.observations.iter().map(|seen| seen.offset).collect();
            partition.visible_offsets.dedup();
        }
        context
    }

    /// Reports a finding. `describe` is called only if the finding's evidence is retained.
    pub(super) fn report(
        &self,
        anomaly: Anomaly,
        location: &impl fmt::Display,
        describe: impl FnOnce() -> String,
    ) {
        self.findings.borrow_mut().add(anomaly, location, describe);
    }

    /// Adds a note that is not a violation but matters for interpreting the result.
    pub(super) fn add_note(&self, text: String) {
        self.findings.borrow_mut().notes.push(text);
    }

    pub(super) fn into_result(self) -> CheckResult {
        self.findings.into_inner().into_result()
    }

    fn index_call(&mut self, index: usize, call: &'h CallWithOutcome) {
        match (&call.op, &call.outcome) {
            (Op::Send(_) | Op::Delay(_), outcome) => self.index_send(index, &call.op, outcome),
            (Op::Poll(_), CallOutcome::Ok(Response::Poll(response))) => self.index_poll(index, response),
            (Op::Receive(_), CallOutcome::Ok(Response::Receive(response))) => {
                self.index_receive(index, response)
            }
            (Op::ListOffsets(query), CallOutcome::Ok(Response::ListOffsets(response)))
                if query.kind == StartOrEndOffset::Start =>
            {
                let partition = self.partition_mut(&query.topic, query.part);
                partition.log_start = partition.log_start.max(response.off);
            }
            (Op::FinalRead(read), CallOutcome::Ok(Response::FinalRead(response))) => {
                let partition = self.partition_mut(&read.topic, read.part);
                partition.final_reads.insert(read.replica, LastFinalRead { call: index, response });
                partition.log_start = partition.log_start.max(response.start);
                let seen = response.recs.iter().map(|record| (record.off, record.val));
                add_observations(partition, index, ObservationSource::FinalRead, seen);
            }
            _ => {}
        }
    }

    fn index_send(&mut self, index: usize, op: &'h Op, outcome: &'h CallOutcome) {
        let Some(send) = op.as_send() else { return };
        self.senders.extend(send.vals.iter().map(|value| (*value, index)));
        let partition = self.partition_mut(&send.topic, send.part);
        partition.sends.push(index);
        if let CallOutcome::Ok(Response::Send(receipt)) = outcome {
            let seen = receipt.off.iter().copied().zip(send.vals.iter().copied());
            add_observations(partition, index, ObservationSource::Ack, seen);
        }
    }

    fn index_poll(&mut self, index: usize, response: &'h PollResponse) {
        for part in &response.parts {
            let partition = self.partition_mut(&part.topic, part.part);
            partition.log_start = partition.log_start.max(part.start.unwrap_or(0));
            add_observations(partition, index, ObservationSource::Poll, part.recs.iter().copied());
        }
    }

    fn index_receive(&mut self, index: usize, response: &'h ReceiveResponse) {
        for part in &response.parts {
            let partition = self.partition_mut(&part.topic, part.part);
            let records = part.recs.iter().map(|record| (record.off, record.val));
            add_observations(partition, index, ObservationSource::Receive, records);
        }
    }

    fn partition_mut(&mut self, topic: &'h str, part: u32) -> &mut PartitionHistory<'h> {
        self.partitions.entry(TopicPartitionRef { topic, part }).or_default()
    }

    /// Returns the indexes of all calls in order of completion. A call without a response is ordered by its
    /// invocation. For a sequential client, this is the order in which it observed the results.
    pub(super) fn calls_by_completion(&self) -> impl Iterator<Item = usize> + '_ {
        self.calls_by_completion.iter().map(|(_, index)| *index)
    }

    pub(super) fn call(&self, index: usize) -> &'h CallWithOutcome {
        &self.history.calls[index]
    }

    /// Returns the send at an index taken from [`PartitionHistory::sends`] or [`sender`](Self::sender).
    pub(super) fn send(&self, index: usize) -> Option<(&'h CallWithOutcome, &'h SendCall)> {
        let call = self.call(index);
        Some((call, call.op.as_send()?))
    }

    /// Returns the call that sent `value`, if any.
    pub(super) fn sender(&self, value: u64) -> Option<(&'h CallWithOutcome, &'h SendCall)> {
        self.senders.get(&value).and_then(|index| self.send(*index))
    }

    /// Describes the call at `index`: its operation, worker and time.
    pub(super) fn describe_call(&self, index: usize) -> String {
        describe_call(self.history, self.call(index))
    }

    /// Describes the call in which a value was observed.
    pub(super) fn describe_observation(&self, seen: &ValueObservation) -> String {
        match seen.source {
            ObservationSource::Ack => format!("acknowledged in {}", self.describe_call(seen.call)),
            ObservationSource::Poll | ObservationSource::Receive | ObservationSource::FinalRead => {
                format!("returned by {}", self.describe_call(seen.call))
            }
        }
    }
}

fn add_observations(
    partition: &mut PartitionHistory<'_>,
    call: usize,
    source: ObservationSource,
    records: impl Iterator<Item = (u64, u64)>,
) {
    partition.observations.extend(records.map(|(offset, value)| ValueObservation {
        offset,
        value,
        source,
        call,
    }));
}

/// Describes a call: its operation, worker, time and line numbers in the history file.
pub(super) fn describe_call(history: &History, call: &CallWithOutcome) -> String {
    let operation = match &call.op {
        Op::Send(send) => match send.acks {
            AckLevel::All => "send".to_owned(),
            AckLevel::Leader => "acks=leader send".to_owned(),
            AckLevel::None => "acks=none send".to_owned(),
        },
        Op::Poll(poll) => format!("consumer {} poll", poll.consumer),
        Op::Seek(seek) => format!("consumer {} seek", seek.consumer),
        Op::ListOffsets(_) => "list-offsets request".to_owned(),
        Op::Metadata(_) => "metadata request".to_owned(),
        Op::FinalRead(read) => format!("replica {} final read", read.replica),
        Op::Assign(assign) => format!("consumer {} assignment", assign.consumer),
        Op::Release(release) => format!("consumer {} partition release", release.consumer),
        Op::Commit(commit) => format!("consumer {} commit", commit.consumer),
        Op::Committed(query) => format!("group {:?} offset fetch", query.group),
        Op::Drain(drain) => format!("group {:?} drain", drain.group),
        Op::OpenQueue(open) => format!("queue {:?} creation", open.queue),
        Op::Receive(receive) => format!("queue {:?} receive", receive.queue),
        Op::Settle(settle) => format!("{} on queue {:?}", settle.action.name(), settle.queue),
        Op::Empty(empty) => format!("queue {:?} drain", empty.queue),
        Op::Letters(letters) => format!("queue {:?} dead letter listing", letters.queue),
        Op::Delay(delay) => format!("delayed ({} ms) send", delay.delay_ms),
        Op::Arrive(_) => "wait for delayed records".to_owned(),
    };
    let (end_time, lines) = match call.completed {
        Some(at) => (format_time(at), format!("lines {} and {}", call.invoked.line, at.line)),
        None => ("no response".to_owned(), format!("line {}", call.invoked.line)),
    };
    format!(
        "{operation} {} by worker {} ({}..{end_time}, {lines})",
        history.call_name(call),
        call.worker,
        format_time(call.invoked)
    )
}

/// Formats a time in seconds with microsecond precision.
pub(super) fn format_time(at: HistoryPosition) -> String {
    format!("{}.{:06} s", at.t / 1_000_000_000, at.t % 1_000_000_000 / 1_000)
}

/// Formats a value as `worker:counter`, for example `7:981`.
pub(super) fn format_value(value: u64) -> String {
    if value == FOREIGN {
        return "<not from this workload>".to_owned();
    }
    let (worker, n) = value_parts(value);
    format!("{worker}:{n}")
}
