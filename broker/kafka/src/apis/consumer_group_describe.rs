//! `ConsumerGroupDescribe`: describes groups that use broker-side assignment (KIP-848).

use std::collections::BTreeMap;

use api::{
    Assignor, ClassicMemberIdFormat, DescribeGroupsRequest, GroupDescription, GroupMember,
    GroupPartitionDescription,
};
use base64::Engine as _;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use uuid::Uuid;
use wire::api_error::ApiError;
use wire::collect_map::CollectMap;
use wire::error_code::ErrorCode;
use wire::ids::MemberId;

use crate::error_code_mapping::{self, GROUP_ID_NOT_FOUND};
use crate::group_description::{
    Assignment, DescribedGroup, GroupDescribeRequest, GroupDescribeResponse, TopicPartitions,
};
use crate::request_context::{KafkaRequestContext, deduplicate, run_concurrently};
use crate::topic_id_mapping;

messages! {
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
}

/// The `member_type` of a member that uses the consumer group protocol.
const MEMBER_TYPE_CONSUMER: i8 = 1;
/// The `member_type` of a classic member of a mixed group.
const MEMBER_TYPE_CLASSIC: i8 = 0;
/// The `member_epoch` of a static member that has left temporarily.
const AWAY_EPOCH: i32 = -2;

pub(super) async fn handle(
    call: KafkaRequestContext,
    request: GroupDescribeRequest,
) -> GroupDescribeResponse<Member> {
    let groups = deduplicate(request.group_ids).into_iter().map(async |group_id: String| {
        let described = describe(&call, &group_id).await;
        let error_result = |error: ApiError| DescribedGroup {
            error_code: match error.code {
                // The client then falls back to `DescribeGroups` for the classic protocol.
                ErrorCode::UnknownGroup | ErrorCode::OtherGroupProtocol => GROUP_ID_NOT_FOUND,
                _ => error_code_mapping::group_error_code(&error),
            },
            error_message: error_code_mapping::client_message(&error),
            ..Default::default()
        };
        DescribedGroup { group_id, ..described.unwrap_or_else(error_result) }
    });
    let groups = run_concurrently(groups).await;
    GroupDescribeResponse::new(&call, groups, request.include_authorized_operations)
}

async fn describe(call: &KafkaRequestContext, group: &str) -> Result<DescribedGroup<Member>, ApiError> {
    match call.api.groups.describe_kafka_group(&call.context, group.to_owned()).await {
        Err(error) if error.code == ErrorCode::OtherGroupProtocol => {}
        Err(error) => return Err(error),
        Ok(group) if group.had_broker_assignment => {}
        Ok(_) => {
            let message = "the group uses the classic protocol";
            return Err(ApiError::new(ErrorCode::OtherGroupProtocol, message));
        }
    }
    let request = DescribeGroupsRequest { groups: vec![group.to_owned()], include_lag: false };
    let found = call.api.groups.describe_groups(&call.context, request).await?.groups.pop();
    let not_found = || ApiError::new(ErrorCode::UnknownGroup, "the group does not exist");
    let GroupDescription { summary, epoch, members, partitions, .. } = found.ok_or_else(not_found)?.result?;
    let ids = topic_ids(call, &summary.topics)?;
    let epoch = i32::try_from(epoch.0).unwrap_or(i32::MAX);
    let id_format = call.api.groups.classic_member_id_format();
    Ok(DescribedGroup {
        group_state: summary.phase.kafka_name().to_owned(),
        group_epoch: epoch,
        assignment_epoch: epoch,
        assignor_name: match summary.assignor {
            Assignor::Sticky => "uniform".to_owned(),
            other => other.name().to_owned(),
        },
        members: members
            .into_iter()
            .map(|entry| describe_member(entry, id_format, &partitions, &ids))
            .collect(),
        ..Default::default()
    })
}

fn topic_ids(call: &KafkaRequestContext, names: &[String]) -> Result<BTreeMap<String, Uuid>, ApiError> {
    if names.is_empty() {
        return Ok(BTreeMap::new());
    }
    let topics = call.api.records.metadata(&call.context, names)?.topics.into_iter();
    Ok(topics
        .filter_map(|topic| {
            Some((topic.name, topic_id_mapping::to_client(&call.api, topic.result.ok()?.id?)))
        })
        .collect_map())
}

fn describe_member(
    group_member: GroupMember,
    id_format: ClassicMemberIdFormat,
    partitions: &[GroupPartitionDescription],
    ids: &BTreeMap<String, Uuid>,
) -> Member {
    let current_owner = |partition: &GroupPartitionDescription| partition.owner;
    let target_owner = |partition: &GroupPartitionDescription| partition.next_owner.or(partition.owner);
    let (member_id, member_type, epoch) = match &group_member.member.classic {
        Some(classic) => {
            let prefix = classic.details.id_prefix();
            (id_format.format(prefix, group_member.id), MEMBER_TYPE_CLASSIC, classic.generation)
        }
        None => (
            URL_SAFE_NO_PAD.encode(group_member.id.0.as_bytes()),
            MEMBER_TYPE_CONSUMER,
            i32::try_from(group_member.member.epoch.0).unwrap_or(i32::MAX),
        ),
    };
    Member {
        member_id,
        instance_id: group_member.member.instance,
        member_epoch: if group_member.member.is_away { AWAY_EPOCH } else { epoch },
        client_id: group_member.member.client_id,
        client_host: format!("/{}", group_member.member.host),
        subscribed_topic_names: group_member.requested.topics.iter().cloned().collect(),
        subscribed_topic_regex: Some(
            group_member.member.regex.map(|regex| regex.expression.clone()).unwrap_or_default(),
        ),
        assignment: member_assignment(group_member.id, partitions, ids, current_owner),
        target_assignment: member_assignment(group_member.id, partitions, ids, target_owner),
        member_type,
        ..Default::default()
    }
}

fn member_assignment(
    member: MemberId,
    partitions: &[GroupPartitionDescription],
    ids: &BTreeMap<String, Uuid>,
    owner_of: impl Fn(&GroupPartitionDescription) -> Option<MemberId>,
) -> Assignment {
    let mut topics: BTreeMap<&str, Vec<i32>> = BTreeMap::new();
    for entry in partitions.iter().filter(|entry| owner_of(entry) == Some(member)) {
        topics
            .entry(&entry.topic_partition.topic)
            .or_default()
            .push(entry.topic_partition.partition.0.cast_signed());
    }
    let topics = topics.into_iter().filter_map(|(name, partitions)| {
        Some(TopicPartitions { topic_id: *ids.get(name)?, topic_name: name.to_owned(), partitions })
    });
    Assignment { topic_partitions: topics.collect() }
}
