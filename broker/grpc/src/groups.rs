//! The `altair.v1.Groups` service: consumer group membership, offsets and administration.

use std::time::Duration;

use tonic::{Request, Response, Status};
use wire::pb;
use wire::pb::groups_server::Groups;

use super::calls::calls;
use super::context::context;
use super::convert::{groups, members, places, stale_ms};
use super::limits::Crowded;
use api::{
    DeleteGroupRequest, DeleteOffsetsRequest, DescribeGroupsRequest, FetchOffsetsRequest, LeaveGroupRequest,
    METADATA_DEADLINE, PauseGroupRequest, RequestContext,
};

/// Maximum long-poll time of a heartbeat. The member's session timeout also limits it.
const WAIT_MAX: Duration = Duration::from_secs(60);

calls! {
    Groups, |api, context|

    leave_group(pb::LeaveGroupRequest { group_id: group, member_id: member, keep_place })
        -> pb::LeaveGroupResponse within METADATA_DEADLINE {
        api.leave_group(&context, LeaveGroupRequest { group, member, keep_place }).await?;
        pb::LeaveGroupResponse {}
    }
    commit_offsets(pb::CommitOffsetsRequest as request) -> pb::CommitOffsetsResponse within METADATA_DEADLINE {
        members::refused(api.commit_offsets(&context, members::commit(request)).await?)
    }
    fetch_offsets(pb::FetchOffsetsRequest { group_id: group, partitions, linearizable })
        -> pb::FetchOffsetsResponse within METADATA_DEADLINE {
        let partitions = places(partitions);
        let request = FetchOffsetsRequest { group, partitions, linearizable, ..Default::default() };
        members::committed(api.fetch_offsets(&context, request).await?)
    }
    delete_offsets(pb::DeleteOffsetsRequest { group_id: group, partitions })
        -> pb::DeleteOffsetsResponse within METADATA_DEADLINE {
        let request = DeleteOffsetsRequest { group, partitions: places(partitions) };
        api.delete_offsets(&context, request).await?;
        pb::DeleteOffsetsResponse {}
    }
    reset_offsets(pb::ResetOffsetsRequest as request) -> pb::ResetOffsetsResponse within METADATA_DEADLINE {
        groups::moved(api.reset_offsets(&context, groups::reset(request)?).await?)
    }
    list_groups(pb::ListGroupsRequest { filter }) -> pb::ListGroupsResponse within METADATA_DEADLINE {
        let groups = api.list_groups(&context, &filter)?.into_iter().map(groups::summary).collect();
        pb::ListGroupsResponse { groups, stale_ms: stale_ms(api) }
    }
    describe_groups(pb::DescribeGroupsRequest { group_ids: groups, lag })
        -> pb::DescribeGroupsResponse within METADATA_DEADLINE {
        groups::described(api.describe_groups(&context, DescribeGroupsRequest { groups, lag }).await?)
    }
    delete_group(pb::DeleteGroupRequest { group_id: group, dry_run })
        -> pb::DeleteGroupResponse within METADATA_DEADLINE {
        api.delete_group(&context, DeleteGroupRequest { group, dry_run }).await?;
        pb::DeleteGroupResponse {}
    }
    pause_group(pb::PauseGroupRequest { group_id: group, paused })
        -> pb::PauseGroupResponse within METADATA_DEADLINE {
        api.pause_group(&context, PauseGroupRequest { group, paused }).await?;
        pb::PauseGroupResponse {}
    }
    --
    async fn join_group(
        &self,
        request: Request<pb::JoinGroupRequest>,
    ) -> Result<Response<pb::JoinGroupResponse>, Status> {
        let client_id = request.get_ref().client_id.as_str().into();
        let context = RequestContext { client_id, ..context(&request, METADATA_DEADLINE) };
        let answer = self.api.join_group(&context, members::join(request.into_inner())).await?;
        Ok(Response::new(members::joined(answer)))
    }

    async fn heartbeat(
        &self,
        mut request: Request<pb::HeartbeatRequest>,
    ) -> Result<Response<pb::HeartbeatResponse>, Status> {
        // Long-polling heartbeats of hundreds of members on one connection must not use up its request slots.
        // Respond immediately; the members poll again.
        if request.extensions().get::<Crowded>().is_some() {
            request.get_mut().wait_ms = 0;
        }
        let wait = Duration::from_millis(u64::from(request.get_ref().wait_ms)).min(WAIT_MAX);
        let context = context(&request, METADATA_DEADLINE + wait);
        let answer = self.api.heartbeat(&context, members::heartbeat(request.into_inner())).await?;
        Ok(Response::new(members::reply(answer)))
    }
}
