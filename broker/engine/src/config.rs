//! What can be set on the engine, a section for each part.

use std::net::SocketAddr;
use std::path::PathBuf;

use crate::runtime::{TlsMode, UserFrom, default_replica_limit, memory_limit, open_files_max};
use settings::kind::{
    Directory, Kind, Listen, Millis, Number, OptionalMillis, OptionalNumber, OptionalSize, Size, Switch,
    Text, TextList, wrong,
};
use settings::{DAY, GIB, HOUR, KIB, MIB, MINUTE, Range, Raw, SECOND, section};
use settings::{Secret, SecretText};

/// All settings of the engine.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct EngineConfig {
    /// Who this broker is.
    pub node: NodeConfig,
    /// How it finds its cluster.
    pub cluster: ClusterConfig,
    /// Broker to broker.
    pub peer: PeerConfig,
    /// Where and how records are kept.
    pub storage: StorageConfig,
    /// Defaults of topics.
    pub topics: TopicsConfig,
    /// When a replica counts as in sync.
    pub replica: ReplicaConfig,
    /// Consumer groups.
    pub groups: GroupsConfig,
    /// Bounds on what clients may ask for.
    pub limits: LimitsConfig,
    /// Logins and rights.
    pub security: SecurityConfig,
    /// The first user.
    pub admin: AdminConfig,
    /// Logins by tokens.
    pub oidc: OidcConfig,
}

section! {
    /// Who this broker is.
    pub struct NodeConfig = "node" {
        /// Number of this broker, unique in the cluster and kept for life.
        pub id: u32 as Number [Range::AtLeast(1)] = 1;
        /// Failure domain (rack, zone, host). Replicas of a partition are spread over different ones.
        pub rack: String as Text [Range::Any] = String::new();
        /// Threads that serve requests. More than the machine has cores gains nothing.
        pub worker_threads: u32 as Number [Range::Between(1, 256)] = 2;
        /// How long a broker that is told to stop goes on as before, while `/health/ready` says no: load balancers that ask there send nobody to it any more when it leaves.
        pub stop_delay_ms: u64 as Millis [Range::Between(0, 300 * SECOND)] = 0;
    }
}

section! {
    /// How this broker finds its cluster.
    pub struct ClusterConfig = "cluster" {
        /// Name for people. A broker cannot join brokers of another name; one that has joined may get another name.
        pub name: String as Text [Range::Any] = "altair".to_owned();
        /// Peer addresses (`host:port`) of some brokers of the cluster, this one may be among them. Empty: a cluster of one.
        pub seeds: Vec<String> as TextList [Range::Any] = Vec::new();
        /// How many new brokers begin a cluster together, if more than half of the seeds take part; the same number for all. Whoever finds a cluster joins it, whatever stands here. Without seeds it is 1; with seeds it must be set.
        pub bootstrap_expect: Option<u32> as OptionalNumber [Range::Between(1, 9)] = None;
        /// How many brokers vote in the metadata group at least, once there are so many; odd. The others learn from them, and vote in the place of voters that are away for 10 s. Of five brokers or more at least five vote, and bear the loss of two.
        pub metadata_voters: u32 as Number [Range::Between(1, 9)] = 3;
        /// Silence after which the replicas of a dead broker are built anew on others, `30s` or longer than a restart takes. The same on all brokers.
        pub replace_after: u64 as Millis [Range::Between(SECOND, 30 * DAY)] = 10 * MINUTE;
        /// Replicas and leaderships are spread evenly by themselves, so that a new broker takes its share. The same on all brokers.
        pub rebalance: bool as Switch [Range::Any] = true;
    }
}

section! {
    /// Broker to broker.
    pub struct PeerConfig = "peer" {
        /// Address to listen on; port 0 takes a free one. Never open it to clients.
        pub addr: SocketAddr as Listen [Range::Any] = SocketAddr::from(([127, 0, 0, 1], 7500));
        /// Address (`host:port`) under which the other brokers reach this one. Empty: the address listened on.
        pub advertise: String as Text [Range::Any] = String::new();
        /// Time between two signs of life to each other broker.
        pub beat_ms: u64 as Millis [Range::Between(10, 10 * SECOND)] = 100;
        /// Time without a heartbeat after which another broker is declared dead and its partitions elect new leaders. At least three heartbeat intervals. Time during which this broker was stalled does not count. If a broker is declared dead by mistake, its timeout doubles for a minute, up to four times this value.
        pub dead_ms: u64 as Millis [Range::Between(50, 60 * SECOND)] = 700;
    }
}

