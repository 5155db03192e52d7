//! Combines queued produce requests into Raft entries and proposes them. An entry takes all queued batches up
//! to its size limit, and the next one fills up while earlier entries are in flight. There is no linger
//! delay: under load, waiting for an in-flight slot has the same effect.
//!
//! There is one task per replica. Entries are proposed and completed in order, so a producer's batches are
//! never reordered.
//!
//! A group that cannot commit must not hold memory that other partitions on the broker need. Queued requests
//! are therefore rejected once the majority is lost, and proposed requests release their buffer space as soon
//! as their entry is on disk and no caller is waiting for it.

use std::collections::VecDeque;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use futures::StreamExt;
use futures::future::BoxFuture;
use futures::stream::FuturesOrdered;
use openraft::errors::{ClientWriteError, ForwardReason, ForwardToLeader};
use openraft::impls::OneshotResponder;
use openraft::raft::ClientWriteResult;
use raft_store::{DurableToken, EntryData, LogPosition};
use tokio::sync::{mpsc, oneshot};
use tokio::time::{Instant, timeout};
use tokio_util::sync::CancellationToken;
use wire::api_error::ApiError;
use wire::ids::RaftIndex;
use wire::limits::ENTRY_BYTES_MAX;

use super::batching::fits;
use super::command::{ITEM_HEADER_LEN, SilentProducers, encode_append};
use super::core::Core;
use super::epoch::leader_epoch;
use super::queue::{REPLICA_ITEMS_MAX, Waiting, Written, too_late, unknown};
use super::receipt::Acks;
use super::reply::{BatchOutcome, PartitionReply, request_outcome};
use crate::metadata::level;
use crate::raft::Types;

/// Maximum number of entries in flight. Eight give the same throughput as 256 with far fewer messages,
/// because requests are then combined into larger entries under load.
const IN_FLIGHT_MAX: usize = 8;
/// Maximum number of attempts to propose an entry that is rejected because the leader lease expired.
const ATTEMPTS_MAX: u32 = 5;
/// Timeout for one renewal of the leader lease.
const WARM_FOR: Duration = Duration::from_millis(1000);
/// Interval between checks for expired or abandoned requests while entries are stalled.
const LOOK_EVERY: Duration = Duration::from_millis(250);

type RaftAnswer = Result<ClientWriteResult<Types>, GroupEnded>;

/// The Raft group stopped without responding.
#[derive(Debug)]
struct GroupEnded;

/// A Raft entry being proposed, with the requests that it contains.
struct Entry {
    waiting: Vec<Waiting>,
    /// The entry body. Cleared once the entry is in the local log, after which it is never proposed again.
    data: EntryData,
    attempts: u32,
    times: Times,
}

/// Timestamps of a proposal, for latency statistics.
#[derive(Debug, Clone, Copy)]
struct Times {
    came: Instant,
    proposed: Instant,
    /// When the entry reached the local disk, if that happened before Raft responded.
    on_disk: Option<Instant>,
}

impl Times {
    /// Returns the values to add to [`ReplicaCore::writes`].
    fn counts(self, batches: usize) -> [u64; 5] {
        let now = Instant::now();
        let us = |from: Instant, to: Instant| {
            u64::try_from(to.saturating_duration_since(from).as_micros()).unwrap_or(u64::MAX)
        };
        let on_disk = self.on_disk.unwrap_or(now);
        let batches = u64::try_from(batches).unwrap_or(u64::MAX);
        [1, batches, us(self.came, self.proposed), us(self.proposed, on_disk), us(self.came, now)]
    }
}

/// A proposal with the result that Raft returned for it.
struct Finished {
    entry: Entry,
    written: RaftAnswer,
}

/// Proposes the batches of one replica.
pub(crate) struct Proposer {
    core: Arc<Core>,
    queue: mpsc::Receiver<Waiting>,
    /// Requests taken from the queue but not yet added to an entry.
    carried: VecDeque<Waiting>,
    in_flight: FuturesOrdered<BoxFuture<'static, Finished>>,
    /// Entries rejected because the leader lease expired. They are retried in order once nothing is in
    /// flight.
    again: VecDeque<Entry>,
    /// True if an entry later than those in `retries` was accepted, so retrying them would reorder batches.
    overtaken: bool,
}

impl Proposer {
    /// Creates a proposer that takes requests from `queue`.
    pub(crate) fn new(core: Arc<Core>, queue: mpsc::Receiver<Waiting>) -> Self {
        Self {
            core,
            queue,
            carried: VecDeque::new(),
            in_flight: FuturesOrdered::new(),
            again: VecDeque::new(),
            overtaken: false,
        }
    }

