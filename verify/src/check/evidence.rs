//! The shared context of all checks: the history indexed by partition, with the sender of each value and
//! every observation of each offset.

use std::cell::RefCell;
use std::collections::{BTreeMap, HashMap};
use std::fmt;

use super::Expectations;
use super::findings::{Anomaly, Findings, Verdict};
use crate::history::{
    AckLevel, Answer, Call, FOREIGN, FinalReadAnswer, History, Moment, OffsetKind, Op, Outcome, PollAnswer,
    ReceiveAnswer, Send, value_parts,
};

/// A topic name and a partition number.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Place<'h> {
    pub(super) topic: &'h str,
    pub(super) part: u32,
}

impl fmt::Display for Place<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}/{}", self.topic, self.part)
    }
}

/// The kind of response in which a value was observed at an offset.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Source {
    /// The acknowledgement of the send.
    Ack,
    /// A consumer's poll.
    Poll,
    /// A queue worker's receive.
    Receive,
    /// The final read of a replica.
    Final,
}

/// One observation of a value at an offset.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Sighting {
    pub(super) offset: u64,
    pub(super) value: u64,
    pub(super) source: Source,
    /// Index of the call in the history.
    pub(super) call: usize,
}

/// The last successful final read of one replica.
#[derive(Debug, Clone, Copy)]
pub(super) struct Final<'h> {
    pub(super) call: usize,
    pub(super) answer: &'h FinalReadAnswer,
}

/// The sends, observations and final reads of one partition.
#[derive(Debug, Default)]
pub(super) struct Partition<'h> {
    /// Indexes of the calls that sent records to this partition, in order.
    pub(super) sends: Vec<usize>,
    /// All observations, sorted by offset and then by value.
    pub(super) sightings: Vec<Sighting>,
    /// All observed (value, offset) pairs, sorted and deduplicated.
    pub(super) offsets: Vec<(u64, u64)>,
    /// All offsets at which a value was observed, sorted.
    pub(super) visible: Vec<u64>,
    /// Final reads by replica.
    pub(super) finals: BTreeMap<u32, Final<'h>>,
    /// The highest log start offset returned to any client.
    pub(super) log_start: u64,
}

impl Partition<'_> {
    /// Returns the lowest offset at which `value` was observed.
    pub(super) fn offset_of(&self, value: u64) -> Option<u64> {
        let at = self.offsets.partition_point(|(other, _)| *other < value);
        self.offsets.get(at).filter(|(other, _)| *other == value).map(|(_, offset)| *offset)
    }

    /// Returns the first observation of `value` at `offset`.
    pub(super) fn sighting(&self, offset: u64, value: u64) -> Option<&Sighting> {
        let at = self.sightings.partition_point(|seen| (seen.offset, seen.value) < (offset, value));
        self.sightings.get(at).filter(|seen| (seen.offset, seen.value) == (offset, value))
    }
}

/// The indexed history that the checks read, and the findings that they report.
#[derive(Debug)]
pub(super) struct Evidence<'h> {
    pub(super) history: &'h History,
    pub(super) expectations: Expectations,
    findings: RefCell<Findings>,
    pub(super) partitions: BTreeMap<Place<'h>, Partition<'h>>,
    /// Index of the call that sent each value. Use it only for lookups, because its iteration order is
    /// random.
    senders: HashMap<u64, usize>,
    by_answer: Vec<(Moment, usize)>,
}

impl<'h> Evidence<'h> {
    pub(super) fn gather(history: &'h History, expectations: Expectations) -> Self {
        let answered = |(index, call): (usize, &Call)| (call.completed.unwrap_or(call.invoked), index);
        let mut by_answer: Vec<(Moment, usize)> = history.calls.iter().enumerate().map(answered).collect();
        by_answer.sort();
        let (findings, partitions, senders) = Default::default();
        let mut evidence = Self { history, expectations, findings, partitions, senders, by_answer };
        for (index, call) in history.calls.iter().enumerate() {
            evidence.take(index, call);
        }
        for partition in evidence.partitions.values_mut() {
            partition.sightings.sort_unstable();
            partition.offsets = partition.sightings.iter().map(|seen| (seen.value, seen.offset)).collect();
            partition.offsets.sort_unstable();
            partition.offsets.dedup();
            partition.visible = partition.sightings.iter().map(|seen| seen.offset).collect();
            partition.visible.dedup();
        }
        evidence
    }

    /// Reports a finding. `describe` is called only if the finding's evidence is retained.
    pub(super) fn found(&self, anomaly: Anomaly, place: &impl fmt::Display, text: impl FnOnce() -> String) {
        self.findings.borrow_mut().add(anomaly, place, text);
    }

    /// Adds a note that is not a violation but matters for interpreting the result.
    pub(super) fn note(&self, text: String) {
        self.findings.borrow_mut().notes.push(text);
    }

    pub(super) fn verdict(self) -> Verdict {
        self.findings.into_inner().verdict()
    }

