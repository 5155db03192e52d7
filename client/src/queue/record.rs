//! Records of a queue, each with its lease.

use std::fmt;
use std::ops::Deref;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, ready};
use std::time::Duration;

use futures::FutureExt;
use tokio::sync::oneshot;
use tokio::time::Instant;
use wire::pb;
use wire::pb::settlement::Outcome as SettleAction;

use super::lease::Lease;
use super::outcome::Outcome;
use super::settler::Settler;
use crate::consumer::ConsumedRecord;
use crate::error::ClientError;
use crate::time::to_ms;

/// Longest reason that is sent; brokers keep no more. Unit: characters.
const REASON_MAX: usize = 1_000;

/// A record that this client has until its lease ends. Its content is that of a [`ConsumedRecord`].
///
/// One that is dropped without a word comes again when its lease ends.
pub struct QueueRecord {
    record: ConsumedRecord,
    attempt: u32,
    pub(super) lease: Arc<Lease>,
    settler: Arc<Settler>,
}

impl QueueRecord {
    fn new(topic: Arc<str>, leased: pb::LeasedRecord, lease: Lease, settler: &Arc<Settler>) -> Self {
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
            lease: Arc::new(lease),
            settler: Arc::clone(settler),
        }
    }

    /// True if both have the same key, in the same partition.
    pub(super) fn is_kin(&self, other: &Self) -> bool {
        let is_near = self.topic == other.topic && self.partition == other.partition;
        is_near && self.key.is_some() && self.key == other.key
    }

    /// How often the record was given to a worker, this time included.
    pub fn attempt(&self) -> u32 {
        self.attempt
    }

    /// The text by which [`QueueAdmin::settle`](crate::QueueAdmin::settle) and `altair-cli queue ack` know the
    /// lease, also in another process.
    pub fn lease(&self) -> &str {
        self.lease.text()
    }

    /// The record is done, for good.
    pub fn done(self) -> Settled {
        self.settle(Outcome::Done)
    }

    /// Another worker shall have it, at once.
    pub fn release(self) -> Settled {
        self.release_after(Duration::ZERO)
    }

    /// It shall come again after this time, to any worker.
    pub fn release_after(self, pause: Duration) -> Settled {
        self.settle(Outcome::Release(pause))
    }

    /// It failed for this reason and comes again after the queue's growing pause, unless it failed too often.
    pub fn fail(self, reason: impl Into<String>) -> Settled {
        self.settle(Outcome::Failed(reason.into()))
    }

    /// It will never succeed, for this reason: it becomes a dead letter at once.
    pub fn reject(self, reason: impl Into<String>) -> Settled {
        self.settle(Outcome::Rejected(reason.into()))
    }

    /// Keeps the record for this long from now. 1 s to 12 h.
    pub fn extend(&self, time: Duration) -> Settled {
        Settled(Some(self.settler.say(Arc::clone(&self.lease), SettleAction::ExtendMs(to_ms(time)))))
    }

    /// The content alone.
    pub fn into_record(self) -> ConsumedRecord {
        self.record
    }

    fn settle(self, outcome: Outcome) -> Settled {
        settle(&self.settler, &self.lease, outcome)
    }
}

/// Leases records; none if there were none in time. Goes on trying while no broker answers. `in_order`: those of a key follow each other
/// in the answer and are worked on one after the other.
///
/// # Errors
/// Only what will not pass.
pub(super) async fn receive(
    settler: &Arc<Settler>,
    most: u32,
    lease: Option<Duration>,
    in_order: bool,
) -> Result<Vec<QueueRecord>, ClientError> {
    let answer = settler.link.receive(most, lease, in_order).await?;
    // The broker's clock may differ from this one. The end only matters for how long a word about the record is repeated.
    let ends = Instant::now() + lease.unwrap_or_default();
    let mut topic: Arc<str> = Arc::default();
    let records = answer.records.into_iter().map(|mut leased| {
        if *topic != *leased.topic {
            topic = leased.topic.as_str().into();
        }
        let lease = Lease::new(std::mem::take(&mut leased.lease), ends);
        QueueRecord::new(Arc::clone(&topic), leased, lease, settler)
    });
    Ok(records.collect())
}

/// Says what became of a record. Only the first word about a lease counts.
pub(super) fn settle(settler: &Arc<Settler>, lease: &Arc<Lease>, outcome: Outcome) -> Settled {
    if !lease.settle() {
        return Settled(None);
    }
    let shortened = |reason: String| reason.chars().take(REASON_MAX).collect();
    let said = match outcome {
        Outcome::Done => SettleAction::Done(true),
        Outcome::Release(pause) => {
            SettleAction::ReleaseAfterMs(u64::try_from(pause.as_millis()).unwrap_or(u64::MAX))
        }
        Outcome::Failed(reason) => SettleAction::Failed(shortened(reason)),
        Outcome::Rejected(reason) => SettleAction::Rejected(shortened(reason)),
    };
    Settled(Some(settler.say(Arc::clone(lease), said)))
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
            .field("lease", &lease.text())
            .finish_non_exhaustive()
    }
}

/// A word about a record on its way to the queue. Await it to know that it is noted; dropping it does not take the
/// word back.
///
/// # Errors
/// `LeaseLost`: it took too long, and another worker has the record, or will have it. [`ClientError::Unknown`]: no
/// broker answered in time, so the record may come again.
#[derive(Debug)]
pub struct Settled(Option<oneshot::Receiver<Result<(), ClientError>>>);

impl Future for Settled {
    type Output = Result<(), ClientError>;

    fn poll(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Self::Output> {
        let Some(answer) = &mut self.0 else { return Poll::Ready(Ok(())) };
        let result = ready!(answer.poll_unpin(cx)).unwrap_or(Err(ClientError::Closed));
        self.0 = None;
        Poll::Ready(result)
    }
}
