//! Makes a follower apply several small entries at once, by hiding the leader's commit index from it for a short
//! time. The follower still stores and acknowledges every entry immediately.
//!
//! The commit index is hidden only in an append whose last entry is uncommitted. The leader sends another append
//! when that entry commits, so no timer is needed.

use std::time::Duration;

use tokio::time::Instant;

use super::transport::raft_message_codec::AppendRequestBody;

/// Interval at which a busy follower learns the commit index. An idle one learns it from heartbeats, which have
/// the same default interval.
const APPLY_INTERVAL: Duration = Duration::from_millis(100);
/// Entries with this total size are applied without waiting, while they are still in memory.
const MAX_BATCH_BYTES: usize = 64 << 10;

/// Decides which appends of one stream keep their commit index.
pub(super) struct FollowerApplyBatcher {
    next_apply: Instant,
    batch_bytes: usize,
}

impl FollowerApplyBatcher {
    pub(super) fn new() -> Self {
        Self { next_apply: Instant::now(), batch_bytes: 0 }
    }

    /// Removes the commit index from the append, unless entries should be applied now.
    pub(super) fn filter_commit_index(&mut self, append: &mut AppendRequestBody, can_delay: bool) {
        let now = Instant::now();
        self.batch_bytes += append.payload_bytes();
        let has_successor = !append.entries.is_empty() && append.leader_commit < append.last_log_id();
        if can_delay && has_successor && now < self.next_apply && self.batch_bytes < MAX_BATCH_BYTES {
            append.leader_commit = None;
        } else {
            *self = Self { next_apply: now + APPLY_INTERVAL, batch_bytes: 0 };
        }
    }
}

#[cfg(test)]
mod tests {
    use bytes::Bytes;
    use openraft::EntryPayload;
    use raft_store::{CommittedLeaderId, Entry, EntryData, LogId, Vote};

    use super::*;

    /// Sends one append every 10 ms for a second, and counts those that keep their commit index.
    async fn count_commits(entry_bytes: Option<usize>, uncommitted: u64, can_delay: bool) -> usize {
        let log_id = |index| LogId::new(CommittedLeaderId { term: 1 }, index);
        let (mut batcher, mut commits) = (FollowerApplyBatcher::new(), 0);
        for index in 2..102 {
            let entry = entry_bytes.map(|bytes| Entry {
                log_id: log_id(index),
                payload: EntryPayload::Normal(EntryData::new(Bytes::from(vec![0; bytes]))),
            });
            let mut append = AppendRequestBody {
                vote: Vote::new(1, 1),
                prev_log_id: Some(log_id(index - 1)),
                leader_commit: Some(log_id(index - uncommitted)),
                entries: entry.into_iter().collect(),
            };
            batcher.filter_commit_index(&mut append, can_delay);
            commits += usize::from(append.leader_commit.is_some());
            tokio::time::advance(Duration::from_millis(10)).await;
        }
        commits
    }

    #[tokio::test(start_paused = true)]
    async fn only_small_entries_that_nobody_waits_for_are_applied_in_batches() {
        assert_eq!(count_commits(Some(100), 1, true).await, 10);
        assert_eq!(count_commits(Some(100), 1, false).await, 100, "a reader waits");
        assert_eq!(count_commits(Some(MAX_BATCH_BYTES / 2), 1, true).await, 50, "large entries");
    }

    #[tokio::test(start_paused = true)]
    async fn append_that_may_be_the_last_one_keeps_its_commit_index() {
        assert_eq!(count_commits(Some(100), 0, true).await, 100, "all entries are committed");
        assert_eq!(count_commits(None, 2, true).await, 100, "no entries");
    }
}
