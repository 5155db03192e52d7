//! Checks that all replicas of a partition are identical and that no log has offset gaps.

use super::evidence::{Evidence, Final, Place, tell_value};
use super::findings::Anomaly;
use crate::history::FinalRecord;

pub(super) fn check(evidence: &Evidence<'_>) {
    for (place, partition) in &evidence.partitions {
        for (replica, read) in &partition.finals {
            in_order(evidence, *place, (*replica, *read));
            if evidence.expectations.dense {
                without_holes(evidence, *place, (*replica, *read));
            }
        }
        // The replica with the longest log is the reference, because every record of the others can be
        // compared with it.
        let longest = partition.finals.iter().max_by_key(|(_, read)| read.answer.hw);
        let Some((yardstick, one)) = longest else { continue };
        for (replica, other) in partition.finals.iter().filter(|(replica, _)| *replica != yardstick) {
            same(evidence, *place, [(*yardstick, *one), (*replica, *other)]);
        }
    }
}

fn in_order(evidence: &Evidence<'_>, place: Place<'_>, (_, read): (u32, Final<'_>)) {
    for pair in read.answer.recs.windows(2) {
        let [one, next] = pair else { continue };
        if next.off <= one.off {
            evidence.found(Anomaly::NonmonotonicPoll, &place, || {
                format!("{} returned offset {} after offset {}", evidence.tell(read.call), next.off, one.off)
            });
        }
    }
}

/// Checks a replica for offset gaps. Reports the first gap and the total number of missing offsets.
fn without_holes(evidence: &Evidence<'_>, place: Place<'_>, (replica, read): (u32, Final<'_>)) {
    let answer = read.answer;
    let mut expected = answer.start;
    let mut first = None;
    let mut missing = 0;
    for offset in answer.recs.iter().map(|record| record.off).chain([answer.hw]) {
        if offset > expected {
            first = first.or(Some(expected));
            missing += offset - expected;
        }
        expected = expected.max(offset.saturating_add(1));
    }
    if let Some(first) = first {
        evidence.found(Anomaly::OffsetHole, &place, || {
            format!(
                "replica {replica} covers offsets [{}, {}) but has no record at offset {first}; \
                     {missing} offsets are missing in total ({})",
                answer.start,
                answer.hw,
                evidence.tell(read.call)
            )
        });
    }
}

/// Compares two replicas over the offset range that both have committed.
fn same(evidence: &Evidence<'_>, place: Place<'_>, pair: [(u32, Final<'_>); 2]) {
    let [(one, a), (other, b)] = pair;
    let from = a.answer.start.max(b.answer.start);
    let to = a.answer.hw.min(b.answer.hw);
    let within = |record: &&FinalRecord| (from..to).contains(&record.off);
    let mut left = a.answer.recs.iter().filter(within).peekable();
    let mut right = b.answer.recs.iter().filter(within).peekable();
    let mut first = None;
    let mut differing = 0_u64;
    while let Some(offset) = left.peek().into_iter().chain(right.peek()).map(|record| record.off).min() {
        let at_left = left.next_if(|record| record.off == offset);
        let at_right = right.next_if(|record| record.off == offset);
        if !agree(at_left, at_right) {
            differing += 1;
            first.get_or_insert((offset, at_left, at_right));
        }
    }
    let Some((offset, at_left, at_right)) = first else { return };
    evidence.found(Anomaly::ReplicaDivergence, &place, || {
        format!(
            "offset {offset} has {} on replica {one} and {} on replica {other}; {differing} offsets in \
                 [{from}, {to}) differ ({}; {})",
            tell(at_left),
            tell(at_right),
            evidence.tell(a.call),
            evidence.tell(b.call)
        )
    });
}

/// Returns true if both records exist and match. An unknown (zero) epoch or checksum matches any value.
fn agree(one: Option<&FinalRecord>, other: Option<&FinalRecord>) -> bool {
    let (Some(one), Some(other)) = (one, other) else { return false };
    let equal = |a: u32, b: u32| a == b || a == 0 || b == 0;
    one.val == other.val && equal(one.epoch, other.epoch) && equal(one.sum, other.sum)
}

fn tell(record: Option<&FinalRecord>) -> String {
    record.map_or_else(
        || "no record".to_owned(),
        |record| {
            let value = tell_value(record.val);
            format!("value {value} (leader epoch {}, checksum {:08x})", record.epoch, record.sum)
        },
    )
}
