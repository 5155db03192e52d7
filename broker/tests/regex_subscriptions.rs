//! Tests the subscriptions of members with `group.protocol=consumer`, whose heartbeats omit what has not changed.

use std::collections::BTreeSet;

use api::{ConsumerHeartbeatRequest, RequestContext, TopicPartitions};
use broker::config::StorageMode;
use futures::future::join_all;
use tokio::time::Instant;
use wire::api_error::ApiError;
use wire::error_code::ErrorCode;

use crate::support::{TEST_TIMEOUT, TestBroker, config, poll_until, rest, start, start_on, start_with};

/// The only member of its group.
#[derive(Default)]
struct KafkaMember {
    group: String,
    epoch: i32,
    owned: Vec<TopicPartitions>,
}

impl KafkaMember {
    fn new(group: &str) -> Self {
        Self { group: group.to_owned(), ..Self::default() }
    }

    /// Sends a heartbeat, and then acknowledges the assignment. Returns the assigned topics.
    async fn send(
        &mut self,
        broker: &TestBroker,
        names: Option<&[&str]>,
        regex: Option<&str>,
    ) -> Result<BTreeSet<String>, ApiError> {
        let mut request = ConsumerHeartbeatRequest {
            topics: names.map(|names| names.iter().map(|name| (*name).to_owned()).collect()),
            regex: regex.map(str::to_owned),
            ..Default::default()
        };
        for _ in 0..2 {
            let heartbeat = ConsumerHeartbeatRequest {
                group: self.group.clone(),
                member: "m".into(),
                epoch: self.epoch,
                owned: Some(self.owned.clone()),
                ..std::mem::take(&mut request)
            };
            let context = RequestContext::anonymous("test", Instant::now() + TEST_TIMEOUT);
            let response = broker.node.api().groups.consumer_group_heartbeat(&context, heartbeat).await?;
            (self.epoch, self.owned) = (response.epoch, response.assignment.unwrap());
        }
        let image = broker.node.api().mirrors.watch().borrow().clone();
        Ok(self.owned.iter().map(|owned| image.topic_by_id(owned.topic).unwrap().name.clone()).collect())
    }

    async fn topics(&mut self, broker: &TestBroker) -> Vec<String> {
        self.send(broker, None, None).await.unwrap().into_iter().collect()
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn names_and_a_regular_expression_change_independently() {
    let broker = start().await;
    join_all(["orders", "refunds", "logs.a", "audit.a"].map(|name| broker.topic(name, 1))).await;
    let mut member = KafkaMember::new("g");
    for (names, regex, expected) in [
        (Some(&["orders"][..]), Some("logs[.].*"), &["logs.a", "orders"][..]),
        (Some(&["refunds", "logs.a"]), None, &["logs.a", "refunds"]),
        (None, Some("audit.*"), &["audit.a", "logs.a", "refunds"]),
        (Some(&["orders"]), None, &["audit.a", "orders"]),
        (None, Some(""), &["orders"]),
    ] {
        member.send(&broker, names, regex).await.unwrap();
        assert_eq!(member.topics(&broker).await, expected, "{names:?} {regex:?}");
    }
    let invalid = member.send(&broker, None, Some("(")).await.unwrap_err();
    assert_eq!(invalid.code, ErrorCode::InvalidTopicPattern);
    assert_eq!(member.topics(&broker).await, ["orders"]);
    broker.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn regular_expression_follows_the_topics_after_a_restart() {
    let mut settings = config();
    (settings.storage.mode, settings.groups.session_timeout_ms) = (StorageMode::Disk, 900_000);
    let broker = start_with(settings.clone()).await;
    join_all(["logs.a", "logs.b"].map(|name| broker.topic(name, 1))).await;
    let mut member = KafkaMember::new("g");
    member.send(&broker, None, Some("logs[.].*")).await.unwrap();
    let disk = broker.disk.clone();
    broker.stop().await;

    let broker = start_on(settings, disk).await.unwrap();
    broker.topic("logs.c", 1).await;
    assert_eq!(member.topics(&broker).await, ["logs.a", "logs.b", "logs.c"]);
    assert!(rest::call(rest::http(&broker), "DELETE /api/v1/topics/logs.a", "", "").await.0 < 300);
    assert_eq!(member.topics(&broker).await, ["logs.b", "logs.c"]);
    let group = rest::get(rest::http(&broker), "/api/v1/groups/g").await.1;
    assert_eq!(group["members"][0]["topics"], serde_json::json!(["logs.b", "logs.c"]), "{group}");
    broker.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn neither_the_matches_nor_the_regular_expressions_have_the_limits_of_names() {
    let mut settings = config();
    settings.groups.session_timeout_ms = 900_000;
    let broker = start_with(settings).await;
    let mut member = KafkaMember::new("all");
    member.send(&broker, None, Some("t.*")).await.unwrap();
    // Together, these names exceed the size of a subscription.
    let names: Vec<String> = (0..270).map(|number| format!("t{number:0>248}")).collect();
    for chunk in names.chunks(30) {
        join_all(chunk.iter().map(|name| broker.topic(name, 1))).await;
    }
    assert_eq!(member.topics(&broker).await, names);
    let joins = names.iter().enumerate().map(async |(number, name)| {
        let regex = format!("t0*{number}");
        let topics = KafkaMember::new(&format!("g{number}")).send(&broker, None, Some(&regex)).await;
        assert_eq!(topics.unwrap(), [name.clone()].into());
    });
    join_all(joins).await;
    broker.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn join_that_exceeds_a_limit_is_explained() {
    let broker = start().await;
    let names: Vec<String> = (0..=engine::group::SUBSCRIPTIONS_MAX).map(|n| format!("t{n}")).collect();
    let names: Vec<&str> = names.iter().map(String::as_str).collect();
    let error = KafkaMember::new("big").send(&broker, Some(&names), None).await.unwrap_err();
    assert_eq!(error.code, ErrorCode::GroupLimit);
    let explain = async || rest::get(rest::http(&broker), "/api/v1/explain/cluster").await.1["causes"].take();
    let causes = poll_until(explain, |causes| causes.to_string().contains("join-rejected")).await;
    assert!(causes.to_string().contains("big"), "{causes}");
    broker.stop().await;
}
