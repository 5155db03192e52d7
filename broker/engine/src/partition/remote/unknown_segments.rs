//! Classifies an unlisted segment that a leader knows only from a listing. An earlier leader may have abandoned it,
//! but it may also belong to a copy of the cluster, or hold records that a restore or an unclean recovery lost (I17).

use std::ops::Range;

use bytes::Bytes;
use mutant::Mutant;
use remote_log::{SegmentName, decrypt_object};
use tokio::time::Instant;
use wire::api_error::ApiError;
use wire::ids::Offset;
use wire::record::split_batches;

use super::connection::{RemoteAccess, unavailable};
use super::leader_context::TieredLeaderContext;
use crate::partition::fetch::request_response_types::Isolation;

/// How often an object with unexpected content is downloaded again, to rule out a corrupt response.
pub(super) const CONFIRMING_DOWNLOADS: usize = 2;

/// What a leader knows about a segment that its partition can never list.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum UnlistedSegment {
    /// It has not been classified yet.
    Unknown,
    /// This leader abandoned it, or a committed command deleted its offsets.
    Obsolete,
    /// The log has its records, and it had this many objects at this time. Its upload may still be running.
    Incomplete { objects: usize, since: Instant },
    /// The log has its records, but a copy of the cluster may have committed it. It is kept until they expire.
    Duplicate,
}

/// Classifies a segment, or returns `None` if it is gone or was quarantined. No earlier leader of the partition can
/// have uploaded beyond `inherited_end`.
pub(super) async fn classify(
    leader: &TieredLeaderContext,
    access: &RemoteAccess,
    name: SegmentName,
    inherited_end: Offset,
) -> Result<Option<UnlistedSegment>, ApiError> {
    let log_end = leader.replica.core().log.reader().next_offset();
    let is_foreign = name.next > if leader.began_in_this_term(name) { log_end } else { inherited_end };
    let is_obsolete = match is_foreign {
        true => mutant::is_active(Mutant::LostSegmentDeleted),
        false => name.next <= leader.replica.log_start() && !overlaps_gap(leader, name.base..name.next),
    };
    if is_obsolete {
        return Ok(Some(UnlistedSegment::Obsolete));
    }
    let _permit = leader.limits.cleanup_requests.acquire().await;
    let (remote, id) = (&leader.remote, leader.segment_id(name));
    let mut chunks = remote.list_objects(access, id).await?;
    let (objects, index) = (chunks.len(), name.index_object(&leader.partition_dir(access)));
    let has_index = chunks.pop_if(|last| *last == index).is_some();
    let reason = match chunks.last() {
        _ if objects == 0 => return Ok(None),
        _ if is_foreign => "it ends beyond the log that this leader took over",
        Some(chunk) if differs_from_log(leader, access, name, chunk).await? => {
            "its records differ from the log"
        }
        Some(_) if has_index => {
            tracing::info!(segment = %id, "keeping a duplicate remote segment until its records expire");
            return Ok(Some(UnlistedSegment::Duplicate));
        }
        _ => return Ok(Some(UnlistedSegment::Incomplete { objects, since: Instant::now() })),
    };
    remote.quarantine(access, id, reason).await.map(|()| None)
}

/// The log never had records in a gap, so those of a segment were lost, even if the log start has passed them.
fn overlaps_gap(leader: &TieredLeaderContext, offsets: Range<Offset>) -> bool {
    let image = leader.replica.core().metadata.image();
    let gaps = image.offset_gaps(leader.replica.topic_partition()).ranges();
    gaps.iter().any(|gap| gap.start < offsets.end && offsets.start < gap.end)
}

async fn differs_from_log(
    leader: &TieredLeaderContext,
    access: &RemoteAccess,
    name: SegmentName,
    chunk: &str,
) -> Result<bool, ApiError> {
    let _permit = leader.limits.chunks.acquire().await;
    let download = || leader.remote.request(access.store.get(chunk.to_owned()));
    let stored = download().await?;
    let batches = decrypt_object(chunk, stored.clone(), access.keys.as_ref()).unwrap_or_default();
    if log_has_last_batch(leader, name, batches).await? || mutant::is_active(Mutant::DivergedSegmentIgnored) {
        return Ok(false);
    }
    for _ in 0..CONFIRMING_DOWNLOADS {
        if download().await? != stored {
            return Err(unavailable(format!("two downloads of {chunk} differ")));
        }
    }
    Ok(true)
}

/// A batch includes its offset, leader epoch, producer and timestamps, so logs that have diverged differ in every
/// later batch. An expired batch counts as present.
async fn log_has_last_batch(
    leader: &TieredLeaderContext,
    name: SegmentName,
    batches: Bytes,
) -> Result<bool, ApiError> {
    let Some(Ok((header, batch))) = split_batches(batches).last() else { return Ok(false) };
    let (replica, offset) = (&leader.replica, header.last_offset());
    if !(name.base..name.next).contains(&offset) || overlaps_gap(leader, offset..header.next_offset()) {
        return Ok(false);
    }
    if offset < replica.log_start() {
        return Ok(true);
    }
    let fetched = replica.fetch_within(offset, 1, Isolation::Uncommitted, leader.request_timeout()).await?;
    Ok(fetched.batches.first() == Some(&batch))
}
