//! Reads offset ranges from the copies of a partition: this replica, the other replicas and remote storage.

use std::ops::Range;

use bytes::Bytes;
use futures::future::join_all;
use partition_log::{LogError, SegmentInfo, StoredRange};
use wire::ids::{Offset, TopicIdPartition};
use wire::record::BatchHeader;

use super::pass::ScrubError;
use super::peer_messages::{ReplicaReadRequest, ReplicaReadResponse};
use super::peer_service::{READ_BYTES, call_replica, read_replica};
use super::scrubber::ReplicaScrubber;
use crate::metadata::image::Replica as AssignedReplica;
use crate::partition::lifecycle::corrupt_replica_replacement::has_isr_majority_without;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum RecordSource {
    Local,
    Peer(AssignedReplica),
    Remote,
}

/// What the copies have from one offset up to `end`.
pub(super) enum RangeLookup {
    Found {
        end: Offset,
        batches: Vec<Bytes>,
        source: RecordSource,
        /// True if compaction may have removed some of the records.
        is_compacted: bool,
        /// The other offsets without a batch, which the source has skipped or has never had.
        gaps: Vec<Range<Offset>>,
        /// Why an earlier source that may have the offsets could not be used.
        unavailable: Option<String>,
    },
    /// `unavailable` is the reason why a copy that may have the offsets could not be used.
    Missing { end: Offset, unavailable: Option<String> },
}

