//! REST operations for brokers, cluster status and throughput statistics.

use api::{BrokerDescription, BrokerState, ClusterStatus, HealthCondition, TopicTraffic, TrafficSample};
use engine::raft::{GRPC_LISTENER, HTTP_LISTENER};
use schemars::JsonSchema;
use serde::Serialize;
use wire::ids::{BrokerId, TopicPartition};

use super::framework::argument_lookup::millis;
use super::framework::operation_definition::{JsonResponse, RestRequest, operations};
use crate::problem_json::HttpProblem;
use crate::response_struct_macro::document;

/// Length of one traffic sample, in seconds.
const SAMPLE_SECONDS: f64 = 5.0;
/// Maximum number of topics in the statistics.
const MAX_STATS_TOPICS: usize = 50;

operations! {
    "GET /api/v1/brokers" "List brokers" => new(list_brokers);
    "GET /api/v1/brokers/{broker}" "Describe a broker and its partitions" => new(describe_broker);
    "GET /api/v1/cluster" "Describe the cluster" => new(describe_cluster);
    "GET /api/v1/cluster/health" "Get the cluster health" => new(cluster_health);
    "GET /api/v1/stats" "Get recent throughput statistics" => new(stats);
}

/// The list of brokers.
#[derive(Serialize, JsonSchema)]
#[schemars(rename = "Brokers")]
struct BrokerListDocument {
    /// All brokers, sorted by ID.
    brokers: Vec<BrokerDocument>,
}

document! {
    /// A broker.
     #[schemars(rename = "Broker")] struct BrokerDocument from broker: BrokerDescription {
        /// The broker's `node.id`.
        id: u32 = broker.id.0,
        /// The broker's state: `alive`, `fenced` or `draining`.
        state: &'static str = match broker.state {
            BrokerState::Alive => "alive",
            BrokerState::Fenced => "fenced",
            BrokerState::Draining => "draining",
        },
        /// The advertised gRPC address.
        grpc_address: String = address(GRPC_LISTENER),
        /// The advertised HTTP address.
        http_address: String = address(HTTP_LISTENER),
        /// The configured rack, or empty if there is none.
        rack: String = broker.rack,
        /// Number of partitions that the broker leads.
        leaders: u32 = broker.leaders,
        /// Number of partition replicas that the broker hosts.
        replicas: u32 = broker.replicas,
        /// The broker's role in the metadata Raft group: `voter`, `learner` or `none`.
        metadata_role: &'static str = broker.metadata_role.name(),
        /// The broker's software version.
        version: String = broker.version,
        /// The unique ID of the broker's data directory.
        incarnation: String = broker.incarnation.to_string(),
        /// The partitions that the broker leads. Present only when describing a single broker.
        #[serde(skip_serializing_if = "Option::is_none")]
        leads: Option<Vec<String>> = None,
        /// The partitions for which the broker is a follower. Present only when describing a single broker.
        #[serde(skip_serializing_if = "Option::is_none")]
        follows: Option<Vec<String>> = None,
    } where {
        let address = |listener| broker.listeners.address(listener).unwrap_or_default().to_owned();
    }
}

document! {
    /// The status of the cluster.
     #[schemars(rename = "Cluster")] struct ClusterStatusDocument from status: ClusterStatus {
        /// The unique ID of the cluster.
        cluster_id: String = status.cluster_id.to_string(),
        /// The name of the cluster.
        cluster_name: String = status.cluster_name,
        /// The overall health: `healthy`, `degraded` or `unhealthy`.
        health | verdict: &'static str = status.health.name(),
        /// The reasons why the cluster is not healthy.
        reasons: Vec<String> = status.reasons,
        /// The leader of the metadata Raft group, or null if it is unknown.
        controller_id: Option<u32> = status.controller.map(|broker| broker.0),
        /// Increases with every metadata change.
        metadata_version: u64 = status.metadata_version,
        /// Number of topics, excluding internal ones.
        topics: u32 = status.topics,
        /// Total number of partitions, including those of internal topics.
        partitions: u32 = status.partitions,
        /// Number of partitions that belong to internal topics.
        internal_partitions: u32 = status.internal_partitions,
        /// Partitions without a responsive leader (at most 1,000 are listed). They cannot accept writes.
        leaderless: Vec<String> = partition_names(&status.leaderless),
        /// Partitions whose leader cannot reach a majority of the replicas (at most 1,000 are listed). They
        /// cannot accept writes.
        without_majority: Vec<String> = partition_names(&status.without_majority),
        /// Partitions that are missing an in-sync replica (at most 1,000 are listed).
        under_replicated: Vec<String> = partition_names(&status.under_replicated),
        /// All brokers.
        brokers: Vec<BrokerDocument> = status.brokers.into_iter().map(BrokerDocument::from).collect(),
        /// The active feature level, which determines the features that brokers may use with each other.
        feature_level: u32 = status.feature_level,
        /// The highest feature level that can be activated now.
        feature_level_max | feature_level_known: u32 = status.max_feature_level,
        /// The current cluster time, as Unix time in milliseconds.
        time_ms: i64 = status.time_ms,
        /// Null if this information is current. Otherwise the broker cannot reach the metadata quorum, and
        /// this is the age of its metadata in milliseconds.
        stale_ms: Option<u64> = status.stale_for.map(millis),
    }
}

