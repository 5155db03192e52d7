//! Compares the records of a segment with those of the other replicas.
//!
//! Replicas usually write identical segments, so their stored checksums suffice. Otherwise the batch headers are
//! compared, and where those differ, the records. Only offsets that both replicas have locally are compared. A
//! record may be absent from one replica if compaction could have removed it there and not yet on the other.

use std::collections::{BTreeMap, BTreeSet};
use std::hash::{DefaultHasher, Hash as _, Hasher as _};
use std::ops::Range;
use std::time::Duration;

use bytes::Bytes;
use partition_log::SegmentInfo;
use wire::ids::Offset;
use wire::limits::INFLATED_BYTES_MAX;
use wire::record::{BATCH_HEADER_LEN, BatchHeader, decode_records};

use super::pass::ScrubError;
use super::peer_messages::{ReplicaReadRequest, ReplicaReadResponse, SegmentChecksum};
use super::peer_service::read_replica;
use super::report::OffsetSpan;
use super::scrubber::ReplicaScrubber;
use crate::metadata::image::Replica as AssignedReplica;

/// How long a replica gets to apply the newest records before its batches are read instead.
const CATCH_UP_DELAY: Duration = Duration::from_millis(250);

pub(super) enum SegmentComparison {
    Same,
    /// No other replica could be read completely.
    Unknown,
    /// `peers` have other records. With `is_outvoted`, their records are the same and replace the local ones.
    Differs {
        peers: Vec<AssignedReplica>,
        offsets: Vec<OffsetSpan>,
        is_outvoted: bool,
    },
}

/// How the records of one other replica differ from the local ones.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(super) struct RecordDifferences {
    pub offsets: Vec<OffsetSpan>,
    /// Combines the hashes of the other replica's records at those offsets.
    digest: u64,
    /// True if the other replica has no record at one of them.
    lacks_records: bool,
    /// True if this replica has no record at one of them.
    has_more_records: bool,
    /// True if a part of the segment could not be compared.
    is_partial: bool,
}

impl ReplicaScrubber<'_> {
    /// Compares a segment with other replicas until a majority is known to have the same records.
    pub(super) async fn compare(&self, segment: &SegmentInfo) -> Result<SegmentComparison, ScrubError> {
        let (mut peers, trusted) = (self.peers(), self.pass.options.trusted_broker);
        let image = self.shared.metadata.image();
        let (_, partition) = image.group(self.log.group()).ok_or(ScrubError::Interrupted)?;
        // Whatever the majority has, a replica that is being removed must not take the last copy of a record along (I17).
        if let Some(&leaver) =
            peers.iter().find(|peer| trusted.is_none() && partition.removing == Some(peer.id))
            && !self.has_same_checksum(leaver, segment).await?
            && let RecordDifferences { offsets, has_more_records: true, .. } =
                self.find_differences(leaver, segment).await?
        {
            return Ok(SegmentComparison::Differs { peers: vec![leaver], offsets, is_outvoted: false });
        }
        // A replica that is being added copies its leader, so its vote is not independent.
        peers.retain(|peer| {
            trusted.map_or(partition.adding != Some(*peer), |trusted| peer.broker.0 == trusted)
        });
        let needed = if trusted.is_some() { peers.len() } else { partition.replicas.len() / 2 };
        let (mut agreeing, mut unmatched, mut differing) = (0, Vec::new(), Vec::new());
        for peer in peers {
            if agreeing < needed && self.has_same_checksum(peer, segment).await? {
                agreeing += 1
            } else {
                unmatched.push(peer)
            }
        }
        for peer in unmatched {
            if agreeing == needed {
                break;
            }
            let differences = self.find_differences(peer, segment).await?;
            match differences.offsets.is_empty() {
                true => agreeing += usize::from(!differences.is_partial),
                false => differing.push((peer, differences)),
            }
        }
        let votes =
            |wanted: &RecordDifferences| differing.iter().filter(|(_, other)| other == wanted).count();
        Ok(
            match differing
                .iter()
                .map(|(_, differences)| differences)
                .max_by_key(|differences| votes(differences))
            {
                Some(common) if agreeing < needed => SegmentComparison::Differs {
                    peers: differing
                        .iter()
                        .filter(|(_, other)| other == common)
                        .map(|(peer, _)| *peer)
                        .collect(),
                    offsets: common.offsets.clone(),
                    // Records that the majority lacks may be the last copy.
                    is_outvoted: trusted.is_some() || votes(common) > needed && !common.lacks_records,
                },
                None if agreeing == 0 && needed > 0 => SegmentComparison::Unknown,
                _ => SegmentComparison::Same,
            },
        )
    }

    pub(super) async fn has_same_checksum(
        &self,
        peer: AssignedReplica,
        segment: &SegmentInfo,
    ) -> Result<bool, ScrubError> {
        let checksum = SegmentChecksum { base: segment.base.0, len: segment.len, crc: segment.crc };
        let request = ReplicaReadRequest { segment: Some(checksum), ..ReplicaReadRequest::default() };
        let mut response = self.call(peer, request.clone()).await;
        if response.as_ref().is_ok_and(|theirs| {
            !theirs.has_segment && (segment.base.0..segment.next.0).contains(&theirs.log_end)
        }) {
            self.pass.wait(tokio::time::sleep(CATCH_UP_DELAY)).await?;
            response = self.call(peer, request).await;
        }
        Ok(response.is_ok_and(|theirs| theirs.has_segment))
    }

    /// Returns the offsets by which this log is longer or shorter than those of a majority that has applied the same
    /// Raft entries.
    pub(super) async fn find_end_mismatch(&self) -> Option<OffsetSpan> {
        let ours = read_replica(self.shared, self.log.clone(), ReplicaReadRequest::default()).await.ok()?;
        let (peers, mut ends) = (self.peers(), Vec::new());
        for peer in &peers {
            match self.call(*peer, ReplicaReadRequest::default()).await {
                Ok(theirs) if theirs.log_end == ours.log_end => return None,
                Ok(theirs) if theirs.applied_index == ours.applied_index => ends.push(theirs.log_end),
                _ => {}
            }
        }
        let theirs = *ends.first().filter(|_| 2 * ends.len() > peers.len() + 1)?;
        Some((Offset(theirs.min(ours.log_end))..Offset(theirs.max(ours.log_end))).into())
    }

    pub(super) async fn find_differences(
        &self,
        peer: AssignedReplica,
        segment: &SegmentInfo,
    ) -> Result<RecordDifferences, ScrubError> {
        let (mut differences, mut from, mut headers_only) =
            (RecordDifferences::default(), segment.base, true);
        while from < segment.next {
            let request = |end: Offset| ReplicaReadRequest {
                offsets: Some((from..end).into()),
                headers_only,
                ..ReplicaReadRequest::default()
            };
            let Ok(theirs) = self.call(peer, request(segment.next)).await else { break };
            let Some(their_end) = theirs.range_end.map(Offset).filter(|end| *end > from) else {
                if theirs.local_start <= from.0 {
                    break;
                }
                from = Offset(theirs.local_start);
                continue;
            };
            let local_request = ReplicaReadRequest { headers_only: false, ..request(their_end) };
            let Ok(ours) = read_replica(self.shared, self.log.clone(), local_request).await else { break };
            self.pass
                .pace(
                    &self.shared.env.disk_scheduler,
                    ours.batches.iter().map(|batch| batch.len() as u64).sum(),
                )
                .await?;
            let end = Offset(ours.range_end.unwrap_or(ours.local_start)).min(their_end).min(segment.next);
            if end <= from {
                break;
            } else if !ours.is_intact || !theirs.is_intact || theirs.is_altered {
                differences.is_partial |= ours.range_end.is_some();
            } else if !headers_only {
                differences =
                    self.shared.env.io.run(move || differences.with_range(&ours, &theirs, from..end)).await;
            } else if !headers_below(&ours.batches, end).eq(headers_below(&theirs.batches, end)) {
                headers_only = false;
                continue;
            }
            (from, headers_only) = (end, true);
        }
        differences.is_partial |= from < segment.next;
        Ok(differences)
    }
}

