//! Client-side health check: whether the brokers are reachable and partitions have leaders.

use std::time::Duration;

use futures::future::join_all;
use tokio::time::Instant;
use wire::pb;

use crate::error::ClientError;
use crate::shared_client_state::ClientCore;

/// Timeout for probing one broker.
const PROBE_TIMEOUT: Duration = Duration::from_secs(2);

/// The result of a health check of the brokers known to the client.
#[derive(Debug, Clone)]
pub struct Health {
    /// True if at least one broker responded and every known partition has a leader.
    pub healthy: bool,
    /// The result for each known broker, or for each bootstrap address if no broker is known yet.
    pub brokers: Vec<BrokerHealth>,
    /// Partitions without a leader among the topics in use, formatted as `topic/partition`.
    pub leaderless: Vec<String>,
}

/// The result of probing one broker.
#[derive(Debug, Clone)]
pub struct BrokerHealth {
    /// The broker's gRPC address.
    pub address: String,
    /// The round-trip time of a metadata request, or the error if the request failed.
    pub answered: Result<Duration, ClientError>,
}

pub(crate) async fn check(core: &ClientCore) -> Health {
    let mut addresses = core.metadata.addresses();
    let broker_addresses: Vec<String> =
        core.metadata.view().brokers.values().map(|broker| broker.address.clone()).collect();
    if !broker_addresses.is_empty() {
        addresses = broker_addresses;
    }
    let brokers = join_all(addresses.into_iter().map(|address| probe(core, address))).await;
    let view = core.metadata.view();
    let leaderless: Vec<String> = view
        .topics
        .iter()
        .flat_map(|(name, topic)| {
            topic.partitions.iter().enumerate().map(move |(index, leadership)| (name, index, leadership))
        })
        .filter(|(_, _, leadership)| leadership.broker.is_none())
        .map(|(name, index, _)| format!("{name}/{index}"))
        .collect();
    let reachable = brokers.iter().any(|broker| broker.answered.is_ok());
    Health { healthy: reachable && leaderless.is_empty(), brokers, leaderless }
}

async fn probe(core: &ClientCore, address: String) -> BrokerHealth {
    let started_at = Instant::now();
    // Any topic name works. The response for an unknown topic is small, whereas an empty list would return
    // every topic.
    let request = pb::GetMetadataRequest { topics: vec!["health".to_owned()] };
    let result =
        core.connections
            .call(&address, PROBE_TIMEOUT, |connection| async move {
                connection.broker().get_metadata(request).await
            })
            .await;
    BrokerHealth { address, answered: result.map(|_| started_at.elapsed()).map_err(ClientError::from) }
}
