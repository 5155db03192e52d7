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

mod alone;
mod batching;
mod begin;
mod command;
mod compaction;
mod compaction_state;
mod compare;
mod copy_pace;
mod core;
mod damage;
mod epoch;
mod fetch;
mod flush;
mod high_watermark;
mod install;
mod isr;
mod isr_report;
mod leader_report;
mod ledgers;
mod lost_records;
mod manifest;
mod marking;
mod moves;
mod no_room;
mod open;
mod past;
mod preferred_hand_overs;
mod producers;
mod proposer;
mod queue;
mod read;
mod readers;
mod receipt;
mod recent_pages;
mod registry;
mod replica;
mod replica_log;
mod reply;
mod retention;
mod retired;
mod shared;
mod snapshot;
mod standing;
mod state_file;
mod state_machine;
mod status;
mod storage_gate;
mod storage_wait;
mod table;
#[cfg(test)]
mod tests;
mod transacting;
mod transactions;

pub use command::{Command, CommandError, IdleProducerPolicy};
pub use compaction::CompactionStatus;
pub use compaction_state::{CompactionState, CompactionStats};
pub use epoch::leader_epoch;
pub use fetch::{FetchResult, Isolation, ListedOffset, OffsetSpec};
pub use high_watermark::HighWatermark;
pub use manifest::{Manifest, ManifestError};
pub use partition_log::{CompactionBounds, ReadBatches};
pub use past::ProducerDescription;
pub use readers::{FetchSample, ReaderStats, ReaderTracker};
pub use receipt::{Acks, ProduceBatches, Receipt};
pub use registry::PartitionManager;
pub use replica::{Replica, WriteTimes};
pub use reply::{BatchOutcome, PartitionReply};
pub use shared::PartitionManagerArgs;
pub use standing::PartitionHealth;
pub use state_machine::{DurableSnapshotBuilder, PartitionStateMachine};
pub use status::ReplicaStatus;
pub use storage_gate::{DiskGuard, DiskSpaceState, DiskWatermarks, WatchedVolume};
pub use transactions::{
    AbortedRange, OngoingTransaction, PartitionTransactions, TransactionChange, TransactionEnd,
};
