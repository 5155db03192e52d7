//! Brokers, the cluster, and what goes through it.

use api::{BrokerDescription, BrokerState, ClusterStatus, TopicTraffic, TrafficSample};
use engine::raft::{GRPC, HTTP};
use schemars::JsonSchema;
use serde::Serialize;
use wire::ids::{BrokerId, TopicPartition};

use super::lookup::millis;
use super::operation::{Answered, Asked, operations};
use crate::document::document;
use crate::problem::Problem;

/// Seconds of one sample of the traffic.
const SAMPLE_SECONDS: f64 = 5.0;
/// Topics that the statistics name.
const TOPICS: usize = 50;

operations! {
    "GET /api/v1/brokers" "List brokers" => new(brokers);
    "GET /api/v1/brokers/{broker}" "Describe a broker and its partitions" => new(broker);
    "GET /api/v1/cluster" "Describe the cluster" => new(cluster);
    "GET /api/v1/cluster/health" "Get the cluster health" => new(health);
    "GET /api/v1/stats" "Get recent throughput statistics" => new(stats);
}

/// All brokers.
#[derive(Serialize, JsonSchema)]
struct Brokers {
    /// By their ids.
    brokers: Vec<Broker>,
}

document! {
    /// A broker.
    struct Broker from broker: BrokerDescription {
        /// Its `node.id`.
        id: u32 = broker.id.0,
        /// `alive`, `fenced` or `draining`.
        state: &'static str = match broker.state {
            BrokerState::Alive => "alive",
            BrokerState::Fenced => "fenced",
            BrokerState::Draining => "draining",
        },
        /// Where clients reach it.
        grpc_address: String = address(GRPC),
        /// Where this API is.
        http_address: String = address(HTTP),
        /// As configured; may be empty.
        rack: String = broker.rack,
        /// Partitions that it leads.
        leaders: u32 = broker.leaders,
        /// Partitions that it has a replica of.
        replicas: u32 = broker.replicas,
        /// `voter`, `learner` or `none`.
        metadata_role: &'static str = broker.metadata_role.name(),
        /// Version of its program.
        version: String = broker.version,
        /// Identity of its data directory.
        incarnation: String = broker.incarnation.to_string(),
        /// Names of the partitions that it leads; only for a single broker.
        #[serde(skip_serializing_if = "Option::is_none")]
        leads: Option<Vec<String>> = None,
        /// Names of those that it follows; only for a single broker.
        #[serde(skip_serializing_if = "Option::is_none")]
        follows: Option<Vec<String>> = None,
    } where {
        let address = |listener| broker.listeners.address(listener).unwrap_or_default().to_owned();
    }
}

document! {
    /// The cluster.
    struct Cluster from status: ClusterStatus {
        /// Its identity.
        cluster_id: String = status.cluster_id.to_string(),
        /// Its name.
        cluster_name: String = status.cluster_name,
        /// `healthy`, `degraded` or `unhealthy`.
        verdict: &'static str = status.verdict.name(),
        /// Why it is not healthy.
        reasons: Vec<String> = status.reasons,
        /// The broker that leads the metadata group; null = none is known.
        controller_id: Option<u32> = status.controller.map(|broker| broker.0),
        /// Grows with every change of the metadata.
        metadata_version: u64 = status.metadata_version,
        /// How many topics there are.
        topics: u32 = status.topics,
        /// How many partitions they have.
        partitions: u32 = status.partitions,
        /// Partitions without a leader that answers, the first thousand: they cannot be written.
        leaderless: Vec<String> = names(&status.leaderless),
        /// Partitions whose leader is without a majority of the replicas, the first thousand: they cannot be written.
        without_majority: Vec<String> = names(&status.without_majority),
        /// Partitions that miss a replica in sync, the first thousand.
        under_replicated: Vec<String> = names(&status.under_replicated),
        /// All brokers.
        brokers: Vec<Broker> = status.brokers.into_iter().map(Broker::from).collect(),
        /// What the brokers may use among themselves.
        feature_level: u32 = status.feature_level,
        /// What that could be raised to now.
        feature_level_known: u32 = status.feature_level_known,
        /// What time it is by the brokers.
        time_ms: i64 = status.time_ms,
        /// How old all of this is, where no majority of the brokers that decide confirms it; else null.
        stale_ms: Option<u64> = status.stale.map(millis),
    }
}

