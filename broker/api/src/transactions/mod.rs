//! Producer transactions. The metadata leader is the transaction coordinator.

pub(crate) mod describe;
pub(crate) mod lifecycle;

use std::sync::Arc;

use crate::access::AccessLayer;
use crate::groups::ConsumerGroupLayer;

/// The API layer for transactions.
pub struct TransactionLayer {
    pub(crate) access: AccessLayer,
    pub(crate) groups: Arc<ConsumerGroupLayer>,
}
