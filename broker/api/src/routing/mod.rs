//! The routing layer: locates topics, partitions and their leaders, and forwards requests to other brokers.

pub(crate) mod describe_brokers;
pub(crate) mod peer_rpc;
pub(crate) mod replica_lookup;

use std::sync::Arc;

use tokio::sync::Semaphore;

use crate::access::AccessLayer;

/// Maximum size of the records being forwarded to other brokers, equal to the default in-flight limit of one
/// client connection. It is counted in units of [`FORWARD_PERMIT_BYTES`].
pub(crate) const MAX_FORWARD_BYTES: usize = 64 << 20;
pub(crate) const FORWARD_PERMIT_BYTES: usize = 1 << 10;

/// The API layer that locates partitions and calls other brokers. Cheap to clone.
#[derive(Clone)]
pub struct RoutingLayer {
    pub(crate) access: AccessLayer,
    /// Limits the bytes forwarded to other brokers on behalf of this broker's clients.
    pub(crate) forward_permits: Arc<Semaphore>,
}

impl RoutingLayer {
    pub(crate) fn new(access: AccessLayer) -> Self {
        Self { access, forward_permits: Arc::new(Semaphore::new(MAX_FORWARD_BYTES / FORWARD_PERMIT_BYTES)) }
    }
}
