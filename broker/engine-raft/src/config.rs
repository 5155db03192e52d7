//! Engine configuration, with one section per component.

use std::net::SocketAddr;
use std::path::PathBuf;

use crate::runtime::{CertUserNameField, TlsMode, default_replica_limit, memory_limit, open_files_max};
use settings::setting_types::{
    BoolSetting, ByteSizeSetting, DirectorySetting, ListenAddressSetting, MillisSetting, OptionalMillis,
    OptionalNumber, OptionalSize, SettingType, StringListSetting, StringSetting, U32Setting, type_mismatch,
};
use settings::{AllowedRange, DAY, GIB, HOUR, KIB, MIB, MINUTE, RawConfigValue, SECOND, section};
use settings::{SecretSettingType, SecretText};

/// The complete engine configuration.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct EngineConfig {
    /// Broker identity and process settings.
    pub node: NodeConfig,
    /// Cluster discovery, bootstrap and balancing.
    pub cluster: ClusterConfig,
    /// Inter-broker communication.
    pub peer: InterBrokerConfig,
    /// Record storage.
    pub storage: StorageConfig,
    /// Remote storage for tiered topics.
    pub remote_storage: RemoteStorageConfig,
    /// Topic defaults.
    pub topics: TopicDefaultsConfig,
    /// Replication: ISR thresholds and throttling.
    pub replica: ReplicationConfig,
    /// Consumer groups.
    pub groups: GroupsConfig,
    /// Resource limits.
    pub limits: LimitsConfig,
    /// Authentication and authorization.
    pub security: SecurityConfig,
    /// The initial administrator.
    pub admin: InitialAdminConfig,
    /// OpenID Connect authentication.
    pub oidc: OidcConfig,
}

section! {
    /// Broker identity and process settings.
    pub struct NodeConfig = "node" {
        /// Broker ID. Must be unique in the cluster and must never change.
        pub id: u32 as U32Setting [AllowedRange::AtLeast(1)] = 1;
        /// Failure domain of this broker (rack, zone or host). The replicas of a partition and the metadata
        /// voters are spread across failure domains.
        pub rack: String as StringSetting [AllowedRange::Any] = String::new();
        /// Number of threads that run requests and background tasks. Blocking I/O uses separate threads.
        /// The available CPU cores are those that the CPU affinity and the cgroup quota of the process allow.
        /// The default is at least 2. At a light load, a broker with up to 16 of them uses only one, which saves CPU time.
        pub worker_threads: u32 as U32Setting [AllowedRange::Between(1, 256)] =
            default_worker_threads(std::thread::available_parallelism().map_or(1, usize::from));
        /// Delay before a graceful shutdown begins. During the delay the broker keeps serving requests while
        /// `/health/ready` reports that it is not ready, so that load balancers stop routing clients to it
        /// before it exits. The shutdown needs up to 20 seconds more, and the supplied systemd unit and Compose files
        /// kill the broker after 30 seconds, the Helm chart after 60.
        pub stop_delay_ms: u64 as MillisSetting [AllowedRange::Between(0, 300 * SECOND)] = 0;
        /// Maximum time for which `/health/ready` waits, after a start, until this broker's replicas are in sync.
        /// The broker serves requests in the meantime. 0 disables the wait.
        pub catch_up_timeout_ms: u64 as MillisSetting [AllowedRange::Between(0, 86_400 * SECOND)] = 300 * SECOND;
    }
}

/// One thread per core. A single core gets two, so that one long task cannot delay the heartbeats.
fn default_worker_threads(cores: usize) -> u32 {
    u32::try_from(cores).unwrap_or(u32::MAX).clamp(2, 256)
}

