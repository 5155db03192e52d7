//! A queue as its owner sees it.

use api::{QueueDescription, QueuePartition, QueueSettings};

use super::endpoint::Endpoint;
use crate::document::document;
use crate::problem::{Problem, ProblemDocument};
use crate::rest::operation::Asked;

document! {
    /// A queue.
    #[schemars(rename = "Queue")]
    pub(in crate::rest) struct QueueDocument from found: &QueueDescription {
        /// The name of the group.
        pub(in crate::rest) name: String = found.queue.name.0.clone(),
        /// `queue`: any worker gets any message. `keyed-queue`: messages of one key come one after the other.
        mode: &'static str = settings.mode.name(),
        /// The topics that it reads, by name or pattern.
        topics: Vec<String> = names.chain(settings.topics.patterns.iter().map(ToString::to_string)).collect(),
        /// True if nothing is handed out.
        paused: bool = paused.is_some(),
        /// Why; null = it is not paused.
        paused_reason: Option<String> = paused.map(|paused| paused.reason.clone()),
        /// Since when.
        paused_ms: Option<i64> = paused.map(|paused| paused.since_ms),
        /// When it was created.
        created_ms: i64 = found.queue.created_ms,
        /// Messages that are not done; null = a leader did not answer, or none was asked, as in the answers to changes.
        lag_records: Option<u64> = sum(|one| one.lag_records),
        /// Age of the oldest of them; 0 = there is none.
        lag_ms: Option<u64> = oldest.flatten(),
        /// Those of them that workers have.
        leased_records: Option<u64> = sum(|one| one.leased_records),
        /// Messages that were removed before they were done, since the partitions' leaders began to lead.
        lost_records: Option<u64> = sum(|one| one.lost_records),
        /// Those that wait to come again.
        waiting_records: Option<u64> = sum(|one| one.waiting_records),
        /// Dead letters that were neither sent again nor dropped.
        dead_letters: u64 = found.dead,
        /// What its owner said.
        settings: Settings = settings.into(),
        /// Where its messages are sent; null = workers ask for them.
        pub(in crate::rest) endpoint: Option<Endpoint> = push.map(|push| (push, found.endpoint.as_ref()).into()),
        /// Its partitions; none in lists, and in the answers to changes.
        partitions: Vec<Standing> = partitions,
        /// What requests to the endpoint are signed with. It is in this answer only.
        #[serde(skip_serializing_if = "Vec::is_empty")]
        secrets: Vec<String> = newest.map(|signing| signing.secret.0.clone()).into_iter().collect(),
        /// After a creation or a change: what the broker wants to be known.
        #[serde(skip_serializing_if = "Vec::is_empty")]
        warnings: Vec<String> = Vec::new(),
    } where {
        let settings = &found.queue.settings;
        let names = settings.topics.topics.iter().cloned();
        let (paused, push) = (settings.paused.as_ref(), settings.push.as_ref());
        let partitions: Vec<Standing> = found.partitions.iter().map(Standing::from).collect();
        // Null if there are none: then nobody asked the leaders.
        let sum = |of: fn(&Standing) -> Option<u64>| {
            partitions.iter().map(of).reduce(|one, other| Some(one? + other?)).flatten()
        };
        let oldest = partitions.iter().map(|one| one.lag_ms).reduce(|one, other| Some(one?.max(other?)));
        let newest = push.and_then(|push| push.secrets.first()).filter(|_| found.new_secrets);
    }
}

document! {
    /// What the owner of a queue said.
    #[schemars(rename = "QueueSettings")]
    struct Settings from settings: &QueueSettings {
        /// How long a worker has for a message if it does not say.
        lease_ms: u32 = settings.lease_ms,
        /// A message that failed this often is given up; 0 = never.
        max_attempts: u32 = settings.max_attempts,
        /// The pause after the first failure; it doubles with each.
        backoff_first_ms: u64 = settings.backoff.first_ms,
        /// The longest pause.
        backoff_most_ms: u64 = settings.backoff.most_ms,
        /// An older message is given up; null = none is for its age.
        ttl_ms: Option<u64> = settings.ttl_ms,
        /// The topic for messages that are given up.
        dead_letter_topic: Option<String> = settings.dead_letters.clone(),
        /// Only messages that pass are handed out.
        filter: Option<String> = settings.filter.clone(),
    }
}

