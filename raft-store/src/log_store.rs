//! openraft's log storage interface for one Raft group, implemented on top of the shared WAL.
//!
//! Appends and votes are written to the WAL in submission order. Reads are served from memory, or from the
//! WAL files for entries that were evicted. Handles are cheap to clone, and clones share the same group
//! state.

use std::fmt::Debug;
use std::io;
use std::marker::PhantomData;
use std::ops::{Bound, RangeBounds, RangeInclusive};
use std::sync::Arc;
use std::sync::atomic::Ordering;

use bytes::Bytes;
use futures::Stream;
use mutant::Mutant;
use openraft::storage::{IOFlushed, LogState, RaftLogStorage};
use openraft::{OptionalSend, RaftLogReader};

use crate::raft_type_codec;
use crate::types::{
    Entry, EntryData, LocalDurabilityNotifier, LogId, LogPosition, Payload, SupportedRaftTypeConfig, Vote,
};
use crate::wal::error::WalError;
use crate::wal::group_state::{EntrySlot, WalGroup, encode_body};
use crate::wal::request::{AppendCallback, CompletionNotifier, WalOp, WalRequest};
use crate::wal::shared_state::WalShared;
use crate::wal_event_observer::{GroupReplicaId, WalEvent};

/// Approximate maximum number of bytes that one read for replication or apply returns.
const READ_BYTES_MAX: u64 = 1 << 20;

/// The log of one Raft group. Implements openraft's log storage and log reader traits.
pub struct RaftGroupLogStore<C> {
    shared: Arc<WalShared>,
    group: Arc<WalGroup>,
    /// If `true`, the stored commit index is hidden from openraft.
    hides_committed: bool,
    /// If `true`, a stream has placeholders instead of normal entries.
    streams_placeholders: bool,
    config: PhantomData<fn() -> C>,
}

impl<C> Clone for RaftGroupLogStore<C> {
    fn clone(&self) -> Self {
        Self {
            shared: Arc::clone(&self.shared),
            group: Arc::clone(&self.group),
            hides_committed: self.hides_committed,
            streams_placeholders: self.streams_placeholders,
            config: PhantomData,
        }
    }
}

impl<C> Debug for RaftGroupLogStore<C> {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("GroupLog").field("group", &self.group.group).finish_non_exhaustive()
    }
}

/// A consistent view of a group's vote and log positions.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct RaftLogSummary {
    /// The latest vote.
    pub vote: Option<Vote>,
    /// The last entry known to be committed.
    pub committed: Option<LogPosition>,
    /// The last entry, or the last purged entry if the log is empty.
    pub last: Option<LogPosition>,
}

/// An entry that has been encoded and checksummed and is ready to be appended.
struct PreparedEntry {
    position: LogPosition,
    payload: Payload,
    kind: u8,
    body: Bytes,
    crc: u32,
    append_id: u64,
    proposed_locally: bool,
}

impl PreparedEntry {
    /// Builds the observer's `Appended` event for this entry.
    fn appended_event(&self, owner: GroupReplicaId) -> WalEvent {
        let voters = match &self.payload {
            Payload::Membership(membership) => Some(membership.get_joint_config().clone()),
            Payload::Blank | Payload::Normal(_) => None,
        };
        let digest = raft_type_codec::digest(self.kind, self.crc);
        WalEvent::Appended { owner, position: self.position, digest, voters }
    }
}

impl<C> RaftGroupLogStore<C> {
    pub(crate) fn new(shared: Arc<WalShared>, group: Arc<WalGroup>) -> Self {
        Self { shared, group, hides_committed: false, streams_placeholders: false, config: PhantomData }
    }

    /// Returns the same log with its stored commit index hidden, for a startup that cannot apply the
    /// committed entries yet. openraft then starts from the state machine's position, and applies the
    /// remaining entries once a leader reports the commit index.
    #[must_use]
    pub fn without_committed(self) -> Self {
        Self { hides_committed: true, ..self }
    }