section! {
    /// Cluster discovery, bootstrap and balancing.
    pub struct ClusterConfig = "cluster" {
        /// Human-readable cluster name. A broker cannot join a cluster with a different name. The name can be
        /// changed after the broker has joined.
        pub name: String as StringSetting [AllowedRange::Any] = "altair".to_owned();
        /// Peer addresses (`host:port`) of some of the cluster's brokers, used to discover the cluster. May
        /// include this broker. Leave empty for a single-broker cluster.
        pub seeds: Vec<String> as StringListSetting [AllowedRange::Any] = Vec::new();
        /// Number of new brokers required to bootstrap a cluster. More than half of the seeds must also take
        /// part. Use the same value on all brokers. A broker that finds an existing cluster joins it
        /// regardless of this setting. Required if `cluster.seeds` is set, and 1 otherwise.
        pub bootstrap_expect: Option<u32> as OptionalNumber [AllowedRange::Between(1, 9)] = None;
        /// Minimum number of voters in the metadata Raft group, once the cluster has that many brokers. Must
        /// be odd. The other brokers hold non-voting copies of the metadata, and replace a voter that has
        /// been unavailable for 10 seconds. A cluster of five or more brokers has at least five voters and
        /// tolerates the loss of two, unless only three voters can survive the loss of a zone.
        pub metadata_voters: u32 as U32Setting [AllowedRange::Between(1, 9)] = 3;
        /// How long a broker can be unreachable before its replicas are rebuilt on other brokers. Choose a
        /// value longer than a broker restart takes, for example `30s`. Use the same value on all brokers.
        pub replace_after: u64 as MillisSetting [AllowedRange::Between(SECOND, 30 * DAY)] = 10 * MINUTE;
        /// Automatically balance replicas and partition leaders across brokers, so that a new broker receives
        /// its share of the load. Use the same value on all brokers.
        pub rebalance: bool as BoolSetting [AllowedRange::Any] = true;
        /// A broker whose disk, CPU or network is much slower than those of most other brokers
        /// [gives up its leaderships](operations.md#slow-brokers) until it recovers. Each broker's value applies
        /// to that broker.
        pub demote_slow_brokers: bool as BoolSetting [AllowedRange::Any] = true;
        /// Keep serving all clients while this broker cannot reach a majority of the metadata voters. Kafka
        /// clients can then read from a lone survivor, but stay with a broker that a
        /// [network partition](network-partitions.md#without-a-majority) has cut off. The broker still
        /// withdraws if it hears from a connected majority that excludes it.
        pub serve_without_quorum: bool as BoolSetting [AllowedRange::Any] = false;
    }
}

section! {
    /// Inter-broker communication.
    pub struct InterBrokerConfig = "peer" {
        /// Listen address for connections from other brokers. Port 0 selects a free port. Never expose this
        /// address to clients.
        pub addr: SocketAddr as ListenAddressSetting [AllowedRange::Any] = SocketAddr::from(([127, 0, 0, 1], 7500));
        /// Address (`host:port`) that other brokers use to connect to this broker. If empty, the listen
        /// address is used.
        pub advertise: String as StringSetting [AllowedRange::Any] = String::new();
        /// Interval between heartbeats to each of the other brokers. This interval and `peer.dead_ms` are ten
        /// times as long between two brokers that share no partition, unless the metadata quorum needs fast
        /// failure detection between them.
        pub beat_ms: u64 as MillisSetting [AllowedRange::Between(10, 10 * SECOND)] = 100;
        /// Time without a heartbeat after which another broker is declared dead and its partitions elect new
        /// leaders. Must be at least three heartbeat intervals. Time during which this broker was stalled
        /// does not count. If a broker is declared dead by mistake, its timeout doubles for a minute, up to
        /// four times this value.
        pub dead_ms: u64 as MillisSetting [AllowedRange::Between(50, 60 * SECOND)] = 700;
    }
}

