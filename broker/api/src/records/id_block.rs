//! A block of producer ids that this broker can issue without contacting the metadata group.

use std::sync::{Mutex, PoisonError};

use wire::ids::ProducerId;

/// The unused ids of this broker's current block.
#[derive(Debug, Default)]
pub(crate) struct IdBlock(Mutex<std::ops::Range<u64>>);

impl IdBlock {
    pub(crate) fn take(&self) -> Option<ProducerId> {
        let mut left = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        left.next().map(ProducerId)
    }

    /// Installs a new block. If a concurrent call already refilled, the new block is discarded.
    pub(crate) fn refill(&self, block: std::ops::Range<u64>) {
        let mut left = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        if left.is_empty() {
            *left = block;
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn ids_of_a_block_are_given_once_and_a_second_block_waits_its_turn() {
        let ids = IdBlock::default();
        assert_eq!(ids.take(), None);
        ids.refill(5..7);
        ids.refill(100..102);
        assert_eq!((ids.take(), ids.take(), ids.take()), (Some(ProducerId(5)), Some(ProducerId(6)), None));
    }
}
