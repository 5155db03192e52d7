//! Converts queue settings and jobs from and to protobuf, for the gRPC frontend and for mirrors.

use std::time::Duration;

use wire::pb;
use wire::topic_name::DISCARD_DEAD_LETTERS;

use crate::{PushSettingsUpdate, QueueSettingsUpdate};

impl From<pb::QueueSettings> for QueueSettingsUpdate {
    fn from(settings: pb::QueueSettings) -> Self {
        let discards = settings.dead_letters.as_deref() == Some(DISCARD_DEAD_LETTERS);
        Self {
            topics: settings.topics,
            mode: settings.mode,
            start: settings.start,
            lease: settings.lease_ms.map(duration_from_ms),
            max_attempts: settings.max_attempts,
            initial_backoff: settings.backoff_first_ms.map(Duration::from_millis),
            max_backoff: settings.backoff_most_ms.map(Duration::from_millis),
            ttl: settings.ttl_ms.map(Duration::from_millis),
            dead_letters: settings.dead_letters.filter(|_| !discards),
            discard: discards.then_some(true),
            filter: settings.filter,
            push: settings.push.map(Into::into),
            requires_topic_read: false,
        }
    }
}

impl From<pb::PushSettings> for PushSettingsUpdate {
    fn from(push: pb::PushSettings) -> Self {
        Self {
            url: push.url,
            secret: None,
            allows_unresolved_host: false,
            // Protobuf cannot distinguish an unset map from an empty one.
            headers: (!push.headers.is_empty() || push.only_these_headers).then_some(push.headers),
            batch: push.batch,
            rate: push.rate,
            timeout: push.timeout_ms.map(duration_from_ms),
            max_in_flight: push.max_in_flight,
            connect_timeout: push.connect_timeout_ms.map(duration_from_ms),
            probe_every: push.probe_every_ms.map(duration_from_ms),
            decode: push.decode,
        }
    }
}

impl From<super::QueueJob> for pb::QueueJob {
    fn from(job: super::QueueJob) -> Self {
        Self {
            topic: job.topic,
            partition: job.partition,
            offset: job.offset,
            state: job.state,
            attempts: job.attempts,
            failures: job.failures,
            worker: job.worker,
            last_error: job.last_error,
            age_ms: job.age_ms,
            running_ms: job.running_ms,
            lease_until_ms: job.lease_until_ms,
            next_delivery_ms: job.next_delivery_ms,
            key: job.key,
            value: job.value,
            is_truncated: job.is_truncated,
        }
    }
}

fn duration_from_ms(ms: u32) -> Duration {
    Duration::from_millis(u64::from(ms))
}
