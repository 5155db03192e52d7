//! The product's log: segments of record batches with their indexes.
//!
//! Synchronous code, independent of Raft and of requests. One writer ([`PartitionLog`]) appends batches that
//! are committed already and gives them dense offsets; any number of readers ([`LogReader`]) share what it
//! has written.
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
//! | file, named by its first offset in 20 digits | content |
//! |---|---|
//! | `.log` | record batches as consumers get them, base offset and leader epoch stamped |
//! | `.extents/` | which parts of `.log` are stored in files of the write-ahead log, see `log_file.rs` |
//! | `.index`, `.timeindex` | sparse indexes, see `index.rs`; hints, checked by CRC-32C and rebuilt |
//! | `.sealed` | 64 bytes that name length and checksums of a segment that grows no more, see `footer.rs` |
//! | `log-start.floor` | framed; offset below which segments may be missing because a committed command removed them |
//! | `segments.taken` | framed; when the records of each segment arrived, see `taken.rs` |
//! | `compacted-<n>/` | a segment that compaction wrote, with the files above, see `compaction.rs` |
//! | `compacting/` | the keys of a round of compaction |
//! | `incoming/` | segments that a lagging replica is pulling from a peer |
//!
//! - **Invariant:** batches follow each other without a gap, and what stands at an offset is the same on every replica (I6).
//! - **Invariant:** only committed batches are appended, so only recovery cuts anything, and it writes that
//!   again.
//! - **Invariant:** recovery keeps what the restored [`StateSnapshot`] names and nothing above it, so that
//!   producer state and log are from the same moment.
//! - **Invariant:** bytes that come from the disk are checked before they are returned: CRC-32C of the batch,
//!   its place in the chain of offsets, its leader epoch. That costs about 0.1 s of one core per GiB read;
//!   the tail cache holds what was written by this process and is not checked.

mod arrivals;
mod batches;
mod compaction;
mod config;
mod error;
mod floor;
mod flush;
mod footer;
mod index;
mod install;
mod leader_epochs;
mod log;
mod log_file;
mod paths;
mod producer_state;
mod reader;
mod recovery;
mod retention;
mod scan;
mod segment;
mod segment_cache;
mod shared;
mod stamped;
mod state;
mod superseded;
mod tail_cache;
mod taken;
mod wal_usage;
mod written_back;

pub use batches::ReadBatches;
pub use compaction::{Bounds, Compaction, Step};
pub use config::LogConfig;
pub use error::LogError;
pub use flush::FlushPlan;
pub use install::{Installation, SegmentWriter, discard_incoming, keep_collected};
pub use leader_epochs::{EpochStart, LeaderEpochs};
pub use log::{Appended, PartitionLog};
pub use log_file::{DurableCopy, open_segment};
pub use producer_state::{
    BATCHES_REMEMBERED, Batches, ProducerEntry, ProducerState, RememberedBatch, Verdict,
};
pub use reader::{LogReader, ReadOutcome, WRITEBACK_BYTES_MIN};
pub use recovery::OpenReport;
pub use segment_cache::SegmentCache;
pub use state::{CutMark, SegmentInfo, StateError, StateSnapshot};
pub use tail_cache::TailBudget;
pub use taken::{SegmentTimes, Taken, decode_times, encode_times};
pub use wal_usage::WalUsage;
pub use written_back::WrittenBack;
