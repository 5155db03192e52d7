//! The rule for a volume that is at its limit.

use crate::cluster_snapshot::Broker;
use crate::format::{format_count, format_size};
use crate::{Cause, Code};

pub(super) fn volume_at_limit(id: u32, broker: &Broker) -> Option<Cause> {
    let load = broker.saturation.as_ref()?;
    let (user, next_command) = match load.largest_user.as_str() {
        "wal" => ("producers' writes to the write-ahead log", "topic list"),
        "flush" => ("flushing producers' records to segments", "topic list"),
        "wal_preparation" => ("preparing files of the write-ahead log", "topic list"),
        "cold_read" | "read_ahead" => ("consumers of old records", "group lag"),
        "catch_up" => ("followers that catch up", "cluster health"),
        "replica_copy" => ("copying replicas", "cluster health"),
        "scrub" => ("a scrub", "cluster health"),
        "compaction" => ("compaction", "topic list"),
        "cleanup" => ("freeing and erasing removed records", "topic list"),
        "upload" => ("uploading to remote storage", "topic list"),
        _ => ("other work", "cluster health"),
    };
    let text = format!(
        "on broker {id}, the volume is at its limit, with {}/s in {} requests/s; the largest user is {user}, with {}%",
        format_size(load.bytes_per_second),
        format_count(load.requests_per_second),
        load.largest_user_percent
    );
    Some(Cause::new(Code::VolumeAtLimit, text).with_next_command(format!("altair-cli {next_command}")))
}
