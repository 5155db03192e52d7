//! Leased queue records and the methods that settle them.

use std::fmt;
use std::ops::Deref;
use std::pin::Pin;
use std::sync::{Arc, OnceLock};
use std::task::{Context, Poll, ready};
use std::time::Duration;

use futures::FutureExt;
use tokio::sync::oneshot;
use tokio::time::Instant;
use wire::api_error::ApiError;
use wire::error_code::ErrorCode;
use wire::pb;
use wire::pb::settlement::Outcome as SettleAction;
use wire::worker_status::{WorkerState, WorkerStatus};

use super::handler_outcome::Outcome;
use super::lease::Lease;
use super::prefetch_size::ReceiveSize;
use super::settlement_sender::SettlementSender;
use crate::consumer::ConsumedRecord;
use crate::error::ClientError;
use crate::time::to_ms;

/// A queue record leased to this client. It dereferences to a [`ConsumedRecord`].
///
/// A record that is dropped without being settled is redelivered when its lease expires.
pub struct QueueRecord {
    record: ConsumedRecord,
    attempt: u32,
    is_last_attempt: bool,
    pub(super) lease: Arc<Lease>,
    source: RecordSource,
}

/// The origin of a record, which also receives its outcome.
enum RecordSource {
    Broker(Arc<SettlementSender>),
    Test(Arc<TestDelivery>),
}

/// A delivery by [`run_handler`](crate::testing::run_handler).
pub(crate) struct TestDelivery {
    pub(crate) queue: String,
    pub(crate) is_last_attempt: bool,
    pub(crate) is_lease_lost: bool,
    /// Set if the handler settles the record itself.
    pub(crate) outcome: OnceLock<Outcome>,
}

impl TestDelivery {
    /// Returns the response that a broker would give to a settlement or extension.
    fn respond(&self) -> Settled {
        let (reply, receiver) = oneshot::channel();
        let lost =
            || ClientError::Failed(ApiError::new(ErrorCode::LeaseLost, "the lease is no longer valid"));
        drop(reply.send(if self.is_lease_lost { Err(lost()) } else { Ok(()) }));
        Settled(Some(receiver))
    }
}

impl QueueRecord {
    fn new(topic: Arc<str>, leased: pb::LeasedRecord, lease: Lease, source: RecordSource) -> Self {
        let stored = leased.record.unwrap_or_default();
        let mut record = stored.record.unwrap_or_default();
        let headers = record.take_headers();
        Self {
            record: ConsumedRecord {
                topic,
                partition: leased.partition,
                offset: stored.offset,
                timestamp_ms: record.timestamp_ms,
                key: record.key,
                value: record.value,
                headers,
            },
            attempt: leased.attempt,
            is_last_attempt: wire::lease::is_last_attempt(lease.token()),
            lease: Arc::new(lease),
            source,
        }
    }

    pub(crate) fn from_test_delivery(
        topic: Arc<str>,
        leased: pb::LeasedRecord,
        delivery: Arc<TestDelivery>,
    ) -> Self {
        let lease = Lease::new(format!("{topic}/{}@0:0", leased.partition), None);
        if delivery.is_lease_lost {
            lease.mark_lost();
        }
        let is_last_attempt = delivery.is_last_attempt;
        Self { is_last_attempt, ..Self::new(topic, leased, lease, RecordSource::Test(delivery)) }
    }

    /// Returns true if both records have the same non-null key and are in the same partition.
    fn has_same_key(&self, other: &Self) -> bool {
        let is_same_partition = self.topic == other.topic && self.partition == other.partition;
        is_same_partition && self.key.is_some() && self.key == other.key
    }

    /// The number of times the record has been delivered, including this delivery.
    pub fn attempt(&self) -> u32 {
        self.attempt
    }

    /// Returns true if one more failure dead-letters or discards the record. Always false if the queue allows
    /// only one attempt, or if the broker is too old to report it.
    pub fn is_last_attempt(&self) -> bool {
        self.is_last_attempt
    }

    /// The name of the queue that delivered the record.
    pub fn queue(&self) -> &str {
        match &self.source {
            RecordSource::Broker(settler) => &settler.rpc.queue,
            RecordSource::Test(delivery) => &delivery.queue,
        }
    }

    /// The lease token. [`QueueAdmin::settle`](crate::QueueAdmin::settle) and `altair-cli queue ack` accept
    /// it, even in another process.
    pub fn lease(&self) -> &str {
        self.lease.current().token()
    }

    /// Returns true if another worker may have received the record: the broker has ended the lease, or has not
    /// confirmed a renewal in time, or the handler has exceeded its time limit. A long-running handler can check
    /// this to stop early.
    pub fn is_lease_lost(&self) -> bool {
        self.lease.has_ended()
    }

    /// Acknowledges the record as successfully processed.
    pub fn done(self) -> Settled {
        self.settle(Outcome::Done)
    }

    /// Releases the record for immediate redelivery.
    pub fn release(self) -> Settled {
        self.release_after(Duration::ZERO)
    }

    /// Releases the record for redelivery to any worker after `delay`.
    pub fn release_after(self, delay: Duration) -> Settled {
        self.settle(Outcome::Release(delay))
    }

