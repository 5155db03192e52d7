//! Validates queue settings. All errors from this module are definite: nothing was changed.

use std::collections::BTreeSet;
use std::time::Duration;

use engine::group::{SUBSCRIPTIONS_MAX, Subscription};
use engine::metadata::image::MetadataImage;
use engine::queue::{Backoff, PushSettings, QueueSettings, Secret};
use engine::queue::{QueueMode, QueueStartPosition, TOPIC_URL_PREFIX};
use wire::api_error::ApiError;
use wire::collect_map::CollectMap;
use wire::delivery_rate::DeliveryRate;
use wire::error_code::ErrorCode;
use wire::ids::GroupId;
use wire::topic_name;
use wire::topic_pattern::TopicPattern;

use crate::duration::{millis, millis_u32};
use crate::groups;
use crate::queues::request_response_types::{PushSettingsUpdate, QueueSettingsUpdate};
use crate::records::fetch_filter::parse_filter;

/// Allowed lease durations.
const LEASE_RANGE: std::ops::RangeInclusive<Duration> = Duration::from_secs(1)..=Duration::from_hours(12);
/// Allowed response and connect timeouts for a webhook endpoint.
const TIMEOUT_RANGE: std::ops::RangeInclusive<Duration> = Duration::from_millis(100)..=Duration::from_mins(5);
/// Allowed intervals between connection probes of an idle endpoint.
const PROBE_INTERVAL_RANGE: std::ops::RangeInclusive<Duration> =
    Duration::from_secs(1)..=Duration::from_hours(24);
/// Maximum backoff between two delivery attempts.
pub(crate) const MAX_BACKOFF: Duration = Duration::from_hours(24 * 7);
/// Maximum number of records in one push request.
const MAX_BATCH_RECORDS: u32 = 1_000;
/// Maximum number of custom headers in a webhook request, and their maximum total size.
const HEADERS_MAX: usize = 50;
const HEADER_BYTES_MAX: usize = 16 << 10;

fn invalid(message: impl Into<String>) -> ApiError {
    ApiError::new(ErrorCode::InvalidRequest, message)
}

/// Validates a queue name, which must be a valid group id.
pub(crate) fn queue_name(text: &str) -> Result<GroupId, ApiError> {
    groups::parse_group_id(text)
}

/// Validates the name of a queue that is being created.
pub(crate) fn new_queue_name(text: &str) -> Result<GroupId, ApiError> {
    let name = queue_name(text)?;
    if name.0.starts_with(topic_name::INTERNAL_PREFIX) {
        let reason = "names that start with \"__\" are reserved for internal use";
        return Err(
            ApiError::new(ErrorCode::InvalidGroupId, format!("invalid group id {text:?}")).reason(reason)
        );
    }
    Ok(name)
}

pub(crate) fn queue_not_found(name: &str) -> ApiError {
    let truncated: String = name.chars().take(60).collect();
    ApiError::new(ErrorCode::UnknownGroup, format!("queue {truncated:?} does not exist"))
}

pub(crate) fn not_a_queue(name: &str) -> ApiError {
    ApiError::new(ErrorCode::GroupModeDiffers, format!("group {name:?} is a consumer group, not a queue"))
        .reason(
            "a consumer group assigns whole partitions to its members, whereas a queue delivers individual \
             records",
        )
}

/// Validates a lease duration.
pub(crate) fn lease_duration(duration: Duration) -> Result<Duration, ApiError> {
    if LEASE_RANGE.contains(&duration) {
        return Ok(duration);
    }
    Err(invalid(format!("invalid lease duration {duration:?}: must be between 1s and 12h")))
}

pub(crate) fn backoff_too_long(delay: Duration) -> ApiError {
    invalid(format!("invalid retry backoff {delay:?}: must be at most 7 days"))
}