section! {
    /// Record storage and the write-ahead log (WAL).
    pub struct StorageConfig = "storage" {
        /// Data directory. Must not be shared with another broker.
        pub data_dir: PathBuf as DirectorySetting [AllowedRange::Any] = PathBuf::from("data");
        /// Storage backend. With `memory`, all data is lost when the process exits, so use it only for
        /// development and tests.
        pub mode: StorageMode as StorageModeKind [AllowedRange::Any] = StorageMode::Disk;
        /// Segment size at which a partition rolls over to a new segment file. Can be overridden per topic.
        pub segment_bytes: u64 as ByteSizeSetting [AllowedRange::Between(64 * KIB, 2 * GIB - 1)] = GIB;
        /// Sync writes to disk (fsync) before acknowledging them. With `false`, a power failure can lose
        /// the newest acknowledged records. Metadata, including committed offsets, is always synced.
        pub fsync: bool as BoolSetting [AllowedRange::Any] = true;
        /// Maximum amount of data in the shared write-ahead log that is waiting for segments to be flushed.
        /// Above this limit, backpressure slows down producers.
        pub wal_outstanding_max: u64 as ByteSizeSetting [AllowedRange::Between(128 * MIB, 64 * GIB)] = GIB;
        /// Size of each write-ahead log file.
        pub wal_file_bytes: u64 as ByteSizeSetting [AllowedRange::Between(32 * MIB, GIB)] = 64 * MIB;
        /// Number of old write-ahead log files that are kept for reuse instead of being deleted.
        pub wal_pool_files: u32 as U32Setting [AllowedRange::Between(1, 256)] = 8;
        /// Interval between segment flushes, which allow write-ahead log files to be released. A partition
        /// with few writes may wait up to 60 intervals for its flush.
        pub flush_interval_ms: u64 as MillisSetting [AllowedRange::Between(50, 60 * SECOND)] = SECOND;
        /// Amount of recently written data to keep in the operating system's page cache. Consumers that lag
        /// further behind read from disk. Increase it if that happens and memory is available. Followers do
        /// not keep large batches in the page cache.
        pub page_cache_bytes: u64 as ByteSizeSetting [AllowedRange::AtLeast(16 * MIB)] = 512 * MIB;
        /// Size of each cache of the key index, which serves key lookups: its offsets, filters, database pages
        /// and records. Used only if the broker hosts a topic with `key_index=true`. The index needs
        /// several times this amount of memory.
        pub key_index_cache_bytes: u64 as ByteSizeSetting [AllowedRange::Between(KIB, GIB)] = 16 * MIB;
        /// Batches of at least this size are written to disk only once: on a busy partition, the segment
        /// refers to the batch in the write-ahead log instead of storing a second copy. Reading such a batch takes
        /// a disk request of its own. Smaller batches are also written to the segment, and stored segments
        /// that refer to mostly smaller ones are converted. With a value above 11MiB, all batches are written twice.
        pub write_once_bytes: u64 as ByteSizeSetting [AllowedRange::Any] = 128 * KIB;
        /// Time within which a running broker [erases](topics.md#erase-data-from-disks) the bytes of a removed
        /// record from its data directory. Each third of this time, the broker replaces its write-ahead log files.
        pub max_erasure_delay_ms: u64 as MillisSetting [AllowedRange::AtLeast(10 * SECOND)] = DAY;
        /// Free disk space below which produce requests are rejected. The smaller of this value and
        /// `storage.reject_free_percent` applies.
        pub reject_free_bytes: u64 as ByteSizeSetting [AllowedRange::Any] = GIB;
        /// Percentage of free disk space below which produce requests are rejected. The smaller of this value
        /// and `storage.reject_free_bytes` applies.
        pub reject_free_percent: u32 as U32Setting [AllowedRange::Between(0, 50)] = 5;
        /// How often the [background scrub](scrub.md) verifies each replica and the broker's own files. `none`
        /// turns it off.
        pub scrub_interval_ms: Option<u64> as OptionalMillis [AllowedRange::AtLeast(SECOND)] = Some(7 * DAY);
        /// Upper limit for the read rate of the background scrub, in bytes per second. The scrub reads no faster than it
        /// must to finish within half of its interval, and [yields to clients](operations.md#a-busy-disk).
        pub scrub_bytes_per_second: Option<u64> as OptionalSize [AllowedRange::AtLeast(64 * KIB)] = None;
    }
}

