//! Partition health as measured by the leader, which is the only replica that knows the followers' progress.

use std::sync::atomic::{AtomicU64, Ordering};

use wire::ids::ReplicaId;

use super::replication::isr_lag_calculation::VoterProgress;

/// Replication health of a partition, as last measured by its leader.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum PartitionHealth {
    /// All replicas are in sync.
    Healthy,
    /// Some replicas are not in sync.
    UnderReplicated,
    /// This replica is not the leader, was only just elected, or has not had a response from every replica
    /// yet.
    Unknown,
    /// Fewer than `min_insync_replicas` replicas are in sync, so writes with `acks=all` are rejected.
    UnderMinIsr,
    /// A majority of the replicas is down, so nothing can be committed.
    NoMajority,
}

impl PartitionHealth {
    const ALL: [Self; 5] =
        [Self::Healthy, Self::UnderReplicated, Self::Unknown, Self::UnderMinIsr, Self::NoMajority];

    /// Returns the stable numeric code used in messages between brokers.
    #[must_use]
    pub fn code(self) -> u32 {
        match self {
            Self::Unknown => 0,
            Self::Healthy => 1,
            Self::UnderReplicated => 2,
            Self::UnderMinIsr => 3,
            Self::NoMajority => 4,
        }
    }

    /// Decodes a numeric code. Codes from newer brokers map to `Unknown`.
    #[must_use]
    pub fn from_code(code: u32) -> Self {
        Self::ALL.into_iter().find(|health| health.code() == code).unwrap_or(Self::Unknown)
    }

    /// Derives the health from the voters' progress, the ISR size `in_sync` and the required minimum
    /// `min_isr`.
    pub(crate) fn from_progress(
        leader: ReplicaId,
        voters: &[VoterProgress],
        in_sync: usize,
        min_isr: usize,
    ) -> Self {
        let available = voters.iter().filter(|voter| voter.alive || voter.replica == leader).count();
        let has_responded = |voter: &VoterProgress| voter.replica == leader || voter.matched.is_some();
        if available <= voters.len() / 2 {
            Self::NoMajority
        } else if in_sync < min_isr {
            Self::UnderMinIsr
        } else if in_sync < voters.len() {
            Self::UnderReplicated
        } else if voters.iter().all(has_responded) {
            Self::Healthy
        } else {
            Self::Unknown
        }
    }
}

/// The last measured health and the term in which it was measured. A measurement from an earlier term is not
/// valid for the current one.
#[derive(Debug, Default)]
pub(crate) struct HealthMeasurement(AtomicU64);

/// Number of low bits that hold the [`PartitionHealth`] code.
const CODE_BITS: u32 = 3;
const CODE_MASK: u64 = (1 << CODE_BITS) - 1;

impl HealthMeasurement {
    pub(crate) fn set(&self, term: u64, health: PartitionHealth) {
        self.0.store(term << CODE_BITS | u64::from(health.code()), Ordering::Relaxed);
    }

    /// Returns the last measurement regardless of term. Useful as a cheap check before reading the current
    /// term.
    pub(crate) fn last(&self) -> PartitionHealth {
        PartitionHealth::from_code(
            u32::try_from(self.0.load(Ordering::Relaxed) & CODE_MASK).unwrap_or_default(),
        )
    }

    pub(crate) fn get(&self, term: u64) -> PartitionHealth {
        let measured = self.0.load(Ordering::Relaxed);
        let health = PartitionHealth::from_code(u32::try_from(measured & CODE_MASK).unwrap_or_default());
        if measured >> CODE_BITS == term { health } else { PartitionHealth::Unknown }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn health_with(others: [(Option<u64>, bool); 2], in_sync: usize, min_isr: usize) -> PartitionHealth {
        let other = |(id, (matched, alive))| VoterProgress { replica: ReplicaId(id), matched, alive };
        let leader = VoterProgress { replica: ReplicaId(1), matched: None, alive: true };
        let voters: Vec<_> = std::iter::once(leader).chain((2..).zip(others).map(other)).collect();
        PartitionHealth::from_progress(ReplicaId(1), &voters, in_sync, min_isr)
    }

    #[test]
    fn partition_is_healthy_only_after_every_replica_responds() {
        let (alive, dead, new) = ((Some(5), true), (Some(5), false), (None, true));
        assert_eq!(health_with([alive, alive], 3, 2), PartitionHealth::Healthy);
        assert_eq!(
            health_with([alive, new], 3, 2),
            PartitionHealth::Unknown,
            "a replica in its grace period is in sync but unconfirmed"
        );
        assert_eq!(health_with([alive, dead], 2, 2), PartitionHealth::UnderReplicated);
        assert_eq!(health_with([alive, dead], 2, 3), PartitionHealth::UnderMinIsr);
        assert_eq!(health_with([dead, dead], 1, 1), PartitionHealth::NoMajority);
    }

    #[test]
    fn measurement_is_valid_only_for_its_term() {
        let measured = HealthMeasurement::default();
        assert_eq!(measured.get(1), PartitionHealth::Unknown);
        for health in PartitionHealth::ALL {
            measured.set(7, health);
            assert_eq!((measured.get(7), measured.get(8)), (health, PartitionHealth::Unknown));
        }
        assert_eq!(PartitionHealth::from_code(99), PartitionHealth::Unknown);
    }
}
