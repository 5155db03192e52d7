//! Distinguishes a delayed request of an earlier transaction from a new send of the same records.
//!
//! KafkaJS reuses the sequence numbers of a failed send in its next transaction, so a partition must store what looks
//! like a duplicate of an aborted batch. A new send has a later timestamp than every attempt of the old one. Only the
//! producer's own timestamps are compared, so its clock may differ from the cluster's.

use std::collections::BTreeMap;
use std::sync::Arc;

use partition_log::{ContentChecksum, MAX_TRACKED_BATCHES};
use serde::{Deserialize, Serialize};
use wire::record::BatchHeader;

/// Above this number of producers, the one that has been idle longest is evicted.
const PRODUCERS_MAX: usize = 4096;
/// The maximum encoded size of one producer.
const PRODUCER_BYTES_MAX: u64 = 32 + 19 * MAX_TRACKED_BATCHES as u64;

/// Field order is part of the stored format.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
struct SentBatch {
    first_sequence: u32,
    checksum: u32,
    /// The latest base timestamp of any attempt.
    created_ms: i64,
}

/// Field order is part of the stored format.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
pub(super) struct ProducerSends {
    epoch: u16,
    /// Cluster time of the last attempt.
    active_ms: i64,
    /// The latest timestamp of the batches that `recent` no longer has.
    evicted_ms: Option<i64>,
    /// Oldest first. Unlike the producer state, this list outlives a restart of the sequence.
    recent: Vec<SentBatch>,
}

/// The recent transactional batches of the producers that tolerate conflicts, by producer id.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub(crate) struct SendHistory(pub(super) Arc<BTreeMap<u64, ProducerSends>>);

impl SendHistory {
    /// True if a batch may be a delayed attempt of one that was already stored.
    pub(crate) fn is_late_copy(
        &self,
        header: &BatchHeader,
        checksum: ContentChecksum,
        is_in_sequence: bool,
    ) -> bool {
        let Some(stamp) = header.producer() else { return false };
        let Some(sends) = self.0.get(&stamp.id.0).filter(|sends| sends.epoch == stamp.epoch) else {
            return false;
        };
        let mut same_start =
            sends.recent.iter().filter(|sent| sent.first_sequence == stamp.first_sequence).peekable();
        if same_start.peek().is_none() {
            return !is_in_sequence && Some(header.base_timestamp) <= sends.evicted_ms;
        }
        same_start.any(|sent| sent.checksum == checksum.to_bits() && header.base_timestamp <= sent.created_ms)
    }

    /// Records a batch that was stored or recognized as a duplicate at `time_ms`.
    pub(crate) fn record(&mut self, header: &BatchHeader, checksum: ContentChecksum, time_ms: i64) {
        let Some(stamp) = header.producer() else { return };
        let producers = Arc::make_mut(&mut self.0);
        let sends = producers.entry(stamp.id.0).or_default();
        if sends.epoch != stamp.epoch {
            *sends = ProducerSends { epoch: stamp.epoch, ..ProducerSends::default() };
        }
        sends.active_ms = time_ms;
        let (first_sequence, checksum, created_ms) =
            (stamp.first_sequence, checksum.to_bits(), header.base_timestamp);
        let is_same =
            |sent: &&mut SentBatch| (sent.first_sequence, sent.checksum) == (first_sequence, checksum);
        if let Some(sent) = sends.recent.iter_mut().find(is_same) {
            sent.created_ms = sent.created_ms.max(created_ms);
            return;
        }
        if sends.recent.len() >= MAX_TRACKED_BATCHES {
            sends.evicted_ms = sends.evicted_ms.max(Some(sends.recent.remove(0).created_ms));
        }
        sends.recent.push(SentBatch { first_sequence, checksum, created_ms });
        if producers.len() > PRODUCERS_MAX
            && let Some((_, idlest)) = producers.iter().map(|(id, sends)| (sends.active_ms, *id)).min()
        {
            producers.remove(&idlest);
        }
    }

    pub(super) fn remove(&mut self, producer: u64) {
        if self.0.contains_key(&producer) {
            Arc::make_mut(&mut self.0).remove(&producer);
        }
    }

    pub(super) fn estimated_bytes(&self) -> u64 {
        self.0.len() as u64 * PRODUCER_BYTES_MAX
    }
}

#[cfg(test)]
mod tests {
    use wire::ids::ProducerId;
    use wire::record::{Compression, RecordBatchBuilder};

    use super::*;
    use crate::partition::transaction::state::PartitionTransactions;

    fn header(id: usize, epoch: u16, sequence: u32, created_ms: i64) -> BatchHeader {
        let mut builder =
            RecordBatchBuilder::new(Compression::None).producer(ProducerId(id as u64), epoch, sequence);
        builder.push(created_ms, None, None, &[]);
        BatchHeader::parse(&builder.build().unwrap()).unwrap()
    }

    #[test]
    fn late_copies_are_recognized_after_a_snapshot() {
        let checksum = ContentChecksum::from_entry_bits(7).unwrap();
        let mut state = PartitionTransactions::default();
        (0..20).for_each(|sequence| state.sends.record(&header(1, 3, sequence, 5), checksum, 0));
        let restored = PartitionTransactions::decode(&state.encode()).unwrap();
        assert_eq!(restored, state);
        for (epoch, sequence, created_ms, expected) in [
            (3, 19, 5, true),
            (3, 19, 6, false),
            (3, 0, 5, true),
            (3, 0, 6, false),
            (3, 20, 5, false),
            (4, 19, 5, false),
        ] {
            let batch = header(1, epoch, sequence, created_ms);
            assert_eq!(restored.sends.is_late_copy(&batch, checksum, sequence == 20), expected, "{batch:?}");
        }
    }

    #[test]
    fn idlest_producer_is_evicted() {
        let (mut history, checksum) = (SendHistory::default(), ContentChecksum::from_entry_bits(7).unwrap());
        (0..=PRODUCERS_MAX).for_each(|id| history.record(&header(id, 0, 0, 5), checksum, i64::from(id != 9)));
        assert_eq!((history.0.len(), history.0.get(&9)), (PRODUCERS_MAX, None));
    }
}
