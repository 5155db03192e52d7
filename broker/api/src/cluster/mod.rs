//! Cluster administration and monitoring, and the top-level [`Api`] that combines all layers.

mod broker_status;
mod compaction;
mod debug_bundle;
mod explain;
mod health;
mod init;
mod jobs;
mod partitions;
mod process;
mod recovery;
mod rpc;
mod status;
mod timeseries;
mod timeseries_sampler;
mod topic_metrics;
mod traffic;
mod traffic_sampler;
pub(crate) mod upgrade;

use std::fmt;
use std::ops::Deref;
use std::sync::{Arc, OnceLock};

use crate::cluster::explain::{ClusterFactsCache, TopCauseCache};
use crate::cluster::health::{CounterHistory, HealthHistory};
use crate::cluster::timeseries::TimeSeriesStore;
use crate::cluster::traffic::TrafficRecorder;
use crate::queues::Queues;

pub use debug_bundle::BrokerInspection;
pub use explain::Explanation;
pub use health::{ComponentHealth, Health, HealthChange, HealthReport, check_certificate_expiry};
pub use jobs::{
    JobAction, JobDescription, JobEstimate, JobState, ReassignmentStep, StartJobRequest, StartedJob,
};
pub use partitions::{
    DescribePartitionsRequest, PartitionLeader, RaftPosition, ReplicaDescription, ReplicaRole,
    TransferLeaderRequest, leader_transfer_timeout,
};
pub use process::{BrokerSetting, ProcessInfo};
pub use recovery::{PartitionRecovery, RecoverClusterRequest, RecoverPartitionRequest};
pub use rpc::replica_to_proto;
pub use status::ClusterStatus;
pub use timeseries::{SeriesScope, TimeSeries, TimelineEvent};
pub use timeseries_sampler::LastHour;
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
