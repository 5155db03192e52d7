//! Counts failed records that have not been reported yet, so that `flush` and `close` can report them.
//!
//! A failure counts as reported once its [`Delivery`](super::delivery::Delivery) has returned it, or once a
//! flush that covers it completes. Concurrent flushes each report every failure since the last completed
//! flush, so that one flush cannot hide a failure from another.

use std::collections::BTreeMap;
use std::sync::Arc;

use wire::api_error::ApiError;

use crate::error::{ClientError, DeliveryError};
use crate::sync::Mutex;

/// The unreported failures of one interval between two flush completions.
#[derive(Debug, Default)]
struct Tally {
    records: u64,
    /// A representative error. An unknown outcome takes priority over a definite failure.
    error: Option<DeliveryError>,
}

#[derive(Debug, Default)]
struct LossLog {
    /// The ID of the bucket that receives new failures.
    open: u64,
    /// Buckets with a lower ID have been reported by a completed flush.
    told: u64,
    tallies: BTreeMap<u64, Tally>,
    /// Maps the ID of each flush in progress to the first bucket that it covers.
    flushes: BTreeMap<u64, u64>,
    next_flush: u64,
}

/// Tracks the unreported failures of one producer.
#[derive(Debug, Clone, Default)]
pub(crate) struct Losses(Arc<Mutex<LossLog>>);

/// A reference to the recorded failure of one batch.
#[derive(Debug, Clone)]
pub(crate) struct Loss {
    log: Losses,
    tally: u64,
}

impl Losses {
    /// Records the failure of a batch with `records` records.
    pub(crate) fn add(&self, records: u32, error: &DeliveryError) -> Loss {
        let mut log = self.0.lock();
        let open = log.open;
        let tally = log.tallies.entry(open).or_default();
        tally.records += u64::from(records);
        if tally.error.as_ref().is_none_or(DeliveryError::definite) {
            tally.error = Some(error.clone());
        }
        Loss { log: self.clone(), tally: open }
    }

    /// Begins a flush that covers all unreported failures.
    pub(crate) fn listen(&self) -> Listener {
        let mut log = self.0.lock();
        let (flush, from) = (log.next_flush, log.told);
        log.next_flush += 1;
        log.flushes.insert(flush, from);
        Listener { log: self.clone(), flush }
    }
}

impl Loss {
    /// Marks the failure of one record as reported through its `Delivery`.
    pub(crate) fn heard(&self) {
        let mut log = self.log.0.lock();
        if let Some(tally) = log.tallies.get_mut(&self.tally) {
            tally.records = tally.records.saturating_sub(1);
        }
    }
}

/// A flush in progress. If it is dropped without `finish` being called, its failures remain unreported.
#[derive(Debug)]
pub(crate) struct Listener {
    log: Losses,
    flush: u64,
}

impl Listener {
    /// Returns true if there are failures to report.
    pub(crate) fn has_news(&self) -> bool {
        let log = self.log.0.lock();
        let from = log.flushes.get(&self.flush).copied().unwrap_or(log.told);
        log.tallies.range(from..).any(|(_, tally)| tally.records > 0)
    }

    /// Completes the flush, and returns an error that summarizes all failures that it covers.
    pub(crate) fn end(self) -> Result<(), ClientError> {
        let mut log = self.log.0.lock();
        let from = log.flushes.remove(&self.flush).unwrap_or(log.told);
        let mut all = Tally::default();
        for (_, tally) in log.tallies.range(from..).filter(|(_, tally)| tally.records > 0) {
            all.records += tally.records;
            if all.error.as_ref().is_none_or(DeliveryError::definite) {
                all.error.clone_from(&tally.error);
            }
        }
        log.open += 1;
        log.told = log.open;
        let needed = log.flushes.values().copied().min().unwrap_or(log.told);
        log.tallies = log.tallies.split_off(&needed);
        drop(log);
        all.error.map_or(Ok(()), |error| Err(report(all.records, error)))
    }
}

impl Drop for Listener {
    fn drop(&mut self) {
        self.log.0.lock().flushes.remove(&self.flush);
    }
}

/// Builds the error of a flush. It keeps the code of the records' error, so that the hint for that code still
/// applies.
fn report(records: u64, error: DeliveryError) -> ClientError {
    let noun = if records == 1 { "record" } else { "records" };
    let told = |error: ApiError, what: &str| ApiError {
        message: format!("{records} {noun} {what}"),
        reason: format!("{error:#}"),
        ..error
    };
    match error {
        DeliveryError::Failed(error) => ClientError::Failed(told(error, "could not be written")),
        DeliveryError::Unknown(error) => {
            ClientError::Unknown(told(error, "not acknowledged: some may have been written"))
        }
    }
}

#[cfg(test)]
mod tests {
    use wire::error_code::ErrorCode;

    use super::*;

    fn failed() -> DeliveryError {
        DeliveryError::Failed(ApiError::new(ErrorCode::RecordTooLarge, "too large"))
    }

    fn count(outcome: Result<(), ClientError>) -> u64 {
        let Err(error) = outcome else { return 0 };
        let message = error.into_api().message;
        message.split(' ').next().unwrap().parse().unwrap()
    }

    #[test]
    fn a_failure_is_told_once_and_not_when_its_sender_heard_of_it() {
        let losses = Losses::default();
        losses.add(3, &failed()).heard();
        assert_eq!(count(losses.listen().end()), 2);
        assert_eq!(count(losses.listen().end()), 0);
    }

    #[test]
    fn flushes_at_the_same_time_all_tell_of_what_failed_before_and_meanwhile() {
        let losses = Losses::default();
        let early = losses.add(1, &failed());
        let (one, two) = (losses.listen(), losses.listen());
        losses.add(2, &failed());
        assert_eq!(count(one.end()), 3);
        losses.add(4, &failed());
        early.heard();
        assert_eq!(count(two.end()), 6);
        assert_eq!(count(losses.listen().end()), 0);
    }

    #[test]
    fn a_flush_that_was_given_up_has_told_nothing() {
        let losses = Losses::default();
        losses.add(5, &failed());
        drop(losses.listen());
        let last = losses.listen();
        assert!(last.has_news());
        assert_eq!(count(last.end()), 5);
    }
}