section! {
    /// The object store for [tiered storage](tiered-storage.md). Credentials come from the environment, as for
    /// backups.
    pub struct RemoteStorageConfig = "remote_storage" {
        /// `s3://bucket/prefix`, or `file:///directory` for an existing directory that all brokers share. Use the
        /// same value on all brokers. If empty, topics cannot be tiered.
        pub url: String as StringSetting [AllowedRange::Any] = String::new();
        /// URL of an S3-compatible server other than Amazon S3, such as `https://minio.example.com:9000`.
        pub endpoint: String as StringSetting [AllowedRange::Any] = String::new();
        /// `virtual` puts the bucket's name in the host name, and `path` in the path. If empty, the style is `path`
        /// with an endpoint or a dot in the name, and `virtual` otherwise.
        pub addressing_style: String as StringSetting [AllowedRange::Any] = String::new();
        /// The [encryption](s3.md#server-side-encryption) that uploads request: `AES256`, `aws:kms` or
        /// `aws:kms:dsse`. If empty, it is `aws:kms` with a KMS key, and the bucket's default otherwise.
        pub server_side_encryption: String as StringSetting [AllowedRange::Any] = String::new();
        /// ID, alias or ARN of the KMS key for server-side encryption.
        pub kms_key_id: String as StringSetting [AllowedRange::Any] = String::new();
        /// Memory for data that is downloaded from remote storage, including downloads in progress. With a
        /// memory limit below 2 GiB, the default is an eighth of that limit.
        pub cache_bytes: u64 as ByteSizeSetting [AllowedRange::Between(16 * MIB, 1024 * GIB)] =
            (memory_limit().bytes / 8).clamp(16 * MIB, 256 * MIB);
        /// Upper limit for uploads, in bytes per second. Shared by all partitions that this broker leads. Uploads
        /// [yield the disk to clients](operations.md#a-busy-disk) without it, so set it only to spare the network.
        pub upload_bytes_per_second: Option<u64> as OptionalSize [AllowedRange::AtLeast(64 * KIB)] = None;
        /// Never upload or delete objects. Set it while you move the objects to another URL, and in a cluster that
        /// is started from copies of another cluster's data directories.
        pub read_only: bool as BoolSetting [AllowedRange::Any] = false;
        /// Whether a broker on a copied data directory stops the deletion of objects until an operator confirms their
        /// ownership, and whether retention waits until a new leader has listed its objects.
        pub protect_copies: bool as BoolSetting [AllowedRange::Any] = true;
    }
}

