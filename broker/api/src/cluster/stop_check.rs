//! Decides whether a broker can be stopped without failing writes, or erased without losing records.

use std::collections::BTreeMap;

use diagnostics::format::pluralize;
use diagnostics::{Code, HealthCondition};
use engine::metadata::image::{MetadataImage, Partition, Replica, Topic};
use engine::partition::PartitionHealth;
use engine::raft::PeerLiveness;
use engine::security::{CLUSTER_RESOURCE, ResourceKind};
use futures::future::BoxFuture;
use wire::api_error::ApiError;
use wire::ids::{BrokerId, RaftGroupId};

use super::broker_status::BrokerStatusOutcome;
use super::status::{ClusterAssessment, partition_health, redact_conditions};
use crate::routing::describe_brokers::unknown_broker;
use crate::{Api, Operation, RequestContext};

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
enum ReplicaShortage {
    TooFewConfigured,
    BelowMinInSync,
    Rebuilding,
    OutOfSync,
}

impl Api {
    /// Returns the reasons against a stop. It is safe if there are none, provided that no other broker stops meanwhile.
    ///
    /// # Errors
    /// `UnknownBroker`.
    pub fn check_broker_stop(
        &self,
        context: &RequestContext,
        stop: PlannedStop,
    ) -> BoxFuture<'_, Result<Vec<StopObstacle>, ApiError>> {
        let (admitted, context) =
            (self.access.admit(context, Operation::CheckBrokerStop, &[CLUSTER_RESOURCE]), context.clone());
        self.access.run_admitted(admitted, async move {
            let is_visible = |kind, name: &str| self.access.may_describe(&context, kind, name);
            let ClusterAssessment { image, statuses, is_confirmed, mut conditions, .. } =
                self.assess_cluster(context.deadline, &is_visible).await;
            if !is_confirmed {
                return Ok(vec![temporary(
                    "the metadata group does not respond, so the state of the replicas is unknown".to_owned(),
                )]);
            }
            let entry = image.broker(stop.broker).ok_or_else(|| unknown_broker(stop.broker))?;
            if !stop.erases
                && entry.fenced
                && statuses.get(&stop.broker) == Some(&BrokerStatusOutcome::Unreachable)
            {
                return Ok(Vec::new());
            }
            let is_running = |broker, group| is_reported_running(&image, &statuses, broker, group);
            let mut obstacles =
                stop.find_shortages(&image, &is_running, &|topic| is_visible(ResourceKind::Topic, topic));
            conditions.retain(|condition| stop.is_blocked_by(condition));
            redact_conditions(&mut conditions, &is_visible);
            obstacles.extend(conditions.first().map(|damage| {
                temporary(format!(
                    "the broker may have the last intact copy of some records: {}",
                    damage.text()
                ))
            }));
            Ok(obstacles)
        })
    }

    /// Logs why this broker should not stop now. It asks no other broker, so it does not delay the stop.
    pub fn warn_if_stop_is_unsafe(&self) {
        let (image, broker) = (self.access.deps().metadata.image(), self.access.broker_id);
        let stop = PlannedStop { broker, erases: false, allows_downtime: image.brokers.len() == 1 };
        let is_running = |peer, _| {
            peer == broker || self.access.deps().groups.peers().liveness(peer) != PeerLiveness::Dead
        };
        for obstacle in stop.find_shortages(&image, &is_running, &|_| true) {
            tracing::warn!(
                reason = obstacle.message,
                "writes will fail until this broker is back; do not erase its data"
            );
        }
    }
}

/// Returns true if the brokers' reports, which are newer than the ISRs, say that a broker takes part in a group.
fn is_reported_running(
    image: &MetadataImage,
    statuses: &BTreeMap<BrokerId, BrokerStatusOutcome>,
    broker: BrokerId,
    group: RaftGroupId,
) -> bool {
    let is_isr_outdated = image.group(group).is_some_and(|(topic, partition)| {
        topic.deleted_ms.is_none()
            && !partition.is_under_replicated()
            && partition_health(partition, statuses) != Some(PartitionHealth::Healthy)
    });
    !is_isr_outdated
        && match statuses.get(&broker) {
            Some(BrokerStatusOutcome::Reported(report)) => {
                let is_ready = report.not_ready_reason.is_none()
                    || image.broker(broker).is_some_and(|entry| entry.draining);
                is_ready && report.write_rejection.is_none() && !report.stopped.contains(&group)
            }
            Some(BrokerStatusOutcome::Unsupported) => true,
            Some(BrokerStatusOutcome::Unreachable) | None => false,
        }
}

fn temporary(message: String) -> StopObstacle {
    StopObstacle { message, is_permanent: false }
}

