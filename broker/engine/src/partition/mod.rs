//! The partition replicas on this broker: the produce, apply and fetch paths, and background maintenance.
//!
//! ```text
//! produce ─► queue ─► proposer ─► openraft ─► WAL + followers ─► commit ─► apply (state_machine)
//!                                                                   │ page cache, producer state, epochs
//! fetch ◄── read (below the high watermark) ◄── high_watermark ◄────┘
//!                                        flush: segments fsynced ─► state file ─► checkpoint ─► Raft may purge
//! ```
//!
//! [`PartitionManager`] runs the replicas that the metadata image assigns to this broker. A [`Replica`] is
//! the handle to one of them.
//!
//! **Invariants:** nothing at or above the high watermark is readable (I5); only `apply` assigns offsets
//! (I6); `apply` is deterministic (I8); data is removed only by a committed command that names it (I11).
//!
//! Used by `api` and `node`. This module is independent of clients, protocols and authorization.

pub(crate) mod apply;
pub(crate) mod fetch;
mod health;
mod leader_epoch;
pub(crate) mod lifecycle;
mod manager;
mod manager_context;
pub(crate) mod produce;
mod record_loss_report;
mod replica;
mod replica_map;
pub(crate) mod replication;
mod shared_replica_state;
mod status;
pub(crate) mod storage;
#[cfg(test)]
mod tests;
pub(crate) mod transaction;

pub use apply::command::{Command, CommandDecodeError, IdleProducerAction};
pub use apply::state_machine::{LastFlushedSnapshotProvider, PartitionStateMachine};
pub use fetch::client_fetch_stats::{CompletedFetchSample, FetchClientStats, FetchClientTracker};
pub use fetch::high_watermark::HighWatermark;
pub use fetch::log_queries::ProducerDescription;
pub use fetch::request::{FetchResult, Isolation, ListedOffset, OffsetSpec};
pub use health::PartitionHealth;
pub use leader_epoch::leader_epoch;
pub use manager::PartitionManager;
pub use manager_context::PartitionManagerArgs;
pub use partition_log::{BufferBackedBatches, CompactionBounds};
pub use produce::batch_result::{BatchOutcome, EntryApplyReply};
pub use produce::receipt::{Acks, PartitionProduceRequest, ProduceReceipt};
pub use replica::{Replica, WriteLatencyTotals};
pub use status::ReplicaStatus;
pub use storage::compaction::CompactionStatus;
pub use storage::compaction_state::{CompactionState, CompactionStats};
pub use storage::disk_guard::{DiskGuard, DiskSpaceState, FreeSpaceThresholds, WatchedVolume};
pub use storage::manifest::{ManifestDecodeError, ReplicaStateManifest};
pub use transaction::state::{
    AbortedRange, OngoingTransaction, PartitionTransactions, TransactionChange, TransactionEnd,
};
