//! The [`Cause`] type and the table of cause codes.

use serde::{Deserialize, Serialize};

/// The impact of a cause on the clients of a subject, most severe first.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum CauseImpact {
    /// Something is unavailable, or records are lost.
    Stops,
    /// The subject works, but slower than it could.
    Slows,
    /// The subject works, but is at risk of failing.
    Threatens,
}

/// Defines [`Code`]. Each row has the variant, its stable name, its default impact and a one-sentence
/// description.
macro_rules! causes {
    ($($kind:ident: $name:literal, $weight:ident, $meaning:literal;)+) => {
        /// Identifies a kind of cause.
        #[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
        pub enum Code {
            $(#[doc = $meaning] $kind,)+
        }

        impl Code {
            /// All codes, most disruptive first.
            pub const ALL: &[Self] = &[$(Self::$kind,)+];

            /// Returns the stable name of the code.
            #[must_use]
            pub const fn name(self) -> &'static str {
                match self { $(Self::$kind => $name,)+ }
            }

            /// Returns a one-sentence description of the code.
            #[must_use]
            pub const fn meaning(self) -> &'static str {
                match self { $(Self::$kind => $meaning,)+ }
            }

            /// Returns the default impact of causes with this code.
            #[must_use]
            pub const fn default_impact(self) -> CauseImpact {
                match self { $(Self::$kind => CauseImpact::$weight,)+ }
            }
        }
    };
}