    /// Runs until the replica stops. Queued requests are then rejected, and requests in flight get an unknown
    /// outcome.
    pub(crate) async fn run(mut self, stop: CancellationToken) {
        loop {
            let room = self.again.is_empty() && self.in_flight.len() < IN_FLIGHT_MAX;
            tokio::select! {
                biased;
                () = stop.cancelled() => break,
                Some(finished) = self.in_flight.next(), if !self.in_flight.is_empty() => self.finish(finished).await,
                first = next(&mut self.carried, &mut self.queue), if room => match first {
                    Some(first) => self.start(first).await,
                    None => break,
                },
                () = tokio::time::sleep(LOOK_EVERY), if !room => self.clear_out(),
            }
        }
        self.close().await;
    }

    /// Fails queued requests whose deadline has passed, or all queued requests if the majority is lost.
    fn clear_out(&mut self) {
        while self.carried.len() < REPLICA_ITEMS_MAX
            && let Ok(waiting) = self.queue.try_recv()
        {
            self.carried.push_back(waiting);
        }
        let (now, hopeless) = (Instant::now(), self.core.lacks_majority());
        self.carried.retain_mut(|waiting| {
            if hopeless {
                waiting.refuse(&self.core.no_majority());
            } else if waiting.deadline <= now && waiting.ticket.withdraw() {
                waiting.answer(Err(too_late()));
            } else {
                return true;
            }
            false
        });
    }

    /// Combines `first` and the requests queued behind it into one entry, and proposes that entry.
    async fn start(&mut self, first: Waiting) {
        let mut waiting = self.gather(first);
        if waiting.is_empty() {
            return;
        }
        let may_stay = self.core.metadata.image().feature_level >= level::SECOND;
        let silent = if may_stay { SilentProducers::Keep } else { SilentProducers::Forget };
        let batches: Vec<Bytes> =
            waiting.iter_mut().flat_map(|waiting| std::mem::take(&mut waiting.batches)).collect();
        let data = encode_append(self.core.now_ms(), silent, &batches);
        // The entry holds a copy, so the request buffers can be reused long before the entry commits.
        drop(batches);
        let now = Instant::now();
        let came = waiting.iter().map(|waiting| waiting.since).min().unwrap_or(now);
        let entry = Entry { waiting, data, attempts: 0, times: Times { came, proposed: now, on_disk: None } };
        if self.in_flight.is_empty() {
            self.core.warm(WARM_FOR).await;
        }
        self.propose(entry).await;
    }

    fn gather(&mut self, first: Waiting) -> Vec<Waiting> {
        let mut bytes = 0;
        let mut entry = Vec::new();
        let mut next = Some(first);
        while let Some(mut waiting) = next.take() {
            let size = waiting.bytes + waiting.count * ITEM_HEADER_LEN;
            if !fits(bytes, size) {
                self.carried.push_front(waiting);
                break;
            }
            if waiting.ticket.take() {
                bytes += size;
                entry.push(waiting);
            } else {
                waiting.answer(Err(too_late()));
            }
            next = self.carried.pop_front().or_else(|| self.queue.try_recv().ok());
        }
        assert!(entry.len() <= 1 || bytes <= ENTRY_BYTES_MAX, "combined requests must fit into one entry");
        entry
    }

    async fn propose(&mut self, mut entry: Entry) {
        assert!(
            self.in_flight.len() < IN_FLIGHT_MAX,
            "in-flight limit must not be exceeded, even by retries"
        );
        entry.attempts += 1;
        let (token, on_disk) = DurableToken::new();
        let (responder, written) = OneshotResponder::new_pair();
        let data = EntryData { durable: Some(token), ..entry.data.clone() };
        assert!(!data.body.is_empty(), "an entry that is already in the log must not be proposed again");
        self.core.note_proposed(data.body.len());
        if self.core.group.client_write_ff(data, Some(responder)).await.is_err() {
            for waiting in &mut entry.waiting {
                waiting.answer(Err(self.core.stopped()));
            }
            return;
        }
        self.in_flight.push_back(Box::pin(answered(entry, written, on_disk)));
    }

    async fn finish(&mut self, finished: Finished) {
        let Finished { mut entry, written } = finished;
        match written {
            Ok(Ok(response)) => {
                self.overtaken |= !self.again.is_empty();
                let at = durable(LogPosition::of(&response.log_id));
                let reply: PartitionReply = response.data.into_typed();
                self.core.writes.add(entry.times.counts(reply.outcomes.len()), 0);
                answer_applied(&mut entry, at, &reply.outcomes);
            }
            Ok(Err(ClientWriteError::ForwardToLeader(forward))) => self.refused(entry, &forward),
            Ok(Err(error)) => answer_all(&mut entry, &unknown(&error.to_string())),
            Err(GroupEnded) => answer_all(&mut entry, &unknown("the replica stopped")),
        }
        if self.in_flight.is_empty() && !self.again.is_empty() {
            self.propose_again().await;
        }
    }

