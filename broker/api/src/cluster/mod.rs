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

use crate::cluster::explain::{ClusterFactsCache, TopCauseCache};
use crate::cluster::health::{CounterHistory, HealthHistory};
use crate::cluster::hour::TimeSeriesStore;
use crate::cluster::traffic::TrafficRecorder;
use crate::queues::Queues;

pub use explain::Explanation;
pub use health::{ComponentHealth, Health, HealthChange, HealthReport, check_certificate_expiry};
pub use hour::{SeriesScope, TimeSeries, TimelineEvent};
pub use inspect::BrokerInspection;
pub use jobs::{
    JobAction, JobDescription, JobEstimate, JobState, ReassignmentStep, StartJobRequest, StartedJob,
};
pub use look_at_hour::LastHour;
pub use messages::replica_to_proto;
pub use partitions::{
    DescribePartitionsRequest, PartitionLeader, RaftPosition, ReplicaDescription, ReplicaRole,
    TransferLeaderRequest, leader_transfer_timeout,
};
pub use process::{BrokerSetting, ProcessInfo};
pub use recovery::{PartitionRecovery, RecoverClusterRequest, RecoverPartitionRequest};
pub use status::ClusterStatus;
pub use traffic::{TopicTraffic, Traffic, TrafficSample};

/// The top layer of the broker's protocol-independent API. Cheap to clone.
#[derive(Clone)]
pub struct Api(Arc<ApiState>);

/// State shared by all clones of an [`Api`].
struct ApiState {
    queues: Queues,
    traffic: TrafficRecorder,
    time_series: TimeSeriesStore,
    facts_cache: ClusterFactsCache,
    top_causes: TopCauseCache,
    /// Counter snapshots of the last minute, for `/health`.
    counter_history: CounterHistory,
    health_history: HealthHistory,
    process: OnceLock<ProcessInfo>,
}

impl fmt::Debug for Api {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "Api(broker {})", self.broker_id)
    }
}

impl Deref for Api {
    type Target = Queues;

    fn deref(&self) -> &Queues {
        &self.0.queues
    }
}
