//! The damage that a verification of remote segments finds.

use std::collections::BTreeMap;
use std::ops::Range;

use partition_log::RemoteSegmentList;
use remote_log::SegmentName;
use wire::ids::Offset;

/// The result of verifying a partition's remote segments.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct RemoteVerification {
    /// Number of bytes downloaded.
    pub bytes_read: u64,
    /// One entry per damaged object, oldest segment first.
    pub damaged: Vec<RemoteDamage>,
}

/// A missing or corrupt object.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct RemoteDamage {
    /// The offsets that need the object.
    pub offsets: Range<Offset>,
    /// The object and its problem. It names neither the bucket nor the prefix.
    pub reason: String,
    /// True if the leader has stored the object again.
    pub is_repaired: bool,
    /// True if the leader lacks the records to do that.
    pub is_lost: bool,
}

/// The unrepaired damage that a replica knows of.
pub(crate) type DamagedRemoteSegments = BTreeMap<SegmentName, Vec<RemoteDamage>>;

impl RemoteDamage {
    /// Whether an operator has let consumers continue past the damage.
    pub(super) fn is_skipped(&self, list: &RemoteSegmentList) -> bool {
        list.skipped_until(self.offsets.start) >= Some(self.offsets.end)
    }
}
