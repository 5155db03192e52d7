//! The fields of each resource under their keys in a resource file, for exports and plans. Secrets are omitted.

use base64::prelude::{BASE64_STANDARD, Engine as _};
use serde_json::{Map, Value, json};
use wire::pb;

use crate::model::{AclEntry, QueueSpec, SchemaSpec, TopicSpec, UserSpec};

pub(crate) type FieldMap = Map<String, Value>;

pub(crate) fn topic(topic: &TopicSpec) -> FieldMap {
    let TopicSpec { partitions, replication_factor, config, labels, protected, allow_kafka_values: _ } =
        topic;
    without_unset(json!({
        "partitions": partitions, "replication_factor": replication_factor,
        "config": config, "labels": labels, "protected": protected,
    }))
}

pub(crate) fn queue(queue: &QueueSpec) -> FieldMap {
    let QueueSpec { settings, options: _, headers: _, secret: _ } = queue;
    let pb::QueueSettings {
        topics,
        mode,
        start,
        lease_ms,
        max_attempts,
        backoff_first_ms,
        backoff_most_ms,
        ttl_ms,
        dead_letters: _,
        filter,
        push,
    } = settings.clone();
    let pb::PushSettings {
        url: _,
        headers: _,
        batch,
        rate: _,
        timeout_ms,
        only_these_headers: _,
        max_in_flight,
        connect_timeout_ms,
        probe_every_ms,
        decode,
    } = push.unwrap_or_default();
    let rate = queue.rate_limit().map(|rate| match rate.as_per_second() {
        Some(count) => json!(count),
        None => json!(rate.to_string()),
    });
    let limit = |value: Option<u32>| value.filter(|value| *value > 0);
    without_unset(json!({
        "topics": topics, "mode": mode, "start": start, "filter": filter,
        "lease_ms": lease_ms, "max_attempts": limit(max_attempts),
        "initial_backoff_ms": backoff_first_ms, "max_backoff_ms": backoff_most_ms,
        "ttl_ms": ttl_ms.filter(|ttl_ms| *ttl_ms > 0),
        "dead_letter_topic": queue.dead_letter_topic(), "discard": queue.discards(),
        "url": queue.webhook_url(), "to": queue.target_topic(),
        "batch": batch, "rate": rate, "max_in_flight": limit(max_in_flight),
        "timeout_ms": timeout_ms, "connect_timeout_ms": connect_timeout_ms,
        "probe_every_ms": probe_every_ms, "decode": decode, "log_topic": queue.log_topic(),
    }))
}

pub(crate) fn cron(cron: &pb::CronSettings) -> FieldMap {
    let mut fields = without_unset(json!({
        "topic": cron.topic, "schedule": cron.schedule, "time_zone": cron.time_zone, "headers": cron.headers,
        "ttl_ms": Some(cron.ttl_ms).filter(|ttl_ms| *ttl_ms > 0), "catch_up_ms": cron.catch_up_ms,
    }));
    // An empty key or value differs from a missing one.
    for (key, bytes) in [("key", &cron.key), ("value", &cron.value)] {
        fields.extend(bytes.as_ref().map(|bytes| match std::str::from_utf8(bytes) {
            Ok(text) if !text.contains('\0') => (key.to_owned(), text.into()),
            _ => (format!("{key}_base64"), BASE64_STANDARD.encode(bytes).into()),
        }));
    }
    fields
}

pub(crate) fn subject(config: &pb::SchemaConfig) -> FieldMap {
    without_unset(json!({
        "compatibility": config.compatibility, "compatibility_policy": config.compatibility_policy,
    }))
}

pub(crate) fn schema(SchemaSpec { version, schema }: &SchemaSpec) -> FieldMap {
    let references = schema.references.iter();
    let references: Value = references
        .map(|used| json!({ "name": used.name, "subject": used.subject, "version": used.version }))
        .collect();
    without_unset(json!({
        "version": version, "type": schema.schema_type.to_ascii_lowercase(), "text": schema.text,
        "references": references,
    }))
}

pub(crate) fn user(user: &UserSpec) -> FieldMap {
    without_unset(json!({ "roles": user.roles }))
}

/// Omits the permission, because one entry of a file lists several.
pub(crate) fn acl(acl: &AclEntry) -> FieldMap {
    let name = if acl.resource == "cluster" { json!(true) } else { json!(acl.name) };
    without_unset(json!({
        "principal": acl.principal, (acl.resource.replace('-', "_")): name,
        "prefix": acl.prefix, "host": acl.host,
    }))
}

pub(crate) fn quota(quota: &pb::Quota) -> FieldMap {
    without_unset(json!({
        "produce_bytes": quota.produce_bytes, "fetch_bytes": quota.fetch_bytes,
        "requests": quota.requests, "connections": quota.connections,
    }))
}

/// Returns the fields of an object that are not null, false or empty.
pub(crate) fn without_unset(object: Value) -> FieldMap {
    let Value::Object(mut fields) = object else { return FieldMap::new() };
    let unset = [json!(null), json!(false), json!(""), json!([]), json!({})];
    fields.retain(|_, value| !unset.contains(value));
    fields
}
