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

pub use checkpoint::GroupMark;
pub use era::Era;
pub use last_minute::{LastMinute, Sums};
pub use log_store::GroupLog;
pub use metrics::WalMetrics;
pub use node_identity::{FORMAT, IdentityError, NodeIdentity};
pub use observe::{CheckpointMark, GroupReplica, Observer, RecoveredEntry, WalEvent};
pub use set_aside::{set_aside, set_metadata_aside};
pub use starts::{Start, Starts};
pub use types::{
    BrokerRef, CommittedLeaderId, DurableToken, Entry, EntryData, LeaderId, LogId, LogPosition, Membership,
    Payload, ReplicaId, StoreConfig, StoredMembership, Vote,
};
pub use wal::{
    BudgetPermit, ByteBudget, CheckpointReport, DirectMode, EntryPlace, GroupSpec, RecoveredGroup, Recovery,
    RecoveryReport, Step, Wait, Wal, WalConfig, WalError, WalPressure, WalThread, WalWriter, drive_in_task,
    drive_in_thread,
};