impl PlannedStop {
    /// Checks the metadata group and every partition, including internal ones.
    pub(super) fn find_shortages(
        self,
        image: &MetadataImage,
        is_running: &dyn Fn(BrokerId, RaftGroupId) -> bool,
        is_visible: &dyn Fn(&str) -> bool,
    ) -> Vec<StopObstacle> {
        let mut affected: BTreeMap<ReplicaShortage, (u64, Option<String>)> = BTreeMap::new();
        // A deleted topic can still be restored.
        for topic in image.topics.values().filter(|topic| self.erases || topic.deleted_ms.is_none()) {
            for partition in &topic.partitions {
                let Some(shortage) = self.partition_shortage(image, topic, partition, is_running) else {
                    continue;
                };
                let (count, example) = affected.entry(shortage).or_default();
                *count += 1;
                if example.is_none() && is_visible(&topic.name) {
                    let state = if topic.deleted_ms.is_some() { " of a deleted topic" } else { "" };
                    *example = Some(format!(" (such as {}/{}{state})", topic.name, partition.index));
                }
            }
        }
        let partitions = affected.into_iter().map(|(shortage, (count, example))| {
            self.describe(shortage, &(pluralize(count, "partition") + &example.unwrap_or_default()))
        });
        let metadata = self
            .metadata_shortage(image, is_running)
            .map(|shortage| self.describe(shortage, "the metadata group"));
        metadata.into_iter().chain(partitions).collect()
    }

    fn metadata_shortage(
        self,
        image: &MetadataImage,
        is_running: &dyn Fn(BrokerId, RaftGroupId) -> bool,
    ) -> Option<ReplicaShortage> {
        let voters: Vec<_> = image
            .metadata_voters
            .iter()
            .map(|voter| Replica { id: voter.replica, broker: voter.broker })
            .collect();
        let is_lost = |voter: Replica| {
            image.broker(voter.broker).is_none_or(|entry| entry.metadata_replica != voter.id)
        };
        self.group_shortage(&voters, 1, &is_lost, &|voter| is_running(voter.broker, RaftGroupId::METADATA))
    }

    /// A move can switch to its new voters at any time, so both sets must keep a majority.
    fn partition_shortage(
        self,
        image: &MetadataImage,
        topic: &Topic,
        partition: &Partition,
        is_running: &dyn Fn(BrokerId, RaftGroupId) -> bool,
    ) -> Option<ReplicaShortage> {
        // A replica is replaced on its own broker only if it is lost or corrupt.
        let is_lost = |replica: Replica| {
            image.is_lost(replica)
                || partition.adding.is_some_and(|new| new.broker == replica.broker && new != replica)
        };
        let is_available = |replica: Replica| {
            let is_in_sync = partition.isr.contains(&replica.id)
                || partition.adding == Some(replica)
                || topic.deleted_ms.is_some();
            is_in_sync && is_running(replica.broker, partition.group)
        };
        let check = |voters: &[Replica]| {
            self.group_shortage(voters, topic.config.min_insync_replicas as usize, &is_lost, &is_available)
        };
        check(&partition.replicas).or_else(|| {
            // The new replica of a rebuild is not needed until the lost one has left.
            let leaver = partition.removing.and_then(|id| partition.replica(id));
            let next_voters =
                || partition.all_replicas().filter(|replica| Some(*replica) != leaver).collect::<Vec<_>>();
            (partition.is_moving() && !leaver.is_some_and(is_lost)).then(|| check(&next_voters()))?
        })
    }

    fn group_shortage(
        self,
        voters: &[Replica],
        min_in_sync: usize,
        is_lost: &dyn Fn(Replica) -> bool,
        is_available: &dyn Fn(Replica) -> bool,
    ) -> Option<ReplicaShortage> {
        voters.iter().find(|voter| voter.broker == self.broker && !is_lost(**voter))?;
        let others = || voters.iter().copied().filter(|voter| voter.broker != self.broker);
        let (configured, majority) = (others().count(), voters.len() / 2 + 1);
        if configured < majority {
            return (self.erases || !self.allows_downtime).then_some(ReplicaShortage::TooFewConfigured);
        }
        if configured < min_in_sync && !self.allows_downtime {
            return Some(ReplicaShortage::BelowMinInSync);
        }
        let available = others().filter(|voter| !is_lost(*voter) && is_available(*voter)).count();
        let shortage =
            if others().any(is_lost) { ReplicaShortage::Rebuilding } else { ReplicaShortage::OutOfSync };
        (available < min_in_sync.clamp(majority, configured)).then_some(shortage)
    }

    fn describe(self, shortage: ReplicaShortage, subject: &str) -> StopObstacle {
        let effect = if self.erases { "could lose data" } else { "would stop" };
        let (is_permanent, message) = match shortage {
            ReplicaShortage::TooFewConfigured => (
                true,
                format!(
                    "{subject} {effect}, because a majority of fewer than three replicas needs all of them"
                ),
            ),
            ReplicaShortage::BelowMinInSync => (
                true,
                format!("{subject} would reject writes, because min_insync_replicas requires every replica"),
            ),
            ReplicaShortage::Rebuilding => (
                false,
                format!("{subject} {effect}, because a replica on another broker has not been rebuilt yet"),
            ),
            ReplicaShortage::OutOfSync => (
                false,
                format!("{subject} {effect}, because a replica on another broker is down or out of sync"),
            ),
        };
        StopObstacle { message, is_permanent }
    }

    /// A broker reports only some of its damaged partitions, so any damage elsewhere counts.
    fn is_blocked_by(self, condition: &HealthCondition) -> bool {
        let needs_repair = condition.is(Code::DataDamaged)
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

    use super::ReplicaShortage::{BelowMinInSync, OutOfSync, Rebuilding, TooFewConfigured};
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
                stop.group_shortage(&voters, min_in_sync, &is(b'l'), &is(b'a')),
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
