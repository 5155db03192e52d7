//! The records layer: topic management, produce, fetch, offset lookup, and support for backup and restore.

pub(crate) mod admission;
pub(crate) mod audit;
pub(crate) mod backup;
pub(crate) mod cluster_map;
pub(crate) mod fetch;
pub(crate) mod filtered;
mod gathered;
pub(crate) mod history;
pub(crate) mod id_block;
pub(crate) mod item;
pub(crate) mod keyed;
pub(crate) mod leaders;
pub(crate) mod messages;
pub(crate) mod offsets;
pub(crate) mod produce;
pub(crate) mod producer_access;
pub(crate) mod producer_ids;
pub(crate) mod restoring;
mod together;
pub(crate) mod topics;
mod turn;
mod unwritten;
mod whole;

use std::ops::Deref;
use std::sync::Arc;

use crate::records::gathered::WriteCoalescer;
use crate::records::id_block::ProducerIdBlock;
use crate::records::turn::StickyPartitioner;
use crate::routes::Routing;

/// The API layer that manages, writes and reads topics. Cheap to clone.
#[derive(Clone)]
pub struct Records {
    routes: Routing,
    pub(crate) producer_ids: Arc<ProducerIdBlock>,
    /// Chooses the partition for records without a key.
    pub(crate) partitioner: Arc<StickyPartitioner>,
    pub(crate) coalescer: Arc<WriteCoalescer>,
}

impl Records {
    pub(crate) fn new(routes: Routing) -> Self {
        Self { routes, producer_ids: Arc::default(), partitioner: Arc::default(), coalescer: Arc::default() }
    }
}

impl Deref for Records {
    type Target = Routing;

    fn deref(&self) -> &Routing {
        &self.routes
    }
}
