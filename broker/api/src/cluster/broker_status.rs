//! Status reports that each broker contributes to the cluster status. They are more current than the
//! metadata.

use std::collections::BTreeMap;
use std::time::Duration;

use engine::metadata::image::MetadataImage;
use engine::partition::Standing;
use futures::future::join_all;
use tokio::time::Instant;
use wire::ids::{BrokerId, RaftGroupId};

use crate::Api;

/// How long a broker waits for its metadata to reach the version of the requesting broker.
const FOLLOW_WITHIN: Duration = Duration::from_millis(400);

/// A broker's report about itself.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(crate) struct BrokerStatus {
    /// Why the broker is not ready to serve clients; `None` if it is ready.
    pub(crate) not_ready: Option<String>,
    /// Why the broker rejects writes to some or all of its partitions.
    pub(crate) refuses: Option<String>,
    /// Other problems on the broker.
    pub(crate) troubles: Vec<String>,
    /// Unhealthy partitions among those that the broker leads according to the metadata.
    pub(crate) partitions: BTreeMap<RaftGroupId, Standing>,
}

/// The outcome of a status request to one broker.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) enum StatusAnswer {
    /// The broker returned its report.
    Told(BrokerStatus),
    /// The broker is running, but its version does not support the request. The caller falls back to the
    /// metadata.
    Nothing,
    /// The broker did not respond.
    Silent,
}

impl Api {
    /// Builds this broker's status report. `version` is the metadata version of the requesting broker.
    pub(crate) async fn own_status(&self, version: u64) -> BrokerStatus {
        let metadata = &self.parts().metadata;
        let follows = metadata.shows(version, Instant::now() + FOLLOW_WITHIN).await;
        let lags = || "its metadata has not caught up with the metadata quorum yet".to_owned();
        let not_ready = self.check_service().err().or_else(|| (!follows).then(lags));
        let failures = self.parts().partitions.failures();
        let failure =
            failures.values().next().map(|why| format!("{} replicas have failed: {why}", failures.len()));
        BrokerStatus {
            not_ready,
            refuses: self.parts().partitions.refusal(),
            troubles: failure.into_iter().chain(self.replica_limit_warning()).collect(),
            partitions: self.not_whole(&metadata.image()),
        }
    }

    /// Returns the unhealthy partitions among those that this broker leads according to the metadata.
    fn not_whole(&self, image: &MetadataImage) -> BTreeMap<RaftGroupId, Standing> {
        let mut found = BTreeMap::new();
        for topic in image.live_topics() {
            for partition in topic.partitions.iter().filter(|one| one.leader_broker() == Some(self.me)) {
                let replica = self.parts().partitions.get(topic.id, partition.index);
                // A leader without followers has no replica status to wait for.
                let is_alone = partition.replicas.len() == 1;
                let standing = match replica {
                    Some(replica) if is_alone && replica.is_leader() => Standing::Whole,
                    Some(replica) => replica.standing(),
                    None => Standing::Unknown,
                };
                if standing != Standing::Whole {
                    found.insert(partition.group, standing);
                }
            }
        }
        found
    }

    /// Requests the status of every broker in `image` concurrently. For `version`, see
    /// [`Api::local_broker_status`].
    pub(crate) async fn statuses(
        &self,
        image: &MetadataImage,
        version: u64,
        deadline: Instant,
    ) -> BTreeMap<BrokerId, StatusAnswer> {
        let asked = image.brokers.keys().map(|broker| async move {
            if *broker == self.me {
                return (*broker, StatusAnswer::Told(self.own_status(version).await));
            }
            (*broker, self.ask_status(*broker, version, deadline).await)
        });
        join_all(asked).await.into_iter().collect()
    }
}
