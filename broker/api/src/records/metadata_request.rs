//! The metadata request, which clients use to discover brokers, topics and partition leaders.

use engine::metadata::image::MetadataImage;
use engine::security::ResourceKind;
use uuid::Uuid;
use wire::api_error::ApiError;
use wire::ids::BrokerId;

use crate::access::auth::authorize::CLUSTER_RESOURCE;
use crate::records::RecordsLayer;
use crate::{BrokerDescription, DescribeTopicResult, Operation, RequestContext};

/// The brokers, topics and partition leaders of the cluster.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ClusterMetadata {
    /// The cluster id.
    pub cluster_id: Uuid,
    /// The cluster name.
    pub cluster_name: String,
    /// The metadata version, which increases with every change.
    pub version: u64,
    /// All brokers.
    pub brokers: Vec<BrokerDescription>,
    /// The requested topics.
    pub topics: Vec<DescribeTopicResult>,
    /// The broker that leads the metadata group, if one is known.
    pub controller: Option<BrokerId>,
}

impl RecordsLayer {
    /// Returns the brokers and the given topics with their partitions and leaders. Returns all topics if
    /// `topics` is empty.
    ///
    /// # Errors
    /// Only the errors common to all requests.
    pub fn metadata(&self, context: &RequestContext, topics: &[String]) -> Result<ClusterMetadata, ApiError> {
        self.access.admit(context, Operation::GetMetadata, &[])?;
        let image = self.access.deps().metadata.image();
        let topics = self.topics.visible_topics(context, &image, topics);
        Ok(ClusterMetadata { topics, ..self.describe_without_topics(context, &image) })
    }

    /// Like [`Self::metadata`], but returns no topics, so its cost does not depend on them.
    ///
    /// # Errors
    /// Only the errors common to all requests.
    pub fn broker_metadata(&self, context: &RequestContext) -> Result<ClusterMetadata, ApiError> {
        self.access.admit(context, Operation::GetBrokerMetadata, &[])?;
        Ok(self.describe_without_topics(context, &self.access.deps().metadata.image()))
    }

    fn describe_without_topics(&self, context: &RequestContext, image: &MetadataImage) -> ClusterMetadata {
        let mut brokers = self.routing.brokers_for_clients(image);
        if !self.access.may_describe(context, ResourceKind::Cluster, CLUSTER_RESOURCE) {
            // A client without cluster permissions needs only the brokers' addresses.
            for broker in &mut brokers {
                (broker.rack, broker.version) = (String::new(), String::new());
            }
        }
        ClusterMetadata {
            cluster_id: image.cluster_id,
            cluster_name: image.cluster_name.clone(),
            version: image.version,
            brokers,
            topics: Vec::new(),
            controller: self.access.controller(),
        }
    }
}
