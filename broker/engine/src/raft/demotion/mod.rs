//! Demotes a broker that is much slower than its peers (I18). See `docs/adr/0024-a-slow-broker-demotes-itself.md`.
//!
//! Every broker measures itself and sends the result in its heartbeats. It compares itself with the reports of its
//! peers, and announces the share of its leaderships that it accepts. A demotion is only a preference: the broker
//! keeps voting and replicating, and leads the groups that no other replica can lead.

pub(crate) mod monitor;
mod policy;
pub(crate) mod report;
pub(crate) mod table;
