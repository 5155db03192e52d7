//! Lists the source's topics in every state of a mirror, so that its status includes the topics and partitions
//! that have no copy.

use std::time::Duration;

use api::{SourceListing, SourceTopicSummary};
use tokio::time::sleep;
use wire::collect_map::CollectMap;
use wire::pb;

use crate::context::{MirrorContext, POLL_INTERVAL, call_source};

const ALTAIR_INTERVAL: Duration = Duration::from_secs(1);
/// Kafka returns all of its topics, not only those of the mirror.
const KAFKA_INTERVAL: Duration = Duration::from_secs(5);

/// Keeps the listing current while this broker is the controller. The last listing outlives the source, because
/// a failover needs it.
pub(crate) async fn run(context: &MirrorContext) {
    loop {
        if !context.api.mirrors.is_controller() {
            context.progress.set_source(None);
            sleep(POLL_INTERVAL).await;
            continue;
        }
        if let Some(listing) = list(context).await {
            context.progress.set_source(Some(listing));
        }
        sleep(if context.source.altair.is_some() { ALTAIR_INTERVAL } else { KAFKA_INTERVAL }).await;
    }
}

/// Returns `None` after an error, which the copiers report too.
async fn list(context: &MirrorContext) -> Option<SourceListing> {
    let Some(altair) = &context.source.altair else {
        let topics = context.source_metadata().await.ok()?.topics.into_iter();
        let topics = topics.filter(|(name, _)| context.spec.covers(name)).map(|(name, topic)| {
            (name, SourceTopicSummary { id: topic.id, partitions: topic.leaders.len(), ..Default::default() })
        });
        return Some(SourceListing { topics: topics.collect_map(), restricted_patterns: Vec::new() });
    };
    let described = call_source(altair.describe(false)).await.ok()?;
    let topics = described.topics.into_iter().filter_map(summarize);
    let listing =
        SourceListing { topics: topics.collect_map(), restricted_patterns: described.restricted_patterns };
    (described.cluster_id == context.source_cluster).then_some(listing)
}

/// Returns the name and the summary of an Altair source's topic.
pub(crate) fn summarize(info: pb::SourceTopicInfo) -> Option<(String, SourceTopicSummary)> {
    let (is_sealed, topic) = (info.sealed(), info.topic?);
    let summary = SourceTopicSummary {
        id: topic.topic_id,
        partitions: topic.partitions.len(),
        is_sealed,
        origin_topic_id: info.origin_topic_id,
        copied_ends: info.copied_ends.into_iter().collect_map(),
    };
    Some((topic.name, summary))
}
