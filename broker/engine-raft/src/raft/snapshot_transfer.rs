//! Snapshot transfer: the leader offers a manifest, and the follower pulls the missing data over the bulk
//! connection.

use std::io;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use futures::future::BoxFuture;
use raft_store::LogPosition;
use wire::ids::{BrokerId, RaftGroupId};

use super::openraft_config::SnapshotMeta;
use super::transport::frame::{Frame, FrameKind, MAX_FRAME_BYTES};
use super::transport::outbound_link::OutboundPeerLink;
use super::type_erased_value::TypeErasedValue;

/// Maximum size of a snapshot range, in bytes.
pub const MAX_RANGE_BYTES: usize = 1 << 20;
/// Maximum size of the manifest in an offer, which shares its frame with the Raft membership.
pub const MAX_MANIFEST_BYTES: usize = MAX_FRAME_BYTES - (4 << 10);
/// Timeout for pulling one range while the link makes no progress. After a timeout the transfer restarts, keeping the data already received.
const RANGE_TIMEOUT: Duration = Duration::from_secs(30);

/// A snapshot that one follower can pull. The leader keeps it until the transfer ends.
pub struct OfferedSnapshot {
    /// Tells the follower what to pull. At most [`MAX_MANIFEST_BYTES`].
    pub manifest: Bytes,
    /// Keeps the data available.
    pub pinned: Box<dyn Send>,
}

/// Transfers the snapshots of one group from and to its state machine's files, and tells the transport
/// how the state machine can take appends.
pub trait SnapshotExchange: Send + Sync + 'static {
    /// On the leader: prepares the snapshot for one follower.
    fn offer(&self, data: TypeErasedValue) -> BoxFuture<'_, OfferedSnapshot>;

    /// On the follower: checks that there is disk space for entries with a total size of `bytes`. The leader
    /// retries rejected entries.
    ///
    /// # Errors
    /// Returns the rejection reason, which the leader logs.
    fn check_space(&self, bytes: usize) -> Result<(), String> {
        let _ = bytes;
        Ok(())
    }

    /// On the follower: returns true if committed entries may be applied later, because no reader waits for them.
    fn can_delay_apply(&self) -> bool {
        false
    }

    /// On the follower: returns a description of the conflict if a received snapshot does not continue the local
    /// log, which is committed up to `committed`.
    fn find_divergence(&self, _snapshot: &TypeErasedValue, _committed: LogPosition) -> Option<String> {
        None
    }

    /// On the follower: has the replica replaced, because it has applied entries that its group has lost.
    fn mark_diverged(&self, _reason: &str) {}

    /// On the follower: pulls the missing data, makes it durable, and returns the snapshot data for the state
    /// machine to install.
    fn receive(
        &self,
        from: BrokerId,
        meta: SnapshotMeta,
        manifest: Bytes,
        puller: SnapshotRangeFetcher,
    ) -> BoxFuture<'static, io::Result<TypeErasedValue>>;

    /// On the follower: ends a [`SnapshotExchange::receive`] early, because a newer snapshot has been offered.
    fn abandon_receive(&self) {}

    /// On the follower: releases what [`SnapshotExchange::receive`] has kept for the installation, which has ended.
    fn end_receive(&self) {}

    /// On the leader: reads one range of an offered snapshot, at most [`MAX_RANGE_BYTES`] bytes.
    fn read_range(&self, request: Bytes) -> BoxFuture<'static, io::Result<Bytes>>;
}

/// Calls [`SnapshotExchange::end_receive`] when it is dropped.
pub(super) struct SnapshotReceiveGuard<'a>(pub(super) &'a dyn SnapshotExchange);

impl Drop for SnapshotReceiveGuard<'_> {
    fn drop(&mut self) {
        self.0.end_receive();
    }
}

/// Pulls ranges of one offered snapshot from the broker that offered it; cheap to clone.
#[derive(Clone)]
pub struct SnapshotRangeFetcher {
    pub(crate) link: Arc<OutboundPeerLink>,
    /// The broker that offered the snapshot.
    pub from: BrokerId,
    pub(crate) group: u64,
    /// The replica that offered the snapshot; other replicas may have different segments.
    pub(crate) replica: u64,
}

impl SnapshotRangeFetcher {
    /// Pulls one range. The [`SnapshotExchange`] implementation defines the request format.
    ///
    /// # Errors
    /// `Other`, wrapping the peer error, if the leader did not respond or rejected the request.
    /// `InvalidData` if the response exceeds the maximum range size.
    pub async fn pull(&self, request: Bytes) -> io::Result<Bytes> {
        let frame = Frame::to_replica(FrameKind::Range, self.group, self.replica, vec![request]);
        let range = self.link.transfer(frame, RANGE_TIMEOUT).await.map_err(io::Error::other)?;
        if range.len() > MAX_RANGE_BYTES {
            return Err(io::Error::new(io::ErrorKind::InvalidData, "snapshot range is too large"));
        }
        Ok(range)
    }
}

impl std::fmt::Debug for SnapshotRangeFetcher {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "RangePuller({} of {})", RaftGroupId(self.group), self.from)
    }
}
