//! Lets one replica go on alone, after most replicas of its group were lost for good.
//!
//! No majority can agree on that change of members, so it is written into the log of the one that stays: a vote
//! for itself in a term that nobody reached, and behind the last entry one that makes it the only member. What the
//! log has before stays, committed or not.

use std::collections::{BTreeMap, BTreeSet};

use tokio::sync::oneshot;

use crate::log_store::GroupLog;
use crate::observe::GroupReplica;
use crate::types::{BrokerRef, Entry, EntryData, LogPosition, Membership, Payload, Vote};
use crate::wal::{Wal, WalError};

/// The new term is so far above every known one, for the lost replicas may have held elections that nobody else
/// heard of.
const TERMS_AHEAD: u64 = 1_000;

impl Wal {
    /// Makes a replica the only member of its group, durably, and returns the position of the entry that says so.
    /// The group must not run meanwhile; when it is opened again it elects itself.
    ///
    /// `known` is the highest term that anybody told of, and the last entry that the replica's state machine has.
    /// `then` is the first entry behind the change, before any that a leader may propose.
    /// A crash on the way leaves the group as it was, but for its term; calling this again is always right.
    ///
    /// # Errors
    /// [`WalError::UnknownGroup`], [`WalError::OtherReplica`] or [`WalError::Damaged`], or that the WAL failed.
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
            // A snapshot was installed, and the entries that it replaces were not purged yet.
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
        // The vote first, as in any election (I2).
        log.set_vote(Vote::new(term, of.replica)).await?;
        let after = LogPosition { index: position.index + 1, ..position };
        let entry = Entry { log_id: position.log_id(), payload: Payload::Membership(alone) };
        let then = then.map(|data| Entry { log_id: after.log_id(), payload: Payload::Normal(data) });
        append(&log, [entry].into_iter().chain(then)).await?;
        Ok(position)
    }

    /// Begins the log of a group with its first members, durably, as Raft does when it is told to. Raft refuses that to a replica that has voted,
    /// also if whoever asked for its vote is lost. The group must not run meanwhile.
    ///
    /// # Errors
    /// As [`Wal::go_on_alone`]; [`WalError::Failed`] if the log has entries.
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
