//! Protobuf conversions for queue settings and seek requests.

use std::collections::BTreeMap;
use std::time::Duration;

use api::{
    PushSettings, PushWishes, PutQueueRequest, QueueSettings, QueueWishes, ResetTarget, SeekQueueRequest,
    Start,
};
use wire::api_error::ApiError;
use wire::ids::Offset;
use wire::pb;
use wire::pb::seek_queue_request::To;

use super::super::invalid;

/// Builds the request to create or update a queue.
pub(crate) fn put(name: String, settings: Option<pb::QueueSettings>, dry_run: bool) -> PutQueueRequest {
    PutQueueRequest { name, wishes: settings.map(wishes).unwrap_or_default(), dry_run }
}

fn wishes(settings: pb::QueueSettings) -> QueueWishes {
    QueueWishes {
        topics: settings.topics,
        mode: settings.mode,
        start: settings.start,
        lease: settings.lease_ms.map(short),
        max_attempts: settings.max_attempts,
        backoff_first: settings.backoff_first_ms.map(Duration::from_millis),
        backoff_most: settings.backoff_most_ms.map(Duration::from_millis),
        ttl: settings.ttl_ms.map(Duration::from_millis),
        dead_letters: settings.dead_letters,
        filter: settings.filter,
        push: settings.push.map(push_wishes),
    }
}

fn push_wishes(push: pb::PushSettings) -> PushWishes {
    PushWishes {
        url: push.url,
        // Protobuf cannot distinguish an unset map from an empty one.
        headers: (!push.headers.is_empty() || push.only_these_headers).then_some(push.headers),
        batch: push.batch,
        rate: push.rate,
        timeout: push.timeout_ms.map(short),
        max_in_flight: push.max_in_flight,
        connect_timeout: push.connect_timeout_ms.map(short),
        probe_every: push.probe_every_ms.map(short),
    }
}

fn short(ms: u32) -> Duration {
    Duration::from_millis(u64::from(ms))
}

/// Converts queue settings to their protobuf form, without secrets.
pub(crate) fn settings_out(settings: &QueueSettings) -> pb::QueueSettings {
    let topics = settings.topics.topics.iter().cloned();
    let start = match settings.start {
        Start::Earliest => "earliest",
        Start::Latest => "latest",
    };
    pb::QueueSettings {
        topics: topics.chain(settings.topics.patterns.iter().map(ToString::to_string)).collect(),
        mode: Some(settings.mode.name().to_owned()),
        start: Some(start.to_owned()),
        lease_ms: Some(settings.lease_ms),
        max_attempts: Some(settings.max_attempts),
        backoff_first_ms: Some(settings.backoff.first_ms),
        backoff_most_ms: Some(settings.backoff.most_ms),
        ttl_ms: Some(settings.ttl_ms.unwrap_or(0)),
        dead_letters: Some(settings.dead_letters.clone().unwrap_or_default()),
        filter: Some(settings.filter.clone().unwrap_or_default()),
        push: settings.push.as_ref().map(push_out),
    }
}

fn push_out(push: &PushSettings) -> pb::PushSettings {
    // Omit header values, which may be secrets.
    let headers: BTreeMap<_, _> = push.headers.keys().map(|name| (name.clone(), String::new())).collect();
    pb::PushSettings {
        url: Some(push.url.clone()),
        headers,
        batch: Some(push.batch),
        rate: Some(push.rate),
        timeout_ms: Some(push.timeout_ms),
        only_these_headers: true,
        max_in_flight: Some(push.terms.max_in_flight),
        connect_timeout_ms: Some(push.terms.connect_timeout_ms),
        probe_every_ms: Some(push.terms.probe_every_ms),
    }
}

/// Converts a request to reset a queue's offsets.
pub(crate) fn seek(request: pb::SeekQueueRequest) -> Result<SeekQueueRequest, ApiError> {
    let to = match request.to {
        Some(To::Earliest(true)) => ResetTarget::Earliest,
        Some(To::Latest(true)) => ResetTarget::Latest,
        Some(To::Offset(offset)) => ResetTarget::Offset(Offset(offset)),
        Some(To::TimestampMs(ms)) => ResetTarget::TimestampMs(ms),
        Some(To::BeforeEnd(count)) => ResetTarget::BeforeEnd(count),
        None | Some(To::Earliest(false) | To::Latest(false)) => {
            return Err(invalid(
                "missing seek target: set one of earliest, latest, offset, timestamp_ms or before_end",
            ));
        }
    };
    Ok(SeekQueueRequest { name: request.name, topic: request.topic, to, dry_run: request.dry_run })
}

#[cfg(test)]
mod tests {
    use api::{Secret, SigningSecret};

    use super::*;

    #[test]
    fn what_is_absent_stays_as_it_is_and_no_answer_has_a_secret() {
        let asked = pb::QueueSettings { max_attempts: Some(0), ..Default::default() };
        let PutQueueRequest { wishes, .. } = put("billing".into(), Some(asked), false);
        assert_eq!((wishes.max_attempts, wishes.mode, wishes.lease), (Some(0), None, None));
        let push = push_wishes(pb::PushSettings { timeout_ms: Some(100), ..Default::default() });
        assert_eq!((push.headers, push.timeout), (None, Some(Duration::from_millis(100))));

        let planted = || Secret("planted".into());
        let push = PushSettings {
            url: "https://example.org".into(),
            secrets: vec![SigningSecret { secret: planted(), until_ms: None }],
            headers: [("authorization".to_owned(), planted())].into(),
            ..PushSettings::default()
        };
        let told = settings_out(&QueueSettings { push: Some(push), ..QueueSettings::default() });
        assert!(!format!("{told:?}").contains("planted"));
        assert_eq!(told.push.expect("push settings are present").headers["authorization"], "");
    }

    #[test]
    fn a_seek_without_a_place_is_refused() {
        for to in [None, Some(To::Earliest(false))] {
            assert!(seek(pb::SeekQueueRequest { to, ..Default::default() }).is_err());
        }
    }
}
