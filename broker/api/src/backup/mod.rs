//! The requests that only backups, restores and mirrors need.

pub(crate) mod group_offsets;
pub(crate) mod hidden_resources;
pub(crate) mod reads;
pub(crate) mod restore;

use std::sync::Arc;

use crate::access::AccessLayer;
use crate::groups::ConsumerGroupLayer;
use crate::records::RecordsLayer;
use crate::routing::RoutingLayer;

/// The API layer for backups and restores.
pub struct BackupLayer {
    pub(crate) access: AccessLayer,
    pub(crate) routing: Arc<RoutingLayer>,
    pub(crate) records: Arc<RecordsLayer>,
    pub(crate) groups: Arc<ConsumerGroupLayer>,
}
