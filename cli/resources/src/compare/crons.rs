//! Compares cron schedules. Files do not declare whether a schedule is paused.

use schema_formats::{Frame, KEY_SCHEMA_HEADER, VALUE_SCHEMA_HEADER};
use wire::api_error::ApiError;
use wire::error_code::ErrorCode;
use wire::pb;
use wire::record::{Compression, RecordBatchBuilder};

use super::comparison::{Comparison, has_cleanup_policy};
use crate::cluster_state::EffectiveConfig;
use crate::file_fields;
use crate::model::ResourceKind;
use crate::plan::{Operation, Phase, ResourceChange};

pub(super) fn compare(comparison: &mut Comparison<'_>) {
    let (declared, state) = (comparison.declared, comparison.state);
    for (name, cron) in &declared.crons {
        let (id, current) = (ResourceKind::Cron.id(name), state.resources.crons.get(name));
        let change =
            ResourceChange::from_fields(&id, current.map(file_fields::cron), file_fields::cron(cron));
        match comparison.topic_config(&cron.topic).map(|config| check_record(name, cron, config)) {
            Some(Err(error)) if change.is_empty() => {
                comparison.warn(&id, &format!("its ticks will be skipped: {}", error.message));
            }
            Some(Err(error)) => comparison.plan.expected_rejections.add(&id, error),
            _ => {}
        }
        if !change.is_empty() {
            if comparison.topic_config(&cron.topic).is_none() {
                comparison.reject(
                    &id,
                    format!("its topic {} does not exist", cron.topic),
                    "declare the topic",
                );
            }
            let operation = Operation::PutCron { settings: cron.clone(), exists: current.is_some() };
            comparison.schedule(Phase::Crons, &id, operation);
        }
        comparison.record(change, None);
    }
}

/// Checks a schedule's record against the settings that its topic will have, which no broker knows yet.
fn check_record(name: &str, cron: &pb::CronSettings, config: &EffectiveConfig) -> Result<(), ApiError> {
    let topic = &cron.topic;
    let limit = config.get("max_batch_bytes").and_then(|limit| limit.parse::<usize>().ok());
    if let Some((bytes, limit)) = batch_bytes(name, cron).zip(limit).filter(|(bytes, limit)| bytes > limit) {
        let message = format!("its record needs {bytes} bytes, and topic {topic} accepts at most {limit}");
        return Err(ApiError::new(ErrorCode::RecordTooLarge, message)
            .hint("use a smaller value, or raise the topic's max_batch_bytes"));
    }
    if cron.key.is_none() && has_cleanup_policy(config, "compact") {
        let message = format!("it has no key, and topic {topic} is compacted");
        return Err(ApiError::new(ErrorCode::InvalidRecord, message).hint("give the schedule a key"));
    }
    for (part, data, header) in
        [("key", &cron.key, KEY_SCHEMA_HEADER), ("value", &cron.value, VALUE_SCHEMA_HEADER)]
    {
        if config.get(&format!("{part}_schema_validation")).is_some_and(|mode| mode != "none")
            && let Some(data) = data
            && let Err(error) = Frame::parse(data, cron.headers.get(header).map(String::as_bytes))
        {
            let message = format!("its {part} has no valid schema id, which topic {topic} requires: {error}");
            return Err(ApiError::new(ErrorCode::SchemaViolation, message)
                .hint(format!("declare the encoded {part} as {part}_base64")));
        }
    }
    Ok(())
}

/// The size of a tick's batch, including the headers that the broker adds.
fn batch_bytes(name: &str, cron: &pb::CronSettings) -> Option<usize> {
    /// As long as a Unix time in milliseconds.
    const TIME: &[u8] = &[b'0'; 13];
    let mut headers: Vec<(&str, &[u8])> =
        cron.headers.iter().map(|(name, value)| (name.as_str(), value.as_bytes())).collect();
    headers.extend([("altair-cron", name.as_bytes()), ("altair-deliver-at", TIME)]);
    headers.extend((cron.ttl_ms > 0).then_some(("altair-expires-at", TIME)));
    let mut builder = RecordBatchBuilder::new(Compression::None);
    builder.push(0, cron.key.as_deref(), cron.value.as_deref(), &headers);
    builder.build().ok().map(|batch| batch.len())
}