section! {
    /// Default settings for topics.
    pub struct TopicDefaultsConfig = "topics" {
        /// Default number of partitions for a new topic.
        pub default_partitions: u32 as U32Setting [AllowedRange::Between(1, 10_000)] = 10;
        /// Default replication factor for a new topic, capped at the number of brokers in the cluster.
        pub default_rf: u32 as U32Setting [AllowedRange::Between(1, 7)] = 3;
        /// Whether the internal topics for delayed records and the audit log get more replicas as the cluster grows.
        pub grow_internal_topics: bool as BoolSetting [AllowedRange::Any] = true;
        /// Create a topic automatically when a client first produces to it.
        pub auto_create: bool as BoolSetting [AllowedRange::Any] = false;
        /// How long records are retained, measured from their append time on the broker. `none` retains them
        /// forever.
        pub retention_ms: Option<u64> as OptionalMillis [AllowedRange::AtLeast(SECOND)] = Some(7 * DAY);
        /// Maximum number of bytes retained per partition. `none` means unlimited.
        pub retention_bytes: Option<u64> as OptionalSize [AllowedRange::AtLeast(MIB)] = None;
        /// Maximum size of a record batch.
        pub max_batch_bytes: u64 as ByteSizeSetting [AllowedRange::Between(KIB, 8 * MIB)] = MIB;
        /// Minimum number of in-sync replicas required to accept a write with `acks=all`.
        pub min_insync_replicas: u32 as U32Setting [AllowedRange::Between(1, 7)] = 1;
        /// How old a record must be before automatic compaction can remove it, in all topics that do not set
        /// `min_compaction_lag_ms`. A consumer that lags by less than this receives every update of a key.
        /// Topic descriptions do not show this default.
        pub min_compaction_lag_ms: u64 as MillisSetting [AllowedRange::Any] = 0;
        /// Compact the newest records of a topic even if they are younger than its `segment.ms`.
        pub ignore_segment_ms: bool as BoolSetting [AllowedRange::Any] = false;
        /// Use only the number of partitions and replicas from a Kafka client's manual replica assignment, for
        /// scripts that name the brokers of another cluster.
        pub ignore_replica_assignments: bool as BoolSetting [AllowedRange::Any] = false;
        /// How long a deleted topic's data stays on disk. The data is removed immediately if free disk space
        /// is less than twice the minimum set by `storage.reject_free_bytes`, or if other topics need its replicas
        /// (`limits.replicas`), unless the deletion preceded a recovery.
        pub delete_retention_ms: u64 as MillisSetting [AllowedRange::Any] = HOUR;
    }
}

section! {
    /// Replication: thresholds for in-sync replicas (ISR), and throttling.
    pub struct ReplicationConfig = "replica" {
        /// Maximum number of bytes that a replica can lag behind its leader and still be in sync.
        pub lag_max_bytes: u64 as ByteSizeSetting [AllowedRange::AtLeast(KIB)] = 4 * MIB;
        /// Maximum time that a replica can lag behind its leader and still be in sync.
        pub lag_max_ms: u64 as MillisSetting [AllowedRange::Between(100, HOUR)] = 10 * SECOND;
        /// Upper limit for copying data from other brokers, in bytes per second. Shared by all new and
        /// recovering replicas on this broker. The records that arrive during a copy are
        /// [exempt](operations.md#followers-that-fall-behind). Compaction is limited to the same rate. Both
        /// [yield the disk to clients](operations.md#a-busy-disk) without it, so set it only to spare the network.
        pub copy_bytes_per_second: Option<u64> as OptionalSize [AllowedRange::AtLeast(64 * KIB)] = None;
    }
}

section! {
    /// Consumer groups.
    pub struct GroupsConfig = "groups" {
        /// Default session timeout, for members that do not request their own. A member that sends no
        /// heartbeat for this long is evicted, so the partitions of a crashed consumer are reassigned after
        /// this delay.
        pub session_timeout_ms: u64 as MillisSetting [AllowedRange::Between(SECOND, 30 * MINUTE)] = 10 * SECOND;
        /// Session timeout of Kafka consumers with `group.protocol=consumer`. `groups.session_timeout_ms` applies
        /// instead if it differs from its default.
        pub kafka_session_timeout_ms: u64 as MillisSetting [AllowedRange::Between(10 * SECOND, 30 * MINUTE)] = 45 * SECOND;
        /// When a group subscribes to an additional topic that is newer than the group, consume that topic from
        /// its first record even if the reset policy is `latest`.
        pub replay_added_topics: bool as BoolSetting [AllowedRange::Any] = false;
        /// Interval at which members are asked to send heartbeats. Must be at most one third of the session
        /// timeout.
        pub heartbeat_interval_ms: u64 as MillisSetting [AllowedRange::Between(100, 10 * MINUTE)] = 3 * SECOND;
        /// How long the first member of an empty group waits for more members before the first rebalance.
        /// Applies only to Kafka's classic protocol, like `group.initial.rebalance.delay.ms` in Kafka.
        pub initial_rebalance_delay_ms: u64 as MillisSetting [AllowedRange::Between(0, 5 * MINUTE)] = 3 * SECOND;
        /// How long committed offsets are retained for a group that has no members and receives no commits.
        pub offset_retention_ms: u64 as MillisSetting [AllowedRange::AtLeast(MINUTE)] = 7 * DAY;
    }
}

