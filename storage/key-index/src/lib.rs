//! The disposable index that maps the keys of compacted topics to offsets.
//!
//! A broker has one [`KeyIndex`], with one table per indexed replica. A table is a write buffer and a list of
//! immutable sorted runs. See `docs/adr/0032-the-key-index-is-sorted-runs.md`.
//!
//! ```text
//! key-index/
//!   manifest   the tables and their runs, as of the last checkpoint
//!   db/        the sled database: the runs that checkpoints write, and small merged runs
//!   N.run      one large merged run
//! ```
//!
//! **Invariant:** sled bypasses [`disk::Disk`], and therefore encryption, so its files contain no key and no
//! value. Keys are hashed with a secret that is stored only in the manifest, which is written through `Disk`.
//!
//! **Invariant:** a missing block is an error, never an absent key, and a block's checksum covers its identity. sled can
//! silently recover an older state, and an operator can restore an older file.
//!
//! **Invariant:** a table that was read from the disk serves no lookup until the caller has found its [`LogAnchor`] in
//! the log. The log may have lost the indexed records, and may have other records at their offsets.

mod block;
mod error;
mod index;
mod manifest;
mod merge;
mod position;
mod recovery;
mod run;
mod run_filter;
mod run_reader;
mod run_store;
mod run_writer;
mod table;

pub use error::KeyIndexError;
pub use index::{KeyChanges, KeyIndex, KeyIndexConfig, KeyIndexSize};
pub use manifest::remove_manifest;
pub use position::MisplacedKeys;
pub use run_store::KeyIndexLocation;
pub use table::{LogAnchor, ReplicaKey, Table, TableId};
