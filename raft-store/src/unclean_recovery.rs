//! Unclean recovery: forces one replica to become the only voter after a majority of its group is permanently
//! lost.
//!
//! Without a quorum the membership change cannot be committed normally, so it is written directly into the
//! surviving replica's log: a vote for itself in a term that no replica has reached, followed by a membership
//! entry that makes it the only member. All existing entries are kept, whether or not they were committed.

use std::collections::{BTreeMap, BTreeSet};

use tokio::sync::oneshot;

use crate::log_store::{RaftGroupLogStore, RaftLogSummary};
use crate::types::{Entry, EntryData, LogPosition, Membership, Payload, ReplicaHostBroker, Vote};
use crate::wal::{Wal, WalError};
use crate::wal_event_observer::GroupReplicaId;

/// Amount added to the highest known term. The lost replicas may have held elections that no surviving
/// replica observed.
const TERM_INCREMENT: u64 = 1_000;

impl Wal {
    /// Durably makes a replica the only member of its group and returns the position of the new membership
    /// entry. The group must not be running. When it is reopened, the replica elects itself.
    ///
    /// `known` holds the highest term that any replica reported and the index of the last entry in this
    /// replica's state machine. `commands` are appended before the membership entry, so the replica never leads
    /// without them. The call is safe to retry after a crash, but the commands may then be applied twice.
    ///
    /// # Errors
    /// [`WalError::UnknownGroup`], [`WalError::ReplicaMismatch`], [`WalError::Corrupt`], or
    /// [`WalError::Failed`] if the WAL has failed.
    pub async fn force_single_voter(
        &self,
        target: GroupReplicaId,
        broker: ReplicaHostBroker,
        known: LogPosition,
        commands: Vec<EntryData>,
    ) -> Result<LogPosition, WalError> {
        let log: RaftGroupLogStore<()> = self.untyped_log(target.group, target.replica)?;
        let RaftLogSummary { vote, mut last, .. } = log.summary();
        if last.map_or(0, |last| last.index) < known.index {
            // A snapshot was installed, but the entries it replaces have not been purged yet.
            log.purge_upto(known)?;
            last = Some(known);
        }
        let terms =
            [vote.map_or(0, |vote| vote.leader_id.term), last.map_or(0, |last| last.term), known.term];
        let term = terms.into_iter().max().unwrap_or(0) + TERM_INCREMENT;
        let first_index = last.map_or(0, |last| last.index + 1);
        let position = LogPosition { term, index: first_index + commands.len() as u64 };
        let nodes = BTreeMap::from([(target.replica, broker)]);
        let membership = Membership::new(vec![BTreeSet::from([target.replica])], nodes);
        let membership = membership.map_err(|error| WalError::Failed { reason: error.to_string() })?;
        // Persist the vote first, as in any election (I2).
        log.set_vote(Vote::new(term, target.replica)).await?;
        let payloads = commands.into_iter().map(Payload::Normal).chain([Payload::Membership(membership)]);
        let entry = |(index, payload)| Entry { log_id: LogPosition { term, index }.log_id(), payload };
        append_and_wait(&log, (first_index..).zip(payloads).map(entry).collect::<Vec<_>>()).await?;
        Ok(position)
    }

    /// Durably writes the initial membership entry of a group, like openraft's `initialize`. openraft refuses
    /// to initialize a replica that has already voted, even if the candidate it voted for is permanently
    /// lost. The group must not be running. Returns false, and writes nothing, if the log already has entries.
    ///
    /// # Errors
    /// Same as [`Wal::force_single_voter`].
    pub async fn initialize_group(
        &self,
        target: GroupReplicaId,
        members: BTreeMap<u64, ReplicaHostBroker>,
    ) -> Result<bool, WalError> {
        let log: RaftGroupLogStore<()> = self.untyped_log(target.group, target.replica)?;
        if log.summary().last.is_some() {
            return Ok(false);
        }
        let members = Membership::new(vec![members.keys().copied().collect()], members);
        let members = members.map_err(|error| WalError::Failed { reason: error.to_string() })?;
        let first = LogPosition { term: 0, index: 0 };
        append_and_wait(&log, [Entry { log_id: first.log_id(), payload: Payload::Membership(members) }])
            .await?;
        Ok(true)
    }
}

async fn append_and_wait(
    log: &RaftGroupLogStore<()>,
    entries: impl IntoIterator<Item = Entry>,
) -> Result<(), WalError> {
    let (sender, receiver) = oneshot::channel();
    let callback = Box::new(move |outcome| drop(sender.send(outcome)));
    log.append_entries(entries, (false, callback))?;
    match receiver.await {
        Ok(Ok(())) => Ok(()),
        Ok(Err(error)) => Err(WalError::Failed { reason: error.to_string() }),
        Err(_) => Err(WalError::Closed),
    }
}
