//! The reasons for a consumer group rebalance.

use std::fmt;

use serde::{Deserialize, Serialize};

/// The event that triggered a rebalance. Variant order is part of the stored format.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum RebalanceReason {
    /// A member joined.
    Joined {
        /// The member's client ID.
        client_id: String,
    },
    /// A member changed its topics or its preferred assignor.
    SubscriptionChanged {
        /// The member's client ID.
        client_id: String,
    },
    /// A member left.
    Left {
        /// The member's client ID.
        client_id: String,
    },
    /// A member's session timed out.
    Expired {
        /// The member's client ID.
        client_id: String,
    },
    /// A topic was created, gained partitions or was deleted.
    TopicChanged {
        /// The topic name.
        name: String,
    },
}

impl fmt::Display for RebalanceReason {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Joined { client_id } => write!(f, "member {client_id:?} joined"),
            Self::SubscriptionChanged { client_id } => {
                write!(f, "member {client_id:?} changed its subscription")
            }
            Self::Left { client_id } => write!(f, "member {client_id:?} left"),
            Self::Expired { client_id } => write!(f, "the session of member {client_id:?} timed out"),
            Self::TopicChanged { name } => {
                write!(f, "topic {name:?} was created, gained partitions or was deleted")
            }
        }
    }
}
