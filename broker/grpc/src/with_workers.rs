//! Flow control for receive streams: counts each worker's unsettled records, so that it never holds more than
//! it requested.
//!
//! Leases keep running while records wait in a client's buffers. A stream counts each record it sent until
//! the record is settled or its lease expires. Settlements sent to this broker are counted immediately.

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use api::{Outcome, Settlement};
use tokio::sync::Notify;
use tokio::time::Instant;
use wire::api_error::ApiError;
use wire::error_code::ErrorCode;
use wire::pb;

/// The unsettled records of all streams, keyed by the part of the lease ID that a batch shares, such as
/// `orders/3:1f000000025e6c1a2b`.
#[derive(Debug, Clone, Default)]
pub(super) struct WithWorkers(Arc<Mutex<BTreeMap<String, Handed>>>);

/// Records that were leased to one worker together.
#[derive(Debug)]
struct Handed {
    /// Lease expiry time by offset.
    ends: BTreeMap<u64, Instant>,
    tray: Arc<Count>,
}

#[derive(Debug, Default)]
struct Count {
    held: AtomicUsize,
    freed: Notify,
}

/// The records that one stream has sent and that are not settled yet.
#[derive(Debug)]
pub(super) struct Tray {
    all: WithWorkers,
    most: usize,
    count: Arc<Count>,
    /// Lower bound on the earliest lease expiry.
    next_end: Option<Instant>,
}

/// A settlement that may affect a stream's count once its result is known.
#[derive(Debug, PartialEq, Eq)]
pub(super) struct Note {
    /// Index of the settlement in the request.
    at: usize,
    batch: String,
    first: u64,
    last: u64,
    extended: Option<Duration>,
}

impl WithWorkers {
    /// Starts tracking a stream whose worker accepts at most `max_records` unsettled records.
    pub(super) fn tray(&self, most: usize) -> Tray {
        Tray { all: self.clone(), most, count: Arc::default(), next_end: None }
    }

    /// Parses the settlements of a request, for `apply_results` to count once their results are known.
    pub(super) fn notes(&self, settlements: &[Settlement]) -> Vec<Note> {
        if self.lock().is_empty() {
            return Vec::new();
        }
        settlements.iter().enumerate().filter_map(|(at, settlement)| note(at, settlement)).collect()
    }

    /// Updates the counts from the results of a settle request.
    pub(super) fn settled(&self, notes: Vec<Note>, results: &[Result<(), ApiError>]) {
        let now = Instant::now();
        let mut all = self.lock();
        for Note { at, batch, first, last, extended } in notes {
            let is_over = match results.get(at) {
                Some(Ok(())) => extended.is_none(),
                Some(Err(error)) if error.code == ErrorCode::LeaseLost => true,
                Some(Err(_)) | None => continue,
            };
            let Some(handed) = all.get_mut(&batch) else { continue };
            if is_over {
                handed.free(first, last);
            } else if let Some(extended) = extended {
                handed.ends.range_mut(first..=last).for_each(|(_, end)| *end = now + extended);
            }
            if handed.ends.is_empty() {
                all.remove(&batch);
            }
        }
    }

    fn lock(&self) -> MutexGuard<'_, BTreeMap<String, Handed>> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl Handed {
    fn free(&mut self, first: u64, last: u64) {
        let before = self.ends.len();
        self.ends.retain(|offset, _| !(first..=last).contains(offset));
        self.tray.free(before - self.ends.len());
    }
}

impl Count {
    fn free(&self, records: usize) {
        if records > 0 {
            self.held.fetch_sub(records, Ordering::AcqRel);
            self.freed.notify_one();
        }
    }
}

impl Tray {
    /// Waits until the worker is below its limit, and returns how many more records it can accept.
    ///
    /// # Cancel safety
    /// This method is cancel safe.
    pub(super) async fn room(&mut self) -> usize {
        loop {
            if self.next_end.is_some_and(|end| end <= Instant::now()) {
                self.forget_ended();
            }
            let held = self.count.held.load(Ordering::Acquire);
            if held < self.most {
                return self.most - held;
            }
            let end = self.next_end.unwrap_or_else(Instant::now);
            tokio::select! {
                () = self.count.freed.notified() => {}
                () = tokio::time::sleep_until(end) => {}
            }
        }
    }