    fn take(&mut self, index: usize, call: &'h Call) {
        match (&call.op, &call.outcome) {
            (Op::Send(_) | Op::Delay(_), outcome) => self.take_send(index, &call.op, outcome),
            (Op::Poll(_), Outcome::Ok(Answer::Poll(answer))) => self.take_poll(index, answer),
            (Op::Receive(_), Outcome::Ok(Answer::Receive(answer))) => self.take_received(index, answer),
            (Op::ListOffsets(ask), Outcome::Ok(Answer::ListOffsets(answer)))
                if ask.what == OffsetKind::Start =>
            {
                let partition = self.partition(&ask.topic, ask.part);
                partition.log_start = partition.log_start.max(answer.off);
            }
            (Op::FinalRead(read), Outcome::Ok(Answer::FinalRead(answer))) => {
                let partition = self.partition(&read.topic, read.part);
                partition.finals.insert(read.replica, Final { call: index, answer });
                partition.log_start = partition.log_start.max(answer.start);
                let seen = answer.recs.iter().map(|record| (record.off, record.val));
                saw(partition, index, Source::Final, seen);
            }
            _ => {}
        }
    }

    fn take_send(&mut self, index: usize, op: &'h Op, outcome: &'h Outcome) {
        let Some(send) = op.sent() else { return };
        self.senders.extend(send.vals.iter().map(|value| (*value, index)));
        let partition = self.partition(&send.topic, send.part);
        partition.sends.push(index);
        if let Outcome::Ok(Answer::Send(receipt)) = outcome {
            let seen = receipt.off.iter().copied().zip(send.vals.iter().copied());
            saw(partition, index, Source::Ack, seen);
        }
    }

    fn take_poll(&mut self, index: usize, answer: &'h PollAnswer) {
        for part in &answer.parts {
            let partition = self.partition(&part.topic, part.part);
            partition.log_start = partition.log_start.max(part.start.unwrap_or(0));
            saw(partition, index, Source::Poll, part.recs.iter().copied());
        }
    }

    fn take_received(&mut self, index: usize, answer: &'h ReceiveAnswer) {
        for part in &answer.parts {
            let partition = self.partition(&part.topic, part.part);
            let records = part.recs.iter().map(|record| (record.off, record.val));
            saw(partition, index, Source::Receive, records);
        }
    }

    fn partition(&mut self, topic: &'h str, part: u32) -> &mut Partition<'h> {
        self.partitions.entry(Place { topic, part }).or_default()
    }

    /// Returns the indexes of all calls in order of completion. A call without a response is ordered by its
    /// invocation. For a sequential client, this is the order in which it observed the results.
    pub(super) fn by_answer(&self) -> impl Iterator<Item = usize> + '_ {
        self.by_answer.iter().map(|(_, index)| *index)
    }

    pub(super) fn call(&self, index: usize) -> &'h Call {
        &self.history.calls[index]
    }

    /// Returns the send at an index taken from [`PartitionHistory::sends`] or [`sender`](Self::sender).
    pub(super) fn send(&self, index: usize) -> Option<(&'h Call, &'h Send)> {
        let call = self.call(index);
        Some((call, call.op.sent()?))
    }

    /// Returns the call that sent `value`, if any.
    pub(super) fn sender(&self, value: u64) -> Option<(&'h Call, &'h Send)> {
        self.senders.get(&value).and_then(|index| self.send(*index))
    }

    /// Describes the call at `index`: its operation, worker and time.
    pub(super) fn tell(&self, index: usize) -> String {
        tell(self.history, self.call(index))
    }

    /// Describes the call in which a value was observed.
    pub(super) fn tell_sighting(&self, seen: &Sighting) -> String {
        match seen.source {
            Source::Ack => format!("acknowledged in {}", self.tell(seen.call)),
            Source::Poll | Source::Receive | Source::Final => format!("returned by {}", self.tell(seen.call)),
        }
    }
}

fn saw(
    partition: &mut Partition<'_>,
    call: usize,
    source: Source,
    records: impl Iterator<Item = (u64, u64)>,
) {
    partition.sightings.extend(records.map(|(offset, value)| Sighting { offset, value, source, call }));
}

/// Describes a call: its operation, worker, time and line numbers in the history file.
pub(super) fn tell(history: &History, call: &Call) -> String {
    let what = match &call.op {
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
        Op::Committed(ask) => format!("group {:?} offset fetch", ask.group),
        Op::Drain(drain) => format!("group {:?} drain", drain.group),
        Op::OpenQueue(open) => format!("queue {:?} creation", open.queue),
        Op::Receive(receive) => format!("queue {:?} receive", receive.queue),
        Op::Settle(settle) => format!("{} on queue {:?}", settle.word.name(), settle.queue),
        Op::Empty(empty) => format!("queue {:?} drain", empty.queue),
        Op::Letters(letters) => format!("queue {:?} dead letter listing", letters.queue),
        Op::Delay(delay) => format!("delayed ({} ms) send", delay.delay_ms),
        Op::Arrive(_) => "wait for delayed records".to_owned(),
    };
    let (until, lines) = match call.completed {
        Some(at) => (tell_time(at), format!("lines {} and {}", call.invoked.line, at.line)),
        None => ("no response".to_owned(), format!("line {}", call.invoked.line)),
    };
    format!(
        "{what} {} by worker {} ({}..{until}, {lines})",
        history.call_name(call),
        call.worker,
        tell_time(call.invoked)
    )
}

/// Formats a time in seconds with microsecond precision.
pub(super) fn tell_time(at: Moment) -> String {
    format!("{}.{:06} s", at.t / 1_000_000_000, at.t % 1_000_000_000 / 1_000)
}

/// Formats a value as `worker:counter`, for example `7:981`.
pub(super) fn tell_value(value: u64) -> String {
    if value == FOREIGN {
        return "<not from this workload>".to_owned();
    }
    let (worker, n) = value_parts(value);
    format!("{worker}:{n}")
}