    /// Returns a handle whose streams of entries must be read through a `PlaceholderLoader`.
    #[must_use]
    pub fn with_placeholders(self) -> Self {
        Self { streams_placeholders: true, ..self }
    }

    /// Returns the ID of the Raft group that this log belongs to.
    #[must_use]
    pub fn group(&self) -> u64 {
        self.group.group
    }

    /// Returns the ID of the replica that this log belongs to.
    #[must_use]
    pub fn replica(&self) -> u64 {
        self.group.replica
    }

    /// Returns the current vote and log positions.
    #[must_use]
    pub fn summary(&self) -> RaftLogSummary {
        let state = self.group.lock();
        let committed = state.committed.max(state.purged).max(state.flush_mark.map(|mark| mark.applied));
        RaftLogSummary { vote: state.vote, committed, last: state.last() }
    }

    /// Returns the first of `entries` that this log holds with the same term and index, but different content.
    /// That is only possible if a term had two elections, because a voter lost its vote.
    #[must_use]
    pub fn find_different_entry(&self, entries: &[Entry]) -> Option<LogPosition> {
        entries.iter().find_map(|entry| {
            let position = LogPosition::from_log_id(&entry.log_id);
            let stored = self.group.lock().slot(position.index).map(|slot| (slot.term, slot.body_crc));
            // No leader wrote the initial membership in term 0.
            let (_, crc) = stored.filter(|(term, _)| *term == position.term && *term > 0)?;
            (crc != crc32c::crc32c(&encode_body(&entry.payload).1)).then_some(position)
        })
    }

    /// Appends entries. They are readable when this function returns, and the callback in `completion` is
    /// called once they are durable.
    pub(crate) fn append_entries(
        &self,
        entries: impl IntoIterator<Item = Entry>,
        completion: (bool, AppendCallback),
    ) -> Result<(), WalError> {
        let (coalesce, callback) = completion;
        let mut tokens = Vec::new();
        let prepared = self.prepare(entries, &mut tokens).and_then(|encoded| {
            self.push_slots(&encoded)?;
            Ok(encoded)
        });
        let encoded = match prepared {
            Ok(encoded) => encoded,
            Err(error) => {
                callback(Err(io::Error::other(error.to_string())));
                return Err(error);
            }
        };
        if encoded.is_empty() {
            callback(Ok(()));
            return Ok(());
        }
        let last = encoded.len() - 1;
        let mut completion =
            Some(CompletionNotifier::Append { group: self.group.group, coalesce, callback, tokens });
        let requests = encoded.into_iter().enumerate().map(|(position, entry)| WalRequest {
            op: WalOp::Entry {
                group: Arc::clone(&self.group),
                index: entry.position.index,
                term: entry.position.term,
                kind: entry.kind,
                append_id: entry.append_id,
                body: entry.body,
                crc: entry.crc,
                relocated: false,
                proposed_locally: entry.proposed_locally,
            },
            completion: if position == last {
                completion.take().unwrap_or(CompletionNotifier::Ignore)
            } else {
                CompletionNotifier::Ignore
            },
        });
        self.shared.queue.push(requests)
    }

    /// Encodes entries. The checksum is computed here, on the group's own thread, to offload the single WAL
    /// writer.
    fn prepare(
        &self,
        entries: impl IntoIterator<Item = Entry>,
        tokens: &mut Vec<(LogPosition, Arc<LocalDurabilityNotifier>)>,
    ) -> Result<Vec<PreparedEntry>, WalError> {
        let max = self.shared.config.max_body_bytes();
        let mut encoded = Vec::new();
        for entry in entries {
            let position = LogPosition::from_log_id(&entry.log_id);
            let mut payload = entry.payload;
            let (mut known_crc, mut proposed_locally) = (None, false);
            if let Payload::Normal(data) = &mut payload {
                (known_crc, proposed_locally) = (data.crc, data.durable_token.is_some());
                // The token is not part of the entry, so readers of the log must not see it.
                tokens.extend(data.durable_token.take().map(|token| (position, token)));
            }
            let (kind, body) = encode_body(&payload);
            if body.len() as u64 > max {
                return Err(WalError::EntryTooLarge { bytes: body.len() as u64, max });
            }
            let crc = known_crc.unwrap_or_else(|| crc32c::crc32c(&body));
            encoded.push(PreparedEntry {
                position,
                payload,
                kind,
                body,
                crc,
                append_id: self.shared.next_append_id(),
                proposed_locally,
            });
        }
        Ok(encoded)
    }

