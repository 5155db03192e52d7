//! Tests the subscriptions of members with `group.protocol=consumer`, whose heartbeats omit what has not changed.

use std::collections::BTreeSet;

use api::{
    AclOperation, AclRule, ConsumerHeartbeatRequest, FetchOffsetsRequest, RequestContext, ResourceKind,
    TopicPartitions,
};
use broker::config::StorageMode;
use futures::future::join_all;
use tokio::time::Instant;
use wire::api_error::ApiError;
use wire::error_code::ErrorCode;
use wire::ids::{GroupId, PartitionIndex, TopicIdPartition, TopicPartition};

use crate::security::{self, allow_acl, broker_context, cert_principal, context_for};
use crate::support::cli::run_ok_with_stderr;
use crate::support::{TEST_TIMEOUT, TestBroker, config, poll_until, rest, start, start_on, start_with};

/// A member, and what it has last been assigned.
#[derive(Default)]
struct KafkaMember {
    group: String,
    /// The address from which it connects as the user `app`, or `None` if it is anonymous.
    host: Option<&'static str>,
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
                member: self.host.unwrap_or("m").into(),
                epoch: self.epoch,
                owned: Some(self.owned.clone()),
                ..std::mem::take(&mut request)
            };
            let response =
                broker.node.api().groups.consumer_group_heartbeat(&self.context(), heartbeat).await?;
            (self.epoch, self.owned) = (response.epoch, response.assignment.unwrap());
        }
        let image = broker.node.api().mirrors.watch().borrow().clone();
        Ok(self.owned.iter().map(|owned| image.topic_by_id(owned.topic).unwrap().name.clone()).collect())
    }

    fn context(&self) -> RequestContext {
        match self.host {
            Some(host) => RequestContext { host: host.parse().ok(), ..context_for(cert_principal("app")) },
            None => RequestContext::anonymous("test", Instant::now() + TEST_TIMEOUT),
        }
    }

    async fn leave(&mut self, broker: &TestBroker) {
        let (group, member) = (self.group.clone(), "m".into());
        let request = ConsumerHeartbeatRequest { group, member, epoch: -1, ..Default::default() };
        broker.node.api().groups.consumer_group_heartbeat(&self.context(), request).await.unwrap();
        (self.epoch, self.owned) = (0, Vec::new());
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
        (None, Some(r"audit[.]\w{1,30}"), &["audit.a", "logs.a", "refunds"]),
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
    (settings.groups.session_timeout_ms, settings.limits.consumer_group_bytes) = (900_000, Some(1 << 20));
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

    // Other groups use up the memory of all groups.
    let mut fillers = (0..).map(|number| KafkaMember::new(&format!("filler{number}")));
    for count in [200, 20, 1] {
        let missing = Vec::from_iter((0..count).map(|number| format!("u{number:0>248}")));
        let missing = Vec::from_iter(missing.iter().map(String::as_str));
        while fillers.next().unwrap().send(&broker, Some(&missing), None).await.is_ok() {}
    }
    for number in 270..280 {
        broker.topic(&format!("t{number:0>248}"), 1).await;
    }
    assert_eq!(member.topics(&broker).await, names, "a running member keeps its topics");
    member.leave(&broker).await;
    let topics = member.send(&broker, None, Some("t.*")).await.unwrap();
    assert!(topics.len() >= 256, "a restarted member gets the topics that fit, not {}", topics.len());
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

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn topic_that_is_created_while_the_group_is_empty_is_read_from_its_first_record() {
    let broker = start().await;
    let mut member = KafkaMember::new("g");
    member.send(&broker, None, Some("logs[.].*")).await.unwrap();
    member.leave(&broker).await;
    join_all(["logs.a", "audit.a"].map(|name| broker.topic(name, 1))).await;
    for (regex, topic, is_new) in [("logs[.].*", "logs.a", true), ("audit[.].*", "audit.a", false)] {
        member.send(&broker, None, Some(regex)).await.unwrap();
        member.leave(&broker).await;
        let image = broker.node.api().mirrors.watch().borrow().clone();
        let partition =
            TopicIdPartition { topic: image.topic(topic).unwrap().id, partition: PartitionIndex(0) };
        assert_eq!(
            image.is_new_partition(&GroupId("g".into()), partition, &config().groups),
            is_new,
            "{topic}"
        );
    }
    broker.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn members_of_one_user_match_only_the_topics_that_their_hosts_may_read() {
    let broker = security::start().await;
    let hosts = [("10.0.0.1", "logs.a"), ("10.0.0.2", "logs.b")];
    let mut acls = vec![allow_acl("app", AclOperation::Read, ResourceKind::Group, "g")];
    for (host, topic) in hosts {
        let request = api::CreateTopicRequest { name: topic.into(), partitions: 1, ..Default::default() };
        broker.node.api().topics.create_topic(&broker_context(), request).await.unwrap();
        acls.push(AclRule {
            host: host.into(),
            ..allow_acl("app", AclOperation::Read, ResourceKind::Topic, topic)
        });
    }
    broker.node.api().access.alter_acls(&broker_context(), acls, true).await.unwrap();
    let mut members = hosts.map(|(host, _)| KafkaMember { host: Some(host), ..KafkaMember::new("g") });
    for regex in [Some("logs[.].*"), None] {
        for (member, (_, topic)) in members.iter_mut().zip(hosts) {
            assert_eq!(member.send(&broker, None, regex).await.unwrap(), [topic.to_owned()].into());
        }
    }
    let epochs = members.each_ref().map(|member| member.epoch);
    for member in &mut members {
        member.topics(&broker).await;
    }
    assert_eq!(members.map(|member| member.epoch), epochs, "the group is stable");
    broker.stop().await;
}

/// librdkafka gives up on all partitions if the whole request keeps failing.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn new_partition_without_a_leader_delays_only_its_own_offset() {
    let mut brokers = rest::cluster_with(3, |config| config.groups.session_timeout_ms = 900_000).await;
    let mut member = KafkaMember::new("g");
    let mut attempts = (0..3).cycle();
    let coordinator = loop {
        let index = attempts.next().unwrap();
        if member.send(&brokers[index], None, Some("logs[.].*")).await.is_ok() {
            break brokers.remove(index);
        }
    };
    run_ok_with_stderr(&coordinator, "topic create logs.a -p 9 --rf 1").await;
    assert_eq!(member.topics(&coordinator).await, ["logs.a"]);
    brokers.pop().unwrap().stop().await;

    let partition = |index| TopicPartition { topic: "logs.a".into(), partition: PartitionIndex(index) };
    let request = FetchOffsetsRequest {
        group: "g".into(),
        partitions: (0..9).map(partition).collect(),
        for_kafka_client: true,
        require_stable: true,
        ..Default::default()
    };
    let fetch = async || {
        let offsets = coordinator.node.api().groups.fetch_offsets(&member.context(), request.clone()).await;
        let results = offsets.unwrap().into_iter().map(|offset| offset.result);
        BTreeSet::from_iter(
            results.map(|result| result.map(|start| start.is_some()).map_err(|error| error.code.code())),
        )
    };
    poll_until(fetch, |results| *results == [Ok(true), Err(ErrorCode::OffsetUndecided.code())].into()).await;
}
