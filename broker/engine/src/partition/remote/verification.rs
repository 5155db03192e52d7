//! Compares a partition's remote segments with the objects in remote storage, and has `repair` replace damaged ones.
//!
//! An object counts as damaged only if the store's responses agree with each other, the marker object is readable,
//! and both Raft groups confirm afterwards that the partition still needs the object. An outage, a missing mount,
//! a listing that lags, retention and a change of leader therefore cause an error at worst.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;

use bytes::Bytes;
use disk::locked;
use futures::FutureExt as _;
use futures::future::BoxFuture;
use partition_log::{RemoteSegment, RemoteSegmentList};
use remote_log::{ObjectError, SegmentIndex, SegmentListing, SegmentName, describe_object_error};
use tokio::time::{Instant, timeout};
use wire::api_error::ApiError;
use wire::ids::Offset;

use super::connection::{RemoteAccess, RemoteStorage, unavailable};
use super::damage::{RemoteDamage, RemoteVerification};
use super::leader_context::{PROPOSE_TIMEOUT, TieredLeaderContext};
use super::unknown_segments::CONFIRMING_DOWNLOADS;
use crate::partition::replica::Replica;

/// The name under which the health checks report failures.
pub(super) const TASK: &str = "verifying remote objects";
/// A partition with more objects is listed one segment at a time, which bounds the memory and time of a request.
const MAX_OBJECTS_PER_LISTING: u64 = 20_000;
/// The longest interval between two checks of damaged segments, in probe intervals.
const MAX_RECHECK_PROBES: u32 = 64;
/// The same after a failure, which the health checks report until the next attempt.
const MAX_RETRY_PROBES: u32 = 4;

#[derive(Clone, Copy, PartialEq, Eq)]
enum VerificationScope {
    Listing,
    Content,
    KnownDamage,
    UntilFirstDamage,
}

impl Replica {
    /// Checks on the leader that every object of the remote segments exists with the right size. With `download`,
    /// also verifies the content, one chunk at a time and without the cache. Repairs a chunk from the local
    /// records, and an index from those or from its chunks. Cancel safe.
    ///
    /// # Errors
    /// `RemoteStorageUnavailable`, `InvalidConfig` if the store is not the cluster's, or the errors of
    /// [`Replica::read_index`].
    pub fn verify_remote_segments(
        &self,
        download: bool,
    ) -> BoxFuture<'_, Result<RemoteVerification, ApiError>> {
        verify(self, if download { VerificationScope::Content } else { VerificationScope::Listing }).boxed()
    }

    /// Checks on the leader that the store at this broker's URL has every object of the partition.
    ///
    /// # Errors
    /// Describes the first object that it lacks. Otherwise as [`Replica::verify_remote_segments`].
    pub fn require_remote_objects(&self) -> BoxFuture<'_, Result<(), ApiError>> {
        Box::pin(async move {
            self.read_index(Instant::now() + PROPOSE_TIMEOUT).await?;
            let verified = verify(self, VerificationScope::UntilFirstDamage).await?;
            let damage = verified.damaged.into_iter().find(|damage| !damage.is_repaired);
            damage.map_or(Ok(()), |damage| Err(unavailable(damage.reason)))
        })
    }

    /// Returns the unrepaired damage that this replica has found as the leader, unless its records have expired.
    #[must_use]
    pub fn remote_damage(&self) -> Vec<RemoteDamage> {
        let (list, log_start) = (self.remote_segments(), self.log_start());
        let mut known = locked(&self.damaged_remote_segments);
        known.retain(|name, _| name.is_in(&list));
        known
            .values()
            .flatten()
            .filter(|damage| damage.offsets.end > log_start && !damage.is_skipped(&list))
            .cloned()
            .collect()
    }

    /// Returns the offset from which local records must stay, because their remote copy is damaged (I17). A new
    /// leader does not know what its predecessor has found, and keeps all of them until its own verification.
    pub(crate) fn first_offset_without_remote_copy(&self) -> Option<Offset> {
        let (damaged, local_start) = (self.remote_damage().into_iter(), self.local_start());
        let is_verified = *locked(&self.remote_copies_epoch) == Some(self.leader_epoch());
        let remote = &self.core().remote;
        if !is_verified && remote.is_configured() && !remote.config.read_only && !self.is_any_disk_low() {
            return Some(local_start);
        }
        damaged.filter(|damage| damage.offsets.end > local_start).map(|damage| damage.offsets.start).min()
    }
}

