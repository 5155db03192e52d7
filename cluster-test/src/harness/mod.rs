//! Test harness for clusters of real processes: locating binaries, starting clusters, waiting for conditions,
//! running consumer group members, verifying acknowledged records, and measuring resource usage.

mod cluster;
mod ledger;
mod member;
mod tools;
mod usage;

pub use cluster::TestCluster;
pub use ledger::{BackgroundWriter, WriteHistory};
pub use member::{BackgroundMember, MemberHistory};
pub use tools::{altair, altair_cli, eventually, git_commit, print, print_err, run};
pub use usage::{ResourceUsage, cpu_seconds, rss_bytes};
