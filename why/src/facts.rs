//! What is known of a cluster at one moment. Brokers gather it, `altair-cli debug bundle` saves it.

use std::collections::{BTreeMap, BTreeSet};

use serde::{Deserialize, Serialize};
use serde_json::Value;

use crate::{Kind, Subject};

/// Marks a document as facts, by its version.
const VERSION: u32 = 1;

/// Structs of facts. Each field may be missing in a document: it is unknown then, or there is none.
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
    /// Facts about a cluster, or about the part of it that was asked for.
    Facts {
        /// Version of the document.
        facts: u32,
        /// When. Unit: ms since 1970.
        time_ms: i64,
        /// Why the brokers that decide about topics and leaders have no majority; `None` = they have one.
        undecided: Option<String>,
        /// By their numbers.
        brokers: BTreeMap<u32, Broker>,
        /// How many partitions stand how, of all that there are.
        standings: BTreeMap<Standing, u64>,
        /// Those that the question is about, and those that are not whole: `orders/7`.
        partitions: BTreeMap<String, Partition>,
        /// Consumer groups by their ids.
        groups: BTreeMap<String, Group>,
        /// Queues by their names.
        queues: BTreeMap<String, Queue>,
        /// What clients were refused during the last minutes.
        troubles: Vec<Trouble>,
        /// Overdue delayed records that their topic rejects, by topic.
        rejected_delayed: BTreeMap<String, RejectedRecords>,
        /// What could not be asked.
        unknown: Vec<String>,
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

    /// A broker.
    Broker {
        /// Whether it is there.
        presence: Presence,
        /// Since when that is so. Unit: ms since 1970.
        since_ms: Option<i64>,
        /// Why it takes no records.
        refuses: Option<String>,
        /// Partitions that it leads.
        leaders: Option<u64>,
        /// Partitions that would take no writes if it failed now, too.
        carries_alone: Option<u64>,
        /// Whether others could have its replicas, should it not come back.
        replaceable: Option<bool>,
        /// When they begin to build them anew by themselves. Unit: ms since 1970.
        replaced_ms: Option<i64>,
        /// Its disk.
        disk: Option<Disk>,
        /// How quick that is.
        syncs: Option<Syncs>,
        /// Time of a question and its answer, by the broker that was asked. Unit: µs.
        round_trips_us: BTreeMap<u32, u64>,
        /// How far its clock is from that of the others. Unit: ms.
        clock_off_ms: Option<i64>,
        /// When its certificate ends. Unit: ms since 1970.
        certificate_ends_ms: Option<i64>,
        /// Bytes that were written to it during the last minute.
        bytes_in: Option<u64>,
        /// The replicas that it hosts and its limit, if it is near that limit or above it.
        replicas_near_limit: Option<(u64, u64)>,
    }

    /// The disk of a broker.
    Disk {
        /// Bytes that are free.
        free: u64,
        /// Bytes that there are.
        total: u64,
        /// Fewer free bytes than this, and no records are taken.
        reserve: u64,
        /// Bytes by topic, of those that have the most.
        topics: BTreeMap<String, u64>,
        /// Bytes of all topics.
        all_topics: u64,
        /// Bytes of deleted topics that may come back.
        deleted: u64,
        /// Bytes of the write-ahead log.
        log: u64,
    }

    /// Syncs of a broker's write-ahead log during the last minute.
    Syncs {
        /// How many.
        count: u64,
        /// Their mean time. Unit: µs.
        mean_us: u64,
        /// That of the slowest. Unit: µs.
        slowest_us: u64,
    }

    /// A partition.
    Partition {
        /// The broker that leads it.
        leader: Option<u32>,
        /// Brokers with a replica.
        replicas: Vec<u32>,
        /// How it does.
        standing: Standing,
        /// Replicas that must be in sync for a write.
        min_in_sync: Option<u64>,
        /// Records that were written during the last minute.
        written: Option<u64>,
        /// Where the time of these writes went.
        writes: Option<Writes>,
        /// Reads during the last minute that had to wait for the disk.
        cold_reads: u64,
        /// Who reads it, by its leader.
        readers: Vec<Reader>,
        /// The most frequent keys among its newest records, or among those that a group has not read.
        keys: Vec<Key>,
        /// The open transaction whose first record comes first.
        transaction: Option<Transaction>,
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

    /// Writes to a partition during the last minute. Times are means of an entry of its log, which holds what came together.
    Writes {
        /// How many entries.
        entries: u64,
        /// Batches of producers in them.
        batches: u64,
        /// From the request to the log. Unit: µs.
        queued_us: u64,
        /// Until the leader's disk has it. Unit: µs.
        disk_us: u64,
        /// Until a majority has it and it is applied. Unit: µs.
        done_us: u64,
    }

    /// Who reads a partition.
    Reader {
        /// What it calls itself.
        client: String,
        /// Where it asks from.
        host: String,
        /// Offset behind what it got last.
        read: u64,
        /// When it asked last. Unit: ms since 1970.
        asked_ms: i64,
        /// Of its time during the last minutes, what it spent on records instead of asking for more. Unit: percent.
        busy: u64,
        /// Where it began last, which is not behind what it had got before.
        began: u64,
        /// How often it has begun again there.
        again: u64,
    }

    /// A key and its part of the records that were looked at.
    Key {
        /// The key; empty where it may not be told.
        key: String,
        /// Unit: percent.
        share: u64,
    }

    /// A consumer group.
    Group {
        /// Its members shall not read.
        paused: bool,
        /// What its members call themselves, and where they are.
        members: Vec<(String, String)>,
        /// What it reads: `orders/7`.
        partitions: BTreeMap<String, Reading>,
        /// Its last changes of members or topics, oldest first.
        moves: Vec<Move>,
        /// Records that were written to its topics in each of the last steps of 10 s, oldest first.
        written: Vec<u64>,
        /// Records that were committed in these steps.
        read: Vec<u64>,
    }

    /// Where a group or a queue stands in a partition.
    Reading {
        /// What the member calls itself that reads it.
        owner: Option<String>,
        /// The next record to read, by what was committed.
        committed: Option<u64>,
        /// When that was committed. Unit: ms since 1970.
        committed_ms: Option<i64>,
        /// Offset behind the last record.
        end: Option<u64>,
        /// Records that are not read yet.
        lag: u64,
        /// Age of the oldest of them. Unit: ms.
        lag_ms: u64,
        /// Records that were removed before they were read.
        removed: u64,
        /// When the last of them was removed, as Unix time in milliseconds; `None` if that is unknown or the group has not moved on.
        removed_ms: Option<i64>,
        /// Why nobody knows where it stands.
        error: Option<String>,
    }

    /// A change of a group's members or topics.
    Move {
        /// When. Unit: ms since 1970.
        time_ms: i64,
        /// The client that came, went or was silent.
        client: String,
        /// What happened.
        text: String,
    }

    /// A queue.
    Queue {
        /// It hands out nothing.
        paused: bool,
        /// The topics that it reads.
        topics: Vec<String>,
        /// Where its records go; `None` = to workers that ask.
        endpoint: Option<Endpoint>,
        /// Records that are not done.
        open: u64,
        /// Those of them that somebody works on.
        leased: u64,
        /// Those that wait for their next attempt.
        waiting: u64,
        /// Age of the oldest open one. Unit: ms.
        oldest_ms: u64,
        /// Records that were given up.
        dead: u64,
        /// Records that were removed before they were done.
        removed: u64,
        /// Why it is not known where it stands somewhere.
        error: Option<String>,
    }

    /// An HTTP endpoint.
    Endpoint {
        /// Scheme, host and port, or the topic.
        address: String,
        /// Records go to a topic.
        is_topic: bool,
        /// Nothing is sent but a probe now and then.
        is_open: bool,
        /// Since when that is so. Unit: ms since 1970.
        since_ms: Option<i64>,
        /// What went wrong with the last request.
        error: Option<String>,
        /// Of what kind that was.
        fault: Option<String>,
        /// Requests that were answered well since the broker started.
        delivered: u64,
        /// Requests that were not.
        failed: u64,
    }

    /// What a client was refused, again and again.
    Trouble {
        /// Name of the error.
        error: String,
        /// Whether it was about a topic, a group or something else.
        kind: String,
        /// The name of that; may be empty.
        about: String,
        /// What the client calls itself.
        client: String,
        /// Who it has logged in as.
        user: String,
        /// Where it asks from.
        host: String,
        /// How often it was refused.
        times: u64,
        /// When first. Unit: ms since 1970.
        since_ms: i64,
        /// When last. Unit: ms since 1970.
        last_ms: i64,
        /// More about it.
        text: String,
    }
}

/// Whether a broker is there.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum Presence {
    /// It is.
    #[default]
    Alive,
    /// An operator empties it.
    Draining,
    /// It does not answer.
    Down,
}