causes! {
    LogConflict: "log-conflict", Stops, "A broker stopped because it has acknowledged writes that the other brokers have lost.";
    LinkBroken: "link-broken", Threatens, "Two running brokers cannot connect to each other, in one direction or in both.";
    NoMajority: "no-majority", Stops, "A partition lacks a leader or a majority of its replicas, so it rejects writes.";
    TooFewInSync: "too-few-in-sync", Stops, "Fewer replicas are in sync than `min_insync_replicas` requires.";
    DiskFull: "disk-full", Stops, "A broker rejects writes because its disk is full.";
    NoQuorum: "no-quorum", Stops, "The metadata quorum has lost its majority.";
    RecordsLost: "records-lost", Stops, "No replica has an intact copy of some offsets.";
    ReplicasDiverged: "replicas-diverged", Stops, "Replicas have different records at the same offsets.";
    DataDamaged: "data-damaged", Threatens, "A file is damaged and has not been repaired yet.";
    DiskFailing: "disk-failing", Threatens, "A broker's disk hangs, or its reads keep failing.";
    BrokerSlow: "broker-slow", Threatens, "A broker is much slower than its peers, and gives up its leaderships.";
    LinksSlow: "links-slow", Threatens, "The round trip between brokers is longer than Altair supports.";
    ZoneDependency: "zone-dependency", Threatens, "The loss of one zone would stop the metadata group or a partition.";
    ListenerMissing: "listener-missing", Threatens, "A broker runs without a listener, because another process has its port.";
    DeletedTopicsKept: "deleted-topics-kept", Threatens, "After a recovery, deleted topics take disk space that a broker needs.";
    QuarantineLarge: "quarantine-large", Threatens, "Quarantined data takes disk space that a broker needs.";
    ReplicaFailed: "replica-failed", Threatens, "A replica cannot be opened, or is corrupt.";
    RecordsRemoved: "records-removed", Stops, "Retention removed records that the group had not consumed.";
    Paused: "paused", Stops, "The group is paused.";
    MissingRight: "missing-right", Stops, "A client lacks a permission that it needs, or has not authenticated.";
    RootKeyMissing: "root-key-missing", Threatens, "A broker's key source does not provide the root key in use, so the broker cannot restart.";
    CertificateExpired: "certificate-expired", Stops, "A certificate has expired, or expires soon.";
    CertificateUnusable: "certificate-unusable", Threatens, "A broker has not loaded its changed TLS files, or other brokers reject its certificate.";
    CertificateHostMissing: "certificate-host-missing", Threatens, "A broker's certificate has none of the hosts that the broker advertises, so TLS clients reject it.";
    RecordsTooLarge: "records-too-large", Stops, "Records are rejected because they exceed the topic's size limit.";
    SchemaViolation: "schema-violation", Stops, "Records are rejected because they violate the topic's schema.";
    UnsupportedVersion: "unsupported-version", Stops, "A Kafka client is disconnected because it uses an unsupported request version.";
    DelayedRecordRejected: "delayed-record-rejected", Stops, "A delayed record is overdue because its destination topic rejects the write.";
    DeadEndpoint: "dead-endpoint", Stops, "Deliveries to a webhook endpoint or to a route's target topic are failing.";
    JoinRejected: "join-rejected", Stops, "A limit keeps a consumer from joining its group, or from getting further topics.";
    NobodyReads: "nobody-reads", Stops, "No consumer is assigned to the partition, or the queue has no workers.";
    OpenTransaction: "open-transaction", Stops, "Consumers cannot read past the first record of an open transaction.";
    PoisonRecord: "poison-record", Stops, "Consumers fail repeatedly on the same record, or the queue has dead letters.";
    QueueMemoryFull: "queue-memory-full", Stops, "A queue's unfinished jobs, or the delayed records, have used up their share of a broker's memory.";
    KeyIndexBehind: "key-index-behind", Stops, "A leader's key index is too far behind the log, so key lookups and conditional writes can fail.";
    RemoteObjectUnreadable: "remote-object-unreadable", Stops, "An object in remote storage is missing or corrupt, so its records cannot be read.";
    RemoteStorageUnavailable: "remote-storage-unavailable", Threatens, "Remote storage is unreachable, rejects a broker, or is not this cluster's.";
    UploadsStalled: "uploads-stalled", Threatens, "Uploads to remote storage keep failing, so records accumulate on the disks.";
    RemoteSegmentLimit: "remote-segment-limit", Threatens, "A partition has the maximum number of remote segments, so its uploads have stopped.";
    RemoteSegmentsQuarantined: "remote-segments-quarantined", Threatens, "Remote storage holds records that a cluster's log lacks, so no objects are deleted.";
    RemoteStorageShared: "remote-storage-shared", Threatens, "A data directory may be a copy, or a copy of the cluster has used the same remote storage, so no objects are deleted.";
    MirrorSourceSealed: "mirror-source-sealed", Stops, "A mirror's copy and its source topic are both read-only, so neither cluster accepts writes.";
    MirrorStopped: "mirror-stopped", Stops, "A mirror has stopped copying a topic, because the copy may differ from the topic in the source \
         cluster.";
    MirrorUnreachable: "mirror-unreachable", Stops, "A mirror cannot read a topic from its source cluster, or cannot write the copy.";
    MirrorLostRecords: "mirror-lost-records", Stops, "Retention in the source cluster deleted records before the mirror copied them.";
    TopicSealed: "topic-sealed", Stops, "The topic is read-only because it is being moved, or was moved, to another cluster.";
    TopicDetached: "topic-detached", Stops, "The topic is read-only because it diverged from its source or was removed from its mirror.";
    NeverCommits: "never-commits", Slows, "A consumer reads records but does not commit offsets.";
    LeaseTooShort: "lease-too-short", Slows, "Processing takes longer than the lease (visibility timeout), so records are redelivered.";
    FlappingMember: "flapping-member", Slows, "A member repeatedly leaves and rejoins, causing rebalances.";
    Quota: "quota", Slows, "Clients are throttled by a quota.";
    RateLimited: "rate-limited", Slows, "At its rate limit, a queue needs more than an hour to deliver its backlog.";
    VolumeAtLimit: "volume-at-limit", Slows, "A broker's volume is at its limit of bandwidth or requests.";
    SlowDisk: "slow-disk", Slows, "A broker's disk has high fsync latency.";
    LeaderFarAway: "leader-far-away", Slows, "Network latency between a leader and its followers is high.";
    HotKey: "hot-key", Slows, "Most records of a partition have the same key.";
    SlowPartition: "slow-partition", Slows, "One partition is consumed more slowly than the others.";
    Burst: "burst", Slows, "The produce rate is much higher than usual.";
    SlowHandler: "slow-handler", Slows, "The consumer processes records more slowly than they are produced.";
    SmallBatches: "small-batches", Slows, "Producers send records without batching.";
    ColdReads: "cold-reads", Slows, "Old records are read from disk because they are no longer cached.";
    BusyBroker: "busy-broker", Slows, "One broker handles almost all of the load.";
    MirrorLagging: "mirror-lagging", Slows, "A mirror is paused, or copies records more slowly than they are produced to the source cluster.";
    CauseUnknown: "cause-unknown", Slows, "Consumers lag, and a broker did not report the facts that would show why.";
    BrokerDown: "broker-down", Threatens, "A broker is down, and other brokers have taken over its work.";
    LagUnknown: "lag-unknown", Threatens, "The leader of a partition did not report the lag of a group or queue.";
    TopicUnsubscribed: "topic-unsubscribed", Threatens, "A running group has offsets in a topic to which no member subscribes, so its lag there grows.";
    MisplacedKeys: "misplaced-keys", Threatens, "A topic with a key index has keys in the wrong partition, where key lookups do not find them.";
    WrongClock: "wrong-clock", Threatens, "A broker's clock is wrong or has jumped, so the broker suspends time-based retention.";
    DiskLow: "disk-low", Threatens, "A broker's disk is almost full.";
    TaskFailing: "task-failing", Threatens, "A background task, such as compaction, keeps failing.";
    CompactionBehind: "compaction-behind", Threatens, "Compaction on a broker does not keep up with the writes, so old values fill its disk.";
    CatchUpStalled: "catch-up-stalled", Threatens, "A new or lagging replica copies records from its leader, but its lag does not shrink.";
    UnderReplicated: "under-replicated", Threatens, "Replicas on running brokers are not in sync.";
    KeyIndexBuilding: "key-index-building", Threatens, "A broker is building its key index, and cannot serve key lookups and conditional writes in some partitions.";
    CatchingUp: "catching-up", Threatens, "A broker is copying the records that its out-of-sync replicas lack.";
    BrokerNotReady: "broker-not-ready", Threatens, "A broker is starting, joining, draining or stopping.";
    PeerConnection: "peer-connection", Threatens, "A broker cannot reach another running broker, or brokers of another cluster connect to it.";
    BrokerOverloaded: "broker-overloaded", Threatens, "A broker fails to store records, or is near its limit on connections, memory for responses, cache or write-ahead log.";
    SuspectsWaiting: "suspects-waiting", Threatens, "Crash suspects of a queue keep waiting for a worker that can run them alone.";
    LogTopicMissing: "log-topic-missing", Threatens, "A webhook's log topic does not exist, so its delivery attempts are not logged.";
    CronOverdue: "cron-overdue", Threatens, "A tick of a cron schedule is more than 30 seconds late.";
    CronSkipped: "cron-skipped", Threatens, "A cron schedule skips ticks, because of an outage or because its topic is missing or rejects the record.";
    CronAhead: "cron-ahead", Threatens, "A cron schedule waits for a distant tick, because the clocks were set back.";
    SizeLimit: "size-limit", Threatens, "The cluster or a partition has reached at least 80% of a size limit.";
    ReplicaLimit: "replica-limit", Threatens, "A broker has reached at least 90% of its replica limit.";
    CertificateRejected: "certificate-rejected", Stops, "A broker rejects a client's TLS certificate.";
    CertificateOverprivileged: "certificate-overprivileged", Threatens, "A client uses a certificate that could also join the cluster as a broker.";
    CertificateTrustTooWide: "certificate-trust-too-wide", Threatens, "`tls.ca` trusts other issuers besides the intermediate CA that issued a broker's certificate.";
}

