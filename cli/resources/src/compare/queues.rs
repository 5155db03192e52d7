//! Compares queues, webhooks and routes.

use serde_json::json;
use wire::topic_pattern::TopicPattern;

use super::comparison::{Comparison, has_cleanup_policy};
use crate::file_fields;
use crate::model::{QueueSpec, ResourceId, ResourceKind};
use crate::plan::{Operation, Phase, ResourceChange};

pub(super) fn compare(comparison: &mut Comparison<'_>) {
    let (declared, state) = (comparison.declared, comparison.state);
    let writers: Vec<&QueueSpec> = comparison
        .resulting_queues()
        .into_values()
        .filter(|queue| queue.output_topics().next().is_some())
        .collect();
    for (name, queue) in &declared.queues {
        let (id, current, mut queue) =
            (ResourceKind::Queue.id(name), state.resources.queues.get(name), queue.clone());
        if let Some(current) = current {
            keep_immutable_settings(comparison, &id, current, &mut queue);
            remove_undeclared_options(current, &mut queue);
        }
        let mut change =
            ResourceChange::from_fields(&id, current.map(file_fields::queue), file_fields::queue(&queue));
        change.loss = current.and_then(|current| record_loss(current, &queue));
        if queue.webhook_url().is_some() {
            compare_secret(comparison, current, &queue, &mut change);
            compare_headers(comparison, current, &queue, &mut change);
        }
        if !change.is_empty() {
            check_topics(comparison, &id, &queue);
            if is_in_cycle(&queue, writers.clone()) {
                let hint =
                    "choose a target, dead-letter or log topic whose records do not return to this queue";
                comparison.reject(&id, "records would be copied in an endless cycle", hint);
            }
            let operation = Operation::PutQueue { queue: Box::new(queue), exists: current.is_some() };
            comparison.schedule(Phase::Queues, &id, operation);
        }
        comparison.record(change, None);
    }
}

fn keep_immutable_settings(
    comparison: &mut Comparison<'_>,
    id: &ResourceId,
    current: &QueueSpec,
    queue: &mut QueueSpec,
) {
    let (old, new, hint) = (&current.settings, &mut queue.settings, "declare it under a new name");
    if old.push.is_some() != new.push.is_some() {
        comparison.reject(id, "a queue and a subscription cannot be converted into each other", hint);
    } else if new.mode.is_some() && new.mode != old.mode {
        comparison.reject(id, format!("it has mode {}, which cannot be changed", old.mode()), hint);
    }
    (new.mode, new.start) = (old.mode.clone(), old.start.clone());
}

/// An update keeps the options that it omits. Only those that are set are removed, so that the request also suits a
/// broker without options.
fn remove_undeclared_options(current: &QueueSpec, queue: &mut QueueSpec) {
    let (old, new) = (&current.options, &mut queue.options);
    for (old, new) in [(&old.rate, &mut new.rate), (&old.log_topic, &mut new.log_topic)] {
        if old.is_some() {
            new.get_or_insert_default();
        }
    }
}

/// Describes the records that the current settings deliver or dead-letter, but the new ones do not.
fn record_loss(current: &QueueSpec, queue: &QueueSpec) -> Option<&'static str> {
    let or_unlimited = |limit: u64, applies: bool| if applies && limit > 0 { limit } else { u64::MAX };
    let drop_age =
        |queue: &QueueSpec| or_unlimited(queue.settings.ttl_ms(), queue.dead_letter_topic().is_none());
    let attempts = |queue: &QueueSpec| or_unlimited(queue.settings.max_attempts().into(), queue.discards());
    let is_read = |text: &String| {
        if TopicPattern::is_pattern(text) { queue.settings.topics.contains(text) } else { queue.reads(text) }
    };
    let filter = queue.settings.filter();
    if !current.settings.topics.iter().all(is_read) {
        Some("drops the backlog of the removed topics")
    } else if drop_age(queue) < drop_age(current) {
        Some("drops the records that exceed the TTL")
    } else if queue.discards() && !current.discards() || attempts(queue) < attempts(current) {
        Some("discards the records that fail")
    } else if current.headers.keys().any(|name| !queue.headers.contains_key(name)) {
        Some("deletes header values, without which the endpoint may reject records")
    } else {
        (!filter.is_empty() && filter != current.settings.filter())
            .then_some("skips the records that the new filter excludes")
    }
}

fn compare_secret(
    comparison: &mut Comparison<'_>,
    current: Option<&QueueSpec>,
    queue: &QueueSpec,
    change: &mut ResourceChange,
) {
    let is_new = current.and_then(QueueSpec::webhook_url).is_none();
    if is_new && queue.secret.is_none() {
        let message =
            "the generated signing secret is not shown; declare a secret, or use `sub rotate-secret`";
        comparison.warn(&change.id, message);
    } else if is_new || comparison.state.changed_secrets.contains(&change.id) {
        change.add_secret("secret");
    }
}

fn compare_headers(
    comparison: &mut Comparison<'_>,
    current: Option<&QueueSpec>,
    queue: &QueueSpec,
    change: &mut ResourceChange,
) {
    let before: Vec<&String> = current.into_iter().flat_map(|current| current.headers.keys()).collect();
    let after: Vec<&String> = queue.headers.keys().collect();
    if queue.headers.values().any(Option::is_none) {
        if queue.headers.values().any(Option::is_some) || before.iter().any(|name| !after.contains(name)) {
            comparison.reject(
                &change.id,
                "its headers can only be replaced together",
                "give every header a value",
            );
        }
        for name in after.iter().filter(|name| !before.contains(name)) {
            comparison.warn(&change.id, &format!("the header {name} has no value and is not sent"));
        }
    } else if before != after {
        change.fields.insert("headers".to_owned(), (json!(current.map(|_| before)), json!(after)));
    } else if comparison.state.changed_headers.contains(&change.id.name) {
        change.add_secret("headers");
    }
}

fn check_topics(comparison: &mut Comparison<'_>, id: &ResourceId, queue: &QueueSpec) {
    let missing = |topic: &str| format!("topic {topic:?} does not exist and is not declared");
    for topic in &queue.settings.topics {
        if !TopicPattern::is_pattern(topic) && comparison.topic_config(topic).is_none() {
            comparison.warn(id, &missing(topic));
        }
    }
    for topic in queue.output_topics() {
        if comparison.topic_config(topic).is_none() {
            comparison.reject(id, missing(topic), "add it to topics");
        }
    }
    let dead_letter_config = queue.dead_letter_topic().and_then(|topic| comparison.topic_config(topic));
    if dead_letter_config.is_some_and(|config| has_cleanup_policy(config, "compact")) {
        let message = "its dead-letter topic is compacted and would keep only one dead letter per key";
        comparison.reject(id, message, "choose another topic");
    }
}

/// A dry run on the broker cannot find a cycle through queues that do not exist yet.
fn is_in_cycle<'a>(queue: &'a QueueSpec, mut unvisited: Vec<&'a QueueSpec>) -> bool {
    let mut reached: Vec<&str> = queue.output_topics().collect();
    while let Some(topic) = reached.pop() {
        if queue.reads(topic) {
            return true;
        }
        reached
            .extend(unvisited.extract_if(.., |other| other.reads(topic)).flat_map(QueueSpec::output_topics));
    }
    false
}
