//! Flow control for receive streams: counts each worker's unsettled records, so that it never holds more than
//! it requested.
//!
//! Leases keep running while records wait in a client's buffers. A stream counts each record it sent until
//! the record is settled or its lease expires. Settlements sent to this broker are counted immediately.

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use api::{RequestedSettlement, Settlement};
use tokio::sync::Notify;
use tokio::time::Instant;
use wire::api_error::ApiError;
use wire::error_code::ErrorCode;
use wire::pb;

/// The unsettled records of all streams, keyed by the part of the lease ID that a batch shares, such as
/// `orders/3:1f000000025e6c1a2b`.
#[derive(Debug, Clone, Default)]
pub(super) struct UnsettledLeaseRegistry(Arc<Mutex<BTreeMap<String, UnsettledLeaseBatch>>>);

/// Records that were leased to one worker together.
#[derive(Debug)]
struct UnsettledLeaseBatch {
    /// Lease expiry time by offset.
    expiries: BTreeMap<u64, Instant>,
    counter: Arc<UnsettledRecordCounter>,
}

#[derive(Debug, Default)]
struct UnsettledRecordCounter {
    unsettled: AtomicUsize,
    freed: Notify,
}

/// The records that one stream has sent and that are not settled yet.
#[derive(Debug)]
pub(super) struct StreamUnsettledRecords {
    tracker: UnsettledLeaseRegistry,
    max_records: usize,
    counter: Arc<UnsettledRecordCounter>,
    /// Lower bound on the earliest lease expiry.
    next_expiry: Option<Instant>,
}

/// A settlement that may affect a stream's count once its result is known.
#[derive(Debug, PartialEq, Eq)]
pub(super) struct PendingSettlement {
    /// Index of the settlement in the request.
    index: usize,
    batch: String,
    first: u64,
    last: u64,
    extension: Option<Duration>,
}

impl UnsettledLeaseRegistry {
    /// Starts tracking a stream whose worker accepts at most `max_records` unsettled records.
    pub(super) fn track_stream(&self, max_records: usize) -> StreamUnsettledRecords {
        StreamUnsettledRecords {
            tracker: self.clone(),
            max_records,
            counter: Arc::default(),
            next_expiry: None,
        }
    }

    /// Parses the settlements of a request, for `apply_results` to count once their results are known.
    pub(super) fn prepare_settlements(&self, settlements: &[Settlement]) -> Vec<PendingSettlement> {
        if self.lock().is_empty() {
            return Vec::new();
        }
        settlements
            .iter()
            .enumerate()
            .filter_map(|(index, settlement)| parse_settlement(index, settlement))
            .collect()
    }

    /// Updates the counts from the results of a settle request.
    pub(super) fn apply_results(&self, pending: Vec<PendingSettlement>, results: &[Result<(), ApiError>]) {
        let now = Instant::now();
        let mut batches = self.lock();
        for PendingSettlement { index, batch, first, last, extension } in pending {
            let lease_ended = match results.get(index) {
                Some(Ok(())) => extension.is_none(),
                Some(Err(error)) if error.code == ErrorCode::LeaseLost => true,
                Some(Err(_)) | None => continue,
            };
            let Some(leased) = batches.get_mut(&batch) else { continue };
            if lease_ended {
                leased.release(first, last);
            } else if let Some(extension) = extension {
                leased.expiries.range_mut(first..=last).for_each(|(_, expiry)| *expiry = now + extension);
            }
            if leased.expiries.is_empty() {
                batches.remove(&batch);
            }
        }
    }

    fn lock(&self) -> MutexGuard<'_, BTreeMap<String, UnsettledLeaseBatch>> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl UnsettledLeaseBatch {
    fn release(&mut self, first: u64, last: u64) {
        let before = self.expiries.len();
        self.expiries.retain(|offset, _| !(first..=last).contains(offset));
        self.counter.release(before - self.expiries.len());
    }
}

impl UnsettledRecordCounter {
    fn release(&self, records: usize) {
        if records > 0 {
            self.unsettled.fetch_sub(records, Ordering::AcqRel);
            self.freed.notify_one();
        }
    }
}

impl StreamUnsettledRecords {
    /// Waits until the worker is below its limit, and returns how many more records it can accept.
    ///
    /// # Cancel safety
    /// This method is cancel safe.
    pub(super) async fn wait_for_capacity(&mut self) -> usize {
        loop {
            if self.next_expiry.is_some_and(|expiry| expiry <= Instant::now()) {
                self.remove_expired();
            }
            let unsettled = self.counter.unsettled.load(Ordering::Acquire);
            if unsettled < self.max_records {
                return self.max_records - unsettled;
            }
            let expiry = self.next_expiry.unwrap_or_else(Instant::now);
            tokio::select! {
                () = self.counter.freed.notified() => {}
                () = tokio::time::sleep_until(expiry) => {}
            }
        }
    }

    /// Counts records that are about to be sent.
    pub(super) fn track(&mut self, records: &[pb::LeasedRecord], now_ms: i64) {
        let now = Instant::now();
        let mut batches = self.tracker.lock();
        for record in records {
            let Some((batch, offset, _)) = parse_lease_id(&record.lease) else { continue };
            let remaining_ms = u64::try_from(record.lease_until_ms.saturating_sub(now_ms)).unwrap_or(0);
            let expiry = now + Duration::from_millis(remaining_ms);
            let leased = batches.entry(batch).or_insert_with(|| UnsettledLeaseBatch {
                expiries: BTreeMap::new(),
                counter: self.counter.clone(),
            });
            if leased.expiries.insert(offset, expiry).is_none() {
                self.counter.unsettled.fetch_add(1, Ordering::AcqRel);
            }
            self.next_expiry = Some(self.next_expiry.map_or(expiry, |next| next.min(expiry)));
        }
    }

