//! A snapshot of the state of a cluster. Brokers gather it, and `altair-cli debug bundle` saves it.

use std::collections::{BTreeMap, BTreeSet};

use serde::{Deserialize, Serialize};
use serde_json::Value;

use crate::{DiagnosisSubject, HealthCondition, SubjectKind};

/// The format version, which also identifies a JSON document as a facts document.
const FORMAT_VERSION: u32 = 1;

/// Defines the fact structs. Any field may be missing from a document, which means that it is unknown or
/// empty.
macro_rules! facts {
    ($($(#[$about:meta])* $name:ident { $($(#[$field_about:meta])* $field:ident: $type:ty,)* })+) => {$(
        $(#[$about])*
        #[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
        #[serde(default)]
        pub struct $name {
            $(
                $(#[$field_about])*
                #[serde(skip_serializing_if = "is_default")]
                pub $field: $type,
            )*
        }
    )+};
}

fn is_default<T: Default + PartialEq>(value: &T) -> bool {
    *value == T::default()
}

facts! {
    /// Facts about a cluster, or about the part of it that is being diagnosed.
    Facts {
        /// The format version of the document.
        facts: u32,
        /// When the facts were gathered, as Unix time in milliseconds.
        time_ms: i64,
        /// Why the metadata quorum is unavailable; `None` if it is available.
        undecided: Option<String>,
        /// The conditions that make up the health of the cluster, most severe first.
        conditions: Vec<HealthCondition>,
        /// The brokers, by id.
        brokers: BTreeMap<u32, Broker>,
        /// The number of partitions with each status, across the whole cluster.
        standings: BTreeMap<ReplicationStatus, u64>,
        /// The partitions being diagnosed and all unhealthy ones, by name (such as `orders/7`).
        partitions: BTreeMap<String, Partition>,
        /// The consumer groups, by id.
        groups: BTreeMap<String, Group>,
        /// The queues, by name.
        queues: BTreeMap<String, Queue>,
        /// Client requests that were rejected or throttled during the last few minutes.
        troubles: Vec<ClientRejection>,
        /// Overdue delayed records that their topic rejects, by topic.
        rejected_delayed: BTreeMap<String, RejectedRecords>,
        /// The topics that mirrors copy to this cluster, by name.
        mirrored_topics: BTreeMap<String, MirroredTopic>,
        /// The topics that a switchover or failback has made read-only.
        sealed_topics: BTreeSet<String>,
        /// The read-only topics that no mirror updates any more.
        detached_topics: BTreeSet<String>,
        /// The topics whose automatic partition growth a keyed queue suspends.
        growth_suspended_topics: BTreeSet<String>,
        /// The topics that use tiered storage.
        tiered_topics: BTreeSet<String>,
        /// The partitions that cannot upload to or read from remote storage, by name.
        tiering_problems: BTreeMap<String, TieringProblem>,
        /// The end offset of the segments that remote storage holds for the partition being diagnosed, by name.
        remote_storage_ends: BTreeMap<String, u64>,
        /// Descriptions of the facts that could not be gathered.
        unknown: Vec<String>,
    }

    /// Facts about a topic that a mirror copies.
    MirroredTopic {
        /// The name of the mirror.
        mirror: String,
        /// Whether the mirror is paused.
        paused: bool,
        /// Whether a switchover is in progress.
        switching: bool,
        /// Whether the source topic is read-only too.
        source_sealed: bool,
        /// Why copying has stopped until the topic is resynced, if it has.
        stopped: Option<String>,
        /// Why the source cannot be read, if it cannot.
        unreachable: Option<String>,
        /// Number of offsets that remain to be copied.
        lag: u64,
        /// How far the copy is behind the source, in milliseconds.
        lag_ms: u64,
        /// Total number of offsets that the source deleted before they were copied.
        lost: u64,
    }

    /// The problems of one partition with remote storage.
    TieringProblem {
        /// The latest error, if uploads keep failing.
        upload_error: Option<String>,
        /// Whether the partition has the maximum number of remote segments.
        list_full: bool,
        /// The error of a remote read that has not succeeded since.
        read_error: Option<String>,
        /// Whether that error names a missing or corrupt object, as opposed to an outage.
        object_unreadable: bool,
        /// Consumers at or above this offset are not affected by `read_error`.
        unaffected_from: u64,
    }

    /// A sample of the delayed records that a topic rejects.
    RejectedRecords {
        /// Number of records in the sample.
        count: u64,
        /// When the oldest was due, as Unix time in milliseconds.
        due_ms: i64,
        /// Why the oldest is rejected.
        error: String,
    }

    /// Facts about a broker.
    Broker {
        /// Whether the broker is alive, draining or down.
        presence: BrokerLiveness,
        /// When the broker entered that state, as Unix time in milliseconds.
        since_ms: Option<i64>,
        /// Whether the broker is up, but did not report the state of its disk and partitions in time.
        facts_missing: bool,
        /// Why the broker rejects writes, if it does.
        refuses: Option<String>,
        /// Number of partitions that the broker leads.
        leaders: Option<u64>,
        /// Number of partitions that would reject writes if this broker failed now.
        carries_alone: Option<u64>,
        /// Whether other brokers could host this broker's replicas if it does not return.
        replaceable: Option<bool>,
        /// Whether the broker stopped because its leader lacks entries that the broker has committed.
        has_conflict: Option<bool>,
        /// Whether the broker is running, but lacks a link to another running broker.
        has_broken_link: Option<bool>,
        /// When other brokers automatically start rebuilding its replicas, as Unix time in milliseconds.
        replaced_ms: Option<i64>,
        /// The broker's disk usage.
        disk: Option<Disk>,
        /// The fsync latency of the broker's disk.
        syncs: Option<FsyncStats>,
        /// The load of the disk, if it was at its limit for a third of the last 30 seconds.
        saturation: Option<VolumeSaturation>,
        /// The round-trip time to each other broker, by broker id, in microseconds.
        round_trips_us: BTreeMap<u32, u64>,
        /// The skew of the broker's clock relative to the other brokers, in milliseconds.
        clock_off_ms: Option<i64>,
        /// When the broker's TLS certificate expires, as Unix time in milliseconds.
        certificate_ends_ms: Option<i64>,
        /// Which other issuers the broker trusts besides its own, and the remedy.
        wide_trust: Option<String>,
        /// Why the key source would not open the encrypted data directory at the next start.
        key_source_problem: Option<String>,
        /// Why the broker cannot use remote storage, if it cannot.
        remote_storage_problem: Option<String>,
        /// The number of partitions for which the broker sees quarantined segments in remote storage.
        quarantined_remote_partitions: u64,
        /// Whether the broker sees that a copy of the cluster has used the same remote storage.
        shares_remote_storage: bool,
        /// Bytes produced to the broker during the last minute.
        bytes_in: Option<u64>,
        /// The number of replicas that the broker hosts and its limit, if it is near or above that limit.
        replicas_near_limit: Option<(u64, u64)>,
        /// The number of replicas that belong to deleted topics, and that the broker keeps after a recovery.
        kept_deleted_replicas: u64,
    }

    /// The disk usage of a broker.
    Disk {
        /// Free space, in bytes.
        free: u64,
        /// Total capacity, in bytes.
        total: u64,
        /// The broker rejects writes if fewer than this many bytes are free.
        reserve: u64,
        /// Bytes used by each of the largest topics.
        topics: BTreeMap<String, u64>,
        /// Bytes used by all topics together.
        all_topics: u64,
        /// Bytes used by deleted topics that can still be restored.
        deleted: u64,
        /// Bytes used by the write-ahead log.
        log: u64,
        /// Bytes used by quarantined data.
        quarantine: u64,
    }

    /// Statistics of the fsync calls on a broker's write-ahead log during the last minute.
    FsyncStats {
        /// Number of fsync calls.
        count: u64,
        /// Mean latency, in microseconds.
        mean_us: u64,
        /// Maximum latency, in microseconds.
        slowest_us: u64,
    }

    /// The load of a disk while it was at its limit.
    VolumeSaturation {
        /// Reads and writes together.
        bytes_per_second: u64,
        /// Requests of at most 256 KiB.
        requests_per_second: u64,
        /// The work that took most of the disk's time, named as in the metrics.
        largest_user: String,
        /// That work's share of the time.
        largest_user_percent: u64,
    }

    /// Facts about a partition.
    Partition {
        /// The id of the leader broker.
        leader: Option<u32>,
        /// The ids of the brokers that host a replica.
        replicas: Vec<u32>,
        /// The replication status of the partition.
        standing: ReplicationStatus,
        /// Whether the last known leader could not confirm that the partition accepts writes.
        unconfirmed: bool,
        /// The ids of the running brokers whose replica is not in sync.
        out_of_sync: Vec<u32>,
        /// The partition's `min_insync_replicas`.
        min_in_sync: Option<u64>,
        /// Number of records produced during the last minute.
        written: Option<u64>,
        /// The latency breakdown of those writes.
        writes: Option<WriteStats>,
        /// Number of reads during the last minute that had to wait for the disk.
        cold_reads: u64,
        /// The clients that fetch from the partition, as seen by its leader.
        readers: Vec<Reader>,
        /// The most frequent keys among the newest records, or among those that a group has not consumed.
        keys: Vec<KeyShare>,
        /// The open transaction with the lowest first offset.
        transaction: Option<Transaction>,
        /// Whether the leader's key index is too far behind the log to serve lookups.
        key_index_behind: bool,
        /// The number of indexed keys that have a value in this partition, but belong in another one.
        misplaced_keys: u64,
        /// The offset of a recent tombstone that deleted nothing, because its key belongs in another partition.
        misplaced_tombstone: Option<u64>,
    }

    /// A transaction that is open in a partition.
    Transaction {
        /// The transactional id; empty if it is unknown, internal, or hidden from the caller.
        id: String,
        /// Identifies the transaction across partitions. Later transactions have higher numbers.
        number: u64,
        /// When it was opened in the partition, as Unix time in milliseconds.
        since_ms: i64,
        /// How long it may stay open, in milliseconds.
        timeout_ms: Option<u64>,
        /// Offset of its first record, which is the last stable offset.
        first: u64,
        /// Number of records from `first` to the end of the log.
        blocked: u64,
    }

    /// Statistics of the writes to a partition during the last minute. Latencies are means per Raft log
    /// entry, and one entry holds all batches that arrived together.
    WriteStats {
        /// Number of Raft log entries.
        entries: u64,
        /// Number of producer batches in those entries.
        batches: u64,
        /// Time from the request until the append to the log, in microseconds.
        queued_us: u64,
        /// Time until the entry is on the leader's disk, in microseconds.
        disk_us: u64,
        /// Time until the entry is committed and applied, in microseconds.
        done_us: u64,
    }

    /// A client that fetches from a partition.
    Reader {
        /// The client id.
        client: String,
        /// The client's address.
        host: String,
        /// The offset after the last record that the client received.
        read: u64,
        /// When the client last fetched, as Unix time in milliseconds.
        asked_ms: i64,
        /// The percentage of the last few minutes that the client spent processing records rather than
        /// fetching.
        busy: u64,
        /// The offset at which the client last started or restarted reading, as opposed to continuing from
        /// its previous fetch.
        began: u64,
        /// How many times the client has restarted from that same offset.
        again: u64,
    }

    /// A record key and its share of the sampled records.
    KeyShare {
        /// The key; empty if it was redacted.
        key: String,
        /// The percentage of the sampled records that have this key.
        share: u64,
    }

    /// Facts about a consumer group.
    Group {
        /// Whether the group is paused.
        paused: bool,
        /// The client id and host of each member.
        members: Vec<(String, String)>,
        /// The group's progress in each partition, by name (such as `orders/7`).
        partitions: BTreeMap<String, ConsumerProgress>,
        /// The topics in which the group has offsets, but to which no member subscribes. Empty without members.
        unsubscribed_topics: BTreeSet<String>,
        /// The group's recent membership changes, oldest first.
        moves: Vec<MembershipChange>,
        /// When the group was created or its last member left, as Unix time in milliseconds.
        emptied_ms: Option<i64>,
        /// Records produced to the group's topics in each recent 10-second step, oldest first.
        written: Vec<u64>,
        /// Records that the group committed in the same steps.
        read: Vec<u64>,
    }

    /// The progress of a group or queue in one partition.
    ConsumerProgress {
        /// The client id of the member that the partition is assigned to.
        owner: Option<String>,
        /// The committed offset, which is the next record to consume.
        committed: Option<u64>,
        /// When the offset was committed, as Unix time in milliseconds.
        committed_ms: Option<i64>,
        /// The offset after the last record.
        end: Option<u64>,
        /// Number of records not consumed yet.
        lag: u64,
        /// Age of the oldest unconsumed record, in milliseconds.
        lag_ms: u64,
        /// Number of records that retention deleted before they were consumed.
        removed: u64,
        /// When the last of those records was deleted, as Unix time in milliseconds; `None` if that is
        /// unknown or the group has not committed past them.
        removed_ms: Option<i64>,
        /// Why the progress is unknown, if it is.
        error: Option<String>,
    }

    /// A member joining or leaving a group.
    MembershipChange {
        /// When the change was observed, as Unix time in milliseconds.
        time_ms: i64,
        /// The client id of the member.
        client: String,
        /// A human-readable description of the change.
        text: String,
    }

    /// Facts about a queue.
    Queue {
        /// Whether delivery is paused.
        paused: bool,
        /// The topics that the queue consumes.
        topics: Vec<String>,
        /// The destination to which records are pushed; `None` if workers pull them.
        endpoint: Option<Endpoint>,
        /// Number of Kafka share consumers.
        members: u64,
        /// The backlog: the number of unacknowledged records.
        open: u64,
        /// Number of backlog records that are leased to a worker (in flight).
        leased: u64,
        /// Number of backlog records that are awaiting a retry.
        waiting: u64,
        /// Number of `waiting` records that a worker has released with a delay, and that have never failed.
        postponed: u64,
        /// Age of the oldest unacknowledged record, in milliseconds.
        oldest_ms: u64,
        /// Number of dead-lettered records.
        dead: u64,
        /// Number of records that retention deleted before they were acknowledged.
        removed: u64,
        /// Why the queue's state is unknown in at least one partition, if it is.
        error: Option<String>,
        /// In a keyed queue with nothing to deliver, the record that blocks the most others.
        blocking: Option<BlockingQueueRecord>,
        /// Number of crash suspects that wait for a worker to run them alone.
        suspects: u64,
        /// Number of records that were never tried and are not read, because a leader is at its memory limit.
        memory_limited: u64,
        /// True if workers ask for records, and no partition has any to deliver.
        has_idle_workers: bool,
        /// The crash suspect that has been delivered most often.
        top_suspect: Option<CrashSuspect>,
        /// The rate limit, such as `10/s`.
        rate: Option<String>,
        /// True if the rate limit holds records back.
        is_rate_limited: bool,
        /// The shortest time in which the rate limit lets the backlog be delivered, in milliseconds.
        min_drain_ms: u64,
        /// True if the log topic of a webhook does not exist.
        is_log_topic_missing: bool,
    }

    /// A record whose leases keep expiring.
    CrashSuspect {
        /// The partition, as `topic/index`.
        partition: String,
        /// The record's offset.
        offset: u64,
        /// Number of deliveries.
        attempts: u32,
        /// The positions of the few other suspects with as many deliveries.
        tied: Vec<String>,
    }

    /// A record that keeps later records with its key from being delivered.
    BlockingQueueRecord {
        /// The partition, as `topic/index`.
        partition: String,
        /// The record's offset.
        offset: u64,
        /// The record's key. Empty if it is unknown or redacted.
        key: String,
        /// Number of records that wait for it, among those that the queue has read.
        blocked: u64,
    }

    /// The destination of a subscription: a webhook endpoint or a topic.
    Endpoint {
        /// The endpoint's scheme, host and port, or the destination topic.
        address: String,
        /// True if the destination is a topic.
        is_topic: bool,
        /// True if the circuit breaker is open, so that only occasional probes are sent.
        is_open: bool,
        /// When the failures began, as Unix time in milliseconds.
        since_ms: Option<i64>,
        /// The error of the most recent request, if it failed.
        error: Option<String>,
        /// The kind of that error.
        fault: Option<String>,
        /// Number of successful requests since the broker started.
        delivered: u64,
        /// Number of failed requests since the broker started.
        failed: u64,
    }

    /// A repeated rejection of a client's requests.
    ClientRejection {
        /// The name of the error code.
        error: String,
        /// The kind of resource involved, such as `topic` or `group`.
        kind: String,
        /// The name of the resource; may be empty.
        about: String,
        /// The client id.
        client: String,
        /// The authenticated user.
        user: String,
        /// The client's address.
        host: String,
        /// Number of rejections.
        times: u64,
        /// The time of the first rejection, as Unix time in milliseconds.
        since_ms: i64,
        /// The time of the latest rejection, as Unix time in milliseconds.
        last_ms: i64,
        /// Details of the rejection.
        text: String,
    }
}

/// Whether a broker is alive, draining or down.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum BrokerLiveness {
    /// The broker is running.
    #[default]
    Alive,
    /// An operator is draining the broker.
    Draining,
    /// The broker is not responding.
    Down,
}

/// The replication status of a partition.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum ReplicationStatus {
    /// All replicas are in sync, or nothing indicates otherwise.
    #[default]
    #[serde(rename = "whole")]
    InSync,
    /// Some replicas are not in sync.
    #[serde(rename = "behind")]
    UnderReplicated,
    /// Fewer replicas are in sync than `min_insync_replicas` requires.
    #[serde(rename = "too_few")]
    UnderMinIsr,
    /// The partition has no reachable leader.
    Leaderless,
    /// A majority of the replicas is unavailable.
    NoMajority,
}

impl Facts {
    /// Creates empty facts with the given timestamp.
    #[must_use]
    pub fn empty_at(time_ms: i64) -> Self {
        Self { facts: FORMAT_VERSION, time_ms, ..Self::default() }
    }

    /// Puts together what several brokers know: where two know the same, the first counts.
    ///
    /// # Errors
    /// Fails if a part cannot be serialized or the merged value is not a valid facts document.
    pub fn merge_all(parts: impl IntoIterator<Item = Self>) -> Result<Self, String> {
        let mut merged = Value::Null;
        for part in parts {
            merge(&mut merged, serde_json::to_value(part).map_err(|error| error.to_string())?);
        }
        serde_json::from_value(merged).map_err(|error| error.to_string())
    }

    /// Reads a document.
    ///
    /// # Errors
    /// Returns a message if the text is not a facts document or has a newer format version.
    pub fn from_json(text: &str) -> Result<Self, String> {
        let facts: Self =
            serde_json::from_str(text).map_err(|error| format!("not a valid facts document: {error}"))?;
        match facts.facts {
            0 => Err("not a valid facts document: the field \"facts\" is missing".to_owned()),
            1..=FORMAT_VERSION => Ok(facts),
            version => Err(format!(
                "unsupported facts version {version}: this binary supports up to version {FORMAT_VERSION}"
            )),
        }
    }

    /// Serializes the facts as JSON.
    #[must_use]
    pub fn to_json(&self) -> String {
        // Serializing these plain values cannot fail.
        serde_json::to_string_pretty(self).unwrap_or_default()
    }

    /// Returns true if the facts contain information about `subject`.
    #[must_use]
    pub fn covers(&self, subject: &DiagnosisSubject) -> bool {
        let name = &subject.name;
        match subject.kind {
            SubjectKind::Cluster => true,
            SubjectKind::Broker => name.parse().is_ok_and(|id: u32| self.brokers.contains_key(&id)),
            SubjectKind::Topic => {
                let is_for_topic =
                    |rejection: &ClientRejection| rejection.kind == "topic" && rejection.about == *name;
                self.topic_partitions(name).next().is_some()
                    || self.rejected_delayed.contains_key(name)
                    || self.conditions.iter().any(|condition| condition.topic.as_ref() == Some(name))
                    || self.tiering_problems.keys().any(|partition| topic_of(partition) == name)
                    || self.troubles.iter().any(is_for_topic)
            }
            SubjectKind::Partition => {
                self.partitions.contains_key(name)
                    || self.tiering_problems.contains_key(name)
                    || self
                        .conditions
                        .iter()
                        .any(|condition| condition.partition_name().as_ref() == Some(name))
            }
            SubjectKind::Group => self.groups.contains_key(name) || self.queues.contains_key(name),
            SubjectKind::Queue => self.queues.contains_key(name),
            SubjectKind::Subscription => self.queues.get(name).is_some_and(|queue| queue.endpoint.is_some()),
        }
    }

    /// Redacts all record keys, which must not be exposed through the facts.
    #[must_use]
    pub fn without_keys(mut self) -> Self {
        let keys = self.partitions.values_mut().flat_map(|partition| &mut partition.keys);
        keys.for_each(|key| key.key.clear());
        self.queues
            .values_mut()
            .filter_map(|queue| queue.blocking.as_mut())
            .for_each(|record| record.key.clear());
        self
    }

    /// Returns the ids of the brokers that are down.
    pub(crate) fn down_brokers(&self) -> BTreeSet<u32> {
        let down = self.brokers.iter().filter(|(_, broker)| {
            broker.presence == BrokerLiveness::Down && broker.has_broken_link != Some(true)
        });
        down.map(|(id, _)| *id).collect()
    }

    pub(crate) fn has_broken_link(&self) -> bool {
        self.brokers.values().any(|broker| broker.has_broken_link == Some(true))
    }

    /// Returns the partitions of a topic.
    pub(crate) fn topic_partitions<'a>(
        &'a self,
        topic: &'a str,
    ) -> impl Iterator<Item = (&'a String, &'a Partition)> {
        let is_for_topic = move |(name, _): &(&String, &Partition)| topic_of(name) == topic;
        self.partitions.iter().filter(is_for_topic)
    }
}

