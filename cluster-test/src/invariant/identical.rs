//! **Replicas are identical:** the bytes at an offset, and the log end offset after each entry, are the same
//! on every replica and across restarts (I6, I8).

use std::collections::BTreeMap;

use engine::runtime::ProbeEvent;
use raft_store::{GroupReplica, LogPosition};

use super::logs::Logs;
use super::{Invariant, Sighting};

#[derive(Debug, Default)]
pub(super) struct ReplicasIdentical {
    groups: BTreeMap<u64, Partition>,
}

/// The expected content of a partition, as first reported by any replica.
#[derive(Debug, Default)]
struct Partition {
    /// End offset and digest of each batch, keyed by base offset.
    batches: BTreeMap<u64, (u64, u32)>,
    /// Log end offset after each entry, keyed by Raft index.
    ends: BTreeMap<u64, u64>,
}

impl Invariant for ReplicasIdentical {
    fn see(&mut self, _: &Logs, seen: &Sighting<'_>) -> Result<(), String> {
        match seen.event {
            // Ignore data read back from a corrupted disk: readers detect bit rot themselves, and it does not
            // mean that the replicas diverged.
            ProbeEvent::Stored { read_back: true, .. } if !seen.sound => Ok(()),
            ProbeEvent::Stored { of, base, next, digest, .. } => {
                let batches = &mut self.groups.entry(of.group).or_default().batches;
                compare(batches, *of, *base..*next, *digest)
            }
            ProbeEvent::Applied { of, position, end }
            | ProbeEvent::Opened { of, applied: Some(position), end }
            | ProbeEvent::Installed { of, upto: Some(position), end } => {
                let ends = &mut self.groups.entry(of.group).or_default().ends;
                same_end(ends, *of, *position, *end)
            }
            _ => Ok(()),
        }
    }
}

fn compare(
    batches: &mut BTreeMap<u64, (u64, u32)>,
    of: GroupReplica,
    offsets: std::ops::Range<u64>,
    digest: u32,
) -> Result<(), String> {
    let (base, next) = (offsets.start, offsets.end);
    if let Some(known) = batches.get(&base) {
        if *known == (next, digest) {
            return Ok(());
        }
        return Err(format!(
            "{of} has a batch at offset {base} that differs from the one previously seen there"
        ));
    }
    let before = batches.range(..base).next_back().filter(|(_, (end, _))| *end > base);
    let after = batches.range(base..).next().filter(|(start, _)| **start < next);
    if let Some((other, (end, _))) = before.or(after) {
        return Err(format!(
            "{of} has a batch at {base}..{next} that overlaps a previously seen batch at {other}..{end}"
        ));
    }
    batches.insert(base, (next, digest));
    Ok(())
}

fn same_end(
    ends: &mut BTreeMap<u64, u64>,
    of: GroupReplica,
    position: LogPosition,
    end: u64,
) -> Result<(), String> {
    let known = *ends.entry(position.index).or_insert(end);
    if known == end {
        return Ok(());
    }
    Err(format!("{of} has log end offset {end} after entry {position}, but {known} was seen previously"))
}

#[cfg(test)]
mod tests {
    use super::super::story::Story;
    use super::*;

    fn stored(replica: u64, offsets: std::ops::Range<u64>, digest: u32) -> ProbeEvent {
        let (base, next) = (offsets.start, offsets.end);
        ProbeEvent::Stored { of: Story::replica(replica), base, next, digest, read_back: false }
    }

    #[test]
    fn other_bytes_on_another_replica_are_found() {
        let mut story = Story::of(ReplicasIdentical::default());
        story.holds(1, stored(1, 0..5, 7));
        story.holds(2, stored(2, 0..5, 7));
        story.breaks(3, stored(3, 0..5, 8), "batch at offset 0 that differs");
    }

    #[test]
    fn batches_that_overlap_are_found() {
        let mut story = Story::of(ReplicasIdentical::default());
        story.holds(1, stored(1, 5..9, 7));
        story.holds(1, stored(1, 0..5, 6));
        story.breaks(2, stored(2, 8..12, 7), "at 8..12 that overlaps a previously seen batch at 5..9");
        story.breaks(2, stored(2, 4..5, 7), "overlaps a previously seen batch at 0..5");
    }

    #[test]
    fn another_end_after_one_entry_is_found() {
        let mut story = Story::of(ReplicasIdentical::default());
        story.holds(1, Story::applied(1, (1, 4), 9));
        story.holds(2, Story::applied(2, (1, 4), 9));
        let opened = |end| {
            let applied = Some(LogPosition { term: 1, index: 4 });
            ProbeEvent::Opened { of: Story::replica(1), applied, end }
        };
        story.holds(1, opened(9));
        story.breaks(1, opened(12), "log end offset 12 after entry 1.4");
    }
}
