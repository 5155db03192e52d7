//! Broker endpoints and partition leaders as advertised to Kafka clients.

use std::collections::BTreeMap;

use api::{BrokerDescription, BrokerState, ClusterMetadata};
use base64::Engine as _;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use uuid::Uuid;
use wire::api_error::{ApiError, LeaderHint};
use wire::ids::BrokerId;

use crate::leader_epoch_mapping;
use crate::request_context::KafkaRequestContext;

// Wire representations of a broker endpoint and of a partition's current leader.
messages! {
    struct BrokerEndpoint {
        node_id: i32 = ..;
        host: String = ..;
        port: i32 = ..;
        rack: Option<String> = 1..;
    }

    struct LeaderIdAndEpoch {
        leader_id: i32 = .. => -1;
        leader_epoch: i32 = .. => -1;
    }
}

impl BrokerEndpoint {
    /// Returns the broker's endpoint on `listener`, or `None` if the broker advertises no valid address for
    /// that listener.
    pub(crate) fn from_broker(broker: &BrokerDescription, listener: &str) -> Option<Self> {
        let (host, port) = broker.listeners.address(listener)?.rsplit_once(':')?;
        Some(Self {
            node_id: node_id(broker.id),
            host: host.trim_matches(['[', ']']).to_owned(),
            port: port.parse().ok()?,
            rack: Some(broker.rack.clone()).filter(|rack| !rack.is_empty()),
        })
    }
}

impl LeaderIdAndEpoch {
    /// Returns the leader from the error's leader hint, or the default (-1) if the error has no hint.
    pub(crate) fn from_error(error: &ApiError, call: &KafkaRequestContext, topic: &str) -> Self {
        let from_hint = |hint: &LeaderHint| Self {
            leader_id: node_id(hint.broker),
            leader_epoch: leader_epoch_mapping::to_client(&call.api, topic, hint.epoch),
        };
        error.leader.as_ref().map(from_hint).unwrap_or_default()
    }
}

/// Returns the endpoints on `listener` of all unfenced brokers, ordered by broker id.
pub(crate) fn broker_endpoints(map: &ClusterMetadata, listener: &str) -> Vec<BrokerEndpoint> {
    let unfenced = map.brokers.iter().filter(|broker| broker.state != BrokerState::Fenced);
    unfenced.filter_map(|broker| BrokerEndpoint::from_broker(broker, listener)).collect()
}

/// Returns the broker id to advertise as the controller. Any broker can handle admin requests, but the
/// metadata leader is preferred because it applies the changes.
pub(crate) fn controller_id(map: &ClusterMetadata, nodes: &[BrokerEndpoint]) -> i32 {
    let leader = map.controller.map(node_id).filter(|id| nodes.iter().any(|node| node.node_id == *id));
    leader.or_else(|| nodes.first().map(|node| node.node_id)).unwrap_or(-1)
}

/// Encodes the cluster id in Kafka's format: 22 characters of URL-safe Base64.
pub(crate) fn encode_cluster_id(id: Uuid) -> String {
    URL_SAFE_NO_PAD.encode(id.as_bytes())
}

/// Converts a broker id to a Kafka node id.
pub(crate) fn node_id(id: BrokerId) -> i32 {
    i32::try_from(id.0).unwrap_or(i32::MAX)
}

/// The leaders that a response redirects the client to. Maps each node id to one topic in which that broker
/// leads a partition.
#[derive(Debug, Default)]
pub(crate) struct LeaderRedirects(BTreeMap<i32, String>);

impl LeaderRedirects {
    /// Records the leader hint of `error`, if it has one.
    pub(crate) fn record(&mut self, topic: &str, error: Option<&ApiError>) {
        if let Some(hint) = error.and_then(|error| error.leader.as_ref()) {
            self.0.insert(node_id(hint.broker), topic.to_owned());
        }
    }

    /// Returns the endpoints of the recorded leaders, which saves the client a `Metadata` request.
    pub(crate) fn endpoints(&self, call: &KafkaRequestContext) -> Vec<BrokerEndpoint> {
        let Some(topic) = self.0.values().next() else { return Vec::new() };
        let map = call.api.records.metadata(&call.context, std::slice::from_ref(topic));
        let all_endpoints = map.map(|map| broker_endpoints(&map, call.session.listener)).unwrap_or_default();
        all_endpoints.into_iter().filter(|node| self.0.contains_key(&node.node_id)).collect()
    }
}

#[cfg(test)]
mod tests {
    use api::MetadataRole;

    use super::*;

    fn broker(address: &str, rack: &str) -> BrokerDescription {
        BrokerDescription {
            id: BrokerId(7),
            listeners: [("kafka", address), ("other", "elsewhere:1")].into_iter().collect(),
            rack: rack.to_owned(),
            state: BrokerState::Alive,
            incarnation: Uuid::nil(),
            version: String::new(),
            replicas: 0,
            leaders: 0,
            metadata_role: MetadataRole::Voter,
        }
    }

    #[test]
    fn endpoint_is_parsed_from_listener_address_and_absent_without_one() {
        let node = |address, rack| BrokerEndpoint::from_broker(&broker(address, rack), "kafka");
        let expected = BrokerEndpoint { node_id: 7, host: "altair-1".into(), port: 9092, rack: None };
        assert_eq!(node("altair-1:9092", ""), Some(expected.clone()));
        assert_eq!(
            node("[fd00::1]:9093", "a"),
            Some(BrokerEndpoint { host: "fd00::1".into(), port: 9093, rack: Some("a".into()), ..expected })
        );
        assert_eq!(node("", ""), None);
    }
}