/// Verifies the listing at the start of the term, daily, and when cleanup misses a segment. Also rechecks damaged
/// segments. Never returns.
pub(super) async fn run(leader: &TieredLeaderContext) {
    let (replica, tuning) = (&*leader.replica, leader.remote.env.remote_tuning);
    let failures = leader.remote.env.tasks.failures();
    let (mut next_listing, mut probes) = (Instant::now() + tuning.cleanup_interval, 1);
    let (epoch, mut checked_suspects) = (Some(replica.leader_epoch()), Vec::new());
    if replica.remote_segments().end() <= Some(replica.local_start()) {
        *locked(&replica.remote_copies_epoch) = epoch;
    }
    if !replica.remote_segments().is_empty() {
        leader.verification_requested.notify_one();
    }
    let mut was_read_failing = false;
    loop {
        for _ in 0..probes {
            if timeout(tuning.probe_interval, leader.verification_requested.notified()).await.is_ok() {
                next_listing = Instant::now();
                break;
            }
            // Once a failed read succeeds, the known damage is probably out of date.
            let is_failing = replica.last_failed_remote_read().is_some();
            if std::mem::replace(&mut was_read_failing, is_failing) && !is_failing {
                break;
            }
        }
        let suspects = replica.core().log.damage.remote_suspects();
        let scope = if next_listing <= Instant::now() {
            VerificationScope::Listing
        } else if replica.remote_damage().is_empty() && suspects == checked_suspects {
            failures.clear(TASK, replica.group());
            probes = 1;
            continue;
        } else {
            VerificationScope::KnownDamage
        };
        probes = (probes * 2).min(MAX_RECHECK_PROBES);
        let _permit = leader.limits.verifications.acquire().await;
        let result = verify(replica, scope).boxed().await;
        failures.record_until_success(TASK, replica.group(), &result);
        match result {
            Ok(_) if scope == VerificationScope::Listing => {
                *locked(&replica.remote_copies_epoch) = epoch;
                next_listing = Instant::now() + tuning.cleanup_interval;
            }
            Ok(_) => checked_suspects = suspects,
            Err(error) => {
                probes = probes.min(MAX_RETRY_PROBES);
                leader.log_failure("verification", &error);
            }
        }
    }
}

async fn verify(replica: &Replica, scope: VerificationScope) -> Result<RemoteVerification, ApiError> {
    // The list is read first, so every listing is newer than the uploads of its segments.
    let (list, remote) = (replica.remote_segments(), &*replica.core().remote);
    if list.is_empty() {
        return Ok(RemoteVerification::default());
    }
    let access = remote.for_reading()?;
    let dir = access.partition_dir(replica.topic_partition());
    let mut suspects: BTreeSet<_> =
        replica.core().log.damage.remote_suspects().into_iter().map(Offset).collect();
    suspects.extend(
        locked(&replica.read_failure)
            .iter()
            .filter(|failure| failure.is_damaged)
            .map(|failure| failure.offset),
    );
    let mut verifier = RemoteSegmentVerifier { replica, suspects, remote, access, dir, scope, bytes_read: 0 };
    let (mut listings, mut damaged) = (verifier.list_partition(&list).await?, Vec::new());
    for segment in list.segments() {
        let name = SegmentName::from(segment);
        damaged.extend(verifier.verify_segment(segment, listings.remove(&name)).boxed().await?);
        if scope == VerificationScope::UntilFirstDamage && damaged.iter().any(|damage| !damage.is_repaired) {
            break;
        }
    }
    damaged.retain(|damage| damage.offsets.end > replica.log_start());
    Ok(RemoteVerification { bytes_read: verifier.bytes_read, damaged })
}

/// One pass over the remote segments of a partition.
pub(super) struct RemoteSegmentVerifier<'a> {
    pub replica: &'a Replica,
    pub remote: &'a RemoteStorage,
    pub access: RemoteAccess,
    pub dir: String,
    scope: VerificationScope,
    bytes_read: u64,
    /// The objects with these offsets are downloaded in every scope.
    suspects: BTreeSet<Offset>,
}