/// Applies an update to the settings and validates the result.
pub(crate) fn apply_update(
    image: &MetadataImage,
    mut settings: QueueSettings,
    update: QueueSettingsUpdate,
    is_new: bool,
) -> Result<QueueSettings, ApiError> {
    let QueueSettingsUpdate {
        topics,
        mode,
        start,
        lease,
        max_attempts,
        initial_backoff,
        max_backoff,
        ttl,
        dead_letters,
        discard,
        filter,
        rate,
        log_topic,
        push,
        requires_topic_read,
        source_set_by: _,
    } = update;
    if !topics.is_empty() {
        settings.topics = parse_subscription(topics)?;
    }
    check_has_topics(&settings)?;
    settings.inherits_topic_read |= requires_topic_read;
    let has_mode = mode.is_some();
    if let Some(text) = mode {
        settings.mode = parse_mode(&text, (!is_new).then_some(settings.mode))?;
    }
    settings.start = match (start.as_deref(), is_new) {
        (Some(text), true) => start_position(text)?,
        (Some(_), false) => {
            return Err(invalid("the start position of an existing queue cannot be changed")
                .hint("reset the queue's offsets (seek) to the desired position instead"));
        }
        (None, true) if push.is_some() => QueueStartPosition::Latest,
        (None, _) => settings.start,
    };
    if let Some(duration) = lease {
        settings.lease_ms = millis_u32(lease_duration(duration)?);
    }
    if let Some(attempts) = max_attempts {
        settings.max_attempts = attempts;
    }
    apply_backoff_update(&mut settings.backoff, initial_backoff, max_backoff)?;
    if let Some(ttl) = ttl {
        settings.ttl_ms = (!ttl.is_zero()).then(|| millis(ttl));
    }
    apply_dead_letter_update(&mut settings, dead_letters, discard)?;
    if let Some(text) = filter {
        // A stored filter stays valid even if it would be rejected as new input.
        if settings.filter.as_ref() != Some(&text) {
            parse_filter(&text)?;
        }
        settings.filter = (!text.trim().is_empty()).then_some(text);
    }
    let push_rate = push.as_ref().and_then(|push| push.rate);
    if let Some(push) = push {
        settings.push = Some(apply_push_update(settings.push.unwrap_or_default(), push)?);
    }
    if is_new && !has_mode && settings.target_topic().is_some() {
        // Routes default to keyed mode, so that records with the same key keep their order.
        settings.mode = QueueMode::KeyedQueue;
    }
    apply_rate_update(&mut settings, rate.as_deref(), push_rate)?;
    apply_log_topic_update(image, &mut settings, log_topic)?;
    check_dlq_topic(image, &settings)?;
    Ok(settings)
}

fn apply_backoff_update(
    backoff: &mut Backoff,
    initial: Option<Duration>,
    max: Option<Duration>,
) -> Result<(), ApiError> {
    if let Some(delay) = [initial, max].into_iter().flatten().find(|delay| *delay > MAX_BACKOFF) {
        return Err(backoff_too_long(delay));
    }
    backoff.first_ms = initial.map_or(backoff.first_ms, millis);
    backoff.max_ms = max.map_or(backoff.max_ms, millis);
    if backoff.first_ms > backoff.max_ms {
        let (first, max) = (backoff.first_ms, backoff.max_ms);
        return Err(invalid(format!("initial backoff {first} ms exceeds the maximum backoff {max} ms")));
    }
    Ok(())
}

/// Sets the rate limit from either of its two forms. A subscription's rate per second is stored in its push settings,
/// where every released broker and client finds it.
fn apply_rate_update(
    settings: &mut QueueSettings,
    text: Option<&str>,
    per_second: Option<u32>,
) -> Result<(), ApiError> {
    let parsed = text.map(DeliveryRate::parse).transpose();
    let parsed = parsed.map_err(|rule| invalid(format!("invalid rate: {rule}")))?;
    settings.rate = match (parsed, per_second.map(DeliveryRate::per_second)) {
        (None, None) => settings.rate_limit(),
        (Some(Some(_)), Some(Some(_))) => return Err(invalid("the request has two rates")),
        (first, second) => first.flatten().or(second.flatten()),
    };
    if let Some(push) = &mut settings.push {
        push.rate = settings.rate.and_then(DeliveryRate::as_per_second).unwrap_or(0);
        settings.rate.take_if(|_| push.rate > 0);
    }
    Ok(())
}

/// Sets the log topic. An unchanged one may have been deleted, which must not prevent other updates.
fn apply_log_topic_update(
    image: &MetadataImage,
    settings: &mut QueueSettings,
    topic: Option<String>,
) -> Result<(), ApiError> {
    let is_changed = topic.is_some() && topic != settings.log_topic;
    if is_changed {
        settings.log_topic = topic.filter(|topic| !topic.is_empty());
    }
    let Some(topic) = &settings.log_topic else { return Ok(()) };
    if !settings.is_webhook() {
        return Err(invalid("only a webhook subscription can have a log topic").hint("remove the log topic"));
    }
    let unsuitable = |reason: &str| {
        Err(invalid(format!("topic {topic:?} cannot be the log topic because {reason}"))
            .hint("choose another topic"))
    };
    let others = image.queues.values().map(|queue| &queue.settings).filter(|_| is_changed);
    if others.chain([&*settings]).any(|queue| queue.dead_letters.as_ref() == Some(topic)) {
        return unsuitable("it is a dead-letter topic");
    }
    topic_name::validate(topic)?;
    match image.topic(topic) {
        _ if !is_changed => Ok(()),
        Some(existing) if existing.is_compacted() => {
            unsuitable("it is compacted and would keep only the last attempt")
        }
        Some(_) => Ok(()),
        None => Err(ApiError::new(ErrorCode::UnknownTopic, format!("log topic {topic:?} does not exist"))
            .hint(format!("create the topic {topic} first"))),
    }
}

