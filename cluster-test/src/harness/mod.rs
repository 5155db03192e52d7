//! Test harness for clusters of real processes: locating binaries, starting clusters, waiting for conditions,
//! running consumer group members, verifying acknowledged records, and measuring resource usage.

mod background_group_member;
mod cluster;
mod mirror_source;
mod numbered_records;
mod resource_usage;
mod util;

pub use background_group_member::{BackgroundMember, MemberHistory};
pub use cluster::TestCluster;
pub use mirror_source::MirrorSourceBroker;
pub use numbered_records::{BackgroundWriter, WriteHistory};
pub use resource_usage::{ResourceUsage, cpu_seconds, disk_read_bytes, rss_bytes, thread_cpu_seconds};
pub use util::{altair, altair_cli, eventually, find_executable, git_commit, print, print_err, run};
