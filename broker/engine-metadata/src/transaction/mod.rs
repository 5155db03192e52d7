//! Producer transactions as a pure state machine. It tracks which producer may write under each transactional
//! ID, the partitions and offsets of the open transaction, and the transaction's outcome.
//!
//! ```text
//!        AddPartitions, AddOffsets      End, TimeOut, InitProducer
//!  Idle ───────────────────► Open ─────────────────────────► Ending
//!   ▲                                                          │
//!   └──── all partitions have written transaction markers ◄────┘
//! ```
//!
//! Each transaction has a unique number that is never reused. A delayed command refers to an old number and
//! has no effect.
//!
//! **Invariant:** each transaction gets exactly one outcome. Its offsets are committed together with that
//! decision, or not at all.
//!
//! **Invariant:** [`TransactionCommand::InitProducer`] fences every earlier producer with the same
//! transactional ID.
//!
//! **Invariant** (I8): no clock, no randomness, no I/O. A rejected command changes nothing.

mod command;
mod id_table;
mod producer_id_owner;
mod registry;
mod transaction_metadata;
mod transactional_id_eviction;
pub use command::{ProducerIdentity, TransactionCommand, TransactionError, TransactionReply, TxnOutcome};
pub use producer_id_owner::{ProducerOwnerHash, tag_producer_id, untag_producer_id};
pub use registry::TransactionRegistry;
pub use transaction_metadata::{PendingOffsets, PendingOffsetsByGroup, TransactionMetadata, TxnState};
pub use transactional_id_eviction::{ID_EXPIRY_MS, IdleTransactionalId};

/// The prefix of internal transactional IDs. Brokers create one such ID for each atomic produce request.
pub const INTERNAL_ID_PREFIX: char = '\u{1}';
/// Maximum number of internal IDs, and of producers' IDs below feature level 15. Above the limit, idle IDs are
/// evicted. Every broker keeps all of them in memory.
pub const MAX_TRANSACTIONAL_IDS: usize = 100_000;
/// Maximum number of partitions in one transaction.
pub const PARTITIONS_MAX: usize = 100_000;
/// Maximum total size of the pending offsets in one transaction, in bytes. From feature level 14, it includes the
/// names of their groups.
pub const MAX_PENDING_OFFSET_BYTES: usize = 4 << 20;
/// Maximum transaction timeout, in milliseconds. Sinks that commit at checkpoints request timeouts this long.
pub const TIMEOUT_MAX_MS: u32 = 3_600_000;
