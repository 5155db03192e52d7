//! The `Delivery` future and the outcome that it resolves to, which all records of a batch share.

use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, ready};

use futures::FutureExt;
use futures::future::Shared;
use tokio::sync::oneshot;
use wire::api_error::ApiError;
use wire::error_code::ErrorCode;

use super::unreported_failures::BatchFailureRef;
use crate::config::Acks;
use crate::error::DeliveryError;

/// The acknowledgement of a written record.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct RecordMetadata {
    /// The topic that the record was written to.
    pub topic: Arc<str>,
    /// The partition that the record was written to.
    pub partition: u32,
    /// The record's offset. Available only with [`Acks::All`], because offsets are assigned when the Raft
    /// entry is applied.
    pub offset: Option<u64>,
    /// The epoch of the leader that accepted the record.
    pub leader_epoch: u32,
    /// The index of the Raft entry that contains the record, or 0 with [`Acks::None`].
    pub raft_index: u64,
    /// The acknowledgement level that the record has reached.
    pub level: Acks,
    /// True if the record is not yet replicated to a quorum ([`Acks::Leader`]), so it is lost if the leader
    /// fails now.
    pub provisional: bool,
    /// True if an earlier attempt had already written the record.
    pub duplicate: bool,
    /// The brokers that had the record on disk when it was committed.
    pub on_disk_brokers: Arc<[u32]>,
    /// The record's timestamp, as Unix time in milliseconds.
    pub timestamp_ms: i64,
}

/// The acknowledgement of a batch.
#[derive(Debug, Clone)]
pub(crate) struct BatchReceipt {
    /// The metadata of the batch's first record, without its timestamp.
    pub(crate) first: RecordMetadata,
    /// The schedule ID, if the batch consists of a single delayed record.
    pub(crate) schedule_id: Option<String>,
}

impl RecordMetadata {
    /// Returns the metadata of the record `index` positions after this one in the same batch.
    pub(super) fn advanced_by(self, index: u32) -> Self {
        Self { offset: self.offset.map(|first| first + u64::from(index)), ..self }
    }
}

/// The outcome of a batch.
#[derive(Debug, Clone)]
pub(crate) enum BatchOutcome {
    Written(BatchReceipt),
    Failed(DeliveryError, BatchFailureRef),
    /// The batch's records were moved to other batches. Holds the new location of each record, in order.
    Moved(Arc<[RecordOutcomeRef]>),
}

pub(crate) type SharedBatchOutcome = Shared<oneshot::Receiver<BatchOutcome>>;

/// Identifies a record by its batch's outcome and its index in that batch.
#[derive(Debug, Clone)]
pub(crate) struct RecordOutcomeRef {
    pub(crate) outcome: SharedBatchOutcome,
    pub(crate) index: u32,
}

/// A future that resolves to the outcome of one record. You can drop it if you do not need the outcome: the
/// record is still sent, and [`flush`](crate::Producer::flush) and [`close`](crate::Producer::close) report
/// how many records failed.
///
/// # Cancel safety
/// Cancel safe: the record is sent whether or not this future is awaited.
#[derive(Debug)]
#[must_use = "the record is sent in the background; await the delivery or call flush() before you rely on it"]
pub struct Delivery {
    location: RecordOutcomeRef,
    timestamp_ms: i64,
}

impl Delivery {
    pub(crate) fn new(location: RecordOutcomeRef, timestamp_ms: i64) -> Self {
        Self { location, timestamp_ms }
    }

    /// Waits for the outcome and returns the schedule ID of a delayed record, or `None` if the record is not
    /// delayed. Until the record is due, the ID can be used to find or cancel it with
    /// [`Client::queues`](crate::Client::queues) or `altair-cli delayed cancel`. The acknowledgement of a
    /// delayed record has no offset.
    ///
    /// # Errors
    /// Returns the same errors as awaiting the delivery, which is still possible after this call.
    ///
    /// # Cancel safety
    /// Cancel safe.
    pub async fn schedule_id(&self) -> Result<Option<String>, DeliveryError> {
        match self.location.outcome.clone().await {
            Ok(BatchOutcome::Written(receipt)) => Ok(receipt.schedule_id),
            Ok(BatchOutcome::Failed(error, _)) => Err(error),
            // Delayed records are never moved between batches.
            Ok(BatchOutcome::Moved(_)) => Ok(None),
            Err(_dropped) => Err(producer_stopped_error()),
        }
    }
}

/// Returns the unknown outcome for a record whose sender task ended without reporting a result.
fn producer_stopped_error() -> DeliveryError {
    DeliveryError::Unknown(ApiError::new(
        ErrorCode::OutcomeUnknown,
        "the producer stopped before the outcome was known",
    ))
}

impl Future for Delivery {
    type Output = Result<RecordMetadata, DeliveryError>;

    fn poll(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<Self::Output> {
        loop {
            let (index, timestamp_ms) = (self.location.index, self.timestamp_ms);
            let new_location = match ready!(self.location.outcome.poll_unpin(context)) {
                Ok(BatchOutcome::Written(receipt)) => {
                    return Poll::Ready(Ok(RecordMetadata {
                        timestamp_ms,
                        ..receipt.first.advanced_by(index)
                    }));
                }
                Ok(BatchOutcome::Failed(error, failure)) => {
                    failure.mark_reported();
                    return Poll::Ready(Err(error));
                }
                Ok(BatchOutcome::Moved(locations)) => locations.get(index as usize).cloned(),
                Err(_dropped) => None,
            };
            match new_location {
                Some(location) => self.location = location,
                None => return Poll::Ready(Err(producer_stopped_error())),
            }
        }
    }
}
