//! Finds the Raft groups that cannot do without a broker.

use std::collections::BTreeMap;

use diagnostics::format::pluralize;
use diagnostics::{Code, HealthCondition};
use engine::metadata::image::{MetadataImage, Partition, Replica, Topic};
use wire::ids::{BrokerId, RaftGroupId};

/// The only reason for not being ready with which a broker still takes part in its groups. Released brokers send this text.
pub(super) const DRAINING_REASON: &str = "the broker is draining";

/// What an operator intends to do with a broker.
#[derive(Debug, Clone, Copy)]
pub struct PlannedStop {
    /// The broker.
    pub broker: BrokerId,
    /// Whether the broker's data directory will be erased or replaced.
    pub erases: bool,
    /// Accepts that writes fail where too few replicas are configured to tolerate any stop.
    pub allows_downtime: bool,
}

/// A reason not to stop or erase a broker.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct StopObstacle {
    /// A sentence for the operator.
    pub message: String,
    /// True if waiting does not help.
    pub is_permanent: bool,
}

/// Why a Raft group cannot do without a broker.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum QuorumRisk {
    TooFewConfigured,
    BelowMinInSync,
    Moving,
    Rebuilding,
    OutOfSync,
}

impl PlannedStop {
    /// Checks the metadata group and every partition, including internal ones.
    pub(super) fn find_risks(
        self,
        image: &MetadataImage,
        is_running: &dyn Fn(BrokerId, RaftGroupId) -> bool,
        is_visible: &dyn Fn(&str) -> bool,
    ) -> Vec<StopObstacle> {
        let mut affected: BTreeMap<QuorumRisk, (u64, Option<String>)> = BTreeMap::new();
        let is_draining = image.broker(self.broker).is_some_and(|broker| broker.draining);
        // A deleted topic can still be restored.
        for topic in image.topics.values().filter(|topic| self.erases || topic.deleted_ms.is_none()) {
            for partition in &topic.partitions {
                let Some(risk) = self.partition_risk(image, topic, partition, is_running) else {
                    continue;
                };
                let is_changing = is_draining || topic.replication_factor as usize > partition.replicas.len();
                let will_end =
                    risk == QuorumRisk::TooFewConfigured && is_changing && topic.deleted_ms.is_none();
                let risk = if will_end { QuorumRisk::Moving } else { risk };
                let (count, example) = affected.entry(risk).or_default();
                *count += 1;
                if example.is_none() && is_visible(&topic.name) {
                    let state = if topic.deleted_ms.is_some() { " of a deleted topic" } else { "" };
                    *example = Some(format!(" (such as {}/{}{state})", topic.name, partition.index));
                }
            }
        }
        let partitions = affected.into_iter().map(|(risk, (count, example))| {
            self.describe(risk, &(pluralize(count, "partition") + &example.unwrap_or_default()))
        });
        let metadata =
            self.metadata_risk(image, is_running).map(|risk| self.describe(risk, "the metadata group"));
        metadata.into_iter().chain(partitions).collect()
    }

    fn metadata_risk(
        self,
        image: &MetadataImage,
        is_running: &dyn Fn(BrokerId, RaftGroupId) -> bool,
    ) -> Option<QuorumRisk> {
        let voters: Vec<_> = image
            .metadata_voters
            .iter()
            .map(|voter| Replica { id: voter.replica, broker: voter.broker })
            .collect();
        let is_lost = |voter: Replica| {
            image.broker(voter.broker).is_none_or(|entry| entry.metadata_replica != voter.id)
        };
        self.group_risk(&voters, 1, &is_lost, &|voter| is_running(voter.broker, RaftGroupId::METADATA))
    }

    /// A move can switch to its new voters at any time, so both sets must keep a majority.
    fn partition_risk(
        self,
        image: &MetadataImage,
        topic: &Topic,
        partition: &Partition,
        is_running: &dyn Fn(BrokerId, RaftGroupId) -> bool,
    ) -> Option<QuorumRisk> {
        let is_lost = |replica| image.awaits_rebuild(partition, replica);
        let is_available = |replica: Replica| {
            let is_in_sync = partition.isr.contains(&replica.id)
                || partition.adding == Some(replica)
                || topic.deleted_ms.is_some();
            is_in_sync && is_running(replica.broker, partition.group)
        };
        let check = |voters: &[Replica]| {
            self.group_risk(voters, topic.config.min_insync_replicas as usize, &is_lost, &is_available)
        };
        check(&partition.replicas).or_else(|| {
            // The new replica of a rebuild is not needed until the lost one has left.
            let leaver = partition.removing.and_then(|id| partition.replica(id));
            let next_voters =
                || partition.all_replicas().filter(|replica| Some(*replica) != leaver).collect::<Vec<_>>();
            (partition.is_moving() && !leaver.is_some_and(is_lost)).then(|| check(&next_voters()))?
        })
    }

