//! Validates queue settings. All errors from this module are definite: nothing was changed.

use std::collections::BTreeSet;
use std::time::Duration;

use engine::group::{SUBSCRIPTIONS_MAX, Subscription};
use engine::metadata::image::MetadataImage;
use engine::queue::{Mode, Start, TO_TOPIC};
use engine::queue::{PushSettings, QueueSettings, Secret};
use wire::api_error::ApiError;
use wire::error_code::ErrorCode;
use wire::ids::GroupId;
use wire::topic_name;
use wire::topic_pattern::TopicPattern;

use crate::groups;
use crate::queues::requests::{PushWishes, QueueWishes};
use crate::records::filtered::filter_of;

/// Allowed lease durations.
const LEASE: std::ops::RangeInclusive<Duration> = Duration::from_secs(1)..=Duration::from_hours(12);
/// Allowed response and connect timeouts for a webhook endpoint.
const ANSWER: std::ops::RangeInclusive<Duration> = Duration::from_millis(100)..=Duration::from_mins(5);
/// Allowed intervals between connection probes of an idle endpoint.
const PROBES: std::ops::RangeInclusive<Duration> = Duration::from_secs(1)..=Duration::from_hours(24);
/// Maximum backoff between two delivery attempts.
pub(super) const PAUSE_MAX: Duration = Duration::from_hours(24 * 7);
/// Maximum number of records in one push request.
const BATCH_MAX: u32 = 1_000;
/// Maximum number of custom headers in a webhook request, and their maximum total size.
const HEADERS_MAX: usize = 50;
const HEADER_BYTES_MAX: usize = 16 << 10;

fn invalid(message: impl Into<String>) -> ApiError {
    ApiError::new(ErrorCode::InvalidRequest, message)
}

/// Validates a queue name, which must be a valid group id.
pub(super) fn name(text: &str) -> Result<GroupId, ApiError> {
    groups::group_id(text)
}

pub(super) fn unknown(name: &str) -> ApiError {
    let shown: String = name.chars().take(60).collect();
    ApiError::new(ErrorCode::UnknownGroup, format!("queue {shown:?} does not exist"))
}

pub(super) fn is_stream(name: &str) -> ApiError {
    ApiError::new(ErrorCode::GroupModeDiffers, format!("group {name:?} is a consumer group, not a queue"))
        .reason("its members are assigned whole partitions")
}

/// Validates a lease duration.
pub(super) fn lease(time: Duration) -> Result<Duration, ApiError> {
    if LEASE.contains(&time) {
        return Ok(time);
    }
    Err(invalid(format!("invalid lease duration {time:?}: must be between 1s and 12h")))
}

pub(super) fn too_long(pause: Duration) -> ApiError {
    invalid(format!("invalid retry backoff {pause:?}: must be at most 7 days"))
}

fn millis(time: Duration) -> u64 {
    u64::try_from(time.as_millis()).unwrap_or(u64::MAX)
}

fn millis_32(time: Duration) -> u32 {
    u32::try_from(time.as_millis()).unwrap_or(u32::MAX)
}

/// Applies an update to the settings and validates the result.
pub(super) fn settings(
    image: &MetadataImage,
    mut settings: QueueSettings,
    wishes: QueueWishes,
    is_new: bool,
) -> Result<QueueSettings, ApiError> {
    if !wishes.topics.is_empty() {
        settings.topics = subscription(wishes.topics)?;
    }
    if settings.topics.is_empty() {
        return Err(invalid("the queue has no topics")
            .hint("specify at least one topic, or a pattern such as orders.>"));
    }
    let has_mode = wishes.mode.is_some();
    if let Some(text) = wishes.mode {
        settings.mode = mode(&text, (!is_new).then_some(settings.mode))?;
    }
    settings.start = match (wishes.start.as_deref(), is_new) {
        (Some("earliest"), true) => Start::Earliest,
        (Some("latest"), true) => Start::Latest,
        (Some(other), true) => {
            let shown: String = other.chars().take(60).collect();
            return Err(invalid(format!("invalid start position {shown:?}: must be earliest or latest"))
                .hint("create the queue, then seek to the desired position"));
        }
        (Some(_), false) => {
            return Err(invalid("the start position of an existing queue cannot be changed")
                .hint("seek to the desired position instead"));
        }
        (None, true) if wishes.push.is_some() => Start::Latest,
        (None, _) => settings.start,
    };
    if let Some(time) = wishes.lease {
        settings.lease_ms = millis_32(lease(time)?);
    }
    if let Some(attempts) = wishes.max_attempts {
        settings.max_attempts = attempts;
    }
    for pause in [wishes.backoff_first, wishes.backoff_most].into_iter().flatten() {
        if pause > PAUSE_MAX {
            return Err(too_long(pause));
        }
    }
    let backoff = &mut settings.backoff;
    backoff.first_ms = wishes.backoff_first.map_or(backoff.first_ms, millis);
    backoff.most_ms = wishes.backoff_most.map_or(backoff.most_ms, millis);
    if backoff.first_ms > backoff.most_ms {
        let (first, most) = (backoff.first_ms, backoff.most_ms);
        return Err(invalid(format!("initial backoff {first} ms exceeds the maximum backoff {most} ms")));
    }
    if let Some(ttl) = wishes.ttl {
        settings.ttl_ms = (!ttl.is_zero()).then(|| millis(ttl));
    }
    if let Some(topic) = wishes.dead_letters {
        settings.dead_letters = (!topic.is_empty()).then_some(topic);
    }
    if let Some(text) = wishes.filter {
        // A stored filter stays valid even if it would be rejected as new input.
        if settings.filter.as_ref() != Some(&text) {
            filter_of(&text)?;
        }
        settings.filter = (!text.trim().is_empty()).then_some(text);
    }
    if let Some(push) = wishes.push {
        settings.push = Some(endpoint(settings.push.unwrap_or_default(), push)?);
    }
    if is_new && !has_mode && settings.to_topic().is_some() {
        // Routes default to keyed mode, so that records with the same key keep their order.
        settings.mode = Mode::KeyedQueue;
    }
    dead_letters(image, &settings)?;
    Ok(settings)
}

