//! The keys of a resource file. One declaration defines both the parser and the JSON Schema.

use std::collections::BTreeMap;

use serde_json::{Map, Value, json};

use super::values::{
    ByteCount, ExternalText, FileValue, HeaderValue, LocatedValue, Milliseconds, Permission, RateLimit,
    TopicSettings, unknown_key,
};
use super::yaml_node::{LineError, Node};

/// Declares mappings, each with its required keys in brackets, and optionally a mapping whose keys it includes.
macro_rules! sections {
    ($($name:ident [$($required:literal),*] $(including $base:ident: $base_type:ident)? {
        $(#[doc = $doc:literal] $field:ident: $type:ty,)+
    })+) => {$(
        #[derive(Default)]
        pub(super) struct $name {
            $(pub(super) $base: $base_type,)?
            $(pub(super) $field: $type,)+
        }

        impl $name {
            /// Returns `None` for an unknown key.
            fn set(&mut self, key: &str, node: &Node) -> Option<Result<(), LineError>> {
                $(if key == stringify!($field).trim_start_matches("r#") {
                    return Some(<$type as FileValue>::parse(node).map(|value| self.$field = value));
                })+
                $(if let Some(result) = self.$base.set(key, node) {
                    return Some(result);
                })?
                None
            }

            fn properties() -> Map<String, Value> {
                let mut properties = Map::new();
                $(properties.extend($base_type::properties());)?
                $(
                    let mut schema = <$type as FileValue>::schema();
                    schema["description"] = Value::from($doc.trim());
                    properties.insert(stringify!($field).trim_start_matches("r#").to_owned(), schema);
                )+
                properties
            }
        }

        impl FileValue for $name {
            fn parse(node: &Node) -> Result<Self, LineError> {
                let mut section = Self::default();
                parse_keys(node, &[$($required),*], Self::properties, &mut |key, value| section.set(key, value))?;
                Ok(section)
            }

            fn schema() -> Value {
                json!({
                    "type": "object", "properties": Self::properties(), "required": [$($required),*],
                    "patternProperties": {"^(x-|\\$schema$)": {}}, "additionalProperties": false,
                })
            }
        }
    )+};
}

type FieldSetter<'a> = dyn FnMut(&str, &Node) -> Option<Result<(), LineError>> + 'a;

fn parse_keys(
    node: &Node,
    required: &[&str],
    properties: fn() -> Map<String, Value>,
    set: &mut FieldSetter<'_>,
) -> Result<(), LineError> {
    let mut missing = required.to_vec();
    for (key, value) in node.entries()? {
        let name = key.text()?;
        missing.retain(|required| *required != name);
        match set(name, value) {
            Some(result) => result
                .map_err(|error| LineError { message: format!("{name}: {}", error.message), ..error })?,
            None if name.starts_with("x-") || name == "$schema" => {}
            None => return Err(unknown_key(key, &properties())),
        }
    }
    missing.first().map_or(Ok(()), |name| Err(node.error(format!("the key {name:?} is missing"))))
}

sections! {
    Document [] {
        /// The owner of the resources. Pruning deletes only what this owner applied.
        owner: Option<LocatedValue<String>>,
        /// Topics.
        topics: Vec<LocatedValue<TopicSection>>,
        /// Work queues.
        queues: Vec<LocatedValue<QueueSection>>,
        /// Webhooks and routes.
        subscriptions: Vec<LocatedValue<SubscriptionSection>>,
        /// Cron schedules.
        crons: Vec<LocatedValue<CronSection>>,
        /// Schemas. Entries with the same subject are its versions, oldest first.
        schemas: Vec<LocatedValue<SchemaSection>>,
        /// Users.
        users: Vec<LocatedValue<UserSection>>,
        /// ACLs.
        acls: Vec<LocatedValue<AclSection>>,
        /// Quotas, which apply at each broker.
        quotas: Vec<LocatedValue<QuotaSection>>,
    }

    TopicSection ["name"] {
        /// The topic name.
        name: String,
        /// The number of partitions, which can only increase.
        partitions: Option<u32>,
        /// The number of replicas of each partition.
        replication_factor: Option<u32>,
        /// Topic settings.
        config: TopicSettings,
        /// Labels.
        labels: BTreeMap<String, String>,
        /// Protects the topic against deletion and shorter retention.
        protected: Option<bool>,
        /// Accepts the values that are otherwise reserved for Kafka clients, such as a retention of 0.
        allow_kafka_values: bool,
    }

    QueueSection ["name", "topics"] {
        /// The name, which is unique among queues, subscriptions and groups.
        name: String,
        /// Names or patterns of the topics to read.
        topics: Vec<String>,
        /// `queue`, or `keyed-queue` to deliver the records of each key in order.
        mode: Option<String>,
        /// The position at creation: `earliest` or `latest`.
        start: Option<String>,
        /// The same setting as `start`.
        from: Option<String>,
        /// The lease duration (visibility timeout).
        lease_ms: Option<Milliseconds<u32>>,
        /// Failed attempts after which a record is dead-lettered. 0 means unlimited.
        max_attempts: Option<u32>,
        /// The retry backoff after the first failure.
        initial_backoff_ms: Option<Milliseconds<u64>>,
        /// The same setting as `initial_backoff_ms`.
        backoff_initial_ms: Option<Milliseconds<u64>>,
        /// The maximum retry backoff.
        max_backoff_ms: Option<Milliseconds<u64>>,
        /// The same setting as `max_backoff_ms`.
        backoff_max_ms: Option<Milliseconds<u64>>,
        /// The age at which a record expires. 0 disables expiry.
        ttl_ms: Option<Milliseconds<u64>>,
        /// The topic for dead letters.
        dead_letter_topic: Option<String>,
        /// The same setting as `dead_letter_topic`.
        dead_letters: Option<String>,
        /// Discards records instead of dead-lettering them.
        discard: bool,
        /// Delivers only the records that match this expression.
        filter: Option<String>,
        /// The limit on deliveries, or on the requests of a webhook: a number per second, `100/m` or `500/h`. 0 means unlimited.
        rate: Option<RateLimit>,
    }

    SubscriptionSection ["name", "topics"] including queue: QueueSection {
        /// The endpoint of a webhook.
        url: Option<String>,
        /// The target topic of a route.
        to: Option<String>,
        /// The signing secret: `whsec_` followed by 24 to 64 bytes in base64, or plain text.
        secret: Option<LocatedValue<ExternalText>>,
        /// Request headers. Null keeps the current value.
        headers: BTreeMap<String, HeaderValue>,
        /// The maximum number of records per request.
        batch: Option<u32>,
        /// The topic to which a webhook writes its delivery attempts.
        log_topic: Option<String>,
        /// The request timeout.
        timeout_ms: Option<Milliseconds<u32>>,
        /// The maximum number of concurrent requests. 0 adapts to the endpoint.
        max_in_flight: Option<u32>,
        /// The connection timeout.
        connect_timeout_ms: Option<Milliseconds<u32>>,
        /// The interval between probes of an idle endpoint. 0 disables probes.
        probe_every_ms: Option<Milliseconds<u32>>,
        /// Sends records that have a registered schema as JSON.
        decode: Option<bool>,
    }

    CronSection ["name", "topic", "schedule"] {
        /// The name of the schedule.
        name: String,
        /// The topic that receives the records.
        topic: String,
        /// Five fields such as `30 2 * * *`, an alias such as `@daily`, or an interval such as `@every 10s`.
        schedule: String,
        /// An IANA name such as `Europe/Berlin`. The default is `UTC`.
        time_zone: String,
        /// The key of each record.
        key: Option<String>,
        /// The key as base64, instead of `key`.
        key_base64: Option<String>,
        /// The value of each record.
        value: Option<String>,
        /// The value as base64, instead of `value`.
        value_base64: Option<String>,
        /// The headers of each record.
        headers: BTreeMap<String, String>,
        /// The time after its tick at which a record expires.
        ttl_ms: Option<Milliseconds<u64>>,
        /// After an outage, the newest missed tick and those within this time are written.
        catch_up_ms: Option<Milliseconds<u64>>,
    }

    SchemaSection ["subject"] {
        /// The subject.
        subject: String,
        /// The schema file, relative to this file.
        file: Option<String>,
        /// The schema, instead of a file.
        text: Option<String>,
        /// `avro`, `protobuf` or `json`. The default follows the file extension, and is otherwise `avro`.
        r#type: Option<String>,
        /// The number by which references in these files name this schema.
        version: Option<u32>,
        /// The schemas that this schema imports.
        references: Vec<ReferenceSection>,
        /// The subject's compatibility level.
        compatibility: Option<String>,
        /// The subject's compatibility policy.
        compatibility_policy: Option<String>,
    }

    ReferenceSection ["name", "subject"] {
        /// The full name of the Avro type, the Protobuf import path, or the `$ref` URL.
        name: String,
        /// The subject of the imported schema.
        subject: String,
        /// The version of the imported schema. The default is the latest.
        version: u32,
    }

    UserSection ["name"] {
        /// The user name.
        name: String,
        /// The user's roles.
        roles: Vec<String>,
        /// The password. If omitted, an existing user keeps the current one.
        password: Option<LocatedValue<ExternalText>>,
    }

    AclSection ["principal"] {
        /// A user name, `role:NAME` or `*`.
        principal: String,
        /// The permissions to allow.
        allow: Vec<Permission>,
        /// The permissions to deny.
        deny: Vec<Permission>,
        /// A topic name or `*`.
        topic: Option<String>,
        /// A group or queue name, or `*`.
        group: Option<String>,
        /// A subscription name or `*`.
        subscription: Option<String>,
        /// A transactional ID or `*`.
        transactional_id: Option<String>,
        /// A subject or `*`.
        subject: Option<String>,
        /// Applies the ACL to the cluster.
        cluster: bool,
        /// Treats the resource name as a prefix.
        prefix: bool,
        /// A client address or network. The default is any host.
        host: Option<String>,
    }

    QuotaSection [] {
        /// A user name, or `*` for the default.
        user: Option<String>,
        /// A client ID, or `*` for the default.
        client: Option<String>,
        /// A topic name, or `*` for the default.
        topic: Option<String>,
        /// Produced bytes per second.
        produce_bytes: Option<ByteCount>,
        /// Fetched bytes per second.
        fetch_bytes: Option<ByteCount>,
        /// Requests per second.
        requests: Option<u64>,
        /// The maximum number of open connections.
        connections: Option<u32>,
    }
}