pub(crate) fn check_has_topics(settings: &QueueSettings) -> Result<(), ApiError> {
    if settings.topics.is_empty() && !settings.auto_created {
        return Err(invalid("the queue has no topics")
            .hint("specify at least one topic, or a pattern such as orders.>"));
    }
    Ok(())
}

fn start_position(text: &str) -> Result<QueueStartPosition, ApiError> {
    match text {
        "earliest" => Ok(QueueStartPosition::Earliest),
        "latest" => Ok(QueueStartPosition::Latest),
        other => {
            let truncated: String = other.chars().take(60).collect();
            Err(invalid(format!("invalid start position {truncated:?}: must be earliest or latest"))
                .hint("create the queue, then reset its offsets (seek) to the desired position"))
        }
    }
}

/// Sets the dead-letter topic or `discard`. Each replaces the other.
fn apply_dead_letter_update(
    settings: &mut QueueSettings,
    topic: Option<String>,
    discard: Option<bool>,
) -> Result<(), ApiError> {
    if discard == Some(true) && topic.as_ref().is_some_and(|topic| !topic.is_empty()) {
        return Err(invalid("a queue cannot both discard records and have a dead-letter topic"));
    }
    settings.discard = discard.unwrap_or(settings.discard && topic.is_none());
    if topic.is_some() || settings.discard {
        settings.dead_letters = topic.filter(|topic| !topic.is_empty());
    }
    Ok(())
}

/// Parses a queue mode. `current` is the mode of the existing queue, which cannot be changed.
fn parse_mode(text: &str, current: Option<QueueMode>) -> Result<QueueMode, ApiError> {
    let mode = match text {
        "queue" => QueueMode::Queue,
        "keyed-queue" | "keyed_queue" => QueueMode::KeyedQueue,
        other => {
            let truncated: String = other.chars().take(60).collect();
            return Err(invalid(format!("invalid queue mode {truncated:?}: must be queue or keyed-queue")));
        }
    };
    match current.filter(|current| *current != mode) {
        None => Ok(mode),
        Some(current) => Err(ApiError::new(
            ErrorCode::GroupModeDiffers,
            format!("the group has mode {}, which cannot be changed", current.name()),
        )
        .hint("create another group for the same topics")),
    }
}

fn parse_subscription(names: Vec<String>) -> Result<Subscription, ApiError> {
    if names.len() > SUBSCRIPTIONS_MAX {
        let message =
            format!("a queue can read at most {SUBSCRIPTIONS_MAX} topics and patterns, got {}", names.len());
        return Err(ApiError::new(ErrorCode::GroupLimit, message));
    }
    let (patterns, topics): (Vec<_>, Vec<_>) =
        names.into_iter().partition(|name| TopicPattern::is_pattern(name));
    topics.iter().try_for_each(|name| topic_name::validate(name))?;
    let patterns =
        patterns.iter().map(|text| TopicPattern::parse(text)).collect::<Result<BTreeSet<_>, _>>()?;
    Ok(Subscription { topics: topics.into_iter().collect(), patterns })
}

