//! Topic management: create, delete, update and describe.

mod attributes;
mod compaction_lag_checks;
mod create;
pub(crate) mod data_loss_estimate;
mod delete;
mod describe;
mod feature_level_checks;
mod internal_topics;
pub(crate) mod key_order;
pub(crate) mod key_placement;
mod layer;
mod leader_wait;
mod plan_copy;
mod purge;
pub(crate) mod quarantined_segments;
pub(crate) mod read_only_checks;
mod remote_descriptions;
pub(crate) mod remote_location;
mod replica_assignment;
mod request_types;
mod resolve_settings;
pub(crate) mod restore_checks;
mod settings_stored_in_labels;
mod undelete;
mod update;
mod value_checks;

pub(crate) use create::check_replica_limit;
pub use describe::{DescribeTopicResult, PartitionDescription, TopicDescription, TopicWatcher};
pub(crate) use feature_level_checks::COMPACTION_UNSUPPORTED;
pub(crate) use internal_topics::reject_internal_topic;
pub use layer::TopicLayer;
pub use purge::PurgeTopicRequest;
pub use request_types::{
    CreateOrUpdateTopicResult, CreateTopicRequest, DeleteTopicRequest, TopicDeletionResult,
    UpdateTopicRequest,
};
pub use undelete::{DeletedTopicDescription, UndeleteTopicRequest};