section! {
    /// Where and how records are kept.
    pub struct StorageConfig = "storage" {
        /// Directory of this broker alone.
        pub data_dir: PathBuf as Directory [Range::Any] = PathBuf::from("data");
        /// `memory` keeps nothing when the process ends; for development and tests.
        pub mode: StorageMode as StorageModeKind [Range::Any] = StorageMode::Disk;
        /// Size at which a partition begins its next segment file. Topics may set their own.
        pub segment_bytes: u64 as Size [Range::Between(64 * KIB, 2 * GIB - 1)] = GIB;
        /// Wait for the disk before anything is acknowledged. `false` loses acknowledged records on a power failure.
        pub fsync: bool as Switch [Range::Any] = true;
        /// Bytes of the shared write-ahead log that may wait for segments to be flushed before producers are slowed down.
        pub wal_outstanding_max: u64 as Size [Range::Between(128 * MIB, 64 * GIB)] = GIB;
        /// Size of one file of the write-ahead log.
        pub wal_file_bytes: u64 as Size [Range::Between(32 * MIB, GIB)] = 64 * MIB;
        /// How many used files of the write-ahead log are kept for the next round instead of being deleted.
        pub wal_pool_files: u32 as Number [Range::Between(1, 256)] = 8;
        /// Time between two flushes of segments, after which write-ahead files can go. A partition that took little waits for up to 60 of them.
        pub flush_interval_ms: u64 as Millis [Range::Between(50, 60 * SECOND)] = SECOND;
        /// Records written last that stay in the operating system's page cache. Consumers that lag further behind read from the disk; raise it where they do and memory is plenty. A follower keeps no large batches there.
        pub page_cache_bytes: u64 as Size [Range::AtLeast(16 * MIB)] = 512 * MIB;
        /// Batches of at least this size are written to the disk once: a busy partition's segment takes over the part of the write-ahead log that holds them. Smaller ones are written twice; above 8MiB all are.
        pub write_once_bytes: u64 as Size [Range::Any] = 4 * KIB;
        /// Produces are refused when less than this is free on the disk, or less than `storage.reject_free_percent`, whichever is smaller.
        pub reject_free_bytes: u64 as Size [Range::Any] = GIB;
        /// Produces are refused when less than this share of the disk is free, or less than `storage.reject_free_bytes`, whichever is smaller.
        pub reject_free_percent: u32 as Number [Range::Between(0, 50)] = 5;
    }
}

section! {
    /// Defaults of topics.
    pub struct TopicsConfig = "topics" {
        /// Partitions of a topic that does not say how many.
        pub default_partitions: u32 as Number [Range::Between(1, 10_000)] = 10;
        /// Replicas of a topic that does not say how many; fewer if the cluster has fewer brokers.
        pub default_rf: u32 as Number [Range::Between(1, 7)] = 3;
        /// Create a topic when the first record for it comes.
        pub auto_create: bool as Switch [Range::Any] = false;
        /// How long records are kept, from when the brokers took them; `none` for ever.
        pub retention_ms: Option<u64> as OptionalMillis [Range::AtLeast(SECOND)] = Some(7 * DAY);
        /// How many bytes of a partition are kept; `none` for no bound.
        pub retention_bytes: Option<u64> as OptionalSize [Range::AtLeast(MIB)] = None;
        /// Largest record batch.
        pub max_batch_bytes: u64 as Size [Range::Between(KIB, 8 * MIB)] = MIB;
        /// In-sync replicas that must be there before a write with `acks=all` is begun.
        pub min_insync_replicas: u32 as Number [Range::Between(1, 7)] = 1;
        /// How long the data of a deleted topic stays on disk. It goes at once where less than twice the reserve of `storage.reject_free_bytes` is free.
        pub delete_retention_ms: u64 as Millis [Range::Any] = HOUR;
    }
}