    fn push_slots(&self, encoded: &[PreparedEntry]) -> Result<(), WalError> {
        let group = self.group.group;
        let mut cached = 0;
        let mut state = self.group.lock();
        if state.deleted {
            return Err(WalError::UnknownGroup { group });
        }
        let mut expected = state.next_index();
        for entry in encoded {
            let index = entry.position.index;
            if let Some(next) = expected.filter(|next| *next != index) {
                return Err(WalError::NonContiguousAppend { group, index, expected: next });
            }
            expected = Some(index.saturating_add(1));
        }
        for entry in encoded {
            assert!(
                entry.body.len() as u64 <= self.shared.config.max_body_bytes(),
                "each entry must fit into a single write"
            );
            let slot = EntrySlot {
                term: entry.position.term,
                append_id: entry.append_id,
                location: None,
                payload: Some(entry.payload.clone()),
                kind: entry.kind,
                body_len: u32::try_from(entry.body.len()).unwrap_or(u32::MAX),
                body_crc: entry.crc,
            };
            cached += slot.memory_size();
            state.push(entry.position.index, slot);
        }
        drop(state);
        for entry in encoded {
            self.shared.emit(|| entry.appended_event(self.group.owner()));
        }
        let total = self.shared.cached_bytes.fetch_add(cached, Ordering::Relaxed) + cached;
        self.shared.metrics.cached_bytes.set(total);
        Ok(())
    }

    fn submit(&self, op: WalOp) -> Result<(), WalError> {
        self.shared.queue.push([WalRequest { op, completion: CompletionNotifier::Ignore }])
    }

    async fn read_range(&self, start: u64, end: u64, max_bytes: u64) -> Result<Vec<Entry>, WalError> {
        let entries = self.shared.read(&self.group, start, end, max_bytes).await?;
        let is_consecutive = |a: &Entry, b: &Entry| a.log_id.index + 1 == b.log_id.index;
        assert!(entries.is_sorted_by(is_consecutive), "openraft requires entries with consecutive indexes");
        Ok(entries)
    }

    /// Reads one chunk of committed entries from `index`, which is known to be committed.
    pub(crate) async fn read_committed_from(&self, index: u64) -> Result<Vec<Entry>, WalError> {
        let last = self.group.lock().committed.map_or(index, |committed| committed.index.max(index));
        self.read_range(index, last.saturating_add(1), READ_BYTES_MAX).await
    }

    /// Returns placeholders for the normal entries from `start` that are before `end`, or else the entry at `start`.
    /// openraft takes the response to a membership change from the entry that it has read.
    async fn read_placeholders(&self, start: u64, end: u64) -> Result<Vec<Entry>, WalError> {
        let placeholders: Vec<_> = {
            let state = self.group.lock();
            let placeholder = |index| {
                let slot = state.slot(index).filter(|slot| slot.kind == raft_type_codec::KIND_NORMAL)?;
                let log_id = LogPosition { term: slot.term, index }.log_id();
                Some(Entry { log_id, payload: Payload::Normal(EntryData::default()) })
            };
            (start..end).map_while(placeholder).collect()
        };
        if placeholders.is_empty() {
            self.read_range(start, start + 1, u64::MAX).await
        } else {
            Ok(placeholders)
        }
    }

    /// Fails unless the log ends before index `next`. openraft interprets the end of a stream as the end of
    /// the entries to apply, so a stream must not end early.
    fn ensure_ends_before(&self, next: u64) -> io::Result<()> {
        match self.group.lock().last() {
            Some(last) if next <= last.index => {
                Err(WalError::MissingEntry { group: self.group.group, index: next }.into())
            }
            _ => Ok(()),
        }
    }

