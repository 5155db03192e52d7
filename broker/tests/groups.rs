//! Tests consumer groups through the gRPC frontend of a single broker: members, assignments, commits, offset
//! resets, lag and invalid input.

use std::sync::Arc;
use std::time::Duration;

use api::{FetchOffsetsRequest, KafkaCommitRequest, PartitionCommit, RequestContext};
use tokio::time::Instant;
use tonic::transport::Channel;
use tonic::{Response, Status};
use wire::api_error::ApiError;
use wire::ids::{Offset, PartitionIndex, TopicId, TopicPartition};
use wire::pb;
use wire::pb::groups_client::GroupsClient;

use crate::support::transaction::open_transaction;
use crate::support::{TEST_TIMEOUT, TestBroker, config, record, start, start_on, start_with};

/// A group member that follows the protocol as a well-behaved client would.
struct TestGroupMember {
    groups: GroupsClient<Channel>,
    group: String,
    id: String,
    epoch: u64,
    assignment: pb::Assignment,
    valid_for: Duration,
}

fn join_request(group: &str, topics: &[&str]) -> pb::JoinGroupRequest {
    let (patterns, topics): (Vec<_>, Vec<_>) = topics.iter().partition(|text| text.contains(['*', '>']));
    let owned = |texts: Vec<&&str>| texts.into_iter().map(|text| (*text).to_owned()).collect();
    pb::JoinGroupRequest {
        group_id: group.into(),
        client_id: "test".into(),
        topics: owned(topics),
        patterns: owned(patterns),
        session_timeout_ms: 60_000,
        ..Default::default()
    }
}

impl TestGroupMember {
    async fn join(broker: &TestBroker, request: pb::JoinGroupRequest) -> Self {
        let mut groups = GroupsClient::new(broker.channel().await);
        let group = request.group_id.clone();
        let joined = groups.join_group(request).await.expect("join should succeed").into_inner();
        let valid_for = Duration::from_millis(u64::from(joined.valid_ms));
        let assignment = joined.assignment.expect("assignment should be set");
        Self { groups, group, id: joined.member_id, epoch: joined.member_epoch, assignment, valid_for }
    }

    fn heartbeat_request(&self, wait_ms: u32) -> pb::HeartbeatRequest {
        pb::HeartbeatRequest {
            group_id: self.group.clone(),
            member_id: self.id.clone(),
            member_epoch: self.epoch,
            wait_ms,
            ..Default::default()
        }
    }

    /// Sends one heartbeat. Returns true if the response contained a new assignment.
    async fn send_heartbeat(&mut self, wait_ms: u32, released: Vec<pb::PartitionRef>) -> bool {
        let request = pb::HeartbeatRequest { released, ..self.heartbeat_request(wait_ms) };
        let response = self.groups.heartbeat(request).await.expect("heartbeat should succeed").into_inner();
        self.epoch = response.member_epoch;
        let changed = response.assignment.is_some();
        self.assignment = response.assignment.unwrap_or(std::mem::take(&mut self.assignment));
        changed
    }

    /// Releases revoked partitions until the assignment is stable.
    async fn finish_rebalance(&mut self) {
        loop {
            let revoked = std::mem::take(&mut self.assignment.revoked);
            if !self.send_heartbeat(0, revoked.clone()).await && revoked.is_empty() {
                return;
            }
        }
    }

    fn assigned_partitions(&self) -> Vec<(String, u32)> {
        self.assignment.partitions.iter().map(|entry| (entry.topic.clone(), entry.partition)).collect()
    }

    fn commit_request(&self, offsets: &[(&str, u32, u64)]) -> pb::CommitOffsetsRequest {
        let to_commit = |(topic, partition, offset): &(&str, u32, u64)| pb::PartitionCommit {
            topic: (*topic).into(),
            partition: *partition,
            offset: *offset,
            ..Default::default()
        };
        pb::CommitOffsetsRequest {
            group_id: self.group.clone(),
            member_id: self.id.clone(),
            member_epoch: self.epoch,
            partitions: offsets.iter().map(to_commit).collect(),
        }
    }

    /// Commits the offsets and returns the error name of each rejected partition.
    async fn commit(&mut self, offsets: &[(&str, u32, u64)]) -> Vec<String> {
        let request = self.commit_request(offsets);
        rejection_names(self.groups.commit_offsets(request).await.expect("commit should succeed"))
    }

    async fn leave(&mut self) {
        let request = pb::LeaveGroupRequest {
            group_id: self.group.clone(),
            member_id: self.id.clone(),
            keep_place: false,
        };
        self.groups.leave_group(request).await.expect("leave should succeed");
    }
}

fn rejection_names(response: Response<pb::CommitOffsetsResponse>) -> Vec<String> {
    let rejected = response.into_inner().refused.into_iter();
    rejected.map(|rejected| rejected.error.expect("error should be set").name).collect()
}

