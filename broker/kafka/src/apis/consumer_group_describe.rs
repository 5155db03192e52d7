//! `ConsumerGroupDescribe`: describes groups that use broker-side assignment (KIP-848).

use std::collections::BTreeMap;

use api::{Assignor, DescribeGroupsRequest, GroupDescription, GroupMember, GroupPartition};
use base64::Engine as _;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use uuid::Uuid;
use wire::api_error::ApiError;
use wire::error_code::ErrorCode;
use wire::ids::MemberId;

use crate::call::{Call, in_turn, once};
use crate::error::{self, GROUP_ID_NOT_FOUND};

messages! {
    struct Request {
        group_ids: Vec<String> = ..;
        include_authorized_operations: bool = ..;
    }

    struct Response {
        throttle_time_ms: i32 = ..;
        groups: Vec<DescribedGroup> = ..;
    }

    struct DescribedGroup {
        error_code: i16 = ..;
        error_message: Option<String> = ..;
        group_id: String = ..;
        group_state: String = ..;
        group_epoch: i32 = ..;
        assignment_epoch: i32 = ..;
        assignor_name: String = ..;
        members: Vec<Member> = ..;
        authorized_operations: i32 = .. => -2_147_483_648;
    }

    struct Member {
        member_id: String = ..;
        instance_id: Option<String> = ..;
        rack_id: Option<String> = ..;
        member_epoch: i32 = ..;
        client_id: String = ..;
        client_host: String = ..;
        subscribed_topic_names: Vec<String> = ..;
        subscribed_topic_regex: Option<String> = ..;
        assignment: Assignment = ..;
        target_assignment: Assignment = ..;
        member_type: i8 = 1.. => -1;
    }

    struct Assignment {
        topic_partitions: Vec<TopicPartitions> = ..;
    }

    struct TopicPartitions {
        topic_id: Uuid = ..;
        topic_name: String = ..;
        partitions: Vec<i32> = ..;
    }
}

/// The `member_type` of a member that uses the consumer group protocol.
const CONSUMER: i8 = 1;

pub(super) async fn handle(call: Call, request: Request) -> Response {
    let groups = once(request.group_ids).into_iter().map(async |group_id: String| {
        let described = describe(&call, &group_id).await;
        let refused = |error: ApiError| DescribedGroup {
            error_code: match error.code {
                // The client then falls back to `DescribeGroups` for the classic protocol.
                ErrorCode::UnknownGroup | ErrorCode::OtherGroupProtocol => GROUP_ID_NOT_FOUND,
                _ => error::of_groups(&error),
            },
            error_message: error::text(&error),
            ..Default::default()
        };
        DescribedGroup { group_id, ..described.unwrap_or_else(refused) }
    });
    Response { groups: in_turn(groups).await, ..Default::default() }
}

async fn describe(call: &Call, group: &str) -> Result<DescribedGroup, ApiError> {
    match call.api.describe_kafka_group(&call.context, group.to_owned()).await {
        Err(error) if error.code == ErrorCode::OtherGroupProtocol => {}
        Err(error) => return Err(error),
        Ok(_) => {
            let message = "the group uses the classic protocol";
            return Err(ApiError::new(ErrorCode::OtherGroupProtocol, message));
        }
    }
    let request = DescribeGroupsRequest { groups: vec![group.to_owned()], lag: false };
    let found = call.api.describe_groups(&call.context, request).await?.groups.pop();
    let unknown = || ApiError::new(ErrorCode::UnknownGroup, "the group does not exist");
    let GroupDescription { summary, epoch, members, partitions, .. } = found.ok_or_else(unknown)?.result?;
    let ids = topic_ids(call, &summary.topics)?;
    let epoch = i32::try_from(epoch.0).unwrap_or(i32::MAX);
    let is_settled = partitions.iter().all(|one| one.next_owner.is_none());
    Ok(DescribedGroup {
        group_state: if is_settled { "Stable" } else { "Reconciling" }.to_owned(),
        group_epoch: epoch,
        assignment_epoch: epoch,
        assignor_name: match summary.assignor {
            Assignor::Sticky => "uniform".to_owned(),
            other => other.name().to_owned(),
        },
        members: members.into_iter().map(|one| member(one, &partitions, &ids)).collect(),
        ..Default::default()
    })
}

fn topic_ids(call: &Call, names: &[String]) -> Result<BTreeMap<String, Uuid>, ApiError> {
    if names.is_empty() {
        return Ok(BTreeMap::new());
    }
    let topics = call.api.metadata(&call.context, names)?.topics.into_iter();
    Ok(topics.filter_map(|topic| Some((topic.name, topic.result.ok()?.id?.0))).collect())
}

fn member(one: GroupMember, partitions: &[GroupPartition], ids: &BTreeMap<String, Uuid>) -> Member {
    let now = |of: &GroupPartition| of.owner;
    let then = |of: &GroupPartition| of.next_owner.or(of.owner);
    Member {
        member_id: URL_SAFE_NO_PAD.encode(one.id.0.as_bytes()),
        instance_id: one.member.instance,
        member_epoch: i32::try_from(one.member.epoch.0).unwrap_or(i32::MAX),
        client_id: one.member.client_id,
        client_host: format!("/{}", one.member.host),
        subscribed_topic_names: one.member.subscription.topics.into_iter().collect(),
        assignment: assignment(one.id, partitions, ids, now),
        target_assignment: assignment(one.id, partitions, ids, then),
        member_type: CONSUMER,
        ..Default::default()
    }
}

fn assignment(
    member: MemberId,
    partitions: &[GroupPartition],
    ids: &BTreeMap<String, Uuid>,
    holder: impl Fn(&GroupPartition) -> Option<MemberId>,
) -> Assignment {
    let mut topics: BTreeMap<&str, Vec<i32>> = BTreeMap::new();
    for one in partitions.iter().filter(|one| holder(one) == Some(member)) {
        topics.entry(&one.of.topic).or_default().push(one.of.partition.0.cast_signed());
    }
    let topics = topics.into_iter().filter_map(|(name, partitions)| {
        Some(TopicPartitions { topic_id: *ids.get(name)?, topic_name: name.to_owned(), partitions })
    });
    Assignment { topic_partitions: topics.collect() }
}
