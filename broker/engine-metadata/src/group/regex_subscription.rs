//! The regular expressions with which Kafka consumers subscribe, and the topics that match them.
//!
//! The coordinator evaluates an expression, because the result depends on the permissions of a user and on a library's
//! version, whereas every replica must get the same result. The group stores it once for all members.

use std::collections::BTreeSet;
use std::sync::Arc;

use serde::{Deserialize, Serialize};

/// A member's regular expression. Field order is part of the stored format.
#[derive(Debug, Clone, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct TopicRegex {
    /// The expression as the client has sent it, or empty if the client has none.
    pub expression: String,
    /// Identifies the permissions that limit the matches: the user, and the roles and the host where they matter.
    pub permission_scope: String,
}

/// A change to the topics that match a regular expression. Field order is part of the stored format.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct RegexMatchChange {
    /// The expression of the joining member.
    pub regex: TopicRegex,
    /// The names of the topics that now match.
    pub added: Vec<String>,
    /// The names of the topics that no longer match.
    pub removed: Vec<String>,
}

/// What a group keeps for each distinct regular expression of its members.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(super) struct RegexMatches {
    pub(super) member_count: usize,
    pub(super) topics: Arc<BTreeSet<String>>,
    /// The size of `topics`.
    pub(super) bytes: usize,
}