/// How certain a cause is.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
#[serde(rename_all = "lowercase")]
pub enum Certainty {
    /// The facts allow no other explanation.
    Proven,
    /// Most of the facts support this cause.
    Likely,
    /// The facts are consistent with this cause.
    Possible,
}

impl Certainty {
    /// Returns the name shown to users.
    #[must_use]
    pub fn name(self) -> &'static str {
        match self {
            Self::Proven => "proven",
            Self::Likely => "likely",
            Self::Possible => "possible",
        }
    }

    fn percent(self) -> u64 {
        match self {
            Self::Proven => 100,
            Self::Likely => 80,
            Self::Possible => 40,
        }
    }
}

/// One cause of a problem.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
pub struct Cause {
    /// The kind of cause, such as `disk-full`. A newer broker may return a kind that this version does not know.
    #[serde(default)]
    pub kind: String,
    /// Deprecated: use `kind`.
    pub code: String,
    /// The affected subject, such as `group billing`, if the diagnosis covers several.
    pub about: Option<String>,
    /// A description of the cause, with measurements.
    pub text: String,
    /// The percentage of the problem that this cause explains; `None` if that cannot be measured.
    pub share: Option<u64>,
    /// How certain the cause is.
    pub certainty: Certainty,
    /// When the cause began, as Unix time in milliseconds.
    pub since_ms: Option<i64>,
    /// A command that fixes the problem or shows more detail.
    pub next: Option<String>,
    /// The consequences of the cause.
    pub effects: Vec<String>,
    /// The impact of the cause on this subject.
    #[serde(skip, default = "slows")]
    pub(crate) impact: CauseImpact,
}

