//! The `stored_data` component of `/health`: the damage that reads and scrubs have found.

use diagnostics::{Code, ConditionScope, HealthCondition};
use engine::partition::{FindingState, PartitionManager, ScrubFinding};
use mutant::Mutant;
use serde_json::json;

use super::component_status::ComponentHealth;

pub(super) fn stored_data_health(partitions: &PartitionManager) -> ComponentHealth {
    let (mut damage, totals) = (partitions.local_damage(), partitions.scrub_totals());
    // The `remote_storage` component reports the objects that can still be repaired.
    damage.extend(
        partitions.remote_damage().into_iter().filter(|finding| finding.state() == FindingState::Lost),
    );
    let details = json!({ "damaged": damage.len(), "repairs": totals.repairs, "verified_bytes": totals.verified_bytes });
    let reported = damage.iter().filter(|_| !mutant::is_active(Mutant::DamageNotReported));
    ComponentHealth::new(details).report(reported.map(to_condition))
}

fn to_condition(finding: &ScrubFinding) -> HealthCondition {
    let (state, offsets) = (finding.state(), finding.offsets_text());
    let unhealthy =
        |code, message| HealthCondition::unhealthy(code, message).with_scope(ConditionScope::Cluster);
    let condition = match state {
        FindingState::Lost => unhealthy(Code::RecordsLost, format!("offsets {offsets} are lost")),
        FindingState::Diverged => {
            unhealthy(Code::ReplicasDiverged, format!("the replicas differ at offsets {offsets}"))
        }
        FindingState::NeedsRestart => {
            HealthCondition::warning(Code::DataDamaged, "a file needs a restart of the broker")
        }
        _ => HealthCondition::degraded(Code::DataDamaged, "a file is damaged"),
    };
    let condition = condition.with_error(&finding.reason).with_scrub_remedy();
    if finding.topic.is_empty() {
        condition
    } else {
        condition.with_topic(&finding.topic, Some(finding.partition))
    }
}
