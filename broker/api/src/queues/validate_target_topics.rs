//! Validates the topics that a queue writes to: the route target, the dead-letter topic and the log topic.

use std::sync::Arc;

use engine::metadata::image::MetadataImage;
use engine::queue::{QueueSettings, find_cycle, has_same_edges};
use wire::api_error::ApiError;
use wire::error_code::ErrorCode;

use crate::invalid;
use crate::topics::reject_internal_topic;

/// Rejects a target topic that does not exist, and a target or dead-letter topic that would create a cycle
/// back to the queue's source topics.
pub(crate) fn check_targets(
    image: &MetadataImage,
    name: &str,
    settings: &QueueSettings,
) -> Result<(), ApiError> {
    settings.log_topic.as_deref().map(reject_internal_topic).transpose()?;
    if let Some(target) = settings.target_topic() {
        reject_internal_topic(target)?;
        if image.topic(target).is_none() {
            let message = format!("target topic {target:?} does not exist");
            let hint = format!("create the topic {target} first");
            return Err(ApiError::new(ErrorCode::UnknownTopic, message).hint(hint));
        }
    }
    let queues = || image.queues.values().map(Arc::as_ref);
    if queues().any(|queue| queue.name.0 == name && has_same_edges(&queue.settings, settings)) {
        return Ok(());
    }
    let Some(cycle) = find_cycle(queues(), name, settings) else { return Ok(()) };
    let message = format!("records would be copied in an endless cycle: {cycle}");
    Err(invalid(
        &message,
        "choose a target topic whose records are not routed back to this subscription's source topics",
    ))
}

#[cfg(test)]
mod tests {
    use engine::group::Subscription;
    use engine::metadata::command::{Command, SerializedQueue};
    use engine::metadata::feature_level;
    use engine::metadata::state::test_fixture::{MetadataFixture, new_topic};
    use engine::queue::{PushSettings, QueueDefinition, QueueId};
    use wire::ids::GroupId;

    use super::*;

    fn route(from: &str, to: &str) -> QueueSettings {
        let topics = Subscription { topics: [from.to_owned()].into(), ..Subscription::default() };
        let push = PushSettings { url: format!("topic:{to}"), ..PushSettings::default() };
        QueueSettings { topics, push: Some(push), ..QueueSettings::default() }
    }

    #[test]
    fn cycles_and_invalid_targets_are_rejected() {
        let mut cluster = MetadataFixture::with_brokers(1);
        for (number, name) in (1..).zip(["a", "b", "c"]) {
            cluster.apply_ok(Command::CreateTopic(new_topic(number, name, 1, 1)));
        }
        for (number, (from, to)) in (1..).zip([("a", "b"), ("b", "c")]) {
            let (id, name) = (QueueId(uuid::Uuid::from_u128(number)), GroupId(format!("{from}-{to}")));
            let queue = QueueDefinition { id, name, version: 1, created_ms: 0, settings: route(from, to) };
            cluster.apply_ok(Command::PutQueue(SerializedQueue::new(&queue).unwrap()));
        }
        let check = |name: &str, from: &str, to: &str| {
            check_targets(cluster.state.image(), name, &route(from, to)).map_err(|error| error.message)
        };
        assert_eq!([check("x", "a", "c"), check("x", "d", "a")], [Ok(()), Ok(())]);
        assert!(check("x", "a", "a").unwrap_err().ends_with("a → a"));
        assert!(check("x", "c", "a").unwrap_err().ends_with("c → a → b → c"));
        assert_eq!(check("b-c", "c", "a"), Ok(()), "the settings being replaced should be ignored");
        assert!(check("x", "a", "nowhere").unwrap_err().contains("does not exist"));
        assert!(check("x", "a", "__groups").is_err(), "internal topics should be rejected as targets");
    }

    fn put(name: &str, version: u64, settings: QueueSettings) -> Command {
        let id = QueueId(uuid::Uuid::from_u128(name.bytes().map(u128::from).sum()));
        let queue = QueueDefinition { id, name: GroupId(name.to_owned()), version, created_ms: 0, settings };
        Command::PutQueue(SerializedQueue::new(&queue).unwrap())
    }

    #[test]
    fn applying_a_queue_that_closes_a_cycle_fails() {
        let mut cluster = MetadataFixture::with_brokers(1);
        // Below this feature level, the command must have the same effect as on older brokers.
        cluster.apply_ok(put("x", 1, route("old.a", "old.b")));
        cluster.apply_ok(put("y", 1, route("old.b", "old.a")));
        cluster.apply_ok(Command::RaiseLevel { level: feature_level::CYCLE_CHECK });
        cluster.apply_ok(put("y", 2, QueueSettings { lease_ms: 5_000, ..route("old.b", "old.a") }));

        let with_dead_letters = QueueSettings { dead_letters: Some("dlq".to_owned()), ..route("a", "b") };
        cluster.apply_ok(put("p", 1, with_dead_letters));
        cluster.apply_ok(put("q", 1, route("b", "c")));
        let closing = [
            (put("r", 1, route("b", "a")), "b → a → b"),
            (put("r", 1, route("dlq", "a")), "dlq → a → dlq"),
            (put("q", 2, route("b", "a")), "b → a → b"),
        ];
        for (command, cycle) in closing {
            let error = cluster.apply(command).unwrap_err().to_string();
            assert!(error.ends_with(cycle), "{error}");
        }
        assert_eq!(cluster.state.image().queues.len(), 4);
    }
}
