//! Test harness for clusters of real processes: locating binaries, starting clusters, waiting for conditions,
//! running consumer group members, verifying acknowledged records, and measuring resource usage.

mod cluster;
mod ledger;
mod member;
mod tools;
mod usage;

pub use cluster::TestCluster;
pub use ledger::{Ledger, Writer};
pub use member::{Member, Notes};
pub use tools::{altair, altair_cli, commit, eventually, print, run, say};
pub use usage::{Usage, cpu_seconds, rss_bytes};
