//! The proposer's FIFO queue of produce requests, bounded in bytes and in requests. Each request has a
//! ticket, which lets a caller that timed out find out whether its batches were already proposed.
//!
//! A request larger than one entry is queued as consecutive chunks. A producer's next request is never
//! interleaved with them, and no chunk is proposed after the request is withdrawn.

use std::sync::Arc;
use std::sync::atomic::{AtomicU8, AtomicU64, Ordering};
use std::time::Duration;

use bytes::Bytes;
use mutant::Mutant;
use partition_log::ContentChecksum;
use raft_store::{LIGHT_WRITER_BYTES, WalSpaceBudget, WalSpacePermit};
use tokio::sync::{Mutex, OwnedSemaphorePermit, Semaphore, mpsc, oneshot};
use tokio::time::{Instant, timeout_at};
use wire::api_error::ApiError;
use wire::error_code::ErrorCode;
use wire::ids::{LeaderEpoch, Offset, RaftIndex};

use super::produce_types::Acks;
use super::raft_entry_packing::split_into_chunks;

/// Maximum total size of one replica's queued and in-flight requests. This is four times the size of eight
/// full in-flight entries and more than a fast disk writes in a second, so it is reached only when the log
/// cannot keep up.
pub(crate) const REPLICA_BYTES_MAX: usize = 32 << 20;
/// Maximum number of queued requests per replica. With very small batches this limit is reached first.
pub(crate) const REPLICA_ITEMS_MAX: usize = 8192;
/// A request that waits for queue space is rejected once no heavy partition has freed any for this long.
const BACKPRESSURE_TIMEOUT: Duration = Duration::from_millis(500);
/// The longest wait while the queues advance, or for the WAL, which all partitions share.
/// A rejection makes a Kafka client pause all of its partitions.
const MAX_BACKPRESSURE_WAIT: Duration = Duration::from_secs(5);
/// Retry delay suggested to a producer whose request was rejected.
const RETRY_AFTER_MS: u32 = 200;

/// State of a request and all its chunks, shared by the caller and the proposer.
#[derive(Debug, Default)]
pub(crate) struct ProduceRequestClaimState(AtomicU8);

const QUEUED: u8 = 0;
const PROPOSED: u8 = 1;
const WITHDRAWN: u8 = 2;
const REJECTED: u8 = 3;

impl ProduceRequestClaimState {
    /// Claims a chunk for proposal. Returns false if the request was withdrawn or another chunk was rejected.
    pub(crate) fn claim(&self) -> bool {
        self.transition(PROPOSED)
    }

    /// Withdraws the request. Returns false if any chunk was already claimed or rejected.
    pub(crate) fn withdraw(&self) -> bool {
        self.transition(WITHDRAWN)
    }

    /// Moves the state from `QUEUED` to `to`. Returns true if the state is `to` afterwards.
    fn transition(&self, to: u8) -> bool {
        let exchanged = self.0.compare_exchange(QUEUED, to, Ordering::AcqRel, Ordering::Acquire);
        exchanged.is_ok() || exchanged == Err(to)
    }
}

/// Where the batches of one request were written.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct WrittenBatchPosition {
    /// Epoch of the leader that wrote their entry.
    pub epoch: LeaderEpoch,
    /// Index of the entry in the Raft log.
    pub index: RaftIndex,
    /// Offset of their first record; `None` while the entry is only on this leader's disk.
    pub base_offset: Option<Offset>,
    /// True if an earlier attempt had already stored all the batches.
    pub duplicate: bool,
}

/// Makes a write conditional: it is appended only if no record with its key was appended since the condition
/// was evaluated.
#[derive(Debug, Clone)]
pub(crate) struct KeyGuard {
    /// The key of the record.
    pub key: Bytes,
    /// The log end offset at which the condition held.
    pub evaluated_at: Offset,
    /// The offset of the record that met the condition, unless the key was absent.
    pub record_offset: Option<Offset>,
}

/// A chunk of a produce request that is waiting to be proposed. Fits the entry size limit, unless it is a
/// single larger batch.
#[derive(Debug)]
pub(crate) struct QueuedProduceChunk {
    /// The batches, in order. The proposer drops them once the entry has a copy.
    pub batches: Vec<Bytes>,
    /// The content checksum of each batch.
    pub checksums: Vec<Option<ContentChecksum>>,
    /// Number of batches.
    pub count: usize,
    /// Size of the batches.
    pub bytes: usize,
    /// The acknowledgement level, which determines when to respond.
    pub acks: Acks,
    /// When the request was queued.
    pub enqueued_at: Instant,
    /// Set for a conditional write.
    pub guard: Option<KeyGuard>,
    /// When the caller stops waiting for the response.
    pub deadline: Instant,
    /// Shared with the caller.
    pub ticket: Arc<ProduceRequestClaimState>,
    /// Sends the response. `None` once it has been sent.
    pub reply: Option<oneshot::Sender<Result<WrittenBatchPosition, ApiError>>>,
    /// Queue and WAL capacity reserved for the whole request. Released with its last chunk.
    pub reservation: Option<Arc<ProduceCapacityPermits>>,
}

