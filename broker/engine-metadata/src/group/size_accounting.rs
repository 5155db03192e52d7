//! Size accounting for consumer groups, used to limit their total size.
//!
//! The computed size is an upper bound of the encoded size. It depends only on the state, so it is the same
//! on every replica.

use std::collections::BTreeMap;
use std::sync::Arc;

use wire::ids::TopicId;

use super::committed_offsets::{OffsetAndMetadata, TopicOffsets};
use super::consumer_group::Group;
use super::member::{Member, Subscription, name_bytes};

/// Size of a member excluding its strings, in bytes.
const MEMBER_BYTES: usize = 128;
/// Size of a partition in an assignment, in bytes.
const SLOT_BYTES: usize = 80;
/// Size of a committed offset, including its partition index but excluding its metadata string, in bytes.
const OFFSET_BYTES: usize = 48;
/// Fixed size of a group, in bytes.
const GROUP_OVERHEAD_BYTES: usize = 512;

/// The limits that the group registry enforces. Every broker keeps all groups in memory and in its snapshots.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct GroupLimits {
    /// Maximum number of groups.
    pub groups: usize,
    /// Maximum size of all groups, in bytes.
    pub bytes: usize,
    /// Maximum number of members in a group whose partitions the broker assigns.
    pub members: usize,
}

/// The limits below feature level 15.
impl Default for GroupLimits {
    fn default() -> Self {
        Self { groups: 10_000, bytes: 64 << 20, members: 1_000 }
    }
}

impl Subscription {
    /// Returns the size of the topic names and patterns, in bytes.
    pub fn bytes(&self) -> usize {
        let patterns = self.patterns.iter().map(|pattern| pattern.as_str());
        self.topics.iter().map(String::as_str).chain(patterns).map(name_bytes).sum()
    }
}

impl Member {
    pub(super) fn bytes(&self) -> usize {
        let instance = self.instance.as_ref().map_or(0, String::len);
        let classic = self.classic.as_ref().map_or(0, |classic| MEMBER_BYTES + classic.details.bytes());
        let regex =
            self.regex.as_ref().map_or(0, |regex| regex.expression.len() + regex.permission_scope.len());
        let client = instance + self.client_id.len() + self.host.len();
        MEMBER_BYTES + classic + client + self.subscription.bytes() + regex
    }
}

impl Group {
    /// Size of members and assignment, in bytes.
    pub fn bytes(&self) -> usize {
        GROUP_OVERHEAD_BYTES + self.members.bytes() + SLOT_BYTES * self.assignment.slots().len()
    }
}

impl OffsetAndMetadata {
    /// Returns the size of the offset including its metadata string, in bytes.
    pub fn bytes(&self) -> usize {
        Self::bytes_with_metadata(&self.metadata)
    }

    pub(crate) fn bytes_with_metadata(metadata: &str) -> usize {
        OFFSET_BYTES + metadata.len()
    }
}

/// Size of all offsets of a group, in bytes.
pub(super) fn offset_bytes(offsets: &BTreeMap<TopicId, Arc<TopicOffsets>>) -> usize {
    offsets.values().flat_map(|topic_offsets| topic_offsets.values()).map(OffsetAndMetadata::bytes).sum()
}
