//! The proposer's FIFO queue of produce requests, bounded in bytes and in requests. Each request has a
//! ticket, which lets a caller that timed out find out whether its batches were already proposed.
//!
//! A request larger than one entry is queued as consecutive chunks. A producer's next request is never
//! interleaved with them, and no chunk is proposed after the request is withdrawn.

use std::sync::Arc;
use std::sync::atomic::{AtomicU8, Ordering};
use std::time::Duration;

use bytes::Bytes;
use disk::mutant::{self, Mutant};
use raft_store::{BudgetPermit, ByteBudget};
use tokio::sync::{Mutex, OwnedSemaphorePermit, Semaphore, mpsc, oneshot};
use tokio::time::{Instant, timeout_at};
use wire::api_error::ApiError;
use wire::error_code::ErrorCode;
use wire::ids::{LeaderEpoch, Offset, RaftIndex};

use super::batching::pieces;
use super::receipt::Acks;

/// Maximum total size of one replica's queued and in-flight requests. This is four times the size of eight
/// full in-flight entries and more than a fast disk writes in a second, so it is reached only when the log
/// cannot keep up.
pub(crate) const REPLICA_BYTES_MAX: usize = 32 << 20;
/// Maximum number of queued requests per replica. With very small batches this limit is reached first.
pub(crate) const REPLICA_ITEMS_MAX: usize = 8192;
/// How long a produce request waits for queue space before it is rejected.
const SLOWED_FOR: Duration = Duration::from_millis(500);
/// Retry delay suggested to a producer whose request was rejected.
const RETRY_AFTER_MS: u32 = 200;

/// State of a request and all its chunks, shared by the caller and the proposer.
#[derive(Debug, Default)]
pub(crate) struct Ticket(AtomicU8);

const QUEUED: u8 = 0;
const PROPOSED: u8 = 1;
const WITHDRAWN: u8 = 2;
const REFUSED: u8 = 3;

impl Ticket {
    /// Claims a chunk for proposal. Returns false if the request was withdrawn or another chunk was rejected.
    pub(crate) fn take(&self) -> bool {
        self.turn(PROPOSED)
    }

    /// Withdraws the request. Returns false if any chunk was already claimed or rejected.
    pub(crate) fn withdraw(&self) -> bool {
        self.turn(WITHDRAWN)
    }

    /// Moves the state from `QUEUED` to `to`. Returns true if the state is `to` afterwards.
    fn turn(&self, to: u8) -> bool {
        let turned = self.0.compare_exchange(QUEUED, to, Ordering::AcqRel, Ordering::Acquire);
        turned.is_ok() || turned == Err(to)
    }
}

/// Where the batches of one request were written.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct Written {
    /// Epoch of the leader that wrote their entry.
    pub epoch: LeaderEpoch,
    /// Index of the entry in the Raft log.
    pub index: RaftIndex,
    /// Offset of their first record; `None` while the entry is only on this leader's disk.
    pub base_offset: Option<Offset>,
    /// True if an earlier attempt had already stored all the batches.
    pub duplicate: bool,
}

/// A chunk of a produce request that is waiting to be proposed. At most one entry in size.
#[derive(Debug)]
pub(crate) struct Waiting {
    /// The batches, in order. The proposer drops them once the entry has a copy.
    pub batches: Vec<Bytes>,
    /// Number of batches.
    pub count: usize,
    /// Size of the batches.
    pub bytes: usize,
    /// The acknowledgement level, which determines when to respond.
    pub acks: Acks,
    /// When the request was queued.
    pub since: Instant,
    /// When the caller stops waiting for the response.
    pub deadline: Instant,
    /// Shared with the caller.
    pub ticket: Arc<Ticket>,
    /// Sends the response. `None` once it has been sent.
    pub reply: Option<oneshot::Sender<Result<Written, ApiError>>>,
    /// Queue and WAL capacity reserved for the whole request. Released with its last chunk.
    pub room: Option<Arc<HeldBytes>>,
}

/// Capacity reserved for a request. Held until the request is on disk and no caller is waiting for it.
#[derive(Debug)]
#[expect(dead_code, reason = "the permits are held only to be released on drop")]
pub(crate) struct HeldBytes {
    replica: OwnedSemaphorePermit,
    broker: OwnedSemaphorePermit,
    /// Once the entry is in the WAL, the WAL itself counts its bytes.
    wal: BudgetPermit,
}

impl Waiting {
    /// Sends the response, ignoring a caller that has stopped waiting.
    pub(crate) fn answer(&mut self, response: Result<Written, ApiError>) {
        if let Some(reply) = self.reply.take() {
            drop(reply.send(response));
        }
    }

    /// Responds with an error and prevents the remaining chunks of the request from being written.
    pub(crate) fn refuse(&mut self, error: &ApiError) {
        self.ticket.0.store(REFUSED, Ordering::Release);
        self.answer(Err(error.clone()));
    }

    /// Releases the reservation of a chunk that is on disk, if no caller is waiting for its response.
    pub(crate) fn release(&mut self) {
        if self.reply.as_ref().is_none_or(oneshot::Sender::is_closed) {
            self.room = None;
        }
    }
}

