//! Per-client fetch statistics for a partition: each client's position, and how its time splits between
//! fetching and processing.

use std::net::IpAddr;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use disk::locked;
use tokio::time::Instant;
use wire::ids::Offset;

/// Maximum number of tracked readers. The least recently active one is evicted.
const MAX_TRACKED_READERS: usize = 16;
/// Time window over which a reader's fetch and processing times are averaged.
const AVERAGING_WINDOW: Duration = Duration::from_secs(60);

/// Tracks the clients that fetch from one partition.
#[derive(Debug, Default)]
pub struct FetchClientTracker(Mutex<Vec<FetchClientStats>>);

/// Fetch statistics of one client, as seen by one replica.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct FetchClientStats {
    /// The client id.
    pub client: Arc<str>,
    /// The client's IP address.
    pub host: Option<IpAddr>,
    /// Offset after the last record returned to the client.
    pub next_offset: Offset,
    /// Offset of the client's last non-sequential fetch, such as after a seek or a restart.
    pub start_offset: Offset,
    /// How many times in a row the client went back to `start_offset`.
    pub restarts: u32,
    /// When the client's last fetch arrived.
    pub requested_at: Instant,
    /// When the last response was sent to the client.
    responded_at: Instant,
    fetch_time: Duration,
    processing_time: Duration,
}

/// One completed fetch, as input to the statistics.
#[derive(Debug, Clone, Copy)]
pub struct CompletedFetchSample {
    /// The requested offset.
    pub from: Offset,
    /// Offset after the last returned record; `None` if no records were returned.
    pub next: Option<Offset>,
    /// When the fetch arrived.
    pub requested_at: Instant,
}

impl FetchClientStats {
    /// Returns the percentage of time that the client spends between fetches.
    #[must_use]
    pub fn busy_percent(&self) -> u64 {
        let (processing_time, total) =
            (self.processing_time.as_micros(), (self.processing_time + self.fetch_time).as_micros());
        u64::try_from(processing_time * 100 / total.max(1)).unwrap_or(100)
    }

    fn record(&mut self, sample: CompletedFetchSample, now: Instant) {
        if self.processing_time + self.fetch_time > AVERAGING_WINDOW {
            (self.processing_time, self.fetch_time) = (self.processing_time / 2, self.fetch_time / 2);
        }
        self.processing_time += sample.requested_at.saturating_duration_since(self.responded_at);
        self.fetch_time += now.saturating_duration_since(sample.requested_at);
        (self.requested_at, self.responded_at) = (sample.requested_at, now);
        let Some(next) = sample.next else { return };
        if sample.from != self.next_offset {
            self.restarts =
                if sample.from == self.start_offset { self.restarts.saturating_add(1) } else { 0 };
            self.start_offset = sample.from;
        }
        self.next_offset = next;
    }
}

impl FetchClientTracker {
    /// Records a completed fetch by a client.
    pub fn record(&self, client: &Arc<str>, host: Option<IpAddr>, sample: CompletedFetchSample) {
        let now = Instant::now();
        let mut readers = locked(&self.0);
        if let Some(known) = readers.iter_mut().find(|reader| reader.host == host && reader.client == *client)
        {
            return known.record(sample, now);
        }
        let Some(next) = sample.next else { return };
        if readers.len() >= MAX_TRACKED_READERS
            && let Some((index, _)) = readers.iter().enumerate().min_by_key(|(_, reader)| reader.requested_at)
        {
            readers.swap_remove(index);
        }
        let (client, requested_at, fetch_time) =
            (client.clone(), sample.requested_at, now.saturating_duration_since(sample.requested_at));
        let (start_offset, restarts, processing_time) = (sample.from, 0, Duration::ZERO);
        readers.push(FetchClientStats {
            client,
            host,
            next_offset: next,
            start_offset,
            restarts,
            requested_at,
            responded_at: now,
            fetch_time,
            processing_time,
        });
    }

    /// Returns the statistics of the recently active readers.
    #[must_use]
    pub fn all(&self) -> Vec<FetchClientStats> {
        locked(&self.0).clone()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test(start_paused = true)]
    async fn time_between_fetches_counts_as_busy() {
        let (readers, client) = (FetchClientTracker::default(), Arc::from("worker"));
        for round in 0..10 {
            let requested_at = Instant::now();
            tokio::time::advance(Duration::from_millis(100)).await;
            let (from, next) = (Offset(round * 5), Some(Offset(round * 5 + 5)));
            readers.record(&client, None, CompletedFetchSample { from, next, requested_at });
            tokio::time::advance(Duration::from_millis(900)).await;
        }
        let found = readers.all();
        assert_eq!((found.len(), found[0].next_offset, found[0].restarts), (1, Offset(50), 0));
        assert!((85..=90).contains(&found[0].busy_percent()), "{found:?}");
    }

    #[tokio::test(start_paused = true)]
    async fn repeated_fetches_from_same_offset_count_as_restarts() {
        let (readers, client) = (FetchClientTracker::default(), Arc::from("worker"));
        let read = |from, next| {
            readers.record(
                &client,
                None,
                CompletedFetchSample {
                    from: Offset(from),
                    next: Some(Offset(next)),
                    requested_at: Instant::now(),
                },
            );
        };
        read(0, 10);
        read(10, 20);
        for _ in 0..4 {
            read(7, 17);
        }
        assert_eq!((readers.all()[0].start_offset, readers.all()[0].restarts), (Offset(7), 3));
        for number in 0..100 {
            readers.record(
                &format!("other-{number}").into(),
                None,
                CompletedFetchSample { from: Offset(0), next: Some(Offset(1)), requested_at: Instant::now() },
            );
        }
        assert_eq!(readers.all().len(), MAX_TRACKED_READERS);
    }
}
