//! One partition of a queue at its leader: the desk, and what is on its way to the ledger.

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

/// Time for a majority to confirm this leader.
const PROVEN_WITHIN: Duration = Duration::from_secs(2);
/// Bytes that are read at once.
const READ_BYTES: usize = 512 << 10;
/// What one batch may take unpacked: as much as producers may send.
const INFLATED_MAX: usize = wire::limits::INFLATED_BYTES_MAX;
/// No more batches are unpacked at once when there is as much.
const INFLATED_ENOUGH: usize = 16 << 20;

/// One partition of a queue that this broker leads.
pub(super) struct ServedPartition {
    pub(super) at: TopicIdPartition,
    /// Name of the topic.
    pub(super) topic: Arc<str>,
    pub(super) replica: Arc<Replica>,
    pub(super) proof: Arc<Proof>,
    /// `None` until the ledger was read, and again after anything that leaves in doubt what it says.
    pub(super) desk: Option<Desk>,
    /// Number of the desk: what was begun for an earlier one is of no use to this one.
    pub(super) round: u64,
    /// The next number.
    rounds: Arc<AtomicU64>,
    /// The leader's epoch that the desk was begun in.
    pub(super) epoch: LeaderEpoch,
    /// How often the queue was moved, by the ledger that the desk was begun from.
    pub(super) seeks: u32,
    pub(super) busy: Busy,
    /// True if the desk could not be begun at the last attempt: nobody waits for this partition.
    pub(super) is_stuck: bool,
    /// After a failure nothing is tried before.
    pub(super) rests_until: Option<Instant>,
    /// No dead letter is written before.
    pub(super) letters_rest: Option<Instant>,
    pub(super) outbox: Outbox,
    pub(super) dead: VecDeque<Dead>,
    /// What workers said while there was no desk.
    pub(super) late: Vec<(Lease, Outcome, Told)>,
    /// True once the ledger is known to be there.
    pub(super) has_ledger: bool,
    /// Bytes of the desk that are counted in the broker's room.
    pub(super) counted: usize,
    /// Ends when the place does.
    pub(super) gone: CancellationToken,
}

impl ServedPartition {
    /// True if there is such a record, and it is not done.
    pub(super) fn is_open(&self, queue: QueueId, offset: u64) -> bool {
        let is_done = self.replica.look_at_ledger(queue, |ledger| ledger.is_done(offset)).unwrap_or(false);
        !is_done && (self.replica.log_start().0..self.replica.high_watermark().0).contains(&offset)
    }

    /// What is known of a record: by the desk, or by the ledger if the desk has not read it yet.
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

/// What a desk goes on from.
pub(super) struct Begun {
    pub(super) ledger: Ledger,
    pub(super) epoch: LeaderEpoch,
}

/// What is under way for a place.
#[derive(Debug, Default, Clone, Copy)]
pub(super) struct Busy {
    pub(super) begins: bool,
    pub(super) reads: bool,
    pub(super) watches: bool,
    pub(super) buries: bool,
}

/// Changes that wait until the ones before them are written.
#[derive(Default)]
pub(super) struct Outbox {
    pub(super) done: Ranges,
    pub(super) put_back: BTreeMap<u64, Tried>,
    pub(super) seek: Option<u64>,
    /// Who is told once they are.
    pub(super) told: Vec<Told>,
}

impl Outbox {
    pub(super) fn is_empty(&self) -> bool {
        self.done.is_empty() && self.put_back.is_empty() && self.seek.is_none()
    }

    /// The changes, in an order that has the same effect as they had here.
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

    /// Tells everybody that nothing is certain.
    pub(super) fn fail(&mut self, error: &ApiError) {
        std::mem::take(self).told.into_iter().for_each(|told| told.end(Err(error.clone())));
    }
}

/// Where one answer for each thing that was asked goes.
pub(super) type Reply = oneshot::Sender<Vec<Result<(), ApiError>>>;

/// Answers of one request, sent when the last of them is known.
pub(super) struct Answers {
    results: Mutex<Vec<Result<(), ApiError>>>,
    reply: Mutex<Option<Reply>>,
}

impl Answers {
    /// One answer for each of `count`: unknown until somebody says better.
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

/// One answer that is still to be given.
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

/// Proves that a replica leads, once for all who ask while a proof is under way.
#[derive(Debug, Default)]
pub(super) struct Proof {
    asked: AtomicU64,
    /// Everybody up to this number has a proof that was begun after they asked.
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

/// Memory for records that all queues of a broker read ahead.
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

    /// True if it is this partition.
    pub(super) fn is(&self, of: &TopicPartition) -> bool {
        self.at.partition == of.partition && *self.topic == *of.topic
    }

    /// Forgets the desk: what the ledger says is in doubt.
    pub(super) fn close_desk(&mut self, error: &ApiError) {
        self.desk = None;
        self.round = self.rounds.fetch_add(1, Ordering::Relaxed);
        // What is under way is of the earlier desk.
        self.busy = Busy { watches: self.busy.watches, ..Busy::default() };
        self.dead.clear();
        self.outbox.fail(error);
    }

    /// Tells those who came while there was no desk that there will be none soon.
    pub(super) fn refuse_late(&mut self, error: &ApiError) {
        self.late.drain(..).for_each(|(_, _, told)| told.end(Err(error.clone())));
    }

    /// Counts what the desk holds by now in the broker's room.
    pub(super) fn count(&mut self, room: &ReadAhead) {
        let held = self.desk.as_ref().map_or(0, Desk::held_bytes);
        room.used.fetch_add(held, Ordering::Relaxed);
        room.used.fetch_sub(std::mem::replace(&mut self.counted, held), Ordering::Relaxed);
    }
}

/// The partition's leader is another broker.
pub(super) fn not_here() -> ApiError {
    ApiError::new(ErrorCode::NotLeader, "this broker is no longer the leader of the partition")
        .retry_after_ms(50)
}

/// Records from an offset on, and where to read next.
pub(super) struct Chunk {
    pub(super) records: Vec<OwnedRecord>,
    pub(super) next: u64,
}

/// Reads what is committed from an offset on. What retention removed is passed over.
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

/// Reads single records by their offsets, which ascend; those that are gone are left out. It looks for no more once it has `most`
/// bytes, and says how many offsets it looked for.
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
