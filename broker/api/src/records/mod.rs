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

use crate::records::gathered::Together;
use crate::records::id_block::IdBlock;
use crate::records::turn::Turn;
use crate::routes::Routes;

/// The API layer that manages, writes and reads topics. Cheap to clone.
#[derive(Clone)]
pub struct Records {
    routes: Routes,
    pub(crate) producer_ids: Arc<IdBlock>,
    /// Chooses the partition for records without a key.
    pub(crate) turn: Arc<Turn>,
    pub(crate) together: Arc<Together>,
}

impl Records {
    pub(crate) fn new(routes: Routes) -> Self {
        Self { routes, producer_ids: Arc::default(), turn: Arc::default(), together: Arc::default() }
    }
}

impl Deref for Records {
    type Target = Routes;

    fn deref(&self) -> &Routes {
        &self.routes
    }
}
