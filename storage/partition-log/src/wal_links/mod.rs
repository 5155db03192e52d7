//! The WAL files that segments link to, and the release of their bytes that no segment needs.
//!
//! A WAL file holds entries of many partitions, and exists for as long as one segment links to it. Once the WAL has
//! released it, the broker punches holes into the ranges that no segment references. Segments that consist of small
//! extents [copy them](crate::LogReader::copy_from_wal) into their own files instead, and remove their links.
//!
//! **Invariant (I17):** a file gets holes only if all its hard links belong to open segments with intact extent
//! tables. Any other link may need any byte: that of a replica that is not open, of a quarantined one, or of a
//! hard-linked copy of the data directory.
//!
//! Extents must not be copied while references are being collected.

pub(crate) mod extent_table;
mod hole_punching;
pub(crate) mod open_link_cache;
pub(crate) mod segment_links;

pub use self::hole_punching::{HolePunchOutcome, HolePunchScope, WalFileReferences};
pub use self::segment_links::{LinkedWalFiles, SegmentLinks, find_linked_files};