section! {
    /// When a replica counts as in sync.
    pub struct ReplicaConfig = "replica" {
        /// Most bytes that a replica may be behind its leader.
        pub lag_max_bytes: u64 as Size [Range::AtLeast(KIB)] = 4 * MIB;
        /// Longest time that a replica may be behind its leader.
        pub lag_max_ms: u64 as Millis [Range::Between(100, HOUR)] = 10 * SECOND;
        /// Bytes a second that this broker copies from others, all its new and returning replicas together.
        pub copy_bytes_per_second: u64 as Size [Range::AtLeast(64 * KIB)] = 64 * MIB;
    }
}

section! {
    /// Consumer groups.
    pub struct GroupsConfig = "groups" {
        /// Silence after which a member is expelled that did not say how long. A consumer that dies is replaced this much later.
        pub session_timeout_ms: u64 as Millis [Range::Between(SECOND, 30 * MINUTE)] = 10 * SECOND;
        /// How often members are told to send a heartbeat. At most a third of the session timeout.
        pub heartbeat_interval_ms: u64 as Millis [Range::Between(100, 10 * MINUTE)] = 3 * SECOND;
        /// How long the committed offsets of a group are kept that has neither members nor commits.
        pub offset_retention_ms: u64 as Millis [Range::AtLeast(MINUTE)] = 7 * DAY;
    }
}

