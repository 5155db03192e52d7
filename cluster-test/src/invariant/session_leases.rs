//! **Session leases are honored:** a consumer group member is never evicted before a lease granted by a
//! coordinator has expired. Otherwise it would still consider itself a member and consume its partitions
//! concurrently with their new owner (I12).

use std::collections::BTreeMap;
use std::time::Duration;

use engine::runtime::InternalBrokerEvent;
use wire::ids::MemberId;

use super::log_model::ClusterRaftLogModel;
use super::{Invariant, ObservedEvent};

#[derive(Debug, Default)]
pub(super) struct SessionLeaseInvariant {
    /// The lease of each member that expires last. Entries are never removed, because a run has only a few
    /// members.
    leases: BTreeMap<MemberId, GrantedSessionLease>,
}

/// A session lease that a coordinator granted to a member.
#[derive(Debug, Clone, Copy, Default)]
struct GrantedSessionLease {
    expires_at: Duration,
    /// Index of the last metadata log entry that the coordinator knew when it granted the lease. An eviction
    /// at or before this index is no violation, because the member has rejoined since.
    index: u64,
}

impl Invariant for SessionLeaseInvariant {
    fn check(&mut self, _: &ClusterRaftLogModel, observed: &ObservedEvent<'_>) -> Result<(), String> {
        match observed.event {
            InternalBrokerEvent::Leased { member, lease, index } => {
                let granted = self.leases.entry(*member).or_default();
                if observed.time + *lease > granted.expires_at {
                    *granted = GrantedSessionLease { expires_at: observed.time + *lease, index: *index };
                }
                Ok(())
            }
            InternalBrokerEvent::MemberEvicted { member, index } => match self.leases.get(member) {
                Some(granted) if granted.expires_at > observed.time && *index > granted.index => {
                    let remaining = granted.expires_at - observed.time;
                    Err(format!(
                        "{member:?} was evicted although its lease is valid for another {remaining:?}"
                    ))
                }
                _ => Ok(()),
            },
            _ => Ok(()),
        }
    }
}

#[cfg(test)]
mod tests {
    use uuid::Uuid;

    use super::super::scenario::InvariantFixture;
    use super::*;

    #[test]
    fn eviction_before_lease_expiry_is_detected() {
        let member = MemberId(Uuid::from_u128(1));
        let leased = |index| InternalBrokerEvent::Leased { member, lease: Duration::from_secs(2), index };
        let evicted = |index| InternalBrokerEvent::MemberEvicted { member, index };
        let mut scenario = InvariantFixture::new(SessionLeaseInvariant::default());
        scenario.assert_ok(1, leased(5));
        scenario.advance_time(Duration::from_secs(1));
        // A second coordinator also receives a heartbeat from the member.
        scenario.assert_ok(2, leased(6));
        scenario.advance_time(Duration::from_millis(1_500));
        scenario.assert_ok(3, evicted(6));
        scenario.assert_violation(1, evicted(7), "lease is valid for another 499");
        scenario.advance_time(Duration::from_secs(1));
        scenario.assert_ok(1, evicted(7));
    }
}
