//! Admin API for topics, partitions, brokers, consumer groups and queues.
//!
//! ```no_run
//! # async fn run(client: altair_client::Client) -> Result<(), altair_client::ClientError> {
//! use altair_client::Position;
//! use altair_client::admin::{GroupReset, NewTopic, TopicChange};
//!
//! let admin = client.admin();
//! let orders = NewTopic::new("orders").partitions(6).replication_factor(3).config("retention_ms", 86_400_000);
//! admin.create_topic(orders).await?;
//! admin.alter_topic(TopicChange::new("orders").partitions(12).reset("retention_ms")).await?;
//! for partition in admin.topic("orders").await?.partitions {
//!     println!("{} is led by {:?}", partition.partition, partition.leader);
//! }
//!
//! let groups = client.groups();
//! println!("billing is {:?} records behind", groups.describe("billing").await?.lag_records);
//! groups.reset(GroupReset::new("billing", Position::Earliest).topic("orders")).await?;
//! admin.delete_topic("orders").await?;
//! # Ok(())
//! # }
//! ```
//!
//! [`Admin`], [`GroupAdmin`] and [`QueueAdmin`] also expose the raw RPCs, for tools that need every protocol
//! field. Those methods take and return the message types of the `altair-wire` crate.

mod broker_descriptions;
mod cluster_operations;
mod crons;
mod groups;
mod mirrors;
mod provisioning;
mod queue_fallbacks;
mod queue_jobs;
mod queue_options;
mod queues;
mod response_conversion;
mod rpc_macro;
mod schemas;
mod scrubs;
mod security;
mod topic_request_trait;
mod topic_types;
mod transactions;

pub use self::broker_descriptions::{BrokerDescription, BrokerState, ReplicaDescription, ReplicaRole};
pub use self::cluster_operations::Admin;
pub use self::crons::CronAdmin;
pub use self::groups::{
    GroupAdmin, GroupDescription, GroupListing, GroupMember, GroupPartition, GroupReset, GroupState,
    MovedOffset,
};
pub use self::mirrors::MirrorAdmin;
pub use self::provisioning::ProvisioningAdmin;
pub use self::queue_options::NewQueueWithOptions;
pub use self::queues::{NewQueue, QueueAdmin};
pub use self::schemas::{SchemaRegistry, references_first};
pub use self::scrubs::ScrubAdmin;
pub use self::security::SecurityAdmin;
pub use self::topic_request_trait::Request;
pub use self::topic_types::{
    DeletedTopic, NewTopic, PartitionDescription, TopicChange, TopicDescription, Undelete,
};
pub use self::transactions::TransactionAdmin;
