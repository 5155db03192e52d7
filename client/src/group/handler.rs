//! Callback-style consumption: passes the records of a group consumer to a handler, one at a time.

use std::collections::VecDeque;
use std::time::Duration;

use wire::ids::TopicPartition;

use super::config::Guarantee;
use super::ledger::Ledger;
use super::part::is_of;
use super::{GroupConsumer, PATIENCE};
use crate::consumer::{ConsumedRecord, place};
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
    /// partition.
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
            let waited = tokio::select! {
                biased;
                () = &mut until => return Ok(()),
                waited = self.wait(deadline_after(PATIENCE)) => waited,
            };
            match waited {
                Ok(true) => {}
                Ok(false) => continue,
                Err(error) => match on_error(Problem::Consumer(&error)) {
                    AfterError::Stop => return Err(HandlerError::Consumer(error)),
                    AfterError::Skip => continue,
                    AfterError::Retry(pause) => {
                        tokio::time::sleep(pause).await;
                        continue;
                    }
                },
            }
            let mut attempts = 0;
            loop {
                let Some(mut taken) = self.take_in_hand() else { break };
                let Err(error) = handler(taken.record.clone()).await else {
                    taken.done();
                    break;
                };
                attempts += 1;
                taken.comes_again = true;
                match on_error(Problem::Record { record: &taken.record, error: &error, attempts }) {
                    AfterError::Skip => {
                        taken.done();
                        break;
                    }
                    AfterError::Stop => return Err(HandlerError::Record(error)),
                    AfterError::Retry(pause) => {
                        let place = (taken.at.clone(), taken.record.offset);
                        drop(taken);
                        tokio::select! {
                            biased;
                            () = &mut until => return Ok(()),
                            () = tokio::time::sleep(pause) => {}
                        }
                        if !self.is_still_next(&place).await {
                            break;
                        }
                    }
                }
            }
        }
    }

    /// Applies group changes between two attempts. Returns false if the record's partition was revoked, lost
    /// or paused.
    async fn is_still_next(&mut self, (at, offset): &(TopicPartition, u64)) -> bool {
        // Restart the `max_poll_interval_ms` timer, so that retries do not cost the consumer its membership.
        self.membership.set_busy(true);
        // If the membership was lost, the next poll reports the error.
        let _ = self.tend().await;
        self.ready.front().is_some_and(|record| record.offset == *offset && is_of(record, at))
    }

    fn take_in_hand(&mut self) -> Option<RecordInWork<'_>> {
        let record = self.ready.pop_front()?;
        let at = place(&*record.topic, record.partition);
        // The handler may commit the record itself.
        self.ledger.returned(&at, Some(record.offset + 1));
        let comes_again = self.config.guarantee != Guarantee::AtMostOnce;
        Some(RecordInWork { ready: &mut self.ready, ledger: &self.ledger, at, record, comes_again })
    }
}

/// A record that a handler is processing. If this guard is dropped before the record is marked as processed
/// (the handler failed or was cancelled) and `redeliver` is set, the record is requeued.
struct RecordInWork<'c> {
    ready: &'c mut VecDeque<ConsumedRecord>,
    ledger: &'c Ledger,
    at: TopicPartition,
    record: ConsumedRecord,
    comes_again: bool,
}

impl RecordInWork<'_> {
    fn done(mut self) {
        self.comes_again = false;
        self.ledger.done([self.at.clone()]);
    }
}

impl Drop for RecordInWork<'_> {
    fn drop(&mut self) {
        if self.comes_again {
            self.ledger.returned(&self.at, Some(self.record.offset));
            self.ready.push_front(self.record.clone());
        }
    }
}
