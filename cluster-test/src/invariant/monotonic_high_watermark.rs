//! **The high watermark is monotonic:** it never decreases between restarts and never exceeds the end of the
//! applied records. A restart may reset it to the durable state, but no further (I5).

use std::collections::BTreeMap;

use engine::runtime::InternalBrokerEvent;
use raft_store::GroupReplicaId;

use super::log_model::ClusterRaftLogModel;
use super::{Invariant, ObservedEvent};

#[derive(Debug, Default)]
pub(super) struct MonotonicWatermarkInvariant {
    replicas: BTreeMap<GroupReplicaId, WatermarkAndAppliedEnd>,
}

#[derive(Debug, Default)]
struct WatermarkAndAppliedEnd {
    watermark: u64,
    /// End offset of the applied records.
    applied_end: u64,
}

impl Invariant for MonotonicWatermarkInvariant {
    fn check(&mut self, logs: &ClusterRaftLogModel, observed: &ObservedEvent<'_>) -> Result<(), String> {
        match observed.event {
            InternalBrokerEvent::Opened { replica, applied, end } => {
                self.replicas.insert(*replica, WatermarkAndAppliedEnd { watermark: 0, applied_end: *end });
                let flushed = logs.log(*replica).and_then(|log| log.flushed);
                if applied.map(|position| position.index) < flushed.map(|position| position.index) {
                    return Err(format!(
                        "{replica} was opened at {applied:?}, before its durably flushed position \
                         {flushed:?}"
                    ));
                }
                Ok(())
            }
            InternalBrokerEvent::Applied { replica, end, .. }
            | InternalBrokerEvent::Installed { replica, end, .. } => {
                self.replicas.entry(*replica).or_default().applied_end = *end;
                Ok(())
            }
            InternalBrokerEvent::Watermark { replica, to: high_watermark } => {
                let offsets = self.replicas.entry(*replica).or_default();
                let (previous, end) = (offsets.watermark, offsets.applied_end);
                offsets.watermark = *high_watermark;
                if *high_watermark < previous {
                    return Err(format!(
                        "the high watermark of {replica} decreased from {previous} to {high_watermark}"
                    ));
                }
                if *high_watermark > end {
                    return Err(format!(
                        "the high watermark of {replica} is {high_watermark}, but its log is only \
                             applied up to {end}"
                    ));
                }
                Ok(())
            }
            _ => Ok(()),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::super::scenario::InvariantFixture;
    use super::*;

    fn watermark(high_watermark: u64) -> InternalBrokerEvent {
        InternalBrokerEvent::Watermark { replica: InvariantFixture::replica(1), to: high_watermark }
    }

    #[test]
    fn high_watermark_may_decrease_only_on_restart() {
        let mut scenario = InvariantFixture::new(MonotonicWatermarkInvariant::default());
        scenario.assert_ok(1, InvariantFixture::applied(1, (1, 1), 9));
        scenario.assert_ok(1, watermark(9));
        scenario.assert_violation(1, watermark(8), "decreased from 9 to 8");
        scenario.assert_ok(
            1,
            InternalBrokerEvent::Opened { replica: InvariantFixture::replica(1), applied: None, end: 3 },
        );
        scenario.assert_ok(1, watermark(3));
    }

    #[test]
    fn high_watermark_beyond_applied_offset_is_detected() {
        let mut scenario = InvariantFixture::new(MonotonicWatermarkInvariant::default());
        scenario.assert_ok(1, InvariantFixture::applied(1, (1, 1), 9));
        scenario.assert_violation(1, watermark(10), "applied up to 9");
    }

    #[test]
    fn restart_before_flushed_position_is_detected() {
        let mut scenario = InvariantFixture::new(MonotonicWatermarkInvariant::default());
        scenario.assert_ok(1, InvariantFixture::checkpoint(&[(1, (1, 4), None)]));
        scenario.restart();
        scenario.assert_violation(
            1,
            InternalBrokerEvent::Opened { replica: InvariantFixture::replica(1), applied: None, end: 0 },
            "durably flushed position",
        );
    }
}
