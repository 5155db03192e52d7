//! Protocol limits shared by clients and brokers. For limits that operators can configure on the broker,
//! these constants are the defaults and the hard bounds.

/// Maximum size of a gRPC message or peer frame.
pub const MESSAGE_BYTES_MAX: usize = 16 << 20;

/// Default maximum size of a record batch (the topic setting `max_batch_bytes`).
pub const BATCH_BYTES_DEFAULT: usize = 1 << 20;

/// Upper bound of a topic's `max_batch_bytes`. A record of this size fits in one message even in Base64, which
/// the HTTP API uses.
pub const BATCH_BYTES_MAX: usize = 11 << 20;

/// Maximum size of a Raft entry that contains more than one batch.
pub const ENTRY_BYTES_MAX: usize = 1 << 20;

/// Maximum decompressed size of one batch.
pub const INFLATED_BYTES_MAX: usize = 16 << 20;

/// Maximum total decompressed size of the batches in one produce request. It allows the largest request of
/// well-compressed records, and takes about a second to decompress.
pub const INFLATED_REQUEST_BYTES_MAX: usize = 1 << 30;

/// Decompressed size that is allowed regardless of the compression ratio. Above it, [`INFLATE_RATIO_MAX`]
/// applies.
pub const INFLATE_FLOOR_BYTES: usize = 1 << 20;

/// Maximum ratio of decompressed to compressed size, for output larger than [`INFLATE_FLOOR_BYTES`].
pub const INFLATE_RATIO_MAX: usize = 100;

/// Maximum length of a topic name. As in Kafka, the name plus a suffix must fit in a file name.
pub const TOPIC_NAME_LEN_MAX: usize = 249;

/// Maximum number of partitions per topic.
pub const PARTITIONS_MAX: u32 = 10_000;

/// Number of partitions of the internal topic for delayed records, which are partitioned by key hash. Clients
/// batch delayed records that map to the same partition.
pub const SCHEDULE_PARTITIONS: u32 = 12;

/// Upper bound of the replication factor in any version.
///
/// Retained for source compatibility. Current brokers enforce a lower limit and state it in their error.
pub const REPLICATION_FACTOR_MAX: u32 = 9;

/// Maximum number of connections that a broker accepts.
///
/// Retained for source compatibility. Current brokers do not use it.
pub const CONNECTIONS_MAX: usize = 10_000;

/// Maximum number of in-flight requests per connection.
///
/// Retained for source compatibility. Current brokers do not use it.
pub const IN_FLIGHT_REQUESTS_MAX: usize = 100;

/// Maximum total size of the in-flight requests per connection.
///
/// Retained for source compatibility. Current brokers do not use it.
pub const IN_FLIGHT_BYTES_MAX: usize = 64 << 20;

/// Maximum long-poll duration of a fetch, in milliseconds.
pub const FETCH_WAIT_MS_MAX: u32 = 60_000;

const _: () = {
    assert!(BATCH_BYTES_DEFAULT <= BATCH_BYTES_MAX, "the default batch size must not exceed the maximum");
    assert!(4 * BATCH_BYTES_MAX < 3 * MESSAGE_BYTES_MAX, "the largest batch must fit in a message in Base64");
    assert!(
        BATCH_BYTES_MAX <= INFLATED_BYTES_MAX,
        "the largest uncompressed batch must be within the decompression limit"
    );
    assert!(
        INFLATE_FLOOR_BYTES <= INFLATED_BYTES_MAX,
        "the decompression floor must not exceed the decompression limit"
    );
    assert!(
        INFLATED_BYTES_MAX <= INFLATED_REQUEST_BYTES_MAX,
        "the per-request decompression limit must allow the largest batch"
    );
};

/// A run of at least this many offsets without records is a gap, such as a recovery leaves. Gaps do not count as records.
pub const OFFSET_GAP_MIN: u64 = 1 << 24;
