//! How a partition is doing by the word of its leader, which alone knows how far the other replicas are.

use std::sync::atomic::{AtomicU64, Ordering};

use wire::ids::ReplicaId;

use super::isr::VoterProgress;

/// How a partition is doing, as its leader measured last.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum Standing {
    /// All replicas are in sync.
    Whole,
    /// Some replicas are not in sync.
    Behind,
    /// It has just begun to lead, or has not heard of every replica yet, or does not lead.
    Unknown,
    /// Fewer replicas are in sync than `min_insync_replicas` demands: writes with acks=all are refused.
    TooFew,
    /// A majority of the replicas is gone: nothing can be committed.
    NoMajority,
}

impl Standing {
    const ALL: [Self; 5] = [Self::Whole, Self::Behind, Self::Unknown, Self::TooFew, Self::NoMajority];

    /// Its number among brokers, which never changes.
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

    /// What a number means; one that only a newer broker knows says nothing.
    #[must_use]
    pub fn from_number(number: u32) -> Self {
        Self::ALL.into_iter().find(|standing| standing.number() == number).unwrap_or(Self::Unknown)
    }

    /// What the progress of its voters says of a partition, of which `in_sync` are in sync and `least` must be.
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

/// The last measurement of a replica and the term that it was made in: what an earlier leadership found says nothing of this one.
#[derive(Debug, Default)]
pub(crate) struct Measured(AtomicU64);

/// Bits that hold a [`Standing`].
const BITS: u32 = 3;
const MASK: u64 = (1 << BITS) - 1;

impl Measured {
    pub(crate) fn set(&self, term: u64, standing: Standing) {
        self.0.store(term << BITS | u64::from(standing.number()), Ordering::Relaxed);
    }

    /// What was found last, in whichever term: enough to know that there is nothing to look into.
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
