//! Lowers the limit on the aborted transactions of a partition when many partitions have them, so that their sum fits
//! into the broker's memory.

use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use crate::metadata::limits::StateLimit;
use crate::partition::limits::ABORTED_TRANSACTIONS;
use crate::partition::manager_context::PartitionManagerContext;
use crate::partition::replica::Replica;
use crate::runtime::{TaskInterval, memory_limit};

const CHECK_INTERVAL: Duration = Duration::from_secs(30);
/// A broker tracks one aborted transaction, of 32 bytes, for this much of its memory.
const MEMORY_BYTES_PER_TRANSACTION: u64 = 256;

pub(in crate::partition) fn spawn(shared: &Arc<PartitionManagerContext>) {
    let broker_max = memory_limit().fraction(MEMORY_BYTES_PER_TRANSACTION, usize::MAX);
    let interval = TaskInterval::new(CHECK_INTERVAL);
    shared.tasks.every("counting aborted transactions", interval, shared.clone(), move |shared| {
        let replicas = shared.replicas.all_by_group();
        let counts: Vec<_> = replicas.iter().map(|replica| replica.core().log.aborted().len()).collect();
        shared.max_aborted_transactions.store(partition_max(&counts, broker_max), Ordering::Relaxed);
        Box::pin(std::future::ready(Ok(())))
    });
}

/// Returns the count that the largest partition has if all grow at their present rates until the broker's limit is
/// reached. The partitions that abort the most therefore stop first.
fn partition_max(counts: &[usize], broker_max: usize) -> usize {
    let (largest, total) = (counts.iter().max().copied().unwrap_or(0), counts.iter().sum());
    let broker_max = broker_max.max(ABORTED_TRANSACTIONS.max);
    let scaled = largest.saturating_mul(broker_max).checked_div(total);
    scaled.unwrap_or(usize::MAX).min(ABORTED_TRANSACTIONS.max)
}

impl Replica {
    /// The current limit on this partition's aborted transactions.
    pub(in crate::partition) fn aborted_transaction_limit(&self) -> StateLimit {
        let max = self.core().log.env.max_aborted_transactions.load(Ordering::Relaxed);
        StateLimit { max, ..ABORTED_TRANSACTIONS }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    // Limit: Aborted transactions per broker
    #[test]
    fn largest_partitions_reach_their_limit_when_the_sum_reaches_that_of_the_broker() {
        const BROKER_MAX: usize = 8_000_000;
        assert_eq!(partition_max(&[], BROKER_MAX), ABORTED_TRANSACTIONS.max);
        assert_eq!(partition_max(&[3_000_000, 0], 1), ABORTED_TRANSACTIONS.max);
        let mut counts = [vec![0; 100], vec![5]].concat();
        while partition_max(&counts, BROKER_MAX) > counts[0] {
            counts[..100].iter_mut().for_each(|count| *count += 100);
        }
        assert_eq!(counts.iter().sum::<usize>(), BROKER_MAX + 5);
        assert!(counts[100] < partition_max(&counts, BROKER_MAX));
    }
}