    pub(crate) async fn set_vote(&self, vote: Vote) -> Result<(), WalError> {
        {
            let mut state = self.group.lock();
            if state.deleted {
                return Err(WalError::UnknownGroup { group: self.group.group });
            }
            state.vote = Some(vote);
        }
        self.shared.emit(|| WalEvent::Vote { owner: self.group.owner(), vote });
        self.shared.submit_and_wait(WalOp::Vote { group: Arc::clone(&self.group), vote }).await
    }

    fn truncate_from(&self, from: u64) -> Result<(), WalError> {
        let freed = self.group.lock().truncate(from);
        self.shared.release_cache_bytes(freed);
        self.shared.emit(|| WalEvent::Truncated { owner: self.group.owner(), from });
        self.submit(WalOp::Truncate { group: Arc::clone(&self.group), from })
    }

    pub(crate) fn purge_upto(&self, mut upto: LogPosition) -> Result<(), WalError> {
        if mutant::is_active(Mutant::PurgeOneTooFar)
            && let Some(slot) = self.group.lock().slot(upto.index + 1)
        {
            upto = LogPosition { term: slot.term, index: upto.index + 1 };
        }
        let freed = self.group.lock().purge(upto);
        self.shared.release_cache_bytes(freed);
        self.shared.emit(|| WalEvent::Purged { owner: self.group.owner(), upto });
        self.submit(WalOp::Purge { group: Arc::clone(&self.group), upto })
    }

    /// Returns the last log ID of each term in the range.
    ///
    /// This matches what openraft's default implementation returns in the pinned version, although its
    /// documentation says that the first log ID is returned.
    fn key_log_ids(&self, first: u64, last: u64) -> Result<Vec<LogId>, WalError> {
        let state = self.group.lock();
        let mut keys = Vec::new();
        let mut previous: Option<LogPosition> = None;
        for index in first..=last {
            let missing = WalError::MissingEntry { group: self.group.group, index };
            let term = state.slot(index).ok_or(missing)?.term;
            keys.extend(previous.filter(|previous| previous.term != term).map(LogPosition::log_id));
            previous = Some(LogPosition { term, index });
        }
        keys.extend(previous.map(LogPosition::log_id));
        Ok(keys)
    }
}

fn half_open_bounds(range: &impl RangeBounds<u64>) -> (u64, u64) {
    let start = match range.start_bound() {
        Bound::Included(start) => *start,
        Bound::Excluded(before) => before.saturating_add(1),
        Bound::Unbounded => 0,
    };
    let end = match range.end_bound() {
        Bound::Included(last) => last.saturating_add(1),
        Bound::Excluded(end) => *end,
        Bound::Unbounded => u64::MAX,
    };
    (start, end)
}

impl<C: SupportedRaftTypeConfig> RaftLogReader<C> for RaftGroupLogStore<C> {
    async fn try_get_log_entries<RB: RangeBounds<u64> + Clone + Debug + OptionalSend>(
        &mut self,
        range: RB,
    ) -> Result<Vec<Entry>, io::Error> {
        let (start, end) = half_open_bounds(&range);
        Ok(self.read_range(start, end, u64::MAX).await?)
    }

    async fn limited_get_log_entries(&mut self, start: u64, end: u64) -> Result<Vec<Entry>, io::Error> {
        if start >= end {
            return Ok(Vec::new());
        }
        let mut entries = self.read_range(start, end, READ_BYTES_MAX).await?;
        // Returning entries that start after `start` would leave a gap in a follower's log. On an empty
        // result, openraft sends a heartbeat and retries. This happens when a deposed leader is still
        // replicating while its log is truncated, just before it learns that it was deposed.
        if entries.first().is_some_and(|first| first.log_id.index != start) {
            entries.clear();
        }
        Ok(entries)
    }