document! {
    /// Where a queue stands in a partition.
    #[schemars(rename = "QueuePartition")]
    struct Standing from partition: &QueuePartition {
        /// The topic.
        topic: String = partition.topic.clone(),
        /// The partition.
        partition: u32 = partition.partition.0,
        /// All messages before this one are done; null = the leader did not answer.
        committed_offset: Option<u64> = standing.map(|standing| standing.floor),
        /// One past the last message.
        high_watermark: Option<u64> = standing.map(|standing| standing.high_watermark),
        /// Messages that are not done.
        lag_records: Option<u64> = standing.map(|standing| standing.open),
        /// Age of the oldest of them; 0 = there is none.
        lag_ms: Option<u64> = standing.map(|standing| standing.oldest_ms),
        /// Those of them that workers have.
        leased_records: Option<u64> = standing.map(|standing| standing.leased),
        /// Those that wait to come again.
        waiting_records: Option<u64> = standing.map(|standing| standing.waiting),
        /// Messages that were removed before they were done, since the leader began to lead.
        lost_records: Option<u64> = standing.map(|standing| standing.lost),
        /// Why it is not known.
        #[serde(skip_serializing_if = "Option::is_none")]
        error: Option<ProblemDocument> = partition.result.clone().err().map(ProblemDocument::from),
    } where {
        let standing = partition.result.as_ref().ok();
    }
}

impl QueueDocument {
    /// The answer to a creation or a change. A queue may be older than its topics, and a name may be misspelt.
    pub(in crate::rest) fn changed(asked: &Asked, found: &QueueDescription) -> Result<Self, Problem> {
        let named: Vec<String> = found.queue.settings.topics.topics.iter().cloned().collect();
        let mut document = Self::from(found);
        if !named.is_empty() {
            let topics = asked.api.describe_topics(&asked.context, &named)?;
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

    /// The same without what is long.
    pub(in crate::rest) fn in_list(found: &QueueDescription) -> Self {
        let mut document = Self::from(found);
        document.partitions.clear();
        document.endpoint.iter_mut().for_each(|endpoint| endpoint.attempts.clear());
        document
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use api::{PushSettings, Queue, QueueId, QueueStanding, Secret, SigningSecret};
    use serde_json::{Value, json};
    use wire::api_error::ApiError;
    use wire::error_code::ErrorCode;
    use wire::ids::{GroupId, PartitionIndex};

    use super::*;

    fn description(push: Option<PushSettings>) -> QueueDescription {
        let settings = QueueSettings { push, ..QueueSettings::default() };
        let (id, name) = (QueueId(Default::default()), GroupId("billing".into()));
        QueueDescription {
            queue: Arc::new(Queue { id, name, version: 1, created_ms: 0, settings }),
            new_secrets: true,
            partitions: Vec::new(),
            endpoint: None,
            dead: 0,
        }
    }

    fn document(found: &QueueDescription) -> Value {
        serde_json::to_value(QueueDocument::from(found)).unwrap()
    }

    /// Goal: a secret is in the answer to the change that made it, and in no other; header values are in none.
    #[test]
    fn secrets_are_shown_once() {
        let secret =
            |name: &str, until_ms| SigningSecret { secret: Secret(format!("whsec_{name}")), until_ms };
        let mut found = description(Some(PushSettings {
            url: "https://hooks.example/orders".into(),
            secrets: vec![secret("new", None), secret("old", Some(7))],
            headers: [("authorization".to_owned(), Secret("planted".into()))].into(),
            ..PushSettings::default()
        }));
        let first = document(&found);
        assert_eq!(first["secrets"], json!(["whsec_new"]));
        assert_eq!(first["endpoint"]["headers"], json!(["authorization"]));
        assert_eq!(first["endpoint"]["old_secret_until_ms"], 7);
        assert!(
            !first.to_string().contains("planted") && !first.to_string().contains("whsec_old"),
            "{first}"
        );
        found.new_secrets = false;
        assert!(!document(&found).to_string().contains("whsec"));
    }

    #[test]
    fn what_a_leader_does_not_say_is_not_summed_up() {
        let mut found = description(None);
        assert_eq!(document(&found)["lag_records"], Value::Null, "no leader was queried");
        let standing = |open, oldest_ms| Ok(QueueStanding { open, oldest_ms, ..QueueStanding::default() });
        let partition =
            |number, result| QueuePartition { topic: "t".into(), partition: PartitionIndex(number), result };
        found.partitions = vec![partition(0, standing(3, 40)), partition(1, standing(4, 7))];
        let known = document(&found);
        assert_eq!((&known["lag_records"], &known["lag_ms"]), (&json!(7), &json!(40)));
        let away = ApiError::new(ErrorCode::NoLeader, "the partition has no leader");
        found.partitions.push(partition(2, Err(away)));
        let partly = document(&found);
        assert_eq!(
            (&partly["lag_records"], &partly["partitions"][0]["lag_records"]),
            (&Value::Null, &json!(3))
        );
        assert!(partly["partitions"][2]["error"]["code"].is_string(), "{partly}");
    }
}
