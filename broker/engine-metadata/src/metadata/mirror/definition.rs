//! A mirror: its source, the topics that it copies, and its state.

use std::collections::{BTreeMap, BTreeSet};

use serde::{Deserialize, Serialize};
use uuid::Uuid;
use wire::ids::{PartitionIndex, TopicId};
use wire::topic_name;
use wire::topic_pattern::TopicPattern;

use super::client_certificate::ClientCertificate;
use crate::metadata::secret_text::SecretText;

/// Unique id of a mirror. Unlike the name, it is never reused.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
#[serde(transparent)]
pub struct MirrorId(pub Uuid);

/// A mirror, as stored in the metadata of its target cluster.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Mirror {
    /// The unique id.
    pub id: MirrorId,
    /// The name.
    pub name: String,
    /// The operator's settings.
    pub spec: MirrorSpec,
    /// Creation time, in Unix milliseconds.
    pub created_ms: i64,
    /// The id of the source cluster. Nothing may be copied from a cluster with another id.
    pub source_cluster: String,
    /// The state.
    pub state: MirrorState,
    /// The topics, by name.
    pub topics: BTreeMap<String, MirrorTopic>,
    /// The queues that the mirror copies, and whether promotion resumes each.
    pub queues: BTreeMap<String, bool>,
    /// A cancelled switchover attempt whose seal has not been released on the source yet.
    pub pending_unseal: Option<u64>,
    /// Why the last switchover was cancelled.
    pub switchover_error: Option<String>,
    /// The consumer groups and queues that are not copied. A snapshot stores them in a separate part.
    #[serde(skip)]
    pub excluded_groups: BTreeSet<String>,
    /// True if users, API keys, ACLs and quotas are copied. A snapshot stores this in a separate part.
    #[serde(skip)]
    pub copies_users: bool,
}

impl Mirror {
    /// Creates an active mirror without topics.
    #[must_use]
    pub fn new(
        id: MirrorId,
        name: String,
        spec: MirrorSpec,
        source_cluster: String,
        created_ms: i64,
    ) -> Self {
        Self {
            id,
            name,
            spec,
            created_ms,
            source_cluster,
            state: MirrorState::Active,
            topics: BTreeMap::new(),
            queues: BTreeMap::new(),
            pending_unseal: None,
            switchover_error: None,
            excluded_groups: BTreeSet::new(),
            copies_users: false,
        }
    }

    /// The ids of the mirror's topics in this cluster.
    pub fn local_topics(&self) -> impl Iterator<Item = TopicId> + '_ {
        self.topics.values().filter_map(|topic| topic.local)
    }

    /// Ends the switchover in progress, if any. The source is unsealed only after this has been committed.
    pub(crate) fn cancel_switchover(&mut self, reason: String) {
        if let MirrorState::Switching { attempt, .. } = self.state {
            self.state = MirrorState::Active;
            (self.pending_unseal, self.switchover_error) = (Some(attempt), Some(reason));
        }
    }
}

/// The settings of a mirror.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct MirrorSpec {
    /// How to reach the source cluster.
    pub source: MirrorSource,
    /// Topic names and patterns.
    pub topics: Vec<String>,
    /// True if the schema registry is copied too.
    pub schemas: bool,
    /// The replication factor of the copies; 0 uses the default.
    pub replication_factor: u32,
}

impl MirrorSpec {
    /// True if the mirror copies a topic with this name. Internal topics are never copied.
    #[must_use]
    pub fn covers(&self, name: &str) -> bool {
        let matches = |text: &String| match TopicPattern::is_pattern(text) {
            true => TopicPattern::parse(text).is_ok_and(|pattern| pattern.matches(name)),
            false => text == name,
        };
        !topic_name::is_internal(name) && self.topics.iter().any(matches)
    }
}

/// The addresses and credentials of a source cluster.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct MirrorSource {
    /// The protocol of the source.
    pub kind: SourceKind,
    /// Bootstrap addresses, as `host:port`.
    pub addresses: Vec<String>,
    /// The credentials.
    pub credentials: SourceCredentials,
    /// True if connections use TLS.
    pub tls: bool,
    /// The CA certificates to trust, in PEM format. Implies `tls`.
    pub ca_pem: Option<String>,
}