/// Validates the dead-letter topic. It is required if `max_attempts` is set without `discard`, and it must
/// exist, not be compacted, and not be read by the queue itself.
pub(crate) fn check_dlq_topic(image: &MetadataImage, settings: &QueueSettings) -> Result<(), ApiError> {
    let Some(topic) = &settings.dead_letters else {
        if settings.max_attempts == 0 || settings.discard {
            return Ok(());
        }
        return Err(ApiError::new(
            ErrorCode::NoDeadLetterTopic,
            "max_attempts requires a dead-letter topic: without one, records that run out of attempts \
             would be lost",
        )
        .hint("set a dead-letter topic, enable the discard option, or allow unlimited attempts"));
    };
    topic_name::validate(topic)?;
    if settings.topics.covers(topic) {
        let message = format!("topic {topic:?} cannot be the dead-letter topic because the queue reads it");
        return Err(ApiError::new(ErrorCode::NoDeadLetterTopic, message).hint("choose another topic"));
    }
    if image.topic(topic).is_some_and(|existing| existing.is_compacted()) {
        let message = format!("topic {topic:?} is compacted and would keep only one dead letter per key");
        return Err(ApiError::new(ErrorCode::NoDeadLetterTopic, message).hint("choose another topic"));
    }
    if image.topic(topic).is_none() {
        let message = format!("dead-letter topic {topic:?} does not exist");
        return Err(ApiError::new(ErrorCode::NoDeadLetterTopic, message)
            .hint(format!("create the topic {topic} first")));
    }
    Ok(())
}

/// Applies an update to the push settings and performs the checks that need no DNS lookup.
fn apply_push_update(mut push: PushSettings, update: PushSettingsUpdate) -> Result<PushSettings, ApiError> {
    let PushSettingsUpdate {
        url,
        headers,
        batch,
        rate: _,
        timeout,
        max_in_flight,
        connect_timeout,
        probe_every,
        decode,
        secret: _,
        allows_unresolved_host: _,
    } = update;
    let was_topic = push.url.starts_with(TOPIC_URL_PREFIX);
    match url.as_ref().map(|url| url.starts_with(TOPIC_URL_PREFIX)) {
        // Routes use the maximum batch size, because no external endpoint has to parse the request.
        Some(true) if !was_topic => push.batch = MAX_BATCH_RECORDS,
        Some(false) if was_topic => push.batch = PushSettings::default().batch,
        _ => {}
    }
    push.url = url.unwrap_or(push.url);
    if push.url.is_empty() {
        return Err(ApiError::new(ErrorCode::InvalidEndpoint, "the subscription has no URL"));
    }
    if let Some(headers) = headers {
        let bytes: usize = headers.iter().map(|(name, value)| name.len() + value.len()).sum();
        if headers.len() > HEADERS_MAX || bytes > HEADER_BYTES_MAX {
            return Err(invalid(format!(
                "too many or too large headers: the limit is {HEADERS_MAX} headers and 16 KiB in total"
            )));
        }
        push.headers =
            headers.into_iter().map(|(name, value)| (name.to_ascii_lowercase(), Secret(value))).collect_map();
    }
    push.batch = batch.unwrap_or(push.batch);
    if !(1..=MAX_BATCH_RECORDS).contains(&push.batch) {
        return Err(invalid(format!(
            "invalid batch size {}: must be between 1 and {MAX_BATCH_RECORDS} records",
            push.batch
        )));
    }
    push.decode = decode.unwrap_or(push.decode);
    if push.decode && push.url.starts_with(TOPIC_URL_PREFIX) {
        return Err(
            invalid("a route copies records unchanged and cannot decode them").hint("turn off decoding")
        );
    }
    if let Some(timeout) = timeout {
        if !TIMEOUT_RANGE.contains(&timeout) {
            return Err(invalid(format!(
                "invalid response timeout {timeout:?}: must be between 100ms and 5m"
            )));
        }
        push.timeout_ms = millis_u32(timeout);
    }
    let options = &mut push.terms;
    options.max_in_flight = max_in_flight.unwrap_or(options.max_in_flight);
    if let Some(timeout) = connect_timeout {
        if !TIMEOUT_RANGE.contains(&timeout) {
            return Err(invalid(format!(
                "invalid connect timeout {timeout:?}: must be between 100ms and 5m"
            )));
        }
        options.connect_timeout_ms = millis_u32(timeout);
    }
    if let Some(interval) = probe_every {
        if !interval.is_zero() && !PROBE_INTERVAL_RANGE.contains(&interval) {
            return Err(invalid(format!(
                "invalid probe interval {interval:?}: must be between 1s and 24h, or 0 to disable \
                     probing"
            )));
        }
        options.probe_every_ms = millis_u32(interval);
    }
    Ok(push)
}

#[cfg(test)]
mod tests {
    use super::*;
    use engine::metadata::command::Command;
    use engine::metadata::state::test_fixture::{MetadataFixture, new_topic};

