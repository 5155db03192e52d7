//! Copies topics from a source cluster into this cluster, at identical offsets.
//!
//! All durable state is in the metadata and in the partitions, so any broker can resume where another one
//! stopped. For each mirror, every broker runs:
//!
//! ```text
//! copier ─► PartitionCopier (one per partition that this broker leads) ─► api.mirrors.append_copy
//!              └► Fetcher (groups the requests by source broker) ─► Source (Altair or Kafka)
//! controller (only on the metadata leader) ─► topics, group offsets, queues, schemas, users, switchover
//! ```
//!
//! **Invariant:** an offset holds the same record in both clusters, or no record in the copy. A topic for which
//! the mirror cannot guarantee this is stopped and keeps its data.

mod altair_source;
mod context;
mod controller;
mod copier;
mod failure_reporter;
mod fetch_queue;
mod fetch_size;
mod fetcher;
mod group_offsets;
mod metrics;
mod mirror_memory;
mod progress;
mod queue_options;
mod queues;
mod schema_conflicts;
mod schemas;
mod service;
mod source;
mod source_listing;
mod switchover;
mod sync_failures;
mod tail_check;
mod tiering;
mod tombstone_retention;
mod topics;
mod users;

pub use metrics::MirrorMetrics;
pub use service::MirrorService;
pub use source::{
    FetchPosition, FetchedPartition, GroupOffsetQuery, OpenSource, Source, SourceConfig, SourceCredentials,
    SourceFetch, SourceGroup, SourceGroupOffset, SourceMetadata, SourceResult, SourceTopic,
    SourceTopicSettings, explain_tls_alert,
};
