//! Offers a partition's manifest to another replica, and receives one.
//!
//! An offer is [`IN_PARTS`] followed by a [`BufferDescriptor`]. Below feature level 14, it is the manifest itself
//! if that fits, because older builds accept nothing else.

use std::io;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use bytes::Bytes;
use disk::BlockingIoRunner;
use tokio::sync::{OwnedSemaphorePermit, Semaphore};

use crate::metadata::feature_level;
use crate::partition::apply::replica_log::ReplicaLog;
use crate::partition::storage::manifest::ReplicaStateManifest;
use crate::raft::snapshot_buffer::{BUFFER_MESSAGE_LEN, BufferDescriptor, OfferedBuffers};
use crate::raft::{MAX_MANIFEST_BYTES, MAX_RANGE_BYTES, OfferedSnapshot, SnapshotRangeFetcher};

/// The first byte of an offer with a descriptor, and of its range requests. No manifest has this version.
const IN_PARTS: u8 = u8::MAX;
/// The number of encoded manifests above one range that a broker holds in memory, in each direction.
const MAX_LARGE_MANIFESTS: usize = 2;
/// A receiver rejects an offer after waiting this long for a permit, so that it does not block the sender's.
const PERMIT_TIMEOUT: Duration = Duration::from_secs(10);

/// A sender takes the permit of an offer whose receiver has read nothing for this long.
const STALL_TIMEOUT: Duration = Duration::from_secs(30);

/// Sends and receives the manifests of all replicas of a broker.
#[derive(Debug)]
pub(crate) struct ManifestTransfer {
    io: BlockingIoRunner,
    offered: OfferedBuffers,
    next_id: AtomicU64,
    send_permits: Arc<Semaphore>,
    receive_permits: Semaphore,
}

impl ManifestTransfer {
    pub(crate) fn new(io: BlockingIoRunner) -> Self {
        let permits = || Semaphore::new(MAX_LARGE_MANIFESTS);
        Self {
            io,
            offered: OfferedBuffers::default(),
            next_id: AtomicU64::new(0),
            send_permits: Arc::new(permits()),
            receive_permits: permits(),
        }
    }

    /// Encodes a manifest, and pins its segments.
    pub(super) async fn offer(
        self: Arc<Self>,
        log: Arc<ReplicaLog>,
        manifest: Arc<ReplicaStateManifest>,
    ) -> OfferedSnapshot {
        let pins = log.snapshot_pins.pin(&log.reader(), &manifest.state.segments);
        let (io, permit) = (self.io.clone(), self.acquire_send_permit(&manifest).await);
        io.run(move || {
            let (level, times) = (log.env.metadata.image().feature_level, log.lock().log.segment_times());
            let bytes = Bytes::from(manifest.encode_for_peer(&times, level));
            if level < feature_level::STATE_LIMITS && bytes.len() <= MAX_MANIFEST_BYTES {
                return OfferedSnapshot { manifest: bytes, pinned: Box::new(pins) };
            }
            let permit = permit.filter(|_| bytes.len() > MAX_RANGE_BYTES);
            let buffer = self.offered.offer(self.next_id.fetch_add(1, Ordering::Relaxed), bytes, permit);
            let manifest = [vec![IN_PARTS], buffer.descriptor.encode()].concat().into();
            OfferedSnapshot { manifest, pinned: Box::new((pins, buffer)) }
        })
        .await
    }

    async fn acquire_send_permit(&self, manifest: &ReplicaStateManifest) -> Option<OwnedSemaphorePermit> {
        if manifest.estimated_bytes() <= MAX_RANGE_BYTES as u64 {
            return None;
        }
        let mut permit = std::pin::pin!(self.send_permits.clone().acquire_owned());
        loop {
            self.offered.free_stalled(STALL_TIMEOUT);
            if let Ok(permit) = tokio::time::timeout(STALL_TIMEOUT, &mut permit).await {
                return permit.ok();
            }
        }
    }

    /// Returns `None` if the request is for a segment. Such a request has another length.
    pub(super) fn read_range(&self, request: &[u8]) -> Option<io::Result<Bytes>> {
        let request = request.strip_prefix(&[IN_PARTS]).filter(|rest| rest.len() == BUFFER_MESSAGE_LEN)?;
        Some(self.offered.read_range(request))
    }

    pub(super) async fn receive(
        &self,
        offer: Bytes,
        fetcher: &SnapshotRangeFetcher,
    ) -> io::Result<ReplicaStateManifest> {
        let Some(descriptor) = offer.strip_prefix(&[IN_PARTS]) else { return self.decode(offer).await };
        let descriptor = BufferDescriptor::decode(descriptor)?;
        let permit = self.receive_permits.acquire_many((descriptor.len > MAX_RANGE_BYTES).into());
        let permit = tokio::time::timeout(PERMIT_TIMEOUT, permit).await;
        let _permit =
            permit.map_err(|_| io::Error::other("the broker is receiving other large snapshots"))?;
        self.decode(descriptor.pull(fetcher, &[IN_PARTS]).await?).await
    }

    async fn decode(&self, bytes: Bytes) -> io::Result<ReplicaStateManifest> {
        let decoded = self.io.run(move || ReplicaStateManifest::decode(&bytes)).await;
        decoded.map_err(|error| io::Error::new(io::ErrorKind::InvalidData, error))
    }
}
