//! Why a group rebalanced.

use std::fmt;

use serde::{Deserialize, Serialize};

/// Why a group rebalanced. Order is part of the stored format.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum Cause {
    /// A member joined.
    Joined {
        /// Its client id.
        client_id: String,
    },
    /// A member changed its topics or its preferred assignor.
    Changed {
        /// Its client id.
        client_id: String,
    },
    /// A member left.
    Left {
        /// Its client id.
        client_id: String,
    },
    /// A member's session timed out.
    Expired {
        /// Its client id.
        client_id: String,
    },
    /// A topic appeared, grew or was deleted.
    Topic {
        /// Its name.
        name: String,
    },
}

impl fmt::Display for Cause {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Joined { client_id } => write!(f, "member {client_id:?} joined"),
            Self::Changed { client_id } => write!(f, "member {client_id:?} changed its subscription"),
            Self::Left { client_id } => write!(f, "member {client_id:?} left"),
            Self::Expired { client_id } => write!(f, "the session of member {client_id:?} timed out"),
            Self::Topic { name } => write!(f, "topic {name:?} was created, gained partitions or was deleted"),
        }
    }
}
