//! Raft log storage: a single write-ahead log (WAL) that is shared by all Raft groups of a broker.

mod alone;
mod begin;
mod checkpoint;
pub mod codec;
pub mod entry;
mod era;
pub mod inspect;
mod last_minute;
pub mod layout;
mod log_store;
mod metrics;
pub mod node_identity;
mod observe;
mod set_aside;
mod starts;
mod types;
mod wal;

pub use checkpoint::FlushMark;
pub use era::RecoveryEpoch;
pub use last_minute::{RollingMinute, WindowSums};
pub use log_store::GroupLog;
pub use metrics::WalMetrics;
pub use node_identity::{DATA_DIR_FORMAT, IdentityError, NodeIdentity};
pub use observe::{CheckpointedReplica, GroupReplica, Observer, RecoveredEntry, WalEvent};
pub use set_aside::{quarantine_data_dir, quarantine_metadata};
pub use starts::{BrokerStart, StartHistory};
pub use types::{
    BrokerRef, CommittedLeaderId, DurableToken, Entry, EntryData, LeaderId, LogId, LogPosition, Membership,
    Payload, ReplicaId, StoreConfig, StoredMembership, Vote,
};
pub use wal::{
    BudgetPermit, ByteBudget, CheckpointReport, DirectIoMode, EntryLocation, GroupSpec, RecoveredGroup,
    Recovery, RecoveryReport, StepOutcome, WaitMode, Wal, WalConfig, WalError, WalPressure, WalThread,
    WalWriter, drive_in_task, drive_in_thread,
};
