//! The rows.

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

/// One row: variant, code, name, the three foreign numbers, whether a retry may help, whether it certainly had no
/// effect, then title, cause and next step, in words for every client, and the command of `altair-cli` that helps, if there is one.
macro_rules! errors {
    (@command) => { None };
    (@command $command:literal) => { Some($command) };
    ($($variant:ident: $code:literal, $name:literal, $grpc:ident, http $http:literal, kafka $kafka:literal,
       retriable $retriable:literal, definite $definite:literal,
       $title:literal, $cause:literal, $next:literal $(, run $command:literal)?;)+) => {
        /// What went wrong, as every interface names it.
        #[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
        #[non_exhaustive]
        pub enum ErrorCode {
            $(#[doc = concat!($code, ": ", $title, ".")] $variant,)+
        }

        impl ErrorCode {
            /// All rows, by number.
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

            /// Number of the gRPC status.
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

            /// True if the same request may succeed later or elsewhere.
            #[must_use]
            pub const fn retriable(self) -> bool {
                match self { $(Self::$variant => $retriable,)+ }
            }

            /// True if the request certainly had no effect; false if it may have had one.
            #[must_use]
            pub const fn definite(self) -> bool {
                match self { $(Self::$variant => $definite,)+ }
            }

            /// What happened, in a few words.
            #[must_use]
            pub const fn title(self) -> &'static str {
                match self { $(Self::$variant => $title,)+ }
            }

            /// Why it happens.
            #[must_use]
            pub const fn cause(self) -> &'static str {
                match self { $(Self::$variant => $cause,)+ }
            }

            /// What to do next, where the error itself has no better hint.
            #[must_use]
            pub const fn next_step(self) -> &'static str {
                match self { $(Self::$variant => $next,)+ }
            }

            /// The command of `altair-cli` that shows more, or takes the next step; in it `<topic>` and `<group>` stand for names.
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
        "the request is not valid",
        "A field is missing, out of its range or contradicts another.",
        "correct the field that the message names";
    RequestTooLarge: "ALT-1002", "request_too_large", RESOURCE_EXHAUSTED, http 413, kafka 10, retriable false, definite true,
        "the request or response exceeds the message limit",
        "A request or an answer has at most limits.message_bytes: 16 MiB unless it was changed.",
        "send less at a time, or ask for less";
    UnsupportedVersion: "ALT-1003", "unsupported_version", UNIMPLEMENTED, http 501, kafka 35, retriable false, definite true,
        "this broker does not know the call or its version",
        "Client and broker are of different versions, and one asks for what the other does not have.",
        "upgrade the older one", run "altair-cli broker list -o wide";
    Timeout: "ALT-1004", "timeout", DEADLINE_EXCEEDED, http 504, kafka 7, retriable true, definite true,
        "the time ran out before anything was changed",
        "The request waited too long, for example for a leader or for a place in a queue.",
        "try again, with more time if the cluster is healthy", run "altair-cli cluster status";
    NotSupported: "ALT-1005", "not_supported", UNIMPLEMENTED, http 501, kafka 42, retriable false, definite true,
        "this version cannot do it, or not yet",
        "Some brokers run an older version, the upgrade is not finalized, or this version does not have the option.",
        "finish the upgrade, or omit the option", run "altair-cli cluster upgrade status";

    LoginRequired: "ALT-1101", "login_required", UNAUTHENTICATED, http 401, kafka 58, retriable false, definite true,
        "this needs a login",
        "The cluster asks for logins, and the request has none.",
        "log in with a password or a token", run "altair-cli user whoami";
    LoginFailed: "ALT-1102", "login_failed", UNAUTHENTICATED, http 401, kafka 58, retriable false, definite true,
        "the login is not valid",
        "The name or password is wrong, or the token or key was changed, has ended, or belongs to a user who is gone.",
        "check the name and the password, or the token";
    LoginExpired: "ALT-1103", "login_expired", UNAUTHENTICATED, http 401, kafka 58, retriable true, definite true,
        "the login has ended",
        "A login holds for 12 hours, or until the user gets another password or is deleted.",
        "log in again, as the SDK does";
    Denied: "ALT-1104", "denied", PERMISSION_DENIED, http 403, kafka 29, retriable false, definite true,
        "the user may not do this",
        "No rule allows it, or one denies it, whether or not the topic or group exists.",
        "ask an administrator for the right";
    UserExists: "ALT-1105", "user_exists", ALREADY_EXISTS, http 409, kafka 42, retriable false, definite true,
        "there is such a user already",
        "No two users have the same name.",
        "choose another name, or change that user";
    UnknownUser: "ALT-1106", "unknown_user", NOT_FOUND, http 404, kafka 42, retriable false, definite true,
        "there is no such user, rule or key",
        "The user, rule or key was never created, or was deleted.",
        "check the name", run "altair-cli user list";
    QuotaExceeded: "ALT-1107", "quota_exceeded", RESOURCE_EXHAUSTED, http 429, kafka 89, retriable true, definite true,
        "a quota is used up",
        "The user, client id or topic has reached its limit of bytes, requests or connections.",
        "wait as long as the answer says, as the SDK does, or ask an administrator for more", run "altair-cli quota list";
    UnknownTopic: "ALT-2001", "unknown_topic", NOT_FOUND, http 404, kafka 3, retriable false, definite true,
        "there is no such topic",
        "The topic was never created, was deleted, or is misspelt. A broker that is catching up may not know a new one yet.",
        "check the name, or create the topic", run "altair-cli topic list";
    UnknownPartition: "ALT-2002", "unknown_partition", NOT_FOUND, http 404, kafka 3, retriable false, definite true,
        "the topic has no such partition",
        "A topic with ten partitions has the numbers 0 to 9.",
        "choose one of its partitions", run "altair-cli partition list <topic>";
    UnknownBroker: "ALT-2003", "unknown_broker", NOT_FOUND, http 404, kafka 102, retriable false, definite true,
        "there is no such broker",
        "No broker with this id ever joined the cluster.",
        "choose one of the cluster's brokers", run "altair-cli broker list";
    UnknownJob: "ALT-2004", "unknown_job", NOT_FOUND, http 404, kafka 42, retriable false, definite true,
        "there is no job with this number",
        "Of the jobs that ended, the last hundred are kept.",
        "look at the jobs that there are", run "altair-cli job list --all";
    TopicExists: "ALT-2101", "topic_exists", ALREADY_EXISTS, http 409, kafka 36, retriable false, definite true,
        "a topic with this name exists already",
        "No two topics have the same name.",
        "choose another name, or change that topic", run "altair-cli topic describe <topic>";
    InvalidTopicName: "ALT-2102", "invalid_topic_name", INVALID_ARGUMENT, http 400, kafka 17, retriable false, definite true,
        "the topic name is not allowed",
        "A name has 1 to 249 characters of a–z, A–Z, 0–9, '.', '_' and '-', and is neither '.' nor '..'. Some names that begin with '__' are the brokers' or Kafka's own, such as __consumer_offsets.",
        "choose a name such as orders.eu-1";
    InvalidPartitionCount: "ALT-2103", "invalid_partition_count", INVALID_ARGUMENT, http 400, kafka 37, retriable false, definite true,
        "the number of partitions is not allowed",
        "The partition count of a topic cannot decrease, and no broker can host more replicas than its limit (limits.replicas).",
        "choose a number from 1 to 10,000 that is not below what the topic has; at the replica limit, delete unused topics or add brokers";
    InvalidReplicationFactor: "ALT-2104", "invalid_replication_factor", INVALID_ARGUMENT, http 400, kafka 38, retriable false, definite true,
        "the replication factor is not allowed",
        "A partition has 1 to 7 replicas. Odd numbers are sensible: 3 survive the loss of one broker and 5 of two, but 4 no more than 3.",
        "take 3, the usual number";
    InvalidConfig: "ALT-2105", "invalid_config", INVALID_ARGUMENT, http 400, kafka 40, retriable false, definite true,
        "a setting is unknown or has an impossible value",
        "The key is unknown, or its value is of the wrong kind or outside its range; the message names it.",
        "look it up in docs/topics.md for topics, in docs/config.md for brokers";
    Conflict: "ALT-2106", "conflict", ABORTED, http 409, kafka 42, retriable true, definite true,
        "another change came first",
        "What the request was based on has changed, or another change of it is under way.",
        "look at the present state, and repeat what still makes sense";
    NotEnoughBrokers: "ALT-2107", "not_enough_brokers", FAILED_PRECONDITION, http 409, kafka 38, retriable true, definite true,
        "too few brokers for the replication factor",
        "Each new replica of a partition needs a living broker of its own.",
        "start more brokers, or choose a smaller replication factor", run "altair-cli broker list";
    TopicProtected: "ALT-2108", "topic_protected", FAILED_PRECONDITION, http 409, kafka 44, retriable false, definite true,
        "the topic is protected",
        "The topic can neither be deleted nor told to keep fewer records than now.",
        "ask whoever needs its records, then lift the protection", run "altair-cli topic update <topic> --unprotect";

    CorruptBatch: "ALT-3001", "corrupt_batch", DATA_LOSS, http 422, kafka 2, retriable false, definite true,
        "the record batch is damaged",
        "The batch was damaged on the way or encoded wrongly: its checksum, counts or lengths contradict its bytes.",
        "send the records again; if that fails too, the message says where the client library is wrong";
    InvalidRecord: "ALT-3002", "invalid_record", INVALID_ARGUMENT, http 400, kafka 87, retriable false, definite true,
        "a record cannot be stored as it is",
        "The record has a form that this topic or version does not take, such as transactional attributes, or neither a key nor a partition where one is needed.",
        "correct what the message names";
    RecordTooLarge: "ALT-3003", "record_too_large", INVALID_ARGUMENT, http 413, kafka 10, retriable false, definite true,
        "the record or batch exceeds the topic's limit",
        "A batch has at most max_batch_bytes of its topic: 1 MiB by default, never more than 8 MiB. The compressed size counts, but a batch of more than 1 MiB that would shrink to less than a hundredth is sent uncompressed.",
        "send smaller batches or records, or raise the topic's max_batch_bytes", run "altair-cli topic describe <topic>";
    UnsupportedCompression: "ALT-3004", "unsupported_compression", INVALID_ARGUMENT, http 415, kafka 76, retriable false, definite true,
        "the compression is unknown",
        "The batch is compressed in a way that brokers do not know.",
        "take gzip, snappy, lz4 or zstd, or none";
    NotEnoughReplicas: "ALT-3005", "not_enough_replicas", UNAVAILABLE, http 503, kafka 19, retriable true, definite true,
        "fewer replicas are in sync than the topic demands",
        "Too many replicas of the partition are down, too far behind or out of disk space for the topic's min_insync_replicas.",
        "start the missing brokers and make room on full disks; writes then go on by themselves", run "altair-cli cluster status";
    OutcomeUnknown: "ALT-3006", "outcome_unknown", DEADLINE_EXCEEDED, http 504, kafka 7, retriable true, definite false,
        "it is not known whether the request took effect",
        "The deadline passed or the leader was lost before the outcome was known. The request may still take effect.",
        "look whether it took effect before you repeat it; only an idempotent producer may simply retry";
    OutOfOrderSequence: "ALT-3007", "out_of_order_sequence", ABORTED, http 409, kafka 45, retriable false, definite true,
        "an earlier batch of this producer is missing",
        "A producer's batches are numbered in each partition, and one before this one failed or was lost.",
        "take a new producer id; the SDK recovers by itself";
    ProducerFenced: "ALT-3008", "producer_fenced", ABORTED, http 409, kafka 47, retriable false, definite true,
        "a newer instance of this producer took over",
        "A newer instance of the producer took over, or its transaction was aborted: by somebody, or because it took longer than its time-out.",
        "stop this instance; if it is the one that should run, start it anew";
    UnknownProducer: "ALT-3009", "unknown_producer", FAILED_PRECONDITION, http 409, kafka 59, retriable false, definite true,
        "the producer's state has expired",
        "The producer was silent for so long that the partition forgot its numbers, and could not recognise a duplicate.",
        "take a new producer id, as the SDK does";
    DuplicateSequence: "ALT-3010", "duplicate_sequence", ALREADY_EXISTS, http 409, kafka 46, retriable false, definite true,
        "the batch was stored before, too long ago to say where",
        "The batch is stored, but older than the last sixteen of its producer in the partition, so that its offset is not known any more.",
        "treat the records as written";
    KeyReused: "ALT-3011", "idempotency_key_reused", FAILED_PRECONDITION, http 422, kafka 42, retriable false, definite true,
        "the idempotency key was used for other records",
        "Other records were written under this key, and these were not.",
        "take a new key for each new request, and the same one only to repeat it";
    TransactionNotOpen: "ALT-3012", "transaction_not_open", ABORTED, http 409, kafka 48, retriable false, definite true,
        "no transaction is open",
        "It has ended, or it was aborted because it took longer than its time-out.",
        "begin a new one, and read on from the last committed offsets";
    OffsetUndecided: "ALT-3013", "offset_undecided", UNAVAILABLE, http 503, kafka 88, retriable true, definite true,
        "an open transaction may change the committed offset",
        "A producer commits it together with its records, and has not ended that transaction yet.",
        "try again in a moment; the transaction ends, or takes too long and is aborted";

    OffsetOutOfRange: "ALT-4001", "offset_out_of_range", OUT_OF_RANGE, http 416, kafka 1, retriable false, definite true,
        "the offset is outside the partition's log",
        "Retention or a purge removed the records there, or the offset lies beyond the end of the log.",
        "go on from the first or the last record that there is", run "altair-cli partition list <topic>";
    NotReady: "ALT-4002", "not_ready", UNAVAILABLE, http 503, kafka 78, retriable true, definite true,
        "the replica is still catching up",
        "After a start or a change of leader, the replica does not know yet how far its log is committed.",
        "try again in a moment";

    NotLeader: "ALT-5001", "not_leader", UNAVAILABLE, http 421, kafka 6, retriable true, definite true,
        "another broker leads this partition",
        "Leaders move when brokers stop, fail or return. The error names the present one if it is known.",
        "send it to the leader, as the SDK does";
    NoLeader: "ALT-5002", "no_leader", UNAVAILABLE, http 503, kafka 5, retriable true, definite true,
        "the partition has no leader now",
        "An election is under way, or no majority of the partition's replicas is alive.",
        "try again in a moment; if it lasts, start the missing brokers; if they are gone for good, recover the partition without them", run "altair-cli topic describe <topic>";
    FencedLeaderEpoch: "ALT-5003", "fenced_leader_epoch", FAILED_PRECONDITION, http 409, kafka 74, retriable true, definite true,
        "the client's leader epoch is out of date",
        "The leader has changed since the client last looked.",
        "refresh the metadata and try again, as the SDK does";
    UnknownLeaderEpoch: "ALT-5004", "unknown_leader_epoch", UNAVAILABLE, http 503, kafka 75, retriable true, definite true,
        "the client's leader epoch is newer than the broker's",
        "The client has heard of a leader that this broker does not know yet.",
        "try again in a moment";
    NotReplica: "ALT-5005", "not_replica", UNAVAILABLE, http 421, kafka 6, retriable true, definite true,
        "this broker holds no replica of the partition",
        "The replicas of the partition are on other brokers.",
        "refresh the metadata and ask a replica, as the SDK does";
    NotController: "ALT-5006", "not_controller", UNAVAILABLE, http 421, kafka 41, retriable true, definite true,
        "another broker leads the metadata group",
        "Changes of topics and brokers go to the leader of the metadata group, which has just moved.",
        "try again in a moment";
    NoQuorum: "ALT-5007", "no_quorum", UNAVAILABLE, http 503, kafka 8, retriable true, definite true,
        "the metadata group has no quorum",
        "At most half of the brokers that vote on metadata reach each other. Partitions may go on working, but topics and brokers cannot be changed.",
        "start the missing brokers or mend the network; if they are gone for good, recover the cluster without them", run "altair-cli broker list";
    WrongCluster: "ALT-5008", "wrong_cluster", FAILED_PRECONDITION, http 409, kafka 104, retriable false, definite true,
        "this belongs to another cluster",
        "The data directory or the peer has another cluster id, and joining would mix the data of two clusters.",
        "check cluster.seeds and storage.data_dir; to start afresh, a broker needs an empty directory";
    ShuttingDown: "ALT-5009", "shutting_down", UNAVAILABLE, http 503, kafka 8, retriable true, definite true,
        "the broker is stopping",
        "The broker hands its leaderships over and takes no new requests.",
        "ask another broker, as the SDK does";
    Draining: "ALT-5010", "draining", FAILED_PRECONDITION, http 409, kafka 8, retriable true, definite true,
        "the broker takes no new partitions",
        "The broker is to be taken out of service, and gets neither new replicas nor leaderships.",
        "choose another broker";
    Unavailable: "ALT-5011", "unavailable", UNAVAILABLE, http 503, kafka 8, retriable true, definite true,
        "the service cannot answer now",
        "What the request needs is starting, stopping or out of reach; the message names it.",
        "try again in a moment", run "altair-cli cluster status";
    Overloaded: "ALT-5012", "overloaded", RESOURCE_EXHAUSTED, http 429, kafka 89, retriable true, definite true,
        "the broker has more work than it may take",
        "A queue, the memory or the write-ahead log has reached its bound.",
        "wait as long as the answer says; if it lasts, add brokers or partitions, or send less";

    StorageFull: "ALT-6001", "storage_full", RESOURCE_EXHAUSTED, http 507, kafka 56, retriable true, definite true,
        "the broker lacks disk space or file descriptors",
        "Less space is free than the broker keeps in reserve: it refuses writes until there is more, and reads go on. Or a partition needs one more file than the broker may have open; other partitions go on.",
        "free space, shorten the retention of topics or enlarge the disk; if the reason speaks of open files, raise their limit (`ulimit -n`, `LimitNOFILE=` of systemd) and restart the broker", run "altair-cli partition list";
    StorageFault: "ALT-6002", "storage_fault", INTERNAL, http 500, kafka 56, retriable true, definite false,
        "the broker's disk failed",
        "A write, read or fsync failed. After a failed fsync nobody knows what is on the disk, so the broker stops.",
        "look at the broker's last log line and at its disk; the other replicas go on";
    DirectoryLocked: "ALT-6003", "directory_locked", FAILED_PRECONDITION, http 409, kafka 56, retriable false, definite true,
        "the data directory is in use",
        "Another process uses this data directory, and two would destroy it.",
        "stop that process, or give another directory";
    InvalidDataDirectory: "ALT-6004", "invalid_data_directory", FAILED_PRECONDITION, http 409, kafka 56, retriable false, definite true,
        "this is not a usable data directory",
        "The directory does not exist, was not written by Altair, or was written by a version that this one cannot read.",
        "check the path";

    ConnectionFailed: "ALT-7001", "connection_failed", UNAVAILABLE, http 503, kafka 13, retriable true, definite true,
        "no connection to the cluster",
        "No broker runs at the given addresses, or a firewall is between.",
        "check the addresses, and that a broker runs there";
    ConnectionLost: "ALT-7002", "connection_lost", UNAVAILABLE, http 503, kafka 13, retriable true, definite false,
        "the connection broke during a request",
        "The request was sent, and no answer came.",
        "look whether it took effect before you repeat it; only an idempotent producer may simply retry";
    DeliveryExpired: "ALT-7003", "delivery_expired", DEADLINE_EXCEEDED, http 504, kafka 7, retriable false, definite true,
        "the record was not delivered within its deadline",
        "Until the delivery deadline every attempt failed without effect, or the record never left the producer's buffer.",
        "send it again when the cluster is healthy; the reason has the last error", run "altair-cli cluster status";
    BufferFull: "ALT-7004", "buffer_full", RESOURCE_EXHAUSTED, http 429, kafka 89, retriable true, definite true,
        "the producer's buffer is full",
        "Records come in faster than the cluster takes them.",
        "send more slowly, wait for deliveries, or raise the producer's buffer";
    ClientClosed: "ALT-7005", "client_closed", FAILED_PRECONDITION, http 409, kafka 42, retriable false, definite true,
        "the client is closed",
        "The producer, consumer or client was closed before the call.",
        "create a new client";
    LocalIo: "ALT-7006", "local_io", FAILED_PRECONDITION, http 500, kafka -1, retriable false, definite true,
        "a local file or stream cannot be read or written",
        "This concerns a file or stream of the machine where the command runs, not the cluster.",
        "check the path and its permissions";
    InvalidHistory: "ALT-7007", "invalid_history", INVALID_ARGUMENT, http 400, kafka 42, retriable false, definite true,
        "a recorded history cannot be judged",
        "The file is missing, has holes, was changed or cut off, or comes from another version.",
        "give the files of one run as they were recorded";
    UnknownBackup: "ALT-7008", "unknown_backup", NOT_FOUND, http 404, kafka 42, retriable false, definite true,
        "there is no such backup",
        "No finished backup has this name at this place, or it lacks the topic or moment that was asked for.",
        "look at what is there; to finish a backup that was broken off, make it again under the same name", run "altair-cli backup list --from <place>";
    DamagedBackup: "ALT-7009", "damaged_backup", DATA_LOSS, http 422, kafka 2, retriable false, definite true,
        "files of the backup are missing or changed",
        "A file of the backup is missing, cut off, or does not fit its checksum.",
        "bring the file back from another copy, or restore an earlier moment that does not need it", run "altair-cli backup verify <name> --from <place>";
    BackupStore: "ALT-7010", "backup_store", UNAVAILABLE, http 503, kafka -1, retriable true, definite true,
        "the place where backups are kept does not do what it was asked",
        "The folder or bucket cannot be reached, or refuses the request; the message has its own words.",
        "check the address, the credentials and the free space there, then repeat the command, which goes on where it was";

    InvalidGroupId: "ALT-8001", "invalid_group_id", INVALID_ARGUMENT, http 400, kafka 24, retriable false, definite true,
        "the group id is not allowed",
        "An id has 1 to 249 bytes of printable text, without spaces at its ends.",
        "choose an id such as billing or eu.fraud-check";
    UnknownGroup: "ALT-8002", "unknown_group", NOT_FOUND, http 404, kafka 69, retriable false, definite true,
        "there is no such consumer group",
        "The group was never created, was deleted, or was a stream without members for so long that its offsets expired.",
        "check the id; a stream begins with its first member or commit, a queue or subscription when it is created", run "altair-cli group list";
    UnknownMember: "ALT-8003", "unknown_member", NOT_FOUND, http 404, kafka 25, retriable false, definite true,
        "the group has no such member",
        "The member left, was silent for longer than its session_timeout_ms, or lost its instance id to another process.",
        "join again, as the SDK does, which reports the partitions as lost";
    FencedMemberEpoch: "ALT-8004", "fenced_member_epoch", ABORTED, http 409, kafka 110, retriable false, definite true,
        "the member's epoch is not one that it was given",
        "The request carries an epoch that the coordinator did not give to this member.",
        "join again, as the SDK does";
    StaleGeneration: "ALT-8005", "stale_generation", ABORTED, http 409, kafka 113, retriable false, definite true,
        "the partition has been assigned again since the member last looked",
        "The partition has moved, or its offset was reset, since the member last looked.",
        "read on from the committed offset of the present assignment, as the SDK does";
    NotOwner: "ALT-8006", "not_owner", ABORTED, http 409, kafka 22, retriable false, definite true,
        "the member does not own the partition",
        "Only the member that has a partition may commit for it, and others only while the group has no members.",
        "commit only what poll returned from partitions that are still assigned";
    UnknownAssignor: "ALT-8007", "unknown_assignor", INVALID_ARGUMENT, http 400, kafka 112, retriable false, definite true,
        "there is no such assignor",
        "The assignor shares out the partitions; the default is sticky.",
        "take sticky, range or round_robin";
    InvalidTopicPattern: "ALT-8008", "invalid_topic_pattern", INVALID_ARGUMENT, http 400, kafka 128, retriable false, definite true,
        "the topic pattern is not allowed",
        "A pattern is a topic name in which '*' may stand for any one part between dots, and '>' for one or more at the end. No part is empty.",
        "write for example orders.* or orders.>";
    InstanceIdInUse: "ALT-8009", "instance_id_in_use", ALREADY_EXISTS, http 409, kafka 111, retriable true, definite true,
        "another live member has this group.instance.id",
        "A static member's instance id belongs to one process at a time, and the one that has it is still alive.",
        "stop the other process, or give this one an id of its own; after a crash the id is free after half of the session timeout";
    CommitGoesBack: "ALT-8010", "commit_goes_back", FAILED_PRECONDITION, http 409, kafka 42, retriable false, definite true,
        "the commit lies before the committed offset",
        "After a late or repeated commit, records that are done would be processed again.",
        "to read records again on purpose, reset the group's offsets", run "altair-cli group seek <group> --to earliest --dry-run";
    GroupNotEmpty: "ALT-8011", "group_not_empty", FAILED_PRECONDITION, http 409, kafka 68, retriable true, definite true,
        "the group still has members",
        "A group can be deleted only without members, and a partition's offsets only while no member owns it.",
        "stop the group's consumers, then try again", run "altair-cli group describe <group>";
    GroupLimit: "ALT-8012", "group_limit", RESOURCE_EXHAUSTED, http 409, kafka 81, retriable false, definite true,
        "a limit of consumer groups is reached",
        "The group has as many members, its subscription as many topics, or the cluster as many groups as are allowed; the message says which.",
        "use fewer groups or members, and delete groups that nobody uses", run "altair-cli group list";
    CommitMetadataTooLarge: "ALT-8013", "commit_metadata_too_large", INVALID_ARGUMENT, http 400, kafka 12, retriable false, definite true,
        "the text beside the offset is too long",
        "A commit carries up to 4,096 bytes of text.",
        "shorten the text, or commit a reference to it";
    NotCoordinator: "ALT-8014", "not_coordinator", UNAVAILABLE, http 421, kafka 16, retriable true, definite true,
        "another broker coordinates the groups",
        "The leader of the metadata group coordinates the groups. It has just changed, or there is none.",
        "try again in a moment, as the SDK does";
    NoCommittedOffset: "ALT-8015", "no_committed_offset", OUT_OF_RANGE, http 409, kafka 1, retriable false, definite true,
        "the group has no offset for the partition",
        "The partition has no committed offset, or one that is no longer in its log, and the consumer's offset_reset is none.",
        "set the group's offsets, or use the offset_reset earliest or latest", run "altair-cli group seek <group> --to earliest --topic <topic>";

    OtherGroupProtocol: "ALT-8016", "other_group_protocol", FAILED_PRECONDITION, http 409, kafka 23, retriable false, definite true,
        "the members of the group speak another protocol",
        "While a group has members, all join in one way: as Altair's SDKs do, by Kafka's classic protocol with a protocol type and an assignor in common, or with group.protocol=consumer.",
        "stop the present members, or set the new one up as they are; committed offsets stay", run "altair-cli group describe <group>";
    IllegalGeneration: "ALT-8017", "illegal_generation", ABORTED, http 409, kafka 22, retriable false, definite true,
        "the member is of an earlier generation of its group",
        "The members of a Kafka group shared out their partitions again, and this one was not there.",
        "join again, as Kafka's clients do";
    RebalanceInProgress: "ALT-8018", "rebalance_in_progress", ABORTED, http 409, kafka 27, retriable true, definite true,
        "the group is sharing out its partitions",
        "Members of a Kafka group came or went, and all of them have to join again.",
        "join again, as Kafka's clients do";
    FencedInstanceId: "ALT-8019", "fenced_instance_id", ABORTED, http 409, kafka 82, retriable false, definite true,
        "another process has taken over this group.instance.id",
        "The id belongs to the process that joined with it last.",
        "give each process an id of its own";
    InvalidSessionTimeout: "ALT-8020", "invalid_session_timeout", INVALID_ARGUMENT, http 400, kafka 26, retriable false, definite true,
        "the session timeout is not allowed",
        "A member may not be silent for so short or so long a time.",
        "set session.timeout.ms to a value from 1 second to 30 minutes";
    CoordinatorLoading: "ALT-8021", "coordinator_loading", UNAVAILABLE, http 503, kafka 14, retriable true, definite true,
        "the coordinator of the groups has just begun",
        "The new coordinator of the groups is still reading what the earlier one left.",
        "try again in a moment, as Kafka's clients do";

    NoCoordinator: "ALT-8022", "no_coordinator", UNAVAILABLE, http 503, kafka 15, retriable true, definite true,
        "no broker coordinates the groups at this moment",
        "The leader of the metadata group coordinates the groups, and there is none that a majority follows.",
        "try again in a moment; if it lasts, start the missing brokers", run "altair-cli cluster status";

    GroupModeDiffers: "ALT-8101", "group_mode_differs", FAILED_PRECONDITION, http 409, kafka 68, retriable false, definite true,
        "the group reads in another way",
        "A group is a stream, whose members share partitions, or a queue, whose workers share records. It stays what it was created as.",
        "take another name, or delete this group first", run "altair-cli group describe <group>";
    LeaseLost: "ALT-8102", "lease_lost", ABORTED, http 409, kafka 35, retriable false, definite true,
        "the lease of the record holds no longer",
        "A worker has a record for a limited time, which another leader of the partition or a move of the queue may cut short. Then another worker gets it.",
        "do nothing more with this record; if the work took too long, ask for longer leases, or extend them";
    UnknownLease: "ALT-8103", "unknown_lease", INVALID_ARGUMENT, http 400, kafka 42, retriable false, definite true,
        "nobody was given this lease",
        "A lease is the text that came with a record, and holds at the record's queue.",
        "send the lease as it came, to the same queue";
    InvalidFilter: "ALT-8104", "invalid_filter", INVALID_ARGUMENT, http 400, kafka 42, retriable false, definite true,
        "the filter cannot be understood",
        "A filter compares the key and headers of a record, as in key = 7 and header.type ~ \"order-*\".",
        "correct it at the place that the error names";
    InvalidEndpoint: "ALT-8105", "invalid_endpoint", INVALID_ARGUMENT, http 400, kafka 42, retriable false, definite true,
        "the broker may not send requests to this address",
        "Endpoints have http or https, and no loopback, private or link-local address: there a broker may reach what its users may not.",
        "if it is meant to be reached, name the host or network in push.allow on every broker";
    NoDeadLetterTopic: "ALT-8106", "no_dead_letter_topic", FAILED_PRECONDITION, http 409, kafka 42, retriable false, definite true,
        "there is no topic for records that are given up",
        "Records that fail for good go to a topic that exists, and that the queue does not read.",
        "create the topic, and name it in the queue's settings", run "altair-cli topic create <topic>";
    UnknownSchedule: "ALT-8107", "unknown_schedule", NOT_FOUND, http 404, kafka 42, retriable false, definite true,
        "no record waits under this id",
        "The record appeared in its topic already or was cancelled, or the id is wrong.",
        "look at what waits", run "altair-cli schedule list";

    Internal: "ALT-9001", "internal", INTERNAL, http 500, kafka -1, retriable false, definite false,
        "a fault inside Altair",
        "Something happened that should be impossible.",
        "please report it with the broker's log around this time";
}
