//! Tracks, on the leader, reports from a learner that has no disk space for its copy of the partition.

use std::sync::Mutex;
use std::time::Duration;

use disk::locked;
use tokio::time::Instant;
use wire::ids::ReplicaId;

/// How long a learner may lack disk space before it is reassigned to another broker. Retention may free space
/// in the meantime.
const PATIENCE: Duration = Duration::from_secs(10);

/// The learner that most recently reported a full disk. It repeats the report for every snapshot offer, about
/// once per second.
#[derive(Debug, Default)]
pub(crate) struct NoRoom(Mutex<Option<Said>>);

#[derive(Debug, Clone, Copy)]
struct Said {
    replica: ReplicaId,
    first: Instant,
    last: Instant,
}

impl NoRoom {
    /// Records a disk-full report from `replica`.
    pub(crate) fn note(&self, replica: ReplicaId) {
        let (mut said, last) = (locked(&self.0), Instant::now());
        let before = said.filter(|said| said.replica == replica && said.last.elapsed() < PATIENCE);
        *said = Some(Said { replica, first: before.map_or(last, |said| said.first), last });
    }

    /// Returns true if `replica` has been reporting a full disk for at least `DISK_FULL_TIMEOUT`.
    pub(crate) fn lasts(&self, replica: ReplicaId) -> bool {
        locked(&self.0).is_some_and(|said| {
            let is_news = said.replica == replica && said.last.elapsed() < PATIENCE;
            is_news && said.last.duration_since(said.first) >= PATIENCE
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test(start_paused = true)]
    async fn only_a_lack_that_goes_on_lasts() {
        let (no_room, replica) = (NoRoom::default(), ReplicaId(4));
        for _ in 0..2 {
            for _ in 0..10 {
                no_room.note(replica);
                assert!(!no_room.lasts(replica));
                tokio::time::advance(PATIENCE / 10).await;
            }
            no_room.note(replica);
            assert!(no_room.lasts(replica) && !no_room.lasts(ReplicaId(5)));
            tokio::time::advance(PATIENCE).await;
            assert!(!no_room.lasts(replica), "the reports have stopped");
        }
    }
}