/// Capacity reserved for a request. Held until the request is on disk and no caller is waiting for it.
#[derive(Debug)]
#[expect(dead_code, reason = "the permits are held only to be released on drop")]
pub(crate) struct ProduceCapacityPermits {
    replica: OwnedSemaphorePermit,
    broker: OwnedSemaphorePermit,
    /// Once the entry is in the WAL, the WAL itself counts its bytes.
    wal: WalSpacePermit,
    /// Set if the partition is heavy.
    completions: Option<Arc<AtomicU64>>,
}

impl Drop for ProduceCapacityPermits {
    fn drop(&mut self) {
        if let Some(completions) = &self.completions {
            completions.fetch_add(1, Ordering::Relaxed);
        }
    }
}

impl QueuedProduceChunk {
    /// Sends the response, ignoring a caller that has stopped waiting.
    pub(crate) fn respond(&mut self, response: Result<WrittenBatchPosition, ApiError>) {
        if let Some(reply) = self.reply.take() {
            drop(reply.send(response));
        }
    }

    /// Responds with an error and prevents the remaining chunks of the request from being written.
    pub(crate) fn reject(&mut self, error: &ApiError) {
        self.ticket.0.store(REJECTED, Ordering::Release);
        self.respond(Err(error.clone()));
    }

    /// Releases the reservation of a chunk that is on disk, if no caller is waiting for its response.
    pub(crate) fn release_if_unawaited(&mut self) {
        if self.reply.as_ref().is_none_or(oneshot::Sender::is_closed) {
            self.reservation = None;
        }
    }
}

/// The caller's handle to a queued chunk.
#[derive(Debug)]
pub(crate) struct ProduceChunkHandle {
    /// Shared with the proposer.
    pub ticket: Arc<ProduceRequestClaimState>,
    /// Receives the response.
    pub response: oneshot::Receiver<Result<WrittenBatchPosition, ApiError>>,
}

/// The bytes that the produce queues of all replicas of a broker may hold.
#[derive(Debug, Clone)]
pub(crate) struct BrokerProduceBudget {
    shared: Arc<Semaphore>,
    /// A sixteenth more, with which a partition that holds little passes the heavy ones that wait for `shared`.
    light_reserve: Arc<Semaphore>,
    /// The number of requests of heavy partitions that have freed their space.
    heavy_completions: Arc<AtomicU64>,
}

impl BrokerProduceBudget {
    pub(crate) fn new(bytes: usize) -> Self {
        Self {
            shared: Arc::new(Semaphore::new(bytes)),
            light_reserve: Arc::new(Semaphore::new(bytes / 16)),
            heavy_completions: Arc::default(),
        }
    }

    /// `replica_bytes` is what the replica holds, including `bytes`.
    async fn acquire(&self, bytes: usize, replica_bytes: usize) -> Result<OwnedSemaphorePermit, ApiError> {
        let needs_reserve =
            replica_bytes as u64 <= LIGHT_WRITER_BYTES && self.shared.available_permits() < bytes;
        let reserved = u32::try_from(bytes).ok().filter(|_| needs_reserve);
        match reserved.and_then(|bytes| self.light_reserve.clone().try_acquire_many_owned(bytes).ok()) {
            Some(permit) => Ok(permit),
            None => acquire_bytes(&self.shared, bytes).await,
        }
    }
}

/// The sending side of a replica's produce queue.
#[derive(Debug)]
pub(crate) struct ProduceQueue {
    sender: mpsc::Sender<QueuedProduceChunk>,
    /// Remaining byte budget of this replica.
    replica_budget: Arc<Semaphore>,
    broker_budget: BrokerProduceBudget,
    /// Free space in the WAL until files are released.
    wal_budget: WalSpaceBudget,
    /// Makes callers wait for capacity in arrival order, so that a producer's batches are never reordered.
    admission_lock: Mutex<()>,
}

