//! Callback-style consumption: passes the records of a group consumer to a handler, one at a time.

use std::collections::VecDeque;
use std::time::Duration;

use wire::ids::TopicPartition;

use super::config::Guarantee;
use super::offset_tracker::OffsetTracker;
use super::owned_partition::is_from_partition;
use super::{GroupConsumer, POLL_TIMEOUT};
use crate::consumer::{ConsumedRecord, topic_partition};
use crate::error::ClientError;
use crate::time::deadline_after;

/// An error passed to the `on_error` callback of [`GroupConsumer::on_message`].
#[derive(Debug)]
pub enum Problem<'a, E> {
    /// The handler failed for a record.
    Record {
        /// The record.
        record: &'a ConsumedRecord,
        /// The handler's error.
        error: &'a E,
        /// Number of attempts.
        attempts: u32,
    },
    /// Records cannot be read: see [`GroupConsumer::poll`].
    Consumer(&'a ClientError),
}

/// The action that [`GroupConsumer::on_message`] takes after an error.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum AfterError {
    /// Retry after this delay. Other records are blocked, and the partition may be reassigned to another
    /// member in the meantime.
    Retry(Duration),
    /// Continue with the next record. The failed record counts as processed and is lost unless the
    /// application saves it.
    Skip,
    /// Stop consuming. The record does not count as processed and is redelivered to the next consumer of the
    /// partition, except with `Guarantee::AtMostOnce`, which has already committed it.
    Stop,
}

/// The error that stopped [`GroupConsumer::on_message`].
#[derive(Debug, thiserror::Error)]
pub enum HandlerError<E> {
    /// The handler failed to process a record.
    #[error("failed to process a record")]
    Record(#[source] E),
    /// Records could not be read.
    #[error(transparent)]
    Consumer(ClientError),
}

impl GroupConsumer {
    /// Calls `handler` for each record, one at a time, until the `until` future completes. A record being
    /// processed at that point is finished first. `on_error` chooses the action after a failure.
    ///
    /// A record counts as processed once its handler succeeds or it is skipped. If its partition is
    /// reassigned between two attempts, the record is dropped, because the new owner reads it.
    ///
    /// # Errors
    /// The error for which `on_error` returned [`AfterError::Stop`].
    ///
    /// # Cancel safety
    /// Cancel safe: if a running handler is cancelled, its record does not count as processed and is returned
    /// again, except with [`Guarantee::AtMostOnce`](crate::Guarantee::AtMostOnce).
    pub async fn on_message<E, F>(
        &mut self,
        mut handler: impl FnMut(ConsumedRecord) -> F,
        mut on_error: impl FnMut(Problem<'_, E>) -> AfterError,
        until: impl Future<Output = ()>,
    ) -> Result<(), HandlerError<E>>
    where
        F: Future<Output = Result<(), E>>,
    {
        let mut until = std::pin::pin!(until);
        loop {
            let poll_result = tokio::select! {
                biased;
                () = &mut until => return Ok(()),
                poll_result = self.wait_for_records(deadline_after(POLL_TIMEOUT)) => poll_result,
            };
            match poll_result {
                Ok(true) => {}
                Ok(false) => continue,
                Err(error) => match on_error(Problem::Consumer(&error)) {
                    AfterError::Stop => return Err(HandlerError::Consumer(error)),
                    AfterError::Skip => continue,
                    AfterError::Retry(delay) => {
                        tokio::time::sleep(delay).await;
                        continue;
                    }
                },
            }
            let mut attempts = 0;
            loop {
                let Some(mut in_flight) = self.take_next_record() else { break };
                let Err(error) = handler(in_flight.record.clone()).await else {
                    in_flight.mark_processed();
                    break;
                };
                attempts += 1;
                in_flight.redeliver = true;
                match on_error(Problem::Record { record: &in_flight.record, error: &error, attempts }) {
                    AfterError::Skip => {
                        in_flight.mark_processed();
                        break;
                    }
                    AfterError::Stop => return Err(HandlerError::Record(error)),
                    AfterError::Retry(delay) => {
                        let position = (in_flight.tp.clone(), in_flight.record.offset);
                        drop(in_flight);
                        tokio::select! {
                            biased;
                            () = &mut until => return Ok(()),
                            () = tokio::time::sleep(delay) => {}
                        }
                        if !self.is_still_next(&position).await {
                            break;
                        }
                    }
                }
            }
        }
    }

    /// Applies group changes between two attempts. Returns false if the record's partition was revoked, lost
    /// or paused.
    async fn is_still_next(&mut self, (tp, offset): &(TopicPartition, u64)) -> bool {
        // Restart the `max_poll_interval_ms` timer, so that retries do not cost the consumer its membership.
        self.membership.set_busy(true);
        // The error is discarded. If joining keeps failing, a later poll reports it.
        let _ = self.process_membership_events().await;
        self.ready.front().is_some_and(|record| record.offset == *offset && is_from_partition(record, tp))
    }

    fn take_next_record(&mut self) -> Option<RecordRedeliveryGuard<'_>> {
        let record = self.ready.pop_front()?;
        let tp = topic_partition(&*record.topic, record.partition);
        // The handler may commit the record itself.
        self.offset_tracker.set_returned(&tp, Some(record.offset + 1));
        let redeliver = self.config.guarantee != Guarantee::AtMostOnce;
        Some(RecordRedeliveryGuard {
            ready: &mut self.ready,
            offset_tracker: &self.offset_tracker,
            tp,
            record,
            redeliver,
        })
    }
}

/// A record that a handler is processing. If this guard is dropped before the record is marked as processed
/// (the handler failed or was cancelled) and `redeliver` is set, the record is requeued.
struct RecordRedeliveryGuard<'c> {
    ready: &'c mut VecDeque<ConsumedRecord>,
    offset_tracker: &'c OffsetTracker,
    tp: TopicPartition,
    record: ConsumedRecord,
    redeliver: bool,
}

impl RecordRedeliveryGuard<'_> {
    fn mark_processed(mut self) {
        self.redeliver = false;
        self.offset_tracker.mark_processed([self.tp.clone()]);
    }
}

impl Drop for RecordRedeliveryGuard<'_> {
    fn drop(&mut self) {
        if self.redeliver {
            self.offset_tracker.set_returned(&self.tp, Some(self.record.offset));
            self.ready.push_front(self.record.clone());
        }
    }
}
