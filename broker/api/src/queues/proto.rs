//! Converts queue settings and jobs from and to protobuf, for the gRPC frontend and for mirrors.

use std::time::Duration;

use wire::pb;
use wire::topic_name::DISCARD_DEAD_LETTERS;

use crate::{PushSettingsUpdate, QueueSettingsUpdate};

impl From<pb::QueueSettings> for QueueSettingsUpdate {
    fn from(settings: pb::QueueSettings) -> Self {
        let pb::QueueSettings {
            topics,
            mode,
            start,
            lease_ms,
            max_attempts,
            backoff_first_ms,
            backoff_most_ms,
            ttl_ms,
            dead_letters,
            filter,
            push,
        } = settings;
        let discards = dead_letters.as_deref() == Some(DISCARD_DEAD_LETTERS);
        Self {
            topics,
            mode,
            start,
            lease: lease_ms.map(duration_from_ms),
            max_attempts,
            initial_backoff: backoff_first_ms.map(Duration::from_millis),
            max_backoff: backoff_most_ms.map(Duration::from_millis),
            ttl: ttl_ms.map(Duration::from_millis),
            dead_letters: dead_letters.filter(|_| !discards),
            discard: discards.then_some(true),
            filter,
            rate: None,
            log_topic: None,
            push: push.map(Into::into),
            requires_topic_read: false,
            source_set_by: None,
        }
    }
}

impl From<pb::PushSettings> for PushSettingsUpdate {
    fn from(push: pb::PushSettings) -> Self {
        let pb::PushSettings {
            url,
            headers,
            batch,
            rate,
            timeout_ms,
            only_these_headers,
            max_in_flight,
            connect_timeout_ms,
            probe_every_ms,
            decode,
        } = push;
        Self {
            url,
            secret: None,
            allows_unresolved_host: false,
            // Protobuf cannot distinguish an unset map from an empty one.
            headers: (!headers.is_empty() || only_these_headers).then_some(headers),
            batch,
            rate,
            timeout: timeout_ms.map(duration_from_ms),
            max_in_flight,
            connect_timeout: connect_timeout_ms.map(duration_from_ms),
            probe_every: probe_every_ms.map(duration_from_ms),
            decode,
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
