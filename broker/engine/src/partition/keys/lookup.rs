//! Linearizable key lookups on a replica.

use std::time::Duration;

use bytes::Bytes;
use mutant::Mutant;
use partition_log::LogError;
use tokio::time::{Instant, timeout, timeout_at};
use wire::api_error::ApiError;
use wire::error_code::ErrorCode;
use wire::ids::{Offset, ProducerId};
use wire::record::OwnedRecord;

use super::key_search::{KeySearch, KeyState, MAX_SCAN_BYTES, bytes_to_end};
use super::log_scan::{KeySearchError, ReadMode};
use crate::partition::fetch::log_reads::no_quorum_error;
use crate::partition::replica::Replica;
use crate::partition::transaction::state::OngoingTransaction;
use crate::transaction::ProducerIdentity;

/// Maximum wait for progress before the state is checked again, and the retry delay suggested to clients.
const RECHECK_INTERVAL_MS: u32 = 100;
const RECHECK_INTERVAL: Duration = Duration::from_millis(RECHECK_INTERVAL_MS as u64);

impl Replica {
    /// Confirms leadership with a quorum, and returns the log end offset. A lookup on any replica that has
    /// reached this offset sees every write that was acknowledged before the call. Concurrent calls share
    /// confirmations.
    ///
    /// # Errors
    /// As [`Replica::read_index`].
    pub async fn confirm_log_end(&self, deadline: Instant) -> Result<Offset, ApiError> {
        if !(mutant::is_active(Mutant::UnconfirmedLookup) && self.is_leader()) {
            let joined = timeout_at(deadline, self.read_index_rounds.join()).await;
            if let Some(mut round) = joined.map_err(|_| no_quorum_error())? {
                // Boxed, because most lookups run no round.
                Box::pin(self.read_index_with(round.quorum_mut(), deadline)).await?;
                round.confirm();
            }
        }
        Ok(self.core().log.lock().end())
    }

    /// True if a lookup would have to wait for the indexer.
    #[must_use]
    pub fn is_indexing(&self) -> bool {
        let KeySearch { unindexed_start, end, .. } = KeySearch::new(self.core());
        unindexed_start < end && bytes_to_end(self.core(), unindexed_start) > MAX_SCAN_BYTES
    }

    /// Returns the newest committed record of a key, unless it is a tombstone or has expired. `min_end` is the
    /// result of [`Replica::confirm_log_end`] on the leader.
    ///
    /// # Errors
    /// [`ErrorCode::NotReady`] if the replica or its index has not caught up by the deadline;
    /// [`ErrorCode::StorageFault`].
    ///
    /// # Cancel safety
    /// Changes nothing; can be dropped at any time.
    pub async fn lookup_key(
        &self,
        key: &Bytes,
        min_end: Offset,
        deadline: Instant,
    ) -> Result<Option<OwnedRecord>, ApiError> {
        if self.core().log.high_watermark.get() < min_end {
            let last = min_end.0 - 1;
            let reached = timeout_at(deadline, self.core().log.high_watermark.wait_past(Offset(last))).await;
            reached.map_err(|_| self.not_ready_error("the replica has not caught up with its leader"))?;
        }
        loop {
            let (state, end) = self.search_key(key, deadline).await?;
            if !self.has_decided_transaction(&state.pending, deadline).await? {
                return Ok(state.record);
            }
            self.wait_for_transaction(end, deadline).await?;
        }
    }

    /// Returns the state of a key on this replica, and a log end offset up to which that state is complete.
    pub(super) async fn search_key(
        &self,
        key: &Bytes,
        deadline: Instant,
    ) -> Result<(KeyState, Offset), ApiError> {
        let key = key.clone();
        self.run_search(deadline, move |search, mode| search.find(&key, mode)).await
    }

