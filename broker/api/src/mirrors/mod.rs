//! Cluster mirroring: administration of mirrors, the interface of the tasks that copy a source into this
//! cluster, and the requests that this cluster serves as a source.

mod admin;
mod client_certificate;
mod copy;
mod failback;
mod partition_states;
pub(crate) mod rpc;
mod runner_interface;
mod runner_support;
mod source;
mod source_security;
mod status;
mod switchover;
mod users;
mod validate;

use std::sync::{Arc, OnceLock, Weak};

use crate::access::AccessLayer;
use crate::queues::QueueLayer;
use crate::routing::RoutingLayer;
use crate::topics::TopicLayer;

pub use admin::{CreateMirrorRequest, UpdateMirrorRequest};
pub use copy::CopiedChunk;
pub use partition_states::PartitionCopyState;
pub use runner_interface::{
    MirrorProgress, MirrorRunner, PartitionProgress, SourceCheck, SourceListing, SourceTopicSummary,
};
pub use source::{
    MIRROR_CLIENT_ID, SealTopicsRequest, SourceDescription, SourceTopic, is_from_other_cluster,
};
pub use source_security::SourceSecurity;
pub use status::{MirrorStatus, MirrorTopicHealth, MirrorTopicStatus};
pub use validate::parse_source_addresses;

pub use engine::metadata::mirror::{
    CopyCheckpoint, Mirror, MirrorChange, MirrorId, MirrorRegistry, MirrorSource, MirrorSpec, MirrorState,
    MirrorTopic, MirrorTopicState, SEALED_PAUSE_REASON, SaslMechanism, SealToken, SourceCredentials,
    SourceKind, TopicMirrorState, TopicOrigin, TopicRole,
};

/// The API layer for mirrors.
pub struct MirrorLayer {
    access: AccessLayer,
    routing: Arc<RoutingLayer>,
    topics: Arc<TopicLayer>,
    queues: Arc<QueueLayer>,
    runner: OnceLock<Weak<dyn MirrorRunner>>,
    /// Held while a decompressed batch is in memory, which the fetch size does not bound.
    decompression: tokio::sync::Mutex<()>,
}

impl MirrorLayer {
    pub(crate) fn new(queues: Arc<QueueLayer>) -> Self {
        Self {
            access: queues.access.clone(),
            routing: queues.routing.clone(),
            topics: queues.topics.clone(),
            queues,
            runner: OnceLock::new(),
            decompression: tokio::sync::Mutex::default(),
        }
    }
}
