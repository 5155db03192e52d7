//! The `altair.v1.Groups` service: consumer group membership, offsets and administration.

use std::time::Duration;

use engine::partition::run_blocking_in_place;
use tonic::{Request, Response, Status};
use wire::pb;
use wire::pb::groups_server::Groups;

use super::convert::{group_admin, group_members, partitions_from_proto, stale_ms};
use super::middleware::BusyConnectionMarker;
use super::request_context::request_context;
use super::shared_service_impl::calls;
use api::{
    DEFAULT_METADATA_TIMEOUT, DeleteGroupRequest, DeleteOffsetsRequest, DescribeGroupsRequest,
    FetchOffsetsRequest, LeaveGroupRequest, PauseGroupRequest, RequestContext,
};

/// Maximum long-poll time of a heartbeat. The member's session timeout also limits it.
const MAX_HEARTBEAT_WAIT: Duration = Duration::from_secs(60);

calls! {
    Groups, |api, context|

    leave_group(pb::LeaveGroupRequest { group_id: group, member_id: member, keep_place })
        -> pb::LeaveGroupResponse within DEFAULT_METADATA_TIMEOUT {
        api.groups.leave_group(&context, LeaveGroupRequest { group, member, keep_assignment: keep_place }).await?;
        pb::LeaveGroupResponse {}
    }
    commit_offsets(pb::CommitOffsetsRequest as request) -> pb::CommitOffsetsResponse within DEFAULT_METADATA_TIMEOUT {
        group_members::rejected_commits(api.groups.commit_offsets(&context, group_members::commit_request(request)).await?)
    }
    fetch_offsets(pb::FetchOffsetsRequest { group_id: group, partitions, linearizable })
        -> pb::FetchOffsetsResponse within DEFAULT_METADATA_TIMEOUT {
        let partitions = partitions_from_proto(partitions);
        let request = FetchOffsetsRequest { group, partitions, linearizable, ..Default::default() };
        group_members::fetch_offsets_response(api.groups.fetch_offsets(&context, request).await?)
    }
    delete_offsets(pb::DeleteOffsetsRequest { group_id: group, partitions })
        -> pb::DeleteOffsetsResponse within DEFAULT_METADATA_TIMEOUT {
        let partitions = partitions_from_proto(partitions);
        let request = DeleteOffsetsRequest { group, partitions, allow_partial: false };
        api.groups.delete_offsets(&context, request).await?;
        pb::DeleteOffsetsResponse {}
    }
    reset_offsets(pb::ResetOffsetsRequest as request) -> pb::ResetOffsetsResponse within DEFAULT_METADATA_TIMEOUT {
        group_admin::reset_response(api.groups.reset_offsets(&context, group_admin::reset_request(request)?).await?)
    }
    list_groups(pb::ListGroupsRequest { filter }) -> pb::ListGroupsResponse within DEFAULT_METADATA_TIMEOUT {
        let query = api::GroupListQuery { name: &filter, ..Default::default() };
        let groups = run_blocking_in_place(|| api.groups.list_groups(&context, query))?;
        let groups = groups.into_iter().map(group_admin::summary_to_proto).collect();
        pb::ListGroupsResponse { groups, stale_ms: stale_ms(api) }
    }
    describe_groups(pb::DescribeGroupsRequest { group_ids: groups, lag })
        -> pb::DescribeGroupsResponse within DEFAULT_METADATA_TIMEOUT {
        group_admin::group_descriptions(api.groups.describe_groups(&context, DescribeGroupsRequest { groups, include_lag: lag }).await?)
    }
    delete_group(pb::DeleteGroupRequest { group_id: group, dry_run })
        -> pb::DeleteGroupResponse within DEFAULT_METADATA_TIMEOUT {
        api.groups.delete_group(&context, DeleteGroupRequest { group, dry_run }).await?;
        pb::DeleteGroupResponse {}
    }
    pause_group(pb::PauseGroupRequest { group_id: group, paused })
        -> pb::PauseGroupResponse within DEFAULT_METADATA_TIMEOUT {
        api.groups.pause_group(&context, PauseGroupRequest { group, paused }).await?;
        pb::PauseGroupResponse {}
    }
    --
    async fn join_group(
        &self,
        request: Request<pb::JoinGroupRequest>,
    ) -> Result<Response<pb::JoinGroupResponse>, Status> {
        let client_id = request.get_ref().client_id.as_str().into();
        let context = RequestContext { client_id, ..request_context(&request, DEFAULT_METADATA_TIMEOUT) };
        let response = self.api.groups.join_group(&context, group_members::join_request(request.into_inner())).await?;
        Ok(Response::new(group_members::join_result(response)))
    }

    async fn heartbeat(
        &self,
        mut request: Request<pb::HeartbeatRequest>,
    ) -> Result<Response<pb::HeartbeatResponse>, Status> {
        // Long-polling heartbeats of hundreds of members on one connection must not use up its request slots.
        // Respond immediately; the members poll again.
        if request.extensions().get::<BusyConnectionMarker>().is_some() {
            request.get_mut().wait_ms = 0;
        }
        let wait = Duration::from_millis(u64::from(request.get_ref().wait_ms)).min(MAX_HEARTBEAT_WAIT);
        let context = request_context(&request, DEFAULT_METADATA_TIMEOUT + wait);
        let response = self.api.groups.heartbeat(&context, group_members::heartbeat_request(request.into_inner())).await?;
        Ok(Response::new(group_members::heartbeat_reply(response)))
    }
}