/// Parses a queue mode. `current` is the mode of the existing queue, which cannot be changed.
fn mode(text: &str, known: Option<Mode>) -> Result<Mode, ApiError> {
    let mode = match text {
        "queue" => Mode::Queue,
        "keyed-queue" | "keyed_queue" => Mode::KeyedQueue,
        other => {
            let shown: String = other.chars().take(60).collect();
            return Err(invalid(format!("invalid queue mode {shown:?}: must be queue or keyed-queue")));
        }
    };
    match known.filter(|known| *known != mode) {
        None => Ok(mode),
        Some(known) => Err(ApiError::new(
            ErrorCode::GroupModeDiffers,
            format!("the group has mode {}, which cannot be changed", known.name()),
        )
        .hint("create another group for the same topics")),
    }
}

fn subscription(names: Vec<String>) -> Result<Subscription, ApiError> {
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

/// Validates the dead-letter topic. It is required if `max_attempts` is set, and it must exist, not be
/// compacted, and not be read by the queue itself.
fn dead_letters(image: &MetadataImage, settings: &QueueSettings) -> Result<(), ApiError> {
    let Some(topic) = &settings.dead_letters else {
        if settings.max_attempts == 0 {
            return Ok(());
        }
        return Err(ApiError::new(
            ErrorCode::NoDeadLetterTopic,
            "max_attempts requires a dead-letter topic, or records that exceed it would be lost",
        )
        .hint("set a dead-letter topic, or allow unlimited attempts"));
    };
    topic_name::validate(topic)?;
    if settings.topics.covers(topic) {
        let message = format!("topic {topic:?} cannot be the dead-letter topic because the queue reads it");
        return Err(ApiError::new(ErrorCode::NoDeadLetterTopic, message).hint("choose another topic"));
    }
    if image.topic(topic).is_some_and(|known| known.is_compacted()) {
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
fn endpoint(mut push: PushSettings, wishes: PushWishes) -> Result<PushSettings, ApiError> {
    let was_topic = push.url.starts_with(TO_TOPIC);
    match wishes.url.as_ref().map(|url| url.starts_with(TO_TOPIC)) {
        // Routes use the maximum batch size, because no external endpoint has to parse the request.
        Some(true) if !was_topic => push.batch = BATCH_MAX,
        Some(false) if was_topic => push.batch = PushSettings::default().batch,
        _ => {}
    }
    push.url = wishes.url.unwrap_or(push.url);
    if push.url.is_empty() {
        return Err(ApiError::new(ErrorCode::InvalidEndpoint, "the subscription has no URL"));
    }
    if let Some(headers) = wishes.headers {
        let bytes: usize = headers.iter().map(|(name, value)| name.len() + value.len()).sum();
        if headers.len() > HEADERS_MAX || bytes > HEADER_BYTES_MAX {
            return Err(invalid(format!(
                "too many or too large headers: the limit is {HEADERS_MAX} headers and 16 KiB in total"
            )));
        }
        push.headers =
            headers.into_iter().map(|(name, value)| (name.to_ascii_lowercase(), Secret(value))).collect();
    }
    push.batch = wishes.batch.unwrap_or(push.batch);
    if !(1..=BATCH_MAX).contains(&push.batch) {
        return Err(invalid(format!(
            "invalid batch size {}: must be between 1 and {BATCH_MAX} records",
            push.batch
        )));
    }
    push.rate = wishes.rate.unwrap_or(push.rate);
    if let Some(timeout) = wishes.timeout {
        if !ANSWER.contains(&timeout) {
            return Err(invalid(format!(
                "invalid response timeout {timeout:?}: must be between 100ms and 5m"
            )));
        }
        push.timeout_ms = millis_32(timeout);
    }
    let terms = &mut push.terms;
    terms.max_in_flight = wishes.max_in_flight.unwrap_or(terms.max_in_flight);
    if let Some(timeout) = wishes.connect_timeout {
        if !ANSWER.contains(&timeout) {
            return Err(invalid(format!(
                "invalid connect timeout {timeout:?}: must be between 100ms and 5m"
            )));
        }
        terms.connect_timeout_ms = millis_32(timeout);
    }
    if let Some(every) = wishes.probe_every {
        if !every.is_zero() && !PROBES.contains(&every) {
            return Err(invalid(format!(
                "invalid probe interval {every:?}: must be between 1s and 24h, or 0 to disable probing"
            )));
        }
        terms.probe_every_ms = millis_32(every);
    }
    Ok(push)
}

#[cfg(test)]
mod tests {
    use super::*;
    use engine::metadata::command::Command;
    use engine::metadata::state::testing::{Cluster, create};

    fn check(wishes: QueueWishes) -> Result<QueueSettings, ErrorCode> {
        let mut cluster = Cluster::of(1);
        cluster.fine(Command::CreateTopic(create(1, "orders.dlq", 1, 1)));
        let topics = if wishes.topics.is_empty() { vec!["orders".to_owned()] } else { wishes.topics.clone() };
        settings(cluster.state.image(), QueueSettings::default(), QueueWishes { topics, ..wishes }, true)
            .map_err(|error| error.code)
    }

    #[test]
    fn wishes_become_settings_or_a_named_error() {
        let text = |text: &str| Some(text.to_owned());
        let dlq =
            QueueWishes { max_attempts: Some(3), dead_letters: text("orders.dlq"), ..QueueWishes::default() };
        assert_eq!(check(dlq.clone()).unwrap().max_attempts, 3);
        let itself = QueueWishes { topics: vec!["orders.>".into()], ..dlq.clone() };
        let missing = QueueWishes { dead_letters: text("no.dlq"), ..dlq.clone() };
        let nowhere = QueueWishes { dead_letters: None, ..dlq };
        for wishes in [itself, missing, nowhere] {
            assert_eq!(check(wishes), Err(ErrorCode::NoDeadLetterTopic));
        }
        let wrong = [
            (QueueWishes { mode: text("stream"), ..QueueWishes::default() }, ErrorCode::InvalidRequest),
            (QueueWishes { start: text("@-1h"), ..QueueWishes::default() }, ErrorCode::InvalidRequest),
            (
                QueueWishes { lease: Some(Duration::from_millis(999)), ..QueueWishes::default() },
                ErrorCode::InvalidRequest,
            ),
            (
                QueueWishes { backoff_first: Some(Duration::from_hours(1)), ..QueueWishes::default() },
                ErrorCode::InvalidRequest,
            ),
            (QueueWishes { filter: text("key ="), ..QueueWishes::default() }, ErrorCode::InvalidFilter),
            (
                QueueWishes { topics: vec!["a b".into()], ..QueueWishes::default() },
                ErrorCode::InvalidTopicName,
            ),
            (
                QueueWishes { push: Some(PushWishes::default()), ..QueueWishes::default() },
                ErrorCode::InvalidEndpoint,
            ),
        ];
        for (wishes, code) in wrong {
            assert_eq!(check(wishes.clone()), Err(code), "{wishes:?}");
        }
        let push = PushWishes { url: text("https://example.com"), ..PushWishes::default() };
        let settings = check(QueueWishes { push: Some(push), ..QueueWishes::default() }).unwrap();
        assert_eq!(settings.start, Start::Latest, "a subscription should default to new records only");
        let moved =
            ["topic:copy", "https://example.com"].into_iter().fold(PushSettings::default(), |push, url| {
                let wishes = PushWishes { url: text(url), ..PushWishes::default() };
                endpoint(push, wishes).unwrap()
            });
        assert_eq!(
            moved.batch,
            PushSettings::default().batch,
            "only routes should default to the maximum batch size"
        );
        let reached = |connect_timeout, probe_every| {
            let push = PushWishes {
                url: text("https://example.com"),
                connect_timeout,
                probe_every,
                ..PushWishes::default()
            };
            check(QueueWishes { push: Some(push), ..QueueWishes::default() })
                .map(|settings| settings.push.unwrap().terms)
        };
        assert_eq!(reached(None, Some(Duration::ZERO)).unwrap().probe_every_ms, 0);
        assert!(reached(None, None).unwrap().is_usual());
        for (connecting, probing) in
            [(Some(0), None), (Some(400_000), None), (None, Some(999)), (None, Some(90_000_000))]
        {
            let wrong = reached(connecting.map(Duration::from_millis), probing.map(Duration::from_millis));
            assert_eq!(wrong, Err(ErrorCode::InvalidRequest), "{connecting:?} {probing:?}");
        }
    }
}
