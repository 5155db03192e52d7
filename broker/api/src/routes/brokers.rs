//! Brokers, and what each carries.

use std::collections::BTreeMap;

use engine::metadata::image::{BrokerEntry, BrokerState, MetadataImage, Partition, Topic};
use engine::raft::{Listeners, Verdict};
use uuid::Uuid;
use wire::api_error::ApiError;
use wire::error_code::ErrorCode;
use wire::ids::{BrokerId, TopicPartition};

use crate::access::rights::CLUSTER;
use crate::routes::Routes;
use crate::{Operation, RequestContext};

/// A broker and what it carries.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct BrokerDescription {
    /// Its `node.id`.
    pub id: BrokerId,
    /// Where its clients reach it, by the name of the listener.
    pub listeners: Listeners,
    /// Failure domain; empty = none told.
    pub rack: String,
    /// Whether it takes part.
    pub state: BrokerState,
    /// Its data directory.
    pub incarnation: Uuid,
    /// Version of its software.
    pub version: String,
    /// Replicas on it.
    pub replicas: u32,
    /// Partitions that it leads.
    pub leaders: u32,
    /// What it is to the metadata group.
    pub metadata_role: MetadataRole,
}

/// What a broker is to the metadata group.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum MetadataRole {
    /// It votes.
    Voter,
    /// It follows, and may become a voter.
    Learner,
    /// It is no member.
    None,
}

impl MetadataRole {
    /// The word that users see.
    #[must_use]
    pub fn name(self) -> &'static str {
        match self {
            Self::Voter => "voter",
            Self::Learner => "learner",
            Self::None => "none",
        }
    }
}

/// A broker with the partitions that it has replicas of.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct BrokerPartitions {
    /// The broker.
    pub broker: BrokerDescription,
    /// Partitions that it leads.
    pub leads: Vec<TopicPartition>,
    /// Partitions that it follows.
    pub follows: Vec<TopicPartition>,
}

impl Routes {
    /// All brokers of an image, by id. A silent one counts as fenced, even if the metadata does not say so yet.
    pub(crate) fn all_brokers(&self, image: &MetadataImage) -> Vec<BrokerDescription> {
        let loads = Loads::of(image);
        image.brokers.values().map(|entry| self.describe(image, &loads, entry)).collect()
    }

    fn describe(&self, image: &MetadataImage, loads: &Loads, entry: &BrokerEntry) -> BrokerDescription {
        let mut described = describe(image, loads, entry);
        if self.parts().groups.peers().verdict(entry.id) == Verdict::Dead {
            described.state = BrokerState::Fenced;
        }
        described
    }

    /// True if some broker tells its clients to come to this host.
    pub fn is_advertised(&self, host: &str) -> bool {
        let image = self.parts().metadata.image();
        let mut told = image.brokers.values().flat_map(|broker| broker.listeners.iter());
        told.any(|(_, address)| {
            address.rsplit_once(':').is_some_and(|(own, _)| own.eq_ignore_ascii_case(host))
        })
    }

    /// All brokers.
    ///
    /// # Errors
    /// Those of every request.
    pub fn list_brokers(&self, context: &RequestContext) -> Result<Vec<BrokerDescription>, ApiError> {
        self.admit(context, Operation::ListBrokers, &[CLUSTER])?;
        Ok(self.all_brokers(&self.parts().metadata.image()))
    }

    /// One broker and the partitions it leads and follows.
    ///
    /// # Errors
    /// `UnknownBroker`.
    pub fn describe_broker(
        &self,
        context: &RequestContext,
        id: BrokerId,
    ) -> Result<BrokerPartitions, ApiError> {
        self.admit(context, Operation::DescribeBroker, &[CLUSTER])?;
        let image = self.parts().metadata.image();
        let Some(entry) = image.broker(id) else {
            return Err(self.in_doubt(unknown_broker(id)));
        };
        let (mut leads, mut follows) = (Vec::new(), Vec::new());
        for topic in image.live_topics() {
            for partition in &topic.partitions {
                if partition.leader_broker() == Some(id) {
                    leads.push(name_of(topic, partition));
                } else if partition.replica_on(id).is_some() {
                    follows.push(name_of(topic, partition));
                }
            }
        }
        Ok(BrokerPartitions { broker: self.describe(&image, &Loads::of(&image), entry), leads, follows })
    }
}

/// No broker has this id.
pub(crate) fn unknown_broker(id: BrokerId) -> ApiError {
    ApiError::new(ErrorCode::UnknownBroker, format!("broker {id} does not exist"))
}

/// A partition by name.
pub(crate) fn name_of(topic: &Topic, partition: &Partition) -> TopicPartition {
    TopicPartition { topic: topic.name.clone(), partition: partition.index }
}

/// True if fewer replicas are in sync than the topic wants, be it that some were given up and are not replaced yet.
pub(crate) fn lacks_replicas(topic: &Topic, partition: &Partition) -> bool {
    let wanted = usize::try_from(topic.replication_factor).unwrap_or(usize::MAX);
    partition.isr.len() < partition.replicas.len().max(wanted)
}

fn describe(image: &MetadataImage, loads: &Loads, broker: &BrokerEntry) -> BrokerDescription {
    let (replicas, leaders) = loads.0.get(&broker.id).copied().unwrap_or_default();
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

fn metadata_role(image: &MetadataImage, broker: BrokerId) -> MetadataRole {
    if image.metadata_voters.iter().any(|member| member.broker == broker) {
        MetadataRole::Voter
    } else if image.metadata_learners.iter().any(|member| member.broker == broker) {
        MetadataRole::Learner
    } else {
        MetadataRole::None
    }
}

/// Replicas and leaderships of each broker.
struct Loads(BTreeMap<BrokerId, (u32, u32)>);

impl Loads {
    fn of(image: &MetadataImage) -> Self {
        let mut loads = BTreeMap::new();
        for partition in image.live_topics().flat_map(|topic| &topic.partitions) {
            for broker in partition.brokers() {
                loads.entry(broker).or_insert((0, 0)).0 += 1;
            }
            if let Some(leader) = partition.leader_broker() {
                loads.entry(leader).or_insert((0, 0)).1 += 1;
            }
        }
        Self(loads)
    }
}
