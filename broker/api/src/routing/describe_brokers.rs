//! Listing and describing brokers and the replicas that they host.

use disk::locked;
use engine::metadata::image::{BrokerEntry, BrokerState, MetadataImage, Partition, Topic};
use engine::raft::AdvertisedListeners;
use uuid::Uuid;
use wire::api_error::ApiError;
use wire::error_code::ErrorCode;
use wire::ids::{BrokerId, TopicPartition};

use crate::access::auth::authorize::CLUSTER_RESOURCE;
use crate::routing::RoutingLayer;
use crate::{Operation, RequestContext};

/// A broker's registration, state and replica counts.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct BrokerDescription {
    /// The broker's `node.id`.
    pub id: BrokerId,
    /// The advertised addresses, by listener name.
    pub listeners: AdvertisedListeners,
    /// The rack (failure domain), or empty if none is configured.
    pub rack: String,
    /// The broker's state in the cluster.
    pub state: BrokerState,
    /// Identifies the broker's data directory.
    pub incarnation: Uuid,
    /// The broker's software version.
    pub version: String,
    /// Number of replicas that the broker hosts.
    pub replicas: u32,
    /// Number of partitions that the broker leads.
    pub leaders: u32,
    /// The broker's role in the metadata Raft group.
    pub metadata_role: MetadataRole,
}

/// A broker's role in the metadata Raft group.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum MetadataRole {
    /// A voting member.
    Voter,
    /// A non-voting member that replicates the log and may be promoted to voter.
    Learner,
    /// Not a member.
    None,
}

impl MetadataRole {
    /// The name shown to users.
    #[must_use]
    pub fn name(self) -> &'static str {
        match self {
            Self::Voter => "voter",
            Self::Learner => "learner",
            Self::None => "none",
        }
    }
}

/// A broker and the partitions of which it hosts a replica.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct BrokerWithHostedPartitions {
    /// The broker.
    pub broker: BrokerDescription,
    /// The partitions that the broker leads.
    pub leads: Vec<TopicPartition>,
    /// The partitions for which the broker is a follower.
    pub follows: Vec<TopicPartition>,
}

impl RoutingLayer {
    /// All brokers in `image`, ordered by ID. A peer that is dead or has withdrawn is reported
    /// as fenced, even if the metadata does not say so yet.
    pub(crate) fn all_brokers(&self, image: &MetadataImage) -> Vec<BrokerDescription> {
        image.brokers.values().map(|entry| self.describe_with_liveness(image, entry)).collect()
    }

    /// Like [`RoutingLayer::all_brokers`], for clients, which forget fenced brokers.
    pub(crate) fn brokers_for_clients(&self, image: &MetadataImage) -> Vec<BrokerDescription> {
        let unusable = self.listed_unusable_brokers(image);
        let describe = |entry: &BrokerEntry| BrokerDescription {
            state: if unusable.contains(entry.id) { BrokerState::Fenced } else { entry.state() },
            ..self.describe_entry(image, entry)
        };
        image.brokers.values().map(|entry| describe(entry)).collect()
    }

    fn describe_with_liveness(&self, image: &MetadataImage, entry: &BrokerEntry) -> BrokerDescription {
        let mut description = self.describe_entry(image, entry);
        if entry.id != self.access.broker_id
            && !self.access.deps().groups.peers().service_state(entry.id).serves_clients()
        {
            description.state = BrokerState::Fenced;
        }
        description
    }

    fn describe_entry(&self, image: &MetadataImage, broker: &BrokerEntry) -> BrokerDescription {
        let (replicas, leaders) = locked(&self.replica_counts).get(image, broker.id);
        BrokerDescription {
            id: broker.id,
            listeners: broker.listeners.clone(),
            rack: broker.rack.clone(),
            state: broker.state(),
            incarnation: broker.incarnation,
            version: broker.version.clone(),
            replicas,
            leaders,
            metadata_role: metadata_role(image, broker.id),
        }
    }

    /// True if any broker advertises this host name to clients.
    pub fn is_advertised(&self, host: &str) -> bool {
        let image = self.access.deps().metadata.image();
        let mut advertised = image.brokers.values().flat_map(|broker| broker.listeners.iter());
        advertised.any(|(_, address)| {
            address
                .rsplit_once(':')
                .is_some_and(|(advertised_host, _)| advertised_host.eq_ignore_ascii_case(host))
        })
    }

