//! The `limits` component of `/health`: how much of each limit that fills over time is in use.

use std::collections::BTreeMap;

use diagnostics::{Code, HealthCondition};
use engine::metadata::limits::{LimitUsage, StateLimit, cluster_usage};
use engine::partition::PARTITION_LIMITS;
use serde_json::json;

use super::component_status::{ComponentHealth, with_partition};
use crate::ApiDependencies;

#[derive(Debug, Default)]
pub(super) struct LimitSample {
    /// The used share of each limit. For a limit per partition, that of the broker's fullest replica.
    pub(super) used_ratios: BTreeMap<&'static str, f64>,
    /// Only the leader of a Raft group reports its conditions, so that the cluster lists each once.
    conditions: Vec<HealthCondition>,
}

impl LimitSample {
    pub(super) fn read(deps: &ApiDependencies) -> Self {
        let (image, mut sample) = (deps.metadata.image(), Self::default());
        sample.used_ratios.extend(PARTITION_LIMITS.map(|limit| (limit.name, 0.0)));
        let usage = image.replica_usage(deps.metadata.broker_id());
        let hosted = usize::try_from(usage.live + usage.kept).unwrap_or(usize::MAX);
        sample.record_ratio("broker_replicas", hosted, deps.metadata.replica_limit() as usize);
        for usage in cluster_usage(&image, deps.groups.peers().time().now_ms()) {
            sample.record_ratio(usage.limit.name, usage.used, usage.limit.max);
            if usage.needs_attention && deps.metadata.is_leader() {
                sample.conditions.push(to_condition(usage));
            }
        }
        let is_live = |group| image.group(group).is_some_and(|(topic, _)| topic.deleted_ms.is_none());
        for replica in deps.partitions.all().iter().filter(|replica| is_live(replica.group())) {
            for usage in replica.limit_usage() {
                sample.record_ratio(usage.limit.name, usage.used, usage.limit.max);
                if usage.needs_attention && replica.is_leader() {
                    sample.conditions.push(with_partition(to_condition(usage), &image, replica.group()));
                }
            }
        }
        sample
    }

    fn record_ratio(&mut self, name: &'static str, used: usize, max: usize) {
        let highest = self.used_ratios.entry(name).or_default();
        *highest = highest.max(used as f64 / max.max(1) as f64);
    }

    pub(super) fn health(&self) -> ComponentHealth {
        ComponentHealth::new(json!({ "nearly_reached": self.conditions.len() }))
            .report(self.conditions.clone())
    }
}

fn to_condition(LimitUsage { limit, used, .. }: LimitUsage) -> HealthCondition {
    let StateLimit { max, unit, remedy, .. } = limit;
    HealthCondition::warning(
        Code::SizeLimit,
        format!("there are {used} {unit}, and the limit is {max}: {remedy}"),
    )
}