/// The damaged objects of one segment, by chunk number. `None` stands for the index.
pub(super) type DamagedObjects = BTreeMap<Option<usize>, RemoteDamage>;

impl RemoteSegmentVerifier<'_> {
    async fn list_partition(
        &self,
        list: &RemoteSegmentList,
    ) -> Result<BTreeMap<SegmentName, SegmentListing>, ApiError> {
        let objects = list.len() as u64 * 2 + list.size_bytes() / remote_log::CHUNK_BYTES as u64;
        let mut listings = BTreeMap::<_, SegmentListing>::new();
        if objects <= MAX_OBJECTS_PER_LISTING && self.scope != VerificationScope::KnownDamage {
            for file in self.remote.request(self.access.store.list_files(self.dir.clone())).await? {
                if let Some((dir, file_name)) = file.name.split_once('/')
                    && let Some(name) = SegmentName::parse(dir)
                {
                    listings.entry(name).or_default().add(file_name, file.bytes);
                }
            }
        }
        Ok(listings)
    }

    async fn verify_segment(
        &mut self,
        segment: &RemoteSegment,
        listing: Option<SegmentListing>,
    ) -> Result<Vec<RemoteDamage>, ApiError> {
        let (name, replica) = (SegmentName::from(segment), self.replica);
        let known = locked(&replica.damaged_remote_segments).get(&name).cloned().unwrap_or_default();
        let suspects: Vec<Offset> = self.suspects.range(segment.base..segment.next).copied().collect();
        let is_trusted = known.is_empty() && suspects.is_empty();
        if self.scope == VerificationScope::KnownDamage && is_trusted {
            return Ok(Vec::new());
        }
        let listing = match listing {
            Some(listing) => listing,
            None => self.remote.request(self.access.store.list_files(name.dir(&self.dir))).await?.into(),
        };
        let download = self.scope == VerificationScope::Content;
        if !download && is_trusted && listing.is_complete(segment) {
            return Ok(Vec::new());
        }
        let (object, keys) = (name.index_object(&self.dir), self.access.keys.clone());
        let decode =
            |stored| SegmentIndex::from_object(&object, stored, Some(segment.index_crc), keys.as_ref());
        let index = self.check_object(&object, segment.base..segment.next, decode).await?;
        let mut damaged = match &index {
            Ok(index) => {
                // A listing cannot show that a corrupt chunk was replaced.
                let was_damaged = |last: Offset| known.iter().any(|damage| damage.offsets.contains(&last));
                let is_suspect = |number: usize| {
                    let chunk = index.chunks[number];
                    download
                        || !listing.has_chunk(index, number)
                        || suspects.iter().any(|offset| (chunk.base..chunk.next).contains(offset))
                        || was_damaged(Offset(chunk.next.0 - 1))
                };
                self.check_chunks(name, index, is_suspect).await?
            }
            Err(damage) => [(None, damage.clone())].into(),
        };
        if !damaged.is_empty() && self.confirm_needed(name).await? {
            if known.is_empty() {
                self.record(name, &damaged);
            }
            let repaired = self.repair(segment, index.ok(), &mut damaged).boxed().await;
            // A local segment that awaits its own repair may still provide the records.
            let is_final = repaired.is_ok() && !replica.core().log.damage.has_pending_checks();
            for (chunk, damage) in damaged.iter_mut().filter(|(_, damage)| !damage.is_repaired) {
                damage.is_lost = is_final || chunk.is_some() && damage.offsets.start < replica.local_start();
            }
            if let Err(error) = repaired {
                tracing::debug!(partition = %replica.name(), %error, "failed to repair a remote segment");
            }
        }
        let is_listed = self.is_listed(name);
        damaged.retain(|_, damage| {
            is_listed
                && damage.offsets.end > replica.log_start()
                && !damage.is_skipped(&replica.remote_segments())
        });
        self.record(name, &damaged);
        for RemoteDamage { reason, is_repaired, .. } in damaged.values().filter(|new| !known.contains(new)) {
            tracing::warn!(partition = %replica.name(), reason, is_repaired, "found a damaged remote object");
        }
        if damaged.values().all(|damage| damage.is_repaired)
            && (download || !suspects.is_empty() || !damaged.is_empty())
        {
            locked(&replica.read_failure).take_if(|failure| (name.base..name.next).contains(&failure.offset));
        }
        Ok(damaged.into_values().collect())
    }

    fn record(&self, name: SegmentName, damaged: &DamagedObjects) {
        let remaining: Vec<_> = damaged.values().filter(|damage| !damage.is_repaired).cloned().collect();
        let mut known = locked(&self.replica.damaged_remote_segments);
        match remaining.is_empty() {
            true => known.remove(&name),
            false => known.insert(name, remaining),
        };
    }

    /// Downloads the selected chunks, except those whose records have expired.
    pub(super) async fn check_chunks(
        &mut self,
        name: SegmentName,
        index: &SegmentIndex,
        is_selected: impl Fn(usize) -> bool,
    ) -> Result<DamagedObjects, ApiError> {
        let (mut damaged, keys) = (DamagedObjects::new(), self.access.keys.clone());
        for (number, chunk) in index.chunks.iter().enumerate() {
            if is_selected(number) && chunk.next > self.replica.log_start() {
                let object = name.chunk_object(&self.dir, number);
                let decode = |stored| chunk.decode(&object, stored, index.is_sealed, keys.as_ref());
                if let Err(damage) = self.check_object(&object, chunk.base..chunk.next, decode).await? {
                    damaged.insert(Some(number), damage);
                }
            }
        }
        Ok(damaged)
    }

    /// The outer error means that the store gave no reliable response.
    async fn check_object<T>(
        &mut self,
        object: &str,
        offsets: Range<Offset>,
        decode: impl Fn(Bytes) -> Result<T, ObjectError>,
    ) -> Result<Result<T, RemoteDamage>, ApiError> {
        let stored = self.download(object).await?;
        let problem = match stored.clone().map(decode).transpose() {
            Ok(Some(decoded)) => return Ok(Ok(decoded)),
            Ok(None) => "is missing".to_owned(),
            Err(error) => describe_object_error(error),
        };
        let mut is_confirmed = true;
        if stored.is_some() {
            for _ in 0..CONFIRMING_DOWNLOADS {
                is_confirmed &= self.download(object).await? == stored;
            }
        } else if let Some((dir, file_name)) = object.rsplit_once('/') {
            let files = self.remote.request(self.access.store.list_files(dir.to_owned())).await?;
            is_confirmed = files.iter().all(|file| file.name != file_name);
        }
        if !is_confirmed {
            return Err(unavailable(format!("the responses of remote storage for {object} differ")));
        }
        let offsets = offsets.start.max(self.replica.log_start())..offsets.end;
        Ok(Err(RemoteDamage {
            offsets,
            reason: format!("remote object {object} {problem}"),
            is_repaired: false,
            is_lost: false,
        }))
    }

    pub(super) async fn download(&mut self, object: &str) -> Result<Option<Bytes>, ApiError> {
        let stored = self.remote.get_if_exists(&self.access, object).await?;
        let bytes = stored.as_ref().map_or(0, |stored| stored.len() as u64);
        self.bytes_read += bytes;
        self.remote.record_read(bytes);
        Ok(stored)
    }

    /// Returns true if the segment had to be readable during the checks before this call.
    async fn confirm_needed(&self, name: SegmentName) -> Result<bool, ApiError> {
        let (replica, remote, deadline) = (self.replica, self.remote, Instant::now() + PROPOSE_TIMEOUT);
        replica.read_index(deadline).await?;
        remote.metadata.refresh(deadline).await?;
        let image = remote.metadata.image();
        if image.fenced_replicas(replica.group()).contains(replica.id()) {
            return Err(replica.not_leader_error());
        }
        if remote.for_reading()?.key_id() != self.access.key_id() {
            return Err(unavailable("the key of remote storage changed during the verification"));
        }
        if let Some(location) = &image.remote_storage.location {
            remote.check_marker(remote.url(), location.marker_name(image.cluster_id)).await?;
        }
        Ok(self.is_listed(name))
    }

    fn is_listed(&self, name: SegmentName) -> bool {
        name.is_in(&self.replica.remote_segments())
            && self.remote.metadata.image().topic_by_id(self.replica.core().topic).is_some()
    }
}
