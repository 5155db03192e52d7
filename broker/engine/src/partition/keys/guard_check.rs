//! The proposer's check that the keys of conditional writes are unchanged since their conditions were evaluated.

use std::collections::BTreeMap;

use bytes::Bytes;
use mutant::Mutant;
use partition_log::LogReader;
use raft_store::CommittedLeaderId;
use wire::api_error::ApiError;
use wire::collect_map::CollectMap;
use wire::error_code::ErrorCode;
use wire::ids::Offset;
use wire::record::keys;

use super::log_scan::{KeySearchError, ReadMode, scan_batches};
use crate::partition::produce::request_queue::QueuedProduceChunk;
use crate::partition::shared_replica_state::SharedReplicaState;

/// For each key, the offset after its newest record in the scanned range, or 0 if it has none there.
type EndsByKey = BTreeMap<Bytes, Offset>;

/// Rejects and removes the requests whose keys were written or removed since their evaluation, or are written
/// by an earlier one of `requests`. Returns the log end offset that was checked, and the leader that wrote the
/// last entry that was applied then.
pub(crate) async fn reject_outdated(
    core: &SharedReplicaState,
    requests: &mut Vec<QueuedProduceChunk>,
) -> (Offset, Option<CommittedLeaderId>) {
    let (end, leader) = {
        let inner = core.log.lock();
        (inner.end(), inner.applied.map(|applied| applied.leader_id))
    };
    let guards = || requests.iter().filter_map(|request| request.guard.as_ref());
    let from = guards().map(|guard| guard.evaluated_at).min().unwrap_or(end);
    let unwritten: EndsByKey = guards().map(|guard| (guard.key.clone(), Offset(0))).collect_map();
    let mut ends = if from >= end || mutant::is_active(Mutant::ConditionNotRechecked) {
        unwritten
    } else {
        let reader = core.log.reader();
        let find = move |mode| find_ends(&reader, from, end, mode, unwritten.clone());
        match find(ReadMode::Inline) {
            Ok(ends) => ends,
            // After an error all requests are rejected. Their next evaluation reports the error if it persists.
            Err(_) => core.io.run(move || find(ReadMode::Blocking)).await.unwrap_or_default(),
        }
    };
    // Compaction may have removed records below this offset before the scan read them.
    let complete_from = core.log.lock().uncompacted_start();
    let (log_start, _) = core.log.lock().removal_bounds();
    requests.retain_mut(|request| {
        let is_current = request.guard.as_ref().is_some_and(|guard| {
            guard.evaluated_at >= complete_from
                && guard.record_offset.is_none_or(|offset| offset >= log_start)
                && ends.remove(&guard.key).is_some_and(|key_end| key_end <= guard.evaluated_at)
        });
        if !is_current {
            request.reject(&ApiError::new(ErrorCode::Conflict, "the key was written concurrently"));
        }
        is_current
    });
    (end, leader)
}

fn find_ends(
    reader: &LogReader,
    from: Offset,
    end: Offset,
    mode: ReadMode,
    mut ends: EndsByKey,
) -> Result<EndsByKey, KeySearchError> {
    scan_batches(reader, from..end, mode, |_, batch| {
        keys(batch, |record| {
            if let Some(key_end) = record.key.and_then(|key| ends.get_mut(key)) {
                *key_end = Offset(record.offset.0 + 1);
            }
        })
    })?;
    Ok(ends)
}