    /// Fails (nacks) the record. It is redelivered after the queue's retry backoff, unless it has reached the
    /// maximum number of attempts.
    pub fn fail(self, reason: impl Into<String>) -> Settled {
        self.settle(Outcome::Failed(reason.into()))
    }

    /// Rejects the record as unprocessable. It is dead-lettered immediately. Fails with `NoDeadLetterTopic`
    /// if the queue has no dead-letter topic.
    pub fn reject(self, reason: impl Into<String>) -> Settled {
        self.settle(Outcome::Rejected(reason.into()))
    }

    /// Extends the lease so that it expires `duration` from now (1 s to 12 h).
    pub fn extend(&self, duration: Duration) -> Settled {
        let action = SettleAction::ExtendMs(to_ms(duration));
        match &self.source {
            RecordSource::Broker(settler) => {
                Settled(Some(settler.submit(Arc::clone(self.lease.current()), action)))
            }
            RecordSource::Test(delivery) => delivery.respond(),
        }
    }

    /// Returns the record without its lease. This does not settle it.
    pub fn into_record(self) -> ConsumedRecord {
        self.record
    }

    fn settle(self, outcome: Outcome) -> Settled {
        match &self.source {
            RecordSource::Broker(settler) => settle(settler, &self.lease, outcome),
            RecordSource::Test(delivery) => {
                delivery.outcome.get_or_init(|| outcome);
                delivery.respond()
            }
        }
    }
}

/// The records of a response, and its isolation time.
pub(super) type ReceivedRecords = (Vec<QueueRecord>, Option<Duration>);

/// Leases records, returning none if the long poll expires. Retries indefinitely while no broker responds.
/// With `in_order`, records with the same key are consecutive in the response and must be processed
/// sequentially.
///
/// # Errors
/// Only non-retriable errors.
pub(super) async fn receive(
    settler: &Arc<SettlementSender>,
    size: ReceiveSize,
    lease: Option<Duration>,
    wait: Duration,
    status: Option<&WorkerStatus>,
) -> Result<ReceivedRecords, ClientError> {
    let (response, isolation_time) = settler.rpc.receive(size, lease, wait, status).await?;
    // This expiry is a local estimate and may differ from the broker's.
    let expires_at = lease.map(|lease| Instant::now() + lease);
    let mut topic: Arc<str> = Arc::default();
    let mut records: Vec<QueueRecord> = Vec::with_capacity(response.records.len());
    for mut leased in response.records {
        if *topic != *leased.topic {
            topic = leased.topic.as_str().into();
        }
        let lease = Lease::new(std::mem::take(&mut leased.lease), expires_at);
        let mut record =
            QueueRecord::new(Arc::clone(&topic), leased, lease, RecordSource::Broker(Arc::clone(settler)));
        if let Some(previous) =
            records.last().filter(|previous| size.in_order && record.has_same_key(previous))
        {
            record.lease = Arc::new(record.lease.join_key_batch(&previous.lease));
        }
        records.push(record);
    }
    if let (Some(suspect), Some(lease)) = (records.first(), lease)
        && status.is_some_and(|status| status.state == WorkerState::Empty)
    {
        // The broker blames a suspect for a crash only after a renewal has shown that it arrived.
        drop(tokio::time::timeout(lease / 3, suspect.extend(lease)).await);
    }
    Ok((records, isolation_time))
}

/// Settles a record with `outcome`. Only the first settlement of a lease takes effect.
pub(super) fn settle(settler: &Arc<SettlementSender>, lease: &Arc<Lease>, outcome: Outcome) -> Settled {
    let Some(lease) = lease.settle_current() else { return Settled(None) };
    let action = match outcome.truncate_reason() {
        Outcome::Done => {
            lease.mark_acknowledged();
            SettleAction::Done(true)
        }
        Outcome::Release(delay) => {
            SettleAction::ReleaseAfterMs(u64::try_from(delay.as_millis()).unwrap_or(u64::MAX))
        }
        Outcome::Failed(reason) => SettleAction::Failed(reason),
        Outcome::Rejected(reason) => SettleAction::Rejected(reason),
    };
    Settled(Some(settler.submit(Arc::clone(lease), action)))
}

impl Deref for QueueRecord {
    type Target = ConsumedRecord;

    fn deref(&self) -> &ConsumedRecord {
        &self.record
    }
}

impl fmt::Debug for QueueRecord {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { record, attempt, lease, .. } = self;
        f.debug_struct("QueueRecord")
            .field("record", record)
            .field("attempt", attempt)
            .field("lease", &lease.token())
            .finish_non_exhaustive()
    }
}

/// A pending settlement or lease extension. Await it for the broker's confirmation. Dropping it does not
/// cancel the request.
///
/// # Errors
/// `LeaseLost`: the lease expired, and the record has been or will be redelivered. [`ClientError::Unknown`]:
/// no broker responded in time, so the record may be redelivered.
#[derive(Debug)]
pub struct Settled(Option<oneshot::Receiver<Result<(), ClientError>>>);

impl Future for Settled {
    type Output = Result<(), ClientError>;

    fn poll(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Self::Output> {
        let Some(receiver) = &mut self.0 else { return Poll::Ready(Ok(())) };
        let result = ready!(receiver.poll_unpin(cx)).unwrap_or(Err(ClientError::Closed));
        self.0 = None;
        Poll::Ready(result)
    }
}