impl ProduceQueue {
    /// Creates a queue and the receiver for the proposer.
    pub(crate) fn new(
        broker_budget: BrokerProduceBudget,
        wal_budget: WalSpaceBudget,
    ) -> (Self, mpsc::Receiver<QueuedProduceChunk>) {
        let (sender, receiver) = mpsc::channel(REPLICA_ITEMS_MAX);
        let replica_budget = Arc::new(Semaphore::new(REPLICA_BYTES_MAX));
        let wal_budget = wal_budget.for_producers();
        (Self { sender, replica_budget, broker_budget, wal_budget, admission_lock: Mutex::new(()) }, receiver)
    }

    /// Returns the bytes currently reserved by this replica's requests.
    pub(crate) fn held_bytes(&self) -> usize {
        REPLICA_BYTES_MAX - self.replica_budget.available_permits()
    }

    /// Queues the batches of a request in chunks that each fit into one entry. Waits for the WAL, and for
    /// capacity while the broker's queues advance. Otherwise it rejects the request.
    ///
    /// # Errors
    /// [`ErrorCode::Overloaded`], [`ErrorCode::StorageFull`], [`ErrorCode::Timeout`] or
    /// [`ErrorCode::ShuttingDown`], all definite.
    pub(crate) async fn enqueue(
        &self,
        batches: Vec<Bytes>,
        checksums: Vec<Option<ContentChecksum>>,
        acks: Acks,
        deadline: Instant,
        guard: Option<KeyGuard>,
    ) -> Result<Vec<ProduceChunkHandle>, ApiError> {
        let give_up_at = deadline.min(Instant::now() + MAX_BACKPRESSURE_WAIT);
        let bytes = batches.iter().map(|batch| batch.len() as u64).sum();
        // A task that writes to many partitions exhausts Tokio's budget. Its yields must not count as a full queue.
        let admit = tokio::task::coop::unconstrained(self.admit(batches, checksums, acks, deadline, guard));
        let mut admit = std::pin::pin!(admit);
        let completions = || self.broker_budget.heavy_completions.load(Ordering::Relaxed);
        loop {
            let (before, until) = (completions(), give_up_at.min(Instant::now() + BACKPRESSURE_TIMEOUT));
            let is_stuck = || completions() == before && !self.wal_budget.lacks_room_for(bytes);
            match timeout_at(until, &mut admit).await {
                Ok(admitted) => return admitted,
                // Waiting longer would not help: the disk is full.
                Err(_) if self.wal_budget.is_reduced() => return Err(wal_full_error()),
                Err(_) if Instant::now() >= deadline => return Err(timeout_error()),
                Err(_) if until == give_up_at || is_stuck() => return Err(overloaded_error()),
                Err(_) => {}
            }
        }
    }

    async fn admit(
        &self,
        batches: Vec<Bytes>,
        checksums: Vec<Option<ContentChecksum>>,
        acks: Acks,
        deadline: Instant,
        guard: Option<KeyGuard>,
    ) -> Result<Vec<ProduceChunkHandle>, ApiError> {
        let bytes: usize = batches.iter().map(Bytes::len).sum();
        assert_eq!(checksums.len(), batches.len(), "each batch must have a checksum slot");
        let mut checksums = checksums.into_iter();
        let chunks = split_into_chunks(batches);
        let _admission = self.admission_lock.lock().await;
        let reservation = Some(Arc::new(ProduceCapacityPermits {
            replica: acquire_bytes(&self.replica_budget, bytes).await?,
            broker: self.broker_budget.acquire(bytes, self.held_bytes()).await?,
            wal: self.wal_budget.acquire(u64::try_from(bytes).unwrap_or(u64::MAX)).await,
            completions: (self.held_bytes() as u64 > LIGHT_WRITER_BYTES)
                .then(|| self.broker_budget.heavy_completions.clone()),
        }));
        let ticket = Arc::new(ProduceRequestClaimState::default());
        // Reserve a slot for every chunk before queuing any of them.
        let slots = self.sender.reserve_many(chunks.len()).await.map_err(|_| closed_error())?;
        let queued = slots.zip(chunks).map(|(slot, batches)| {
            let (reply, response) = oneshot::channel();
            let (count, bytes) = (batches.len(), batches.iter().map(Bytes::len).sum());
            let (ticket, reservation, reply) = (ticket.clone(), reservation.clone(), Some(reply));
            slot.send(QueuedProduceChunk {
                batches,
                checksums: checksums.by_ref().take(count).collect(),
                count,
                bytes,
                acks,
                enqueued_at: Instant::now(),
                guard: guard.clone(),
                deadline,
                ticket: ticket.clone(),
                reply,
                reservation,
            });
            ProduceChunkHandle { ticket, response }
        });
        Ok(queued.collect())
    }
}

