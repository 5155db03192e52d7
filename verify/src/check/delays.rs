//! Checks delayed records: they appear, and not before their time. That each appears once, and none that was
//! refused, follows from the checks of all records.

use super::evidence::{Evidence, Partition, Place, tell_value};
use super::findings::Anomaly;
use crate::history::{Delay, Moment, Op, Outcome};

/// The clocks of brokers may differ by this much. Unit: ms.
const CLOCKS_DIFFER_MS: u64 = 100;
/// The same where clocks were set: a broker that restarts takes the time of those that it hears first. Jumps of more than a minute are not
/// believed; the others are of a second, to either side. Unit: ms.
const SET_CLOCKS_DIFFER_MS: u64 = CLOCKS_DIFFER_MS + 2_000;
/// The fault that sets them.
const SETS_CLOCK: &str = "clock_jump";

pub(super) fn check(evidence: &Evidence<'_>) {
    let calls = evidence.history.calls.iter();
    let arrived = calls.filter(|call| matches!((&call.op, &call.outcome), (Op::Arrive(_), Outcome::Ok(_))));
    // Retention may have removed what is not there.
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

/// Checks that a record that was accepted is there after all have arrived. Only a final read can show that.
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