fn slows() -> CauseImpact {
    CauseImpact::Slows
}

impl Cause {
    /// Returns the `kind` that corresponds to a `code`. They differ where the code is not the standard term.
    #[must_use]
    pub fn kind_for_code(code: &str) -> &str {
        match code {
            "too-few-in-sync" => "under-min-isr",
            "missing-right" => "missing-permission",
            "nobody-reads" => "no-consumers",
            "leader-far-away" => "high-network-latency",
            _ => code,
        }
    }

    /// Creates a cause with the certainty `Proven` and the default impact of its code.
    pub(crate) fn new(code: Code, text: impl Into<String>) -> Self {
        Self::from_name(code.name(), code.default_impact(), text.into())
    }

    /// Creates a proven cause whose code may be known only to a newer broker.
    pub(crate) fn from_name(code: &str, impact: CauseImpact, text: String) -> Self {
        Self {
            kind: Self::kind_for_code(code).to_owned(),
            code: code.to_owned(),
            about: None,
            text,
            share: None,
            certainty: Certainty::Proven,
            since_ms: None,
            next: None,
            effects: Vec::new(),
            impact,
        }
    }

    pub(crate) fn with_certainty(self, certainty: Certainty) -> Self {
        Self { certainty, ..self }
    }

    pub(crate) fn with_subject(self, subject: String) -> Self {
        Self { about: Some(subject), ..self }
    }

    pub(crate) fn with_since(self, since_ms: Option<i64>) -> Self {
        Self { since_ms, ..self }
    }

    pub(crate) fn share(self, share: u64) -> Self {
        Self { share: Some(share), ..self }
    }

    pub(crate) fn with_next_command(self, command: impl Into<String>) -> Self {
        Self { next: Some(command.into()), ..self }
    }

    pub(crate) fn effects(self, effects: Vec<String>) -> Self {
        Self { effects, ..self }
    }

    pub(crate) fn with_impact(self, impact: CauseImpact) -> Self {
        Self { impact, ..self }
    }

    /// Returns the score that orders causes of equal impact: the share explained, weighted by certainty.
    pub(crate) fn score(&self) -> u64 {
        self.share.unwrap_or(100) * self.certainty.percent()
    }
}
