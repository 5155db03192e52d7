//! **Log matching:** two entries with the same index and term are identical, and so are all entries before
//! them.

use std::collections::BTreeMap;

use engine::runtime::InternalBrokerEvent;
use raft_store::{LogPosition, WalEvent};

use super::log_model::ClusterRaftLogModel;
use super::{Invariant, ObservedEvent};

#[derive(Debug, Default)]
pub(super) struct LogMatching {
    /// The digest of each entry and the position of its predecessor, keyed by Raft group and log position.
    entries: BTreeMap<(u64, LogPosition), (u32, Option<LogPosition>)>,
}

impl Invariant for LogMatching {
    fn check(&mut self, logs: &ClusterRaftLogModel, observed: &ObservedEvent<'_>) -> Result<(), String> {
        let InternalBrokerEvent::Wal(WalEvent::Appended { owner: replica, position, digest, .. }) =
            observed.event
        else {
            return Ok(());
        };
        let previous = logs.log(*replica).and_then(|log| log.last_position());
        let (expected_digest, expected_previous) =
            *self.entries.entry((replica.group, *position)).or_insert((*digest, previous));
        if expected_digest != *digest {
            return Err(format!(
                "{replica} appended entry {position} with different content than another replica"
            ));
        }
        match (previous, expected_previous) {
            (Some(previous), Some(expected)) if previous != expected => Err(format!(
                "{replica} appended entry {position} after {previous}, but another replica appended it \
                     after {expected}"
            )),
            _ => Ok(()),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::super::scenario::InvariantFixture;
    use super::*;

    #[test]
    fn differing_content_at_same_position_is_detected() {
        let mut scenario = InvariantFixture::new(LogMatching::default());
        scenario.assert_ok(1, InvariantFixture::appended(1, (2, 1), 7));
        scenario.assert_ok(2, InvariantFixture::appended(2, (2, 1), 7));
        scenario.assert_violation(3, InvariantFixture::appended(3, (2, 1), 8), "with different content");
    }

    #[test]
    fn differing_predecessor_is_detected() {
        let mut scenario = InvariantFixture::new(LogMatching::default());
        scenario.assert_ok(1, InvariantFixture::appended(1, (1, 1), 5));
        scenario.assert_ok(1, InvariantFixture::appended(1, (3, 2), 7));
        scenario.assert_ok(2, InvariantFixture::appended(2, (2, 1), 6));
        scenario.assert_violation(
            2,
            InvariantFixture::appended(2, (3, 2), 7),
            "after 2.1, but another replica appended it after 1.1",
        );
    }
}
