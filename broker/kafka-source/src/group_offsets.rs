//! Reads the committed offsets of Kafka's consumer groups.

use std::collections::BTreeMap;

use engine::group::RESET_TO_EARLIEST;
use futures::StreamExt;
use futures::future::try_join_all;
use mirror::{GroupOffsetQuery, SourceGroup, SourceGroupOffset};
use wire::api_error::ApiError;
use wire::collect_map::CollectMap;
use wire::error_code::ErrorCode;

use super::cluster_metadata::{broker_addresses, format_address};
use super::connection_pool::ConnectionPool;
use super::requests::{check_error_code, quote};
use kafka_server::apis::offset_fetch::{self, BATCH_MIN_VERSION, GroupResponse, OffsetFetchRequestGroup};
use kafka_server::apis::{find_coordinator, list_groups, metadata};
use kafka_server::error_code_mapping::{GROUP_AUTHORIZATION_FAILED, GROUP_ID_NOT_FOUND, NOT_COORDINATOR};
use kafka_server::offset_topics::OffsetTopic;
use kafka_server::to_topic_partition;

/// The topic in which Kafka stores groups. The leaders of its partitions are the group coordinators.
pub(super) const OFFSETS_TOPIC: &str = "__consumer_offsets";
const GROUPS_PER_REQUEST: usize = 500;
const MAX_CONCURRENT_REQUESTS: usize = 8;
/// Limit on the partitions that one request names, summed over its groups.
const PARTITIONS_PER_REQUEST: usize = 20_000;
/// The protocol type of share groups, which have no committed offsets.
const SHARE_PROTOCOL_TYPE: &str = "share";
/// A group that only an ACL for all groups is expected to cover.
const PROBE_GROUP: &str = "_altair-mirror-permission-check";
/// The last version of `Metadata` that reports the operations allowed on the cluster.
const CLUSTER_OPERATIONS_MAX_VERSION: i16 = 10;
/// The bit for `Describe` among those operations.
const DESCRIBE_BIT: i32 = 1 << 8;

/// Fails unless the user may describe an arbitrary group, or the cluster. In the latter case, Kafka lists every
/// group, so reading the offsets of a forbidden one fails. Kafka does not report whether it has filtered a list.
pub(super) async fn check_groups_visible(pool: &ConnectionPool, broker: &str) -> Result<(), ApiError> {
    // Any broker can answer, because authorization precedes the check of the coordinator.
    let probed = fetch_offsets(pool, broker, &[PROBE_GROUP.to_owned()], &GroupOffsetQuery::default()).await?;
    if probed.values().all(|group| group.error_code != GROUP_AUTHORIZATION_FAILED) {
        return Ok(());
    }
    let request = metadata::Request {
        topics: Some(Vec::new()),
        include_cluster_authorized_operations: true,
        ..Default::default()
    };
    let cluster = pool.call_up_to(broker, &request, CLUSTER_OPERATIONS_MAX_VERSION).await?;
    if cluster.cluster_authorized_operations & DESCRIBE_BIT != 0 {
        return Ok(());
    }
    let message =
        "Kafka's ACLs may hide consumer groups from the mirror's user, and such groups are not copied";
    Err(ApiError::new(ErrorCode::Denied, message)
        .reason("grant the source user Describe on all groups in Kafka"))
}

/// Returns the groups that have offsets in the topics. `cluster` is the metadata of [`OFFSETS_TOPIC`].
pub(super) async fn read_group_offsets(
    pool: &ConnectionPool,
    cluster: &metadata::Response,
    query: &GroupOffsetQuery,
) -> Result<Vec<SourceGroup>, ApiError> {
    let brokers = broker_addresses(cluster);
    if cluster
        .topics
        .iter()
        .flat_map(|topic| &topic.partitions)
        .any(|partition| !brokers.contains_key(&partition.leader_id))
    {
        // No broker would list the groups of that partition.
        let message =
            format!("failed to list the groups in Kafka: a partition of {OFFSETS_TOPIC} has no leader");
        return Err(ApiError::new(ErrorCode::Unavailable, message));
    }
    let reads: Vec<_> = brokers.values().map(|broker| read_broker_groups(pool, broker, query)).collect();
    // Two brokers can list a group while its coordinator changes.
    let groups =
        try_join_all(reads).await?.into_iter().flatten().map(|group| (group.group_id.clone(), group));
    Ok(groups.collect_map().into_values().collect())
}

