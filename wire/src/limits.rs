//! Bounds that both sides of a connection know. What an operator may change is a config key of
//! the broker; these are its defaults and hard ends.

/// Largest gRPC message or peer frame.
pub const MESSAGE_BYTES_MAX: usize = 16 << 20;

/// Largest record batch a topic takes unless it says otherwise (`max_batch_bytes`).
pub const BATCH_BYTES_DEFAULT: usize = 1 << 20;

/// Largest `max_batch_bytes` a topic may set: half a message, so that a batch always travels with room for its envelope.
pub const BATCH_BYTES_MAX: usize = 8 << 20;

/// Largest Raft entry that carries more than one batch.
pub const ENTRY_BYTES_MAX: usize = 1 << 20;

/// Most that one batch may inflate to.
pub const INFLATED_BYTES_MAX: usize = 16 << 20;

/// Most that all batches of one request to write may inflate to: the largest request of well-compressed records, and about a
/// second of work.
pub const INFLATED_REQUEST_BYTES_MAX: usize = 1 << 30;

/// A compressed block may always inflate to this much; beyond it [`INFLATE_RATIO_MAX`] holds.
pub const INFLATE_FLOOR_BYTES: usize = 1 << 20;

/// Most bytes per compressed byte, above [`INFLATE_FLOOR_BYTES`].
pub const INFLATE_RATIO_MAX: usize = 100;

/// Longest topic name, as in Kafka: it must fit in a file name with a suffix.
pub const TOPIC_NAME_LEN_MAX: usize = 249;

/// Most partitions of one topic.
pub const PARTITIONS_MAX: u32 = 10_000;

/// Partitions in which delayed records wait, by the hash of their keys. Clients send those together that wait in one.
pub const SCHEDULE_PARTITIONS: u32 = 12;

/// Most replicas of one partition that any version may allow.
///
/// Kept for programs that name it: brokers of this version allow fewer, and say so.
pub const REPLICATION_FACTOR_MAX: u32 = 9;

/// Connections that a broker accepts.
///
/// Kept for programs that name it: no broker of this version looks at it.
pub const CONNECTIONS_MAX: usize = 10_000;

/// Requests in flight on one connection.
///
/// Kept for programs that name it: no broker of this version looks at it.
pub const IN_FLIGHT_REQUESTS_MAX: usize = 100;

/// Bytes of requests in flight on one connection.
///
/// Kept for programs that name it: no broker of this version looks at it.
pub const IN_FLIGHT_BYTES_MAX: usize = 64 << 20;

/// Longest wait of a fetch.
pub const FETCH_WAIT_MS_MAX: u32 = 60_000;

const _: () = {
    assert!(BATCH_BYTES_DEFAULT <= BATCH_BYTES_MAX, "the default batch size must not exceed the maximum");
    assert!(2 * BATCH_BYTES_MAX <= MESSAGE_BYTES_MAX, "the largest batch must fit in half a message");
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
