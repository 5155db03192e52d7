//! Protobuf conversion for the result of an unclean partition recovery.

use api::{Loss, PartitionRecovery};
use wire::pb;

use super::numbers;

pub(crate) fn recovered(recovery: Option<PartitionRecovery>) -> pb::RecoverPartitionResponse {
    let Some(recovery) = recovery else {
        return pb::RecoverPartitionResponse { needless: true, ..Default::default() };
    };
    let (missing_entries, recent_ms) = match recovery.loss {
        Loss::AtLeast { entries } => (entries, 0),
        Loss::Recent { ms } => (0, ms),
        Loss::Nothing | Loss::Unknown => (0, 0),
    };
    pb::RecoverPartitionResponse {
        survivor: recovery.survivor.0,
        given_up: numbers(&recovery.given_up),
        end_offset: recovery.end.0,
        entries_behind: recovery.entries_behind,
        missing: recovery.loss.name().to_owned(),
        missing_entries,
        recent_ms,
        leader_epoch: recovery.epoch.map(|epoch| epoch.0),
        needless: false,
    }
}
