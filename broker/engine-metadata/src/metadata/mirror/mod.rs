//! The replicated state of cluster mirroring: the mirrors of this cluster, and the role of each topic that
//! takes part in one, as a copy or as a source.
//!
//! Variants and fields may only be appended. Their order is the storage format.

mod client_certificate;
mod command;
mod definition;
mod error;
mod fence;
mod registry;

pub use client_certificate::ClientCertificate;
pub use command::{MirrorChange, MirrorCommand, NewCopy};
pub use definition::{
    CopyCheckpoint, Mirror, MirrorId, MirrorSource, MirrorSpec, MirrorState, MirrorTopic, MirrorTopicState,
    SaslMechanism, SourceCredentials, SourceKind,
};
pub use error::MirrorError;
pub use fence::MirrorFence;
pub use registry::{MirrorRegistry, SealToken, TopicMirrorState, TopicOrigin, TopicRole};

/// Maximum number of mirrors in a cluster.
pub const MIRRORS_MAX: usize = 64;
/// Maximum number of topics in a mirror.
pub const MIRROR_TOPICS_MAX: usize = 10_000;
/// The pause reason of a queue that was paused because one of its topics was sealed.
pub const SEALED_PAUSE_REASON: &str = "its topic is sealed for a mirror switchover";
/// The feature level from which the patterns of consumer groups skip detached topics.
pub(crate) const DETACHED_TOPICS_LEVEL: u32 = 13;
