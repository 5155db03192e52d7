//! **Durability:** recovery after a restart finds every vote that was sent or persisted and every durable
//! entry, and no entry that was removed earlier. A replica on an intact disk never loses data (I2, I3, I4).

use std::collections::{BTreeMap, BTreeSet};

use engine::runtime::InternalBrokerEvent;
use raft_store::{GroupReplicaId, LogPosition, RecoveredEntry, Vote, WalEvent};

use super::log_model::{ClusterRaftLogModel, ReplicaLogModel};
use super::{Invariant, ObservedEvent};

/// Corruption near the end of the log is indistinguishable from a write torn by a power failure. Recovery is
/// only required to detect corruption that is at least this many writes from the end.
const TORN_TAIL_WRITES: u64 = 6;

#[derive(Debug, Default)]
pub(super) struct DurabilityInvariant {
    /// The replicas whose logs the current recovery has reported, keyed by broker.
    recovered: BTreeMap<u32, BTreeSet<GroupReplicaId>>,
}

impl Invariant for DurabilityInvariant {
    fn check(&mut self, logs: &ClusterRaftLogModel, observed: &ObservedEvent<'_>) -> Result<(), String> {
        match observed.event {
            InternalBrokerEvent::Wal(event @ WalEvent::Recovered { owner: replica, .. }) => {
                self.recovered.entry(observed.broker).or_default().insert(*replica);
                logs.log(*replica).map_or(Ok(()), |log| check_recovered_log(logs, log, observed, event))
            }
            InternalBrokerEvent::Wal(WalEvent::Opened) => {
                let recovered_replicas = self.recovered.remove(&observed.broker).unwrap_or_default();
                let missing = logs
                    .on_broker(observed.broker)
                    .find(|(replica, log)| !recovered_replicas.contains(replica) && !log.deleting);
                match missing.filter(|_| observed.disk_intact) {
                    None => Ok(()),
                    Some((replica, _)) => Err(format!("the log of {replica} is missing after a restart")),
                }
            }
            // A broker continues if it cannot write `partition.name`, so a full disk can leave that file missing.
            // A simulated broker also runs for a moment after its disk has lost power.
            InternalBrokerEvent::DamageFound { file, reason, .. }
                if observed.disk_intact
                    && !file.ends_with("partition.name")
                    && !reason.contains("power is off") =>
            {
                Err(format!("a scrub reports {file:?} although the disk is intact: {reason}"))
            }
            InternalBrokerEvent::DataLost { replica, reason } if observed.disk_intact => {
                Err(format!("{replica} is missing durable data although its disk is intact: {reason}"))
            }
            _ => Ok(()),
        }
    }
}

fn check_recovered_log(
    logs: &ClusterRaftLogModel,
    log: &ReplicaLogModel,
    observed: &ObservedEvent<'_>,
    event: &WalEvent,
) -> Result<(), String> {
    let WalEvent::Recovered { owner: replica, vote, purged, committed, applied, corrupt: damaged, entries } =
        event
    else {
        return Ok(());
    };
    if *damaged {
        return match observed.disk_intact {
            true => {
                Err(format!("the log of {replica} was reported as corrupted although its disk is intact"))
            }
            // A corrupted replica never rejoins its group, so there is nothing more to check.
            false => Ok(()),
        };
    }
    // The logs of a wiped broker can only reappear through an old copy of its disk, which the broker rejects.
    if log.damaged || log.lost {
        return Ok(());
    }
    if observed.disk_intact {
        check_vote(log, *vote).map_err(|violation| format!("{replica} {violation}"))?;
    }
    let writes = logs.brokers.get(&observed.broker).map_or(0, |broker| broker.writes);
    let must_survive = |write: u64| observed.disk_intact || write + TORN_TAIL_WRITES <= writes;
    check_entries(log, *purged, entries, observed.disk_intact, must_survive)
        .map_err(|violation| format!("{replica} {violation}"))?;
    // A replica may know that an entry is committed before its own disk has that entry, or while the disk
    // still has an older leader's entry at that index. In both cases, a restart may lose that commit
    // position.
    let min_committed = log.committed_durable.and_then(|hint| {
        let last_durable = log.disk.range(..=hint.index).next_back();
        let same_term_index =
            last_durable.filter(|(_, durable)| durable.entry.term == hint.term).map(|(index, _)| *index);
        same_term_index.max(index(log.purged).min(Some(hint.index)))
    });
    if observed.disk_intact && index(*committed) < min_committed {
        return Err(format!(
            "{replica} had commit index {min_committed:?}, but recovered {committed:?} after a restart"
        ));
    }
    if observed.disk_intact && index(*applied) < index(log.flushed) && replica.group != 0 {
        return Err(format!(
            "{replica} had flushed its files up to {:?}, but recovered {applied:?} after a restart",
            log.flushed
        ));
    }
    Ok(())
}