/// Whether the cluster does its work.
#[derive(Serialize, JsonSchema)]
struct ClusterHealth {
    /// `healthy`, `degraded` or `unhealthy`.
    verdict: &'static str,
    /// Why it is not healthy.
    reasons: Vec<String>,
}

/// What went through the cluster lately.
#[derive(Serialize, JsonSchema)]
struct Stats {
    /// The newest rates.
    #[serde(flatten)]
    now: Rates,
    /// The busiest topics, at most fifty.
    topics: Vec<TopicStats>,
    /// Rates of the last ten minutes, five seconds each, oldest first.
    history: Vec<Rates>,
}

document! {
    /// What went through the cluster in five seconds.
    #[derive(Clone, Default)]
    struct Rates from sample: TrafficSample {
        /// When they end.
        time_ms: i64 = sample.time_ms,
        /// Records that producers sent.
        records_in_per_second: f64 = per_second(sample.records_in),
        /// Bytes of their batches.
        bytes_in_per_second: f64 = per_second(sample.bytes_in),
        /// Records in the batches that consumers got.
        records_out_per_second: f64 = per_second(sample.records_out),
        /// Bytes of those batches.
        bytes_out_per_second: f64 = per_second(sample.bytes_out),
        /// Connections of clients.
        connections: u64 = sample.connections,
    }
}

document! {
    /// What went into a topic in five seconds.
    struct TopicStats from topic: TopicTraffic {
        /// The topic.
        name: String = topic.name,
        /// Records that were written.
        records_per_second: f64 = per_second(topic.records_in),
        /// Their bytes, by the average size of the topic's records.
        bytes_per_second: f64 = per_second(topic.bytes_in),
        /// Bytes on the leaders' disks.
        size_bytes: u64 = topic.size_bytes,
    }
}

#[expect(clippy::cast_precision_loss, reason = "52 bits of precision are enough for a displayed rate")]
fn per_second(count: u64) -> f64 {
    count as f64 / SAMPLE_SECONDS
}

fn names(partitions: &[TopicPartition]) -> Vec<String> {
    partitions.iter().map(ToString::to_string).collect()
}

async fn brokers(asked: Asked) -> Result<Answered<Brokers>, Problem> {
    let brokers = asked.api.list_brokers(&asked.context)?;
    Ok(Brokers { brokers: brokers.into_iter().map(Broker::from).collect() }.into())
}

/// The broker that the path names.
pub(super) fn broker_id(asked: &Asked) -> Result<BrokerId, Problem> {
    let id = asked.parameter("broker").parse();
    id.map(BrokerId).map_err(|_| {
        Problem::invalid("invalid broker ID: must be a number", "list the brokers with GET /api/v1/brokers")
    })
}

async fn broker(asked: Asked) -> Result<Answered<Broker>, Problem> {
    let found = asked.api.describe_broker(&asked.context, broker_id(&asked)?)?;
    let (leads, follows) = (Some(names(&found.leads)), Some(names(&found.follows)));
    Ok(Broker { leads, follows, ..found.broker.into() }.into())
}

async fn cluster(asked: Asked) -> Result<Answered<Cluster>, Problem> {
    Ok(Cluster::from(asked.api.cluster_status(&asked.context).await?).into())
}

async fn health(asked: Asked) -> Result<Answered<ClusterHealth>, Problem> {
    let status = asked.api.cluster_status(&asked.context).await?;
    Ok(ClusterHealth { verdict: status.verdict.name(), reasons: status.reasons }.into())
}

async fn stats(asked: Asked) -> Result<Answered<Stats>, Problem> {
    let traffic = asked.api.traffic(&asked.context).await?;
    let history: Vec<Rates> = traffic.history.into_iter().map(Rates::from).collect();
    let topics = traffic.topics.into_iter().take(TOPICS).map(TopicStats::from);
    // The newest sample may lack brokers that have not looked yet.
    let now = history.iter().rev().nth(1).or(history.last()).cloned().unwrap_or_default();
    Ok(Stats { now, topics: topics.collect(), history }.into())
}