/// Defines the `SettingType` of an enumerated setting, whose value is one of a fixed set of keywords.
macro_rules! words {
    ($kind:ident, $value:ident, $name:literal, $($word:literal = $variant:ident),+) => {
        #[doc = $name]
        pub struct $kind;

        impl SettingType for $kind {
            type Value = $value;
            const NAME: &'static str = $name;

            fn read(raw: &RawConfigValue) -> Result<$value, String> {
                let word = match raw {
                    RawConfigValue::Text(word) => word.as_str(),
                    // YAML parses an unquoted `off` as `false`.
                    RawConfigValue::Bool(false) => "off",
                    RawConfigValue::Null => "none",
                    _ => "",
                };
                match word {
                    $($word => Ok($value::$variant),)+
                    _ => Err(type_mismatch($name, raw)),
                }
            }

            fn show(value: &$value) -> String {
                match value {
                    $($value::$variant => $word,)+
                }
                .to_owned()
            }
        }
    };
}

words!(TlsModeKind, TlsMode, "off, both or required", "off" = Off, "both" = Both, "required" = Required);
words!(
    UserFromKind,
    CertUserNameField,
    "cn, dns, email or none",
    "cn" = CommonName,
    "dns" = Dns,
    "email" = Email,
    "none" = Disabled
);
words!(StorageModeKind, StorageMode, "disk or memory", "disk" = Disk, "memory" = Memory);

section! {
    /// TLS encryption for all listeners. `altair certs create` generates the files.
    pub struct TlsConfig = "tls" {
        /// `required` accepts only TLS connections. `both` also accepts plaintext connections, for migrating
        /// a running cluster to TLS. Brokers authenticate each other with mutual TLS (mTLS).
        pub mode: TlsMode as TlsModeKind [AllowedRange::Any] = TlsMode::Off;
        /// PEM file with this broker's certificate. For inter-broker connections, it must be valid for both
        /// server and client authentication.
        pub cert: String as StringSetting [AllowedRange::Any] = String::new();
        /// PEM file with the private key for `tls.cert`.
        pub key: String as StringSetting [AllowedRange::Any] = String::new();
        /// PEM file with the certificate authorities (CAs) that are trusted for brokers and clients. Any of
        /// their certificates can join as a broker, unless its extended key usage excludes server or client
        /// authentication.
        pub ca: String as StringSetting [AllowedRange::Any] = String::new();
        /// PEM file with additional CAs that are trusted only for client certificates. Their certificates
        /// cannot join as a broker.
        pub clients_ca: String as StringSetting [AllowedRange::Any] = String::new();
        /// PEM file with a separate certificate to present to clients, for example one from a public CA,
        /// which is valid only for server authentication. If empty, `tls.cert` is presented.
        pub clients_cert: String as StringSetting [AllowedRange::Any] = String::new();
        /// PEM file with the private key for `tls.clients_cert`.
        pub clients_key: String as StringSetting [AllowedRange::Any] = String::new();
        /// Field of a client certificate that provides the user name for mTLS authentication: the common
        /// name, the first DNS name or the first email address.
        pub user_from: CertUserNameField as UserFromKind [AllowedRange::Any] = CertUserNameField::CommonName;
    }
}

