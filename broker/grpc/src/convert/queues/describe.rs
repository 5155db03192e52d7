//! Protobuf conversions for queue descriptions and seek results.

use api::{PartitionSeekResult, QueueDescription, QueuePartitionDescription, QueuePartitionStatus};
use wire::pb;

use super::queue_admin::{options_to_proto, settings_to_proto};

/// Like [`description_to_proto`], with every property of the queue.
pub(crate) fn details_to_proto(description: QueueDescription) -> pb::QueueDetails {
    let statuses = description.partitions.iter().filter_map(|partition| partition.result.as_ref().ok());
    let mut details = pb::QueueDetails::default();
    details.memory_limited = statuses.clone().map(|status| status.memory_limited).sum();
    details.suspects = statuses.map(|status| status.suspects).sum();
    details.options = Some(options_to_proto(&description.queue.settings));
    details.description = Some(description_to_proto(description));
    details
}

/// Converts a queue description. Signing secrets are included only in the response to the request that
/// created them.
pub(crate) fn description_to_proto(description: QueueDescription) -> pb::QueueDescription {
    let QueueDescription {
        queue, new_secrets, partitions, endpoint, dead_letter_count: dead, warnings, ..
    } = description;
    let settings = &queue.settings;
    let paused = settings.paused.as_ref();
    let statuses: Vec<QueuePartitionStatus> =
        partitions.iter().filter_map(|partition| partition.result.as_ref().ok()).copied().collect();
    let sum = |field: fn(&QueuePartitionStatus) -> u64| statuses.iter().map(field).sum();
    // A secret with an expiry time has been replaced by a newer one, and was already returned when it was
    // created.
    let secrets = settings.push.iter().flat_map(|push| &push.secrets);
    let unrevealed = secrets.filter(|secret| new_secrets && secret.until_ms.is_none());
    pb::QueueDescription {
        warnings,
        name: queue.name.0.clone(),
        settings: Some(settings_to_proto(settings)),
        created_ms: queue.created_ms,
        original_id: queue.original_id().0.to_string(),
        paused: paused.map(|paused| paused.reason.clone()).unwrap_or_default(),
        paused_ms: paused.map_or(0, |paused| paused.since_ms),
        open: sum(|status| status.backlog),
        leased: sum(|status| status.leased),
        waiting: sum(|status| status.waiting),
        oldest_ms: statuses.iter().map(|status| status.oldest_ms).max().unwrap_or(0),
        partitions: partitions.into_iter().map(partition).collect(),
        endpoint: endpoint.map(pb::EndpointState::from),
        dead,
        secrets: unrevealed.map(|secret| secret.secret.0.clone()).collect(),
    }
}

fn partition(
    QueuePartitionDescription { topic, partition, result }: QueuePartitionDescription,
) -> pb::QueuePartition {
    let base = pb::QueuePartition { topic, partition: partition.0, ..Default::default() };
    match result {
        Err(error) => pb::QueuePartition { error: Some(error.into()), ..base },
        Ok(status) => pb::QueuePartition {
            floor: status.floor,
            high_watermark: status.last_stable_offset,
            open: status.backlog,
            leased: status.leased,
            waiting: status.waiting,
            oldest_ms: status.oldest_ms,
            lost: status.lost,
            ..base
        },
    }
}

/// Converts the per-partition results of a queue seek.
pub(crate) fn seek_response(partitions: Vec<PartitionSeekResult>) -> pb::SeekQueueResponse {
    let to_proto = |PartitionSeekResult { topic, partition, result }| {
        let base = pb::SoughtPartition { topic, partition: partition.0, ..Default::default() };
        match result {
            Err(error) => pb::SoughtPartition { error: Some(error.into()), ..base },
            Ok(offsets) => pb::SoughtPartition {
                before: offsets.before.unwrap_or(offsets.log_start).0,
                after: offsets.after.0,
                log_start_offset: offsets.log_start.0,
                high_watermark: offsets.high_watermark.0,
                ..base
            },
        }
    };
    pb::SeekQueueResponse { partitions: partitions.into_iter().map(to_proto).collect() }
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use api::{PushSettings, QueueDefinition, QueueId, QueueSettings, Secret, SigningSecret};
    use wire::ids::{GroupId, PartitionIndex};

    use super::*;

    #[test]
    fn secret_is_returned_only_when_created() {
        let secret = |text: &str, until_ms| SigningSecret { secret: Secret(text.into()), until_ms };
        let secrets = vec![secret("whsec_new", None), secret("whsec_old", Some(5))];
        let push = PushSettings { secrets, ..PushSettings::default() };
        let queue = QueueDefinition {
            id: QueueId(Default::default()),
            name: GroupId("billing".into()),
            version: 1,
            created_ms: 1,
            settings: QueueSettings { push: Some(push), ..QueueSettings::default() },
        };
        let partition_with = |open, oldest_ms| QueuePartitionDescription {
            topic: "orders".into(),
            partition: PartitionIndex(0),
            result: Ok(QueuePartitionStatus { backlog: open, oldest_ms, ..QueuePartitionStatus::default() }),
        };
        let description = |new_secrets| QueueDescription {
            queue: Arc::new(queue.clone()),
            new_secrets,
            partitions: vec![partition_with(2, 70), partition_with(3, 50)],
            endpoint: None,
            dead_letter_count: 0,
            warnings: Vec::new(),
            members: Vec::new(),
        };
        let response = description_to_proto(description(true));
        assert_eq!(response.secrets, ["whsec_new"]);
        assert_eq!((response.open, response.oldest_ms), (5, 70));
        assert!(!format!("{:?}", description_to_proto(description(false))).contains("whsec"));
    }
}
