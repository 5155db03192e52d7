//! The objects in which tiered storage keeps a partition's records.
//!
//! ```text
//! <cluster id>/<topic id>/<partition>/<base offset>-<next offset>-<upload id>/000000
//!                                                                            /000001
//!                                                                            /index
//! <cluster id>/<topic id>/descriptions/topic
//!                                     /partition-<partition>
//! <cluster id>/keys/<root key id>-<id of the newest key>
//! ```
//!
//! A remote segment consists of chunks, which hold whole batches as consumers receive them, and a
//! [`SegmentIndex`]. The partition's replicated state has the checksum of the index, and the index has the
//! checksum of each chunk. The version of the index is the version of the whole segment.
//!
//! **Invariant:** the plaintext of a segment's object never changes. Every upload has its own ID, and a repeated
//! request or a repair writes the same plaintext.

mod descriptions;
mod download_cache;
mod object_encoding;
mod object_names;
mod read_error;
mod reader;
mod segment_index;
mod segment_listing;
mod segment_writer;

pub use descriptions::{
    RemotePartitionDescription, RemoteTopicDescription, decode_description, description_object,
    descriptions_dir, encode_description,
};
pub use download_cache::TaskSpawner;
pub use object_encoding::{
    EncodedObject, ObjectError, SealingKey, decode_object, decrypt_object, describe_object_error,
    encode_object, require_sealed,
};
pub use object_names::{SegmentName, is_segment_object, keys_dir, partition_dir, topic_dir};
pub use read_error::{PendingDownload, RemoteReadError};
pub use reader::time_lookup::TimeLookup;
pub use reader::{DownloadObserver, RemoteLogReader, RemotePartition};
pub use segment_index::{ChunkInfo, SegmentIndex};
pub use segment_listing::SegmentListing;
pub use segment_writer::{CHUNK_BYTES, SegmentWriter};
