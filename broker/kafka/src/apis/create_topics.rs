//! `CreateTopics`: creates topics.

use std::collections::BTreeMap;

use api::{CreateTopicRequest, TopicDescription};
use uuid::Uuid;
use wire::api_error::ApiError;
use wire::collect_map::CollectMap;
use wire::error_code::ErrorCode;
use wire::topic_name;

use super::alter_configs::AlterableConfig;
use super::metadata::topic_uuid;
use crate::admin_batch::{describe_topic, invalid_request, reject_repeated, to_kafka_error};
use crate::error_code_mapping::CodeAndMessage;
use crate::replica_assignment::{check_replicas, invalid_assignment, to_placement_error};
use crate::request_context::{KafkaRequestContext, duration_from_ms, run_concurrently};
use crate::topic_config_changes::TopicConfigChanges;
use crate::topic_configs::{ConfigEntry, describe_topic_configs, translate_config_error};
use crate::topic_id_mapping;

messages! {
    struct Request {
        topics: Vec<CreatableTopic> = ..;
        timeout_ms: i32 = .. => 60_000;
        validate_only: bool = 1..;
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
        throttle_time_ms: i32 = 2..;
        topics: Vec<TopicResult> = ..;
    }

    struct TopicResult {
        name: String = ..;
        topic_id: Uuid = 7..;
        error_code: i16 = ..;
        error_message: Option<String> = 1..;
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
/// The error codes for an invalid partition count, replication factor, assignment, config and request.
const INVALID_PARAMETER_CODES: [i16; 5] = [37, 38, 39, 40, 42];
/// Limits the size of the response, which has all configs of each topic.
const MAX_TOPICS: usize = 10_000;

pub(super) async fn handle(call: KafkaRequestContext, request: Request) -> Response {
    if request.topics.len() > MAX_TOPICS {
        let error = invalid_request(&format!("a request can create at most {MAX_TOPICS} topics"));
        let topics = request.topics.into_iter().map(|topic| to_result(&call, topic.name, Err(error.clone())));
        return Response { topics: topics.collect(), ..Default::default() };
    }
    let timeout = duration_from_ms(request.timeout_ms);
    let call = &KafkaRequestContext { context: call.context_with_timeout(timeout), ..call };
    let dry_run = request.validate_only;
    let requested = reject_repeated(request.topics, |topic| topic.name.clone());
    let creations = requested.into_iter().map(|(topic, unique)| async move {
        let created = match unique {
            Ok(()) => create_topic(call, &topic, dry_run)
                .await
                .map_err(|error| prefer_name_error(call, &topic.name, error)),
            Err(error) => Err(error),
        };
        to_result(call, topic.name, created)
    });
    let topics = run_concurrently(creations).await;
    // Wait only after all topics exist, so that slow elections cannot use up the time for creating the others.
    for topic in &topics {
        if !timeout.is_zero() && !topic.topic_id.is_nil() {
            call.api
                .topics
                .wait_for_partition_leaders(
                    topic_id_mapping::from_client(&call.api, topic.topic_id),
                    1,
                    call.context.deadline,
                )
                .await;
        }
    }
    Response { topics, ..Default::default() }
}

fn to_result(
    call: &KafkaRequestContext,
    name: String,
    created: Result<TopicDescription, CodeAndMessage>,
) -> TopicResult {
    match created {
        Ok(topic) => TopicResult {
            name,
            topic_id: topic_uuid(call, &topic),
            num_partitions: i32::try_from(topic.partitions.len()).unwrap_or(i32::MAX),
            replication_factor: i16::try_from(topic.replication_factor).unwrap_or(i16::MAX),
            configs: Some(describe_topic_configs(&topic).into_iter().map(to_topic_config).collect()),
            ..Default::default()
        },
        Err((error_code, error_message)) => {
            TopicResult { name, error_code, error_message, configs: Some(Vec::new()), ..Default::default() }
        }
    }
}

/// Kafka checks the name first, so an application can declare an existing topic with parameters that are invalid.
fn prefer_name_error(call: &KafkaRequestContext, name: &str, error: CodeAndMessage) -> CodeAndMessage {
    if !INVALID_PARAMETER_CODES.contains(&error.0) {
        return error;
    }
    match topic_name::validate(name) {
        Err(invalid) => to_kafka_error(invalid),
        Ok(()) if describe_topic(call, name).is_ok() => {
            to_kafka_error(ApiError::new(ErrorCode::TopicExists, format!("topic {name:?} already exists")))
        }
        Ok(()) => error,
    }
}

fn to_topic_config(config: ConfigEntry) -> CreatedTopicConfigEntry {
    let ConfigEntry { name, value, read_only, config_source, is_sensitive, .. } = config;
    CreatedTopicConfigEntry { name, value, read_only, config_source, is_sensitive }
}

/// Returns the partition count and the replication factor. Zero selects the broker's default.
fn requested_dimensions(topic: &CreatableTopic) -> Result<(u32, u32), CodeAndMessage> {
    let assigned = topic.assignments.first().map(|first| (topic.assignments.len(), first.broker_ids.len()));
    let (partitions, replicas) = assigned.unzip();
    let resolve = |number: i32, assigned: Option<usize>, code: ErrorCode, noun: &str| match assigned {
        Some(count) if number == USE_DEFAULT || usize::try_from(number) == Ok(count) => {
            Ok(u32::try_from(count).unwrap_or(u32::MAX))
        }
        Some(_) => {
            Err(invalid_request(&format!("with a replica assignment, the number of {noun} must be -1")))
        }
        None if number == USE_DEFAULT => Ok(0),
        None if number > 0 => Ok(number.unsigned_abs()),
        None => Err(to_kafka_error(ApiError::new(code, format!("invalid number of {noun}: {number}")))),
    };
    let factor =
        resolve(topic.replication_factor.into(), replicas, ErrorCode::InvalidReplicationFactor, "replicas")?;
    let partitions =
        resolve(topic.num_partitions, partitions, ErrorCode::InvalidPartitionCount, "partitions")?;
    let mut assignments: Vec<_> = topic.assignments.iter().collect();
    assignments.sort_by_key(|assignment| assignment.partition_index);
    for (index, assignment) in (0..).zip(assignments) {
        if assignment.partition_index != index {
            return Err(invalid_assignment(
                "the partitions must be numbered consecutively from 0".to_owned(),
            ));
        }
        check_replicas(&assignment.broker_ids, replicas.unwrap_or_default())?;
    }
    Ok((partitions, factor))
}

async fn create_topic(
    call: &KafkaRequestContext,
    topic: &CreatableTopic,
    dry_run: bool,
) -> Result<TopicDescription, CodeAndMessage> {
    let entries = topic.configs.iter().map(|config| (config.name.as_str(), config.value.as_deref()));
    let TopicConfigChanges { set: config, labels, .. } =
        TopicConfigChanges::from_entries(entries).map_err(to_kafka_error)?;
    let (partitions, replication_factor) = requested_dimensions(topic)?;
    let brokers = topic
        .assignments
        .iter()
        .map(|assigned| (assigned.partition_index, assigned.broker_ids.clone()))
        .collect_map();
    let request = CreateTopicRequest {
        name: topic.name.clone(),
        partitions,
        replication_factor,
        config,
        labels: labels.into_iter().filter_map(|(label, value)| Some((label, value?))).collect_map(),
        accepts_kafka_values: true,
        assignment: brokers.into_values().collect(),
        dry_run,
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
    created.map(|created| created.topic).map_err(|error| to_placement_error(translate_config_error(error)))
}
