//! Protobuf conversions for queue settings and seek requests.

use api::{
    Backoff, PushSettings, PutQueueRequest, QueueSettings, QueueStartPosition, ResetTarget, Secret,
    SeekQueueRequest, WebhookConnectionOptions,
};
use wire::api_error::ApiError;
use wire::collect_map::CollectMap;
use wire::ids::Offset;
use wire::pb;
use wire::pb::seek_queue_request::To;
use wire::topic_name::DISCARD_DEAD_LETTERS;

use super::super::invalid;

/// Builds the request to create or update a queue.
pub(crate) fn put_request(
    name: String,
    settings: Option<pb::QueueSettings>,
    dry_run: bool,
) -> PutQueueRequest {
    PutQueueRequest { name, update: settings.map(Into::into).unwrap_or_default(), dry_run }
}

/// Converts a `PutQueue` request, except for `exists` and `paused`, which select the operation.
pub(crate) fn put_request_with_options(request: pb::PutQueueRequest) -> Result<PutQueueRequest, ApiError> {
    if request.exists && request.paused {
        return Err(invalid("`paused` applies only to a new queue").hint("pause the queue with PauseQueue"));
    }
    let mut put = put_request(request.name, request.settings, request.dry_run);
    let (update, options) = (&mut put.update, request.options.unwrap_or_default());
    update.rate = options.rate;
    update.log_topic = options.log_topic;
    update.requires_topic_read = request.requires_topic_read;
    if !request.secret.is_empty() {
        update.push.get_or_insert_default().secret = Some(Secret(request.secret));
    }
    if let Some(push) = &mut update.push {
        push.allows_unresolved_host = request.allows_unresolved_host;
    }
    Ok(put)
}

/// Converts the settings that [`settings_to_proto`] omits. A rate is in only one of the two messages, so that a
/// client can send both back.
pub(crate) fn options_to_proto(settings: &QueueSettings) -> pb::QueueOptions {
    let mut options = pb::QueueOptions::default();
    options.rate = settings.rate.map(|rate| rate.to_string());
    options.log_topic.clone_from(&settings.log_topic);
    options
}

/// Converts queue settings to their protobuf form, without secrets.
pub(crate) fn settings_to_proto(settings: &QueueSettings) -> pb::QueueSettings {
    let QueueSettings {
        topics,
        mode,
        start,
        next_group: _,
        lease_ms,
        max_attempts,
        backoff,
        ttl_ms,
        dead_letters,
        filter,
        paused: _,
        push,
        discard,
        auto_created: _,
        next_group_by_topic: _,
        origin: _,
        inherits_topic_read: _,
        set_by: _,
        rate: _,
        log_topic: _,
    } = settings;
    let Backoff { first_ms, max_ms } = *backoff;
    let names = topics.topics.iter().cloned();
    let start = match start {
        QueueStartPosition::Earliest => "earliest",
        QueueStartPosition::Latest => "latest",
    };
    let without_topic = if *discard { DISCARD_DEAD_LETTERS } else { "" };
    pb::QueueSettings {
        topics: names.chain(topics.patterns.iter().map(ToString::to_string)).collect(),
        mode: Some(mode.name().to_owned()),
        start: Some(start.to_owned()),
        lease_ms: Some(*lease_ms),
        max_attempts: Some(*max_attempts),
        backoff_first_ms: Some(first_ms),
        backoff_most_ms: Some(max_ms),
        ttl_ms: Some(ttl_ms.unwrap_or(0)),
        dead_letters: Some(dead_letters.as_deref().unwrap_or(without_topic).to_owned()),
        filter: Some(filter.clone().unwrap_or_default()),
        push: push.as_ref().map(push_to_proto),
    }
}

fn push_to_proto(push: &PushSettings) -> pb::PushSettings {
    let PushSettings { url, secrets: _, headers, batch, rate, timeout_ms, terms, decode } = push;
    let WebhookConnectionOptions { max_in_flight, connect_timeout_ms, probe_every_ms } = terms;
    // Omit header values, which may be secrets.
    let headers = headers.keys().map(|name| (name.clone(), String::new())).collect_map();
    pb::PushSettings {
        url: Some(url.clone()),
        headers,
        batch: Some(*batch),
        rate: Some(*rate),
        timeout_ms: Some(*timeout_ms),
        only_these_headers: true,
        max_in_flight: Some(*max_in_flight),
        connect_timeout_ms: Some(*connect_timeout_ms),
        probe_every_ms: Some(*probe_every_ms),
        decode: Some(*decode),
    }
}

/// Converts a request to reset a queue's offsets.
pub(crate) fn seek_request(request: pb::SeekQueueRequest) -> Result<SeekQueueRequest, ApiError> {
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
    use std::time::Duration;

    use api::{PushSettingsUpdate, SigningSecret};

    use super::*;

    #[test]
    fn unset_fields_stay_unset_and_responses_omit_secrets() {
        let requested = pb::QueueSettings { max_attempts: Some(0), ..Default::default() };
        let PutQueueRequest { update, .. } = put_request("billing".into(), Some(requested), false);
        assert_eq!((update.max_attempts, update.mode, update.lease), (Some(0), None, None));
        let push = PushSettingsUpdate::from(pb::PushSettings { timeout_ms: Some(100), ..Default::default() });
        assert_eq!((push.headers, push.timeout), (None, Some(Duration::from_millis(100))));

        let secret = || Secret("planted".into());
        let push = PushSettings {
            url: "https://example.org".into(),
            secrets: vec![SigningSecret { secret: secret(), until_ms: None }],
            headers: [("authorization".to_owned(), secret())].into(),
            ..PushSettings::default()
        };
        let response = settings_to_proto(&QueueSettings { push: Some(push), ..QueueSettings::default() });
        assert!(!format!("{response:?}").contains("planted"));
        assert_eq!(response.push.expect("push settings are present").headers["authorization"], "");
    }

    #[test]
    fn seek_without_target_is_rejected() {
        for to in [None, Some(To::Earliest(false))] {
            assert!(seek_request(pb::SeekQueueRequest { to, ..Default::default() }).is_err());
        }
    }

    #[test]
    fn put_request_keeps_options_and_cannot_pause_an_existing_queue() {
        let mut request = pb::PutQueueRequest::default();
        request.options.get_or_insert_default().rate = Some("5/m".into());
        (request.paused, request.allows_unresolved_host) = (true, true);
        let update = put_request_with_options(request.clone()).unwrap().update;
        assert_eq!((update.rate.as_deref(), update.log_topic), (Some("5/m"), None));
        assert!(update.push.is_none(), "the queue must not become a subscription");
        request.exists = true;
        assert!(put_request_with_options(request).is_err());
    }
}
