//! Consumer groups for Kafka clients: the classic protocol, the consumer protocol with broker-side assignment
//! (`group.protocol=consumer`, KIP-848), and offset commits for both.
//!
//! These requests must be sent to the coordinator, which [`ConsumerGroupLayer::find_coordinator`] returns. Any
//! other broker responds with `NotCoordinator`. Calls that are waiting for other members also fail with that
//! error when the coordinator changes. The new coordinator continues with the same generation.

mod classic_protocol;
mod classic_protocol_types;
mod commit;
mod consumer_protocol;
mod consumer_protocol_types;
mod group_discovery;
mod member_id_format;
pub(crate) mod regex_subscriptions;
pub(crate) mod requested_topics;
mod validate;

pub use classic_protocol_types::{
    ClassicMemberIdentity, JoinClassicReply, JoinClassicRequest, LeaveClassicRequest, LeavingMember,
    SyncClassicReply, SyncClassicRequest,
};
pub use commit::KafkaCommitRequest;
pub use consumer_protocol_types::{ConsumerHeartbeatRequest, ConsumerHeartbeatResponse, TopicPartitions};
pub use engine::group::classic::{
    ClassicGroup, ClassicMember, ClassicPhase, JoinResult, JoinResultMember, SupportedProtocol,
};
pub use group_discovery::{KafkaGroupDescription, KafkaGroupListing};
pub use member_id_format::ClassicMemberIdFormat;