fn index(position: Option<LogPosition>) -> Option<u64> {
    position.map(|position| position.index)
}

fn check_vote(log: &ReplicaLogModel, recovered_vote: Option<Vote>) -> Result<(), String> {
    let Some(promised) = log.binding_vote.filter(|promised| promised.leader_id.term > 0) else {
        return Ok(());
    };
    let is_preserved = recovered_vote.is_some_and(|recovered_vote| {
        let same_term = recovered_vote.leader_id.term == promised.leader_id.term;
        // An elected leader takes precedence over the candidate that this replica voted for in the same term.
        // The replica was persisting that leader when it stopped.
        let elected =
            same_term && recovered_vote.committed && !promised.committed && log.vote == Some(recovered_vote);
        recovered_vote.leader_id.term > promised.leader_id.term
            || recovered_vote.leader_id == promised.leader_id
            || elected
    });
    if is_preserved {
        Ok(())
    } else {
        Err(format!("had voted {promised}, but recovered {recovered_vote:?} after a restart"))
    }
}

fn check_entries(
    log: &ReplicaLogModel,
    purged: Option<LogPosition>,
    entries: &[RecoveredEntry],
    disk_intact: bool,
    must_survive: impl Fn(u64) -> bool,
) -> Result<(), String> {
    // Purged entries may reappear if the newest checkpoint is corrupted and an older file still contains
    // them.
    let may_reappear = |entry: &RecoveredEntry| !disk_intact && Some(entry.position) <= log.purged;
    if let Some(unexpected) = entries.iter().find(|entry| !log.may_recover(entry) && !may_reappear(entry)) {
        return Err(format!("recovered entry {}, which it had removed or never stored", unexpected.position));
    }
    let recovered_terms: BTreeMap<u64, u64> =
        entries.iter().map(|entry| (entry.position.index, entry.position.term)).collect();
    let first = purged.map_or(0, |purged| purged.index + 1);
    let lost = log.disk.range(first..).find(|(index, durable)| {
        let is_preserved = recovered_terms.get(index) == Some(&durable.entry.term);
        !is_preserved && !log.is_being_truncated(**index) && must_survive(durable.write_number)
    });
    match lost {
        None => Ok(()),
        Some((index, durable)) => Err(format!("lost durable entry {}.{index}", durable.entry.term)),
    }
}

#[cfg(test)]
mod tests {
    use super::super::scenario::{InvariantFixture, recovered, vote};
    use super::*;

    fn scenario() -> InvariantFixture {
        let mut scenario = InvariantFixture::new(DurabilityInvariant::default());
        scenario.assert_ok(
            1,
            InternalBrokerEvent::Wal(WalEvent::Created { owner: InvariantFixture::replica(1) }),
        );
        for index in 1..=2 {
            scenario.assert_ok(1, InvariantFixture::appended(1, (1, index), 7));
            scenario.assert_ok(1, InvariantFixture::durable(1, (1, index), 7));
        }
        scenario
    }

    #[test]
    fn lost_entry_is_violation_only_if_it_was_durable() {
        let mut scenario = scenario();
        scenario.assert_ok(1, InvariantFixture::appended(1, (1, 3), 7));
        scenario.restart();
        scenario.assert_ok(1, recovered(1, None, &[(1, 1, 7), (1, 2, 7)]));
        scenario.restart();
        scenario.assert_violation(1, recovered(1, None, &[(1, 1, 7)]), "lost durable entry 1.2");
    }

    #[test]
    fn reappearing_truncated_entry_is_detected() {
        let mut scenario = scenario();
        scenario.assert_ok(
            1,
            InternalBrokerEvent::Wal(WalEvent::Truncated { owner: InvariantFixture::replica(1), from: 1 }),
        );
        scenario.assert_ok(1, InvariantFixture::appended(1, (2, 1), 8));
        scenario.assert_ok(1, InvariantFixture::durable(1, (2, 1), 8));
        scenario.restart();
        scenario.assert_violation(
            1,
            recovered(1, None, &[(2, 1, 8), (1, 2, 7)]),
            "recovered entry 1.2, which it had removed",
        );
    }

    #[test]
    fn lost_vote_is_detected() {
        let mut scenario = scenario();
        scenario.assert_ok(
            1,
            InternalBrokerEvent::Voted { replica: InvariantFixture::replica(1), vote: vote(4, 3, false) },
        );
        scenario.restart();
        let entries = [(1, 1, 7), (1, 2, 7)];
        scenario.assert_violation(1, recovered(1, Some(vote(4, 2, false)), &entries), "had voted");
    }