    fn check(update: QueueSettingsUpdate) -> Result<QueueSettings, ErrorCode> {
        let mut cluster = MetadataFixture::with_brokers(1);
        cluster.apply_ok(Command::CreateTopic(new_topic(1, "orders.dlq", 1, 1)));
        let topics = if update.topics.is_empty() { vec!["orders".to_owned()] } else { update.topics.clone() };
        apply_update(
            cluster.state.image(),
            QueueSettings::default(),
            QueueSettingsUpdate { topics, ..update },
            true,
        )
        .map_err(|error| error.code)
    }

    #[test]
    fn update_yields_settings_or_specific_error_code() {
        let text = |text: &str| Some(text.to_owned());
        let dlq = QueueSettingsUpdate {
            max_attempts: Some(3),
            dead_letters: text("orders.dlq"),
            ..QueueSettingsUpdate::default()
        };
        assert_eq!(check(dlq.clone()).unwrap().max_attempts, 3);
        let self_consuming = QueueSettingsUpdate { topics: vec!["orders.>".into()], ..dlq.clone() };
        let missing = QueueSettingsUpdate { dead_letters: text("no.dlq"), ..dlq.clone() };
        let no_dlq = QueueSettingsUpdate { dead_letters: None, ..dlq };
        for update in [self_consuming, missing, no_dlq] {
            assert_eq!(check(update), Err(ErrorCode::NoDeadLetterTopic));
        }
        let rejected = [
            (
                QueueSettingsUpdate { mode: text("stream"), ..QueueSettingsUpdate::default() },
                ErrorCode::InvalidRequest,
            ),
            (
                QueueSettingsUpdate { start: text("@-1h"), ..QueueSettingsUpdate::default() },
                ErrorCode::InvalidRequest,
            ),
            (
                QueueSettingsUpdate {
                    lease: Some(Duration::from_millis(999)),
                    ..QueueSettingsUpdate::default()
                },
                ErrorCode::InvalidRequest,
            ),
            (
                QueueSettingsUpdate {
                    initial_backoff: Some(Duration::from_hours(1)),
                    ..QueueSettingsUpdate::default()
                },
                ErrorCode::InvalidRequest,
            ),
            (
                QueueSettingsUpdate { filter: text("key ="), ..QueueSettingsUpdate::default() },
                ErrorCode::InvalidFilter,
            ),
            (
                QueueSettingsUpdate { topics: vec!["a b".into()], ..QueueSettingsUpdate::default() },
                ErrorCode::InvalidTopicName,
            ),
            (
                QueueSettingsUpdate {
                    push: Some(PushSettingsUpdate::default()),
                    ..QueueSettingsUpdate::default()
                },
                ErrorCode::InvalidEndpoint,
            ),
        ];
        for (update, code) in rejected {
            assert_eq!(check(update.clone()), Err(code), "{update:?}");
        }
    }

    #[test]
    fn push_update_applies_defaults_and_checks_connection_options() {
        let text = |text: &str| Some(text.to_owned());
        let push = PushSettingsUpdate { url: text("https://example.com"), ..PushSettingsUpdate::default() };
        let settings =
            check(QueueSettingsUpdate { push: Some(push), ..QueueSettingsUpdate::default() }).unwrap();
        assert_eq!(
            settings.start,
            QueueStartPosition::Latest,
            "a subscription should default to new records only"
        );
        let switched =
            ["topic:copy", "https://example.com"].into_iter().fold(PushSettings::default(), |push, url| {
                let update = PushSettingsUpdate { url: text(url), ..PushSettingsUpdate::default() };
                apply_push_update(push, update).unwrap()
            });
        assert_eq!(
            switched.batch,
            PushSettings::default().batch,
            "only routes should default to the maximum batch size"
        );
        let with_options = |connect_timeout, probe_every| {
            let push = PushSettingsUpdate {
                url: text("https://example.com"),
                connect_timeout,
                probe_every,
                ..PushSettingsUpdate::default()
            };
            check(QueueSettingsUpdate { push: Some(push), ..QueueSettingsUpdate::default() })
                .map(|settings| settings.push.unwrap().terms)
        };
        assert_eq!(with_options(None, Some(Duration::ZERO)).unwrap().probe_every_ms, 0);
        assert!(with_options(None, None).unwrap().is_default());
        for (connect_ms, probe_ms) in
            [(Some(0), None), (Some(400_000), None), (None, Some(999)), (None, Some(90_000_000))]
        {
            let rejected =
                with_options(connect_ms.map(Duration::from_millis), probe_ms.map(Duration::from_millis));
            assert_eq!(rejected, Err(ErrorCode::InvalidRequest), "{connect_ms:?} {probe_ms:?}");
        }
    }
}