section! {
    /// Authentication and authorization.
    pub struct SecurityConfig = "security" {
        /// Require authentication for requests and enforce ACLs. Users and ACLs can be created before this is
        /// enabled.
        pub enabled: bool as BoolSetting [AllowedRange::Any] = false;
        /// Apply the allow ACLs for all users (`*`) also to gRPC and HTTP clients without credentials.
        pub allow_anonymous: bool as BoolSetting [AllowedRange::Any] = false;
        /// Accept cleartext passwords on connections without TLS, where they can be intercepted. SCRAM
        /// authentication is always accepted.
        pub clear_passwords: bool as BoolSetting [AllowedRange::Any] = false;
        /// Addresses and networks of trusted proxies in front of the brokers, such as `10.1.0.7` or
        /// `10.1.0.0/16`. For gRPC and HTTP requests from these proxies, the client address is taken from
        /// `X-Forwarded-For`. Per-address limits do not apply to the proxies themselves.
        pub trusted_proxies: Vec<String> as StringListSetting [AllowedRange::Any] = Vec::new();
    }
}

section! {
    /// Authentication with tokens from an OpenID Connect (OIDC) issuer.
    pub struct OidcConfig = "security.oidc" {
        /// Issuer URL, exactly as it appears in the tokens, such as `https://login.example.com/realms/shop`.
        /// If empty, OIDC tokens are not accepted.
        pub issuer: String as StringSetting [AllowedRange::Any] = String::new();
        /// URL of the issuer's signing keys (JWKS). If empty, it is discovered from the issuer URL. Set it if
        /// brokers reach the issuer under a different host name than users do, for example between
        /// containers.
        pub jwks_url: String as StringSetting [AllowedRange::Any] = String::new();
        /// Audience (`aud` claim) that tokens must be issued for.
        pub audience: String as StringSetting [AllowedRange::Any] = "altair".to_owned();
        /// Accept only tokens that are marked as access tokens by `"typ": "at+jwt"` in their header (RFC
        /// 9068).
        pub require_at_jwt: bool as BoolSetting [AllowedRange::Any] = false;
        /// Also accept OIDC ID tokens, not only access tokens. An application receives the ID token of every
        /// user who logs in to it, so enable this only if `security.oidc.audience` does not name an
        /// application that other users log in to.
        pub id_tokens: bool as BoolSetting [AllowedRange::Any] = false;
        /// Claim that contains the user name.
        pub user_claim: String as StringSetting [AllowedRange::Any] = "sub".to_owned();
        /// Claim that lists the user's roles, such as `realm_access.roles` or
        /// `https://shop.example.com/roles`. If empty, tokens grant no roles.
        pub roles_claim: String as StringSetting [AllowedRange::Any] = String::new();
        /// Role in the roles claim that makes a user a cluster administrator. If empty, tokens never grant
        /// administrator permissions, even if the issuer has its own role named `admin`.
        pub admin_role: String as StringSetting [AllowedRange::Any] = String::new();
        /// Whether an access token may have the name of an Altair user, even `admin`, and get that user's
        /// permissions. Enable it only if clients cannot choose their `user_claim`.
        pub allow_local_users: bool as BoolSetting [AllowedRange::Any] = false;
    }
}

section! {
    /// The initial administrator, who has all permissions. These settings are read when a broker starts with
    /// `security.enabled`, and take effect only if the cluster has no other administrator.
    pub struct InitialAdminConfig = "security.admin" {
        /// User name of the administrator. If empty, `admin` is used.
        pub name: String as StringSetting [AllowedRange::Any] = String::new();
        /// Password of the administrator. If empty, one broker logs an API token that can be used to set the
        /// password.
        pub password: SecretText as SecretSettingType [AllowedRange::Any] = SecretText::default();
    }
}

