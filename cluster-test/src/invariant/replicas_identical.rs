//! **Replicas are identical:** the bytes at an offset, and the log end offset after each entry, are the same
//! on every replica and across restarts (I6, I8).

use std::collections::BTreeMap;

use engine::runtime::InternalBrokerEvent;
use raft_store::{GroupReplicaId, LogPosition};

use super::log_model::ClusterRaftLogModel;
use super::{Invariant, ObservedEvent};

#[derive(Debug, Default)]
pub(super) struct IdenticalReplicasInvariant {
    groups: BTreeMap<u64, ExpectedPartitionContent>,
}

/// The expected content of a partition, as first reported by any replica.
#[derive(Debug, Default)]
struct ExpectedPartitionContent {
    /// End offset and digest of each batch, keyed by base offset.
    batches: BTreeMap<u64, (u64, u32)>,
    /// Log end offset after each entry, keyed by Raft index.
    end_offsets: BTreeMap<u64, u64>,
}

impl Invariant for IdenticalReplicasInvariant {
    fn check(&mut self, _: &ClusterRaftLogModel, observed: &ObservedEvent<'_>) -> Result<(), String> {
        match observed.event {
            // Ignore data read back from a corrupted disk: readers detect bit rot themselves, and it does not
            // mean that the replicas diverged.
            InternalBrokerEvent::Stored { read_back: true, .. } if !observed.disk_intact => Ok(()),
            InternalBrokerEvent::Stored { replica, base, next, digest, .. } => {
                let batches = &mut self.groups.entry(replica.group).or_default().batches;
                check_batch(batches, *replica, *base..*next, *digest)
            }
            InternalBrokerEvent::Applied { replica, position, end }
            | InternalBrokerEvent::Opened { replica, applied: Some(position), end }
            | InternalBrokerEvent::Installed { replica, last_included: Some(position), end } => {
                let end_offsets = &mut self.groups.entry(replica.group).or_default().end_offsets;
                check_end_offset(end_offsets, *replica, *position, *end)
            }
            _ => Ok(()),
        }
    }
}

fn check_batch(
    batches: &mut BTreeMap<u64, (u64, u32)>,
    replica: GroupReplicaId,
    offsets: std::ops::Range<u64>,
    digest: u32,
) -> Result<(), String> {
    let (base, next) = (offsets.start, offsets.end);
    if let Some(expected) = batches.get(&base) {
        if *expected == (next, digest) {
            return Ok(());
        }
        return Err(format!(
            "{replica} has a batch at offset {base} that differs from the one previously seen there"
        ));
    }
    let overlaps_previous = batches.range(..base).next_back().filter(|(_, (end, _))| *end > base);
    let overlaps_next = batches.range(base..).next().filter(|(start, _)| **start < next);
    if let Some((other_base, (end, _))) = overlaps_previous.or(overlaps_next) {
        return Err(format!(
            "{replica} has a batch at {base}..{next} that overlaps a previously seen batch at \
             {other_base}..{end}"
        ));
    }
    batches.insert(base, (next, digest));
    Ok(())
}

fn check_end_offset(
    end_offsets: &mut BTreeMap<u64, u64>,
    replica: GroupReplicaId,
    position: LogPosition,
    end: u64,
) -> Result<(), String> {
    let expected = *end_offsets.entry(position.index).or_insert(end);
    if expected == end {
        return Ok(());
    }
    Err(format!(
        "{replica} has log end offset {end} after entry {position}, but {expected} was seen previously"
    ))
}

#[cfg(test)]
mod tests {
    use super::super::scenario::InvariantFixture;
    use super::*;

    fn stored(replica: u64, offsets: std::ops::Range<u64>, digest: u32) -> InternalBrokerEvent {
        let (base, next) = (offsets.start, offsets.end);
        InternalBrokerEvent::Stored {
            replica: InvariantFixture::replica(replica),
            base,
            next,
            digest,
            read_back: false,
        }
    }

    #[test]
    fn differing_batch_on_another_replica_is_detected() {
        let mut scenario = InvariantFixture::new(IdenticalReplicasInvariant::default());
        scenario.assert_ok(1, stored(1, 0..5, 7));
        scenario.assert_ok(2, stored(2, 0..5, 7));
        scenario.assert_violation(3, stored(3, 0..5, 8), "batch at offset 0 that differs");
    }

    #[test]
    fn overlapping_batches_are_detected() {
        let mut scenario = InvariantFixture::new(IdenticalReplicasInvariant::default());
        scenario.assert_ok(1, stored(1, 5..9, 7));
        scenario.assert_ok(1, stored(1, 0..5, 6));
        scenario.assert_violation(
            2,
            stored(2, 8..12, 7),
            "at 8..12 that overlaps a previously seen batch at 5..9",
        );
        scenario.assert_violation(2, stored(2, 4..5, 7), "overlaps a previously seen batch at 0..5");
    }

    #[test]
    fn differing_end_offset_after_same_entry_is_detected() {
        let mut scenario = InvariantFixture::new(IdenticalReplicasInvariant::default());
        scenario.assert_ok(1, InvariantFixture::applied(1, (1, 4), 9));
        scenario.assert_ok(2, InvariantFixture::applied(2, (1, 4), 9));
        let opened = |end| {
            let applied = Some(LogPosition { term: 1, index: 4 });
            InternalBrokerEvent::Opened { replica: InvariantFixture::replica(1), applied, end }
        };
        scenario.assert_ok(1, opened(9));
        scenario.assert_violation(1, opened(12), "log end offset 12 after entry 1.4");
    }
}
