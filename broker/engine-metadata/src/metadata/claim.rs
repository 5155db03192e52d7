//! Claims, which record the owner of each resource that `altair-cli apply` manages.
//!
//! The order of fields and variants is part of the storage format.

use std::fmt;

use serde::{Deserialize, Serialize};

/// The type of a resource that can have an owner.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub enum ClaimKind {
    /// A topic.
    Topic,
    /// A queue, a webhook or a route.
    Queue,
    /// A subject of the schema registry.
    Subject,
    /// A user.
    User,
    /// An ACL, named by its ID.
    Acl,
    /// A quota, named `KIND/NAME`.
    Quota,
    /// A cron schedule. Requires feature level 14.
    Cron,
}

/// Identifies a resource, which need not exist.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct ClaimedResource {
    /// The resource type.
    pub kind: ClaimKind,
    /// The resource name.
    pub name: String,
}

/// The ownership of one resource.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Claim {
    /// The resource.
    pub resource: ClaimedResource,
    /// The owner.
    pub owner: String,
    /// True if the resource existed when it was last claimed. Otherwise the claim only reserves the name, and a
    /// resource with that name may have been created by another client.
    pub applied: bool,
}

/// The resources that one owner claims or releases atomically.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct ClaimBatch {
    /// The owner.
    pub owner: String,
    /// The resources.
    pub resources: Vec<ClaimedResource>,
}

impl ClaimKind {
    /// All types.
    pub const ALL: [Self; 7] =
        [Self::Topic, Self::Queue, Self::Subject, Self::User, Self::Acl, Self::Quota, Self::Cron];

    /// The name in requests and messages.
    pub const fn name(self) -> &'static str {
        match self {
            Self::Topic => "topic",
            Self::Queue => "queue",
            Self::Subject => "subject",
            Self::User => "user",
            Self::Acl => "acl",
            Self::Quota => "quota",
            Self::Cron => "cron",
        }
    }

    /// Returns the resource of this type with the given name.
    pub fn named(self, name: &str) -> ClaimedResource {
        ClaimedResource { kind: self, name: name.to_owned() }
    }
}

impl fmt::Display for ClaimedResource {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} {}", self.kind.name(), self.name.escape_debug())
    }
}
