//! Raft log storage: a single write-ahead log (WAL) that is shared by all Raft groups of a broker.

mod checkpoint;
pub mod codec;
pub mod entry;
pub mod inspect;
pub mod layout;
mod log_store;
mod metrics;
pub mod node_identity;
mod observer;
mod quarantine;
mod recovery_epoch;
mod rolling_window;
mod start_history;
mod startup;
mod types;
mod unclean_recovery;
mod wal;

pub use checkpoint::FlushMark;
pub use log_store::GroupLog;
pub use metrics::WalMetrics;
pub use node_identity::{DATA_DIR_FORMAT, IdentityError, NodeIdentity};
pub use observer::{CheckpointedReplica, GroupReplica, Observer, RecoveredEntry, WalEvent};
pub use quarantine::{quarantine_data_dir, quarantine_metadata};
pub use recovery_epoch::RecoveryEpoch;
pub use rolling_window::{RollingMinute, WindowSums};
pub use start_history::{BrokerStart, StartHistory};
pub use types::{
    BrokerRef, CommittedLeaderId, DurableToken, Entry, EntryData, LeaderId, LogId, LogPosition, Membership,
    Payload, ReplicaId, StoreConfig, StoredMembership, Vote,
};
pub use wal::{
    BudgetPermit, ByteBudget, CheckpointReport, DirectIoMode, EntryLocation, GroupSpec, RecoveredGroup,
    Recovery, RecoveryReport, StepOutcome, WaitMode, Wal, WalConfig, WalError, WalPressure, WalThread,
    WalWriter, drive_in_task, drive_in_thread,
};
