//! Counts failed records that have not been reported yet, so that `flush` and `close` can report them.
//!
//! A failure counts as reported once its [`Delivery`](crate::Delivery) has returned it, or once a
//! flush that covers it completes. Concurrent flushes each report every failure since the last completed
//! flush, so that one flush cannot hide a failure from another.

use std::collections::BTreeMap;
use std::sync::Arc;

use wire::api_error::ApiError;

use crate::error::{ClientError, DeliveryError};
use crate::non_poisoning_locks::Mutex;

/// The unreported failures of one interval between two flush completions.
#[derive(Debug, Default)]
struct FlushIntervalFailures {
    records: u64,
    /// A representative error. An unknown outcome takes priority over a definite failure.
    error: Option<DeliveryError>,
}

#[derive(Debug, Default)]
struct UnreportedFailureState {
    /// The ID of the bucket that receives new failures.
    current_bucket: u64,
    /// Buckets with a lower ID have been reported by a completed flush.
    first_unreported: u64,
    buckets: BTreeMap<u64, FlushIntervalFailures>,
    /// Maps the ID of each flush in progress to the first bucket that it covers.
    flushes: BTreeMap<u64, u64>,
    next_flush: u64,
}

/// Tracks the unreported failures of one producer.
#[derive(Debug, Clone, Default)]
pub(crate) struct UnreportedFailureTracker(Arc<Mutex<UnreportedFailureState>>);

/// A reference to the recorded failure of one batch.
#[derive(Debug, Clone)]
pub(crate) struct BatchFailureRef {
    tracker: UnreportedFailureTracker,
    bucket_id: u64,
}

impl UnreportedFailureTracker {
    /// Records the failure of a batch with `records` records.
    pub(crate) fn add(&self, records: u32, error: &DeliveryError) -> BatchFailureRef {
        let mut log = self.0.lock();
        let current_bucket = log.current_bucket;
        let bucket = log.buckets.entry(current_bucket).or_default();
        bucket.records += u64::from(records);
        if bucket.error.as_ref().is_none_or(DeliveryError::definite) {
            bucket.error = Some(error.clone());
        }
        BatchFailureRef { tracker: self.clone(), bucket_id: current_bucket }
    }

    /// Begins a flush that covers all unreported failures.
    pub(crate) fn begin_flush(&self) -> FlushInProgressGuard {
        let mut log = self.0.lock();
        let (flush_id, first_bucket) = (log.next_flush, log.first_unreported);
        log.next_flush += 1;
        log.flushes.insert(flush_id, first_bucket);
        FlushInProgressGuard { tracker: self.clone(), flush_id }
    }
}

impl BatchFailureRef {
    /// Marks the failure of one record as reported through its `Delivery`.
    pub(crate) fn mark_reported(&self) {
        let mut log = self.tracker.0.lock();
        if let Some(bucket) = log.buckets.get_mut(&self.bucket_id) {
            bucket.records = bucket.records.saturating_sub(1);
        }
    }
}

/// A flush in progress. If it is dropped without `finish` being called, its failures remain unreported.
#[derive(Debug)]
pub(crate) struct FlushInProgressGuard {
    tracker: UnreportedFailureTracker,
    flush_id: u64,
}

impl FlushInProgressGuard {
    /// Returns true if there are failures to report.
    pub(crate) fn has_failures(&self) -> bool {
        let log = self.tracker.0.lock();
        let first_bucket = log.flushes.get(&self.flush_id).copied().unwrap_or(log.first_unreported);
        log.buckets.range(first_bucket..).any(|(_, bucket)| bucket.records > 0)
    }

    /// Completes the flush, and returns an error that summarizes all failures that it covers.
    pub(crate) fn finish(self) -> Result<(), ClientError> {
        let mut log = self.tracker.0.lock();
        let first_bucket = log.flushes.remove(&self.flush_id).unwrap_or(log.first_unreported);
        let mut total = FlushIntervalFailures::default();
        for (_, bucket) in log.buckets.range(first_bucket..).filter(|(_, bucket)| bucket.records > 0) {
            total.records += bucket.records;
            if total.error.as_ref().is_none_or(DeliveryError::definite) {
                total.error.clone_from(&bucket.error);
            }
        }
        log.current_bucket += 1;
        log.first_unreported = log.current_bucket;
        let oldest_needed = log.flushes.values().copied().min().unwrap_or(log.first_unreported);
        log.buckets = log.buckets.split_off(&oldest_needed);
        drop(log);
        total.error.map_or(Ok(()), |error| Err(flush_error(total.records, error)))
    }
}

impl Drop for FlushInProgressGuard {
    fn drop(&mut self) {
        self.tracker.0.lock().flushes.remove(&self.flush_id);
    }
}

/// Builds the error of a flush. It keeps the code of the records' error, so that the hint for that code still
/// applies.
fn flush_error(records: u64, error: DeliveryError) -> ClientError {
    let noun = if records == 1 { "record" } else { "records" };
    let summarize = |error: ApiError, suffix: &str| ApiError {
        message: format!("{records} {noun} {suffix}"),
        reason: format!("{error:#}"),
        ..error
    };
    match error {
        DeliveryError::Failed(error) => ClientError::Failed(summarize(error, "could not be written")),
        DeliveryError::Unknown(error) => {
            ClientError::Unknown(summarize(error, "not acknowledged: some may have been written"))
        }
    }
}

#[cfg(test)]
mod tests {
    use wire::error_code::ErrorCode;

    use super::*;

    fn definite_failure() -> DeliveryError {
        DeliveryError::Failed(ApiError::new(ErrorCode::RecordTooLarge, "too large"))
    }

    fn failed_count(outcome: Result<(), ClientError>) -> u64 {
        let Err(error) = outcome else { return 0 };
        let message = error.into_api().message;
        message.split(' ').next().unwrap().parse().unwrap()
    }

    #[test]
    fn failure_is_reported_once_by_delivery_or_flush() {
        let failures = UnreportedFailureTracker::default();
        failures.add(3, &definite_failure()).mark_reported();
        assert_eq!(failed_count(failures.begin_flush().finish()), 2);
        assert_eq!(failed_count(failures.begin_flush().finish()), 0);
    }

    #[test]
    fn concurrent_flushes_each_report_all_failures() {
        let failures = UnreportedFailureTracker::default();
        let early = failures.add(1, &definite_failure());
        let (first_flush, second_flush) = (failures.begin_flush(), failures.begin_flush());
        failures.add(2, &definite_failure());
        assert_eq!(failed_count(first_flush.finish()), 3);
        failures.add(4, &definite_failure());
        early.mark_reported();
        assert_eq!(failed_count(second_flush.finish()), 6);
        assert_eq!(failed_count(failures.begin_flush().finish()), 0);
    }

    #[test]
    fn cancelled_flush_leaves_failures_unreported() {
        let failures = UnreportedFailureTracker::default();
        failures.add(5, &definite_failure());
        drop(failures.begin_flush());
        let last = failures.begin_flush();
        assert!(last.has_failures());
        assert_eq!(failed_count(last.finish()), 5);
    }
}
