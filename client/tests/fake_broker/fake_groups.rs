//! The fake cluster's `Groups` service: one single-member consumer group, shared by all brokers and
//! controlled by the test.

use std::sync::{Arc, Mutex};
use std::time::Duration;

use tonic::{Request, Response, Status};
use wire::api_error::ApiError;
use wire::error_code::ErrorCode;
use wire::pb;

/// The kind of group request that a broker received.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum GroupRequestKind {
    Join,
    Heartbeat,
    Commit,
    Leave,
}

/// The state of the fake consumer group.
#[derive(Debug)]
pub(crate) struct FakeGroupState {
    /// The broker that all brokers report as the coordinator.
    pub(crate) coordinator: Option<u32>,
    pub(crate) epoch: u64,
    pub(crate) assignment: pb::Assignment,
    pub(crate) heartbeat_ms: u32,
    /// How long a join or heartbeat response extends the member's lease, in milliseconds.
    pub(crate) valid_ms: u32,
    /// While true, commit requests block.
    pub(crate) block_commits: bool,
    /// Number of upcoming commits to reject.
    pub(crate) commits_to_reject: u32,
    /// Every request received, with the id of the broker that received it.
    pub(crate) calls: Vec<(u32, GroupRequestKind)>,
    pub(crate) committed: Vec<pb::PartitionCommit>,
    pub(crate) released: Vec<pb::PartitionRef>,
}

impl Default for FakeGroupState {
    fn default() -> Self {
        Self {
            coordinator: None,
            epoch: 0,
            assignment: pb::Assignment::default(),
            heartbeat_ms: 50,
            valid_ms: 9_000,
            block_commits: false,
            commits_to_reject: 0,
            calls: Vec::new(),
            committed: Vec::new(),
            released: Vec::new(),
        }
    }
}

pub(crate) type SharedFakeGroupState = Arc<Mutex<FakeGroupState>>;

/// The `Groups` service of one fake broker.
#[derive(Debug, Clone)]
pub(crate) struct FakeGroupsService {
    pub(crate) id: u32,
    pub(crate) group: SharedFakeGroupState,
}

/// Interval at which a blocked request rechecks the group state.
const POLL_INTERVAL: Duration = Duration::from_millis(5);

impl FakeGroupsService {
    fn record_call(&self, call: GroupRequestKind) {
        self.group.lock().unwrap().calls.push((self.id, call));
    }
}

#[tonic::async_trait]
impl pb::groups_server::Groups for FakeGroupsService {
    async fn join_group(
        &self,
        request: Request<pb::JoinGroupRequest>,
    ) -> Result<Response<pb::JoinGroupResponse>, Status> {
        self.record_call(GroupRequestKind::Join);
        let group = self.group.lock().unwrap();
        Ok(Response::new(pb::JoinGroupResponse {
            member_id: request.into_inner().member_id,
            member_epoch: group.epoch,
            session_timeout_ms: 10_000,
            heartbeat_interval_ms: group.heartbeat_ms,
            valid_ms: group.valid_ms,
            assignment: Some(group.assignment.clone()),
            coordinator_id: group.coordinator,
            ..Default::default()
        }))
    }

    async fn heartbeat(
        &self,
        request: Request<pb::HeartbeatRequest>,
    ) -> Result<Response<pb::HeartbeatResponse>, Status> {
        self.record_call(GroupRequestKind::Heartbeat);
        let request = request.into_inner();
        self.group.lock().unwrap().released.extend(request.released);
        let deadline = tokio::time::Instant::now() + Duration::from_millis(u64::from(request.wait_ms));
        loop {
            {
                let group = self.group.lock().unwrap();
                let has_changed = group.epoch > request.member_epoch;
                if has_changed || tokio::time::Instant::now() >= deadline {
                    return Ok(Response::new(pb::HeartbeatResponse {
                        member_epoch: group.epoch,
                        valid_ms: group.valid_ms,
                        assignment: has_changed.then(|| group.assignment.clone()),
                        coordinator_id: group.coordinator,
                        ..Default::default()
                    }));
                }
            }
            tokio::time::sleep(POLL_INTERVAL).await;
        }
    }

    async fn leave_group(
        &self,
        _request: Request<pb::LeaveGroupRequest>,
    ) -> Result<Response<pb::LeaveGroupResponse>, Status> {
        self.record_call(GroupRequestKind::Leave);
        Ok(Response::new(pb::LeaveGroupResponse {}))
    }

    async fn commit_offsets(
        &self,
        request: Request<pb::CommitOffsetsRequest>,
    ) -> Result<Response<pb::CommitOffsetsResponse>, Status> {
        self.record_call(GroupRequestKind::Commit);
        while self.group.lock().unwrap().block_commits {
            tokio::time::sleep(POLL_INTERVAL).await;
        }
        let mut group = self.group.lock().unwrap();
        if group.commits_to_reject > 0 {
            group.commits_to_reject -= 1;
            return Err(ApiError::new(ErrorCode::InvalidRequest, "injected fault").into());
        }
        group.committed.extend(request.into_inner().partitions);
        Ok(Response::new(pb::CommitOffsetsResponse::default()))
    }

    async fn list_groups(
        &self,
        _request: Request<pb::ListGroupsRequest>,
    ) -> Result<Response<pb::ListGroupsResponse>, Status> {
        Ok(Response::new(pb::ListGroupsResponse::default()))
    }

    async fn delete_group(
        &self,
        _request: Request<pb::DeleteGroupRequest>,
    ) -> Result<Response<pb::DeleteGroupResponse>, Status> {
        Ok(Response::new(pb::DeleteGroupResponse::default()))
    }
}
