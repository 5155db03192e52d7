//! Cluster administration and monitoring, and the top-level [`Api`] that combines all layers.

mod api_setup;
mod broker_status;
mod compaction_driver;
mod debug_bundle;
mod encryption;
mod host_process;
pub(crate) mod metadata_quorum;
mod monitoring;
mod partition_growth;
mod peer_certificates;
pub(crate) mod planned_stop;
mod reassignment_jobs;
mod replica_admin;
pub(crate) mod resource_validation;
mod rpc;
pub(crate) mod scrub;
mod skip_offsets;
mod status;
mod stop_check;
mod unclean_recovery;
pub(crate) mod upgrade;
mod zone_risks;

use std::fmt;
use std::ops::Deref;
use std::sync::{Arc, OnceLock};

use crate::access::AccessLayer;
use crate::backup::BackupLayer;
use crate::cluster::monitoring::explain::{ClusterFactsCache, TopCauseCache};
use crate::cluster::monitoring::health::{
    CatchUpWait, HealthCounterSnapshots, HealthHistory, StorageSampler,
};
use crate::cluster::monitoring::throughput_history::ThroughputHistory;
use crate::cluster::monitoring::timeseries::TimeSeriesStore;
use crate::groups::ConsumerGroupLayer;
use crate::mirrors::MirrorLayer;
use crate::produce::ProduceHandler;
use crate::queues::QueueLayer;
use crate::records::RecordsLayer;
use crate::routing::RoutingLayer;
use crate::schemas::SchemaLayer;
use crate::topics::TopicLayer;
use crate::transactions::TransactionLayer;

pub use debug_bundle::BrokerDebugInfo;
pub use diagnostics::{HealthCondition, HealthLevel};
pub use encryption::{
    BrokerEncryption, DiskEncryption, EncryptionKeyState, KEY_ROTATION_TIMEOUT, broker_encryption_to_proto,
};
pub use host_process::{BrokerSetting, HostProcessInfo};
pub use monitoring::explain::DiagnosisWithFacts;
pub use monitoring::health::{ComponentHealth, HealthChange, HealthReport, check_certificate_expiry};
pub use monitoring::throughput_history::{RecentThroughput, TopicTraffic, TrafficSample};
pub use monitoring::timeseries::{TimeSeries, TimeSeriesScope, TimelineEvent};
pub use monitoring::timeseries_sampler::LastHourTimeSeries;
pub use reassignment_jobs::{
    JobAction, JobDescription, JobEstimate, JobState, ReassignmentStep, StartJobRequest, StartedJob,
};
pub use replica_admin::{
    DescribePartitionsRequest, PartitionLeader, RaftTermAndIndexes, ReplicaDescription, ReplicaRole,
    TransferLeaderRequest,
};
pub use rpc::{leader_to_proto, replica_to_proto, transfer_request_from_proto};
pub use status::ClusterStatus;
pub use unclean_recovery::{PartitionRecoveryOutcome, RecoverClusterRequest, RecoverPartitionRequest};

/// The top layer of the broker's protocol-independent API. Cheap to clone.
#[derive(Clone)]
pub struct Api(Arc<ApiState>);

/// The layers and the state that all clones of an [`Api`] share.
pub struct ApiState {
    /// Admission, authentication, authorization and quotas.
    pub access: AccessLayer,
    /// Partition lookup and RPCs to other brokers.
    pub routing: Arc<RoutingLayer>,
    /// The schema registry.
    pub schemas: Arc<SchemaLayer>,
    /// Topic management.
    pub topics: Arc<TopicLayer>,
    /// Fetches and offset lookups.
    pub records: Arc<RecordsLayer>,
    /// Backups and restores.
    pub backup: BackupLayer,
    /// Consumer groups.
    pub groups: Arc<ConsumerGroupLayer>,
    /// Producer transactions.
    pub transactions: Arc<TransactionLayer>,
    /// Queues, subscriptions and delayed records.
    pub queues: Arc<QueueLayer>,
    /// Mirrors of other clusters, and the requests that this cluster serves as a source.
    pub mirrors: Arc<MirrorLayer>,
    /// Produce requests.
    pub produce: ProduceHandler,
    traffic: ThroughputHistory,
    time_series: TimeSeriesStore,
    facts_cache: ClusterFactsCache,
    top_causes: TopCauseCache,
    /// Counter snapshots of the last minute, for `/health`.
    counter_history: HealthCounterSnapshots,
    health_history: HealthHistory,
    catch_up: CatchUpWait,
    missing_listeners: OnceLock<Vec<diagnostics::HealthCondition>>,
    storage_sampler: StorageSampler,
    process: OnceLock<HostProcessInfo>,
    /// `None` if the data directory is unencrypted.
    encryption: Option<Arc<dyn DiskEncryption>>,
}

impl fmt::Debug for Api {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "Api(broker {})", self.access.broker_id)
    }
}

impl Deref for Api {
    type Target = ApiState;

    fn deref(&self) -> &ApiState {
        &self.0
    }
}