    fn group_risk(
        self,
        voters: &[Replica],
        min_in_sync: usize,
        is_lost: &dyn Fn(Replica) -> bool,
        is_available: &dyn Fn(Replica) -> bool,
    ) -> Option<QuorumRisk> {
        let own = voters.iter().find(|voter| voter.broker == self.broker)?;
        let others = || voters.iter().copied().filter(|voter| voter.broker != self.broker);
        let (configured, majority) = (others().count(), voters.len() / 2 + 1);
        // The broker may have quarantined a lost replica, which matters if the others cannot rebuild it.
        if is_lost(*own) && (!self.erases || others().filter(|voter| !is_lost(*voter)).count() >= majority) {
            return None;
        }
        if configured < majority {
            return (self.erases || !self.allows_downtime).then_some(QuorumRisk::TooFewConfigured);
        }
        if configured < min_in_sync && !self.allows_downtime {
            return Some(QuorumRisk::BelowMinInSync);
        }
        let available = others().filter(|voter| !is_lost(*voter) && is_available(*voter)).count();
        let risk = if others().any(is_lost) { QuorumRisk::Rebuilding } else { QuorumRisk::OutOfSync };
        (available < min_in_sync.clamp(majority, configured)).then_some(risk)
    }

    fn describe(self, risk: QuorumRisk, subject: &str) -> StopObstacle {
        let effect = if self.erases { "could lose data" } else { "would stop" };
        let (is_permanent, message) = match risk {
            QuorumRisk::TooFewConfigured => {
                (true, format!("{subject} {effect}, because fewer than three replicas tolerate no failure"))
            }
            QuorumRisk::BelowMinInSync => (
                true,
                format!("{subject} would reject writes, because min_insync_replicas requires every replica"),
            ),
            QuorumRisk::Moving => {
                (false, format!("{subject} {effect}, because replicas are still being moved or added"))
            }
            QuorumRisk::Rebuilding => (
                false,
                format!("{subject} {effect}, because a replica on another broker has not been rebuilt yet"),
            ),
            QuorumRisk::OutOfSync => (
                false,
                format!("{subject} {effect}, because a replica on another broker is down or out of sync"),
            ),
        };
        StopObstacle { message, is_permanent }
    }

    /// A broker reports only some of its damaged partitions, so the partition of the damage does not matter.
    pub(super) fn is_blocked_by(self, condition: &HealthCondition) -> bool {
        let needs_repair = (self.erases || !self.allows_downtime)
            && condition.is(Code::DataDamaged)
            && condition.topic.is_some()
            && condition.broker != Some(self.broker.0);
        needs_repair
            || self.erases
                && [Code::RecordsLost, Code::ReplicasDiverged, Code::LogConflict]
                    .iter()
                    .any(|code| condition.is(*code))
    }
}

#[cfg(test)]
mod tests {
    use wire::ids::ReplicaId;

    use super::QuorumRisk::{BelowMinInSync, OutOfSync, Rebuilding, TooFewConfigured};
    use super::*;

    const STOP: PlannedStop = PlannedStop { broker: BrokerId(0), erases: false, allows_downtime: false };
    const WITH_DOWNTIME: PlannedStop = PlannedStop { allows_downtime: true, ..STOP };
    const ERASE: PlannedStop = PlannedStop { erases: true, ..WITH_DOWNTIME };

    #[test]
    fn remaining_replicas_must_form_a_majority_and_satisfy_the_minimum() {
        // One letter per broker: available, down or lost.
        for (stop, states, min_in_sync, expected) in [
            (STOP, "aaa", 2, None),
            (STOP, "daa", 2, None),
            (STOP, "aad", 1, Some(OutOfSync)),
            (STOP, "aal", 1, Some(Rebuilding)),
            (ERASE, "lad", 1, None),
            (STOP, "l", 1, None),
            (ERASE, "l", 1, Some(TooFewConfigured)),
            (ERASE, "lal", 1, Some(Rebuilding)),
            (STOP, "aaaad", 3, None),
            (STOP, "aaaad", 4, Some(OutOfSync)),
            (STOP, "aaad", 1, Some(OutOfSync)),
            (STOP, "aaa", 3, Some(BelowMinInSync)),
            (WITH_DOWNTIME, "aaa", 3, None),
            (WITH_DOWNTIME, "aad", 3, Some(OutOfSync)),
            (STOP, "aa", 1, Some(TooFewConfigured)),
            (WITH_DOWNTIME, "a", 1, None),
            (ERASE, "a", 1, Some(TooFewConfigured)),
        ] {
            let voters: Vec<_> = (0..)
                .take(states.len())
                .map(|id: u32| Replica { id: ReplicaId(id.into()), broker: BrokerId(id) })
                .collect();
            let is = |state| move |voter: Replica| states.as_bytes()[voter.broker.0 as usize] == state;
            assert_eq!(
                stop.group_risk(&voters, min_in_sync, &is(b'l'), &is(b'a')),
                expected,
                "{stop:?} {states}"
            );
        }
    }

    #[test]
    fn damage_blocks_the_brokers_that_may_have_the_intact_copy() {
        let on = |broker, code| HealthCondition {
            broker: Some(broker),
            ..HealthCondition::degraded(code, "").with_topic("t", Some(0))
        };
        assert!(
            STOP.is_blocked_by(&on(1, Code::DataDamaged)) && !ERASE.is_blocked_by(&on(0, Code::DataDamaged))
        );
        assert!(
            ERASE.is_blocked_by(&on(0, Code::ReplicasDiverged))
                && !STOP.is_blocked_by(&on(1, Code::ReplicasDiverged))
        );
    }
}
