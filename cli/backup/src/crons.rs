//! Saves the cron schedules of topics, and restores them paused, because the original cluster may still tick.

use base64::prelude::{BASE64_STANDARD, Engine as _};
use client::{Client, ClientError};
use wire::api_error::ApiError;
use wire::error_code::ErrorCode;
use wire::pb;

use crate::manifest_format::{CronBackup, TopicBackup};
use crate::target_topic::RestoreStage;

/// Adds each schedule to its topic.
pub(crate) async fn save(client: &Client, topics: &mut [TopicBackup]) -> Result<(), ApiError> {
    for pb::Cron { name, settings, .. } in client.crons().list().await.map_err(ClientError::into_api)? {
        let pb::CronSettings { topic, schedule, time_zone, key, value, headers, ttl_ms, catch_up_ms } =
            settings.unwrap_or_default();
        let [key_base64, value_base64] =
            [key, value].map(|bytes| bytes.map(|bytes| BASE64_STANDARD.encode(bytes)));
        if let Some(topic) = topics.iter_mut().find(|saved| saved.name == topic) {
            topic.crons.push(CronBackup {
                name,
                schedule,
                time_zone,
                key_base64,
                value_base64,
                headers,
                ttl_ms,
                catch_up_ms,
            });
        }
    }
    Ok(())
}

/// Creates the schedules for `topic`, and returns a note on each. A schedule that the cluster rejects does not
/// keep the records from being restored.
pub(crate) async fn restore(
    client: &Client,
    crons: &[CronBackup],
    topic: &str,
    stage: RestoreStage,
) -> Result<Vec<String>, ApiError> {
    let mut notes = Vec::new();
    for cron in crons {
        let CronBackup { name, schedule, time_zone, key_base64, value_base64, headers, ttl_ms, catch_up_ms } =
            cron.clone();
        let decode = |text: Option<String>| {
            let bytes = text.map(|text| BASE64_STANDARD.decode(text).map(Into::into)).transpose();
            bytes.map_err(|_| {
                ApiError::new(ErrorCode::DamagedBackup, format!("cron schedule {name:?} has invalid base64"))
            })
        };
        let (topic, key, value) = (topic.to_owned(), decode(key_base64)?, decode(value_base64)?);
        let settings =
            Some(pb::CronSettings { topic, schedule, time_zone, key, value, headers, ttl_ms, catch_up_ms });
        let request = pb::CreateCronRequest { name: name.clone(), settings, paused: true, dry_run: false };
        notes.push(match client.crons().create_cron(request).await.map_err(ClientError::into_api) {
            Ok(_) => {
                format!("cron schedule {name} is restored and paused; next: altair-cli cron resume {name}")
            }
            Err(error) if error.code == ErrorCode::CronExists && stage == RestoreStage::Missing => {
                format!("cron schedule {name} already exists, and is unchanged")
            }
            Err(error) if error.code == ErrorCode::CronExists => format!(
                "cron schedule {name} already exists, and is unchanged. If an earlier attempt left it paused: \
                 altair-cli cron resume {name}"
            ),
            Err(error) if error.retriable() || !error.definite() => return Err(error),
            Err(error) => format!("cron schedule {name} was not restored: {}", error.message),
        });
    }
    Ok(notes)
}
