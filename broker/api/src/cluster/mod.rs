//! Cluster administration and monitoring, and the top-level [`Api`] that combines all layers.

mod broker_status;
mod compaction;
mod explain;
mod health;
mod hour;
mod inspect;
mod jobs;
mod look_at_hour;
mod look_at_traffic;
mod messages;
mod partitions;
mod process;
mod recovery;
mod start;
mod status;
mod topic_metrics;
mod traffic;

use std::fmt;
use std::ops::Deref;
use std::sync::{Arc, OnceLock};

use crate::cluster::explain::{Snapshot, Told};
use crate::cluster::health::{History, Recent};
use crate::cluster::hour::Hour;
use crate::cluster::traffic::Recorder;
use crate::queues::Queues;

pub use explain::Explained;
pub use health::{ComponentHealth, Health, HealthChange, HealthReport, certificate_trouble};
pub use hour::{Event, HourOf, Series};
pub use inspect::BrokerInspection;
pub use jobs::{Foreseen, ForeseenStep, JobDescription, JobOrder, JobState, StartJobRequest, StartedJob};
pub use look_at_hour::LastHour;
pub use messages::replica_status;
pub use partitions::{
    DescribePartitionsRequest, PartitionLeader, RaftPosition, ReplicaDescription, ReplicaRole,
    TransferLeaderRequest, transfer_within,
};
pub use process::{KnownSetting, Process};
pub use recovery::{PartitionRecovery, RecoverClusterRequest, RecoverPartitionRequest};
pub use status::ClusterStatus;
pub use traffic::{TopicTraffic, Traffic, TrafficSample};

/// The top layer of the broker's protocol-independent API. Cheap to clone.
#[derive(Clone)]
pub struct Api(Arc<Core>);

/// State shared by all clones of an [`Api`].
struct Core {
    queues: Queues,
    traffic: Recorder,
    hour: Hour,
    snapshot: Snapshot,
    told: Told,
    /// Counter snapshots of the last minute, for `/health`.
    recent: Recent,
    history: History,
    process: OnceLock<Process>,
}

impl fmt::Debug for Api {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "Api(broker {})", self.me)
    }
}

impl Deref for Api {
    type Target = Queues;

    fn deref(&self) -> &Queues {
        &self.0.queues
    }
}
