//! The `altair.v1.MirrorReplication` service, which this cluster serves as the source of a mirror.

use std::time::Duration;

use api::{
    Api, DEFAULT_METADATA_TIMEOUT, FetchRequest, Isolation, MirrorId, RequestContext, SealToken,
    SealTopicsRequest, SourceTopic, TopicRole,
};
use wire::api_error::ApiError;
use wire::collect_map::CollectMap;
use wire::pb;
use wire::pb::mirror_replication_server::MirrorReplication;

use super::convert::fetch::{FetchResponseByteBudget, items_from_proto, partition_to_proto};
use super::convert::{cluster_status, invalid, topics};
use super::shared_service_impl::calls;

/// Maximum size of the records in a response, well below the message size limit.
const MAX_FETCH_BYTES: u32 = 8 << 20;

calls! {
    MirrorReplication, |api, context|

    describe_source(pb::DescribeSourceRequest { patterns, with_copied_ends })
        -> pb::DescribeSourceResponse within DEFAULT_METADATA_TIMEOUT {
        let source = api.mirrors.describe_source(&context, patterns, with_copied_ends).await?;
        pb::DescribeSourceResponse {
            cluster_id: source.cluster_id.to_string(),
            brokers: cluster_status::brokers_to_proto(api.records.broker_metadata(&context)?.brokers),
            topics: source.topics.into_iter().map(topic_to_proto).collect(),
            restricted_patterns: source.restricted_patterns,
        }
    }
    fetch_for_mirror(pb::FetchRequest as request) -> pb::MirrorFetchResponse within DEFAULT_METADATA_TIMEOUT {
        fetch(api, &context, request).await?
    }
    seal_for_switchover(pb::SwitchoverSealRequest as request)
        -> pb::SwitchoverSealResponse within DEFAULT_METADATA_TIMEOUT {
        let ends = api.mirrors.seal_topics(&context, seal_from_proto(&request)?).await?;
        let topics = ends.into_iter().map(|(id, ends)| {
            (id.to_string(), pb::SealedEndOffsets { offsets: ends.into_iter().map(|end| end.0).collect() })
        });
        pb::SwitchoverSealResponse { topics: topics.collect_map() }
    }
    cancel_seal(pb::SwitchoverSealRequest as request) -> pb::CancelSealResponse within DEFAULT_METADATA_TIMEOUT {
        let seal = seal_from_proto(&request)?;
        api.mirrors.unseal_topics(&context, seal.token, seal.topics).await?;
        pb::CancelSealResponse {}
    }
}

fn topic_to_proto(SourceTopic { topic, role, origin, partitions }: SourceTopic) -> pb::SourceTopicInfo {
    let upstream = origin.iter().filter(|_| role == TopicRole::Copy);
    let upstream = upstream.flat_map(|origin| std::iter::once(&origin.cluster).chain(&origin.upstream));
    let ends = (0..).zip(partitions).filter_map(|(index, state)| {
        state.filter(|state| state.is_current).map(|state| (index, state.copied_end.0))
    });
    pb::SourceTopicInfo {
        topic: Some(topics::topic((&*topic).into())),
        upstream_clusters: upstream.cloned().collect(),
        origin_topic_id: origin.as_ref().map(|origin| origin.topic.to_string()).unwrap_or_default(),
        copied_ends: ends.collect_map(),
        sealed: Some(role == TopicRole::Sealed),
    }
}

async fn fetch(
    api: &Api,
    context: &RequestContext,
    request: pb::FetchRequest,
) -> Result<pb::MirrorFetchResponse, ApiError> {
    let items = items_from_proto(request.partitions)?;
    let offsets: Vec<_> = items.iter().map(|item| item.offset).collect();
    let max_bytes = request.max_bytes.clamp(1, MAX_FETCH_BYTES) as usize;
    let wait = Duration::from_millis(request.max_wait_ms.into());
    let request =
        FetchRequest { items, min_bytes: 1, max_bytes, wait, isolation: Isolation::Committed, filter: None };
    let results = api.records.fetch(context, request).await?;
    let mut budget = FetchResponseByteBudget::new(max_bytes);
    let partitions = results.into_iter().zip(offsets).map(|(item, offset)| {
        let (end_offset, tombstones_offset) = item
            .result
            .as_ref()
            .map_or((0, 0), |fetched| (fetched.high_watermark.0, fetched.tombstone_end.0));
        let fetched = Some(partition_to_proto(item, offset, false, true, &mut budget));
        pb::MirrorFetchedPartition { fetched, end_offset, tombstones_offset }
    });
    Ok(pb::MirrorFetchResponse {
        partitions: partitions.collect(),
        last_schema_id: api.mirrors.last_schema_id(),
    })
}

fn seal_from_proto(request: &pb::SwitchoverSealRequest) -> Result<SealTopicsRequest, ApiError> {
    let mirror = MirrorId(request.mirror_id.parse().map_err(|_| invalid("mirror_id is not a UUID"))?);
    let topics = request.topic_ids.iter().map(|id| topics::parse_id(id)).collect::<Result<_, _>>()?;
    Ok(SealTopicsRequest {
        token: SealToken { mirror, attempt: request.attempt },
        topics,
        force: request.force,
    })
}
