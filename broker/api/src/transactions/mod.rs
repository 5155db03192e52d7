//! Producer transactions. The metadata leader is the transaction coordinator.

pub(crate) mod describe;
pub(crate) mod lifecycle;
