//! Checks that every value that was read had been sent, and that its send did not definitely fail.

use super::evidence::{Evidence, Partition, Place, Source, tell_value};
use super::findings::Anomaly;
use crate::history::Outcome;

pub(super) fn check(evidence: &Evidence<'_>) {
    for (place, partition) in &evidence.partitions {
        check_partition(evidence, *place, partition);
    }
}

fn check_partition(evidence: &Evidence<'_>, place: Place<'_>, partition: &Partition<'_>) {
    for group in partition.sightings.chunk_by(|a, b| (a.offset, a.value) == (b.offset, b.value)) {
        // Acknowledgements are skipped because they only repeat the sender's own value.
        let Some(seen) = group.iter().find(|seen| seen.source != Source::Ack) else { continue };
        let told = || {
            let value = tell_value(seen.value);
            format!("value {value} at offset {} was {}", seen.offset, evidence.tell_sighting(seen))
        };
        let Some((call, send)) = evidence.sender(seen.value) else {
            evidence.found(Anomaly::Phantom, &place, || format!("{}, but it was never sent", told()));
            continue;
        };
        let sent = || super::evidence::tell(evidence.history, call);
        if *send.topic != *place.topic || send.part != place.part {
            evidence.found(Anomaly::Phantom, &place, || {
                format!("{}, but it was sent to {}/{} in {}", told(), send.topic, send.part, sent())
            });
            continue;
        }
        if let Outcome::Fail(error) = &call.outcome {
            evidence.found(Anomaly::FailedRead, &place, || {
                format!("{}, but {} definitely failed ({error})", told(), sent())
            });
        }
        let too_early = |seen: &&super::evidence::Sighting| {
            seen.source != Source::Ack
                && evidence.call(seen.call).completed.is_some_and(|at| at.before(call.invoked))
        };
        if let Some(early) = group.iter().find(too_early) {
            evidence.found(Anomaly::Phantom, &place, || {
                let value = tell_value(early.value);
                let who = evidence.tell_sighting(early);
                format!(
                    "value {value} at offset {} was {who}, before it was sent in {}",
                    early.offset,
                    sent()
                )
            });
        }
    }
}
