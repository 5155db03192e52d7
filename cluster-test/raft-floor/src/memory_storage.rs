//! The cheapest log and state machine that openraft accepts. The log is never purged, so there are no snapshots.

use std::fmt::Debug;
use std::io;
use std::ops::RangeBounds;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use futures::{Stream, TryStreamExt};
use openraft::storage::{EntryResponder, IOFlushed, LogState, RaftLogStorage, RaftStateMachine};
use openraft::{RaftLogReader, RaftSnapshotBuilder, SnapshotMeta};
use raft_store::{
    CommittedLeaderId, Entry, EntryData, LeaderId, LogId, Membership, ReplicaHostBroker, StoredMembership,
    Vote,
};

openraft::declare_raft_types!(
    pub(crate) TypeConfig: D = EntryData, R = (), Node = ReplicaHostBroker, LeaderId = LeaderId
);

pub(crate) type Snapshot = openraft::storage::Snapshot<CommittedLeaderId, Membership, ()>;

#[derive(Clone, Default)]
pub(crate) struct MemoryLog(Arc<Mutex<Vec<Entry>>>);

impl MemoryLog {
    fn entries(&self) -> MutexGuard<'_, Vec<Entry>> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

fn position(index: u64) -> usize {
    usize::try_from(index).unwrap_or(usize::MAX)
}

impl RaftLogReader<TypeConfig> for MemoryLog {
    async fn try_get_log_entries<R: RangeBounds<u64> + Debug>(&mut self, range: R) -> io::Result<Vec<Entry>> {
        let range = (range.start_bound().cloned().map(position), range.end_bound().cloned().map(position));
        self.entries().get(range).map(<[Entry]>::to_vec).ok_or(io::ErrorKind::NotFound.into())
    }

    async fn read_vote(&mut self) -> io::Result<Option<Vote>> {
        Ok(None)
    }
}

impl RaftLogStorage<TypeConfig> for MemoryLog {
    type LogReader = Self;

    async fn get_log_state(&mut self) -> io::Result<LogState<TypeConfig>> {
        Ok(LogState { last_purged_log_id: None, last_log_id: self.entries().last().map(|last| last.log_id) })
    }

    async fn get_log_reader(&mut self) -> Self {
        self.clone()
    }

    async fn save_vote(&mut self, _: &Vote) -> io::Result<()> {
        Ok(())
    }

    async fn append<I>(&mut self, entries: I, callback: IOFlushed<TypeConfig>) -> io::Result<()>
    where
        I: IntoIterator<Item = Entry>,
    {
        self.entries().extend(entries);
        callback.io_completed(Ok(()));
        Ok(())
    }

    async fn truncate_after(&mut self, last: Option<LogId>) -> io::Result<()> {
        self.entries().truncate(last.map_or(0, |last| position(last.index + 1)));
        Ok(())
    }

    async fn purge(&mut self, _: LogId) -> io::Result<()> {
        Err(io::ErrorKind::Unsupported.into())
    }
}

pub(crate) struct DiscardingStateMachine;

impl RaftStateMachine<TypeConfig> for DiscardingStateMachine {
    type SnapshotData = ();
    type SnapshotBuilder = Self;

    /// openraft asks only at the start.
    async fn applied_state(&mut self) -> io::Result<(Option<LogId>, StoredMembership)> {
        Ok((None, StoredMembership::default()))
    }

    async fn apply<S>(&mut self, mut entries: S) -> io::Result<()>
    where
        S: Stream<Item = io::Result<EntryResponder<TypeConfig>>> + Unpin,
    {
        while let Some((_, responder)) = entries.try_next().await? {
            if let Some(responder) = responder {
                responder.send(());
            }
        }
        Ok(())
    }

    async fn get_snapshot_builder(&mut self) -> Self {
        Self
    }

    async fn install_snapshot(
        &mut self,
        _: &SnapshotMeta<CommittedLeaderId, Membership>,
        (): (),
    ) -> io::Result<()> {
        Err(io::ErrorKind::Unsupported.into())
    }

    async fn get_current_snapshot(&mut self) -> io::Result<Option<Snapshot>> {
        Ok(None)
    }
}

impl RaftSnapshotBuilder<TypeConfig> for DiscardingStateMachine {
    type SnapshotData = ();

    async fn build_snapshot(&mut self) -> io::Result<Snapshot> {
        Err(io::ErrorKind::Unsupported.into())
    }
}