document! {
    /// The overall health of the cluster.
    struct ClusterHealth from status: ClusterStatus {
        /// The overall health: `healthy`, `degraded` or `unhealthy`.
        health | verdict: &'static str = status.health.name(),
        /// The reasons why the cluster is not healthy.
        reasons: Vec<String> = status.reasons,
        /// The condition behind each reason.
        conditions: Vec<HealthCondition> = status.conditions,
    }
}

/// Recent throughput of the cluster.
#[derive(Serialize, JsonSchema)]
#[schemars(rename = "Stats")]
struct ClusterThroughputDocument {
    /// The most recent rates.
    #[serde(flatten)]
    now: ThroughputSampleDocument,
    /// The busiest topics (at most 50).
    topics: Vec<TopicThroughputDocument>,
    /// Rates for the last 10 minutes in 5-second samples, oldest first.
    history: Vec<ThroughputSampleDocument>,
}

document! {
    /// Cluster throughput during one 5-second sample.
    #[derive(Clone, Default)] #[schemars(rename = "Rates")]
    struct ThroughputSampleDocument from sample: TrafficSample {
        /// The end of the sample, as Unix time in milliseconds.
        time_ms: i64 = sample.time_ms,
        /// Records produced per second.
        records_in_per_second: f64 = per_second(sample.records_in),
        /// Bytes of record batches produced per second.
        bytes_in_per_second: f64 = per_second(sample.bytes_in),
        /// Records per second in the batches sent to consumers.
        records_out_per_second: f64 = per_second(sample.records_out),
        /// Bytes of record batches sent to consumers per second.
        bytes_out_per_second: f64 = per_second(sample.bytes_out),
        /// Number of client connections.
        connections: u64 = sample.connections,
    }
}

document! {
    /// Write throughput of a topic during one 5-second sample.
     #[schemars(rename = "TopicStats")] struct TopicThroughputDocument from topic: TopicTraffic {
        /// The topic name.
        name: String = topic.name,
        /// Records written per second.
        records_per_second: f64 = per_second(topic.records_in),
        /// Bytes written per second, estimated from the topic's average record size.
        bytes_per_second: f64 = per_second(topic.bytes_in),
        /// Size of the topic on the leaders' disks, in bytes.
        size_bytes: u64 = topic.size_bytes,
    }
}

#[expect(clippy::cast_precision_loss, reason = "52 bits of precision are enough for a displayed rate")]
fn per_second(count: u64) -> f64 {
    count as f64 / SAMPLE_SECONDS
}

fn partition_names(partitions: &[TopicPartition]) -> Vec<String> {
    partitions.iter().map(ToString::to_string).collect()
}

async fn list_brokers(req: RestRequest) -> Result<JsonResponse<BrokerListDocument>, HttpProblem> {
    let brokers = req.api.routing.list_brokers(&req.context)?;
    Ok(BrokerListDocument { brokers: brokers.into_iter().map(BrokerDocument::from).collect() }.into())
}

/// Parses the `{broker}` path parameter.
pub(crate) fn broker_id(req: &RestRequest) -> Result<BrokerId, HttpProblem> {
    let id = req.path_param("broker").parse();
    id.map(BrokerId).map_err(|_| {
        HttpProblem::invalid(
            "invalid broker ID: must be a number",
            "list the brokers with GET /api/v1/brokers",
        )
    })
}

async fn describe_broker(req: RestRequest) -> Result<JsonResponse<BrokerDocument>, HttpProblem> {
    let description = req.api.routing.describe_broker(&req.context, broker_id(&req)?)?;
    let (leads, follows) =
        (Some(partition_names(&description.leads)), Some(partition_names(&description.follows)));
    Ok(BrokerDocument { leads, follows, ..description.broker.into() }.into())
}

async fn describe_cluster(req: RestRequest) -> Result<JsonResponse<ClusterStatusDocument>, HttpProblem> {
    Ok(ClusterStatusDocument::from(req.api.cluster_status(&req.context).await?).into())
}

async fn cluster_health(req: RestRequest) -> Result<JsonResponse<ClusterHealth>, HttpProblem> {
    let status = req.api.cluster_status(&req.context).await?;
    Ok(ClusterHealth::from(status).into())
}

async fn stats(req: RestRequest) -> Result<JsonResponse<ClusterThroughputDocument>, HttpProblem> {
    let traffic = req.api.traffic(&req.context).await?;
    let history: Vec<ThroughputSampleDocument> =
        traffic.history.into_iter().map(ThroughputSampleDocument::from).collect();
    let topics = traffic.topics.into_iter().take(MAX_STATS_TOPICS).map(TopicThroughputDocument::from);
    // Prefer the second newest sample, because some brokers may not have contributed to the newest one yet.
    let now = history.iter().rev().nth(1).or(history.last()).cloned().unwrap_or_default();
    Ok(ClusterThroughputDocument { now, topics: topics.collect(), history }.into())
}