    /// Stops tracking acknowledged records. `floors` maps each partition, such as `orders/3`, to its first
    /// unacknowledged offset.
    pub(super) fn remove_acknowledged(&mut self, floors: &BTreeMap<String, u64>) {
        let counter = &self.counter;
        self.tracker.lock().retain(|batch, leased| {
            let partition = batch.rsplit_once(':').map_or("", |(partition, _)| partition);
            let floor = floors.get(partition).copied().unwrap_or(0);
            if Arc::ptr_eq(&leased.counter, counter) && floor > 0 {
                leased.release(0, floor - 1);
            }
            !leased.expiries.is_empty()
        });
    }

    /// Stops tracking records whose leases have expired.
    fn remove_expired(&mut self) {
        let (now, counter) = (Instant::now(), &self.counter);
        let mut next_expiry: Option<Instant> = None;
        self.tracker.lock().retain(|_, leased| {
            if !Arc::ptr_eq(&leased.counter, counter) {
                return true;
            }
            let before = leased.expiries.len();
            leased.expiries.retain(|_, expiry| *expiry > now);
            counter.release(before - leased.expiries.len());
            next_expiry = next_expiry.into_iter().chain(leased.expiries.values().copied()).min();
            !leased.expiries.is_empty()
        });
        self.next_expiry = next_expiry;
    }
}

impl Drop for StreamUnsettledRecords {
    fn drop(&mut self) {
        self.tracker.lock().retain(|_, leased| !Arc::ptr_eq(&leased.counter, &self.counter));
    }
}

fn parse_settlement(index: usize, settlement: &Settlement) -> Option<PendingSettlement> {
    let (batch, first, last) = parse_lease_id(&settlement.lease)?;
    let extension = match settlement.outcome {
        RequestedSettlement::Extend(duration) => Some(duration),
        RequestedSettlement::Done
        | RequestedSettlement::Release(_)
        | RequestedSettlement::Failed(_)
        | RequestedSettlement::Rejected(_) => None,
    };
    Some(PendingSettlement { index, batch, first, last, extension })
}

/// Splits a lease ID into its batch key and offset range: `orders/3@4711-4790:1f000000025e6c1a2b` gives
/// `orders/3:1f000000025e6c1a2b`, 4711 and 4790. Returns `None` for a malformed ID, whose settlement is
/// rejected anyway.
fn parse_lease_id(lease: &str) -> Option<(String, u64, u64)> {
    let (location, number) = lease.rsplit_once(':')?;
    let (partition, offsets) = location.rsplit_once('@')?;
    let (first, last) = offsets.split_once('-').unwrap_or((offsets, offsets));
    Some((format!("{partition}:{number}"), first.parse().ok()?, last.parse().ok()?))
}

#[cfg(test)]
mod tests {
    use futures::FutureExt as _;

    use super::*;

    fn leased(offset: u64, lease_until_ms: i64) -> pb::LeasedRecord {
        pb::LeasedRecord { lease: format!("orders/3@{offset}:a"), lease_until_ms, ..Default::default() }
    }

    fn settle(
        tracker: &UnsettledLeaseRegistry,
        lease: &str,
        outcome: RequestedSettlement,
        result: Result<(), ApiError>,
    ) {
        let pending = tracker.prepare_settlements(&[Settlement { lease: lease.into(), outcome }]);
        tracker.apply_results(pending, &[result]);
    }

    #[tokio::test(start_paused = true)]
    async fn worker_at_limit_gets_no_records_until_settlement_or_lease_expiry() {
        let tracker = UnsettledLeaseRegistry::default();
        let mut stream = tracker.track_stream(4);
        assert_eq!(stream.wait_for_capacity().await, 4);
        stream.track(&[leased(5, 1_000), leased(6, 1_000), leased(7, 9_000), leased(9, 9_000)], 0);
        assert!(stream.wait_for_capacity().now_or_never().is_none());

        settle(&tracker, "orders/3@5:a", RequestedSettlement::Extend(Duration::from_secs(5)), Ok(()));
        let unknown = ApiError::new(ErrorCode::OutcomeUnknown, "outcome unknown");
        settle(&tracker, "orders/3@6:a", RequestedSettlement::Done, Err(unknown));
        assert!(stream.wait_for_capacity().now_or_never().is_none());
        settle(&tracker, "orders/3@7-9:a", RequestedSettlement::Done, Ok(()));
        assert_eq!(stream.wait_for_capacity().await, 2);

        // The lease that was not extended expires after one second, and the extended one four seconds later.
        stream.track(&[leased(10, 99_000), leased(11, 99_000)], 0);
        let start = Instant::now();
        assert_eq!((stream.wait_for_capacity().await, start.elapsed().as_secs()), (1, 1));
        stream.track(&[leased(12, 99_000)], 0);
        assert_eq!((stream.wait_for_capacity().await, start.elapsed().as_secs()), (1, 5));
        // The oldest records were settled through another broker.
        stream.track(&[leased(13, 99_000)], 0);
        assert!(stream.wait_for_capacity().now_or_never().is_none());
        stream.remove_acknowledged(&[("orders/3".to_owned(), 12), ("orders/4".to_owned(), 99)].into());
        assert_eq!(stream.wait_for_capacity().await, 2);
        drop(stream);
        assert!(tracker.lock().is_empty());
    }
}
