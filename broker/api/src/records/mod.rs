//! The records layer: appends, fetches, and lookups of offsets and keys.

mod append;
mod atomic_batches;
mod audit_spool;
pub(crate) mod audit_writer;
mod background_fetch;
pub(crate) mod batch_preparation;
mod coalesce;
pub(crate) mod coalesce_queue;
pub(crate) mod epoch_end;
mod fetch;
pub(crate) mod fetch_filter;
pub(crate) mod fetch_types;
pub(crate) mod forward_to_leader;
pub(crate) mod gap_skipping_fetch;
pub(crate) mod idempotency;
pub(crate) mod invalid_records;
pub(crate) mod key_listing;
pub(crate) mod key_lookup;
pub(crate) mod key_types;
pub(crate) mod list_offsets;
pub(crate) mod log_requests;
pub(crate) mod metadata_request;
pub(crate) mod polled_partition;
pub(crate) mod produce_types;
pub(crate) mod producer_id_allocation;
pub(crate) mod producer_id_authorization;
pub(crate) mod producer_id_block;
pub(crate) mod read_replica;
pub(crate) mod record_checks;
mod record_limits;
pub(crate) mod remote_offsets;
pub(crate) mod rpc;
mod sticky_partitioner;
pub(crate) mod validate_batches;
mod validate_schemas;

use std::sync::Arc;

use crate::access::AccessLayer;
use crate::records::coalesce_queue::WriteCoalescer;
use crate::records::producer_id_block::ProducerIdBlock;
use crate::records::sticky_partitioner::StickyWindow;
use crate::routing::RoutingLayer;
use crate::schemas::SchemaLayer;
use crate::topics::TopicLayer;

/// The API layer that writes and reads records. Cheap to clone.
#[derive(Clone)]
pub struct RecordsLayer {
    pub(crate) access: AccessLayer,
    pub(crate) routing: Arc<RoutingLayer>,
    pub(crate) schemas: Arc<SchemaLayer>,
    pub(crate) topics: Arc<TopicLayer>,
    pub(crate) producer_ids: Arc<ProducerIdBlock>,
    /// Chooses the partition for records without a key.
    pub(crate) partitioner: Arc<StickyWindow>,
    pub(crate) coalescer: Arc<WriteCoalescer>,
}

impl RecordsLayer {
    pub(crate) fn new(routing: Arc<RoutingLayer>) -> Self {
        Self {
            access: routing.access.clone(),
            schemas: Arc::new(SchemaLayer::new(routing.access.clone())),
            topics: Arc::new(TopicLayer { access: routing.access.clone(), routing: routing.clone() }),
            routing,
            producer_ids: Arc::default(),
            partitioner: Arc::default(),
            coalescer: Arc::default(),
        }
    }
}
