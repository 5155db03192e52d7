//! The stored form of a classic-protocol group. Field order is part of the stored format.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};
use wire::ids::MemberId;

/// An assignment protocol that a member supports, with the member's metadata for it.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct SupportedProtocol {
    /// The protocol name, such as `range`.
    pub name: String,
    /// Opaque metadata that is passed on to the group leader.
    pub metadata: Vec<u8>,
}

/// A member of a classic-protocol group.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
pub struct ClassicMember {
    /// `group.instance.id` of a static member.
    pub instance: Option<String>,
    /// The client ID that the client reported.
    pub client_id: String,
    /// The client's address.
    pub host: String,
    /// Session timeout, in milliseconds.
    pub session_timeout_ms: u32,
    /// How long the group waits for this member to rejoin during a rebalance, in milliseconds.
    pub rebalance_timeout_ms: u32,
    /// The cluster time at which the member joined, as Unix time in milliseconds.
    pub joined_ms: i64,
    /// The protocols that the member supports, in order of preference.
    pub protocols: Vec<SupportedProtocol>,
    /// The opaque assignment that the leader computed for this member.
    pub assignment: Vec<u8>,
}

impl ClassicMember {
    /// Returns the text with which the member's ID begins for Kafka clients.
    pub fn id_prefix(&self) -> &str {
        self.instance.as_deref().unwrap_or(&self.client_id)
    }

    /// Returns the member's metadata for a protocol, or an empty slice if it does not support the protocol.
    pub fn metadata(&self, protocol: &str) -> &[u8] {
        let found = self.protocols.iter().find(|offered| offered.name == protocol);
        found.map_or(&[], |offered| &offered.metadata)
    }

    /// True if the member offers this protocol.
    pub(crate) fn supports(&self, protocol: &str) -> bool {
        self.protocols.iter().any(|offered| offered.name == protocol)
    }

    /// The name of the first protocol that the member offers.
    pub(crate) fn preferred_protocol(&self) -> &str {
        self.protocols.first().map_or("", |offered| offered.name.as_str())
    }

    /// Returns an upper bound of the member's stored size, in bytes.
    pub(in crate::group) fn bytes(&self) -> usize {
        let string_bytes =
            self.instance.as_ref().map_or(0, String::len) + self.client_id.len() + self.host.len();
        64 + string_bytes + self.protocol_bytes() + self.assignment.len()
    }

    /// Returns an upper bound of the stored size of the member's protocols, in bytes.
    pub(crate) fn protocol_bytes(&self) -> usize {
        self.protocols.iter().map(|offered| offered.name.len() + offered.metadata.len() + 10).sum()
    }
}

/// A classic-protocol group as of the latest generation that has an assignment.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
pub struct ClassicGroup {
    /// The generation, which increases with every completed join phase.
    pub generation: i32,
    /// False if a member has been removed since this generation was stored, in which case the group must
    /// rebalance.
    pub is_stable: bool,
    /// The protocol type shared by all members, such as `consumer` or `connect`.
    pub protocol_type: String,
    /// The assignment protocol selected for this generation.
    pub protocol: String,
    /// The group leader, which computed the assignment.
    pub leader: Option<MemberId>,
    /// The group's members, by ID.
    pub members: BTreeMap<MemberId, ClassicMember>,
}

impl ClassicGroup {
    /// Returns an upper bound of the group's stored size, in bytes.
    pub fn bytes(&self) -> usize {
        let members: usize = self.members.values().map(|member| 16 + member.bytes()).sum();
        64 + self.protocol_type.len() + self.protocol.len() + members
    }

    /// Removes members. Returns true if at least one of them was in the group.
    pub(in crate::group) fn remove(&mut self, members: &[MemberId]) -> bool {
        let before = self.members.len();
        self.members.retain(|id, _| !members.contains(id));
        self.leader = self.leader.filter(|leader| self.members.contains_key(leader));
        let any_removed = self.members.len() < before;
        self.is_stable &= !any_removed;
        any_removed
    }
}
