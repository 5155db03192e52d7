//! A block of producer ids that this broker can issue without contacting the metadata group.

use std::sync::{Mutex, PoisonError};

use wire::ids::ProducerId;

/// The unused ids of this broker's current block.
#[derive(Debug, Default)]
pub(crate) struct ProducerIdBlock(Mutex<std::ops::Range<u64>>);

impl ProducerIdBlock {
    pub(crate) fn take(&self) -> Option<ProducerId> {
        let mut remaining = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        remaining.next().map(ProducerId)
    }

    /// Installs a new block. If a concurrent call already refilled, the new block is discarded.
    pub(crate) fn refill(&self, block: std::ops::Range<u64>) {
        let mut remaining = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        if remaining.is_empty() {
            *remaining = block;
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn ids_are_issued_once_and_a_concurrent_refill_is_discarded() {
        let ids = ProducerIdBlock::default();
        assert_eq!(ids.take(), None);
        ids.refill(5..7);
        ids.refill(100..102);
        assert_eq!((ids.take(), ids.take(), ids.take()), (Some(ProducerId(5)), Some(ProducerId(6)), None));
    }
}
