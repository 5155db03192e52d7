//! Converts Raft terms to leader epochs, which clients see.

use wire::ids::LeaderEpoch;

/// The leader epoch of a term. Batches store it as an `i32`, so terms above `i32::MAX` (2^31 elections of one
/// group) all map to `i32::MAX`; it never decreases.
#[must_use]
pub fn leader_epoch(term: u64) -> LeaderEpoch {
    const MAX_EPOCH: u32 = i32::MAX as u32;
    LeaderEpoch(u32::try_from(term).unwrap_or(MAX_EPOCH).min(MAX_EPOCH))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn epoch_equals_term_and_saturates() {
        assert_eq!(leader_epoch(7), LeaderEpoch(7));
        assert_eq!(leader_epoch(u64::MAX), leader_epoch(u64::from(u32::MAX)));
        assert!(leader_epoch(u64::MAX) >= leader_epoch(1 << 31));
    }
}
