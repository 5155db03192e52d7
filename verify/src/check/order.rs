//! Checks that records are stored in the order in which they were sent.

use std::collections::BTreeMap;

use super::evidence::{Evidence, Partition, Place, tell_value};
use super::findings::Anomaly;
use super::frontier::{Known, Step, falls_behind};
use crate::history::{Answer, Op, Outcome, Send};

pub(super) fn check(evidence: &Evidence<'_>) {
    for (place, partition) in &evidence.partitions {
        real_time(evidence, *place, partition);
        producers(evidence, *place, partition);
    }
}

/// Checks that a record sent after another one was acknowledged has a higher offset, regardless of the
/// producer. Offsets are assigned when entries are applied, and the later record did not exist at that time.
fn real_time(evidence: &Evidence<'_>, place: Place<'_>, partition: &Partition<'_>) {
    let mut steps = Vec::new();
    for index in &partition.sends {
        let Some((call, send)) = evidence.send(*index) else { continue };
        if let Some(number) = lowest(partition, send) {
            steps.push((call.invoked, Step::Asked(Known { number, call: *index })));
        }
        if let (Outcome::Ok(Answer::Send(receipt)), Some(at)) = (&call.outcome, call.completed)
            && let Some(number) = receipt.off.iter().copied().max()
        {
            steps.push((at, Step::Told(Known { number, call: *index })));
        }
    }
    for (later, earlier) in falls_behind(steps) {
        evidence.found(Anomaly::NonmonotonicSend, &place, || {
            format!(
                "offset {} from {} is lower than offset {}, which was acknowledged earlier in {}",
                later.number,
                evidence.tell(later.call),
                earlier.number,
                evidence.tell(earlier.call)
            )
        });
    }
}

/// Returns the lowest offset at which any value of `send` was observed.
fn lowest(partition: &Partition<'_>, send: &Send) -> Option<u64> {
    send.vals.iter().filter_map(|value| partition.offset_of(*value)).min()
}

/// Checks that the records of an idempotent producer are stored in send order. The producer may have
/// abandoned a record with an unknown outcome, which can then be written after its successors, so later
/// records are compared only with acknowledged ones.
fn producers(evidence: &Evidence<'_>, place: Place<'_>, partition: &Partition<'_>) {
    let mut by_producer: BTreeMap<u64, Vec<(u64, usize)>> = BTreeMap::new();
    for index in &partition.sends {
        // Delayed records have no ordering guarantee.
        if let Op::Send(send) = &evidence.call(*index).op
            && send.idem
        {
            by_producer.entry(send.producer).or_default().push((send.seq, *index));
        }
    }
    for (producer, mut sends) in by_producer {
        sends.sort_unstable();
        let mut last: Option<(u64, u64)> = None;
        for (_, index) in sends {
            let Some((call, send)) = evidence.send(index) else { continue };
            let acknowledged = matches!(call.outcome, Outcome::Ok(_));
            let mut own: Option<(u64, u64)> = None;
            for value in &send.vals {
                let Some(offset) = partition.offset_of(*value) else { continue };
                // The records of one send must always be in order, because they are written atomically.
                if let Some((earlier, at)) = own.max(last)
                    && offset <= earlier
                {
                    evidence.found(Anomaly::ProducerOrder, &place, || {
                        format!(
                            "value {} from producer {producer} is at offset {offset}, but value {}, \
                                 which was sent before it, is at offset {earlier} ({})",
                            tell_value(*value),
                            tell_value(at),
                            evidence.tell(index)
                        )
                    });
                }
                own = own.max(Some((offset, *value)));
            }
            if acknowledged {
                last = last.max(own);
            }
        }
    }
}