/// A setting that is one of a few words.
macro_rules! words {
    ($kind:ident, $value:ident, $name:literal, $($word:literal = $variant:ident),+) => {
        #[doc = $name]
        pub struct $kind;

        impl Kind for $kind {
            type Value = $value;
            const NAME: &'static str = $name;

            fn read(raw: &Raw) -> Result<$value, String> {
                let word = match raw {
                    Raw::Text(word) => word.as_str(),
                    // YAML takes the bare word for "no".
                    Raw::Bool(false) => "off",
                    Raw::Null => "none",
                    _ => "",
                };
                match word {
                    $($word => Ok($value::$variant),)+
                    _ => Err(wrong($name, raw)),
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
    UserFrom,
    "cn, dns, email or none",
    "cn" = CommonName,
    "dns" = Dns,
    "email" = Email,
    "none" = Nothing
);
words!(StorageModeKind, StorageMode, "disk or memory", "disk" = Disk, "memory" = Memory);

section! {
    /// Encrypted connections, on all listeners alike. `altair certs create` makes the files.
    pub struct TlsConfig = "tls" {
        /// `required` takes encrypted connections only; `both` takes the others as well, while a cluster changes over. Brokers prove to each other that they belong to the cluster.
        pub mode: TlsMode as TlsModeKind [Range::Any] = TlsMode::Off;
        /// File with this broker's certificate, in PEM. Between brokers it has to be good for servers and for clients.
        pub cert: String as Text [Range::Any] = String::new();
        /// File with the certificate's private key.
        pub key: String as Text [Range::Any] = String::new();
        /// File with the authorities whose certificates are taken. Whoever has a certificate for servers from them is taken for a broker.
        pub ca: String as Text [Range::Any] = String::new();
        /// File with another certificate for clients, in PEM, such as one of a public authority, which are good for servers only. Empty: clients are shown `tls.cert`.
        pub clients_cert: String as Text [Range::Any] = String::new();
        /// File with the private key of `tls.clients_cert`.
        pub clients_key: String as Text [Range::Any] = String::new();
        /// What names the user in a client's certificate: its common name, its first DNS name or its first mail address.
        pub user_from: UserFrom as UserFromKind [Range::Any] = UserFrom::CommonName;
    }
}

section! {
    /// Logins and rights.
    pub struct SecurityConfig = "security" {
        /// Requests need a login, and rules say who may do what. Users and rules can be made before.
        pub enabled: bool as Switch [Range::Any] = false;
        /// Take passwords in requests on connections without TLS as well, where others may read them. Logins by SCRAM are taken in any case.
        pub clear_passwords: bool as Switch [Range::Any] = false;
        /// Addresses and networks of proxies in front of the brokers, such as `10.1.0.7` or `10.1.0.0/16`. Whoever comes through them by gRPC or HTTP has the address that they name in `X-Forwarded-For`, and limits for each address do not hold for the proxies.
        pub trusted_proxies: Vec<String> as TextList [Range::Any] = Vec::new();
    }
}

section! {
    /// Tokens of an OpenID Connect issuer, which are taken as logins.
    pub struct OidcConfig = "security.oidc" {
        /// Address of the issuer as it stands in its tokens, such as `https://login.example.com/realms/shop`. Empty: no tokens are taken.
        pub issuer: String as Text [Range::Any] = String::new();
        /// Address of the issuer's keys. Empty: the issuer says where they are, below its own address. Needed where brokers reach it by another name than people do, as between containers.
        pub jwks_url: String as Text [Range::Any] = String::new();
        /// For whom tokens have to be made out.
        pub audience: String as Text [Range::Any] = "altair".to_owned();
        /// Take only tokens that call themselves access tokens, by `"typ": "at+jwt"` in their head (RFC 9068).
        pub require_at_jwt: bool as Switch [Range::Any] = false;
        /// Take ID tokens as well. They are made out for a program, so set it only where `security.oidc.audience` is no program that others log in to.
        pub id_tokens: bool as Switch [Range::Any] = false;
        /// The claim that names the user.
        pub user_claim: String as Text [Range::Any] = "sub".to_owned();
        /// The claim that lists the user's roles, such as `realm_access.roles` or `https://shop.example.com/roles`. Empty: tokens bring no roles.
        pub roles_claim: String as Text [Range::Any] = String::new();
        /// The role in that claim whose users administer the cluster. Empty: the issuer names no administrators, and a role `admin` of its own means nothing here.
        pub admin_role: String as Text [Range::Any] = String::new();
    }
}

section! {
    /// The user who may do everything where nobody else may administer the cluster. It is looked at when a broker starts with `security.enabled`.
    pub struct AdminConfig = "security.admin" {
        /// Name. Empty: `admin`.
        pub name: String as Text [Range::Any] = String::new();
        /// Password. Empty: a line in the log of one broker has a key with which it can be set.
        pub password: SecretText as Secret [Range::Any] = SecretText::default();
    }
}

section! {
    /// Bounds that keep one client from starving the others.
    pub struct LimitsConfig = "limits" {
        /// Open connections of all clients together, those of Kafka too. Never more than half of the files that the process may have open.
        pub connections: u32 as Number [Range::AtLeast(1)] = 10_000;
        /// Open connections of one client address; in IPv6 the first half of the address counts, which one machine has to itself. `0` is no bound, `none` nine tenths of all connections, so that no address can take every place.
        pub connections_per_address: Option<u32> as OptionalNumber [Range::Any] = None;
        /// Open connections of one client address on which nobody has logged in yet, where `security.enabled` asks for it.
        pub connections_before_login: u32 as Number [Range::AtLeast(1)] = 1_000;
        /// Requests in progress on one connection.
        pub in_flight_requests: u32 as Number [Range::Between(1, 100_000)] = 100;
        /// Bytes of requests in progress on one connection.
        pub in_flight_bytes: u64 as Size [Range::AtLeast(MIB)] = 64 * MIB;
        /// Largest request or reply.
        pub message_bytes: u64 as Size [Range::Between(64 * KIB, 64 * MIB)] = 16 * MIB;
        /// Memory for the newest records of all partitions, at most 4 MiB each; 0 = a tenth of what the broker may use: the machine's memory or the least limit of its control groups.
        pub tail_cache_bytes: u64 as Size [Range::Any] = 0;
        /// Maximum number of partition replicas on this broker. Topics and partitions beyond it are rejected. `none` allows one replica per 1.5 MiB of the broker's memory limit, up to three quarters of its open file limit.
        pub replicas: Option<u32> as OptionalNumber [Range::AtLeast(1)] = None;
    }
}

impl LimitsConfig {
    /// `limits.replicas`, or the limit that follows from this process's resources.
    pub fn replica_limit(&self) -> u32 {
        self.replicas.unwrap_or_else(|| default_replica_limit(memory_limit().bytes, open_files_max()))
    }
}

impl ClusterConfig {
    /// How many fresh brokers must see each other before a new cluster is begun. With seeds it is always
    /// set in a configuration that was checked.
    pub fn expected(&self) -> u32 {
        self.bootstrap_expect.unwrap_or(1)
    }
}

/// Where a broker keeps what it stores.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum StorageMode {
    /// Files under `storage.data_dir`.
    Disk,
    /// Memory only: everything is gone when the process ends. For development and tests.
    Memory,
}
