//! Lines about queues: what workers get and say, what is given up, and records that appear later.

use std::sync::Arc;

use serde::{Deserialize, Serialize};

/// What a queue promises; noted when it is created.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct OpenQueue {
    /// The group.
    pub queue: Arc<str>,
    /// Its topics, which it reads from the beginning.
    pub topics: Vec<Arc<str>>,
    /// True if records of one key come one after the other.
    pub keyed: bool,
    /// Topic for records that are given up; missing if none ever is.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub letters: Option<Arc<str>>,
}

/// A worker asks for records.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Receive {
    /// The queue.
    pub queue: Arc<str>,
    /// True if it works on records of a key one after the other, and may get several of them.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub in_order: bool,
}

/// Records that a worker got.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct ReceiveAnswer {
    /// By partition.
    pub parts: Vec<ReceivedPartition>,
}

/// Records of one partition.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct ReceivedPartition {
    /// Topic.
    pub topic: Arc<str>,
    /// Partition.
    pub part: u32,
    /// The records.
    pub recs: Vec<Received>,
}

/// One record with its attempt; written as `[offset, value, attempt, key]`.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(into = "(u64, u64, u32, Option<Arc<str>>)")]
pub struct Received {
    /// Offset.
    pub off: u64,
    /// Value.
    pub val: u64,
    /// Which attempt this is, from 1.
    pub attempt: u32,
    /// Its key.
    pub key: Option<Arc<str>>,
}

impl From<Received> for (u64, u64, u32, Option<Arc<str>>) {
    fn from(record: Received) -> Self {
        (record.off, record.val, record.attempt, record.key)
    }
}

/// What a worker says of records.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Word {
    /// They are done, for good.
    Done,
    /// They will never succeed.
    Reject,
    /// They failed and come again.
    Fail,
    /// Another worker shall have them.
    GiveBack,
}

impl Word {
    /// The word as people read it.
    #[must_use]
    pub const fn name(self) -> &'static str {
        match self {
            Self::Done => "acknowledgement",
            Self::Reject => "rejection",
            Self::Fail => "nack",
            Self::GiveBack => "release",
        }
    }

    /// True if the records do not come again.
    #[must_use]
    pub const fn is_end(self) -> bool {
        matches!(self, Self::Done | Self::Reject)
    }
}

/// A worker says what became of records that it got together, all of one partition.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Settle {
    /// The queue.
    pub queue: Arc<str>,
    /// Topic.
    pub topic: Arc<str>,
    /// Partition.
    pub part: u32,
    /// Offset of the first record.
    pub off: u64,
    /// Offset of the last one.
    pub last: u64,
    /// What became of them.
    pub word: Word,
}

/// Asks until a queue has no open record; the outcome is `ok` if it came to that.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Empty {
    /// The queue.
    pub queue: Arc<str>,
}

/// Reads all dead letters of a queue, after it was emptied.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Letters {
    /// The queue.
    pub queue: Arc<str>,
}

/// The dead letters.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct LettersAnswer {
    /// In any order.
    pub letters: Vec<Letter>,
}

/// A dead letter.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Letter {
    /// Topic that the record is from.
    pub topic: Arc<str>,
    /// Partition that it is from.
    pub part: u32,
    /// Its offset there.
    pub off: u64,
    /// Its value.
    pub val: u64,
    /// Why it was given up.
    pub reason: Arc<str>,
}

/// Asks until no record waits for its time; the outcome is `ok` if it came to that.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Arrive {}
