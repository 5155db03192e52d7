//! The disposable index that maps the keys of compacted topics to offsets.
//!
//! A broker has one [`KeyIndex`], with one table per indexed replica. The log is the only copy of the data, so
//! the response to every problem is to delete the index and build it again.
//!
//! ```text
//! key-index/
//!   db/       the sled database: buckets of key hashes and offsets
//!   marker    the tables and the write buffer; written by a clean shutdown, and removed at startup
//! ```
//!
//! **Invariant:** sled bypasses [`disk::Disk`], and therefore encryption, so its files contain no key and no
//! value. Keys are hashed with a secret that is stored only in the marker, which is written through `Disk`.
//!
//! **Invariant:** a database is reused only if it has a marker, and its entries match the digest in that
//! marker. sled can silently recover an older state from a corrupt file.

mod bucket;
mod bucket_store;
mod error;
mod index;
mod marker;

pub use error::KeyIndexError;
pub use index::{KeyChanges, KeyIndex, KeyIndexConfig, KeyIndexLocation, KeyIndexSize};
pub use marker::{MisplacedKeys, ReplicaKey, Table, TableId};
