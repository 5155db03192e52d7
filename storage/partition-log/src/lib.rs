//! The partition log: segments of record batches and their indexes.
//!
//! This crate is synchronous and independent of Raft and of request handling. A single writer
//! ([`PartitionLog`]) appends batches that are already committed and assigns them contiguous offsets. Any
//! number of readers ([`LogReader`]) can read concurrently.
//!
//! ```text
//!            log start                                                        next offset
//!                │                                                                 │
//!   ┌── 0.log ───▼──────┐┌── 8120.log ───────┐┌── 16377.log (active) ──────────────▼
//!   │ sealed            ││ sealed            ││ ……… synced …………│ page cache …… │tail cache│
//!   └───────────────────┘└───────────────────┘└────────────────▲────────────────────
//!    .index .timeindex .sealed                             RecoveryPoint
//! ```
//!
//! With tiered storage, the files begin at the local start offset, and a [`RemoteSegmentList`] covers the
//! offsets below it. This crate never accesses remote storage.
//!
//! | file (segment files are named by their base offset, 20 digits) | content |
//! |---|---|
//! | `.log` | record batches as consumers receive them, stamped with base offset and leader epoch |
//! | `.extents/` | the parts of `.log` that are stored in WAL files, see `segment_data_file.rs` |
//! | `.index`, `.timeindex` | sparse indexes, see `index.rs`; verified by CRC-32C and rebuilt if invalid |
//! | `.sealed` | 64 bytes with the length and checksums of a sealed segment, see `sealed_segment_footer.rs` |
//! | `log-start.floor` | framed; the offsets below which a committed command deleted segments |
//! | `segments.taken` | framed; the append times of each segment, see `segment_append_times.rs` |
//! | `partition.name` | framed; the topic name and partition index, only for offline tools |
//! | `compacted-<n>/` | a segment written by compaction, a repair or a `PrefixRemoval`, with the files above |
//! | `compacting/` | temporary key hashes of a compaction round |
//! | `incoming/` | segments that a lagging replica is downloading from a peer |
//!
//! - **Invariant:** batches are contiguous, and the content at an offset is identical on every replica (I6).
//! - **Invariant:** only committed batches are appended, so only recovery truncates the log, and the
//!   truncated batches are then replayed from the WAL.
//! - **Invariant:** recovery keeps exactly what the restored [`LogStateSnapshot`] references, so the producer
//!   state and the log are from the same point in time.
//! - **Invariant:** batches read from disk are validated before they are returned: CRC-32C, offset continuity
//!   and leader epoch. This costs about 0.1 s of CPU time per GiB read. The tail cache holds only batches
//!   written by this process and is not validated.

mod append_time_index;
mod auxiliary_files;
mod batch_scanner;
mod buffer_backed_batches;
mod cached_range;
mod compaction;
mod config;
mod content_checksum;
mod error;
mod flush;
mod index;
mod install;
mod leader_epochs;
mod log;
mod log_start_floor_file;
mod log_state_accessors;
mod offset_assigned_batch;
mod open_segment_cache;
mod partition_name_file;
mod paths;
mod prefix_removal;
mod producer_kind;
mod producer_state;
mod read_buffer;
mod reader;
mod recovery;
mod remote_segment_list;
mod replacement_writer;
mod retention_calculation;
mod sealed_segment_footer;
mod segment;
mod segment_append_times;
mod segment_chunk;
mod segment_data_file;
mod segment_pin;
mod segment_rebuild;
mod segment_verifier;
mod shared_log_state;
mod state_snapshot;
mod superseded_records;
mod tail_cache;
mod tiering_change;
mod tiering_schedule;
mod wal_links;
mod write_rate;

pub use buffer_backed_batches::BufferBackedBatches;
pub use cached_range::CachedRange;
pub use compaction::{CompactionBounds, CompactionRound, CompactionStepOutcome};
pub use config::{LogConfig, RetentionLimits};
pub use content_checksum::ContentChecksum;
pub use error::LogError;
pub use flush::FlushPlan;
pub use install::{
    IncomingSegmentWriter, PeerSegmentInstaller, discard_incoming, discard_unfinished_incoming,
    prune_incoming,
};
pub use leader_epochs::{EpochStart, LeaderEpochs};
pub use log::{AppendedOffsets, MAX_SMALL_SEGMENTS, PartitionLog};
pub use open_segment_cache::OpenSegmentCache;
pub use partition_name_file::PartitionName;
pub use prefix_removal::PrefixRemoval;
pub use producer_kind::ProducerKind;
pub use producer_state::{
    MAX_TRACKED_BATCHES, PRODUCERS_MAX, ProducerBatchSequenceRange, ProducerEntry, ProducerStateTable,
    RecentBatches, SequenceCheckResult,
};
pub use read_buffer::pooled_read_buffer_bytes;
pub use reader::{LogReader, ReadOutcome, StoredRange, find_record_by_time, max_timestamp_from};
pub use recovery::LogRecoveryReport;
pub use remote_segment_list::{MAX_REMOTE_SEGMENTS, RemoteSegment, RemoteSegmentList};
pub use segment::extension::SegmentExtension;
pub use segment_append_times::{AppendTimeRange, AppendTimesBySegment, decode_times, encode_times};
pub use segment_chunk::SegmentChunk;
pub use segment_data_file::{WalBatchLocation, open_segment};
pub use segment_pin::SegmentPin;
pub use segment_rebuild::SegmentRebuild;
pub use segment_verifier::{SegmentDamage, SegmentVerifier};
pub use state_snapshot::{LogStateSnapshot, RecoveryPoint, SegmentInfo, StateDecodeError};
pub use tail_cache::TailCacheBudget;
pub use tiering_change::TieringChange;
pub use tiering_schedule::UploadRange;
pub use wal_links::{
    HolePunchOutcome, HolePunchScope, LinkedWalFiles, SegmentLinks, WalFileReferences, find_linked_files,
};
