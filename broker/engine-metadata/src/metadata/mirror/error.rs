//! The reasons for which a mirror command, or a write to a read-only topic, is rejected.

use serde::{Deserialize, Serialize};
use wire::api_error::ApiError;
use wire::error_code::ErrorCode;

use super::registry::TopicRole;

/// A rejection that concerns mirroring.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, thiserror::Error)]
pub enum MirrorError {
    /// The mirror was deleted.
    #[error("the mirror does not exist")]
    Unknown,
    /// The state of the mirror or of a topic does not allow the change.
    #[error("{message}")]
    Conflict {
        /// What is wrong.
        message: String,
        /// How to resolve it.
        hint: String,
    },
    /// The role of the topic does not allow the change.
    #[error("topic {topic:?} is read-only")]
    ReadOnly {
        /// The topic name.
        topic: String,
        /// The role of the topic.
        role: TopicRole,
    },
    /// The mirror changed after it had prepared a write.
    #[error("the mirror was promoted, paused or changed during the copy")]
    Fenced,
}

impl TopicRole {
    /// Checks that clients may write to the topic `name`, which has this role.
    ///
    /// # Errors
    /// [`MirrorError::ReadOnly`].
    pub fn check_writable(self, name: &str) -> Result<(), MirrorError> {
        match self {
            Self::Writable => Ok(()),
            role => Err(MirrorError::ReadOnly { topic: name.to_owned(), role }),
        }
    }
}

impl From<MirrorError> for ApiError {
    fn from(error: MirrorError) -> Self {
        let message = error.to_string();
        let role = match error {
            MirrorError::Unknown => return Self::new(ErrorCode::UnknownMirror, message),
            MirrorError::Conflict { hint, .. } => return Self::new(ErrorCode::Conflict, message).hint(hint),
            MirrorError::Fenced => return Self::new(ErrorCode::NotReady, message),
            MirrorError::ReadOnly { role, .. } => role,
        };
        let (reason, hint) = match role {
            TopicRole::Copy => (
                "the topic is a mirrored copy of a topic in another cluster",
                "write to the source cluster, or make the copy writable with a mirror switchover or failover",
            ),
            TopicRole::Detached => (
                "the topic is a former mirrored copy that diverged from its source or was removed from its \
                 mirror",
                "delete the topic, or unseal it to make it writable",
            ),
            TopicRole::Sealed | TopicRole::Writable => (
                "a mirror switchover to another cluster sealed the topic (made the topic read-only)",
                "write to the other cluster; unseal the topic (make it writable) only if the other cluster \
                 will never accept writes to the topic",
            ),
        };
        Self::new(ErrorCode::TopicReadOnly, message).reason(reason).hint(hint)
    }
}