/// How a partition does.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Standing {
    /// All replicas are in sync, or nobody says otherwise.
    #[default]
    Whole,
    /// Some replicas are not in sync.
    Behind,
    /// Fewer replicas are in sync than must be.
    TooFew,
    /// It has no leader that answers.
    Leaderless,
    /// Most replicas are missing.
    NoMajority,
}

impl Facts {
    /// Empty facts of a moment.
    #[must_use]
    pub fn at(time_ms: i64) -> Self {
        Self { facts: VERSION, time_ms, ..Self::default() }
    }

    /// Puts together what several brokers know: where two know the same, the first counts.
    ///
    /// # Errors
    /// A part holds no facts.
    pub fn join(parts: impl IntoIterator<Item = Self>) -> Result<Self, String> {
        let mut whole = Value::Null;
        for part in parts {
            merge(&mut whole, serde_json::to_value(part).map_err(|error| error.to_string())?);
        }
        serde_json::from_value(whole).map_err(|error| error.to_string())
    }

    /// Reads a document.
    ///
    /// # Errors
    /// It holds no facts, or those of a later version; in words.
    pub fn read(text: &str) -> Result<Self, String> {
        let facts: Self =
            serde_json::from_str(text).map_err(|error| format!("not a valid facts document: {error}"))?;
        match facts.facts {
            0 => Err("not a valid facts document: the field \"facts\" is missing".to_owned()),
            1..=VERSION => Ok(facts),
            later => Err(format!(
                "unsupported facts version {later}: this binary supports up to version {VERSION}"
            )),
        }
    }