    /// Repeats `find` until it has run on a log from which no records were removed meanwhile. Also returns the
    /// end offset of that log.
    pub(super) async fn run_search<T: Send + 'static>(
        &self,
        deadline: Instant,
        find: impl Fn(&KeySearch, ReadMode) -> Result<T, KeySearchError> + Clone + Send + Sync + 'static,
    ) -> Result<(T, Offset), ApiError> {
        let core = self.core();
        let mut progress = core.indexed.subscribe();
        loop {
            let search = KeySearch::new(core);
            let reason = if core.log.needs_compaction() {
                "the replica is being compacted"
            } else {
                let (find, reader) = (find.clone(), search.reader.clone());
                let (start, end, bounds) = (search.unindexed_start, search.end, search.removal_bounds);
                let found = match find(&search, ReadMode::Inline) {
                    Ok(state) => Ok(state),
                    Err(_) => core.io.run(move || find(&search, ReadMode::Blocking)).await,
                };
                match found {
                    Ok(state) if core.log.lock().removal_bounds() == bounds => return Ok((state, end)),
                    Ok(_) | Err(KeySearchError::Log(LogError::OffsetOutOfRange { .. })) => {
                        "records were removed during the lookup"
                    }
                    Err(KeySearchError::IndexBehind | KeySearchError::WouldBlock) => {
                        self.describe_index_lag(start)
                    }
                    Err(KeySearchError::Index(error)) if error.is_transient() => {
                        "the broker has too many open files to read the key index"
                    }
                    Err(KeySearchError::Index(_)) => "the key index is being rebuilt",
                    Err(KeySearchError::Log(error)) => return Err(self.storage_fault(&reader, &error).await),
                    Err(KeySearchError::Record(error)) => return Err(error.into()),
                }
            };
            if Instant::now() >= deadline || core.stop.is_cancelled() {
                return Err(self.not_ready_error(reason));
            }
            drop(timeout(RECHECK_INTERVAL, progress.changed()).await);
        }
    }

    fn describe_index_lag(&self, unindexed_start: Offset) -> &'static str {
        if unindexed_start >= self.last_stable_offset() {
            "the newest records cannot be indexed until an open transaction ends"
        } else if self.core().disk_guard.rejects_produce() {
            "the broker has too little disk space to build the key index"
        } else {
            "the key index is being built"
        }
    }

    /// True if a transaction that has written the key has ended, but its marker has not been applied here. Its
    /// producer may already have been told that it is committed.
    pub(super) async fn has_decided_transaction(
        &self,
        pending: &[(ProducerId, OngoingTransaction)],
        deadline: Instant,
    ) -> Result<bool, ApiError> {
        if pending.is_empty() {
            return Ok(false);
        }
        let metadata = &self.core().metadata;
        let refreshed = metadata.refresh(deadline).await;
        refreshed
            .map_err(|_| self.not_ready_error("the state of a transaction that wrote the key is unknown"))?;
        let (image, partition) = (metadata.image(), self.topic_partition());
        Ok(pending.iter().any(|(id, open)| {
            let producer = ProducerIdentity { id: *id, epoch: open.epoch };
            image.transactions.open_transaction_number(producer, &partition).ok() != Some(open.number)
        }))
    }

    /// Waits until the log may have a transaction marker at or after `end`.
    pub(crate) async fn wait_for_transaction(&self, end: Offset, deadline: Instant) -> Result<(), ApiError> {
        if Instant::now() >= deadline {
            return Err(self.not_ready_error("a transaction that wrote the key has not completed"));
        }
        let log = &self.core().log;
        // An older open transaction holds back the last stable offset, so any append may be the marker. The
        // sleep limits the rate of searches while the partition has many other writes.
        let appended = timeout(RECHECK_INTERVAL, log.high_watermark.wait_past(end));
        tokio::select! {
            biased;
            _ = log.last_stable_offset.wait_past(log.last_stable_offset.get().min(end)) => {}
            _ = futures::future::join(appended, tokio::time::sleep(RECHECK_INTERVAL / 20)) => {}
        }
        Ok(())
    }

    fn not_ready_error(&self, reason: &str) -> ApiError {
        ApiError::new(ErrorCode::NotReady, format!("the key cannot be looked up in {} yet", self.name()))
            .reason(reason)
            .retry_after_ms(RECHECK_INTERVAL_MS)
    }
}
