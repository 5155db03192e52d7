//! Raft log storage: a single write-ahead log (WAL) that is shared by all Raft groups of a broker.

mod checkpoint_format;
pub mod data_dir_layout;
mod entry_placeholders;
pub mod envelope_codec;
pub mod inspect;
mod log_store;
mod metrics;
pub mod node_identity;
mod quarantine;
pub mod raft_type_codec;
mod record_broker_start;
mod recovery_epoch;
mod rolling_window;
mod start_history;
mod types;
mod unclean_recovery;
mod wal;
mod wal_event_observer;

pub use checkpoint_format::ReplicaFlushPosition;
pub use entry_placeholders::PlaceholderLoader;
pub use log_store::{RaftGroupLogStore, RaftLogSummary};
pub use metrics::WalMetrics;
pub use node_identity::{DATA_DIR_FORMAT, ENCRYPTED_DATA_DIR_FORMAT, IdentityFileError, NodeIdentity};
pub use quarantine::{quarantine_data_dir, quarantine_metadata, quarantine_replica};
pub use recovery_epoch::RecoveryEpoch;
pub use rolling_window::{RollingMinuteCounters, WindowSums};
pub use start_history::{BrokerStart, StartHistory};
pub use types::{
    CommittedLeaderId, Entry, EntryData, LeaderId, LocalDurabilityNotifier, LogId, LogPosition, Membership,
    Payload, ProposalWindowPermit, ReplicaHostBroker, ReplicaId, StoredMembership, SupportedRaftTypeConfig,
    Vote,
};
pub use wal::{
    CheckpointReport, DirectIoMode, EntryLocation, GroupLogSpec, LIGHT_WRITER_BYTES, RecoveredGroup,
    RecoveryReport, Wal, WalConfig, WalError, WalPressure, WalRecoveryResult, WalSpaceBudget, WalSpacePermit,
    WalThread, WalWriter, WriteLatencySample, WriterStepOutcome, WriterStepWaitMode, drive_in_task,
    drive_in_thread,
};
pub use wal_event_observer::{
    CheckpointedReplica, GroupReplicaId, RecoveredEntry, WalEvent, WalEventObserver,
};