section! {
    /// Resource limits that prevent one client from starving the others.
    pub struct LimitsConfig = "limits" {
        /// Maximum number of open client connections, including those of Kafka clients. Capped at half of the
        /// process's open file limit, and at the [file descriptors](limits.md#file-descriptors) that replicas leave.
        /// With a memory limit below 2 GiB, the default is one connection per 192 KiB.
        pub connections: u32 as U32Setting [AllowedRange::AtLeast(1)] =
            u32::try_from(memory_limit().fraction(192 * KIB, 10_000)).unwrap_or(u32::MAX);
        /// Maximum number of open connections per client address. IPv6 addresses are grouped by their /64
        /// prefix, which usually belongs to one machine. `0` means unlimited. `none` means 90% of the total
        /// connection limit, so that one address cannot use all connections.
        pub connections_per_address: Option<u32> as OptionalNumber [AllowedRange::Any] = None;
        /// Maximum number of unauthenticated connections per client address. Applies only if
        /// `security.enabled` is set.
        pub connections_before_login: u32 as U32Setting [AllowedRange::AtLeast(1)] = 1_000;
        /// Maximum number of in-flight requests per connection.
        pub in_flight_requests: u32 as U32Setting [AllowedRange::Between(1, 100_000)] = 100;
        /// Maximum total size of the in-flight requests on one connection.
        pub in_flight_bytes: u64 as ByteSizeSetting [AllowedRange::AtLeast(MIB)] = 64 * MIB;
        /// Maximum size of a request or response.
        pub message_bytes: u64 as ByteSizeSetting [AllowedRange::Between(64 * KIB, 64 * MIB)] = 16 * MIB;
        /// Memory for caching the newest records of all partitions, up to 4 MiB per partition. `0` means one
        /// tenth of the broker's memory limit, which is the machine's memory or the lowest cgroup limit.
        pub tail_cache_bytes: u64 as ByteSizeSetting [AllowedRange::Any] = 0;
        /// Maximum number of partition replicas on this broker. New topics and partitions that would exceed
        /// the limit purge deleted topics, or are rejected. `none` allows one replica per 1.5 MiB of the broker's memory limit, up to
        /// about two thirds of its open file limit.
        pub replicas: Option<u32> as OptionalNumber [AllowedRange::AtLeast(1)] = None;
        /// Maximum number of consumer groups in the cluster, with or without members. `none` means 250,000, or less
        /// [on a small broker](limits.md#groups-and-transactional-ids). The highest value of any broker applies.
        pub consumer_groups: Option<u32> as OptionalNumber [AllowedRange::Between(100, 2_000_000)] = None;
        /// Maximum size of the members, assignments and committed offsets of all consumer groups. `none` means one
        /// eighth of the broker's memory limit, from 64 to 512 MiB. The highest value of any broker applies.
        pub consumer_group_bytes: Option<u64> as OptionalSize [AllowedRange::Between(MIB, 2 * GIB)] = None;
        /// Number of transactional IDs that the cluster keeps before it evicts idle ones. `none` means 1,000,000, or
        /// less [on a small broker](limits.md#groups-and-transactional-ids). The highest value of any broker applies.
        pub transactional_ids: Option<u32> as OptionalNumber [AllowedRange::Between(100, 10_000_000)] = None;
    }
}

impl LimitsConfig {
    /// Returns `limits.replicas`, or a default derived from the process's memory and open file limits.
    pub fn replica_limit(&self) -> u32 {
        self.replicas.unwrap_or_else(|| default_replica_limit(memory_limit().bytes, open_files_max()))
    }
}

impl ClusterConfig {
    /// Number of new brokers that must discover each other before they bootstrap a cluster. In a validated
    /// configuration with seeds, `bootstrap_expect` is always set.
    pub fn bootstrap_size(&self) -> u32 {
        self.bootstrap_expect.unwrap_or(1)
    }
}

/// The broker's storage backend.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum StorageMode {
    /// Files under `storage.data_dir`.
    Disk,
    /// Memory only: all data is lost when the process exits. For development and tests.
    Memory,
}

#[cfg(test)]
mod tests {
    #[test]
    fn worker_threads_follow_the_cores_within_the_allowed_range() {
        assert_eq!([1, 2, 32, 384].map(super::default_worker_threads), [2, 2, 32, 256]);
    }
}