impl RecordDifferences {
    fn with_range(
        mut self,
        ours: &ReplicaReadResponse,
        theirs: &ReplicaReadResponse,
        offsets: Range<Offset>,
    ) -> Self {
        let stages = [ours.compaction_target, theirs.compacted, theirs.compaction_target];
        let complete_from = match stages == [ours.compacted; 3] {
            true => ours.log_start.max(theirs.log_start),
            false => ours.compaction_target.end.max(theirs.compaction_target.end),
        };
        let [ours, theirs] = [ours, theirs].map(|response| hash_records(&response.batches));
        let present: BTreeSet<&Offset> =
            ours.keys().chain(theirs.keys()).filter(|offset| offsets.contains(offset)).collect();
        for offset in present {
            let (our_hash, their_hash) = (ours.get(offset), theirs.get(offset));
            if our_hash != their_hash && (offset.0 >= complete_from || our_hash.and(their_hash).is_some()) {
                OffsetSpan::push(&mut self.offsets, *offset..Offset(offset.0 + 1));
                self.digest = self.digest.rotate_left(1) ^ their_hash.unwrap_or(&0);
                self.lacks_records |= their_hash.is_none();
                self.has_more_records |= our_hash.is_none();
            }
        }
        self
    }
}

fn headers_below(batches: &[Bytes], end: Offset) -> impl Iterator<Item = Option<&[u8]>> {
    let is_below =
        move |batch: &&Bytes| BatchHeader::parse(batch).is_ok_and(|header| header.base_offset < end.0);
    batches.iter().filter(is_below).map(|batch| batch.get(..BATCH_HEADER_LEN))
}

/// Hashes the fields of each record that compaction does not change.
fn hash_records(batches: &[Bytes]) -> BTreeMap<Offset, u64> {
    let mut hashes = BTreeMap::new();
    for batch in batches {
        let Ok(header) = BatchHeader::parse(batch) else { continue };
        let Ok(records) = decode_records(batch, INFLATED_BYTES_MAX) else {
            // Compaction keeps such a batch unchanged.
            hashes.insert(header.last_offset(), header.crc.into());
            continue;
        };
        for record in records {
            let mut hasher = DefaultHasher::new();
            (header.leader_epoch, header.producer_id, header.is_transactional(), header.is_control())
                .hash(&mut hasher);
            (record.timestamp_ms, record.key, record.value, record.headers).hash(&mut hasher);
            hashes.insert(record.offset, hasher.finish());
        }
    }
    hashes
}
