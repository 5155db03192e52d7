//! Per-client fetch statistics for a partition: each client's position, and how its time splits between
//! fetching and processing.

use std::net::IpAddr;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use disk::locked;
use tokio::time::Instant;
use wire::ids::Offset;

/// Maximum number of tracked readers. The least recently active one is evicted.
const KNOWN_MAX: usize = 16;
/// Time window over which a reader's fetch and processing times are averaged.
const HABITS: Duration = Duration::from_secs(60);

/// Tracks the clients that fetch from one partition.
#[derive(Debug, Default)]
pub struct Readers(Mutex<Vec<Reader>>);

/// Fetch statistics of one client, as seen by one replica.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Reader {
    /// The client id.
    pub client: Arc<str>,
    /// The client's IP address.
    pub host: Option<IpAddr>,
    /// Offset after the last record returned to the client.
    pub read: Offset,
    /// Offset of the client's last non-sequential fetch, such as after a seek or a restart.
    pub began: Offset,
    /// How many times in a row the client went back to `start_offset`.
    pub again: u32,
    /// When the client's last fetch arrived.
    pub asked: Instant,
    /// When the last response was sent to the client.
    answered: Instant,
    asking: Duration,
    away: Duration,
}

/// One completed fetch, as input to the statistics.
#[derive(Debug, Clone, Copy)]
pub struct Answered {
    /// The requested offset.
    pub from: Offset,
    /// Offset after the last returned record; `None` if no records were returned.
    pub next: Option<Offset>,
    /// When the fetch arrived.
    pub asked: Instant,
}

impl Reader {
    /// Returns the percentage of time that the client spends between fetches.
    #[must_use]
    pub fn busy(&self) -> u64 {
        let (away, all) = (self.away.as_micros(), (self.away + self.asking).as_micros());
        u64::try_from(away * 100 / all.max(1)).unwrap_or(100)
    }

    fn note(&mut self, answer: Answered, now: Instant) {
        if self.away + self.asking > HABITS {
            (self.away, self.asking) = (self.away / 2, self.asking / 2);
        }
        self.away += answer.asked.saturating_duration_since(self.answered);
        self.asking += now.saturating_duration_since(answer.asked);
        (self.asked, self.answered) = (answer.asked, now);
        let Some(next) = answer.next else { return };
        if answer.from != self.read {
            self.again = if answer.from == self.began { self.again.saturating_add(1) } else { 0 };
            self.began = answer.from;
        }
        self.read = next;
    }
}

impl Readers {
    /// Records a completed fetch by a client.
    pub fn note(&self, client: &Arc<str>, host: Option<IpAddr>, answer: Answered) {
        let now = Instant::now();
        let mut readers = locked(&self.0);
        if let Some(known) = readers.iter_mut().find(|one| one.host == host && one.client == *client) {
            return known.note(answer, now);
        }
        let Some(next) = answer.next else { return };
        if readers.len() >= KNOWN_MAX
            && let Some((at, _)) = readers.iter().enumerate().min_by_key(|(_, one)| one.asked)
        {
            readers.swap_remove(at);
        }
        let (client, asked, asking) =
            (client.clone(), answer.asked, now.saturating_duration_since(answer.asked));
        let (began, again, away) = (answer.from, 0, Duration::ZERO);
        readers.push(Reader { client, host, read: next, began, again, asked, answered: now, asking, away });
    }

    /// Returns the statistics of the recently active readers.
    #[must_use]
    pub fn all(&self) -> Vec<Reader> {
        locked(&self.0).clone()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test(start_paused = true)]
    async fn a_reader_is_busy_while_it_does_not_ask() {
        let (readers, client) = (Readers::default(), Arc::from("worker"));
        for round in 0..10 {
            let asked = Instant::now();
            tokio::time::advance(Duration::from_millis(100)).await;
            let (from, next) = (Offset(round * 5), Some(Offset(round * 5 + 5)));
            readers.note(&client, None, Answered { from, next, asked });
            tokio::time::advance(Duration::from_millis(900)).await;
        }
        let found = readers.all();
        assert_eq!((found.len(), found[0].read, found[0].again), (1, Offset(50), 0));
        assert!((85..=90).contains(&found[0].busy()), "{found:?}");
    }

    #[tokio::test(start_paused = true)]
    async fn who_dies_of_a_record_begins_again_at_the_same_place() {
        let (readers, client) = (Readers::default(), Arc::from("worker"));
        let read = |from, next| {
            readers.note(
                &client,
                None,
                Answered { from: Offset(from), next: Some(Offset(next)), asked: Instant::now() },
            );
        };
        read(0, 10);
        read(10, 20);
        for _ in 0..4 {
            read(7, 17);
        }
        assert_eq!((readers.all()[0].began, readers.all()[0].again), (Offset(7), 3));
        for number in 0..100 {
            readers.note(
                &format!("other-{number}").into(),
                None,
                Answered { from: Offset(0), next: Some(Offset(1)), asked: Instant::now() },
            );
        }
        assert_eq!(readers.all().len(), KNOWN_MAX);
    }
}
