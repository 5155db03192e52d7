//! Decides whether a broker can be stopped without failing writes, or erased without losing records.

use std::collections::{BTreeMap, BTreeSet};

use diagnostics::{Code, ConditionScope, HealthCondition};
use engine::metadata::image::MetadataImage;
use engine::partition::PartitionHealth;
use engine::raft::PeerLiveness;
use engine::security::{CLUSTER_RESOURCE, ResourceKind};
use futures::future::BoxFuture;
use wire::api_error::ApiError;
use wire::ids::{BrokerId, RaftGroupId};

use super::broker_status::BrokerStatusOutcome;
use super::planned_stop::{DRAINING_REASON, PlannedStop, StopObstacle};
use super::status::{ClusterAssessment, partition_health, redact_conditions};
use crate::routing::describe_brokers::unknown_broker;
use crate::routing::usable_leaders::UnusableBrokers;
use crate::{Api, Operation, RequestContext};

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
            let ClusterAssessment { image, statuses, unusable, is_confirmed, mut conditions, .. } =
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
            let is_running = |broker, group| is_reported_running(&image, &statuses, &unusable, broker, group);
            let mut obstacles =
                stop.find_risks(&image, &is_running, &|topic| is_visible(ResourceKind::Topic, topic));
            let tls_problems = conditions.iter().filter(|condition| prevents_rejoin(condition, stop.broker));
            obstacles.extend(tls_problems.map(|condition| temporary(condition.text())));
            let partitions = image.topics.values().flat_map(|topic| &topic.partitions);
            let partners: BTreeSet<_> = partitions
                .filter(|partition| partition.replica_on(stop.broker).is_some())
                .flat_map(|partition| partition.brokers())
                .collect();
            conditions.retain(|condition| condition.broker.is_none_or(|id| partners.contains(&BrokerId(id))));
            let is_waiting = obstacles.iter().any(|obstacle| !obstacle.is_permanent);
            let mut catch_ups: Vec<_> = conditions
                .extract_if(.., |condition| {
                    (condition.is(Code::CatchingUp) || condition.is(Code::CatchUpStalled))
                        && is_waiting
                        && condition.broker != Some(stop.broker.0)
                })
                .collect();
            redact_conditions(&mut catch_ups, &is_visible);
            obstacles.extend(catch_ups.iter().map(|condition| temporary(condition.text())));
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
        for obstacle in stop.find_risks(&image, &is_running, &|_| true) {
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
    unusable: &UnusableBrokers,
    broker: BrokerId,
    group: RaftGroupId,
) -> bool {
    let is_isr_outdated = image.group(group).is_some_and(|(topic, partition)| {
        topic.deleted_ms.is_none()
            && !partition.is_under_replicated()
            && partition_health(partition, statuses, unusable) != Some(PartitionHealth::Healthy)
    });
    !is_isr_outdated
        && match statuses.get(&broker) {
            Some(BrokerStatusOutcome::Reported(report)) => {
                let is_ready =
                    report.not_ready_reason.as_deref().is_none_or(|reason| reason == DRAINING_REASON);
                is_ready && report.write_rejection.is_none() && !report.stopped.contains(&group)
            }
            Some(BrokerStatusOutcome::Unsupported) => true,
            Some(BrokerStatusOutcome::Unreachable) | None => false,
        }
}

/// Files that are not loaded affect only their own broker's restart. A rejected certificate that is in use, which is
/// a warning, also prevents every other broker from reconnecting.
fn prevents_rejoin(condition: &HealthCondition, broker: BrokerId) -> bool {
    condition.is(Code::CertificateUnusable)
        && (condition.broker == Some(broker.0) || condition.scope == ConditionScope::Warning)
}

fn temporary(message: String) -> StopObstacle {
    StopObstacle { message, is_permanent: false }
}
