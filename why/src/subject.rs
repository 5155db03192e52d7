//! What is asked about.

use std::fmt;
use std::str::FromStr;

use serde::{Deserialize, Serialize};

/// A kind of thing that can be explained.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
#[serde(rename_all = "lowercase")]
pub enum Kind {
    /// All of it.
    Cluster,
    /// A broker, by its number.
    Broker,
    /// A topic.
    Topic,
    /// A partition, such as `orders/7`.
    Partition,
    /// A consumer group; also that of a queue.
    Group,
    /// A queue.
    Queue,
    /// A queue whose records go to an HTTP endpoint.
    Subscription,
}

impl Kind {
    /// All of them.
    pub const ALL: [Self; 7] = [
        Self::Cluster,
        Self::Broker,
        Self::Topic,
        Self::Partition,
        Self::Group,
        Self::Queue,
        Self::Subscription,
    ];

    /// The word for it.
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

impl FromStr for Kind {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        let names = || Self::ALL.map(Self::name).join(", ");
        let found = Self::ALL.into_iter().find(|kind| kind.name() == text);
        found.ok_or_else(|| format!("invalid kind {text:?}: expected one of {}", names()))
    }
}

/// A thing that is asked about.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub struct Subject {
    /// Its kind.
    pub kind: Kind,
    /// Its name; empty for the cluster.
    pub name: String,
}

impl fmt::Display for Subject {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self.kind {
            Kind::Cluster => f.write_str("cluster"),
            kind => write!(f, "{} {}", kind.name(), self.name),
        }
    }
}
