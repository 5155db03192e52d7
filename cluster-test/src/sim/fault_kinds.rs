//! The fault kinds that the simulator can inject, and their names in histories and reports.

macro_rules! kinds {
    ($($(#[$about:meta])* $kind:ident = $name:literal,)*) => {
        /// A kind of fault that the nemesis can inject.
        #[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
        pub enum FaultKind {
            $($(#[$about])* $kind,)*
        }

        impl FaultKind {
            /// All fault kinds.
            pub const ALL: &[Self] = &[$(Self::$kind,)*];

            /// Returns the name used in histories, in reports and on the command line.
            #[must_use]
            pub fn name(self) -> &'static str {
                match self {
                    $(Self::$kind => $name,)*
                }
            }
        }
    };
}

kinds! {
    /// A broker process is killed and restarted.
    Kill = "kill",
    /// A majority of the broker processes, or all of them, are killed and restarted.
    KillMany = "kill_many",
    /// A broker's machine loses power.
    PowerOne = "power_one",
    /// All machines lose power at once.
    PowerAll = "power_all",
    /// A broker's machine loses power between two disk operations.
    PowerMidWrite = "power_mid_write",
    /// A broker shuts down gracefully and restarts.
    Restart = "restart",
    /// A broker is partitioned from the other brokers, and sometimes also from the clients.
    Isolate = "isolate",
    /// The network is partitioned into two groups of brokers. Each client can reach one side or both.
    Split = "split",
    /// The link between two brokers is cut, while all other links work.
    CutPair = "cut_pair",
    /// An asymmetric partition: a broker can receive but not send, or the reverse.
    OneWay = "one_way",
    /// A broker's packets are held back and delivered late.
    Hold = "hold",
    /// A broker's network links have high latency.
    SlowLink = "slow_link",
    /// A broker's disk has high latency.
    SlowDisk = "slow_disk",
    /// The wall clock of a machine jumps.
    ClockJump = "clock_jump",
    /// An fsync fails; the broker must stop.
    FsyncError = "fsync_error",
    /// A write fails; the broker may stop.
    WriteError = "write_error",
    /// A disk fills up, and space is freed later.
    DiskFull = "disk_full",
    /// Bits are flipped in one broker's durable files while it is down.
    BitRot = "bit_rot",
    /// Bits are flipped in the written part of one broker's WAL while it is down.
    WalRot = "wal_rot",
    /// One of a broker's files is deleted, emptied or truncated while the broker is down.
    LostFile = "lost_file",
    /// One broker restarts from a snapshot of its disk that is only seconds old.
    DiskSnapshot = "disk_snapshot",
    /// One broker restarts with an empty disk.
    Wipe = "wipe",
    /// One broker restarts from an old copy of its disk.
    OldCopy = "old_copy",
    /// All brokers restart, and copies of their earlier disks are started as a second cluster on the same
    /// network, with the same IDs but its own seed addresses.
    CopyBeside = "copy_beside",
    /// The leadership of a partition is transferred.
    Transfer = "transfer",
    /// A topic is created.
    CreateTopic = "create_topic",
    /// Two topics with few keys are compacted. Clients produce to and consume from one, and use the keys of the
    /// other as registers.
    Compact = "compact",
    /// An operator issues admin operations: reassigning partitions, draining, removing and undraining
    /// brokers, and changing the replication factor.
    Orders = "orders",
    /// An operator rotates the encryption keys of all brokers.
    RotateKeys = "rotate_keys",
    /// Traffic between one broker and its peers, including heartbeats, is delayed by seconds.
    LateBeats = "late_beats",
    /// A broker fails during a vote or an election.
    AtVote = "at_vote",
    /// A broker fails between writing an entry and responding.
    AtWrite = "at_write",
    /// A broker fails while it truncates or purges its log.
    AtRelease = "at_release",
    /// A broker fails while it downloads or installs a snapshot.
    AtInstall = "at_install",
    /// A broker fails during a leadership transfer.
    AtTransfer = "at_transfer",
    /// A broker fails immediately after creating a replica.
    AtCreate = "at_create",
    /// A broker fails while it frees the space of removed records, converts segments or erases records.
    AtCleanup = "at_cleanup",
    /// A broker and all clients are partitioned from the other brokers. The broker later fails while it
    /// truncates the uncommitted entries that it wrote during the partition.
    AtTruncate = "at_truncate",
    /// Remote storage is so slow that some requests time out.
    StoreSlow = "store_slow",
    /// Remote storage never responds. A write is lost, applied, or applied late.
    StoreHang = "store_hang",
    /// Remote storage rejects all requests.
    StoreOutage = "store_outage",
    /// A third of the requests to remote storage fail. A failed write is lost, applied, or applied late.
    StoreErrors = "store_errors",
    /// Objects that are read from remote storage appear to be corrupt, truncated or missing.
    StoreCorruption = "store_corruption",
    /// A broker fails at a step of an upload, a local deletion or a cleanup.
    AtUpload = "at_upload",
    /// Remote storage acknowledges every object, but stores only two thirds of them.
    StoreLostWrites = "store_lost_writes",
    /// After the final checks, all brokers are lost except one that lacks the newest remote segments of a topic.
    UncleanRecovery = "unclean_recovery",
}

impl FaultKind {
    /// The kinds that need tiered storage.
    pub(super) const TIERED: [Self; 8] = [
        Self::StoreSlow,
        Self::StoreHang,
        Self::StoreOutage,
        Self::StoreErrors,
        Self::StoreCorruption,
        Self::AtUpload,
        Self::StoreLostWrites,
        Self::UncleanRecovery,
    ];
}
