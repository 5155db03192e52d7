//! Unclean recovery: forces one replica to become the only voter after a majority of its group is permanently
//! lost.
//!
//! Without a quorum the membership change cannot be committed normally, so it is written directly into the
//! surviving replica's log: a vote for itself in a term that no replica has reached, followed by a membership
//! entry that makes it the only member. All existing entries are kept, whether or not they were committed.

use std::collections::{BTreeMap, BTreeSet};

use tokio::sync::oneshot;

use crate::log_store::GroupLog;
use crate::observe::GroupReplica;
use crate::types::{BrokerRef, Entry, EntryData, LogPosition, Membership, Payload, Vote};
use crate::wal::{Wal, WalError};

/// Amount added to the highest known term. The lost replicas may have held elections that no surviving
/// replica observed.
const TERMS_AHEAD: u64 = 1_000;

impl Wal {
    /// Durably makes a replica the only member of its group and returns the position of the new membership
    /// entry. The group must not be running. When it is reopened, the replica elects itself.
    ///
    /// `known` holds the highest term that any replica reported and the index of the last entry in this
    /// replica's state machine. `next_entry` is appended directly after the membership entry, before any
    /// entry that a leader may propose. A crash during this call leaves the group unchanged except for its
    /// term, and the call is always safe to retry.
    ///
    /// # Errors
    /// [`WalError::UnknownGroup`], [`WalError::ReplicaMismatch`], [`WalError::Corrupt`], or
    /// [`WalError::Failed`] if the WAL has failed.
    pub async fn go_on_alone(
        &self,
        of: GroupReplica,
        broker: BrokerRef,
        known: LogPosition,
        then: Option<EntryData>,
    ) -> Result<LogPosition, WalError> {
        let log: GroupLog<()> = self.any_log(of.group, of.replica)?;
        let (vote, mut last) = log.end();
        if last.map_or(0, |last| last.index) < known.index {
            // A snapshot was installed, but the entries it replaces have not been purged yet.
            log.purge_upto(known)?;
            last = Some(known);
        }
        let terms =
            [vote.map_or(0, |vote| vote.leader_id.term), last.map_or(0, |last| last.term), known.term];
        let term = terms.into_iter().max().unwrap_or(0) + TERMS_AHEAD;
        let position = LogPosition { term, index: last.map_or(0, |last| last.index + 1) };
        let nodes = BTreeMap::from([(of.replica, broker)]);
        let alone = Membership::new(vec![BTreeSet::from([of.replica])], nodes);
        let alone = alone.map_err(|error| WalError::Failed { reason: error.to_string() })?;
        // Persist the vote first, as in any election (I2).
        log.set_vote(Vote::new(term, of.replica)).await?;
        let after = LogPosition { index: position.index + 1, ..position };
        let entry = Entry { log_id: position.log_id(), payload: Payload::Membership(alone) };
        let then = then.map(|data| Entry { log_id: after.log_id(), payload: Payload::Normal(data) });
        append(&log, [entry].into_iter().chain(then)).await?;
        Ok(position)
    }

    /// Durably writes the initial membership entry of a group, like openraft's `initialize`. openraft refuses
    /// to initialize a replica that has already voted, even if the candidate it voted for is permanently
    /// lost. The group must not be running.
    ///
    /// # Errors
    /// Same as [`Wal::force_single_voter`]. Returns [`WalError::Failed`] if the log already has entries.
    pub async fn begin_group(
        &self,
        of: GroupReplica,
        members: BTreeMap<u64, BrokerRef>,
    ) -> Result<(), WalError> {
        let log: GroupLog<()> = self.any_log(of.group, of.replica)?;
        if let (_, Some(last)) = log.end() {
            return Err(WalError::Failed {
                reason: format!("the group is already initialized: its log ends at {last:?}"),
            });
        }
        let members = Membership::new(vec![members.keys().copied().collect()], members);
        let members = members.map_err(|error| WalError::Failed { reason: error.to_string() })?;
        let first = LogPosition { term: 0, index: 0 };
        append(&log, [Entry { log_id: first.log_id(), payload: Payload::Membership(members) }]).await
    }
}

async fn append(log: &GroupLog<()>, entries: impl IntoIterator<Item = Entry>) -> Result<(), WalError> {
    let (done, written) = oneshot::channel();
    let callback = Box::new(move |outcome| drop(done.send(outcome)));
    log.append_entries(entries, (false, callback))?;
    match written.await {
        Ok(Ok(())) => Ok(()),
        Ok(Err(error)) => Err(WalError::Failed { reason: error.to_string() }),
        Err(_) => Err(WalError::Closed),
    }
}
