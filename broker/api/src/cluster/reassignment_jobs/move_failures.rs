//! Finds the failures that keep a replica from being copied or removed. Only the partition's brokers know them.

use std::collections::BTreeMap;
use std::time::Duration;

use diagnostics::{Code, HealthCondition};
use engine::metadata::image::MetadataImage;
use tokio::time::Instant;
use wire::ids::{PartitionIndex, RaftGroupId};

use crate::RequestContext;
use crate::cluster::Api;
use crate::cluster::broker_status::BrokerStatusOutcome;
use crate::cluster::status::redact_conditions;

const BLOCKING_CONDITIONS: [Code; 4] =
    [Code::TaskFailing, Code::RecordsLost, Code::ReplicasDiverged, Code::DataDamaged];
const STATUS_TIMEOUT: Duration = Duration::from_secs(1);

/// What each failing move waits for.
pub(super) type MoveFailures = BTreeMap<RaftGroupId, String>;

impl Api {
    pub(super) async fn collect_move_failures(
        &self,
        context: &RequestContext,
        image: &MetadataImage,
    ) -> MoveFailures {
        let moving_group = |condition: &HealthCondition| {
            let partition =
                image.topic(condition.topic.as_ref()?)?.partition(PartitionIndex(condition.partition?))?;
            partition.is_moving().then_some(partition.group)
        };
        let (deadline, mut failures) =
            (context.deadline.min(Instant::now() + STATUS_TIMEOUT), MoveFailures::new());
        for (broker, outcome) in self.collect_broker_statuses(image, 0, deadline).await {
            let BrokerStatusOutcome::Reported(report) = outcome else { continue };
            for mut condition in report.conditions {
                if BLOCKING_CONDITIONS.iter().any(|code| condition.is(*code))
                    && let Some(group) = moving_group(&condition)
                {
                    redact_conditions(std::slice::from_mut(&mut condition), &|kind, name| {
                        self.access.may_describe(context, kind, name)
                    });
                    failures.insert(group, HealthCondition { broker: Some(broker.0), ..condition }.text());
                }
            }
        }
        failures
    }
}
