//! The leader's state for one partition of a queue: its dispatcher and the changes waiting to be written to
//! its ack state.

use std::collections::{BTreeMap, VecDeque};
use std::sync::atomic::{AtomicU64, AtomicUsize, Ordering};
use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;

use disk::mutant::{self, Mutant};
use engine::partition::Replica;
use engine::queue::{Arrival, Change, Dead, Desk, Ledger, QueueId, Ranges, Tried};
use tokio::sync::oneshot;
use tokio::time::Instant;
use tokio_util::sync::CancellationToken;
use wire::api_error::ApiError;
use wire::error_code::ErrorCode;
use wire::ids::{LeaderEpoch, Offset, TopicIdPartition, TopicPartition};
use wire::record::{BatchHeader, OwnedRecord, decode_records};

use crate::queues::lease::Lease;
use crate::queues::requests::Outcome;

/// Timeout for a quorum to confirm that this replica is still the leader.
const PROVEN_WITHIN: Duration = Duration::from_secs(2);
/// Maximum number of bytes per read from the log.
const READ_BYTES: usize = 512 << 10;
/// Maximum decompressed size of one batch. Equal to the limit for producers.
const INFLATED_MAX: usize = wire::limits::INFLATED_BYTES_MAX;
/// A read stops decoding further batches once it has decompressed this many bytes.
const INFLATED_ENOUGH: usize = 16 << 20;

/// One partition of a queue that this broker leads.
pub(super) struct ServedPartition {
    pub(super) at: TopicIdPartition,
    /// Name of the topic.
    pub(super) topic: Arc<str>,
    pub(super) replica: Arc<Replica>,
    pub(super) proof: Arc<Proof>,
    /// `None` until the ack state has been loaded, and again after any failure that leaves the ack state
    /// uncertain.
    pub(super) desk: Option<Desk>,
    /// Generation of the dispatcher. Results of operations that started in an earlier generation are
    /// discarded.
    pub(super) round: u64,
    /// Source of generation numbers, shared by all partitions of the queue task.
    rounds: Arc<AtomicU64>,
    /// The leader epoch in which the dispatcher was created.
    pub(super) epoch: LeaderEpoch,
    /// The seek count of the ack state that the dispatcher was created from.
    pub(super) seeks: u32,
    pub(super) busy: Busy,
    /// True if the last attempt to create the dispatcher failed. Requests then do not wait for this
    /// partition.
    pub(super) is_stuck: bool,
    /// After a failure, no operation is started before this time.
    pub(super) rests_until: Option<Instant>,
    /// After a failed dead-letter write, none is retried before this time.
    pub(super) letters_rest: Option<Instant>,
    pub(super) outbox: Outbox,
    pub(super) dead: VecDeque<Dead>,
    /// Settlements that arrived while there was no dispatcher.
    pub(super) late: Vec<(Lease, Outcome, Told)>,
    /// True once the queue's ack state is known to exist in this partition.
    pub(super) has_ledger: bool,
    /// Bytes of cached records that are currently charged to the broker's read-ahead budget.
    pub(super) counted: usize,
    /// Cancelled when this struct is dropped.
    pub(super) gone: CancellationToken,
}

impl ServedPartition {
    /// True if the offset is in the log and is not acknowledged.
    pub(super) fn is_open(&self, queue: QueueId, offset: u64) -> bool {
        let is_done = self.replica.look_at_ledger(queue, |ledger| ledger.is_done(offset)).unwrap_or(false);
        !is_done && (self.replica.log_start().0..self.replica.high_watermark().0).contains(&offset)
    }

    /// The status of a record from the dispatcher, or from the ack state if the dispatcher has not read the
    /// record yet.
    pub(super) fn word(&self, queue: QueueId, offset: u64) -> Option<(u32, &'static str, Option<i64>)> {
        let word = self.desk.as_ref().and_then(|desk| desk.word(offset));
        let tried = |ledger: &Ledger| ledger.tried.get(&offset).copied();
        let noted = || self.replica.look_at_ledger(queue, tried).flatten();
        word.or_else(|| {
            noted().map(|tried| (tried.attempts, "waiting for its next delivery", Some(tried.due_ms)))
        })
    }
}

impl Drop for ServedPartition {
    fn drop(&mut self) {
        self.gone.cancel();
    }
}

/// The ack state and leader epoch that a new dispatcher starts from.
pub(super) struct Begun {
    pub(super) ledger: Ledger,
    pub(super) epoch: LeaderEpoch,
}

