//! **Applied ≤ committed:** a replica applies only committed entries, each exactly once and in order.

use std::collections::BTreeMap;

use engine::runtime::InternalBrokerEvent;
use raft_store::{GroupReplicaId, LogPosition};

use super::log_model::ClusterRaftLogModel;
use super::{Invariant, ObservedEvent};

#[derive(Debug, Default)]
pub(super) struct ApplyCommittedInvariant {
    /// For each replica, the broker's boot number and the index of the last applied entry.
    last_applied: BTreeMap<GroupReplicaId, (u64, u64)>,
}

impl Invariant for ApplyCommittedInvariant {
    fn check(&mut self, logs: &ClusterRaftLogModel, observed: &ObservedEvent<'_>) -> Result<(), String> {
        match observed.event {
            InternalBrokerEvent::Applied { replica, position, .. } => {
                self.check_apply(logs, observed.boot_number, *replica, *position)
            }
            InternalBrokerEvent::Opened { replica, applied: up_to, .. }
            | InternalBrokerEvent::Installed { replica, last_included: up_to, .. } => {
                match up_to {
                    Some(up_to) => self.last_applied.insert(*replica, (observed.boot_number, up_to.index)),
                    None => self.last_applied.remove(replica),
                };
                Ok(())
            }
            _ => Ok(()),
        }
    }
}

impl ApplyCommittedInvariant {
    fn check_apply(
        &mut self,
        logs: &ClusterRaftLogModel,
        boot_number: u64,
        replica: GroupReplicaId,
        position: LogPosition,
    ) -> Result<(), String> {
        let previous = self.last_applied.insert(replica, (boot_number, position.index));
        if let Some((_, previous)) = previous.filter(|(previous_boot, _)| *previous_boot == boot_number)
            && previous + 1 != position.index
        {
            return Err(format!("{replica} applied entry {position} out of order, after index {previous}"));
        }
        let log = logs.log(replica);
        let committed = log.and_then(|log| log.committed);
        if committed.is_none_or(|up_to| up_to.index < position.index) {
            return Err(format!(
                "{replica} applied entry {position}, but its last known committed entry is {committed:?}"
            ));
        }
        let log_entry = log.and_then(|log| log.memory.get(&position.index));
        match log_entry.filter(|entry| entry.term != position.term) {
            None => Ok(()),
            Some(entry) => Err(format!(
                "{replica} applied entry {position}, but its log contains {}.{}",
                entry.term, position.index
            )),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::super::scenario::InvariantFixture;
    use super::*;

    fn applied(position: (u64, u64)) -> InternalBrokerEvent {
        InvariantFixture::applied(1, position, 0)
    }

    fn scenario() -> InvariantFixture {
        let mut scenario = InvariantFixture::new(ApplyCommittedInvariant::default());
        for index in 1..=3 {
            scenario.assert_ok(1, InvariantFixture::appended(1, (1, index), 7));
        }
        scenario.assert_ok(1, InvariantFixture::committed(1, (1, 2)));
        scenario
    }

    #[test]
    fn applying_uncommitted_entry_is_detected() {
        let mut scenario = scenario();
        scenario.assert_ok(1, applied((1, 1)));
        scenario.assert_ok(1, applied((1, 2)));
        scenario.assert_violation(
            1,
            applied((1, 3)),
            "applied entry 1.3, but its last known committed entry",
        );
    }

    #[test]
    fn out_of_order_apply_is_detected() {
        let mut scenario = scenario();
        scenario.assert_ok(1, applied((1, 1)));
        scenario.assert_violation(1, applied((1, 1)), "after index 1");
        let mut scenario = self::scenario();
        scenario.assert_ok(
            1,
            InternalBrokerEvent::Opened { replica: InvariantFixture::replica(1), applied: None, end: 0 },
        );
        scenario.assert_ok(1, applied((1, 2)));
    }

    #[test]
    fn applying_entry_that_differs_from_log_is_detected() {
        scenario().assert_violation(1, applied((2, 1)), "its log contains 1.1");
    }
}
