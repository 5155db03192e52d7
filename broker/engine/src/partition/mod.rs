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
pub(crate) mod keys;
mod leader_epoch;
pub(crate) mod lifecycle;
mod limits;
mod manager;
mod manager_context;
mod memory_usage;
pub(crate) mod mirror;
pub(crate) mod produce;
mod record_loss_report;
pub(crate) mod remote;
mod replica;
mod replica_map;
mod replica_status;
pub(crate) mod replication;
mod replication_health;
pub(crate) mod scrub;
mod shared_replica_state;
pub(crate) mod storage;
#[cfg(test)]
mod tests;
pub(crate) mod transaction;

pub use apply::command::{Command, CommandDecodeError, IdleProducerAction};
pub use apply::state_machine::{LastFlushedSnapshotProvider, PartitionStateMachine};
pub use fetch::client_fetch_stats::{CompletedFetchSample, FetchClientStats, FetchClientTracker};
pub use fetch::high_watermark::OffsetWatermark;
pub use fetch::log_requests::ProducerDescription;
pub use fetch::request_response_types::{FetchResult, Isolation, ListedOffset, OffsetSpec};
pub use keys::index_state::{KeyIndexBuild, KeyIndexStats};
pub use keys::key_search::EXPIRES_AT_HEADER;
pub use keys::listing::{KeyScan, KeyScanPage, KeyScanPosition};
pub use leader_epoch::leader_epoch;
pub use limits::PARTITION_LIMITS;
pub use manager::PartitionManager;
pub use manager_context::PartitionManagerArgs;
pub use mirror::append_copy::WriteModeStatus;
pub use mirror::write_mode::{WriteMode, WriteModeState};
pub use partition_log::{BufferBackedBatches, CompactionBounds, ContentChecksum, ProducerKind};
pub use produce::batch_checksums::{is_slow_to_decompress, run_blocking_in_place};
pub use produce::batch_result::{BatchOutcome, EntryApplyReply, is_sequence_conflict};
pub use produce::produce_types::{Acks, KeyCondition, KeyWrite, PartitionProduceRequest, ProduceReceipt};
pub use remote::connection::{RemoteAccess, RemoteStorage, RemoteStorageStatus};
pub use remote::damage::{RemoteDamage, RemoteVerification};
pub use remote::quarantine::RemoteSegmentId;
pub use remote::read_failure::RemoteReadFailure;
pub use remote::reads::slow_download_error;
pub use remote::upload_status::UploadStatus;
pub use remote_log::PendingDownload;
pub use remote_log::RemoteTopicDescription;
pub use replica::{Replica, WriteLatencyTotals};
pub use replica_status::ReplicaStatus;
pub use replication::catch_up_scheduler::{CatchUpProgress, CatchUpStall};
pub use replication::leader_balancing_gate::LeaderBalancingGate;
pub use replication::transfer_notice::{LeaderTransferNotice, LeaderTransferSubscribers};
pub use replication_health::PartitionHealth;
pub use scrub::report::{
    BrokerScrubReport, FindingState, OffsetSpan, ScrubFinding, ScrubOptions, ScrubProgress, ScrubTotals,
};
pub use storage::compaction_scheduler::CompactionStatus;
pub use storage::compaction_state::{CompactionState, CompactionStats};
pub use storage::disk_guard::{DiskGuard, DiskSpaceState, FreeSpaceThresholds, WatchedVolume};
pub use storage::disk_health::DiskHealth;
pub use storage::manifest::{ManifestDecodeError, ReplicaStateManifest};
pub use transaction::state::{
    AbortedRange, OngoingTransaction, PartitionTransactions, TransactionChange, TransactionEnd,
};
