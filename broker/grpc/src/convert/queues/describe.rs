//! Protobuf conversions for queue descriptions and seek results.

use api::{QueueDescription, QueuePartition, QueueStanding, SoughtPartition};
use wire::pb;

use super::settings::settings_out;

/// Converts a queue description. Signing secrets are included only in the response to the request that
/// created them.
pub(crate) fn described(description: QueueDescription) -> pb::QueueDescription {
    let QueueDescription { queue, new_secrets, partitions, endpoint, dead } = description;
    let settings = &queue.settings;
    let paused = settings.paused.as_ref();
    let standings: Vec<QueueStanding> =
        partitions.iter().filter_map(|partition| partition.result.as_ref().ok()).copied().collect();
    let sum = |part: fn(&QueueStanding) -> u64| standings.iter().map(part).sum();
    // A secret with an expiry time has been replaced by a newer one, and was already returned when it was
    // created.
    let secrets = settings.push.iter().flat_map(|push| &push.secrets);
    let new = secrets.filter(|secret| new_secrets && secret.until_ms.is_none());
    pb::QueueDescription {
        name: queue.name.0.clone(),
        settings: Some(settings_out(settings)),
        created_ms: queue.created_ms,
        paused: paused.map(|paused| paused.reason.clone()).unwrap_or_default(),
        paused_ms: paused.map_or(0, |paused| paused.since_ms),
        open: sum(|standing| standing.open),
        leased: sum(|standing| standing.leased),
        waiting: sum(|standing| standing.waiting),
        oldest_ms: standings.iter().map(|standing| standing.oldest_ms).max().unwrap_or(0),
        partitions: partitions.into_iter().map(partition).collect(),
        endpoint: endpoint.map(pb::EndpointState::from),
        dead,
        secrets: new.map(|secret| secret.secret.0.clone()).collect(),
    }
}

fn partition(QueuePartition { topic, partition, result }: QueuePartition) -> pb::QueuePartition {
    let blank = pb::QueuePartition { topic, partition: partition.0, ..Default::default() };
    match result {
        Err(error) => pb::QueuePartition { error: Some(error.into()), ..blank },
        Ok(standing) => pb::QueuePartition {
            floor: standing.floor,
            high_watermark: standing.high_watermark,
            open: standing.open,
            leased: standing.leased,
            waiting: standing.waiting,
            oldest_ms: standing.oldest_ms,
            lost: standing.lost,
            ..blank
        },
    }
}

/// Converts the per-partition results of a queue seek.
pub(crate) fn sought(partitions: Vec<SoughtPartition>) -> pb::SeekQueueResponse {
    let one = |SoughtPartition { topic, partition, result }| {
        let blank = pb::SoughtPartition { topic, partition: partition.0, ..Default::default() };
        match result {
            Err(error) => pb::SoughtPartition { error: Some(error.into()), ..blank },
            Ok(moved) => pb::SoughtPartition {
                before: moved.before.unwrap_or(moved.log_start).0,
                after: moved.after.0,
                log_start_offset: moved.log_start.0,
                high_watermark: moved.high_watermark.0,
                ..blank
            },
        }
    };
    pb::SeekQueueResponse { partitions: partitions.into_iter().map(one).collect() }
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use api::{PushSettings, Queue, QueueId, QueueSettings, Secret, SigningSecret};
    use wire::ids::{GroupId, PartitionIndex};

    use super::*;

    #[test]
    fn a_secret_is_told_once() {
        let secret = |text: &str, until_ms| SigningSecret { secret: Secret(text.into()), until_ms };
        let secrets = vec![secret("whsec_new", None), secret("whsec_old", Some(5))];
        let push = PushSettings { secrets, ..PushSettings::default() };
        let queue = Queue {
            id: QueueId(Default::default()),
            name: GroupId("billing".into()),
            version: 1,
            created_ms: 1,
            settings: QueueSettings { push: Some(push), ..QueueSettings::default() },
        };
        let standing = |open, oldest_ms| QueuePartition {
            topic: "orders".into(),
            partition: PartitionIndex(0),
            result: Ok(QueueStanding { open, oldest_ms, ..QueueStanding::default() }),
        };
        let description = |new_secrets| QueueDescription {
            queue: Arc::new(queue.clone()),
            new_secrets,
            partitions: vec![standing(2, 70), standing(3, 50)],
            endpoint: None,
            dead: 0,
        };
        let told = described(description(true));
        assert_eq!(told.secrets, ["whsec_new"]);
        assert_eq!((told.open, told.oldest_ms), (5, 70));
        assert!(!format!("{:?}", described(description(false))).contains("whsec"));
    }
}
