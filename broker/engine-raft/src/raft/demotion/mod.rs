//! Demotes a broker that is much slower than its peers (I18). See `docs/adr/0024-a-slow-broker-demotes-itself.md`.
//!
//! Every broker measures itself and sends the result in its heartbeats. It compares itself with the reports of its
//! peers, and announces the share of its leaderships that it accepts. A demotion is only a preference: the broker
//! keeps voting and replicating, and leads the groups that no other replica can lead.
//!
//! The comparison runs twice per second, for the wait for the CPU, a WAL write with its fsync, and the median
//! round trip or the wait for a missing reply. Each limit grows with the square of the broker's load relative
//! to the peer's. The load is the bytes read and written for the disk, and the CPU time otherwise. An
//! intermittent fault counts if it is active for more than a ninth of the time.

pub(crate) mod monitor;
mod policy;
pub(crate) mod report;
pub(crate) mod table;
