//! The fake cluster's `Admin` service. It supports only adding partitions and finalizing upgrades.

use std::time::Duration;

use tonic::{Request, Response, Status};
use wire::pb;

use crate::fake_cluster::SharedFakeClusterState;

/// The highest feature level that the fake brokers support.
const MAX_FEATURE_LEVEL: u32 = 2;

/// The `Admin` service of one fake broker.
#[derive(Debug, Clone)]
pub(crate) struct FakeAdminService {
    pub(crate) id: u32,
    pub(crate) state: SharedFakeClusterState,
}

#[tonic::async_trait]
impl pb::admin_server::Admin for FakeAdminService {
    async fn update_topic(
        &self,
        request: Request<pb::UpdateTopicRequest>,
    ) -> Result<Response<pb::UpdateTopicResponse>, Status> {
        let pb::UpdateTopicRequest { name, partitions, dry_run, .. } = request.into_inner();
        let mut state = self.state.lock().unwrap();
        if !dry_run {
            state.grow(&name, partitions);
        }
        let partitions = (0..partitions)
            .map(|partition| pb::PartitionInfo {
                partition,
                leader: Some(1),
                leader_epoch: 1,
                ..Default::default()
            })
            .collect();
        let topic_id = state.topic_id(&name);
        let topic = pb::TopicInfo { name, topic_id, partitions, ..Default::default() };
        Ok(Response::new(pb::UpdateTopicResponse { topic: Some(topic), warnings: Vec::new() }))
    }

    async fn finalize_upgrade(
        &self,
        _request: Request<pb::FinalizeUpgradeRequest>,
    ) -> Result<Response<pb::FinalizeUpgradeResponse>, Status> {
        self.state.lock().unwrap().finalizing_broker = self.id;
        let before = std::mem::replace(&mut self.state.lock().unwrap().feature_level, MAX_FEATURE_LEVEL);
        if before != MAX_FEATURE_LEVEL {
            // Delay the response to the request that actually raises the feature level.
            tokio::time::sleep(Duration::from_secs(1)).await;
        }
        Ok(Response::new(pb::FinalizeUpgradeResponse { before, after: MAX_FEATURE_LEVEL }))
    }
}