/// Reads the groups that one broker lists, which are normally those that it coordinates.
async fn read_broker_groups(
    pool: &ConnectionPool,
    broker: &str,
    query: &GroupOffsetQuery,
) -> Result<Vec<SourceGroup>, ApiError> {
    let listing = pool.call(broker, &list_groups::Request::default()).await?;
    check_error_code(listing.error_code, || "list the groups".to_owned())?;
    let listed = listing.groups.into_iter().filter(|group| group.protocol_type != SHARE_PROTOCOL_TYPE);
    let group_ids: Vec<String> =
        listed.map(|group| group.group_id).filter(|id| !query.excluded.contains(id)).collect();
    let can_batch = pool.version::<offset_fetch::Request>(broker).await? >= BATCH_MIN_VERSION;
    let named: usize =
        query.topics.values().filter(|_| query.require_stable).map(|count| *count as usize).sum();
    let batch_size = (PARTITIONS_PER_REQUEST / named.max(1)).clamp(1, GROUPS_PER_REQUEST);
    let mut groups = Vec::new();
    let chunks = group_ids.chunks(if can_batch { batch_size } else { 1 });
    let mut requests = Vec::new();
    for chunk in chunks {
        requests.push(async move { (chunk, Box::pin(fetch_offsets(pool, broker, chunk, query)).await) });
    }
    let mut results = futures::stream::iter(requests).buffered(MAX_CONCURRENT_REQUESTS);
    while let Some((chunk, responses)) = results.next().await {
        let mut responses = responses?;
        for group_id in chunk {
            let mut response = responses.remove(group_id);
            if response.as_ref().is_none_or(|response| response.error_code == NOT_COORDINATOR) {
                let coordinator = locate_coordinator(pool, broker, group_id).await?;
                response = fetch_offsets(pool, &coordinator, std::slice::from_ref(group_id), query)
                    .await?
                    .remove(group_id);
            }
            let response =
                response.unwrap_or(GroupResponse { error_code: NOT_COORDINATOR, ..Default::default() });
            let offsets = convert_offsets(group_id, response, query)?;
            if !offsets.is_empty() {
                groups.push(SourceGroup { group_id: group_id.clone(), offsets });
            }
        }
    }
    Ok(groups)
}

/// Requests the offsets of the groups. Versions before [`BATCH_MIN_VERSION`] cover only the first group.
async fn fetch_offsets(
    pool: &ConnectionPool,
    broker: &str,
    group_ids: &[String],
    query: &GroupOffsetQuery,
) -> Result<BTreeMap<String, GroupResponse>, ApiError> {
    // A request for all offsets omits a partition whose first commit is still pending.
    let topics: Option<Vec<OffsetTopic<i32>>> = query.require_stable.then(|| {
        let topics = query.topics.iter().map(|(name, count)| OffsetTopic {
            name: name.clone(),
            partitions: (0..count.cast_signed()).collect(),
            ..Default::default()
        });
        topics.collect()
    });
    let to_group = |group_id: &String| OffsetFetchRequestGroup {
        group_id: group_id.clone(),
        topics: topics.clone(),
        ..Default::default()
    };
    let request = offset_fetch::Request {
        group_id: group_ids.first().cloned().unwrap_or_default(),
        groups: group_ids.iter().map(to_group).collect(),
        topics,
        require_stable: query.require_stable,
    };
    let offset_fetch::Response { mut groups, topics, error_code, .. } = pool.call(broker, &request).await?;
    if groups.is_empty() {
        groups.push(GroupResponse { group_id: request.group_id, topics, error_code });
    }
    Ok(groups.into_iter().map(|group| (group.group_id.clone(), group)).collect_map())
}

async fn locate_coordinator(pool: &ConnectionPool, broker: &str, group_id: &str) -> Result<String, ApiError> {
    let request = find_coordinator::Request { key: group_id.to_owned(), ..Default::default() };
    let response = pool.call(broker, &request).await?;
    check_error_code(response.error_code, || format!("find the coordinator of group {}", quote(group_id)))?;
    Ok(format_address(&response.host, response.port))
}

fn convert_offsets(
    group_id: &str,
    response: GroupResponse,
    query: &GroupOffsetQuery,
) -> Result<Vec<SourceGroupOffset>, ApiError> {
    let action = || format!("read the offsets of group {}", quote(group_id));
    if response.error_code == GROUP_ID_NOT_FOUND {
        return Ok(Vec::new());
    }
    check_error_code(response.error_code, action)?;
    let mut offsets = Vec::new();
    for topic in response.topics.into_iter().filter(|topic| query.topics.contains_key(&topic.name)) {
        for committed in topic.partitions {
            check_error_code(committed.error_code, action)?;
            let offset = committed.committed_offset.cast_unsigned();
            if (committed.committed_offset >= 0 || offset == RESET_TO_EARLIEST.0)
                && committed.partition_index >= 0
            {
                let partition = to_topic_partition(&topic.name, committed.partition_index);
                offsets.push(SourceGroupOffset {
                    partition,
                    offset,
                    metadata: committed.metadata.unwrap_or_default(),
                });
            }
        }
    }
    Ok(offsets)
}
