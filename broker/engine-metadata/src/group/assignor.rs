//! Partition assignors, which compute the target member of each partition. All three strategies are pure
//! functions.

mod input;
mod range;
mod round_robin;
mod sticky;

use std::collections::BTreeMap;
use std::fmt;
use std::str::FromStr;

use serde::{Deserialize, Serialize};
use wire::api_error::ApiError;
use wire::error_code::ErrorCode;
use wire::ids::{MemberId, TopicIdPartition};

pub(super) use input::AssignorInput;

/// A partition assignment strategy. Variant order is part of the stored format.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Default, Serialize, Deserialize)]
pub enum Assignor {
    /// Balanced, with as few moves as possible.
    #[default]
    Sticky,
    /// Consecutive partitions of each topic; equal partition numbers of different topics go to the same
    /// member.
    Range,
    /// One partition at a time, cycling through the members.
    RoundRobin,
}

impl Assignor {
    /// The name shown to users.
    pub fn name(self) -> &'static str {
        match self {
            Self::Sticky => "sticky",
            Self::Range => "range",
            Self::RoundRobin => "round_robin",
        }
    }

    /// Computes the target member of every partition whose topic has a subscriber.
    pub(super) fn assign(self, input: &AssignorInput<'_>) -> BTreeMap<TopicIdPartition, MemberId> {
        match self {
            Self::Sticky => sticky::assign(input),
            Self::Range => range::assign(input),
            Self::RoundRobin => round_robin::assign(input),
        }
    }
}

impl fmt::Display for Assignor {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.pad(self.name())
    }
}

impl FromStr for Assignor {
    type Err = ApiError;

    fn from_str(text: &str) -> Result<Self, ApiError> {
        match text {
            "sticky" => Ok(Self::Sticky),
            "range" => Ok(Self::Range),
            "round_robin" | "round-robin" | "roundrobin" => Ok(Self::RoundRobin),
            other => {
                let truncated: String = other.chars().take(60).collect();
                Err(ApiError::new(ErrorCode::UnknownAssignor, format!("unknown assignor {truncated:?}")))
            }
        }
    }
}

#[cfg(test)]
mod tests;