    #[test]
    fn elected_leader_may_replace_vote_in_same_term() {
        let elected = vote(4, 2, true);
        let after_saving_vote = |saved_vote| {
            let mut scenario = scenario();
            scenario.assert_ok(
                1,
                InternalBrokerEvent::Voted { replica: InvariantFixture::replica(1), vote: vote(4, 1, false) },
            );
            scenario.assert_ok(
                1,
                InternalBrokerEvent::Wal(WalEvent::Vote {
                    owner: InvariantFixture::replica(1),
                    vote: saved_vote,
                }),
            );
            scenario.restart();
            scenario
        };
        let recovery_event = || recovered(1, Some(elected), &[(1, 1, 7), (1, 2, 7)]);
        after_saving_vote(elected).assert_ok(1, recovery_event());
        after_saving_vote(vote(4, 3, true)).assert_violation(1, recovery_event(), "had voted");
    }

    #[test]
    fn lost_commit_index_is_violation_only_if_entry_was_durable() {
        let committed = |index| WalEvent::CommittedDurable {
            owner: InvariantFixture::replica(1),
            upto: LogPosition { term: 1, index },
        };
        let entries = [(1, 1, 7), (1, 2, 7)];
        let mut scenario = scenario();
        scenario.assert_ok(1, InternalBrokerEvent::Wal(committed(2)));
        scenario.restart();
        scenario.assert_violation(1, recovered(1, None, &entries), "had commit index Some(2)");
        let mut scenario = InvariantFixture::new(DurabilityInvariant::default());
        scenario.assert_ok(1, InvariantFixture::appended(1, (1, 1), 7));
        scenario.assert_ok(1, InternalBrokerEvent::Wal(committed(1)));
        scenario.restart();
        scenario.assert_ok(1, recovered(1, None, &[]));
    }

    #[test]
    fn missing_log_is_violation_unless_wiped_or_being_deleted() {
        let mut scenario = scenario();
        scenario.restart();
        scenario.assert_violation(
            1,
            InternalBrokerEvent::Wal(WalEvent::Opened),
            "is missing after a restart",
        );
        scenario.wipe_disk(1);
        scenario.assert_ok(1, InternalBrokerEvent::Wal(WalEvent::Opened));
        let mut scenario = self::scenario();
        scenario.assert_ok(
            1,
            InternalBrokerEvent::Wal(WalEvent::Deleting { owner: InvariantFixture::replica(1) }),
        );
        scenario.restart();
        scenario.assert_ok(1, InternalBrokerEvent::Wal(WalEvent::Opened));
    }

    #[test]
    fn corrupted_disk_may_silently_lose_only_recent_entries() {
        let mut scenario = scenario();
        scenario.corrupt_disk();
        scenario.restart();
        scenario.assert_ok(1, recovered(1, None, &[(1, 1, 7)]));
        let mut scenario = self::scenario();
        for index in 3..20 {
            scenario.assert_ok(1, InvariantFixture::appended(1, (1, index), 7));
            scenario.assert_ok(1, InvariantFixture::durable(1, (1, index), 7));
        }
        scenario.corrupt_disk();
        scenario.restart();
        scenario.assert_violation(1, recovered(1, None, &[(1, 1, 7)]), "lost durable entry 1.2");
    }

    #[test]
    fn purged_entry_may_reappear_only_on_corrupted_disk() {
        let all_recovered = || recovered(1, None, &[(1, 1, 7), (1, 2, 7)]);
        let restarted_after_purge = || {
            let mut recovery_event = recovered(1, None, &[(1, 2, 7)]);
            if let InternalBrokerEvent::Wal(WalEvent::Recovered { purged, .. }) = &mut recovery_event {
                *purged = Some(LogPosition { term: 1, index: 1 });
            }
            let mut scenario = scenario();
            scenario.restart();
            scenario.assert_ok(1, recovery_event);
            scenario
        };
        let mut scenario = restarted_after_purge();
        scenario.restart();
        scenario.assert_violation(1, all_recovered(), "recovered entry 1.1, which it had removed");
        let mut scenario = restarted_after_purge();
        scenario.corrupt_disk();
        scenario.restart();
        scenario.assert_ok(1, all_recovered());
    }

    #[test]
    fn data_loss_on_intact_disk_is_detected() {
        let data_lost = || InternalBrokerEvent::DataLost {
            replica: InvariantFixture::replica(1),
            reason: "a segment is truncated".to_owned(),
        };
        scenario().assert_violation(1, data_lost(), "although its disk is intact");
        let mut scenario = scenario();
        scenario.corrupt_disk();
        scenario.assert_ok(1, data_lost());
    }
}
