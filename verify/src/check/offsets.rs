//! Checks that each offset has only one value and that each value has only one offset.

use super::evidence::{Evidence, Partition, Place, tell_value};
use super::findings::Anomaly;
use crate::history::{AckLevel, Answer, Outcome};

pub(super) fn check(evidence: &Evidence<'_>) {
    for (place, partition) in &evidence.partitions {
        inconsistent_offsets(evidence, *place, partition);
        duplicates(evidence, *place, partition);
        missing_offsets(evidence, *place, partition);
    }
}

fn inconsistent_offsets(evidence: &Evidence<'_>, place: Place<'_>, partition: &Partition<'_>) {
    for group in partition.sightings.chunk_by(|a, b| a.offset == b.offset) {
        let (Some(one), Some(other)) = (group.first(), group.last()) else { continue };
        if one.value != other.value {
            evidence.found(Anomaly::InconsistentOffset, &place, || {
                let tell = |seen| evidence.tell_sighting(seen);
                format!(
                    "offset {} has both value {} ({}) and value {} ({})",
                    one.offset,
                    tell_value(one.value),
                    tell(one),
                    tell_value(other.value),
                    tell(other)
                )
            });
        }
    }
}

/// Checks that no record from an idempotent producer is stored twice. Other producers are exempt, because the
/// client library may write a duplicate when it retries and the history does not show those retries.
fn duplicates(evidence: &Evidence<'_>, place: Place<'_>, partition: &Partition<'_>) {
    for group in partition.offsets.chunk_by(|a, b| a.0 == b.0).filter(|group| group.len() > 1) {
        let (Some(&(value, first)), Some(&(_, second))) = (group.first(), group.get(1)) else { continue };
        let Some((call, send)) = evidence.sender(value) else { continue };
        if !send.idem {
            continue;
        }
        evidence.found(Anomaly::Duplicate, &place, || {
            let seen = |offset| {
                partition
                    .sighting(offset, value)
                    .map_or_else(String::new, |seen| evidence.tell_sighting(seen))
            };
            format!(
                "value {} from idempotent producer {} was sent once in {}, but is stored at offset \
                     {first} ({}) and at offset {second} ({})",
                tell_value(value),
                send.producer,
                super::evidence::tell(evidence.history, call),
                seen(first),
                seen(second)
            )
        });
    }
}

fn missing_offsets(evidence: &Evidence<'_>, place: Place<'_>, partition: &Partition<'_>) {
    for index in &partition.sends {
        let Some((call, send)) = evidence.send(*index) else { continue };
        let Outcome::Ok(Answer::Send(receipt)) = &call.outcome else { continue };
        if send.acks == AckLevel::All && receipt.off.is_empty() && !send.vals.is_empty() {
            evidence.found(Anomaly::MissingOffset, &place, || {
                format!("{} used acks=all, but its acknowledgement has no offset", evidence.tell(*index))
            });
        }
    }
}
