//! Manual replica assignments for new partitions.

use engine::metadata::command::Command;
use engine::metadata::feature_level;
use wire::api_error::ApiError;
use wire::error_code::ErrorCode;
use wire::ids::BrokerId;

use super::TopicLayer;

impl TopicLayer {
    /// Checks the brokers of each new partition. The result is empty if the cluster places the replicas itself.
    ///
    /// # Errors
    /// `UnknownBroker` if the brokers of a partition cannot host it.
    pub(super) fn resolve_assignment(&self, partitions: &[Vec<i32>]) -> Result<Vec<Vec<BrokerId>>, ApiError> {
        let (deps, mut assignment) = (self.access.deps(), Vec::new());
        let image = deps.metadata.image();
        if deps.config.topics.ignore_replica_assignments
            || image.feature_level < feature_level::MANUAL_ASSIGNMENTS
        {
            return Ok(assignment);
        }
        let invalid = |message: String| ApiError::new(ErrorCode::UnknownBroker, message);
        let find_broker = |id: &i32| {
            let broker = u32::try_from(*id).ok().and_then(|id| image.broker(BrokerId(id)));
            broker.filter(|broker| !broker.draining).ok_or_else(|| {
                invalid(format!(
                    "broker {id} does not exist or is being drained; see topics.ignore_replica_assignments"
                ))
            })
        };
        for ids in partitions {
            let brokers = ids.iter().map(find_broker).collect::<Result<Vec<_>, _>>()?;
            if brokers.iter().filter(|broker| !broker.fenced).count() <= brokers.len() / 2 {
                return Err(invalid(format!("a majority of the brokers {ids:?} must be running")));
            }
            assignment.push(brokers.iter().map(|broker| broker.id).collect());
        }
        Ok(assignment)
    }
}

pub(super) fn with_assignment(command: Command, assignment: Vec<Vec<BrokerId>>) -> Command {
    if assignment.is_empty() {
        command
    } else {
        Command::WithReplicaAssignment(assignment, Box::new(command))
    }
}
