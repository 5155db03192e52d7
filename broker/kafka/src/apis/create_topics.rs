//! `CreateTopics`: creates topics.

use std::collections::BTreeMap;
use std::time::Duration;

use api::{CreateTopicRequest, CreatedTopic};
use uuid::Uuid;
use wire::api_error::ApiError;
use wire::error_code::ErrorCode;

use super::alter_configs::Setting;
use super::metadata::id_of;
use crate::call::{Call, millis};
use crate::changes::Changes;
use crate::configs::{Config, in_their_words, shown};
use crate::error;

messages! {
    struct Request {
        topics: Vec<Topic> = ..;
        timeout_ms: i32 = .. => 60_000;
        validate_only: bool = ..;
    }

    struct Topic {
        name: String = ..;
        num_partitions: i32 = ..;
        replication_factor: i16 = ..;
        assignments: Vec<Assignment> = ..;
        configs: Vec<Setting> = ..;
    }

    struct Assignment {
        partition_index: i32 = ..;
        broker_ids: Vec<i32> = ..;
    }

    struct Response {
        throttle_time_ms: i32 = ..;
        topics: Vec<TopicResult> = ..;
    }

    struct TopicResult {
        name: String = ..;
        topic_id: Uuid = 7..;
        error_code: i16 = ..;
        error_message: Option<String> = ..;
        num_partitions: i32 = 5.. => -1;
        replication_factor: i16 = 5.. => -1;
        configs: Option<Vec<TopicConfig>> = 5..;
    }

    struct TopicConfig {
        name: String = ..;
        value: Option<String> = ..;
        read_only: bool = ..;
        config_source: i8 = .. => -1;
        is_sensitive: bool = ..;
    }
}

/// The partition count or replication factor that selects the broker's default.
const DEFAULT: i32 = -1;

pub(super) async fn handle(call: Call, request: Request) -> Response {
    let within = millis(request.timeout_ms);
    let call = Call { context: call.within(within), ..call };
    let mut topics = Vec::with_capacity(request.topics.len());
    // Create the topics sequentially: each one changes the same metadata, and a duplicate name must see the
    // topic created earlier.
    for topic in request.topics {
        let name = topic.name.clone();
        topics.push(match create(&call, topic, (within, request.validate_only)).await {
            Ok(created) => TopicResult {
                name,
                topic_id: id_of(&created.topic),
                num_partitions: i32::try_from(created.topic.partitions.len()).unwrap_or(i32::MAX),
                replication_factor: i16::try_from(created.topic.replication_factor).unwrap_or(i16::MAX),
                configs: Some(shown(&created.topic).into_iter().map(told).collect()),
                ..Default::default()
            },
            Err(error) => TopicResult {
                name,
                error_code: error::number(&error),
                error_message: error::text(&error),
                ..Default::default()
            },
        });
    }
    Response { topics, ..Default::default() }
}

fn told(config: Config) -> TopicConfig {
    let Config { name, value, read_only, config_source, is_sensitive, .. } = config;
    TopicConfig { name, value, read_only, config_source, is_sensitive }
}

async fn create(
    call: &Call,
    topic: Topic,
    (within, dry_run): (Duration, bool),
) -> Result<CreatedTopic, ApiError> {
    let placed = topic.assignments.first().map(|first| (topic.assignments.len(), first.broker_ids.len()));
    let ((partitions, replicas), factor) = (placed.unzip(), topic.replication_factor.into());
    let count = |number: i32, placed: Option<usize>, code, what| match (number, placed) {
        (DEFAULT, None) => Ok(0),
        (DEFAULT, Some(placed)) => Ok(u32::try_from(placed).unwrap_or(u32::MAX)),
        (number, _) if number > 0 => Ok(number.unsigned_abs()),
        _ => Err(ApiError::new(code, format!("invalid number of {what}: {number}"))),
    };
    let given = topic.configs.iter().map(|config| (config.name.as_str(), config.value.as_deref()));
    let Changes { set: config, labels, .. } = Changes::of(given)?;
    let args = CreateTopicRequest {
        name: topic.name,
        partitions: count(topic.num_partitions, partitions, ErrorCode::InvalidPartitionCount, "partitions")?,
        replication_factor: count(factor, replicas, ErrorCode::InvalidReplicationFactor, "replicas")?,
        config,
        labels: labels.into_iter().filter_map(|(label, value)| Some((label, value?))).collect(),
        dry_run,
        wait: Some(within),
        ..Default::default()
    };
    let created = match call.api.create_topic(&call.context, args.clone()).await {
        // Topic labels may be unsupported until a rolling upgrade is finalized, so retry without them.
        Err(error) if error.code == ErrorCode::NotSupported && !args.labels.is_empty() => {
            let args = CreateTopicRequest { labels: BTreeMap::new(), ..args };
            call.api.create_topic(&call.context, args).await
        }
        created => created,
    };
    created.map_err(in_their_words)
}
