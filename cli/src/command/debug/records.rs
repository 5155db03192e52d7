//! Adds the last records of each partition to a debug bundle, for `--records`.

use std::collections::BTreeMap;
use std::time::Duration;

use client::{ConsumerConfig, Position, TopicPartition};
use tokio::time::Instant;
use wire::pb;

use super::archive::File;
use super::collect::Collected;
use crate::command::record::record_json;
use crate::context::Context;
use crate::exit::Failure;

/// Size limit for one topic's records in a bundle. Further records are omitted.
const BYTES_MAX: usize = 64 << 20;
/// Longest topic name that is used as a file name. Paths in the archive are limited to 99 bytes.
const NAME_MAX: usize = 50;
const TURN: Duration = Duration::from_millis(200);

/// Adds one file per topic with the last `count` records of each partition.
pub(super) async fn add(context: &Context, count: u32, found: &mut Collected) {
    let topics = match topics(context).await {
        Ok(topics) => topics,
        Err(failure) => return found.lacks("records", &failure),
    };
    for (number, topic) in topics.into_iter().enumerate() {
        let name = if topic.len() <= NAME_MAX { topic.clone() } else { format!("topic-{number}") };
        match last(context, &topic, count).await {
            Ok(content) => found.files.push(File { name: format!("records/{name}.ndjson"), content }),
            Err(failure) => found.lacks(&format!("records of {topic}"), &failure),
        }
    }
}

async fn topics(context: &Context) -> Result<Vec<String>, Failure> {
    let request = context.call("Admin/DescribeTopics", pb::DescribeTopicsRequest::default());
    let topics = context.client()?.admin().describe_topics(request).await?.topics;
    Ok(topics.into_iter().map(|topic| topic.name).collect())
}

/// Reads the last `count` records of each partition of `topic` as NDJSON.
async fn last(context: &Context, topic: &str, count: u32) -> Result<Vec<u8>, Failure> {
    let mut consumer = context.client()?.consumer(ConsumerConfig::default())?;
    consumer.assign_topic(topic).await?;
    let partitions: Vec<TopicPartition> = consumer.positions().into_keys().collect();
    let ends = consumer.end_offsets(&partitions).await?;
    let begins = consumer.beginning_offsets(&partitions).await?;
    let mut open = BTreeMap::new();
    for (at, end) in &ends {
        let from = end.saturating_sub(count.into()).max(begins.get(at).copied().unwrap_or(0));
        consumer.seek(&at.topic, at.partition.0, Position::Offset(from))?;
        if from < *end {
            open.insert(at.partition.0, *end);
        }
    }
    let (mut text, deadline) = (Vec::new(), Instant::now() + context.timeout());
    while !open.is_empty() && text.len() < BYTES_MAX && Instant::now() < deadline {
        for record in consumer.poll(TURN).await? {
            let Some(end) = open.get(&record.partition).copied() else { continue };
            text.extend(format!("{}\n", record_json(&record, None)).into_bytes());
            if record.offset + 1 >= end {
                open.remove(&record.partition);
            }
        }
    }
    Ok(text)
}
