//! Passes records to a handler function, one after the other.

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

/// A problem in [`GroupConsumer::on_message`].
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

/// What to do after a problem.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum AfterError {
    /// Try again after this time. Other records wait; the partition may move to another member meanwhile.
    Retry(Duration),
    /// Continue with the next record. This one counts as processed and is lost unless the application keeps
    /// it.
    Skip,
    /// Stop. The record does not count as processed: the next reader of the partition gets it again.
    Stop,
}

/// Why [`GroupConsumer::on_message`] ended.
#[derive(Debug, thiserror::Error)]
pub enum HandlerError<E> {
    /// A record was not processed.
    #[error("failed to process a record")]
    Record(#[source] E),
    /// Records could not be read.
    #[error(transparent)]
    Consumer(ClientError),
}

impl GroupConsumer {
    /// Calls `handler` with each record, one after the other, until `until` is ready; a record in progress is
    /// finished first. `on_error` decides what happens after a failure.
    ///
    /// A record counts as processed when its handler has succeeded or it was skipped. If its partition moves
    /// to another member between two attempts, the record is dropped, because the other member reads it.
    ///
    /// # Errors
    /// The problem for which `on_error` returned [`AfterError::Stop`].
    ///
    /// # Cancel safety
    /// Safe: if a handler is dropped in the middle, its record is not processed and is returned again. With
    /// [`Guarantee::AtMostOnce`](crate::Guarantee::AtMostOnce) it is not.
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

    /// Handles changes of the group between two attempts. False if the record's partition was lost or paused.
    async fn is_still_next(&mut self, (at, offset): &(TopicPartition, u64)) -> bool {
        // Keeps the session alive while the handler works.
        self.membership.set_busy(true);
        // If it is not a member any more, the next poll reports why.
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

/// A record that a handler is processing. If this is dropped before the record is done, because the handler
/// failed or was dropped, the record is returned again.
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
