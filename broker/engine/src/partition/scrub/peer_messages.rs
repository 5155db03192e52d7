//! The RPC with which one replica reads or compares the records of another. The tags never change.

use bytes::Bytes;
use prost::Message;

use super::report::OffsetSpan;

/// The ID of this service in the peer RPC protocol.
pub(super) const REPLICA_READ_SERVICE: u8 = 3;

/// A request without `offsets` and `segment` only exchanges the state of both replicas.
#[derive(Clone, PartialEq, Eq, Message)]
pub(super) struct ReplicaReadRequest {
    #[prost(uint64, tag = "1")]
    pub group: u64,
    #[prost(uint64, tag = "2")]
    pub from_replica: u64,
    #[prost(uint64, tag = "3")]
    pub to_replica: u64,
    /// Whether the sender has a damaged segment.
    #[prost(bool, tag = "4")]
    pub is_damaged: bool,
    /// Requests the first batches of these offsets.
    #[prost(message, optional, tag = "5")]
    pub offsets: Option<OffsetSpan>,
    /// Requests only the header of each batch, which includes the checksum of its records.
    #[prost(bool, tag = "6")]
    pub headers_only: bool,
    /// Asks whether the replica has written the same bytes.
    #[prost(message, optional, tag = "7")]
    pub segment: Option<SegmentChecksum>,
    /// An offset in each remote object that the sender has found damaged.
    #[prost(uint64, repeated, tag = "8")]
    pub remote_suspects: Vec<u64>,
    /// Asks the leader of a work topic to remove its settled records first, which the sender is about to erase.
    #[prost(bool, tag = "9")]
    pub removes_settled_records: bool,
}

/// The CRC-32C of the first `len` bytes of a segment.
#[derive(Clone, Copy, PartialEq, Eq, Message)]
pub(super) struct SegmentChecksum {
    #[prost(uint64, tag = "1")]
    pub base: u64,
    #[prost(uint64, tag = "2")]
    pub len: u64,
    #[prost(fixed32, tag = "3")]
    pub crc: u32,
}

/// The bounds of a compaction round.
#[derive(Clone, Copy, PartialOrd, PartialEq, Eq, Message)]
pub(super) struct CompactionStage {
    #[prost(uint64, tag = "1")]
    pub end: u64,
    #[prost(uint64, tag = "2")]
    pub tombstone_end: u64,
}

/// The state of a replica, and the requested batches.
#[derive(Clone, PartialEq, Eq, Message)]
pub(super) struct ReplicaReadResponse {
    /// Whether the replica has any damaged segment.
    #[prost(bool, tag = "1")]
    pub is_damaged: bool,
    #[prost(uint64, tag = "2")]
    pub log_start: u64,
    #[prost(uint64, tag = "3")]
    pub local_start: u64,
    /// The log end offset as of `applied_index`.
    #[prost(uint64, tag = "4")]
    pub log_end: u64,
    #[prost(uint64, tag = "5")]
    pub applied_index: u64,
    /// The batches are compacted at least this far.
    #[prost(message, required, tag = "6")]
    pub compacted: CompactionStage,
    /// The batches are compacted at most this far.
    #[prost(message, required, tag = "7")]
    pub compaction_target: CompactionStage,
    /// The end of the offsets that were read. Not set if the first offset is not in the local segments.
    #[prost(uint64, optional, tag = "8")]
    pub range_end: Option<u64>,
    /// False if those offsets are damaged.
    #[prost(bool, tag = "9")]
    pub is_intact: bool,
    /// True if the batches are from a segment that is known to be altered.
    #[prost(bool, tag = "10")]
    pub is_altered: bool,
    #[prost(bytes = "bytes", repeated, tag = "11")]
    pub batches: Vec<Bytes>,
    #[prost(bool, tag = "12")]
    pub has_segment: bool,
    /// The end of the segment that was read. Older brokers do not set it.
    #[prost(uint64, optional, tag = "13")]
    pub segment_end: Option<u64>,
}