    /// Handles an entry that Raft rejected before appending it. This is a definite failure, unless the leader
    /// lease only needs to be renewed.
    fn refused(&mut self, mut entry: Entry, forward: &ForwardToLeader<Types>) {
        let is_unwritten = forward.reason == ForwardReason::LeaseExpired && !entry.data.body.is_empty();
        if is_unwritten && entry.attempts < ATTEMPTS_MAX {
            self.again.push_back(entry);
            return;
        }
        let error = self.core.not_leader(forward.leader_id);
        answer_all(&mut entry, &error);
    }

    async fn propose_again(&mut self) {
        let entries = std::mem::take(&mut self.again);
        if std::mem::take(&mut self.overtaken) {
            let error = self.core.not_leader(None);
            for mut entry in entries {
                answer_all(&mut entry, &error);
            }
            return;
        }
        self.core.warm(WARM_FOR).await;
        for entry in entries {
            self.propose(entry).await;
        }
    }

    async fn close(&mut self) {
        self.queue.close();
        let stopped = self.core.stopped();
        while let Some(mut waiting) = self.carried.pop_front().or_else(|| self.queue.try_recv().ok()) {
            waiting.answer(Err(stopped.clone()));
        }
        for mut entry in self.again.drain(..) {
            answer_all(&mut entry, &stopped);
        }
        // Dropping the entries in flight drops their reply channels, which callers treat as an unknown
        // outcome.
        self.in_flight.clear();
    }
}

async fn next(carried: &mut VecDeque<Waiting>, queue: &mut mpsc::Receiver<Waiting>) -> Option<Waiting> {
    match carried.pop_front() {
        Some(waiting) => Some(waiting),
        None => queue.recv().await,
    }
}

/// Waits for Raft's result. Responds to `acks=leader` requests earlier, as soon as the entry is on the
/// leader's disk. From then on, only requests whose callers are still waiting hold buffer space.
async fn answered(
    mut entry: Entry,
    mut written: oneshot::Receiver<ClientWriteResult<Types>>,
    on_disk: oneshot::Receiver<LogPosition>,
) -> Finished {
    let needs_own_disk = entry.waiting.iter().any(|waiting| waiting.acks == Acks::Leader);
    // If `on_disk` fails, the entry was not appended, and Raft's result gives the reason.
    let position = tokio::select! {
        biased;
        position = on_disk => position.ok(),
        // A majority may persist the entry before the local disk does.
        written = &mut written, if !needs_own_disk => {
            return Finished { entry, written: written.map_err(|_| GroupEnded) };
        }
    };
    if let Some(position) = position {
        entry.times.on_disk = Some(Instant::now());
        entry.data = EntryData::new(Bytes::new());
        for waiting in entry.waiting.iter_mut().filter(|waiting| waiting.acks == Acks::Leader) {
            waiting.answer(Ok(durable(position)));
        }
        loop {
            entry.waiting.iter_mut().for_each(Waiting::release);
            if let Ok(written) = timeout(LOOK_EVERY, &mut written).await {
                return Finished { entry, written: written.map_err(|_| GroupEnded) };
            }
        }
    }
    let written = written.await.map_err(|_| GroupEnded);
    Finished { entry, written }
}

/// The result for an entry that is on disk but not applied yet.
fn durable(position: LogPosition) -> Written {
    let (epoch, index) = (leader_epoch(position.term), RaftIndex(position.index));
    Written { epoch, index, base_offset: None, duplicate: false }
}

/// Responds to each request with the outcomes of its own batches.
fn answer_applied(entry: &mut Entry, at: Written, mut outcomes: &[BatchOutcome]) {
    let count: usize = entry.waiting.iter().map(|waiting| waiting.count).sum();
    assert_eq!(outcomes.len(), count, "expected one outcome per batch");
    for waiting in &mut entry.waiting {
        let (own, others) = outcomes.split_at(waiting.count);
        outcomes = others;
        waiting.answer(request_outcome(own).map(|(base_offset, duplicate)| Written {
            base_offset,
            duplicate,
            ..at
        }));
    }
}

fn answer_all(entry: &mut Entry, error: &ApiError) {
    for waiting in &mut entry.waiting {
        waiting.refuse(error);
    }
}

#[cfg(test)]
mod tests {
    use futures::FutureExt;

    use super::*;

    #[test]
    fn an_answer_of_raft_does_not_wait_for_the_leaders_own_disk() {
        let ((token, on_disk), (raft, written)) = (DurableToken::new(), oneshot::channel());
        let (now, data) = (Instant::now(), EntryData::new(Bytes::new()));
        let times = Times { came: now, proposed: now, on_disk: None };
        let entry = Entry { waiting: Vec::new(), data, attempts: 1, times };
        let answer = ClientWriteError::ForwardToLeader(ForwardToLeader::empty());
        assert!(raft.send(Err(answer)).is_ok());
        assert!(answered(entry, written, on_disk).now_or_never().is_some());
        drop(token);
    }
}
