//! The response types that describe a queue: its settings, backlog and per-partition status.

use api::{Backoff, QueueDescription, QueueMember, QueuePartitionDescription, QueueSettings};

use super::webhook_status_documents::WebhookEndpointDocument;
use crate::problem_json::{HttpProblem, ProblemDocument};
use crate::response_struct_macro::document;
use crate::rest::framework::operation_definition::RestRequest;

document! {
    /// A queue or webhook subscription.
    #[schemars(rename = "Queue")]
    pub(crate) struct QueueDocument from found: &QueueDescription {
        /// The name of the queue, which is also its group ID.
        pub(crate) name: String = found.queue.name.0.clone(),
        /// `queue`: any worker can receive any record. `keyed-queue`: records with the same key are delivered
        /// one at a time, in order.
        mode: &'static str = settings.mode.name(),
        /// The topics that the queue reads, by name or pattern.
        topics: Vec<String> = names.chain(settings.topics.patterns.iter().map(ToString::to_string)).collect(),
        /// True if delivery is paused.
        paused: bool = paused.is_some(),
        /// Why the queue is paused, or null if it is not.
        paused_reason: Option<String> = paused.map(|paused| paused.reason.clone()),
        /// When the queue was paused, as Unix time in milliseconds.
        paused_ms: Option<i64> = paused.map(|paused| paused.since_ms),
        /// When the queue was created, as Unix time in milliseconds.
        created_ms: i64 = found.queue.created_ms,
        /// The user who last set the topics, the URL or the dead-letter topic. Null if unknown.
        set_by: Option<String> = settings.set_by.clone(),
        /// Number of unacknowledged records (the backlog). Null if a leader did not respond or the leaders
        /// were not queried, as in responses to changes.
        lag_records: Option<u64> = sum(|one| one.lag_records),
        /// Age of the oldest unacknowledged record in milliseconds, or 0 if there is none.
        lag_ms: Option<u64> = oldest.flatten(),
        /// Number of records that are leased to workers (in flight).
        leased_records: Option<u64> = sum(|one| one.leased_records),
        /// Number of records that were deleted before they were acknowledged, counted since each partition's
        /// current leader was elected.
        lost_records: Option<u64> = sum(|one| one.lost_records),
        /// Number of records that are waiting to be redelivered.
        waiting_records: Option<u64> = sum(|one| one.waiting_records),
        /// Number of crash suspects that wait for a worker to run them alone.
        suspect_records: Option<u64> = sum(|one| one.suspect_records),
        /// Number of records that were never tried and are not read, because a broker is at its memory limit for
        /// queues.
        memory_limited_records: Option<u64> = sum(|one| one.memory_limited_records),
        /// Number of dead letters that have not been redriven or dropped.
        dead_letters: u64 = found.dead_letter_count,
        /// The queue's settings.
        settings: QueueSettingsDocument = settings.into(),
        /// The endpoint that records are pushed to, or null if workers pull them.
        pub(crate) endpoint: Option<WebhookEndpointDocument> = push.map(|push| (push, found.endpoint.as_ref()).into()),
        /// The status of each partition. Empty in list responses and in responses to changes.
        partitions: Vec<QueuePartitionDocument> = partitions,
        /// The Kafka share consumers of the queue. Workers that use other protocols are not listed. Empty in
        /// responses to changes.
        members: Vec<QueueMemberDocument> = found.members.iter().map(QueueMemberDocument::from).collect(),
        /// The secret that signs requests to the endpoint. It is returned only once, in the response that
        /// creates it.
        #[serde(skip_serializing_if = "Vec::is_empty")]
        secrets: Vec<String> = newest.map(|signing| signing.secret.0.clone()).into_iter().collect(),
        /// Warnings from the broker after a create, update or rotate-secret request.
        #[serde(skip_serializing_if = "Vec::is_empty")]
        warnings: Vec<String> = found.warnings.clone(),
        /// True if this was a dry run and nothing was changed.
        #[serde(skip_serializing_if = "std::ops::Not::not")]
        dry_run: bool = false,
    } where {
        let settings = &found.queue.settings;
        let names = settings.topics.topics.iter().cloned();
        let (paused, push) = (settings.paused.as_ref(), settings.push.as_ref());
        let partitions: Vec<QueuePartitionDocument> = found.partitions.iter().map(QueuePartitionDocument::from).collect();
        // Null if there are no partitions, which means that the leaders were not queried.
        let sum = |of: fn(&QueuePartitionDocument) -> Option<u64>| {
            partitions.iter().map(of).reduce(|one, other| Some(one? + other?)).flatten()
        };
        let oldest = partitions.iter().map(|one| one.lag_ms).reduce(|one, other| Some(one?.max(other?)));
        let newest = push.and_then(|push| push.secrets.first()).filter(|_| found.new_secrets);
    }
}

