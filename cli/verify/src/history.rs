//! The history: a log of client requests and their outcomes, which is the input of the checker.
//!
//! # Format
//! JSON Lines, with one [`HistoryEvent`] per line in chronological order. Every line has `t` (nanoseconds since the
//! harness started, from one monotonic clock shared by all files), `w` (the worker number) and `e` (the event
//! type):
//!
//! ```json
//! {"t":0,"w":0,"e":"begin","version":1}
//! {"t":10,"w":0,"e":"expect","retention":false,"replicas":3,"dense":true,"grows":false}
//! {"t":100,"w":7,"e":"invoke","id":1,"op":"send","topic":"t1","part":3,"producer":7,"idem":true,"acks":"all","seq":0,"vals":[7696581394433]}
//! {"t":450,"w":7,"e":"ok","id":1,"op":"send","off":[9123],"epoch":9,"index":9200,"dup":false}
//! {"t":460,"w":8,"e":"invoke","id":2,"op":"poll","consumer":8}
//! {"t":470,"w":8,"e":"ok","id":2,"op":"poll","parts":[{"topic":"t1","part":3,"recs":[[9123,7696581394433]],"hw":9124}]}
//! {"t":480,"w":7,"e":"invoke","id":3,"op":"list_offsets","topic":"t1","part":3,"what":"end","linearizable":true}
//! {"t":900,"w":7,"e":"info","id":3,"err":"RequestTimedOut"}
//! {"t":910,"w":9,"e":"invoke","id":4,"op":"assign","consumer":9,"group":"g","topic":"t1","part":3,"since":12,"from":9123}
//! {"t":910,"w":9,"e":"ok","id":4,"op":"assign"}
//! {"t":920,"w":9,"e":"invoke","id":5,"op":"commit","consumer":9,"group":"g","parts":[{"topic":"t1","part":3,"off":9124}]}
//! {"t":930,"w":9,"e":"ok","id":5,"op":"commit"}
//! {"t":931,"w":9,"e":"invoke","id":6,"op":"receive","queue":"q"}
//! {"t":932,"w":9,"e":"ok","id":6,"op":"receive","parts":[{"topic":"t1","part":3,"recs":[[9123,7696581394433,1,"key-4"]]}]}
//! {"t":933,"w":9,"e":"invoke","id":7,"op":"settle","queue":"q","topic":"t1","part":3,"off":9123,"last":9123,"word":"done"}
//! {"t":934,"w":9,"e":"ok","id":7,"op":"settle"}
//! {"t":950,"w":0,"e":"fault","kind":"kill","target":"broker 2","outcome":"installed","detail":""}
//! {"t":999,"w":0,"e":"end","events":17}
//! ```
//!
//! The first line is `begin`. The optional `expect` line stores the assumptions of the checks
//! ([`RunAssumptions`]), so that checking the history again elsewhere gives the same result. It may appear at
//! most once across all files of a run.
//!
//! A call is one `invoke` followed by at most one of `ok` (it took effect), `fail` (it definitely had no
//! effect) and `info` (the outcome is unknown). An `invoke` without an outcome counts as `info`. Call IDs are
//! consecutive from 1 in each file, so a missing line is detected. `end` is written when the recording
//! finishes and holds the number of preceding lines. A file without `end` was truncated at a line boundary
//! and is still a valid history.
//!
//! Each record is identified by a unique value, `worker << 40 | n`, which is sent only once ([`value`]). A
//! record that this workload did not write is read as [`FOREIGN`].

mod event;
mod find_files;
mod group_events;
mod loader;
mod parse_line;
mod queue_events;
mod recorder;

pub use self::event::{
    AckLevel, CallId, DelayedSendCall, FaultDescription, FaultOutcome, FinalReadCall, FinalReadRecord,
    FinalReadResponse, HistoryEvent, HistoryEventPayload, ListOffsetsCall, ListOffsetsResponse, MetadataCall,
    MetadataResponse, ObservedTopicMetadata, Op, PartitionLeader, PollCall, PollResponse, PolledPartition,
    Response, RunAssumptions, SeekCall, SeekTo, SendCall, SendResponse, StartOrEndOffset, VERSION,
};
pub use self::find_files::find_history_files;
pub use self::group_events::{
    AssignCall, CommitCall, CommittedOffsetCall, CommittedOffsetResponse, DrainGroupCall, PartitionCommit,
    ReleaseCall,
};
pub use self::loader::{CallOutcome, CallWithOutcome, FaultEvent, History, HistoryError, HistoryPosition};
pub use self::queue_events::{
    AwaitDelayedRecordsCall, DeadLetter, DeadLettersResponse, DrainQueueCall, ListDeadLettersCall,
    OpenQueueCall, ReceiveCall, ReceiveResponse, ReceivedPartition, ReceivedRecord, SettleAction, SettleCall,
};
pub use self::recorder::{HistoryRecorder, RecorderClockFn};

/// Sentinel value for a record that this workload did not write, meaning that its payload is not 16 hex
/// digits followed by optional padding.
pub const FOREIGN: u64 = u64::MAX;

/// Number of low bits that hold a value's per-worker counter. The higher bits hold the worker number.
const VALUE_BITS: u32 = 40;

/// Returns the `n`-th value of `worker`, which is unique across workers. `n` must be below 2^40 and `worker`
/// below 2^24.
pub const fn value(worker: u32, n: u64) -> u64 {
    ((worker as u64) << VALUE_BITS) | (n & ((1 << VALUE_BITS) - 1))
}

/// Splits a value into its worker number and its per-worker counter.
pub fn value_parts(value: u64) -> (u64, u64) {
    (value >> VALUE_BITS, value & ((1 << VALUE_BITS) - 1))
}

#[cfg(test)]
mod tests;