/// Which operations are in flight for a partition.
#[derive(Debug, Default, Clone, Copy)]
pub(super) struct Busy {
    pub(super) begins: bool,
    pub(super) reads: bool,
    pub(super) watches: bool,
    pub(super) buries: bool,
}

/// Ack state changes that are buffered until the previous write completes.
#[derive(Default)]
pub(super) struct Outbox {
    pub(super) done: Ranges,
    pub(super) put_back: BTreeMap<u64, Tried>,
    pub(super) seek: Option<u64>,
    /// Responses to complete once these changes are written.
    pub(super) told: Vec<Told>,
}

impl Outbox {
    pub(super) fn is_empty(&self) -> bool {
        self.done.is_empty() && self.put_back.is_empty() && self.seek.is_none()
    }

    /// The buffered changes, ordered so that applying them has the same effect as their original order.
    pub(super) fn changes(&self) -> Vec<Change> {
        let mut changes = Vec::with_capacity(2);
        if !self.put_back.is_empty() {
            let records = self.put_back.iter().map(|(offset, tried)| (*offset, *tried));
            changes.push(match mutant::on(Mutant::PutBackAsDone) {
                true => Change::Done(records.map(|(offset, _)| (offset, offset + 1)).collect()),
                false => Change::PutBack(records.collect()),
            });
        }
        if !self.done.is_empty() {
            changes.push(Change::Done(self.done.iter().collect()));
        }
        changes.extend(self.seek.map(Change::Seek));
        changes
    }

    /// Discards the buffered changes and fails all pending responses with `error`.
    pub(super) fn fail(&mut self, error: &ApiError) {
        std::mem::take(self).told.into_iter().for_each(|told| told.end(Err(error.clone())));
    }
}

/// Reply channel that carries one result per item of a request.
pub(super) type Reply = oneshot::Sender<Vec<Result<(), ApiError>>>;

/// Collects the results of one request, and sends them when the last reference is dropped.
pub(super) struct Answers {
    results: Mutex<Vec<Result<(), ApiError>>>,
    reply: Mutex<Option<Reply>>,
}

impl Answers {
    /// Creates a collector for `count` results, each of which is `OutcomeUnknown` until it is set.
    pub(super) fn new(count: usize, reply: Reply) -> Arc<Self> {
        let unknown =
            ApiError::new(ErrorCode::OutcomeUnknown, "it is unknown whether the queue recorded the change")
                .reason("the partition leader stopped before it could confirm the write");
        Arc::new(Self { results: Mutex::new(vec![Err(unknown); count]), reply: Mutex::new(Some(reply)) })
    }
}

impl Drop for Answers {
    fn drop(&mut self) {
        let results = std::mem::take(self.results.get_mut().unwrap_or_else(PoisonError::into_inner));
        if let Some(reply) = self.reply.get_mut().unwrap_or_else(PoisonError::into_inner).take() {
            drop(reply.send(results));
        }
    }
}

/// One result of a request that has not been set yet.
pub(super) struct Told {
    pub(super) answers: Arc<Answers>,
    pub(super) at: usize,
}

impl Told {
    pub(super) fn end(self, result: Result<(), ApiError>) {
        let mut results = self.answers.results.lock().unwrap_or_else(PoisonError::into_inner);
        if let Some(place) = results.get_mut(self.at) {
            *place = result;
        }
    }
}

/// Confirms with a quorum that a replica is still the leader. Callers that arrive during a check share the
/// next one.
#[derive(Debug, Default)]
pub(super) struct Proof {
    asked: AtomicU64,
    /// Highest ticket covered by a successful check that started after the ticket was taken.
    proven: tokio::sync::Mutex<u64>,
}

impl Proof {
    pub(super) async fn get(&self, replica: &Replica) -> Result<(), ApiError> {
        if mutant::on(Mutant::DeskFromOldLedger) {
            return Ok(());
        }
        let own = self.asked.fetch_add(1, Ordering::AcqRel) + 1;
        let mut proven = self.proven.lock().await;
        if *proven < own {
            let upto = self.asked.load(Ordering::Acquire);
            replica.prove_leading(PROVEN_WITHIN).await?;
            *proven = upto;
        }
        Ok(())
    }
}

/// The memory budget for records that are read ahead, shared by all queues of a broker.
#[derive(Debug)]
pub(super) struct ReadAhead {
    used: AtomicUsize,
    most: usize,
}

impl ReadAhead {
    pub(super) fn new(most: usize) -> Self {
        Self { used: AtomicUsize::new(0), most }
    }

    pub(super) fn has_room(&self) -> bool {
        self.used.load(Ordering::Relaxed) < self.most
    }
}

