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

mod batch_result;
mod batching;
mod command;
mod compaction;
mod compaction_state;
mod context;
mod control_entries;
mod corruption;
mod disk_guard;
mod disk_wait;
mod flush;
mod health;
mod high_watermark;
mod isr;
mod isr_report;
mod leader_epoch;
mod leader_report;
mod learner_disk_full;
mod log_queries;
mod lost_records;
mod manager;
mod manifest;
mod markers;
mod open;
mod page_cache;
mod producer_expiry;
mod proposer;
mod queue_acks;
mod read;
mod reader_stats;
mod reassignment;
mod receipt;
mod reconcile;
mod replica;
mod replica_core;
mod replica_log;
mod replica_map;
mod request;
mod request_queue;
mod restore_start;
mod retention;
mod retired;
mod snapshot;
mod snapshot_install;
mod state;
mod state_file;
mod state_machine;
mod status;
#[cfg(test)]
mod tests;
mod throttle;
mod transfer_backoff;
mod unclean_recovery;

pub use batch_result::{BatchOutcome, PartitionReply};
pub use command::{Command, CommandError, IdleProducerPolicy};
pub use compaction::CompactionStatus;
pub use compaction_state::{CompactionState, CompactionStats};
pub use context::PartitionManagerArgs;
pub use disk_guard::{DiskGuard, DiskSpaceState, DiskWatermarks, WatchedVolume};
pub use health::PartitionHealth;
pub use high_watermark::HighWatermark;
pub use leader_epoch::leader_epoch;
pub use log_queries::ProducerDescription;
pub use manager::PartitionManager;
pub use manifest::{Manifest, ManifestError};
pub use partition_log::{CompactionBounds, ReadBatches};
pub use reader_stats::{FetchSample, ReaderStats, ReaderTracker};
pub use receipt::{Acks, ProduceBatches, Receipt};
pub use replica::{Replica, WriteTimes};
pub use request::{FetchResult, Isolation, ListedOffset, OffsetSpec};
pub use state::{AbortedRange, OngoingTransaction, PartitionTransactions, TransactionChange, TransactionEnd};
pub use state_machine::{DurableSnapshotBuilder, PartitionStateMachine};
pub use status::ReplicaStatus;
