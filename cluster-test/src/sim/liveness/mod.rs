//! The liveness phase, which checks invariant I18. A minority of the brokers gets a fault that is not healed
//! until the load has filled every buffer several times. The clients must keep their rate and latency meanwhile.

mod clients;
pub(super) mod fault;
mod latency_log;
mod leadership_snapshot;
mod nemesis;
pub(super) mod phase;
