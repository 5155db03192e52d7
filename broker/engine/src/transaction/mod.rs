//! Transactions of producers as a pure state machine: who may write under a transactional id, what belongs to the transaction that is
//! open, and how it ends.
//!
//! ```text
//!            Join, Hold                 End, TimeOut, Begin
//!  Idle ───────────────────► Open ─────────────────────────► Ending
//!   ▲                                                          │
//!   └── every partition of it has written down how it ended ◄──┘
//! ```
//!
//! Each transaction has a number that no other ever gets. Whatever comes late names an old one, and does nothing.
//!
//! **Invariant:** of a number, one end is decided. Offsets that belong to it are committed with that decision, or never.
//!
//! **Invariant:** after [`TransactionCommand::Begin`] nobody writes who began before.
//!
//! **Invariant** (I8): no clock, no randomness, no I/O. A refused command changes nothing.

mod command;
mod eviction;
mod one;
mod owner;
mod registry;
mod spread;
pub use command::{Identity, Outcome, TransactionCommand, TransactionError, TransactionReply};
pub use one::{Held, HeldOffsets, State, Transaction};
pub use owner::{ProducerOwner, tag_producer_id, untag_producer_id};
pub use registry::Transactions;

/// Ids that begin so are the brokers' own, one for each request that is written all or none.
pub const ONCE: char = '\u{1}';
/// Transactional ids of producers that are kept, and as many of requests; above it idle ones are evicted. Every broker has them in
/// memory.
pub const IDS_MAX: usize = 100_000;
/// Partitions of one transaction.
pub const PARTITIONS_MAX: usize = 100_000;
/// Bytes of the offsets that one transaction may hold.
pub const HELD_BYTES_MAX: usize = 4 << 20;
/// Longest time-out of a transaction: sinks that write at checkpoints ask for that much. Unit: ms.
pub const TIMEOUT_MAX_MS: u32 = 3_600_000;