async fn committed(broker: &TestBroker, group: &str) -> Vec<(String, u32, Option<u64>)> {
    let request =
        pb::FetchOffsetsRequest { group_id: group.into(), linearizable: true, ..Default::default() };
    let found = GroupsClient::new(broker.channel().await)
        .fetch_offsets(request)
        .await
        .expect("offset request should succeed");
    let offset = |entry: pb::CommittedOffset| (entry.topic, entry.partition, entry.offset);
    found.into_inner().partitions.into_iter().map(offset).collect()
}

async fn describe(broker: &TestBroker, group: &str) -> pb::GroupDescription {
    let request = pb::DescribeGroupsRequest { group_ids: vec![group.into()], lag: true };
    let response = GroupsClient::new(broker.channel().await)
        .describe_groups(request)
        .await
        .expect("describe should succeed");
    response.into_inner().groups.remove(0)
}

/// Returns the error name of a failed call.
fn error_name<T: std::fmt::Debug>(result: Result<Response<T>, Status>) -> String {
    ApiError::from_status(&result.expect_err("should be rejected")).code.name().to_owned()
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn second_member_triggers_rebalance_and_wakes_long_poll_heartbeat() {
    let broker = start().await;
    broker.topic("orders", 4).await;
    let mut first = TestGroupMember::join(&broker, join_request("billing", &["orders"])).await;
    assert_eq!(first.assigned_partitions().len(), 4);
    assert!(
        first.valid_for > Duration::from_secs(30) && first.valid_for < Duration::from_secs(60),
        "{:?}",
        first.valid_for
    );
    let waiting = first.heartbeat_request(60_000);
    let mut groups = first.groups.clone();
    let sent_at = Instant::now();
    let (update, mut second) = tokio::join!(
        groups.heartbeat(waiting),
        TestGroupMember::join(&broker, join_request("billing", &["orders"]))
    );
    assert_eq!(second.assigned_partitions(), [], "the first member has not released any partition yet");
    let update = update.expect("heartbeat should succeed").into_inner();
    // Without an assignment change, the heartbeat may wait for a third of the session timeout.
    assert!(sent_at.elapsed() < Duration::from_secs(15), "heartbeat returned late: {:?}", sent_at.elapsed());
    let assignment = update.assignment.expect("assignment should be set");
    assert_eq!((assignment.partitions.len(), assignment.revoked.len()), (2, 2));
    first.finish_rebalance().await;
    second.finish_rebalance().await;
    assert_eq!((first.assigned_partitions().len(), second.assigned_partitions().len()), (2, 2));
    let group = describe(&broker, "billing").await;
    let summary = group.summary.unwrap();
    assert_eq!((summary.state.as_str(), summary.members, summary.partitions), ("stable", 2, 4));
    assert_eq!(group.members[0].host, "127.0.0.1");
    assert!(group.last_rebalance.unwrap().reason.contains("joined"));
    let left_at = Instant::now();
    second.leave().await;
    while first.assigned_partitions().len() < 4 {
        first.send_heartbeat(10_000, Vec::new()).await;
    }
    assert!(left_at.elapsed() < Duration::from_secs(9), "{:?}", left_at.elapsed());
    broker.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn commits_are_fenced_and_group_state_survives_restart() {
    let disk: Arc<dyn disk::Disk> = Arc::new(disk::faulty::FaultyDisk::without_crashes());
    let broker = start_on(config(), disk.clone()).await.expect("broker should start");
    broker.topic("orders", 2).await;
    let mut member = TestGroupMember::join(&broker, join_request("billing", &["orders"])).await;
    assert_eq!(member.commit(&[("orders", 0, 5), ("orders", 1, 7)]).await, [""; 0]);
    assert_eq!(member.commit(&[("orders", 0, 4), ("orders", 1, 8)]).await, ["commit_goes_back"]);
    assert_eq!(
        member.commit(&[("orders", 9, 1), ("nowhere", 0, 1)]).await,
        ["unknown_partition", "unknown_topic"]
    );
    let non_member =
        pb::CommitOffsetsRequest { member_id: String::new(), ..member.commit_request(&[("orders", 0, 9)]) };
    assert_eq!(error_name(member.groups.commit_offsets(non_member).await), "not_owner");
    let future_epoch = pb::CommitOffsetsRequest {
        member_epoch: member.epoch + 1,
        ..member.commit_request(&[("orders", 0, 9)])
    };
    assert_eq!(error_name(member.groups.commit_offsets(future_epoch).await), "fenced_member_epoch");
    broker.stop().await;

    let broker = start_on(config(), disk).await.expect("broker should restart");
    let expected = [("orders".to_owned(), 0, Some(5)), ("orders".to_owned(), 1, Some(8))];
    assert_eq!(committed(&broker, "billing").await, expected);
    // The membership survives: its session timer was reset when the coordinator restarted.
    let mut groups = GroupsClient::new(broker.channel().await);
    let response =
        groups.heartbeat(member.heartbeat_request(0)).await.expect("membership should survive").into_inner();
    assert_eq!((response.member_epoch, response.assignment), (member.epoch, None));
    member.groups = groups;
    assert_eq!(member.commit(&[("orders", 0, 6)]).await, [""; 0]);
    broker.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn expired_member_is_evicted_and_its_late_requests_have_no_effect() {
    let broker = start().await;
    broker.topic("orders", 2).await;
    let started = Instant::now();
    let short = pb::JoinGroupRequest { session_timeout_ms: 1_000, ..join_request("billing", &["orders"]) };
    let mut silent = TestGroupMember::join(&broker, short).await;
    let mut other = TestGroupMember::join(&broker, join_request("billing", &["orders"])).await;
    while other.assigned_partitions().len() < 2 {
        assert!(started.elapsed() < TEST_TIMEOUT, "the silent member was not evicted");
        other.send_heartbeat(3_000, Vec::new()).await;
    }
    assert!(
        started.elapsed() > Duration::from_millis(800),
        "evicted before session expiry: {:?}",
        started.elapsed()
    );
    assert_eq!(error_name(silent.groups.heartbeat(silent.heartbeat_request(0)).await), "unknown_member");
    let late = silent.commit_request(&[("orders", 0, 1)]);
    assert_eq!(error_name(silent.groups.commit_offsets(late).await), "unknown_member");
    assert_eq!(committed(&broker, "billing").await, []);
    assert!(describe(&broker, "billing").await.last_rebalance.unwrap().reason.contains("timed out"));
    silent.leave().await;
    assert_eq!(other.assigned_partitions().len(), 2, "leaving after eviction should have no effect");
    broker.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn static_member_keeps_assignment_and_instance_id_is_exclusive() {
    let broker = start().await;
    broker.topic("orders", 2).await;
    let static_join = || pb::JoinGroupRequest {
        instance_id: "pod-1".into(),
        session_timeout_ms: 2_000,
        ..join_request("billing", &["orders"])
    };
    let mut first = TestGroupMember::join(&broker, static_join()).await;
    let rejected = first.groups.join_group(static_join()).await;
    assert_eq!(error_name(rejected), "instance_id_in_use");
    let leave_temporarily =
        pb::LeaveGroupRequest { group_id: "billing".into(), member_id: first.id.clone(), keep_place: true };
    first.groups.leave_group(leave_temporarily).await.expect("leave should succeed");
    assert!(describe(&broker, "billing").await.members[0].away);
    let started = Instant::now();
    let second = TestGroupMember::join(&broker, static_join()).await;
    assert_eq!(second.assigned_partitions().len(), 2);
    // Simulate a crash: after half a session timeout without a heartbeat, another process may take over the
    // instance ID.
    let third = loop {
        match first.groups.join_group(static_join()).await {
            Ok(joined) => break joined.into_inner(),
            Err(status) => assert_eq!(ApiError::from_status(&status).code.name(), "instance_id_in_use"),
        }
        assert!(started.elapsed() < TEST_TIMEOUT);
        tokio::time::sleep(Duration::from_millis(50)).await;
    };
    assert!(started.elapsed() > Duration::from_millis(500), "{:?}", started.elapsed());
    assert_eq!(third.assignment.unwrap().partitions.len(), 2);
    assert_eq!(error_name(first.groups.heartbeat(second.heartbeat_request(0)).await), "unknown_member");
    broker.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn new_topics_and_partitions_are_assigned() {
    let broker = start().await;
    broker.topic("pay.eu", 1).await;
    let mut member = TestGroupMember::join(&broker, join_request("billing", &["pay.>", "later"])).await;
    assert_eq!(member.assigned_partitions(), [("pay.eu".to_owned(), 0)]);
    broker.topic("pay.us", 2).await;
    broker.topic("later", 1).await;
    let grow = pb::UpdateTopicRequest { name: "pay.eu".into(), partitions: 3, ..Default::default() };
    broker.admin().await.update_topic(grow).await.expect("partitions should be added");
    let started = Instant::now();
    while member.assigned_partitions().len() < 6 {
        assert!(started.elapsed() < TEST_TIMEOUT, "{:?}", member.assigned_partitions());
        member.send_heartbeat(1_000, Vec::new()).await;
    }
    broker
        .admin()
        .await
        .delete_topic(pb::DeleteTopicRequest { name: "later".into(), dry_run: false })
        .await
        .unwrap();
    while member.assigned_partitions().len() > 5 {
        assert!(started.elapsed() < TEST_TIMEOUT, "{:?}", member.assigned_partitions());
        member.send_heartbeat(1_000, Vec::new()).await;
    }
    broker.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn lag_counts_partitions_without_a_commit_while_no_member_runs() {
    let broker = start().await;
    broker.topic("orders", 3).await;
    let produce_request = |partition, count| pb::ProduceRequest {
        partitions: vec![pb::PartitionProduce {
            topic: "orders".into(),
            partition: Some(partition),
            records: (0..count).map(|_| record("k", "v")).collect(),
            ..Default::default()
        }],
        ..Default::default()
    };
    broker.broker().await.produce(produce_request(0, 1)).await.expect("produce should succeed");
    let commit = pb::PartitionCommit { topic: "orders".into(), offset: 1, ..Default::default() };
    let request =
        pb::CommitOffsetsRequest { group_id: "g".into(), partitions: vec![commit], ..Default::default() };
    GroupsClient::new(broker.channel().await).commit_offsets(request).await.expect("commit should succeed");
    assert_eq!(describe(&broker, "g").await.lag_records, Some(0));
    broker.broker().await.produce(produce_request(1, 1_000)).await.expect("produce should succeed");
    let group = describe(&broker, "g").await;
    assert_eq!(
        (group.lag_records, group.summary.expect("summary should be set").partitions),
        (Some(1_000), 3)
    );
    let metrics = broker.get("/metrics").await.1;
    assert!(metrics.contains("altair_group_lag_messages{group=\"g\",topic=\"orders\"} 1000"), "{metrics}");

    // Records that are deleted before the group has read them are reported as lost.
    let context = || RequestContext::anonymous("test", Instant::now() + TEST_TIMEOUT);
    let api = broker.node.api();
    let orders = |partition: u32| TopicPartition { topic: "orders".into(), partition: partition.into() };
    let commit =
        pb::PartitionCommit { topic: "orders".into(), partition: 1, offset: 100, ..Default::default() };
    let request =
        pb::CommitOffsetsRequest { group_id: "g".into(), partitions: vec![commit], ..Default::default() };
    GroupsClient::new(broker.channel().await).commit_offsets(request).await.expect("commit should succeed");
    api.records
        .delete_records(&context(), orders(1), Some(Offset(600)))
        .await
        .expect("delete should succeed");
    let group = describe(&broker, "g").await;
    assert_eq!((group.lag_records, group.lost_records), (Some(400), Some(500)));
    let metrics = broker.get("/metrics").await.1;
    assert!(metrics.contains("altair_group_lost_messages{group=\"g\",topic=\"orders\"} 500"), "{metrics}");

    // The total outlasts the commit with which a consumer skips the gap, and later losses add to it.
    commit_as_admin(&broker, 1, 700).await;
    assert_eq!(describe(&broker, "g").await.lost_records, Some(500));
    api.records
        .delete_records(&context(), orders(1), Some(Offset(750)))
        .await
        .expect("delete should succeed");
    commit_as_admin(&broker, 1, 1_000).await;
    api.records
        .delete_records(&context(), orders(1), Some(Offset(900)))
        .await
        .expect("delete should succeed");
    assert_eq!(describe(&broker, "g").await.lost_records, Some(550));
    let explanation = explain(&broker, api::SubjectKind::Group, "g").await.diagnosis;
    assert!(
        explanation.causes.iter().any(|cause| cause.text.starts_with("550 records of orders")),
        "{explanation:?}"
    );
    let metrics = broker.get("/metrics").await.1;
    assert!(metrics.contains("altair_group_lost_messages{group=\"g\",topic=\"orders\"} 550"), "{metrics}");

    // After the topic is recreated, a group that subscribes by name starts at the beginning of the new topic.
    let delete = pb::DeleteTopicRequest { name: "orders".into(), dry_run: false };
    broker.admin().await.delete_topic(delete).await.expect("delete should succeed");
    broker.topic("orders", 1).await;
    broker.broker().await.produce(produce_request(0, 7)).await.expect("produce should succeed");
    assert_eq!(describe(&broker, "g").await.lag_records, Some(7));
    broker.stop().await;
}

/// Commits an offset of `orders` for the group `g`.
async fn commit_as_admin(broker: &TestBroker, partition: u32, offset: u64) {
    let commit = pb::PartitionCommit { topic: "orders".into(), partition, offset, ..Default::default() };
    let request =
        pb::CommitOffsetsRequest { group_id: "g".into(), partitions: vec![commit], ..Default::default() };
    GroupsClient::new(broker.channel().await).commit_offsets(request).await.expect("commit should succeed");
}

async fn explain(broker: &TestBroker, kind: api::SubjectKind, name: &str) -> api::DiagnosisWithFacts {
    let context = RequestContext::anonymous("test", Instant::now() + TEST_TIMEOUT);
    broker
        .node
        .api()
        .explain(&context, api::DiagnosisSubject { kind, name: name.to_owned() })
        .await
        .expect("explain should succeed")
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn time_lag_ignores_markers_and_aborted_records_but_open_transaction_is_reported() {
    use api::TransactionOutcome::{Abort, Commit};
    let broker = start().await;
    broker.topic("orders", 1).await;
    let api = broker.node.api();
    let context = RequestContext::anonymous("test", Instant::now() + TEST_TIMEOUT * 3);
    for (id, outcome) in [("a", Commit), ("b", Abort), ("c", Abort)] {
        let producer = open_transaction(api, &context, id, "orders").await;
        api.transactions
            .end_transaction(&context, (id.to_owned(), producer), outcome, false)
            .await
            .expect("should end cleanly");
    }
    commit_as_admin(&broker, 0, 1).await;
    while describe(&broker, "g").await.lag_records != Some(5) {
        assert!(Instant::now() < context.deadline, "timed out waiting for the transaction markers");
        tokio::time::sleep(Duration::from_millis(20)).await;
    }
    let has_unread = async || {
        let request = api::DescribeGroupsRequest { groups: vec!["g".to_owned()], include_lag: true };
        let group =
            api.groups.describe_groups(&context, request).await.unwrap().groups.remove(0).result.unwrap();
        group.partitions[0].position.clone().unwrap().unwrap().has_unread
    };
    assert!(!has_unread().await);
    assert_eq!(describe(&broker, "g").await.lag_ms, Some(0));
    let explanation = explain(&broker, api::SubjectKind::Group, "g").await.diagnosis;
    assert!(
        explanation.causes.is_empty() && explanation.lines == ["The group has no lag."],
        "{explanation:?}"
    );

    let settings = api::QueueSettingsUpdate { topics: vec!["orders".to_owned()], ..Default::default() };
    let queue = api::PutQueueRequest { name: "q".to_owned(), update: settings, dry_run: false };
    api.queues.create_queue(&context, queue).await.expect("create should succeed");
    open_transaction(api, &context, "hung", "orders").await;
    assert!(has_unread().await, "the record of the open transaction follows the markers");
    let lines = explain(&broker, api::SubjectKind::Queue, "q").await.diagnosis.lines.join(" ");
    assert!(
        lines.contains("transaction \"hung\"") && lines.contains("blocks 1 record of orders/0"),
        "{lines}"
    );
    // The console's chart shows the same lag as its table.
    loop {
        let hour = api
            .last_hour(&context, api::TimeSeriesScope::Group("g".to_owned()))
            .await
            .expect("time series should load");
        if hour.series.iter().any(|series| series.name == "lag" && series.counts.last() == Some(&Some(6))) {
            break;
        }
        assert!(Instant::now() < context.deadline, "the chart never showed the lag: {:?}", hour.series);
        tokio::time::sleep(Duration::from_millis(100)).await;
    }
    broker.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn offset_reset_supports_dry_run_and_repositions_members() {
    let broker = start().await;
    broker.topic("orders", 1).await;
    // The records are only one hour old, so retention does not delete them.
    let hour_ago = engine::runtime::Clock::system().now_ms() - 3_600_000;
    for n in 0..10 {
        let item = pb::PartitionProduce {
            topic: "orders".into(),
            partition: Some(0),
            records: vec![pb::Record { timestamp_ms: hour_ago + n, ..record("k", "v") }],
            ..Default::default()
        };
        let request = pb::ProduceRequest { partitions: vec![item], ..Default::default() };
        broker.broker().await.produce(request).await.expect("produce should succeed");
    }
    let mut member = TestGroupMember::join(&broker, join_request("billing", &["orders"])).await;
    assert_eq!(member.commit(&[("orders", 0, 8)]).await, [""; 0]);
    let description = describe(&broker, "billing").await;
    assert_eq!(description.lag_records, Some(2));
    assert!(
        description.lag_ms.unwrap() < 1_000_000,
        "time lag should use append time, not record timestamps"
    );
    let metrics = broker.get("/metrics").await.1;
    assert!(metrics.contains("altair_group_lag_messages{group=\"billing\",topic=\"orders\"} 2"), "{metrics}");

    let reset = |to, dry_run| pb::ResetOffsetsRequest {
        group_id: "billing".into(),
        scope: Vec::new(),
        to: Some(to),
        dry_run,
    };
    use pb::reset_offsets_request::To;
    let mut groups = member.groups.clone();
    for (to, after) in [
        (To::Earliest(true), 0),
        (To::Latest(true), 10),
        (To::Offset(3), 3),
        (To::Offset(99), 10),
        (To::TimestampMs(hour_ago + 4), 4),
        (To::ShiftBy(-2), 6),
    ] {
        let preview =
            groups.reset_offsets(reset(to, true)).await.expect("dry run should succeed").into_inner();
        let partition = &preview.partitions[0];
        assert_eq!(
            (partition.before, partition.after, partition.high_watermark),
            (Some(8), after, 10),
            "{to:?}"
        );
    }
    assert_eq!(committed(&broker, "billing").await[0].2, Some(8), "a dry run must not change offsets");
    groups.reset_offsets(reset(To::Offset(3), false)).await.expect("reset should succeed");
    assert_eq!(
        member.commit(&[("orders", 0, 9)]).await,
        ["stale_generation"],
        "the member has not observed the reset yet"
    );
    assert!(member.send_heartbeat(0, Vec::new()).await);
    assert_eq!(member.assignment.partitions[0].committed_offset, Some(3));
    assert_eq!(member.commit(&[("orders", 0, 4)]).await, [""; 0]);

    // Offsets and the group itself can be deleted once the group is empty.
    let offsets = pb::DeleteOffsetsRequest {
        group_id: "billing".into(),
        partitions: vec![pb::PartitionRef { topic: "orders".into(), partition: 0 }],
    };
    assert_eq!(error_name(groups.delete_offsets(offsets.clone()).await), "group_not_empty");
    member.leave().await;
    groups.delete_offsets(offsets).await.expect("delete should succeed");
    assert_eq!(committed(&broker, "billing").await, []);
    let delete = |dry_run| pb::DeleteGroupRequest { group_id: "billing".into(), dry_run };
    groups.delete_group(delete(true)).await.expect("dry run should succeed");
    groups.delete_group(delete(false)).await.expect("delete should succeed");
    assert_eq!(error_name(groups.delete_group(delete(true)).await), "unknown_group");
    assert!(
        groups.list_groups(pb::ListGroupsRequest::default()).await.unwrap().into_inner().groups.is_empty()
    );
    broker.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn reset_is_rejected_while_a_kafka_consumer_reads_the_topic() {
    let mut settings = config();
    settings.groups.session_timeout_ms = 900_000;
    let broker = start_with(settings).await;
    broker.topic("orders", 1).await;
    broker.topic("refunds", 1).await;
    let channel = broker.channel().await;
    let reset = async |topic: &str| {
        let request = pb::ResetOffsetsRequest {
            group_id: "g".into(),
            scope: vec![pb::ResetScope { topic: topic.into(), partitions: Vec::new() }],
            to: Some(pb::reset_offsets_request::To::Earliest(true)),
            dry_run: false,
        };
        GroupsClient::new(channel.clone()).reset_offsets(request).await
    };
    let heartbeat = async |member: &str, epoch: i32| {
        let request = api::ConsumerHeartbeatRequest {
            group: "g".into(),
            member: member.into(),
            instance: Some("i".into()),
            epoch,
            topics: Some(vec!["orders".into()]),
            owned: Some(Vec::new()),
            ..Default::default()
        };
        let context = RequestContext::anonymous("test", Instant::now() + TEST_TIMEOUT);
        broker.node.api().groups.consumer_group_heartbeat(&context, request).await.unwrap().epoch
    };

    let mut epoch = heartbeat("first", 0).await;
    assert_eq!(error_name(reset("orders").await), "group_not_empty");
    assert_eq!(committed(&broker, "g").await, []);

    let _native = TestGroupMember::join(&broker, join_request("g", &["refunds"])).await;
    reset("refunds").await.expect("only the native member reads this topic");
    assert_eq!(error_name(reset("orders").await), "group_not_empty");

    for paused in [true, false] {
        let request = pb::PauseGroupRequest { group_id: "g".into(), paused };
        GroupsClient::new(channel.clone()).pause_group(request).await.unwrap();
        assert_eq!(reset("orders").await.is_ok(), !paused, "the consumer has not seen the change yet");
        // The first response changes the assignment, and the second request acknowledges it.
        for _ in 0..2 {
            epoch = heartbeat("first", epoch).await;
        }
        assert_eq!(reset("orders").await.is_ok(), paused, "a paused Kafka consumer has no partitions");
    }

    heartbeat("first", -2).await;
    reset("orders").await.expect("a stopped static member fetches its offsets when it returns");
    heartbeat("second", 0).await;
    assert_eq!(error_name(reset("orders").await), "group_not_empty");
    heartbeat("second", -1).await;
    reset("orders").await.expect("the Kafka consumer has left");
    broker.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn group_session_timeout_applies_to_a_running_kafka_consumer() {
    let mut settings = config();
    (settings.groups.session_timeout_ms, settings.groups.heartbeat_interval_ms) = (900_000, 300_000);
    let broker = start_with(settings).await;
    let context = || RequestContext::anonymous("test", Instant::now() + TEST_TIMEOUT);
    let mut epoch = 0;
    for (value, timeout_ms) in [(Some("600000"), 600_000), (None, 900_000)] {
        let changes = vec![("consumer.session.timeout.ms".to_owned(), value.map(str::to_owned))];
        broker
            .node
            .api()
            .queues
            .alter_group_config(&context(), "g".into(), changes, false, false)
            .await
            .unwrap();
        let request = api::ConsumerHeartbeatRequest {
            group: "g".into(),
            member: "m".into(),
            epoch,
            ..Default::default()
        };
        let response = broker.node.api().groups.consumer_group_heartbeat(&context(), request).await.unwrap();
        epoch = response.epoch;
        assert_eq!(response.heartbeat_interval_ms, timeout_ms / 3);
        assert_eq!(describe(&broker, "g").await.members[0].session_timeout_ms, timeout_ms);
    }
    broker.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn members_are_notified_of_pause_and_empty_groups_expire() {
    let mut settings = config();
    settings.groups.offset_retention_ms = 1;
    let broker = start_with(settings).await;
    broker.topic("orders", 1).await;
    let mut member = TestGroupMember::join(&broker, join_request("billing", &["orders"])).await;
    let pause = |paused| pb::PauseGroupRequest { group_id: "billing".into(), paused };
    member.groups.pause_group(pause(true)).await.expect("pause should succeed");
    assert!(member.send_heartbeat(1_000, Vec::new()).await && member.assignment.paused);
    assert_eq!(member.commit(&[("orders", 0, 0)]).await, [""; 0], "a paused group can still commit");
    member.groups.pause_group(pause(false)).await.expect("resume should succeed");
    assert!(member.send_heartbeat(1_000, Vec::new()).await && !member.assignment.paused);
    member.leave().await;
    let started = Instant::now();
    loop {
        let groups =
            member.groups.list_groups(pb::ListGroupsRequest::default()).await.unwrap().into_inner().groups;
        if groups.is_empty() {
            break;
        }
        assert!(started.elapsed() < 2 * TEST_TIMEOUT, "{groups:?}");
        tokio::time::sleep(Duration::from_millis(200)).await;
    }
    broker.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn invalid_join_requests_are_rejected_without_creating_a_group() {
    let broker = start().await;
    broker.topic("orders", 2).await;
    let mut groups = GroupsClient::new(broker.channel().await);
    let joins = [
        (
            pb::JoinGroupRequest { group_id: String::new(), ..join_request("g", &["orders"]) },
            "invalid_group_id",
        ),
        (
            pb::JoinGroupRequest { group_id: "a\u{0}b".into(), ..join_request("g", &["orders"]) },
            "invalid_group_id",
        ),
        (
            pb::JoinGroupRequest { group_id: "x".repeat(250), ..join_request("g", &["orders"]) },
            "invalid_group_id",
        ),
        (
            pb::JoinGroupRequest { member_id: "not-a-uuid".into(), ..join_request("g", &["orders"]) },
            "invalid_request",
        ),
        (
            pb::JoinGroupRequest { instance_id: "x".repeat(250), ..join_request("g", &["orders"]) },
            "invalid_request",
        ),
        (
            pb::JoinGroupRequest { client_id: "\n".into(), ..join_request("g", &["orders"]) },
            "invalid_request",
        ),
        (
            pb::JoinGroupRequest { assignor: "fair".into(), ..join_request("g", &["orders"]) },
            "unknown_assignor",
        ),
        (pb::JoinGroupRequest { session_timeout_ms: 5, ..join_request("g", &["orders"]) }, "invalid_request"),
        (join_request("g", &[]), "invalid_request"),
        (join_request("g", &["orders.a*"]), "invalid_topic_pattern"),
        (join_request("g", &[">.x"]), "invalid_topic_pattern"),
        (join_request("g", &["no spaces"]), "invalid_topic_name"),
        (join_request("g", &["orders"; 1_001]), "group_limit"),
    ];
    for (request, expected) in joins {
        assert_eq!(error_name(groups.join_group(request.clone()).await), expected, "{request:?}");
    }
    assert!(
        groups.list_groups(pb::ListGroupsRequest::default()).await.unwrap().into_inner().groups.is_empty()
    );
    broker.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn requests_for_unknown_group_are_rejected_without_creating_it() {
    let broker = start().await;
    broker.topic("orders", 2).await;
    let mut groups = GroupsClient::new(broker.channel().await);
    let id = "00000000-0000-4000-8000-000000000001".to_owned();
    let heartbeat =
        pb::HeartbeatRequest { group_id: "g".into(), member_id: id.clone(), ..Default::default() };
    assert_eq!(error_name(groups.heartbeat(heartbeat.clone()).await), "unknown_group");
    let commit =
        pb::CommitOffsetsRequest { group_id: "g".into(), member_id: id.clone(), ..Default::default() };
    assert_eq!(error_name(groups.commit_offsets(commit.clone()).await), "invalid_request");
    let partitions = vec![pb::PartitionCommit { topic: "orders".into(), ..Default::default() }];
    let commit = pb::CommitOffsetsRequest { partitions, ..commit };
    assert_eq!(error_name(groups.commit_offsets(commit).await), "unknown_group");
    let leave = pb::LeaveGroupRequest { group_id: "g".into(), member_id: id, keep_place: false };
    assert_eq!(error_name(groups.leave_group(leave).await), "unknown_group");
    let reset = pb::ResetOffsetsRequest { group_id: "g".into(), ..Default::default() };
    assert_eq!(error_name(groups.reset_offsets(reset.clone()).await), "invalid_request");
    let to = Some(pb::reset_offsets_request::To::Earliest(true));
    let reset = pb::ResetOffsetsRequest { to, ..reset };
    assert_eq!(error_name(groups.reset_offsets(reset.clone()).await), "unknown_group");
    let scope = vec![pb::ResetScope { topic: "orders".into(), partitions: vec![7] }];
    assert_eq!(
        error_name(groups.reset_offsets(pb::ResetOffsetsRequest { scope, ..reset }).await),
        "unknown_partition"
    );
    let pause = pb::PauseGroupRequest { group_id: "g".into(), paused: true };
    assert_eq!(error_name(groups.pause_group(pause).await), "unknown_group");
    let fetch = pb::FetchOffsetsRequest { group_id: "g".into(), ..Default::default() };
    assert_eq!(error_name(groups.fetch_offsets(fetch).await), "unknown_group");
    let described = pb::DescribeGroupsRequest { group_ids: vec!["g".into()], lag: true };
    let described =
        groups.describe_groups(described).await.expect("describe should succeed").into_inner().groups;
    assert_eq!(described[0].error.as_ref().expect("error should be set").name, "unknown_group");
    assert_eq!(
        error_name(groups.describe_groups(pb::DescribeGroupsRequest::default()).await),
        "invalid_request"
    );
    assert!(
        groups.list_groups(pb::ListGroupsRequest::default()).await.unwrap().into_inner().groups.is_empty()
    );

    broker.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn invalid_member_requests_are_rejected_without_side_effects() {
    let broker = start().await;
    broker.topic("orders", 2).await;
    let mut groups = GroupsClient::new(broker.channel().await);
    let mut member = TestGroupMember::join(&broker, join_request("g", &["orders"])).await;
    let wrong_epoch = pb::HeartbeatRequest { member_epoch: 999, ..member.heartbeat_request(0) };
    assert_eq!(error_name(groups.heartbeat(wrong_epoch).await), "fenced_member_epoch");
    let too_many = pb::PartitionCommit { topic: "orders".into(), ..Default::default() };
    let too_many =
        pb::CommitOffsetsRequest { partitions: vec![too_many; 10_001], ..member.commit_request(&[]) };
    assert_eq!(error_name(groups.commit_offsets(too_many).await), "invalid_request");
    let mut long_metadata = member.commit_request(&[("orders", 0, 1)]);
    long_metadata.partitions[0].metadata = "x".repeat(4_097);
    assert_eq!(
        rejection_names(groups.commit_offsets(long_metadata).await.unwrap()),
        ["commit_metadata_too_large"]
    );
    assert_eq!(committed(&broker, "g").await, []);
    assert_eq!(member.commit(&[("orders", 0, 1)]).await, [""; 0]);
    broker.stop().await;
}

/// Members that choose their own start position, as Kafka consumers do, can request the start offset of
/// partitions that were created after the group.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn partition_created_after_group_reports_start_offset_on_request() {
    let broker = start().await;
    broker.topic("orders", 1).await;
    let member = TestGroupMember::join(&broker, join_request("g", &["orders", "later"])).await;
    broker.topic("later", 1).await;
    let first_partition = |topic: &str| TopicPartition { topic: topic.into(), partition: PartitionIndex(0) };
    let fetch_offsets = async |for_kafka_client| {
        let partitions = vec![first_partition("orders"), first_partition("later")];
        let request =
            FetchOffsetsRequest { group: "g".into(), partitions, for_kafka_client, ..Default::default() };
        let context = RequestContext::anonymous("test", Instant::now() + TEST_TIMEOUT);
        let found = broker.node.api().groups.fetch_offsets(&context, request).await.unwrap();
        found.into_iter().map(|entry| entry.result.unwrap().map(|entry| entry.offset.0)).collect::<Vec<_>>()
    };
    assert_eq!(fetch_offsets(false).await, [None, None]);
    assert_eq!(fetch_offsets(true).await, [None, Some(0)]);
    let request =
        pb::LeaveGroupRequest { group_id: "g".into(), member_id: member.id.clone(), keep_place: false };
    member.groups.clone().leave_group(request).await.unwrap();
    assert_eq!(fetch_offsets(true).await, [None, None], "an empty group should get no start offset");
    broker.stop().await;
}

/// A topic can be recreated after the Kafka frontend has resolved its ID to a name.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn kafka_commit_with_another_topic_id_is_rejected() {
    let broker = start().await;
    broker.topic("orders", 1).await;
    let topic_partition = TopicPartition { topic: "orders".into(), partition: PartitionIndex(0) };
    let offsets = vec![PartitionCommit {
        topic_partition,
        offset: Offset(1),
        leader_epoch: None,
        metadata: String::new(),
    }];
    let topic_ids =
        [("orders".to_owned(), TopicId("00000000-0000-0000-0000-000000000001".parse().unwrap()))].into();
    let request = KafkaCommitRequest { group: "g".into(), identity: None, offsets, topic_ids };
    let context = RequestContext::anonymous("test", Instant::now() + TEST_TIMEOUT);
    let rejected = broker.node.api().groups.commit_kafka_offsets(&context, request).await.unwrap();
    assert_eq!(rejected[0].error.code, wire::error_code::ErrorCode::UnknownTopic);
    broker.stop().await;
}

/// The last join inherits a revocation that is newer than the member's epoch, so releasing it has no effect.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn kafka_heartbeat_does_not_repeat_a_release_without_effect() {
    let mut settings = config();
    settings.groups.session_timeout_ms = 900_000;
    let broker = start_with(settings).await;
    broker.topic("orders", 2).await;
    for (member, instance, epoch) in
        [("a", Some("i"), 0), ("b", None, 0), ("a", Some("i"), -2), ("b", Some("i"), 0)]
    {
        let request = api::ConsumerHeartbeatRequest {
            group: "g".into(),
            member: member.into(),
            instance: instance.map(str::to_owned),
            epoch,
            topics: Some(vec!["orders".into()]),
            owned: Some(Vec::new()),
            ..Default::default()
        };
        let context = RequestContext::anonymous("test", Instant::now() + TEST_TIMEOUT);
        broker.node.api().groups.consumer_group_heartbeat(&context, request).await.unwrap();
    }
    broker.stop().await;
}