document! {
    /// The settings of a queue.
    #[schemars(rename = "QueueSettings")]
    struct QueueSettingsDocument from settings: &QueueSettings {
        /// The lease duration (visibility timeout) for workers that do not request one, in milliseconds.
        lease_ms: u32 = *lease_ms,
        /// A record is dead-lettered after this many failed attempts; 0 means unlimited.
        max_attempts: u32 = *max_attempts,
        /// The retry backoff after the first failure, in milliseconds. It doubles with each further failure.
        backoff_initial_ms | backoff_first_ms: u64 = first_ms,
        /// The maximum retry backoff, in milliseconds.
        backoff_max_ms | backoff_most_ms: u64 = max_ms,
        /// Records older than this many milliseconds are dead-lettered; null means no limit.
        ttl_ms: Option<u64> = *ttl_ms,
        /// The dead-letter topic.
        dead_letter_topic: Option<String> = dead_letters.clone(),
        /// True if records are discarded instead of being dead-lettered.
        discard: bool = *discard,
        /// Only records that match this filter are delivered.
        filter: Option<String> = filter.clone(),
        /// The limit on deliveries, or on a subscription's requests, such as `10/s`; null means unlimited.
        rate: Option<String> = settings.rate_limit().map(|rate| rate.to_string()),
        /// The topic to which a webhook subscription writes its delivery attempts.
        log_topic: Option<String> = log_topic.clone(),
    } where {
        let QueueSettings {
            lease_ms, max_attempts, backoff, ttl_ms, dead_letters, discard, filter, log_topic,
            topics: _, mode: _, start: _, paused: _, push: _, set_by: _, rate: _,
            next_group: _, next_group_by_topic: _, auto_created: _, origin: _, inherits_topic_read: _,
        } = settings;
        let Backoff { first_ms, max_ms } = *backoff;
    }
}

document! {
    /// A Kafka share consumer.
    #[schemars(rename = "QueueMember")]
    struct QueueMemberDocument from member: &QueueMember {
        /// The member ID.
        member_id: String = member.id.clone(),
        /// The client ID.
        client_id: String = member.client_id.clone(),
        /// The IP address that the member connects from.
        host: String = member.host.clone(),
        /// The topics that the member subscribes to.
        topics: Vec<String> = member.topics.clone(),
    }
}

document! {
    /// The status of a queue in one partition.
    #[schemars(rename = "QueuePartition")]
    struct QueuePartitionDocument from partition: &QueuePartitionDescription {
        /// The topic name.
        topic: String = partition.topic.clone(),
        /// The partition index.
        partition: u32 = partition.partition.0,
        /// All records before this offset are acknowledged. Null if the leader did not respond.
        committed_offset: Option<u64> = standing.map(|standing| standing.floor),
        /// The offset after the last record.
        high_watermark: Option<u64> = standing.map(|standing| standing.last_stable_offset),
        /// Number of unacknowledged records.
        lag_records: Option<u64> = standing.map(|standing| standing.backlog),
        /// Age of the oldest unacknowledged record in milliseconds, or 0 if there is none.
        lag_ms: Option<u64> = standing.map(|standing| standing.oldest_ms),
        /// Number of records that are leased to workers (in flight).
        leased_records: Option<u64> = standing.map(|standing| standing.leased),
        /// Number of records that are delayed or await a retry.
        waiting_records: Option<u64> = standing.map(|standing| standing.waiting),
        /// Number of crash suspects that wait for a worker to run them alone.
        suspect_records: Option<u64> = standing.map(|standing| standing.suspects),
        /// Number of records that were never tried and are not read, because a broker is at its memory limit for
        /// queues.
        memory_limited_records: Option<u64> = standing.map(|standing| standing.memory_limited),
        /// Number of records that were deleted before they were acknowledged, counted since the current
        /// leader was elected.
        lost_records: Option<u64> = standing.map(|standing| standing.lost),
        /// Why the partition's status is unavailable.
        #[serde(skip_serializing_if = "Option::is_none")]
        error: Option<ProblemDocument> = partition.result.clone().err().map(ProblemDocument::from),
    } where {
        let standing = partition.result.as_ref().ok();
    }
}

