//! The table of all error codes, from which `docs/errors.md` is generated.

/// gRPC status numbers, as in <https://grpc.github.io/grpc/core/md_doc_statuscodes.html>.
mod grpc {
    pub(super) const INVALID_ARGUMENT: i32 = 3;
    pub(super) const DEADLINE_EXCEEDED: i32 = 4;
    pub(super) const NOT_FOUND: i32 = 5;
    pub(super) const ALREADY_EXISTS: i32 = 6;
    pub(super) const PERMISSION_DENIED: i32 = 7;
    pub(super) const RESOURCE_EXHAUSTED: i32 = 8;
    pub(super) const FAILED_PRECONDITION: i32 = 9;
    pub(super) const ABORTED: i32 = 10;
    pub(super) const OUT_OF_RANGE: i32 = 11;
    pub(super) const UNIMPLEMENTED: i32 = 12;
    pub(super) const INTERNAL: i32 = 13;
    pub(super) const UNAVAILABLE: i32 = 14;
    pub(super) const DATA_LOSS: i32 = 15;
    pub(super) const UNAUTHENTICATED: i32 = 16;
}

/// Defines `ErrorCode`. Each entry gives the variant, code and name; the gRPC, HTTP and Kafka codes; whether
/// a retry may succeed; whether the request is guaranteed to have had no effect; the title, cause and next
/// step, which must not be specific to any client; and optionally a helpful `altair-cli` command.
macro_rules! errors {
    (@command) => { None };
    (@command $command:literal) => { Some($command) };
    ($($variant:ident: $code:literal, $name:literal, $grpc:ident, http $http:literal, kafka $kafka:literal,
       retriable $retriable:literal, definite $definite:literal,
       $title:literal, $cause:literal, $next:literal $(, run $command:literal)?;)+) => {
        /// Identifies an error. The codes are the same in every interface.
        #[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
        #[non_exhaustive]
        pub enum ErrorCode {
            $(#[doc = concat!($code, ": ", $title, ".")] $variant,)+
        }

        impl ErrorCode {
            /// All error codes, in numerical order.
            pub const ALL: &[Self] = &[$(Self::$variant,)+];

            /// Stable code, for example `ALT-2107`.
            #[must_use]
            pub const fn code(self) -> &'static str {
                match self { $(Self::$variant => $code,)+ }
            }

            /// Name in snake case, for example `not_leader`.
            #[must_use]
            pub const fn name(self) -> &'static str {
                match self { $(Self::$variant => $name,)+ }
            }

            /// The numeric gRPC status code.
            #[must_use]
            pub const fn grpc_code(self) -> i32 {
                match self { $(Self::$variant => grpc::$grpc,)+ }
            }

            /// HTTP status.
            #[must_use]
            pub const fn http_status(self) -> u16 {
                match self { $(Self::$variant => $http,)+ }
            }

            /// Error number of the Kafka protocol, <https://kafka.apache.org/protocol#protocol_error_codes>.
            #[must_use]
            pub const fn kafka_number(self) -> i16 {
                match self { $(Self::$variant => $kafka,)+ }
            }

            /// Returns true if the same request may succeed later or on another broker.
            #[must_use]
            pub const fn retriable(self) -> bool {
                match self { $(Self::$variant => $retriable,)+ }
            }

            /// Returns true if the request is guaranteed to have had no effect, and false if it may have
            /// taken effect.
            #[must_use]
            pub const fn definite(self) -> bool {
                match self { $(Self::$variant => $definite,)+ }
            }

            /// A short summary of the error.
            #[must_use]
            pub const fn title(self) -> &'static str {
                match self { $(Self::$variant => $title,)+ }
            }

            /// An explanation of what causes the error.
            #[must_use]
            pub const fn cause(self) -> &'static str {
                match self { $(Self::$variant => $cause,)+ }
            }

            /// The default advice for fixing the error, used when an error has no hint of its own.
            #[must_use]
            pub const fn next_step(self) -> &'static str {
                match self { $(Self::$variant => $next,)+ }
            }

            /// An `altair-cli` command that helps to diagnose or fix the error. `<topic>` and `<group>` are
            /// placeholders for names.
            #[must_use]
            pub const fn command(self) -> Option<&'static str> {
                match self { $(Self::$variant => errors!(@command $($command)?),)+ }
            }

            /// The long text of `altair-cli error`: cause, next step and command.
            #[must_use]
            pub const fn help(self) -> &'static str {
                match self {
                    $(Self::$variant => concat!($cause, "\n\nNext: ", $next, "." $(, "\nRun: ", $command)?),)+
                }
            }
        }
    };
}