/// The kind of cluster that a mirror copies.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
pub enum SourceKind {
    /// An Altair cluster, read over gRPC.
    #[default]
    Altair,
    /// A cluster that is read over the Kafka protocol.
    Kafka,
}

/// How a mirror authenticates to its source.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub enum SourceCredentials {
    /// No authentication.
    #[default]
    None,
    /// A user name and a password.
    Password {
        /// The user name.
        user: String,
        /// The password.
        password: SecretText,
        /// The mechanism for a Kafka source.
        mechanism: SaslMechanism,
    },
    /// An API key or another bearer token.
    Token(SecretText),
    /// A client certificate, together with one of the other variants. Requires feature level 16.
    Certificate(ClientCertificate, Box<Self>),
}

impl SourceCredentials {
    /// The credentials without the client certificate.
    #[must_use]
    pub fn login(&self) -> &Self {
        if let Self::Certificate(_, login) = self { login } else { self }
    }

    /// The client certificate.
    #[must_use]
    pub const fn certificate(&self) -> Option<&ClientCertificate> {
        if let Self::Certificate(certificate, _) = self { Some(certificate) } else { None }
    }

    /// Returns the same login with another client certificate, or with none.
    #[must_use]
    pub fn with_certificate(&self, certificate: Option<ClientCertificate>) -> Self {
        let login = self.login().clone();
        match certificate {
            Some(certificate) => Self::Certificate(certificate, Box::new(login)),
            None => login,
        }
    }
}

/// A SASL mechanism for password authentication.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
pub enum SaslMechanism {
    /// `SCRAM-SHA-256`.
    #[default]
    ScramSha256,
    /// `SCRAM-SHA-512`.
    ScramSha512,
    /// `PLAIN`.
    Plain,
}

impl SaslMechanism {
    /// The registered name of the mechanism.
    #[must_use]
    pub const fn name(self) -> &'static str {
        match self {
            Self::ScramSha256 => "SCRAM-SHA-256",
            Self::ScramSha512 => "SCRAM-SHA-512",
            Self::Plain => "PLAIN",
        }
    }

    /// Looks up a mechanism by name, ignoring case.
    #[must_use]
    pub fn from_name(name: &str) -> Option<Self> {
        let all = [Self::ScramSha256, Self::ScramSha512, Self::Plain];
        all.into_iter().find(|mechanism| mechanism.name().eq_ignore_ascii_case(name))
    }
}

/// The state of a mirror.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub enum MirrorState {
    /// The mirror copies its source.
    Active,
    /// An operator paused the mirror.
    Paused,
    /// A switchover is in progress.
    Switching {
        /// Identifies the switchover. Later attempts have higher numbers.
        attempt: u64,
        /// True if missing topics and delayed records on the source do not prevent the switchover.
        force: bool,
    },
    /// The copies have become writable topics. This state is final.
    Promoted,
}

impl MirrorState {
    /// The user-facing name of the state.
    #[must_use]
    pub const fn name(self) -> &'static str {
        match self {
            Self::Active => "active",
            Self::Paused => "paused",
            Self::Switching { .. } => "switching",
            Self::Promoted => "promoted",
        }
    }

    /// True if records are copied in this state.
    #[must_use]
    pub const fn is_copying(self) -> bool {
        matches!(self, Self::Active | Self::Switching { .. })
    }
}

/// One topic of a mirror.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct MirrorTopic {
    /// The topic in this cluster. `None` if the mirror stopped before it could create one.
    pub local: Option<TopicId>,
    /// The state.
    pub state: MirrorTopicState,
    /// The last recorded progress of each partition. Empty for a new copy.
    pub checkpoints: BTreeMap<PartitionIndex, CopyCheckpoint>,
}

/// The progress of one partition's copy that must survive a restart.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct CopyCheckpoint {
    /// When the copy last had all records of the source, in Unix milliseconds.
    pub caught_up_ms: i64,
    /// The copy has missed no tombstone that the source removed below this offset.
    pub tombstone_end: u64,
}

/// The state of one topic of a mirror.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum MirrorTopicState {
    /// Records are copied.
    Copying,
    /// Copying stopped for this reason, and the data is kept.
    Stopped(String),
    /// An operator asked for a new copy.
    Resync,
    /// The local topic predates the mirror. It is sealed, and has not been compared with the source yet.
    Failback,
}
