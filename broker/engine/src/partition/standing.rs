//! Partition health as measured by the leader, which is the only replica that knows the followers' progress.

use std::sync::atomic::{AtomicU64, Ordering};

use wire::ids::ReplicaId;

use super::isr::VoterProgress;

/// Replication health of a partition, as last measured by its leader.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum Standing {
    /// All replicas are in sync.
    Whole,
    /// Some replicas are not in sync.
    Behind,
    /// This replica is not the leader, was only just elected, or has not had a response from every replica
    /// yet.
    Unknown,
    /// Fewer than `min_insync_replicas` replicas are in sync, so writes with `acks=all` are rejected.
    TooFew,
    /// A majority of the replicas is down, so nothing can be committed.
    NoMajority,
}

impl Standing {
    const ALL: [Self; 5] = [Self::Whole, Self::Behind, Self::Unknown, Self::TooFew, Self::NoMajority];

    /// Returns the stable numeric code used in messages between brokers.
    #[must_use]
    pub fn number(self) -> u32 {
        match self {
            Self::Unknown => 0,
            Self::Whole => 1,
            Self::Behind => 2,
            Self::TooFew => 3,
            Self::NoMajority => 4,
        }
    }

    /// Decodes a numeric code. Codes from newer brokers map to `Unknown`.
    #[must_use]
    pub fn from_number(number: u32) -> Self {
        Self::ALL.into_iter().find(|standing| standing.number() == number).unwrap_or(Self::Unknown)
    }

    /// Derives the health from the voters' progress, the ISR size `in_sync` and the required minimum
    /// `min_isr`.
    pub(crate) fn of(leader: ReplicaId, voters: &[VoterProgress], in_sync: usize, least: usize) -> Self {
        let there = voters.iter().filter(|voter| voter.alive || voter.replica == leader).count();
        let is_heard = |voter: &VoterProgress| voter.replica == leader || voter.matched.is_some();
        if there <= voters.len() / 2 {
            Self::NoMajority
        } else if in_sync < least {
            Self::TooFew
        } else if in_sync < voters.len() {
            Self::Behind
        } else if voters.iter().all(is_heard) {
            Self::Whole
        } else {
            Self::Unknown
        }
    }
}

/// The last measured health and the term in which it was measured. A measurement from an earlier term is not
/// valid for the current one.
#[derive(Debug, Default)]
pub(crate) struct Measured(AtomicU64);

/// Number of low bits that hold the [`PartitionHealth`] code.
const BITS: u32 = 3;
const MASK: u64 = (1 << BITS) - 1;

impl Measured {
    pub(crate) fn set(&self, term: u64, standing: Standing) {
        self.0.store(term << BITS | u64::from(standing.number()), Ordering::Relaxed);
    }

    /// Returns the last measurement regardless of term. Useful as a cheap check before reading the current
    /// term.
    pub(crate) fn last(&self) -> Standing {
        Standing::from_number(u32::try_from(self.0.load(Ordering::Relaxed) & MASK).unwrap_or_default())
    }

    pub(crate) fn get(&self, term: u64) -> Standing {
        let measured = self.0.load(Ordering::Relaxed);
        let standing = Standing::from_number(u32::try_from(measured & MASK).unwrap_or_default());
        if measured >> BITS == term { standing } else { Standing::Unknown }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn of(others: [(Option<u64>, bool); 2], in_sync: usize, least: usize) -> Standing {
        let other = |(id, (matched, alive))| VoterProgress { replica: ReplicaId(id), matched, alive };
        let leader = VoterProgress { replica: ReplicaId(1), matched: None, alive: true };
        let voters: Vec<_> = std::iter::once(leader).chain((2..).zip(others).map(other)).collect();
        Standing::of(ReplicaId(1), &voters, in_sync, least)
    }

    #[test]
    fn a_partition_is_whole_only_by_the_proof_of_every_replica() {
        let (here, gone, new) = ((Some(5), true), (Some(5), false), (None, true));
        assert_eq!(of([here, here], 3, 2), Standing::Whole);
        assert_eq!(
            of([here, new], 3, 2),
            Standing::Unknown,
            "a replica in its grace period is in sync but unconfirmed"
        );
        assert_eq!(of([here, gone], 2, 2), Standing::Behind);
        assert_eq!(of([here, gone], 2, 3), Standing::TooFew);
        assert_eq!(of([gone, gone], 1, 1), Standing::NoMajority);
    }

    #[test]
    fn a_measurement_holds_for_its_term_and_numbers_read_back() {
        let measured = Measured::default();
        assert_eq!(measured.get(1), Standing::Unknown);
        for standing in Standing::ALL {
            measured.set(7, standing);
            assert_eq!((measured.get(7), measured.get(8)), (standing, Standing::Unknown));
        }
        assert_eq!(Standing::from_number(99), Standing::Unknown);
    }
}
