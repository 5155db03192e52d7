//! Backups of topics: their records as they are stored, their settings, and where consumer groups and queues are in them.
//!
//! A backup is a name at a [`Store`], a folder or a bucket. It has a *run* for each time that it was made, and each run is a
//! moment that can be restored. Files of records are shared by runs, so a further run only adds what is new.
//!
//! ```text
//! nightly/runs/2026-12-21T02-00-00.000Z-9ab3c2d1.json                      manifest of one run: its topics and their files
//! nightly/records/<topic id>/<partition>/<first>-<end>-<crc>-<tail>.batches   concatenated record batches
//! ```
//!
//! **Invariants:** a file is never changed, and appears whole or not at all. A run is written last: one that was broken off is none,
//! and what it had copied is used by the next. Names carry checksums, so that every flipped bit is found.
//!
//! Everything goes through the public protocol: it needs no access to the brokers' disks.

mod chain;
mod cluster;
mod copy;
mod create;
mod cut;
mod exclusions;
mod groups;
mod layout;
mod manifest;
mod partition;
mod pick;
mod place;
mod places;
mod point_in_time;
mod progress;
mod prune;
mod restore;
mod runs;
mod snapshot;
mod store;
mod verify;
mod write;

pub use cluster::Cluster;
pub use create::{CreateWish, Created, create};
pub use manifest::{
    Compaction, DecidedTransactions, FileCopy, GroupCopy, OffsetCopy, PartitionCopy, ProgressCopy, PushCopy,
    QueueCopy, QueueSettingsCopy, Run, TopicCopy,
};
pub use place::Place;
pub use progress::Progress;
pub use restore::{RestoreWish, Restored, restore};
pub use runs::{KeptRun, Listed, list, runs};
pub use store::{Store, StoreError, Stored};
pub use verify::{Fault, Verified, verify};
