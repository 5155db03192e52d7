//! Protobuf conversion for the result of an unclean partition recovery.

use api::{PartitionRecoveryOutcome, RecoveryLossEstimate};
use wire::pb;

use super::broker_ids;

pub(crate) fn recovery_response(recovery: Option<PartitionRecoveryOutcome>) -> pb::RecoverPartitionResponse {
    let Some(recovery) = recovery else {
        return pb::RecoverPartitionResponse { needless: true, ..Default::default() };
    };
    let missing_entries = match recovery.loss {
        RecoveryLossEstimate::AtLeast { entries } => entries,
        RecoveryLossEstimate::Nothing | RecoveryLossEstimate::Unknown => 0,
    };
    pb::RecoverPartitionResponse {
        survivor: recovery.survivor.0,
        given_up: broker_ids(&recovery.fenced_brokers),
        end_offset: recovery.end.0,
        entries_behind: recovery.unapplied_entries,
        missing: recovery.loss.name().to_owned(),
        missing_entries,
        recent_ms: 0,
        leader_epoch: recovery.epoch.map(|epoch| epoch.0),
        needless: false,
    }
}