/// Merges `part` into `target` recursively: objects are combined, arrays are concatenated, and existing
/// scalars are kept.
fn merge(target: &mut Value, part: Value) {
    match (target, part) {
        (Value::Object(target), Value::Object(part)) => {
            for (key, value) in part {
                merge(target.entry(key).or_insert(Value::Null), value);
            }
        }
        (Value::Array(target), Value::Array(part)) => target.extend(part),
        (target @ Value::Null, part) => *target = part,
        _ => {}
    }
}

/// Returns the topic name from a partition name such as `orders/7`.
pub(crate) fn topic_of(partition: &str) -> &str {
    partition.rsplit_once('/').map_or(partition, |(topic, _)| topic)
}

impl ConsumerProgress {
    /// Returns the committed offset. Without one, returns the offset from which the lag is counted.
    pub(crate) fn next_offset(&self) -> u64 {
        self.committed.unwrap_or_else(|| self.end.unwrap_or(0).saturating_sub(self.lag))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn facts_round_trip_and_invalid_documents_are_rejected() {
        let mut facts = Facts::empty_at(5);
        let keys = vec![KeyShare { key: "acme".into(), share: 38 }];
        facts.partitions.insert("orders/7".into(), Partition { keys, ..Partition::default() });
        assert_eq!(Facts::from_json(&facts.to_json()), Ok(facts.clone()));
        assert!(!facts.without_keys().to_json().contains("acme"));
        for invalid in ["", "{}", "[]", r#"{"facts": 2}"#, r#"{"facts": 1, "time_ms": "soon"}"#] {
            assert!(Facts::from_json(invalid).is_err(), "{invalid}");
        }
        let newer = Facts::from_json(r#"{"facts": 1, "unheard_of": 1}"#);
        assert_eq!(
            newer.map(|facts| facts.time_ms),
            Ok(0),
            "unknown fields from a newer broker must be ignored"
        );
    }
}
