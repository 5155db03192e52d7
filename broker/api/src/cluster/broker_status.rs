//! What each broker reports about itself for the status of the cluster. It is newer than what the metadata says.

use std::collections::BTreeMap;
use std::time::Duration;

use engine::metadata::image::MetadataImage;
use engine::partition::Standing;
use futures::future::join_all;
use tokio::time::Instant;
use wire::ids::{BrokerId, RaftGroupId};

use crate::Api;

/// Time for a broker to apply the metadata that the asking one has.
const FOLLOW_WITHIN: Duration = Duration::from_millis(400);

/// A broker's report about itself.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(crate) struct BrokerStatus {
    /// Why clients should not be sent to it.
    pub(crate) not_ready: Option<String>,
    /// Why it takes no records, or not those of every partition.
    pub(crate) refuses: Option<String>,
    /// What else is wrong with it.
    pub(crate) troubles: Vec<String>,
    /// Partitions that metadata names it the leader of, and that are not whole.
    pub(crate) partitions: BTreeMap<RaftGroupId, Standing>,
}

/// How one broker answered.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) enum StatusAnswer {
    /// With its report.
    Told(BrokerStatus),
    /// It runs, but its version does not know the question: the metadata has to do.
    Nothing,
    /// It does not answer.
    Silent,
}

impl Api {
    /// This broker's report. `version` is that of the asking broker's metadata.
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

    /// Partitions that this broker should lead and that are not whole.
    fn not_whole(&self, image: &MetadataImage) -> BTreeMap<RaftGroupId, Standing> {
        let mut found = BTreeMap::new();
        for topic in image.live_topics() {
            for partition in topic.partitions.iter().filter(|one| one.leader_broker() == Some(self.me)) {
                let replica = self.parts().partitions.get(topic.id, partition.index);
                // The only replica does not have to hear from others first.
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

    /// Asks every broker of an image at the same time. `version`: as in [`Api::own_status`].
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