async fn acquire_bytes(semaphore: &Arc<Semaphore>, bytes: usize) -> Result<OwnedSemaphorePermit, ApiError> {
    // A request larger than the limit acquires the whole limit, so that it is eventually accepted.
    let permits = u32::try_from(bytes.min(REPLICA_BYTES_MAX)).unwrap_or(u32::MAX);
    semaphore.clone().acquire_many_owned(permits).await.map_err(|_| closed_error())
}

fn overloaded_error() -> ApiError {
    ApiError::new(ErrorCode::Overloaded, "the partition's produce queue is full")
        .reason("the amount of pending data exceeds the broker's limit")
        .retry_after_ms(RETRY_AFTER_MS)
}

fn wal_full_error() -> ApiError {
    ApiError::new(ErrorCode::StorageFull, "the broker is low on disk space")
        .reason("the write-ahead log cannot allocate more files, and all existing files are in use")
        .retry_after_ms(RETRY_AFTER_MS)
}

fn closed_error() -> ApiError {
    ApiError::new(ErrorCode::ShuttingDown, "the replica is stopping").retry_after_ms(RETRY_AFTER_MS)
}

/// Returns the definite error for a request whose deadline passed before it was proposed.
pub(crate) fn timeout_error() -> ApiError {
    ApiError::new(ErrorCode::Timeout, "timed out before the leader started to replicate the batches")
        .reason("the batches were removed from the leader's queue; nothing was written")
}

/// Returns the error for batches that may or may not have been written. Only an idempotent producer can
/// safely retry them.
pub(crate) fn outcome_unknown(reason: &str) -> ApiError {
    let code = match mutant::is_active(Mutant::UnknownReportedAsFailure) {
        true => ErrorCode::Unavailable,
        false => ErrorCode::OutcomeUnknown,
    };
    ApiError::new(code, "outcome unknown: the batches may or may not have been written").reason(reason)
}

#[cfg(test)]
mod tests {
    use wire::limits::ENTRY_BYTES_MAX;

    use super::*;

    fn queue() -> (ProduceQueue, mpsc::Receiver<QueuedProduceChunk>) {
        queue_on(disk::faulty::FaultyDisk::without_crashes())
    }

    fn queue_on(disk: disk::faulty::FaultyDisk) -> (ProduceQueue, mpsc::Receiver<QueuedProduceChunk>) {
        let disk = Arc::new(disk);
        let config = raft_store::WalConfig { file_bytes: 64 << 10, pool_files: 0, ..Default::default() };
        let (wal, ..) = raft_store::Wal::open(
            disk,
            disk::BlockingIoRunner::inline(),
            std::path::Path::new("/w"),
            config,
            || 1,
        )
        .expect("WAL should open");
        ProduceQueue::new(BrokerProduceBudget::new(256 << 20), wal.budget().clone())
    }

    fn test_deadline() -> Instant {
        Instant::now() + Duration::from_secs(5)
    }

    #[tokio::test]
    async fn requests_are_dequeued_in_fifo_order() {
        let (queue, mut receiver) = queue();
        for byte in 0..3u8 {
            queue
                .enqueue(vec![Bytes::from(vec![byte])], vec![None], Acks::All, test_deadline(), None)
                .await
                .expect("queue should have capacity");
        }
        for byte in 0..3u8 {
            assert_eq!(
                receiver.recv().await.expect("request should be queued").batches,
                [Bytes::from(vec![byte])]
            );
        }
    }

    #[tokio::test]
    async fn full_queue_rejects_requests_until_drained() {
        let (queue, mut receiver) = queue();
        let full = Bytes::from(vec![0; REPLICA_BYTES_MAX]);
        queue
            .enqueue(vec![full], vec![None], Acks::All, test_deadline(), None)
            .await
            .expect("queue should have capacity");
        let error = queue
            .enqueue(vec![Bytes::from_static(b"x")], vec![None], Acks::All, test_deadline(), None)
            .await
            .expect_err("queue should be full");
        assert_eq!(error.code, ErrorCode::Overloaded);
        assert!(error.definite() && error.retry_after_ms > 0);
        drop(receiver.recv().await);
        queue
            .enqueue(vec![Bytes::from_static(b"x")], vec![None], Acks::All, test_deadline(), None)
            .await
            .expect("drained queue should have capacity");
    }

