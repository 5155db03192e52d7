//! Work queues as pure state machines: which records of a partition are done, who works on the others, and when one comes again.
//!
//! A group in one of the [`Mode`]s here shares out records, not partitions. What must survive any broker stands in the
//! [`Ledger`] of each partition, beside its records and replicated with them. What may be forgotten, above all who has which
//! record now, is in the memory of the partition's leader: its [`Desk`].
//!
//! **Invariant:** a record that is done in the ledger is never handed out again; one that is not is never forgotten.
//!
//! **Invariant** (I8): no clock, no randomness, no I/O.

mod change;
mod cycle;
mod desk;
mod field;
mod filter;
mod key;
mod ledger;
mod line;
mod ranges;
mod settings;
#[cfg(test)]
mod tests;
mod work;

pub use change::{Change, Tried, decode_changes, encode_changes};
pub use cycle::{find_cycle, has_same_edges};
pub use desk::Desk;
pub use filter::Filter;
pub use key::key_hash;
pub use ledger::{Ledger, Ledgers};
pub use ranges::Ranges;
pub use settings::{
    Backoff, Mode, Paused, PushSettings, PushTerms, Queue, QueueId, QueueSettings, Secret, SigningSecret,
    Start, TO_TOPIC,
};
pub use work::{Arrival, Cause, Dead, HandedOut, LeaseFault, Terms, Wanted};

/// Maximum number of queues in a cluster. Every broker keeps the settings of all of them in memory.
pub const QUEUES_MAX: usize = 10_000;
/// Maximum size of one queue's settings, in bytes.
pub const SETTINGS_BYTES_MAX: usize = 256 << 10;
