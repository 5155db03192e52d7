//! Adds the last records of each partition to a debug bundle, for `--records`.

use std::collections::BTreeMap;
use std::time::Duration;

use client::{ConsumerConfig, Position, TopicPartition};
use tokio::time::Instant;
use wire::pb;

use super::collect_bundle_contents::BundleContents;
use super::tar_gz_archive::ArchiveEntry;
use crate::command::consume::retain_unread;
use crate::command::record_format::record_json;
use crate::context::CommandContext;
use crate::exit_codes::CommandFailure;

/// Size limit for one topic's records in a bundle. Further records are omitted.
const MAX_BYTES_PER_TOPIC: usize = 64 << 20;
/// Longest topic name that is used as a file name. Paths in the archive are limited to 99 bytes.
const MAX_FILE_NAME_LEN: usize = 50;
const POLL_TIMEOUT: Duration = Duration::from_millis(200);

/// Adds one file per topic with the last `count` records of each partition.
pub(super) async fn add(context: &CommandContext, count: u32, bundle: &mut BundleContents) {
    let topics = match list_topics(context).await {
        Ok(topics) => topics,
        Err(failure) => return bundle.record_missing("records", &failure),
    };
    for (number, topic) in topics.into_iter().enumerate() {
        let name = if topic.len() <= MAX_FILE_NAME_LEN { topic.clone() } else { format!("topic-{number}") };
        match read_last_records(context, &topic, count).await {
            Ok(content) => {
                bundle.files.push(ArchiveEntry { name: format!("records/{name}.ndjson"), content })
            }
            Err(failure) => bundle.record_missing(&format!("records of {topic}"), &failure),
        }
    }
}

async fn list_topics(context: &CommandContext) -> Result<Vec<String>, CommandFailure> {
    let request = context.log_request("Admin/DescribeTopics", pb::DescribeTopicsRequest::default());
    let topics = context.client()?.admin().describe_topics(request).await?.topics;
    Ok(topics.into_iter().map(|topic| topic.name).collect())
}

/// Reads the records in the last `count` offsets of each partition of `topic` as NDJSON. Stops early at
/// `MAX_BYTES_PER_TOPIC` or the timeout.
async fn read_last_records(
    context: &CommandContext,
    topic: &str,
    count: u32,
) -> Result<Vec<u8>, CommandFailure> {
    let mut consumer = context.client()?.consumer(ConsumerConfig::default())?;
    consumer.assign_topic(topic).await?;
    let partitions: Vec<TopicPartition> = consumer.positions().into_keys().collect();
    let end_offsets = consumer.end_offsets(&partitions).await?;
    let start_offsets = consumer.beginning_offsets(&partitions).await?;
    let mut remaining = BTreeMap::new();
    for (topic_partition, end) in &end_offsets {
        let from =
            end.saturating_sub(count.into()).max(start_offsets.get(topic_partition).copied().unwrap_or(0));
        consumer.seek(&topic_partition.topic, topic_partition.partition.0, Position::Offset(from))?;
        if from < *end {
            remaining.insert(topic_partition.partition.0, *end);
        }
    }
    let (mut text, deadline) = (Vec::new(), Instant::now() + context.timeout());
    while !remaining.is_empty() && text.len() < MAX_BYTES_PER_TOPIC && Instant::now() < deadline {
        for record in consumer.poll(POLL_TIMEOUT).await? {
            if remaining.get(&record.partition).is_some_and(|end| record.offset < *end) {
                text.extend(format!("{}\n", record_json(&record, None)).into_bytes());
            }
        }
        retain_unread(&mut remaining, &consumer);
    }
    Ok(text)
}