impl QueueDocument {
    /// Builds the response to a create or update request. Missing topics produce a warning: they may be
    /// created later, but the name may also be misspelled.
    pub(crate) fn from_change(
        req: &RestRequest,
        queue: &QueueDescription,
        dry_run: bool,
    ) -> Result<Self, HttpProblem> {
        let topic_names: Vec<String> = queue.queue.settings.topics.topics.iter().cloned().collect();
        let mut document = Self { dry_run, ..Self::from(queue) };
        if !topic_names.is_empty() {
            let topics = req.api.topics.describe_topics(&req.context, &topic_names)?;
            let missing = topics.into_iter().filter(|topic| topic.result.is_err()).map(|topic| topic.name);
            let missing: Vec<String> = missing.collect();
            let warning = || {
                format!(
                    "these topics do not exist yet and will be read once they are created: {}",
                    missing.join(", ")
                )
            };
            document.warnings.extend((!missing.is_empty()).then(warning));
        }
        Ok(document)
    }

    /// Builds a list entry, which omits the partitions and delivery attempts.
    pub(crate) fn summary(queue: &QueueDescription) -> Self {
        let mut document = Self::from(queue);
        document.partitions.clear();
        document.endpoint.iter_mut().for_each(|endpoint| endpoint.attempts.clear());
        document
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use api::{PushSettings, QueueDefinition, QueueId, QueuePartitionStatus, Secret, SigningSecret};
    use serde_json::{Value, json};
    use wire::api_error::ApiError;
    use wire::error_code::ErrorCode;
    use wire::ids::{GroupId, PartitionIndex};

    use super::*;

    fn description(push: Option<PushSettings>) -> QueueDescription {
        let settings = QueueSettings { push, ..QueueSettings::default() };
        let (id, name) = (QueueId(Default::default()), GroupId("billing".into()));
        QueueDescription {
            queue: Arc::new(QueueDefinition { id, name, version: 1, created_ms: 0, settings }),
            new_secrets: true,
            partitions: Vec::new(),
            endpoint: None,
            dead_letter_count: 0,
            warnings: Vec::new(),
            members: Vec::new(),
        }
    }

    fn document(queue: &QueueDescription) -> Value {
        serde_json::to_value(QueueDocument::from(queue)).unwrap()
    }

    /// A secret appears only in the response to the change that created it. Header values never appear.
    #[test]
    fn secrets_are_returned_only_once() {
        let secret =
            |name: &str, until_ms| SigningSecret { secret: Secret(format!("whsec_{name}")), until_ms };
        let mut queue = description(Some(PushSettings {
            url: "https://hooks.example/orders".into(),
            secrets: vec![secret("new", None), secret("old", Some(7))],
            headers: [("authorization".to_owned(), Secret("planted".into()))].into(),
            ..PushSettings::default()
        }));
        let first = document(&queue);
        assert_eq!(first["secrets"], json!(["whsec_new"]));
        assert_eq!(first["endpoint"]["headers"], json!(["authorization"]));
        assert_eq!(first["endpoint"]["old_secret_until_ms"], 7);
        assert!(
            !first.to_string().contains("planted") && !first.to_string().contains("whsec_old"),
            "{first}"
        );
        queue.new_secrets = false;
        assert!(!document(&queue).to_string().contains("whsec"));
    }

    #[test]
    fn totals_are_null_if_any_leader_did_not_respond() {
        let mut queue = description(None);
        assert_eq!(document(&queue)["lag_records"], Value::Null, "no leader was queried");
        let status = |open, oldest_ms| {
            Ok(QueuePartitionStatus { backlog: open, oldest_ms, ..QueuePartitionStatus::default() })
        };
        let partition = |number, result| QueuePartitionDescription {
            topic: "t".into(),
            partition: PartitionIndex(number),
            result,
        };
        queue.partitions = vec![partition(0, status(3, 40)), partition(1, status(4, 7))];
        let known = document(&queue);
        assert_eq!((&known["lag_records"], &known["lag_ms"]), (&json!(7), &json!(40)));
        let no_leader = ApiError::new(ErrorCode::NoLeader, "the partition has no leader");
        queue.partitions.push(partition(2, Err(no_leader)));
        let partial = document(&queue);
        assert_eq!(
            (&partial["lag_records"], &partial["partitions"][0]["lag_records"]),
            (&Value::Null, &json!(3))
        );
        assert!(partial["partitions"][2]["error"]["code"].is_string(), "{partial}");
    }
}