    /// The document.
    #[must_use]
    pub fn write(&self) -> String {
        // Plain values, which can always be written.
        serde_json::to_string_pretty(self).unwrap_or_default()
    }

    /// True if they tell of a thing.
    #[must_use]
    pub fn knows(&self, subject: &Subject) -> bool {
        let name = &subject.name;
        match subject.kind {
            Kind::Cluster => true,
            Kind::Broker => name.parse().is_ok_and(|id: u32| self.brokers.contains_key(&id)),
            Kind::Topic => {
                let is_of = |trouble: &Trouble| trouble.kind == "topic" && trouble.about == *name;
                self.of_topic(name).next().is_some()
                    || self.rejected_delayed.contains_key(name)
                    || self.troubles.iter().any(is_of)
            }
            Kind::Partition => self.partitions.contains_key(name),
            Kind::Group => self.groups.contains_key(name) || self.queues.contains_key(name),
            Kind::Queue => self.queues.contains_key(name),
            Kind::Subscription => self.queues.get(name).is_some_and(|queue| queue.endpoint.is_some()),
        }
    }

    /// Takes the keys of records out, which nobody may learn from facts alone.
    #[must_use]
    pub fn without_keys(mut self) -> Self {
        let keys = self.partitions.values_mut().flat_map(|partition| &mut partition.keys);
        keys.for_each(|key| key.key.clear());
        self
    }

    /// Brokers that do not answer.
    pub(crate) fn down(&self) -> BTreeSet<u32> {
        let down = self.brokers.iter().filter(|(_, broker)| broker.presence == Presence::Down);
        down.map(|(id, _)| *id).collect()
    }

    /// The partitions of a topic.
    pub(crate) fn of_topic<'a>(
        &'a self,
        topic: &'a str,
    ) -> impl Iterator<Item = (&'a String, &'a Partition)> {
        let is_of = move |(name, _): &(&String, &Partition)| topic_of(name) == topic;
        self.partitions.iter().filter(is_of)
    }
}

/// Objects get each other's fields, lists one behind the other.
fn merge(whole: &mut Value, part: Value) {
    match (whole, part) {
        (Value::Object(whole), Value::Object(part)) => {
            for (key, value) in part {
                merge(whole.entry(key).or_insert(Value::Null), value);
            }
        }
        (Value::Array(whole), Value::Array(part)) => whole.extend(part),
        (whole @ Value::Null, part) => *whole = part,
        _ => {}
    }
}

/// The topic of a partition.
pub(crate) fn topic_of(partition: &str) -> &str {
    partition.rsplit_once('/').map_or(partition, |(topic, _)| topic)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_document_reads_back_and_anything_else_is_refused() {
        let mut facts = Facts::at(5);
        let keys = vec![Key { key: "acme".into(), share: 38 }];
        facts.partitions.insert("orders/7".into(), Partition { keys, ..Partition::default() });
        assert_eq!(Facts::read(&facts.write()), Ok(facts.clone()));
        assert!(!facts.without_keys().write().contains("acme"));
        for wrong in ["", "{}", "[]", r#"{"facts": 2}"#, r#"{"facts": 1, "time_ms": "soon"}"#] {
            assert!(Facts::read(wrong).is_err(), "{wrong}");
        }
        let newer = Facts::read(r#"{"facts": 1, "unheard_of": 1}"#);
        assert_eq!(
            newer.map(|facts| facts.time_ms),
            Ok(0),
            "unknown fields from a newer broker must be ignored"
        );
    }
}