/// The caller's handle to a queued chunk.
#[derive(Debug)]
pub(crate) struct Queued {
    /// Shared with the proposer.
    pub ticket: Arc<Ticket>,
    /// Receives the response.
    pub answer: oneshot::Receiver<Result<Written, ApiError>>,
}

/// The sending side of a replica's produce queue.
#[derive(Debug)]
pub(crate) struct Queue {
    sender: mpsc::Sender<Waiting>,
    /// Remaining byte budget of this replica.
    replica_room: Arc<Semaphore>,
    /// Remaining byte budget of the whole broker.
    broker_room: Arc<Semaphore>,
    /// Free space in the WAL until files are released.
    wal_room: ByteBudget,
    /// Makes callers wait for capacity in arrival order, so that a producer's batches are never reordered.
    line: Mutex<()>,
}

impl Queue {
    /// Creates a queue and the receiver for the proposer.
    pub(crate) fn new(broker_room: Arc<Semaphore>, wal_room: ByteBudget) -> (Self, mpsc::Receiver<Waiting>) {
        let (sender, receiver) = mpsc::channel(REPLICA_ITEMS_MAX);
        let replica_room = Arc::new(Semaphore::new(REPLICA_BYTES_MAX));
        (Self { sender, replica_room, broker_room, wal_room, line: Mutex::new(()) }, receiver)
    }

    /// Returns the bytes currently reserved by this replica's requests.
    #[cfg(test)]
    pub(crate) fn held_bytes(&self) -> usize {
        REPLICA_BYTES_MAX - self.replica_room.available_permits()
    }

    /// Queues the batches of a request in chunks that each fit into one entry. Waits briefly for capacity,
    /// then rejects the request.
    ///
    /// # Errors
    /// [`ErrorCode::Overloaded`], [`ErrorCode::StorageFull`], [`ErrorCode::Timeout`] or
    /// [`ErrorCode::ShuttingDown`], all definite.
    pub(crate) async fn offer(
        &self,
        batches: Vec<Bytes>,
        acks: Acks,
        deadline: Instant,
    ) -> Result<Vec<Queued>, ApiError> {
        let until = deadline.min(Instant::now() + SLOWED_FOR);
        let admitted = timeout_at(until, self.admit(batches, acks, deadline)).await;
        admitted.unwrap_or_else(|_| {
            Err(match Instant::now() >= deadline {
                // Waiting longer would not help: the disk is full.
                _ if self.wal_room.is_cut() => no_wal_room(),
                true => too_late(),
                false => overloaded(),
            })
        })
    }

    async fn admit(
        &self,
        batches: Vec<Bytes>,
        acks: Acks,
        deadline: Instant,
    ) -> Result<Vec<Queued>, ApiError> {
        let bytes: usize = batches.iter().map(Bytes::len).sum();
        let pieces = pieces(batches);
        let _in_line = self.line.lock().await;
        let room = Some(Arc::new(HeldBytes {
            replica: take_room(&self.replica_room, bytes).await?,
            broker: take_room(&self.broker_room, bytes).await?,
            wal: self.wal_room.acquire(u64::try_from(bytes).unwrap_or(u64::MAX)).await,
        }));
        let ticket = Arc::new(Ticket::default());
        // Reserve a slot for every chunk before queuing any of them.
        let places = self.sender.reserve_many(pieces.len()).await.map_err(|_| closed())?;
        let queued = places.zip(pieces).map(|(place, batches)| {
            let (reply, answer) = oneshot::channel();
            let (count, bytes) = (batches.len(), batches.iter().map(Bytes::len).sum());
            let (ticket, room, reply) = (ticket.clone(), room.clone(), Some(reply));
            place.send(Waiting {
                batches,
                count,
                bytes,
                acks,
                since: Instant::now(),
                deadline,
                ticket: ticket.clone(),
                reply,
                room,
            });
            Queued { ticket, answer }
        });
        Ok(queued.collect())
    }
}

async fn take_room(semaphore: &Arc<Semaphore>, bytes: usize) -> Result<OwnedSemaphorePermit, ApiError> {
    // A request larger than the limit acquires the whole limit, so that it is eventually accepted.
    let wanted = u32::try_from(bytes.min(REPLICA_BYTES_MAX)).unwrap_or(u32::MAX);
    semaphore.clone().acquire_many_owned(wanted).await.map_err(|_| closed())
}

fn overloaded() -> ApiError {
    ApiError::new(ErrorCode::Overloaded, "the partition's produce queue is full")
        .reason("the amount of pending data exceeds the broker's limit")
        .retry_after_ms(RETRY_AFTER_MS)
}

fn no_wal_room() -> ApiError {
    ApiError::new(ErrorCode::StorageFull, "the broker is low on disk space")
        .reason("the write-ahead log cannot allocate more files, and all existing files are in use")
        .retry_after_ms(RETRY_AFTER_MS)
}

