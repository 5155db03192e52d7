//! The subject of a diagnosis: the cluster, a broker, a topic, a partition, a group, a queue or a
//! subscription.

use std::fmt;
use std::str::FromStr;

use serde::{Deserialize, Serialize};

/// The kind of subject that can be diagnosed.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
#[serde(rename_all = "lowercase")]
#[cfg_attr(feature = "schema", schemars(rename = "Kind"))]
pub enum SubjectKind {
    /// The whole cluster.
    Cluster,
    /// A broker, identified by its id.
    Broker,
    /// A topic.
    Topic,
    /// A partition, such as `orders/7`.
    Partition,
    /// A consumer group, or the group that backs a queue.
    Group,
    /// A queue.
    Queue,
    /// A subscription: a queue whose records are pushed to a webhook endpoint or a topic.
    Subscription,
}

impl SubjectKind {
    /// All kinds.
    pub const ALL: [Self; 7] = [
        Self::Cluster,
        Self::Broker,
        Self::Topic,
        Self::Partition,
        Self::Group,
        Self::Queue,
        Self::Subscription,
    ];

    /// Returns the name shown to users.
    #[must_use]
    pub fn name(self) -> &'static str {
        match self {
            Self::Cluster => "cluster",
            Self::Broker => "broker",
            Self::Topic => "topic",
            Self::Partition => "partition",
            Self::Group => "group",
            Self::Queue => "queue",
            Self::Subscription => "subscription",
        }
    }
}

impl FromStr for SubjectKind {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        let names = || Self::ALL.map(Self::name).join(", ");
        let found = Self::ALL.into_iter().find(|kind| kind.name() == text);
        found.ok_or_else(|| format!("invalid kind {text:?}: expected one of {}", names()))
    }
}

/// The entity to diagnose.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub struct DiagnosisSubject {
    /// The kind of subject.
    pub kind: SubjectKind,
    /// The name of the subject; empty for the cluster.
    pub name: String,
}

impl fmt::Display for DiagnosisSubject {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self.kind {
            SubjectKind::Cluster => f.write_str("cluster"),
            kind => write!(f, "{} {}", kind.name(), self.name),
        }
    }
}
