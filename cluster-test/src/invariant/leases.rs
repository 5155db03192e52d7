//! **Session leases are honored:** a consumer group member is never evicted before a lease granted by a
//! coordinator has expired. Otherwise it would still consider itself a member and consume its partitions
//! concurrently with their new owner (I12).

use std::collections::BTreeMap;
use std::time::Duration;

use engine::runtime::ProbeEvent;
use wire::ids::MemberId;

use super::logs::Logs;
use super::{Invariant, Sighting};

#[derive(Debug, Default)]
pub(super) struct LeasesKept {
    /// The lease of each member that expires last. Entries are never removed, because a run has only a few
    /// members.
    leases: BTreeMap<MemberId, Told>,
}

/// A session lease that a coordinator granted to a member.
#[derive(Debug, Clone, Copy, Default)]
struct Told {
    until: Duration,
    /// Index of the last metadata log entry that the coordinator knew when it granted the lease. An eviction
    /// at or before this index is no violation, because the member has rejoined since.
    index: u64,
}

impl Invariant for LeasesKept {
    fn see(&mut self, _: &Logs, seen: &Sighting<'_>) -> Result<(), String> {
        match seen.event {
            ProbeEvent::Leased { member, lease, index } => {
                let told = self.leases.entry(*member).or_default();
                if seen.at + *lease > told.until {
                    *told = Told { until: seen.at + *lease, index: *index };
                }
                Ok(())
            }
            ProbeEvent::Expelled { member, index } => match self.leases.get(member) {
                Some(told) if told.until > seen.at && *index > told.index => {
                    let left = told.until - seen.at;
                    Err(format!("{member:?} was evicted although its lease is valid for another {left:?}"))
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

    use super::super::story::Story;
    use super::*;

    #[test]
    fn a_member_that_is_expelled_within_its_lease_is_found() {
        let member = MemberId(Uuid::from_u128(1));
        let leased = |index| ProbeEvent::Leased { member, lease: Duration::from_secs(2), index };
        let expelled = |index| ProbeEvent::Expelled { member, index };
        let mut story = Story::of(LeasesKept::default());
        story.holds(1, leased(5));
        story.wait(Duration::from_secs(1));
        // A second coordinator also receives a heartbeat from the member.
        story.holds(2, leased(6));
        story.wait(Duration::from_millis(1_500));
        story.holds(3, expelled(6));
        story.breaks(1, expelled(7), "lease is valid for another 499");
        story.wait(Duration::from_secs(1));
        story.holds(1, expelled(7));
    }
}
