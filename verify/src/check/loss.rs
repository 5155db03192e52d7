//! Checks for data loss: every record that was acknowledged or read must still exist on every replica at the
//! end of the run.

use std::fmt::Write as _;

use super::evidence::{Evidence, Final, Partition, Place, Sighting, Source, tell_value};
use super::findings::Anomaly;
use crate::history::FinalRecord;

pub(super) fn check(evidence: &Evidence<'_>) {
    let mut unread = 0;
    for (place, partition) in &evidence.partitions {
        if partition.finals.is_empty() {
            unread += usize::from(!partition.sends.is_empty());
        } else {
            stored(evidence, (*place, partition));
        }
        replicas_read(evidence, *place, partition);
    }
    if unread > 0 && evidence.expectations.replicas == 0 {
        evidence.note(format!(
            "{unread} partitions were not read at the end of the run, so data loss in them may go \
                 undetected"
        ));
    }
}

/// Checks that every replica of a partition that was written to was read at the end of the run.
fn replicas_read(evidence: &Evidence<'_>, place: Place<'_>, partition: &Partition<'_>) {
    let read = partition.finals.len();
    let wanted = usize::try_from(evidence.expectations.replicas).unwrap_or(usize::MAX);
    if read < wanted && !partition.sends.is_empty() {
        evidence.found(Anomaly::Unseen, &place, || {
            let replicas: Vec<_> = partition.finals.keys().collect();
            format!("only {read} of {wanted} replicas were read at the end of the run: {replicas:?}")
        });
    }
}

/// What a replica stores at an offset, compared with the expected value.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Held {
    Same,
    Other(u64),
    Nothing,
    /// The offset is below the replica's log start offset, which is allowed if retention is enabled.
    Retired,
    /// The offset is at or above the replica's high watermark.
    Beyond,
}

/// A cursor over one replica's final read, which is compared with the observations in offset order.
struct Walk<'h> {
    replica: u32,
    read: Final<'h>,
    next: usize,
    held: Held,
}

impl Walk<'_> {
    /// Advances to `offset` and compares the record there with `value`. Offsets must not decrease between
    /// calls.
    fn look(&mut self, offset: u64, value: u64, retention: bool) {
        let answer = self.read.answer;
        let rest: &[FinalRecord] = answer.recs.get(self.next..).unwrap_or_default();
        self.next += rest.iter().take_while(|record| record.off < offset).count();
        let here = answer.recs.get(self.next).filter(|record| record.off == offset);
        self.held = match here {
            Some(record) if record.val == value => Held::Same,
            Some(record) => Held::Other(record.val),
            None if offset < answer.start && retention => Held::Retired,
            None if offset >= answer.hw => Held::Beyond,
            None => Held::Nothing,
        };
    }
}

/// Checks that every record that was acknowledged with an offset, or read by a consumer, is in every final
/// read.
fn stored(evidence: &Evidence<'_>, (place, partition): (Place<'_>, &Partition<'_>)) {
    let mut walks: Vec<Walk<'_>> = partition
        .finals
        .iter()
        .map(|(replica, read)| Walk { replica: *replica, read: *read, next: 0, held: Held::Same })
        .collect();
    for group in partition.sightings.chunk_by(|a, b| (a.offset, a.value) == (b.offset, b.value)) {
        let Some(seen) = group.iter().find(|seen| seen.source != Source::Final) else { continue };
        for walk in &mut walks {
            walk.look(seen.offset, seen.value, evidence.expectations.retention);
        }
        // A different value at an offset that a consumer read is reported as an inconsistent offset. It also
        // counts as data loss only if the record was acknowledged.
        let promised = seen.source == Source::Ack;
        let lost = |walk: &Walk<'_>| match walk.held {
            Held::Nothing => true,
            Held::Other(_) => promised,
            Held::Same | Held::Retired | Held::Beyond => false,
        };
        let beyond = walks.iter().filter(|walk| walk.held == Held::Beyond).count();
        if walks.iter().any(lost) || beyond == walks.len() {
            evidence.found(Anomaly::LostWrite, &place, || tell(evidence, seen, &walks));
        } else if beyond > 0 {
            evidence.found(Anomaly::Unseen, &place, || tell(evidence, seen, &walks));
        }
    }
}

fn tell(evidence: &Evidence<'_>, seen: &Sighting, walks: &[Walk<'_>]) -> String {
    let mut text = format!(
        "value {} at offset {} was {}",
        tell_value(seen.value),
        seen.offset,
        evidence.tell_sighting(seen)
    );
    for walk in walks {
        let answer = walk.read.answer;
        let what = match walk.held {
            Held::Same => "has the record".to_owned(),
            Held::Other(value) => format!("has value {} at that offset", tell_value(value)),
            Held::Nothing if seen.offset < answer.start => format!("has log start offset {}", answer.start),
            Held::Nothing => "has no record at that offset".to_owned(),
            Held::Retired => format!("deleted it by retention and has log start offset {}", answer.start),
            Held::Beyond => format!("has high watermark {}", answer.hw),
        };
        let call = evidence.history.call_name(evidence.call(walk.read.call));
        // Writing to a string cannot fail.
        let _ = write!(text, "; replica {} {what} (final read {call})", walk.replica);
    }
    text
}