errors! {
    InvalidRequest: "ALT-1001", "invalid_request", INVALID_ARGUMENT, http 400, kafka 42, retriable false, definite true,
        "invalid request",
        "A request field is missing, is out of range, or conflicts with another field.",
        "add the missing field, set the value within its allowed range, or remove one of the \
             conflicting fields, then resend the request";
    RequestTooLarge: "ALT-1002", "request_too_large", RESOURCE_EXHAUSTED, http 413, kafka 10, retriable false, definite true,
        "request or response too large",
        "The request or response is larger than limits.message_bytes (16 MiB by default).",
        "split the request into smaller ones, or request fewer records or bytes at a time";
    UnsupportedVersion: "ALT-1003", "unsupported_version", UNIMPLEMENTED, http 501, kafka 35, retriable false, definite true,
        "unsupported API or API version",
        "The client and the broker run different versions, and one uses an API that the other does not \
             support.",
        "upgrade the client or the broker, whichever is older", run "altair-cli broker list -o wide";
    Timeout: "ALT-1004", "timeout", DEADLINE_EXCEEDED, http 504, kafka 7, retriable true, definite true,
        "request timed out without taking effect",
        "The request timed out while waiting, for example for a leader or in a request queue. Nothing \
             was changed.",
        "retry the request; if timeouts persist, restart any brokers that are down, or increase the \
             timeout if the cluster is healthy", run "altair-cli cluster status";
    NotSupported: "ALT-1005", "not_supported", UNIMPLEMENTED, http 501, kafka 42, retriable false, definite true,
        "feature not supported by this cluster",
        "Some brokers run an older version, a rolling upgrade has not been finalized, or this version \
             does not support the option.",
        "upgrade all brokers and finalize the upgrade, or omit the option", run "altair-cli cluster upgrade status";

    LoginRequired: "ALT-1101", "login_required", UNAUTHENTICATED, http 401, kafka 58, retriable false, definite true,
        "authentication required",
        "The cluster requires authentication, and the request has no credentials.",
        "log in with a username and password, or with a token", run "altair-cli user whoami";
    LoginFailed: "ALT-1102", "login_failed", UNAUTHENTICATED, http 401, kafka 58, retriable false, definite true,
        "authentication failed",
        "The username or password is wrong, or the token has been altered, has expired, or belongs to \
             a deleted user.",
        "correct the username and password, or use a new token";
    LoginExpired: "ALT-1103", "login_expired", UNAUTHENTICATED, http 401, kafka 58, retriable true, definite true,
        "session expired",
        "A session ends after 12 hours, or when the user's password is changed or the user is deleted.",
        "log in again (the Rust SDK does this automatically)";
    Denied: "ALT-1104", "denied", PERMISSION_DENIED, http 403, kafka 29, retriable false, definite true,
        "permission denied",
        "No ACL allows the operation, or an ACL denies it. This error is returned whether or not the \
             topic or group exists.",
        "ask an administrator to add an ACL that grants the permission, or to remove the ACL that \
             denies it";
    UserExists: "ALT-1105", "user_exists", ALREADY_EXISTS, http 409, kafka 42, retriable false, definite true,
        "user already exists",
        "A user with this name already exists, and usernames must be unique.",
        "choose a different name, or update the existing user";
    UnknownUser: "ALT-1106", "unknown_user", NOT_FOUND, http 404, kafka 42, retriable false, definite true,
        "user, ACL or API token not found",
        "The user, ACL or API token was never created or has been deleted.",
        "correct the name or ID, or create the user, ACL or API token first", run "altair-cli user list";
    QuotaExceeded: "ALT-1107", "quota_exceeded", RESOURCE_EXHAUSTED, http 429, kafka 89, retriable true, definite true,
        "quota exceeded",
        "The user, client ID or topic has reached its quota for bytes, requests or connections.",
        "retry after the delay given in the response (the SDKs do this automatically), or ask an \
             administrator to raise the quota", run "altair-cli quota list";
    UnknownTopic: "ALT-2001", "unknown_topic", NOT_FOUND, http 404, kafka 3, retriable false, definite true,
        "topic not found",
        "The topic was never created or has been deleted, or its name is misspelled. A broker with \
             stale metadata may not know about a new topic yet.",
        "correct the topic name, or create the topic", run "altair-cli topic list";
    UnknownPartition: "ALT-2002", "unknown_partition", NOT_FOUND, http 404, kafka 3, retriable false, definite true,
        "partition not found",
        "The topic has no partition with this number. Partitions are numbered from 0, so a topic with \
             10 partitions has partitions 0 to 9.",
        "use a partition number lower than the topic's partition count", run "altair-cli partition list <topic>";
    UnknownBroker: "ALT-2003", "unknown_broker", NOT_FOUND, http 404, kafka 102, retriable false, definite true,
        "broker not found",
        "No broker with this ID has ever joined the cluster.",
        "use the ID of a broker in the cluster", run "altair-cli broker list";
    UnknownJob: "ALT-2004", "unknown_job", NOT_FOUND, http 404, kafka 42, retriable false, definite true,
        "job not found",
        "No replica reassignment job has this ID. Only the 100 most recently finished jobs are retained.",
        "list the jobs and use one of the listed IDs", run "altair-cli job list --all";
    TopicExists: "ALT-2101", "topic_exists", ALREADY_EXISTS, http 409, kafka 36, retriable false, definite true,
        "topic already exists",
        "A topic with this name already exists, and topic names must be unique.",
        "choose a different name, or update the existing topic", run "altair-cli topic describe <topic>";
    InvalidTopicName: "ALT-2102", "invalid_topic_name", INVALID_ARGUMENT, http 400, kafka 17, retriable false, definite true,
        "invalid topic name",
        "A topic name must have 1 to 249 characters from a–z, A–Z, 0–9, '.', '_' and '-', and cannot \
             be '.' or '..'. Some names that start with '__', such as __consumer_offsets, are reserved for \
             internal topics.",
        "choose a valid name, such as orders.eu-1";
    InvalidPartitionCount: "ALT-2103", "invalid_partition_count", INVALID_ARGUMENT, http 400, kafka 37, retriable false, definite true,
        "invalid partition count",
        "The partition count is out of range or lower than the topic's current count, or the new partitions \
         would exceed a broker's replica limit (limits.replicas).",
        "choose a count from 1 to 10,000 that is not lower than the current count; at the replica \
             limit, delete unused topics or add brokers";
    InvalidReplicationFactor: "ALT-2104", "invalid_replication_factor", INVALID_ARGUMENT, http 400, kafka 38, retriable false, definite true,
        "invalid replication factor",
        "The replication factor must be between 1 and 7. Odd values are recommended: 3 replicas \
             tolerate one broker failure and 5 tolerate two, but 4 still tolerate only one.",
        "choose a replication factor from 1 to 7, typically 3";
    InvalidConfig: "ALT-2105", "invalid_config", INVALID_ARGUMENT, http 400, kafka 40, retriable false, definite true,
        "invalid configuration",
        "The setting named in the message is unknown, or its value has the wrong type or is out of \
             range.",
        "use a setting and value listed in docs/topics.md for topics, or in docs/config.md for brokers";
    Conflict: "ALT-2106", "conflict", ABORTED, http 409, kafka 42, retriable true, definite true,
        "conflict with a concurrent change",
        "The resource has changed since the request was prepared, or another change to it is in \
             progress.",
        "wait for any change in progress to finish, reload the current state, and retry if the change \
             is still needed";
    NotEnoughBrokers: "ALT-2107", "not_enough_brokers", FAILED_PRECONDITION, http 409, kafka 38, retriable true, definite true,
        "not enough brokers for the replication factor",
        "Each replica of a partition must be placed on a different live broker, and too few brokers \
             are available.",
        "start more brokers, or choose a lower replication factor", run "altair-cli broker list";
    TopicProtected: "ALT-2108", "topic_protected", FAILED_PRECONDITION, http 409, kafka 44, retriable false, definite true,
        "topic is protected",
        "A protected topic cannot be deleted or changed to retain fewer records.",
        "confirm that the records are no longer needed, then remove the protection and retry", run "altair-cli topic update <topic> --unprotect";
    ResourceOwned: "ALT-2109", "resource_owned", FAILED_PRECONDITION, http 409, kafka 44, retriable false, definite true,
        "resource has another owner",
        "The resource files of another owner have claimed the resource.",
        "remove the resource from your files, or have its owner release it";
    UnknownSchema: "ALT-2201", "unknown_schema", NOT_FOUND, http 404, kafka 42, retriable false, definite true,
        "unknown schema",
        "The schema registry has no such subject, version or schema id, or the user has no permission to read \
             any subject that contains this schema.",
        "check the subject name or id, or register the schema", run "altair-cli schema list";
    IncompatibleSchema: "ALT-2202", "incompatible_schema", FAILED_PRECONDITION, http 409, kafka 42, retriable false, definite true,
        "incompatible schema",
        "The new schema differs from the subject's earlier versions in a way that the subject's compatibility level forbids.",
        "change the schema, or the subject's compatibility level";
    InvalidSchema: "ALT-2203", "invalid_schema", INVALID_ARGUMENT, http 422, kafka 42, retriable false, definite true,
        "invalid schema",
        "The schema cannot be parsed, is too large, or has a reference that cannot be resolved.",
        "correct the schema, and register the schemas that it references first";
    SchemaConflict: "ALT-2204", "schema_conflict", FAILED_PRECONDITION, http 409, kafka 42, retriable false, definite true,
        "schema registry conflict",
        "The schema registry rejected the change for one of these reasons: the registry or subject mode \
         (such as READONLY) forbids the change, an imported id or version is already in use, another schema \
         references the version, the version must be soft-deleted first, or the registry is full.",
        "resolve the conflict that the message names, then retry";

    UnknownMirror: "ALT-2301", "unknown_mirror", NOT_FOUND, http 404, kafka 42, retriable false, definite true,
        "unknown mirror",
        "This cluster has no mirror with this name. A mirror exists only in its target cluster, which is \
         the cluster that holds the copies.",
        "check the mirror name, and send the request to the target cluster", run "altair-cli mirror list";
    MirrorSource: "ALT-2302", "mirror_source", FAILED_PRECONDITION, http 400, kafka 42, retriable false, definite true,
        "cannot use the mirror's source cluster",
        "The source cluster (the cluster that the mirror copies from) is unreachable, rejects the \
         credentials, has an unexpected cluster ID, or already mirrors one of the topics from this cluster.",
        "check the mirror's source addresses, credentials and TLS settings";
    MirrorConflict: "ALT-2303", "mirror_conflict", FAILED_PRECONDITION, http 409, kafka 42, retriable false, definite true,
        "request conflicts with the mirror's state",
        "The mirror's current state does not allow the request, a mirror with this name already exists, or \
         the switchover was cancelled.",
        "check the status of the mirror", run "altair-cli mirror list";

    CorruptBatch: "ALT-3001", "corrupt_batch", DATA_LOSS, http 422, kafka 2, retriable false, definite true,
        "corrupt record batch",
        "The batch was corrupted in transit or encoded incorrectly: its checksum, record count or \
             lengths do not match its contents.",
        "resend the records; if the error persists, upgrade or fix the client library that encodes them";
    InvalidRecord: "ALT-3002", "invalid_record", INVALID_ARGUMENT, http 400, kafka 87, retriable false, definite true,
        "invalid record",
        "The topic or broker version does not accept the record, for example because the record has \
         unsupported transactional attributes, or has neither a key nor a partition where one is required.",
        "set a key or partition if one is required, or remove the unsupported attribute, then resend \
             the record";
    RecordTooLarge: "ALT-3003", "record_too_large", INVALID_ARGUMENT, http 413, kafka 10, retriable false, definite true,
        "record or batch too large",
        "The batch is larger than the topic's max_batch_bytes (1 MiB by default, at most 11 MiB). The limit \
         applies to the compressed size. Altair's own clients do not compress a batch above 1 MiB that \
         would shrink to less than a hundredth, so its full size counts.",
        "send smaller batches or records, or raise the topic's max_batch_bytes", run "altair-cli topic describe <topic>";
    UnsupportedCompression: "ALT-3004", "unsupported_compression", INVALID_ARGUMENT, http 415, kafka 76, retriable false, definite true,
        "unsupported compression type",
        "The batch uses a compression codec that the broker does not support.",
        "set the producer's compression to gzip, snappy, lz4, zstd or none";
    NotEnoughReplicas: "ALT-3005", "not_enough_replicas", UNAVAILABLE, http 503, kafka 19, retriable true, definite true,
        "not enough in-sync replicas",
        "Too many replicas of the partition are down, lagging or out of disk space. Either fewer \
             replicas are in sync than the topic's min_insync_replicas requires, or the partition has lost \
             its majority. Without a majority, the partition rejects all writes, and lowering \
             min_insync_replicas cannot help.",
        "restart the brokers that are down and free space on full disks, after which writes resume \
             automatically; lowering min_insync_replicas helps only if the partition still has a majority", run "altair-cli cluster status";
    OutcomeUnknown: "ALT-3006", "outcome_unknown", DEADLINE_EXCEEDED, http 504, kafka 7, retriable true, definite false,
        "request outcome unknown",
        "The request timed out, or the leader failed, before the outcome was known. The request may \
             have taken effect or may still do so.",
        "check whether the request took effect, and retry only if it did not; an idempotent producer \
             can retry safely without checking";
    OutOfOrderSequence: "ALT-3007", "out_of_order_sequence", ABORTED, http 409, kafka 45, retriable false, definite true,
        "out-of-order sequence number",
        "An idempotent producer's batches must arrive in sequence in each partition, and an earlier \
             batch failed or was lost.",
        "request a new producer ID and resend the records (the Rust SDK does this automatically)";
    ProducerFenced: "ALT-3008", "producer_fenced", ABORTED, http 409, kafka 47, retriable false, definite true,
        "producer fenced",
        "A newer instance of the producer has taken over, or the producer's transaction was aborted, either \
         explicitly or by the transaction timeout.",
        "close this producer; if it is the instance that should be running, restart it";
    UnknownProducer: "ALT-3009", "unknown_producer", FAILED_PRECONDITION, http 409, kafka 59, retriable false, definite true,
        "producer state expired",
        "The producer was idle for so long that the partition discarded the producer's sequence numbers. \
         The partition can no longer detect duplicates from this producer. The error also occurs if the \
         producer reuses sequence numbers for different records, for example after a restore.",
        "request a new producer ID (the Rust SDK does this automatically)";
    DuplicateSequence: "ALT-3010", "duplicate_sequence", ALREADY_EXISTS, http 409, kafka 46, retriable false, definite true,
        "duplicate batch with unknown offset",
        "The batch has already been written, but its offset is no longer known because the partition \
             tracks only the last 16 batches of each producer.",
        "treat the records as written and do not resend them";
    KeyReused: "ALT-3011", "idempotency_key_reused", FAILED_PRECONDITION, http 422, kafka 42, retriable false, definite true,
        "idempotency key reused with different records",
        "Different records were already written with this idempotency key. The records in this request \
             were not written.",
        "use a new idempotency key for each new request, and reuse a key only to retry the same request";
    TransactionNotOpen: "ALT-3012", "transaction_not_open", ABORTED, http 409, kafka 48, retriable false, definite true,
        "no open transaction",
        "The transaction has already ended, or it was aborted because it exceeded the transaction \
             timeout.",
        "begin a new transaction and resume consuming from the last committed offsets";
    OffsetUndecided: "ALT-3013", "offset_undecided", UNAVAILABLE, http 503, kafka 88, retriable true, definite true,
        "offset commit pending in an open transaction",
        "A producer has committed this offset as part of a transaction that is still open, so the \
             committed offset may change.",
        "retry after the transaction has committed, aborted or timed out";
    SchemaViolation: "ALT-3014", "schema_violation", INVALID_ARGUMENT, http 400, kafka 87, retriable false, definite true,
        "record violates the schema",
        "The topic validates records against the schema registry. A key or value has no schema id, has an \
         id that is not registered under the topic's subject, or does not conform to its schema. The whole \
         batch is rejected.",
        "serialize the record with a schema that is registered under the topic's subject", run "altair-cli topic describe <topic>";
    TopicReadOnly: "ALT-3015", "topic_read_only", FAILED_PRECONDITION, http 409, kafka 44, retriable false, definite true,
        "topic is read-only",
        "The topic is a mirrored copy of a topic in another cluster, was made read-only (sealed) by a \
         mirror switchover, or is a former copy that is no longer mirrored. Clients can read the topic, \
         but cannot write to it or change it.",
        "send writes to the cluster in which the topic is writable", run "altair-cli mirror list";
    ConditionFailed: "ALT-3016", "condition_failed", FAILED_PRECONDITION, http 412, kafka 42, retriable false, definite true,
        "write condition not met",
        "The conditional write required the key's newest record to have a given offset, or required the key \
         to exist or not to exist, and that condition was false. The record was not written.",
        "read the key again, and repeat the write with the offset of its newest record";
    InvalidTimestamp: "ALT-3017", "invalid_timestamp", INVALID_ARGUMENT, http 400, kafka 32, retriable false, definite true,
        "record timestamp out of range",
        "A record's timestamp is further from the broker's clock than the topic's \
         message.timestamp.before.max.ms or message.timestamp.after.max.ms allows.",
        "correct the timestamp or the producer's clock, or raise the topic's limit";

    OffsetOutOfRange: "ALT-4001", "offset_out_of_range", OUT_OF_RANGE, http 416, kafka 1, retriable false, definite true,
        "offset out of range",
        "The records at this offset were deleted by retention or a purge, or the offset is beyond the \
             end of the log.",
        "seek to the earliest or latest offset of the partition", run "altair-cli partition list <topic>";
    NotReady: "ALT-4002", "not_ready", UNAVAILABLE, http 503, kafka 78, retriable true, definite true,
        "replica not ready",
        "After a restart or leader change, the replica is still catching up and does not yet know its \
             high watermark.",
        "retry after a short delay";
    UnknownKey: "ALT-4003", "unknown_key", NOT_FOUND, http 404, kafka 42, retriable false, definite true,
        "key not found",
        "The partition has no record with this key. The key was never written, a tombstone deleted the key, \
         or retention removed the record.",
        "check the key; if it was written to a different partition before key_index was enabled on the \
         topic, specify that partition";
    NoKeyIndex: "ALT-4004", "no_key_index", FAILED_PRECONDITION, http 409, kafka 42, retriable false, definite true,
        "topic has no key index",
        "Key lookups, and puts and deletes by key (including conditional writes), need a compacted topic \
         with the setting key_index=true.",
        "set key_index=true on the topic, and cleanup_policy=compact if it is not compacted yet",
        run "altair-cli topic describe <topic>";

    NotLeader: "ALT-5001", "not_leader", UNAVAILABLE, http 421, kafka 6, retriable true, definite true,
        "broker is not the partition leader",
        "Leadership moves when brokers stop, fail or restart. The error includes the current leader if \
             it is known.",
        "send the request to the current leader (Kafka clients and the Rust SDK do this automatically)";
    NoLeader: "ALT-5002", "no_leader", UNAVAILABLE, http 503, kafka 5, retriable true, definite true,
        "partition has no leader",
        "A leader election is in progress, or a majority of the partition's replicas is unavailable.",
        "retry after a short delay; if the error persists, restart the brokers that are down; if those \
         brokers are permanently lost, recover the partition from the remaining replicas", run "altair-cli topic describe <topic>";
    FencedLeaderEpoch: "ALT-5003", "fenced_leader_epoch", FAILED_PRECONDITION, http 409, kafka 74, retriable true, definite true,
        "stale leader epoch",
        "The partition leader has changed since the client last refreshed its metadata.",
        "refresh the metadata and retry (Kafka clients and the Rust SDK do this automatically)";
    UnknownLeaderEpoch: "ALT-5004", "unknown_leader_epoch", UNAVAILABLE, http 503, kafka 75, retriable true, definite true,
        "unknown leader epoch",
        "The client's leader epoch is newer than the broker's, because the broker has not yet learned \
             of the latest leader change.",
        "retry after a short delay";
    NotReplica: "ALT-5005", "not_replica", UNAVAILABLE, http 421, kafka 6, retriable true, definite true,
        "broker does not host the partition",
        "This broker has no replica of the partition. The replicas are on other brokers.",
        "refresh the metadata and send the request to a broker that hosts a replica (Kafka clients and \
             the Rust SDK do this automatically)";
    NotController: "ALT-5006", "not_controller", UNAVAILABLE, http 421, kafka 41, retriable true, definite true,
        "broker is not the controller",
        "Topic and broker changes are handled by the controller (the leader of the metadata quorum), and \
         another broker has just become the controller.",
        "retry after a short delay";
    NoQuorum: "ALT-5007", "no_quorum", UNAVAILABLE, http 503, kafka 8, retriable true, definite true,
        "metadata quorum unavailable",
        "A majority of the brokers that form the metadata quorum (the voters) is down or unreachable. \
         Partitions may keep working, but \
             topics and brokers cannot be changed.",
        "restart the brokers that are down or restore network connectivity; if those brokers are \
         permanently lost, recover the cluster from the remaining brokers", run "altair-cli broker list";
    WrongCluster: "ALT-5008", "wrong_cluster", FAILED_PRECONDITION, http 409, kafka 104, retriable false, definite true,
        "cluster ID mismatch",
        "This broker contacted a broker whose cluster ID differs from the cluster ID in this broker's data \
         directory. Joining would mix the data of two clusters.",
        "point cluster.seeds and storage.data_dir at the same cluster; to join as a new broker, use an \
             empty data directory";
    ShuttingDown: "ALT-5009", "shutting_down", UNAVAILABLE, http 503, kafka 8, retriable true, definite true,
        "broker is shutting down",
        "The broker is transferring its partition leaderships and does not accept new requests.",
        "send the request to another broker (the SDKs do this automatically)";
    Draining: "ALT-5010", "draining", FAILED_PRECONDITION, http 409, kafka 8, retriable true, definite true,
        "broker is draining",
        "The broker is being taken out of service and does not accept new replicas or leaderships.",
        "choose a broker that is not draining";
    Unavailable: "ALT-5011", "unavailable", UNAVAILABLE, http 503, kafka 8, retriable true, definite true,
        "service unavailable",
        "A component that the request needs, named in the message, is starting, stopping or unreachable.",
        "retry after a short delay; if the error persists, restart any brokers that are down", run "altair-cli cluster status";
    Overloaded: "ALT-5012", "overloaded", RESOURCE_EXHAUSTED, http 429, kafka 89, retriable true, definite true,
        "broker overloaded",
        "The broker is applying backpressure because an internal queue, the broker's memory or the \
         write-ahead log is full.",
        "retry after the delay given in the response; if the error persists, add brokers or \
             partitions, or reduce the request rate";

    StorageFull: "ALT-6001", "storage_full", RESOURCE_EXHAUSTED, http 507, kafka 56, retriable true, definite true,
        "broker is out of disk space or file descriptors",
        "Free disk space is below the configured minimum, so the broker rejects writes until space is \
         freed. Reads still work. Alternatively, the broker has reached its open-file limit, so a partition \
         cannot open a file. In that case, other partitions keep working.",
        "free disk space, reduce topic retention or enlarge the disk; if the error mentions open \
             files, raise the limit (`ulimit -n`, or `LimitNOFILE=` in systemd) and restart the broker", run "altair-cli partition list";
    StorageFault: "ALT-6002", "storage_fault", INTERNAL, http 500, kafka 56, retriable true, definite false,
        "broker disk failure",
        "A disk write, read or fsync failed. After a failed fsync the contents of the disk are \
             unknown, so the broker stops. Replicas on other brokers are not affected.",
        "find the I/O error at the end of the broker's log, repair or replace the disk, and restart \
             the broker";
    DirectoryLocked: "ALT-6003", "directory_locked", FAILED_PRECONDITION, http 409, kafka 56, retriable false, definite true,
        "data directory is locked",
        "Another process is using this data directory. Sharing it would corrupt the data.",
        "stop the other process, or use a different data directory";
    InvalidDataDirectory: "ALT-6004", "invalid_data_directory", FAILED_PRECONDITION, http 409, kafka 56, retriable false, definite true,
        "invalid data directory",
        "The directory does not exist, is not an Altair data directory, or was written by an \
             incompatible version.",
        "correct the path, or use the Altair version that wrote the directory";
    EncryptionKey: "ALT-6005", "encryption_key", FAILED_PRECONDITION, http 409, kafka 56, retriable false, definite true,
        "encryption key is missing or unusable",
        "The broker cannot read its root keys (master keys), no root key matches the data directory, keys \
         are configured for an unencrypted directory, or the directory's keyring file is corrupt. Nothing \
         was changed.",
        "provide the key that the message names in encryption.keys_file, encryption.keys or \
             encryption.keys_command";
    RemoteStorageUnavailable: "ALT-6006", "remote_storage_unavailable", UNAVAILABLE, http 503, kafka 56, retriable true, definite true,
        "remote storage is unavailable",
        "The request needs the remote storage of a tiered topic, but the storage is unreachable, rejects the \
         broker or is not this cluster's, or an object in it is missing or corrupt. Producing and reading \
         local records still work.",
        "retry from the same offset; if the error persists, correct remote_storage.url or the broker's \
             credentials, or restore the object that the message names", run "altair-cli explain";

    ConnectionFailed: "ALT-7001", "connection_failed", UNAVAILABLE, http 503, kafka 13, retriable true, definite true,
        "cannot connect to the cluster",
        "No broker is listening at the given addresses, or a firewall blocks the connection.",
        "correct the broker addresses, start the broker, or allow its port through the firewall";
    ConnectionLost: "ALT-7002", "connection_lost", UNAVAILABLE, http 503, kafka 13, retriable true, definite false,
        "connection lost during a request",
        "The request was sent, but the connection failed before a response arrived.",
        "check whether the request took effect, and retry only if it did not; an idempotent producer \
             can retry safely without checking";
    DeliveryExpired: "ALT-7003", "delivery_expired", DEADLINE_EXCEEDED, http 504, kafka 7, retriable false, definite true,
        "record delivery timed out",
        "The record was not written before the delivery timeout: every attempt failed without effect, \
             or the record never left the producer's buffer.",
        "fix the last error, which is given as the reason, and resend the record; if the cluster is \
             only slow, raise the producer's delivery_timeout_ms", run "altair-cli cluster status";
    BufferFull: "ALT-7004", "buffer_full", RESOURCE_EXHAUSTED, http 429, kafka 89, retriable true, definite true,
        "producer buffer is full",
        "The application is producing records faster than the cluster accepts them.",
        "produce more slowly, wait for pending deliveries, or raise the producer's buffer_bytes";
    ClientClosed: "ALT-7005", "client_closed", FAILED_PRECONDITION, http 409, kafka 42, retriable false, definite true,
        "client is closed",
        "The producer, consumer or client was used after it had been closed.",
        "create a new producer, consumer or client";
    LocalIo: "ALT-7006", "local_io", FAILED_PRECONDITION, http 500, kafka -1, retriable false, definite true,
        "local I/O error",
        "A file or stream on the machine that runs the command could not be read or written. The error \
             does not come from the cluster.",
        "correct the path, or grant the current user permission to access it";
    InvalidHistory: "ALT-7007", "invalid_history", INVALID_ARGUMENT, http 400, kafka 42, retriable false, definite true,
        "invalid verification history",
        "A history file (the log of requests and responses from a verification run) is missing, \
         incomplete, modified or truncated, or it was recorded by a \
             different version.",
        "provide the complete, unmodified history files of a single run";
    UnknownBackup: "ALT-7008", "unknown_backup", NOT_FOUND, http 404, kafka 42, retriable false, definite true,
        "backup not found",
        "The backup location has no completed backup with this name, or the backup does not contain \
             the requested topic or point in time.",
        "list the backups and choose an existing one; to complete an interrupted backup, run it again \
             with the same name", run "altair-cli backup list --from <place>";
    DamagedBackup: "ALT-7009", "damaged_backup", DATA_LOSS, http 422, kafka 2, retriable false, definite true,
        "corrupt backup",
        "A backup file is missing or truncated, or does not match its checksum.",
        "replace the file from another copy, or restore to an earlier point in time that does not need the \
         file", run "altair-cli backup verify <name> --from <place>";
    BackupStore: "ALT-7010", "backup_store", UNAVAILABLE, http 503, kafka -1, retriable true, definite true,
        "backup storage request failed",
        "The backup directory or bucket is unreachable or rejected the request. The message includes \
             the underlying error.",
        "correct the address or credentials, or free space at the backup location, then rerun the \
             command, which resumes where it stopped";
    BackupKey: "ALT-7011", "backup_key", FAILED_PRECONDITION, http 409, kafka -1, retriable false, definite true,
        "backup key is missing or unusable",
        "The backup's encryption keys cannot be read, do not include a key that the backup was encrypted \
         with, or were given for an unencrypted backup.",
        "provide the key that the message names; to start or stop encrypting, use a new backup name";

    InvalidGroupId: "ALT-8001", "invalid_group_id", INVALID_ARGUMENT, http 400, kafka 24, retriable false, definite true,
        "invalid group ID",
        "A group ID must be 1 to 249 bytes of printable text without leading or trailing spaces.",
        "choose a valid ID, such as billing or eu.fraud-check";
    UnknownGroup: "ALT-8002", "unknown_group", NOT_FOUND, http 404, kafka 69, retriable false, definite true,
        "consumer group not found",
        "The group was never created or has been deleted, or the group's offsets expired because the \
         consumer group had no members for too long.",
        "correct the group ID, or create the queue or subscription first; a consumer group is created \
         automatically when its first member joins or an offset is committed", run "altair-cli group list";
    UnknownMember: "ALT-8003", "unknown_member", NOT_FOUND, http 404, kafka 25, retriable false, definite true,
        "unknown group member",
        "The member left the group, sent no heartbeat within its session_timeout_ms, or was replaced \
             by another process with the same instance ID.",
        "rejoin the group (the SDKs do this automatically, and the Rust SDK reports the partitions as \
             lost)";
    FencedMemberEpoch: "ALT-8004", "fenced_member_epoch", ABORTED, http 409, kafka 110, retriable false, definite true,
        "member epoch fenced",
        "The request has a member epoch that the coordinator did not issue to this member.",
        "rejoin the group (the SDKs do this automatically)";
    StaleGeneration: "ALT-8005", "stale_generation", ABORTED, http 409, kafka 113, retriable false, definite true,
        "stale partition assignment",
        "After the member received its assignment, the partition was reassigned or the partition's offset \
         was reset.",
        "resume from the committed offset of the current assignment (the SDKs do this automatically)";
    NotOwner: "ALT-8006", "not_owner", ABORTED, http 409, kafka 22, retriable false, definite true,
        "partition is not assigned to this member",
        "Only the member that owns a partition can commit offsets for that partition. Other clients can \
         commit only while the group has no members.",
        "commit only offsets that poll returned for partitions that are still assigned";
    UnknownAssignor: "ALT-8007", "unknown_assignor", INVALID_ARGUMENT, http 400, kafka 112, retriable false, definite true,
        "unknown partition assignor",
        "The requested partition assignment strategy is not supported. The default is sticky.",
        "set the assignor to sticky, range or round_robin";
    InvalidTopicPattern: "ALT-8008", "invalid_topic_pattern", INVALID_ARGUMENT, http 400, kafka 128, retriable false, definite true,
        "invalid topic pattern",
        "A pattern is a topic name in which '*' matches exactly one dot-separated segment and a final '>' \
         matches one or more segments. Segments cannot be empty.",
        "use a pattern such as orders.* or orders.>";
    InstanceIdInUse: "ALT-8009", "instance_id_in_use", ALREADY_EXISTS, http 409, kafka 111, retriable true, definite true,
        "group.instance.id is already in use",
        "Only one process at a time can use a static member's instance ID, and another process with \
             this ID is still active.",
        "stop the other process, or give this process a unique instance ID; after a crash, retry once \
             half of the session timeout has passed";
    CommitGoesBack: "ALT-8010", "commit_goes_back", FAILED_PRECONDITION, http 409, kafka 42, retriable false, definite true,
        "offset is lower than the committed offset",
        "The commit would move the committed offset backwards. The commit is rejected so that a late or \
         repeated commit cannot cause records to be processed again.",
        "discard the stale commit; to reprocess records deliberately, reset the group's offsets", run "altair-cli group seek <group> --to earliest --dry-run";
    GroupNotEmpty: "ALT-8011", "group_not_empty", FAILED_PRECONDITION, http 409, kafka 68, retriable true, definite true,
        "group is not empty",
        "A group can be deleted only when it has no members. A partition's committed offset can be deleted \
         only when no member owns the partition. Offsets cannot be reset while Kafka consumers would overwrite them.",
        "stop the group's consumers, then retry", run "altair-cli group describe <group>";
    GroupLimit: "ALT-8012", "group_limit", RESOURCE_EXHAUSTED, http 409, kafka 81, retriable false, definite true,
        "consumer group limit reached",
        "The limit on members per group, topics per subscription, or groups per cluster has been \
             reached. The message says which one.",
        "use fewer members or subscribed topics, delete unused groups, or raise limits.consumer_groups", run "altair-cli group list";
    CommitMetadataTooLarge: "ALT-8013", "commit_metadata_too_large", INVALID_ARGUMENT, http 400, kafka 12, retriable false, definite true,
        "offset metadata too large",
        "The metadata of an offset commit is limited to 4,096 bytes.",
        "shorten the metadata, or store it elsewhere and commit a reference to it";
    NotCoordinator: "ALT-8014", "not_coordinator", UNAVAILABLE, http 421, kafka 16, retriable true, definite true,
        "broker is not the group coordinator",
        "The controller (the leader of the metadata quorum) coordinates all consumer groups. The \
         controller has just changed, or there is currently none.",
        "retry after a short delay (the SDKs do this automatically)";
    NoCommittedOffset: "ALT-8015", "no_committed_offset", OUT_OF_RANGE, http 409, kafka 1, retriable false, definite true,
        "no committed offset for the partition",
        "The group has no committed offset for the partition, or the offset is no longer in the log, \
             and the consumer's offset_reset is none.",
        "reset the group's offsets, or set offset_reset to earliest or latest", run "altair-cli group seek <group> --to earliest --topic <topic>";

    OtherGroupProtocol: "ALT-8016", "other_group_protocol", FAILED_PRECONDITION, http 409, kafka 23, retriable false, definite true,
        "inconsistent group protocol",
        "Members that use Kafka's classic protocol need a common protocol type and assignor. They can share \
             a group with other protocols only if they are consumers with a standard assignor.",
        "configure the new consumer like the existing members, or stop the existing members first; \
             committed offsets are kept", run "altair-cli group describe <group>";
    IllegalGeneration: "ALT-8017", "illegal_generation", ABORTED, http 409, kafka 22, retriable false, definite true,
        "stale group generation",
        "The Kafka consumer group completed a rebalance that this member did not take part in.",
        "rejoin the group (Kafka clients do this automatically)";
    RebalanceInProgress: "ALT-8018", "rebalance_in_progress", ABORTED, http 409, kafka 27, retriable true, definite true,
        "group rebalance in progress",
        "A member joined or left the Kafka consumer group, so all members must rejoin.",
        "rejoin the group (Kafka clients do this automatically)";
    FencedInstanceId: "ALT-8019", "fenced_instance_id", ABORTED, http 409, kafka 82, retriable false, definite true,
        "static member fenced",
        "Another process joined with the same group.instance.id and replaced this member.",
        "give each process a unique group.instance.id";
    InvalidSessionTimeout: "ALT-8020", "invalid_session_timeout", INVALID_ARGUMENT, http 400, kafka 26, retriable false, definite true,
        "invalid session timeout",
        "The requested session timeout is outside the range that the broker allows.",
        "set session.timeout.ms to a value from 1 second to 30 minutes";
    CoordinatorLoading: "ALT-8021", "coordinator_loading", UNAVAILABLE, http 503, kafka 14, retriable true, definite true,
        "group coordinator is loading",
        "A new group coordinator has taken over and is still loading the group state.",
        "retry after a short delay (Kafka clients do this automatically)";

    NoCoordinator: "ALT-8022", "no_coordinator", UNAVAILABLE, http 503, kafka 15, retriable true, definite true,
        "group coordinator not available",
        "The controller (the leader of the metadata quorum) coordinates all consumer groups, and there is \
         currently no controller that can reach a majority of the quorum.",
        "retry after a short delay; if the error persists, restart the brokers that are down", run "altair-cli cluster status";

    GroupModeDiffers: "ALT-8101", "group_mode_differs", FAILED_PRECONDITION, http 409, kafka 68, retriable false, definite true,
        "group mode mismatch",
        "A group is either a consumer group (mode stream), whose members are assigned partitions, or a \
         queue, whose workers receive and acknowledge individual records. The mode cannot be changed after \
         the group is created.",
        "read a queue with a queue worker (receive and settle), and a consumer group with a consumer; for a \
         new group, use a different name", run "altair-cli group describe <group>";
    LeaseLost: "ALT-8102", "lease_lost", ABORTED, http 409, kafka 121, retriable false, definite true,
        "record lease lost",
        "The record's lease (visibility timeout) expired, or was ended early by a leader change or an \
             offset reset of the queue. The record is redelivered to another worker.",
        "stop processing this record; if processing took too long, request a longer lease or extend \
             the lease while processing";
    UnknownLease: "ALT-8103", "unknown_lease", INVALID_ARGUMENT, http 400, kafka 42, retriable false, definite true,
        "unknown lease",
        "The lease token was not issued by this queue. A token is delivered with each record and is \
             valid only for that record's queue.",
        "send the lease token unchanged to the queue that delivered the record";
    InvalidFilter: "ALT-8104", "invalid_filter", INVALID_ARGUMENT, http 400, kafka 42, retriable false, definite true,
        "invalid filter",
        "The filter expression cannot be parsed. A filter compares a record's key and headers, for \
             example key = 7 and header.type ~ \"order-*\".",
        "fix the syntax at the reported position: compare key or header.NAME using =, != or ~, and combine \
         comparisons with \"and\" or \"or\"; record searches can also compare value.FIELD";
    InvalidEndpoint: "ALT-8105", "invalid_endpoint", INVALID_ARGUMENT, http 400, kafka 42, retriable false, definite true,
        "webhook URL not allowed",
        "A webhook URL must use http or https and must not point to a loopback, private or link-local \
             address. This prevents users from reaching internal services through a broker (SSRF).",
        "use a public http or https URL, or add the host or network to push.allow on every broker";
    NoDeadLetterTopic: "ALT-8106", "no_dead_letter_topic", FAILED_PRECONDITION, http 409, kafka 42, retriable false, definite true,
        "no usable dead-letter topic",
        "The dead-letter topic (DLQ) must be configured, must exist, and must not be a topic that the \
             queue itself reads.",
        "create the topic and set it as the queue's dead-letter topic", run "altair-cli topic create <topic>";
    UnknownSchedule: "ALT-8107", "unknown_schedule", NOT_FOUND, http 404, kafka 42, retriable false, definite true,
        "delayed record not found",
        "The delayed record has already been delivered to its topic or cancelled, or the ID is wrong.",
        "list the pending delayed records and use one of the listed IDs", run "altair-cli delayed list";
    UnknownCron: "ALT-8108", "unknown_cron", NOT_FOUND, http 404, kafka 42, retriable false, definite true,
        "cron schedule not found",
        "No cron schedule has this name, or you have no permission on its topic.",
        "list the cron schedules and use one of the listed names", run "altair-cli cron list";
    CronExists: "ALT-8109", "cron_exists", ALREADY_EXISTS, http 409, kafka 42, retriable false, definite true,
        "cron schedule already exists",
        "The names of cron schedules are unique in a cluster.",
        "choose another name, or update the existing schedule";
    InvalidCron: "ALT-8110", "invalid_cron", INVALID_ARGUMENT, http 400, kafka 42, retriable false, definite true,
        "invalid cron schedule",
        "The name, expression, time zone or record of a cron schedule is invalid, or the schedule has no \
             next tick.",
        "correct the part that the message names";

    Internal: "ALT-9001", "internal", INTERNAL, http 500, kafka -1, retriable false, definite false,
        "internal error",
        "Altair reached an unexpected state, which indicates a bug.",
        "check whether the request took effect before retrying it, and report the bug with the \
             broker's log from around the time of the error";
}
