//! The trait that every invariant implements.

use super::log_model::ClusterRaftLogModel;
use super::observed_event::ObservedEvent;

/// A safety property that must hold after every event.
pub(super) trait Invariant: Send {
    /// Checks one event, which has not been applied to `logs` yet. The error describes the violation.
    fn check(&mut self, logs: &ClusterRaftLogModel, observed: &ObservedEvent<'_>) -> Result<(), String>;
}

/// Lets a plain function act as an invariant if it needs no state other than the logs.
impl<F: FnMut(&ClusterRaftLogModel, &ObservedEvent<'_>) -> Result<(), String> + Send> Invariant for F {
    fn check(&mut self, logs: &ClusterRaftLogModel, observed: &ObservedEvent<'_>) -> Result<(), String> {
        self(logs, observed)
    }
}