    /// Lists all brokers.
    ///
    /// # Errors
    /// Only the errors common to all requests.
    pub fn list_brokers(&self, context: &RequestContext) -> Result<Vec<BrokerDescription>, ApiError> {
        self.access.admit(context, Operation::ListBrokers, &[CLUSTER_RESOURCE])?;
        Ok(self.all_brokers(&self.access.deps().metadata.image()))
    }

    /// Describes one broker and the partitions that it leads and follows.
    ///
    /// # Errors
    /// `UnknownBroker`.
    pub fn describe_broker(
        &self,
        context: &RequestContext,
        id: BrokerId,
    ) -> Result<BrokerWithHostedPartitions, ApiError> {
        self.access.admit(context, Operation::DescribeBroker, &[CLUSTER_RESOURCE])?;
        let image = self.access.deps().metadata.image();
        let Some(entry) = image.broker(id) else {
            return Err(self.access.not_ready_if_stale(unknown_broker(id)));
        };
        let (mut leads, mut follows) = (Vec::new(), Vec::new());
        for topic in image.live_topics() {
            for partition in &topic.partitions {
                if partition.leader_broker() == Some(id) {
                    leads.push(topic_partition(topic, partition));
                } else if partition.replica_on(id).is_some() {
                    follows.push(topic_partition(topic, partition));
                }
            }
        }
        Ok(BrokerWithHostedPartitions { broker: self.describe_with_liveness(&image, entry), leads, follows })
    }
}

/// The error for a broker ID that does not exist.
pub(crate) fn unknown_broker(id: BrokerId) -> ApiError {
    ApiError::new(ErrorCode::UnknownBroker, format!("broker {id} does not exist"))
}

/// Identifies a partition by topic name and index.
pub(crate) fn topic_partition(topic: &Topic, partition: &Partition) -> TopicPartition {
    TopicPartition { topic: topic.name.clone(), partition: partition.index }
}

/// True if the partition has fewer in-sync replicas than it should, including when replicas were removed and
/// not yet replaced.
pub(crate) fn is_under_replicated(topic: &Topic, partition: &Partition) -> bool {
    let replication_factor = usize::try_from(topic.replication_factor).unwrap_or(usize::MAX);
    partition.isr.len() < partition.replicas.len().max(replication_factor)
}

/// True if so many voters have lost their data that only an unclean recovery can give the partition a leader.
pub(crate) fn needs_recovery(image: &MetadataImage, partition: &Partition) -> bool {
    let intact = partition.replicas.iter().filter(|voter| !image.awaits_rebuild(partition, **voter));
    intact.count() <= partition.replicas.len() / 2
}

/// A broker with a new disk is a voter only once its lost replica has left the voters. Until then, the metadata group
/// tolerates one failure less.
fn metadata_role(image: &MetadataImage, broker: BrokerId) -> MetadataRole {
    let current = image.broker(broker).map(|entry| entry.metadata_replica);
    let voters = image.metadata_voters.iter().filter(|member| member.broker == broker);
    let mut members = image.metadata_voters.iter().chain(&image.metadata_learners);
    if current.is_some() && voters.map(|member| member.replica).eq(current) {
        MetadataRole::Voter
    } else if members.any(|member| member.broker == broker && Some(member.replica) == current) {
        MetadataRole::Learner
    } else {
        MetadataRole::None
    }
}

#[cfg(test)]
mod tests {
    use engine::metadata::image::MetadataGroupMember;
    use engine::metadata::state::test_fixture::MetadataFixture;
    use wire::ids::ReplicaId;

    use super::*;

    #[test]
    fn broker_with_a_new_disk_is_no_voter_while_its_lost_replica_is_one() {
        let mut state = MetadataFixture::with_brokers(1).state;
        let [lost, current] =
            [7, 1000].map(|id| MetadataGroupMember { replica: ReplicaId(id), broker: BrokerId(1) });
        for (voters, learners, role) in [
            (vec![lost], vec![], MetadataRole::None),
            (vec![lost], vec![current], MetadataRole::Learner),
            (vec![lost, current], vec![], MetadataRole::Learner),
            (vec![current], vec![], MetadataRole::Voter),
        ] {
            state.set_membership(voters, learners);
            assert_eq!(metadata_role(state.image(), BrokerId(1)), role);
        }
    }
}