fn closed() -> ApiError {
    ApiError::new(ErrorCode::ShuttingDown, "the replica is stopping").retry_after_ms(RETRY_AFTER_MS)
}

/// Returns the definite error for a request whose deadline passed before it was proposed.
pub(crate) fn too_late() -> ApiError {
    ApiError::new(ErrorCode::Timeout, "timed out before the batches were proposed")
        .reason("the batches were removed from the leader's queue; nothing was written")
}

/// Returns the error for batches that may or may not have been written. Only an idempotent producer can
/// safely retry them.
pub(crate) fn unknown(reason: &str) -> ApiError {
    let code = match mutant::on(Mutant::UnknownToldAsFailure) {
        true => ErrorCode::Unavailable,
        false => ErrorCode::OutcomeUnknown,
    };
    ApiError::new(code, "outcome unknown: the batches may or may not have been written").reason(reason)
}

#[cfg(test)]
mod tests {
    use wire::limits::ENTRY_BYTES_MAX;

    use super::*;

    fn queue() -> (Queue, mpsc::Receiver<Waiting>) {
        queue_on(disk::faulty::FaultyDisk::quiet())
    }

    fn queue_on(disk: disk::faulty::FaultyDisk) -> (Queue, mpsc::Receiver<Waiting>) {
        let disk = Arc::new(disk);
        let config = raft_store::WalConfig { file_bytes: 64 << 10, pool_files: 0, ..Default::default() };
        let (wal, ..) =
            raft_store::Wal::open(disk, disk::Io::inline(), std::path::Path::new("/w"), config, || 1)
                .expect("WAL should open");
        Queue::new(Arc::new(Semaphore::new(256 << 20)), wal.budget().clone())
    }

    fn soon() -> Instant {
        Instant::now() + Duration::from_secs(5)
    }

    #[tokio::test]
    async fn requests_leave_in_the_order_in_which_they_came() {
        let (queue, mut taken) = queue();
        for byte in 0..3u8 {
            queue
                .offer(vec![Bytes::from(vec![byte])], Acks::All, soon())
                .await
                .expect("queue should have capacity");
        }
        for byte in 0..3u8 {
            assert_eq!(
                taken.recv().await.expect("request should be queued").batches,
                [Bytes::from(vec![byte])]
            );
        }
    }

    #[tokio::test]
    async fn a_full_queue_refuses_definitely_and_room_comes_back() {
        let (queue, mut taken) = queue();
        let full = Bytes::from(vec![0; REPLICA_BYTES_MAX]);
        queue.offer(vec![full], Acks::All, soon()).await.expect("queue should have capacity");
        let refused = queue
            .offer(vec![Bytes::from_static(b"x")], Acks::All, soon())
            .await
            .expect_err("queue should be full");
        assert_eq!(refused.code, ErrorCode::Overloaded);
        assert!(refused.definite() && refused.retry_after_ms > 0);
        drop(taken.recv().await);
        queue
            .offer(vec![Bytes::from_static(b"x")], Acks::All, soon())
            .await
            .expect("drained queue should have capacity");
    }

    #[tokio::test]
    async fn a_log_that_gets_no_more_files_is_told_as_a_full_disk() {
        let disk = disk::faulty::FaultyDisk::quiet();
        // There is space for the first request only.
        disk.set_hook(|op| {
            let name = op.path.file_name().and_then(|name| name.to_str()).unwrap_or_default();
            match name.starts_with("recycle-") && name != "recycle-000000.wal" {
                true => disk::faulty::Verdict::Full,
                false => disk::faulty::Verdict::Proceed,
            }
        });
        let (queue, _taken) = queue_on(disk);
        let refused = queue
            .offer(vec![Bytes::from_static(b"x")], Acks::All, soon())
            .await
            .expect_err("disk should be full");
        assert!(refused.code == ErrorCode::StorageFull && refused.definite(), "{refused}");
    }

    #[tokio::test]
    async fn nothing_gets_between_the_pieces_of_a_large_request() {
        let (queue, mut taken) = queue();
        let large: Vec<Bytes> = (0..9).map(|_| Bytes::from(vec![1; ENTRY_BYTES_MAX])).collect();
        let small = vec![Bytes::from_static(b"x")];
        let (first, next) = tokio::join!(
            queue.offer(large, Acks::All, soon()),
            queue.offer(small.clone(), Acks::All, soon())
        );
        assert_eq!(
            (first.expect("queue has capacity").len(), next.expect("queue has capacity").len()),
            (9, 1)
        );
        for _ in 0..9 {
            assert_ne!(taken.recv().await.expect("chunk should be queued").batches, small);
        }
        assert_eq!(taken.recv().await.expect("request should be queued").batches, small);
    }

    #[test]
    fn a_request_is_either_proposed_or_withdrawn_with_all_its_pieces() {
        let ticket = Ticket::default();
        assert!(ticket.withdraw() && ticket.withdraw());
        assert!(!ticket.take());
        let ticket = Ticket::default();
        assert!(ticket.take() && ticket.take());
        assert!(!ticket.withdraw());
    }
}