    #[tokio::test(start_paused = true)]
    async fn light_partition_passes_those_that_wait_for_the_brokers_budget() {
        let budget = BrokerProduceBudget::new(4 << 20);
        let [(heavy, _heavy_receiver), (light, _light_receiver)] =
            [(); 2].map(|()| ProduceQueue::new(budget.clone(), queue().0.wal_budget));
        let enqueue = async |queue: &ProduceQueue, bytes: usize| {
            let batches = vec![Bytes::from(vec![0; bytes])];
            queue.enqueue(batches, vec![None], Acks::All, test_deadline(), None).await.is_ok()
        };
        assert!(enqueue(&heavy, 4 << 20).await);
        assert_eq!(tokio::join!(biased; enqueue(&heavy, 1_000), enqueue(&light, 40_000)), (false, true));
        assert!(!enqueue(&light, 40_000).await, "the partition is no longer light");
    }

    #[tokio::test(start_paused = true)]
    async fn requests_wait_for_a_queue_that_advances_but_not_forever() {
        let (queue, mut receiver) =
            ProduceQueue::new(BrokerProduceBudget::new(1 << 20), queue().0.wal_budget);
        let deadline = Instant::now() + Duration::from_secs(30);
        let enqueue =
            |_| queue.enqueue(vec![Bytes::from(vec![0; 1 << 20])], vec![None], Acks::All, deadline, None);
        let drain = async {
            while let Some(_request) = receiver.recv().await {
                tokio::time::sleep(Duration::from_millis(300)).await;
            }
        };
        let results = tokio::select! {
            results = futures::future::join_all((0..20).map(enqueue)) => results,
            () = drain => unreachable!("the queue is open"),
        };
        let codes: Vec<_> =
            results.iter().map(|result| result.as_ref().err().map(|error| error.code)).collect();
        assert_eq!(codes, [[None; 17].as_slice(), &[Some(ErrorCode::Overloaded); 3]].concat());
    }

    #[tokio::test(start_paused = true)]
    async fn requests_wait_for_the_wal_but_not_forever() {
        for (busy_secs, expected) in [(3, None), (6, Some(ErrorCode::Overloaded))] {
            let (queue, _receiver) = queue();
            let whole_wal = queue.wal_budget.acquire(queue.wal_budget.available()).await;
            let release = async move {
                tokio::time::sleep(Duration::from_secs(busy_secs)).await;
                drop(whole_wal);
            };
            let deadline = Instant::now() + Duration::from_secs(30);
            let enqueue =
                queue.enqueue(vec![Bytes::from_static(b"x")], vec![None], Acks::All, deadline, None);
            assert_eq!(tokio::join!(enqueue, release).0.err().map(|error| error.code), expected);
        }
    }

    #[tokio::test]
    async fn wal_allocation_failure_is_reported_as_storage_full() {
        let disk = disk::faulty::FaultyDisk::without_crashes();
        // There is space for the first request only.
        disk.set_hook(|op| {
            let name = op.path.file_name().and_then(|name| name.to_str()).unwrap_or_default();
            match name.starts_with("recycle-") && name != "recycle-000000.wal" {
                true => disk::faulty::FaultAction::Full,
                false => disk::faulty::FaultAction::Proceed,
            }
        });
        let (queue, _receiver) = queue_on(disk);
        let error = queue
            .enqueue(vec![Bytes::from_static(b"x")], vec![None], Acks::All, test_deadline(), None)
            .await
            .expect_err("disk should be full");
        assert!(error.code == ErrorCode::StorageFull && error.definite(), "{error}");
    }

    #[tokio::test]
    async fn chunks_of_large_request_are_not_interleaved() {
        let (queue, mut receiver) = queue();
        let large: Vec<Bytes> = (0..9).map(|_| Bytes::from(vec![1; ENTRY_BYTES_MAX])).collect();
        let small = vec![Bytes::from_static(b"x")];
        let (first, next) = tokio::join!(
            queue.enqueue(large, vec![None; 9], Acks::All, test_deadline(), None),
            queue.enqueue(small.clone(), vec![None], Acks::All, test_deadline(), None)
        );
        assert_eq!(
            (first.expect("queue has capacity").len(), next.expect("queue has capacity").len()),
            (9, 1)
        );
        for _ in 0..9 {
            assert_ne!(receiver.recv().await.expect("chunk should be queued").batches, small);
        }
        assert_eq!(receiver.recv().await.expect("request should be queued").batches, small);
    }

    #[test]
    fn ticket_is_either_claimed_or_withdrawn_for_all_chunks() {
        let ticket = ProduceRequestClaimState::default();
        assert!(ticket.withdraw() && ticket.withdraw());
        assert!(!ticket.claim());
        let ticket = ProduceRequestClaimState::default();
        assert!(ticket.claim() && ticket.claim());
        assert!(!ticket.withdraw());
    }
}
