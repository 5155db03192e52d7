//! Interprets Kafka's `Metadata` response.

use std::collections::BTreeMap;

use base64::Engine as _;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use mirror::{SourceMetadata, SourceTopic};
use uuid::Uuid;
use wire::collect_map::CollectMap;
use wire::ids::TopicPartition;

use kafka_server::apis::metadata;

/// The leader epoch of each partition, by topic name and partition index.
#[derive(Debug, Default)]
pub(super) struct LeaderEpochs(BTreeMap<String, Vec<i32>>);

impl LeaderEpochs {
    /// Returns the partition's leader epoch, or -1 if it is unknown.
    pub(super) fn get(&self, partition: &TopicPartition) -> i32 {
        let epochs = self.0.get(&partition.topic);
        epochs.and_then(|epochs| epochs.get(partition.partition.0 as usize)).copied().unwrap_or(-1)
    }
}

/// Formats a broker's address as `host:port`. Characters that no host name contains are replaced, because
/// the address appears in error messages.
pub(super) fn format_address(host: &str, port: i32) -> String {
    let is_valid = |character: char| character.is_ascii_alphanumeric() || "-._:%".contains(character);
    let host: String =
        host.chars().take(255).map(|character| if is_valid(character) { character } else { '?' }).collect();
    if host.contains(':') { format!("[{host}]:{port}") } else { format!("{host}:{port}") }
}

/// Returns the addresses of the live brokers by node ID.
pub(super) fn broker_addresses(response: &metadata::Response) -> BTreeMap<i32, String> {
    response
        .brokers
        .iter()
        .map(|broker| (broker.node_id, format_address(&broker.host, broker.port)))
        .collect_map()
}

/// Extracts the topics that are not internal, and their leader epochs.
pub(super) fn convert_metadata(response: metadata::Response) -> (SourceMetadata, LeaderEpochs) {
    let addresses = broker_addresses(&response);
    let (mut topics, mut epochs) = (BTreeMap::new(), BTreeMap::new());
    for topic in response.topics.into_iter().filter(|topic| !topic.is_internal) {
        // A topic that is being created has no partitions yet.
        let Some(name) = topic.name.filter(|_| !topic.partitions.is_empty()) else { continue };
        let count = topic.partitions.len();
        let (mut leaders, mut leader_epochs) = (vec![None; count], vec![-1; count]);
        for partition in &topic.partitions {
            if let Some(index) =
                usize::try_from(partition.partition_index).ok().filter(|index| *index < count)
            {
                leaders[index] = addresses.get(&partition.leader_id).cloned();
                leader_epochs[index] = partition.leader_epoch;
            }
        }
        let id = if topic.topic_id.is_nil() { String::new() } else { topic.topic_id.to_string() };
        epochs.insert(name.clone(), leader_epochs);
        topics.insert(name, SourceTopic { id, leaders });
    }
    let cluster_id = canonical_cluster_id(&response.cluster_id.unwrap_or_default());
    (SourceMetadata { cluster_id, topics }, LeaderEpochs(epochs))
}

/// Converts a cluster ID to Altair's format, so that a cluster recognizes its own Kafka listener.
fn canonical_cluster_id(id: &str) -> String {
    let uuid = URL_SAFE_NO_PAD.decode(id).ok().and_then(|bytes| Uuid::from_slice(&bytes).ok());
    uuid.map_or_else(
        || id.chars().filter(char::is_ascii_graphic).take(100).collect(),
        |uuid| uuid.to_string(),
    )
}