    async fn entries_stream<RB>(
        &mut self,
        range: RB,
    ) -> impl Stream<Item = Result<Entry, io::Error>> + OptionalSend
    where
        RB: RangeBounds<u64> + Clone + Debug + OptionalSend,
    {
        let (start, end) = half_open_bounds(&range);
        // Read in chunks, because the entries may not fit in memory.
        let chunks = futures::stream::try_unfold((self.clone(), start), move |(log, next)| async move {
            if next >= end {
                return Ok::<_, io::Error>(None);
            }
            let entries = if log.streams_placeholders {
                log.read_placeholders(next, end).await?
            } else {
                log.read_range(next, end, READ_BYTES_MAX).await?
            };
            let first = entries.first().map(|first| first.log_id.index);
            let Some(next_start) = entries.last().map(|last| last.log_id.index.saturating_add(1)) else {
                return log.ensure_ends_before(next).map(|()| None);
            };
            if first != Some(next) {
                return Err(WalError::MissingEntry { group: log.group(), index: next }.into());
            }
            Ok(Some((futures::stream::iter(entries.into_iter().map(Ok)), (log, next_start))))
        });
        Box::pin(futures::TryStreamExt::try_flatten(chunks))
    }

    async fn read_vote(&mut self) -> Result<Option<Vote>, io::Error> {
        Ok(self.group.lock().vote)
    }

    async fn get_key_log_ids(&mut self, range: RangeInclusive<LogId>) -> Result<Vec<LogId>, io::Error> {
        Ok(self.key_log_ids(range.start().index, range.end().index)?)
    }
}

impl<C: SupportedRaftTypeConfig> RaftLogStorage<C> for RaftGroupLogStore<C> {
    type LogReader = Self;

    async fn get_log_state(&mut self) -> Result<LogState<C>, io::Error> {
        let state = self.group.lock();
        Ok(LogState {
            last_purged_log_id: state.purged.map(LogPosition::log_id),
            last_log_id: state.last().map(LogPosition::log_id),
        })
    }

    async fn get_log_reader(&mut self) -> Self::LogReader {
        self.clone()
    }

    async fn save_vote(&mut self, vote: &Vote) -> Result<(), io::Error> {
        Ok(self.set_vote(*vote).await?)
    }

    async fn save_committed(&mut self, committed: Option<LogId>) -> Result<(), io::Error> {
        let Some(mut committed) = committed.as_ref().map(LogPosition::from_log_id) else { return Ok(()) };
        let mut state = self.group.lock();
        if mutant::is_active(Mutant::CommittedTooFar) {
            committed = state.last().unwrap_or(committed);
        }
        state.committed = Some(committed);
        drop(state);
        self.shared.schedule_commit_hint(&self.group);
        self.shared.emit(|| WalEvent::Committed { owner: self.group.owner(), upto: committed });
        Ok(())
    }

    async fn read_committed(&mut self) -> Result<Option<LogId>, io::Error> {
        let committed = self.group.lock().committed.filter(|_| !self.hides_committed);
        Ok(committed.map(LogPosition::log_id))
    }

    async fn append<I>(&mut self, entries: I, callback: IOFlushed<C>) -> Result<(), io::Error>
    where
        I: IntoIterator<Item = Entry> + OptionalSend,
        I::IntoIter: OptionalSend,
    {
        // `Notify` callbacks act as watermarks, so only the newest one needs to be called. Every other
        // callback has its own waiter.
        let coalesce = matches!(callback, IOFlushed::Notify(_));
        let callback: AppendCallback = Box::new(move |result| callback.io_completed(result));
        Ok(self.append_entries(entries, (coalesce, callback))?)
    }

    async fn truncate_after(&mut self, last_log_id: Option<LogId>) -> Result<(), io::Error> {
        let from = last_log_id.map_or(0, |last| last.index.saturating_add(1));
        Ok(self.truncate_from(from)?)
    }

    async fn purge(&mut self, log_id: LogId) -> Result<(), io::Error> {
        Ok(self.purge_upto(LogPosition::from_log_id(&log_id))?)
    }
}