impl ServedPartition {
    pub(super) fn new(
        at: TopicIdPartition,
        topic: Arc<str>,
        replica: Arc<Replica>,
        rounds: Arc<AtomicU64>,
    ) -> Self {
        Self {
            at,
            topic,
            replica,
            proof: Arc::default(),
            desk: None,
            round: rounds.fetch_add(1, Ordering::Relaxed),
            rounds,
            epoch: LeaderEpoch::default(),
            seeks: 0,
            busy: Busy::default(),
            is_stuck: false,
            rests_until: None,
            letters_rest: None,
            outbox: Outbox::default(),
            dead: VecDeque::new(),
            late: Vec::new(),
            has_ledger: false,
            counted: 0,
            gone: CancellationToken::new(),
        }
    }

    /// True if this is the given topic partition.
    pub(super) fn is(&self, of: &TopicPartition) -> bool {
        self.at.partition == of.partition && *self.topic == *of.topic
    }

    /// Discards the dispatcher because the ack state is uncertain, and fails the buffered changes.
    pub(super) fn close_desk(&mut self, error: &ApiError) {
        self.desk = None;
        self.round = self.rounds.fetch_add(1, Ordering::Relaxed);
        // In-flight operations belong to the old dispatcher, except for the log watch.
        self.busy = Busy { watches: self.busy.watches, ..Busy::default() };
        self.dead.clear();
        self.outbox.fail(error);
    }

    /// Fails the settlements that were deferred while there was no dispatcher.
    pub(super) fn refuse_late(&mut self, error: &ApiError) {
        self.late.drain(..).for_each(|(_, _, told)| told.end(Err(error.clone())));
    }

    /// Updates the read-ahead budget with the dispatcher's current cache size.
    pub(super) fn count(&mut self, room: &ReadAhead) {
        let held = self.desk.as_ref().map_or(0, Desk::held_bytes);
        room.used.fetch_add(held, Ordering::Relaxed);
        room.used.fetch_sub(std::mem::replace(&mut self.counted, held), Ordering::Relaxed);
    }
}

/// The `NotLeader` error for a partition that this broker does not lead.
pub(super) fn not_here() -> ApiError {
    ApiError::new(ErrorCode::NotLeader, "this broker is no longer the leader of the partition")
        .retry_after_ms(50)
}

/// Records read from the log, and the offset to read from next.
pub(super) struct Chunk {
    pub(super) records: Vec<OwnedRecord>,
    pub(super) next: u64,
}

/// Reads committed records starting at `from`, or at the log start offset if retention has removed `from`.
pub(super) async fn read(replica: &Replica, from: u64) -> Result<Chunk, ApiError> {
    let from = from.max(replica.log_start().0);
    let fetched = replica.fetch(Offset(from), READ_BYTES).await?;
    let (mut records, mut inflated, mut next) = (Vec::new(), 0, from);
    for batch in &fetched.batches {
        if inflated >= INFLATED_ENOUGH {
            break;
        }
        let decoded = decode_records(batch, INFLATED_MAX).map_err(|error| {
            ApiError::new(ErrorCode::StorageFault, "failed to decode the records of a queue")
                .reason(error.to_string())
        })?;
        inflated += decoded.iter().map(Arrival::size).sum::<usize>();
        records.extend(decoded.into_iter().filter(|record| record.offset.0 >= from));
        next = next.max(BatchHeader::parse(batch)?.next_offset().0);
    }
    Ok(Chunk { records, next })
}

/// Reads the records at the given ascending offsets, skipping those that no longer exist. Stops once it has
/// read `max_bytes`. Also returns the number of offsets that it processed.
pub(super) async fn read_some(
    replica: &Replica,
    offsets: &[u64],
    most: usize,
) -> Result<(Vec<Arc<OwnedRecord>>, usize), ApiError> {
    let (mut found, mut bytes, mut looked) = (Vec::new(), 0, 0);
    while let Some(first) = offsets.get(looked).filter(|_| found.is_empty() || bytes < most) {
        let chunk = read(replica, *first).await?;
        // A chunk of only markers, aborted or compacted batches has no records, but later offsets may still exist.
        if chunk.next <= *first {
            looked = offsets.len();
            break;
        }
        let behind = offsets.partition_point(|offset| *offset < chunk.next);
        let here = &offsets[looked..behind];
        for record in chunk.records.into_iter().filter(|one| here.binary_search(&one.offset.0).is_ok()) {
            bytes += Arrival::size(&record);
            found.push(Arc::new(record));
        }
        looked = behind;
    }
    Ok((found, looked))
}