    /// Counts records that are about to be sent.
    pub(super) fn put(&mut self, records: &[pb::LeasedRecord], now_ms: i64) {
        let now = Instant::now();
        let mut all = self.all.lock();
        for record in records {
            let Some((batch, offset, _)) = parts(&record.lease) else { continue };
            let left = u64::try_from(record.lease_until_ms.saturating_sub(now_ms)).unwrap_or(0);
            let end = now + Duration::from_millis(left);
            let handed = all
                .entry(batch)
                .or_insert_with(|| Handed { ends: BTreeMap::new(), tray: self.count.clone() });
            if handed.ends.insert(offset, end).is_none() {
                self.count.held.fetch_add(1, Ordering::AcqRel);
            }
            self.next_end = Some(self.next_end.map_or(end, |next| next.min(end)));
        }
    }

    /// Stops tracking acknowledged records. `floors` maps each partition, such as `orders/3`, to its first
    /// unacknowledged offset.
    pub(super) fn forget_done(&mut self, floors: &BTreeMap<String, u64>) {
        let count = &self.count;
        self.all.lock().retain(|batch, handed| {
            let partition = batch.rsplit_once(':').map_or("", |(partition, _)| partition);
            let floor = floors.get(partition).copied().unwrap_or(0);
            if Arc::ptr_eq(&handed.tray, count) && floor > 0 {
                handed.free(0, floor - 1);
            }
            !handed.ends.is_empty()
        });
    }

    /// Stops tracking records whose leases have expired.
    fn forget_ended(&mut self) {
        let (now, count) = (Instant::now(), &self.count);
        let mut next_end: Option<Instant> = None;
        self.all.lock().retain(|_, handed| {
            if !Arc::ptr_eq(&handed.tray, count) {
                return true;
            }
            let before = handed.ends.len();
            handed.ends.retain(|_, end| *end > now);
            count.free(before - handed.ends.len());
            next_end = next_end.into_iter().chain(handed.ends.values().copied()).min();
            !handed.ends.is_empty()
        });
        self.next_end = next_end;
    }
}

impl Drop for Tray {
    fn drop(&mut self) {
        self.all.lock().retain(|_, handed| !Arc::ptr_eq(&handed.tray, &self.count));
    }
}

fn note(at: usize, settlement: &Settlement) -> Option<Note> {
    let (batch, first, last) = parts(&settlement.lease)?;
    let extended = match settlement.outcome {
        Outcome::Extend(time) => Some(time),
        Outcome::Done | Outcome::Release(_) | Outcome::Failed(_) | Outcome::Rejected(_) => None,
    };
    Some(Note { at, batch, first, last, extended })
}

/// Splits a lease ID into its batch key and offset range: `orders/3@4711-4790:1f000000025e6c1a2b` gives
/// `orders/3:1f000000025e6c1a2b`, 4711 and 4790. Returns `None` for a malformed ID, whose settlement is
/// rejected anyway.
fn parts(lease: &str) -> Option<(String, u64, u64)> {
    let (place, number) = lease.rsplit_once(':')?;
    let (partition, offsets) = place.rsplit_once('@')?;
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

    fn settle(all: &WithWorkers, lease: &str, outcome: Outcome, result: Result<(), ApiError>) {
        let notes = all.notes(&[Settlement { lease: lease.into(), outcome }]);
        all.settled(notes, &[result]);
    }

    #[tokio::test(start_paused = true)]
    async fn a_worker_gets_no_more_than_it_takes_until_something_is_settled_or_runs_out() {
        let all = WithWorkers::default();
        let mut tray = all.tray(4);
        assert_eq!(tray.room().await, 4);
        tray.put(&[leased(5, 1_000), leased(6, 1_000), leased(7, 9_000), leased(9, 9_000)], 0);
        assert!(tray.room().now_or_never().is_none());

        settle(&all, "orders/3@5:a", Outcome::Extend(Duration::from_secs(5)), Ok(()));
        let unknown = ApiError::new(ErrorCode::OutcomeUnknown, "outcome unknown");
        settle(&all, "orders/3@6:a", Outcome::Done, Err(unknown));
        assert!(tray.room().now_or_never().is_none());
        settle(&all, "orders/3@7-9:a", Outcome::Done, Ok(()));
        assert_eq!(tray.room().await, 2);

        // The lease that was not extended expires after one second, and the extended one four seconds later.
        tray.put(&[leased(10, 99_000), leased(11, 99_000)], 0);
        let began = Instant::now();
        assert_eq!((tray.room().await, began.elapsed().as_secs()), (1, 1));
        tray.put(&[leased(12, 99_000)], 0);
        assert_eq!((tray.room().await, began.elapsed().as_secs()), (1, 5));
        // The oldest records were settled through another broker.
        tray.put(&[leased(13, 99_000)], 0);
        assert!(tray.room().now_or_never().is_none());
        tray.forget_done(&[("orders/3".to_owned(), 12), ("orders/4".to_owned(), 99)].into());
        assert_eq!(tray.room().await, 2);
        drop(tray);
        assert!(all.lock().is_empty());
    }
}
