//! Causes, and the table of their kinds.

use serde::{Deserialize, Serialize};

/// What a cause does to whoever uses the thing; the worst first.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum Weight {
    /// Something does not work, or records are lost.
    Stops,
    /// It works, and slower than it could.
    Slows,
    /// It works, and something may fail next.
    Threatens,
}

/// One row: kind of cause, name, what it does, and what it means in one sentence.
macro_rules! causes {
    ($($kind:ident: $name:literal, $weight:ident, $meaning:literal;)+) => {
        /// A kind of cause.
        #[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
        pub enum Code {
            $(#[doc = $meaning] $kind,)+
        }

        impl Code {
            /// All kinds, those first that stop the most.
            pub const ALL: &[Self] = &[$(Self::$kind,)+];

            /// Its name, which never changes.
            #[must_use]
            pub const fn name(self) -> &'static str {
                match self { $(Self::$kind => $name,)+ }
            }

            /// What it means, in one sentence.
            #[must_use]
            pub const fn meaning(self) -> &'static str {
                match self { $(Self::$kind => $meaning,)+ }
            }

            /// What it usually does.
            #[must_use]
            pub const fn weight(self) -> Weight {
                match self { $(Self::$kind => Weight::$weight,)+ }
            }
        }
    };
}

causes! {
    NoMajority: "no-majority", Stops, "Most replicas of a partition are gone, so nothing can be written to it.";
    TooFewInSync: "too-few-in-sync", Stops, "Fewer replicas are in sync than `min_insync_replicas` demands.";
    DiskFull: "disk-full", Stops, "A broker takes no records because its disk is full.";
    NoQuorum: "no-quorum", Stops, "The brokers that decide about topics and leaders have no majority.";
    RecordsRemoved: "records-removed", Stops, "Retention removed records that the group had not read.";
    Paused: "paused", Stops, "Somebody paused the group.";
    MissingRight: "missing-right", Stops, "A client may not do what it tries.";
    CertificateExpired: "certificate-expired", Stops, "A certificate ran out, and connections fail.";
    RecordsTooLarge: "records-too-large", Stops, "Records are refused because they are larger than the topic takes.";
    DelayedRecordRejected: "delayed-record-rejected", Stops, "A delayed record is overdue because its topic rejects it.";
    DeadEndpoint: "dead-endpoint", Stops, "The endpoint does not take what is sent to it.";
    NobodyReads: "nobody-reads", Stops, "No member reads the partition.";
    OpenTransaction: "open-transaction", Stops, "An open transaction blocks the records behind its first one.";
    PoisonRecord: "poison-record", Stops, "Whoever reads one certain record fails, again and again.";
    NeverCommits: "never-commits", Slows, "The consumer reads, and commits nothing.";
    LeaseTooShort: "lease-too-short", Slows, "Work takes longer than the lease, so records are delivered twice.";
    FlappingMember: "flapping-member", Slows, "A member comes and goes, and each time the group shares out its partitions.";
    Quota: "quota", Slows, "A quota makes clients wait.";
    SlowDisk: "slow-disk", Slows, "The disk of a broker takes long to sync.";
    LeaderFarAway: "leader-far-away", Slows, "The way between a leader and its followers takes long.";
    HotKey: "hot-key", Slows, "Most records of a partition have the same key.";
    SlowPartition: "slow-partition", Slows, "One partition is read slower than the others.";
    Burst: "burst", Slows, "Many more records come than usual.";
    SlowHandler: "slow-handler", Slows, "The consumer takes longer for a record than there is time until the next.";
    SmallBatches: "small-batches", Slows, "Producers send records one by one.";
    ColdReads: "cold-reads", Slows, "Old records are read from the disk, because memory does not hold them any more.";
    BusyBroker: "busy-broker", Slows, "One broker does nearly all the work.";
    BrokerDown: "broker-down", Threatens, "A broker is down, and the others do its work.";
    LagUnknown: "lag-unknown", Threatens, "The leader of a partition did not report the lag of a group or queue.";
    WrongClock: "wrong-clock", Threatens, "The clock of a broker is wrong: it removes nothing by age.";
    DiskLow: "disk-low", Threatens, "The disk of a broker is nearly full.";
    ReplicaLimit: "replica-limit", Threatens, "A broker hosts at least 90% of the replicas that its limit allows.";
}

/// How sure a cause is.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
#[serde(rename_all = "lowercase")]
pub enum Certainty {
    /// The facts leave nothing else.
    Proven,
    /// Most facts speak for it.
    Likely,
    /// It fits.
    Possible,
}

impl Certainty {
    /// The word for it.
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

/// Why something is as it is.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
pub struct Cause {
    /// Name of its kind, a [`Code`]; one that only a newer broker knows may stand here.
    pub code: String,
    /// The thing that has it, such as `group billing`, where several were asked about.
    pub about: Option<String>,
    /// What it is, with numbers.
    pub text: String,
    /// How much of the trouble it explains; `None` where that has no measure. Unit: percent.
    pub share: Option<u64>,
    /// How sure it is.
    pub certainty: Certainty,
    /// Since when. Unit: ms since 1970.
    pub since_ms: Option<i64>,
    /// A command that helps, or shows more.
    pub next: Option<String>,
    /// What follows from it.
    pub effects: Vec<String>,
    /// What it does here.
    #[serde(skip, default = "slows")]
    pub(crate) weight: Weight,
}

fn slows() -> Weight {
    Weight::Slows
}

impl Cause {
    /// A cause that is proven.
    pub(crate) fn new(code: Code, text: impl Into<String>) -> Self {
        Self {
            code: code.name().to_owned(),
            about: None,
            text: text.into(),
            share: None,
            certainty: Certainty::Proven,
            since_ms: None,
            next: None,
            effects: Vec::new(),
            weight: code.weight(),
        }
    }

    pub(crate) fn but(self, certainty: Certainty) -> Self {
        Self { certainty, ..self }
    }

    pub(crate) fn of(self, thing: String) -> Self {
        Self { about: Some(thing), ..self }
    }

    pub(crate) fn since(self, since_ms: Option<i64>) -> Self {
        Self { since_ms, ..self }
    }

    pub(crate) fn share(self, share: u64) -> Self {
        Self { share: Some(share), ..self }
    }

    pub(crate) fn next(self, command: impl Into<String>) -> Self {
        Self { next: Some(command.into()), ..self }
    }

    pub(crate) fn effects(self, effects: Vec<String>) -> Self {
        Self { effects, ..self }
    }

    pub(crate) fn weighs(self, weight: Weight) -> Self {
        Self { weight, ..self }
    }

    /// What orders causes of one weight: how much it explains, by how sure it is.
    pub(crate) fn rank(&self) -> u64 {
        self.share.unwrap_or(100) * self.certainty.percent()
    }
}