impl ReplicaScrubber<'_> {
    /// Returns the replicas on other brokers, except those whose disk is lost.
    pub(super) fn peers(&self) -> Vec<AssignedReplica> {
        let image = self.shared.metadata.image();
        let replicas =
            image.group(self.log.group()).into_iter().flat_map(|(_, partition)| partition.all_replicas());
        replicas.filter(|replica| replica.broker != self.shared.broker && !image.is_lost(*replica)).collect()
    }

    /// Returns all copies, the cheapest first.
    pub(super) fn all_sources(&self) -> Vec<RecordSource> {
        let peers = self.peers().into_iter().map(RecordSource::Peer);
        [RecordSource::Local].into_iter().chain(peers).chain([RecordSource::Remote]).collect()
    }

    pub(super) async fn call(
        &self,
        peer: AssignedReplica,
        request: ReplicaReadRequest,
    ) -> Result<ReplicaReadResponse, String> {
        let call = Box::pin(call_replica(self.shared, &self.log, peer, request));
        self.pass.wait(call).await.map_err(|_| "the scrub was stopped")?
    }

    /// Exchanges with the other replicas which of them are damaged, so that the leadership moves to an intact one.
    pub(super) async fn announce(&self) {
        join_all(self.peers().into_iter().map(|peer| self.call(peer, ReplicaReadRequest::default()))).await;
        self.shared.groups.activate(self.log.group());
    }

    /// Returns the sources whose file may be an older version of a compacted segment, with records that compaction has
    /// since removed. Such a version ends at an earlier offset or is longer than its replica expects, so the last batch
    /// of the segment cannot be read from it.
    pub(super) async fn unconfirmed_sources(
        &self,
        sources: &[RecordSource],
        segment: &SegmentInfo,
    ) -> Vec<RecordSource> {
        if self.pass.options.trusted_broker.is_some() || segment.base >= self.log.lock().compaction.target.end
        {
            return Vec::new();
        }
        let checks = join_all(sources.iter().map(|source| self.has_intact_end(*source, segment))).await;
        sources.iter().zip(checks).filter(|(_, is_intact)| !is_intact).map(|(source, _)| *source).collect()
    }

    /// Another replica may have divided the offsets into other segments, each of which is checked.
    async fn has_intact_end(&self, source: RecordSource, segment: &SegmentInfo) -> bool {
        let read = |offset: u64| async move {
            let offsets = Some((Offset(offset)..Offset(offset + 1)).into());
            let request = ReplicaReadRequest { offsets, headers_only: true, ..ReplicaReadRequest::default() };
            match source {
                RecordSource::Peer(peer) => self.call(peer, request).await,
                _ => read_replica(self.shared, self.log.clone(), request).await,
            }
        };
        let mut from = segment.base.0;
        // Every download from remote storage is verified against a replicated checksum.
        while from < segment.next.0 && source != RecordSource::Remote {
            let Ok(response) = read(from).await else { return false };
            from = response.segment_end.filter(|end| *end > from).unwrap_or(segment.next.0);
            if !read(from - 1).await.is_ok_and(|last| last.is_intact) {
                return false;
            }
        }
        true
    }

    /// Takes the start of `offsets` from the first source whose batches `accepts` approves. If `narrows` is true,
    /// no source is asked for more than the earlier ones lack. The local read is always limited in this way.
    pub(super) async fn look_up(
        &self,
        sources: &[RecordSource],
        offsets: Range<Offset>,
        narrows: bool,
        accepts: &(dyn Fn(&[Bytes]) -> bool + Sync),
    ) -> Result<RangeLookup, ScrubError> {
        let (mut missing_end, mut unavailable, mut with_gaps) = (offsets.end, None, None);
        for &source in sources {
            let end = if narrows || source == RecordSource::Local { missing_end } else { offsets.end };
            let stored = self.read_source(source, offsets.start..end).await;
            self.pass.wait(std::future::ready(())).await?;
            let local_start = self.reader.local_start();
            if local_start > offsets.start {
                // Retention has removed the offsets, so a gap takes their place.
                return Ok(RangeLookup::Found {
                    end: local_start,
                    batches: Vec::new(),
                    source: RecordSource::Local,
                    is_compacted: false,
                    gaps: Vec::new(),
                    unavailable: None,
                });
            }
            match stored {
                Ok((Some(StoredRange { end, batches: None }), _)) if end > offsets.start => {
                    missing_end = missing_end.min(end)
                }
                Ok((Some(StoredRange { end, batches: Some(batches) }), compacted_end))
                    if end > offsets.start && accepts(&batches) =>
                {
                    let is_new =
                        |gap: &Range<Offset>| source != RecordSource::Local && gap.end > compacted_end;
                    let gaps: Vec<_> = gaps(&batches, offsets.start..end).filter(is_new).collect();
                    let is_final = gaps.is_empty() || self.pass.options.trusted_broker.is_some();
                    let found = RangeLookup::Found {
                        end,
                        batches,
                        source,
                        is_compacted: offsets.start < compacted_end,
                        gaps,
                        unavailable: unavailable.clone(),
                    };
                    if is_final {
                        return Ok(found);
                    }
                    // A later source may still have the records.
                    with_gaps.get_or_insert(found);
                }
                Ok((Some(_), _)) => {
                    unavailable = Some("the batches of another copy do not fit the segment".to_owned())
                }
                Ok((None, _)) => {}
                Err(reason) => unavailable = Some(reason),
            }
        }
        Ok(with_gaps.unwrap_or(RangeLookup::Missing { end: missing_end, unavailable }))
    }

    /// Returns `None` if the source is not expected to have the offsets, and the offset below which it may have
    /// compacted them.
    async fn read_source(
        &self,
        source: RecordSource,
        offsets: Range<Offset>,
    ) -> Result<(Option<StoredRange>, Offset), String> {
        let request =
            ReplicaReadRequest { offsets: Some(offsets.clone().into()), ..ReplicaReadRequest::default() };
        let response = match source {
            RecordSource::Local => read_replica(self.shared, self.log.clone(), request).await?,
            RecordSource::Peer(peer) => {
                let response = self.call(peer, request).await?;
                self.check_peer_copy(peer, &response, offsets.start).await?;
                response
            }
            RecordSource::Remote => {
                let stored = Box::pin(self.read_remote(offsets)).await?;
                return Ok((stored, self.log.lock().compaction.target.end));
            }
        };
        let batches = response.is_intact.then_some(response.batches);
        let stored = response.range_end.map(|end| StoredRange { end: Offset(end), batches });
        Ok((stored, Offset(response.compaction_target.end)))
    }

    /// Fails if this replica must not store the batches of a response.
    async fn check_peer_copy(
        &self,
        peer: AssignedReplica,
        theirs: &ReplicaReadResponse,
        from: Offset,
    ) -> Result<(), String> {
        let (broker, group) = (peer.broker, self.log.group());
        if theirs.local_start > from.0 {
            let (log_start, local_start) = (Offset(theirs.log_start), Offset(theirs.local_start));
            let advanced = self
                .log
                .advance_start_offsets_early(log_start, (local_start > log_start).then_some(local_start));
            return advanced.map_err(|error| error.to_string());
        }
        if !theirs.is_intact {
            return Ok(());
        }
        if theirs.is_altered && self.pass.options.trusted_broker != Some(broker.0) {
            return Err(format!("the records on broker {broker} are altered"));
        }
        let ours = read_replica(self.shared, self.log.clone(), ReplicaReadRequest::default()).await?;
        // An older value could outlive the tombstone of its key.
        if from.0 < ours.compacted.end && theirs.compacted < ours.compacted {
            return Err(format!("broker {broker} has not finished compacting the partition"));
        }
        // The other replica may have removed a tombstone whose older values this replica still has.
        if from.0.max(ours.compacted.end) < theirs.compaction_target.tombstone_end
            && theirs.range_end > Some(ours.compacted.end)
        {
            let (image, id) = (self.shared.metadata.image(), self.log.env.identity.replica);
            let is_replaceable =
                image.group(group).is_some_and(|(_, partition)| has_isr_majority_without(partition, id));
            if is_replaceable && !self.peers().iter().any(|peer| self.log.damage.is_peer_damaged(peer.id)) {
                let reason = "the other replicas have compacted its records";
                self.log.corruption.record(&LogError::Corrupt {
                    segment: self.reader.segment_from(from).map_or(from, |segment| segment.base),
                    offset: from,
                    reason,
                });
            }
            return Err(format!("broker {broker} has compacted the partition further"));
        }
        Ok(())
    }

    async fn read_remote(&self, offsets: Range<Offset>) -> Result<Option<StoredRange>, String> {
        let (list, image) = (self.reader.remote_segments(), self.shared.metadata.image());
        let Some((segment, (topic, partition))) = list.find(offsets.start).zip(image.group(self.log.group()))
        else {
            return Ok(None);
        };
        let id = TopicIdPartition { topic: topic.id, partition: partition.index };
        let read = self.pass.wait(self.shared.remote.read_stored(id, segment, offsets, READ_BYTES)).await;
        read.map_err(|_| "the scrub was stopped")?.map(Some).map_err(|error| error.message)
    }
}

/// Returns the parts of `offsets` that none of the batches covers.
fn gaps(batches: &[Bytes], offsets: Range<Offset>) -> impl Iterator<Item = Range<Offset>> {
    let headers = batches.iter().filter_map(|batch| BatchHeader::parse(batch).ok());
    let starts = [offsets.start].into_iter().chain(headers.clone().map(|header| header.next_offset()));
    let ends = headers.map(|header| Offset(header.base_offset)).chain([offsets.end]);
    starts.zip(ends).map(|(start, end)| start..end).filter(|gap| !gap.is_empty())
}
