//! `CreateTopics`: creates topics.

use std::collections::BTreeMap;
use std::time::Duration;

use api::{CreateOrUpdateTopicResult, CreateTopicRequest};
use uuid::Uuid;
use wire::api_error::ApiError;
use wire::error_code::ErrorCode;

use super::alter_configs::AlterableConfig;
use super::metadata::topic_uuid;
use crate::error_code_mapping;
use crate::request_context::{KafkaRequestContext, duration_from_ms};
use crate::topic_config_changes::TopicConfigChanges;
use crate::topic_configs::{ConfigEntry, describe_topic_configs, translate_config_error};

messages! {
    struct Request {
        topics: Vec<CreatableTopic> = ..;
        timeout_ms: i32 = .. => 60_000;
        validate_only: bool = ..;
    }

    struct CreatableTopic {
        name: String = ..;
        num_partitions: i32 = ..;
        replication_factor: i16 = ..;
        assignments: Vec<CreatableReplicaAssignment> = ..;
        configs: Vec<AlterableConfig> = ..;
    }

    struct CreatableReplicaAssignment {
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
        configs: Option<Vec<CreatedTopicConfigEntry>> = 5..;
    }

    struct CreatedTopicConfigEntry {
        name: String = ..;
        value: Option<String> = ..;
        read_only: bool = ..;
        config_source: i8 = .. => -1;
        is_sensitive: bool = ..;
    }
}

/// The partition count or replication factor that selects the broker's default.
const USE_DEFAULT: i32 = -1;

pub(super) async fn handle(call: KafkaRequestContext, request: Request) -> Response {
    let timeout = duration_from_ms(request.timeout_ms);
    let call = KafkaRequestContext { context: call.context_with_timeout(timeout), ..call };
    let mut topics = Vec::with_capacity(request.topics.len());
    // Create the topics sequentially: each one changes the same metadata, and a duplicate name must see the
    // topic created earlier.
    for topic in request.topics {
        let name = topic.name.clone();
        topics.push(match create_topic(&call, topic, timeout, request.validate_only).await {
            Ok(created) => TopicResult {
                name,
                topic_id: topic_uuid(&created.topic),
                num_partitions: i32::try_from(created.topic.partitions.len()).unwrap_or(i32::MAX),
                replication_factor: i16::try_from(created.topic.replication_factor).unwrap_or(i16::MAX),
                configs: Some(
                    describe_topic_configs(&created.topic).into_iter().map(to_topic_config).collect(),
                ),
                ..Default::default()
            },
            Err(error) => TopicResult {
                name,
                error_code: error_code_mapping::kafka_code(&error),
                error_message: error_code_mapping::client_message(&error),
                ..Default::default()
            },
        });
    }
    Response { topics, ..Default::default() }
}

fn to_topic_config(config: ConfigEntry) -> CreatedTopicConfigEntry {
    let ConfigEntry { name, value, read_only, config_source, is_sensitive, .. } = config;
    CreatedTopicConfigEntry { name, value, read_only, config_source, is_sensitive }
}

async fn create_topic(
    call: &KafkaRequestContext,
    topic: CreatableTopic,
    timeout: Duration,
    dry_run: bool,
) -> Result<CreateOrUpdateTopicResult, ApiError> {
    let assigned = topic.assignments.first().map(|first| (topic.assignments.len(), first.broker_ids.len()));
    let ((partitions, replicas), factor) = (assigned.unzip(), topic.replication_factor.into());
    let resolve_count = |number: i32, assigned: Option<usize>, code, noun| match (number, assigned) {
        (USE_DEFAULT, None) => Ok(0),
        (USE_DEFAULT, Some(assigned)) => Ok(u32::try_from(assigned).unwrap_or(u32::MAX)),
        (number, _) if number > 0 => Ok(number.unsigned_abs()),
        _ => Err(ApiError::new(code, format!("invalid number of {noun}: {number}"))),
    };
    let entries = topic.configs.iter().map(|config| (config.name.as_str(), config.value.as_deref()));
    let TopicConfigChanges { set: config, labels, .. } = TopicConfigChanges::from_entries(entries)?;
    let request = CreateTopicRequest {
        name: topic.name,
        partitions: resolve_count(
            topic.num_partitions,
            partitions,
            ErrorCode::InvalidPartitionCount,
            "partitions",
        )?,
        replication_factor: resolve_count(factor, replicas, ErrorCode::InvalidReplicationFactor, "replicas")?,
        config,
        labels: labels.into_iter().filter_map(|(label, value)| Some((label, value?))).collect(),
        dry_run,
        wait: Some(timeout),
        ..Default::default()
    };
    let created = match call.api.topics.create_topic(&call.context, request.clone()).await {
        // Topic labels may be unsupported until a rolling upgrade is finalized, so retry without them.
        Err(error) if error.code == ErrorCode::NotSupported && !request.labels.is_empty() => {
            let request = CreateTopicRequest { labels: BTreeMap::new(), ..request };
            call.api.topics.create_topic(&call.context, request).await
        }
        created => created,
    };
    created.map_err(translate_config_error)
}
