//! Checks that delayed records are delivered to their topic, and not before they are due. The general record
//! checks already ensure that each appears only once and that rejected ones never appear.

use super::evidence::{Evidence, Partition, Place, tell_value};
use super::findings::Anomaly;
use crate::history::{Delay, Moment, Op, Outcome};

/// Maximum clock skew between brokers, in milliseconds.
const CLOCKS_DIFFER_MS: u64 = 100;
/// Maximum clock skew in runs with injected clock jumps, in milliseconds. A restarting broker adopts the time
/// of the first peers it hears from. Brokers ignore jumps of more than a minute, and the other jumps are one
/// second in either direction.
const SET_CLOCKS_DIFFER_MS: u64 = CLOCKS_DIFFER_MS + 2_000;
/// The fault kind that makes a broker's clock jump.
const SETS_CLOCK: &str = "clock_jump";

pub(super) fn check(evidence: &Evidence<'_>) {
    let calls = evidence.history.calls.iter();
    let arrived = calls.filter(|call| matches!((&call.op, &call.outcome), (Op::Arrive(_), Outcome::Ok(_))));
    // With retention, a missing record may have been deleted, so its absence is not checked.
    let arrived = arrived.map(|call| call.invoked).max().filter(|_| !evidence.expectations.retention);
    for (place, partition) in &evidence.partitions {
        for index in &partition.sends {
            if let Op::Delay(delay) = &evidence.call(*index).op {
                not_early(evidence, (place, partition), (*index, delay));
                appeared(evidence, (place, partition), (*index, delay), arrived);
            }
        }
    }
}

fn not_early(
    evidence: &Evidence<'_>,
    (place, partition): (&Place<'_>, &Partition<'_>),
    (index, delay): (usize, &Delay),
) {
    let were_set = evidence.history.faults.iter().any(|at| at.fault.kind == SETS_CLOCK);
    let differ_ms = if were_set { SET_CLOCKS_DIFFER_MS } else { CLOCKS_DIFFER_MS };
    let delay_ns = delay.delay_ms.saturating_sub(differ_ms).saturating_mul(1_000_000);
    let due = evidence.call(index).invoked.t.saturating_add(delay_ns);
    for value in &delay.send.vals {
        let Some(offset) = partition.offset_of(*value) else { continue };
        let first = partition.sightings.partition_point(|seen| (seen.offset, seen.value) < (offset, *value));
        let seen = partition.sightings.iter().skip(first).take_while(|seen| seen.offset == offset);
        let is_early = |seen: &&super::evidence::Sighting| {
            seen.value == *value && evidence.call(seen.call).completed.is_some_and(|at| at.t < due)
        };
        if let Some(early) = { seen }.find(is_early) {
            evidence.found(Anomaly::TooEarly, place, || {
                let (value, sent) = (tell_value(*value), evidence.tell(index));
                format!("value {value} from {sent} was {}", evidence.tell_sighting(early))
            });
        }
    }
}

/// Checks that an accepted delayed record is in its topic after all delayed records were delivered. This
/// requires a final read.
fn appeared(
    evidence: &Evidence<'_>,
    (place, partition): (&Place<'_>, &Partition<'_>),
    (index, delay): (usize, &Delay),
    arrived: Option<Moment>,
) {
    let call = evidence.call(index);
    let is_accepted = matches!(call.outcome, Outcome::Ok(_))
        && arrived.is_some_and(|arrived| call.completed.is_some_and(|at| at.before(arrived)));
    if !is_accepted || partition.finals.is_empty() {
        return;
    }
    for value in delay.send.vals.iter().filter(|value| partition.offset_of(**value).is_none()) {
        evidence.found(Anomaly::NeverAppeared, place, || {
            format!(
                "value {} was accepted in {}, but never appeared in the topic",
                tell_value(*value),
                evidence.tell(index)
            )
        });
    }
}
