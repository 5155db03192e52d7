//! Tests the ACLs and quotas of Kafka share groups.

use std::sync::Arc;
use std::time::Duration;

use api::{
    AclOperation, Quota, QuotaKind, ReceiveRequest, RequestContext, ResourceKind, ShareFetchRequest,
    ShareHeartbeatRequest,
};
use bytes::Buf as _;
use wire::error_code::ErrorCode;
use wire::ids::{PartitionIndex, TopicIdPartition};

use super::authorization_matrix::create_topic;
use super::producer_id_authorization::log_in;
use super::sample_requests::{GROUP, TOPIC, call_operation, generous_quota};
use super::user_transfer::start_with_admin;
use super::{allow_acl, broker_context, cert_principal, context_for, create_user, start};
use crate::kafka::share_consumer::{ShareConsumer, put_string};
use crate::support::{TEST_TIMEOUT, poll_until};

#[tokio::test(flavor = "multi_thread")]
async fn share_consumers_need_read_on_the_topic_and_are_throttled_before_they_acquire() {
    let broker = start().await;
    let api = broker.node.api();
    create_topic(api).await;
    let acls = vec![
        allow_acl("carol", AclOperation::Read, ResourceKind::Group, GROUP),
        allow_acl("carol", AclOperation::Read, ResourceKind::Topic, TOPIC),
        allow_acl("eve", AclOperation::Read, ResourceKind::Group, GROUP),
    ];
    api.access.alter_acls(&broker_context(), acls, true).await.unwrap();
    let carol =
        RequestContext { throttle_delay: Some(Arc::default()), ..context_for(cert_principal("carol")) };
    let eve = context_for(cert_principal("eve"));
    let topics = Some(vec![TOPIC.to_owned()]);
    let join =
        ShareHeartbeatRequest { group: GROUP.into(), member: "m".into(), topics, ..Default::default() };
    assert_eq!(
        api.queues.share_group_heartbeat(&eve, join.clone()).await.unwrap_err().code,
        ErrorCode::Denied
    );
    let topic = api.queues.share_group_heartbeat(&carol, join).await.unwrap().assignment[0].id;
    for _ in 0..2 {
        call_operation(api, &broker_context(), api::Operation::Produce).await.unwrap();
    }

    let partition = TopicIdPartition { topic, partition: PartitionIndex(0) };
    let fetch = async |context: &RequestContext, wait| {
        let session = Arc::new(api.queues.open_share_session(context, GROUP).unwrap());
        let request = ShareFetchRequest { partitions: vec![partition], max_records: 1, max_bytes: 1, wait };
        let mut fetched = api.queues.share_fetch(context, session, request).await.unwrap();
        fetched
            .partitions
            .remove(&partition)
            .map(|result| result.map(|batches| batches.len()).map_err(|error| error.code))
    };
    assert_eq!(fetch(&eve, Duration::ZERO).await, Some(Err(ErrorCode::Denied)));
    let (queue, wait) = (GROUP.to_owned(), Duration::ZERO);
    let receive = ReceiveRequest { queue, max_records: 1, max_bytes: 0, lease: None, wait, in_order: false };
    assert_eq!(api.queues.receive(&eve, receive, None).await.unwrap_err().code, ErrorCode::Denied);

    let quota = Quota { fetched: Some(1), ..generous_quota(QuotaKind::User, "carol") };
    api.access.set_quota(&broker_context(), quota.into()).await.unwrap();
    assert_eq!(fetch(&carol, TEST_TIMEOUT).await, Some(Ok(1)));
    assert_eq!(
        carol.throttle_delay.as_ref().unwrap().take(),
        Duration::ZERO,
        "acquired records are not delayed"
    );
    assert_eq!(fetch(&carol, Duration::ZERO).await, None);
    assert_eq!(fetch(&broker_context(), TEST_TIMEOUT).await, Some(Ok(1)));

    for (context, may_read) in [(&eve, false), (&broker_context(), true)] {
        let request = api::ListQueueJobsRequest { queue: GROUP.to_owned(), ..Default::default() };
        let list = async || api.queues.list_queue_jobs(context, request.clone()).await.unwrap().jobs;
        let jobs = crate::support::poll_until(list, |jobs| jobs[0].failures > 0).await;
        assert_eq!(jobs[0].last_error.is_some(), may_read, "{jobs:?}");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn denial_reports_the_kind_of_resource_that_lacks_a_permission() {
    const TOPIC_AUTHORIZATION_FAILED: i16 = 29;
    const GROUP_AUTHORIZATION_FAILED: i16 = 30;
    let broker = start().await;
    let api = broker.node.api();
    create_topic(api).await;
    create_user(api, "carol", "secret").await;
    let changes = vec![("errors.deadletterqueue.topic.name".to_owned(), Some(TOPIC.to_owned()))];
    api.queues.alter_group_config(&broker_context(), GROUP.into(), changes, false, false).await.unwrap();
    let mut consumer = ShareConsumer::connect(&broker, GROUP, "m").await;
    consumer.client = log_in(&broker, "carol").await;
    for (error, operation, kind, name) in [
        (GROUP_AUTHORIZATION_FAILED, AclOperation::Read, ResourceKind::Group, GROUP),
        (TOPIC_AUTHORIZATION_FAILED, AclOperation::Read, ResourceKind::Topic, "jobs"),
        (TOPIC_AUTHORIZATION_FAILED, AclOperation::Write, ResourceKind::Topic, TOPIC),
    ] {
        assert_eq!(consumer.heartbeat(0, Some("jobs")).await, error, "{name}");
        let acls = vec![allow_acl("carol", operation, kind, name)];
        api.access.alter_acls(&broker_context(), acls, true).await.unwrap();
    }
    assert_eq!(consumer.heartbeat(0, Some("jobs")).await, 0);

    // Group `g` has the dead-letter topic `dead`, and carol has no permission on `dead` or `x`.
    for name in ["jobs", "dead"] {
        let topic = api::CreateTopicRequest { name: name.into(), partitions: 1, ..Default::default() };
        api.topics.create_topic(&broker_context(), topic).await.unwrap();
    }
    let setting = "errors.deadletterqueue.topic.name";
    let changes = vec![(setting.to_owned(), Some("dead".to_owned()))];
    api.queues.alter_group_config(&broker_context(), "g".into(), changes, false, false).await.unwrap();
    let mut alter_config = b"\0\x02\x20\x02g\x02".to_vec();
    put_string(&mut alter_config, setting);
    alter_config.extend(b"\0\x02x\0\0\0\0");
    let alter_offsets = [&b"\0\x02g\x02\x05jobs\x02"[..], &[0; 15]].concat();
    let consumer_heartbeat = [&b"\0\x02g\x02m"[..], &[0; 10], b"\x02\x02x\0\x01\0"].concat();
    // `AlterShareGroupOffsets` reports a topic error in the result of the partition.
    for (expected, offsets_position) in [(GROUP_AUTHORIZATION_FAILED, 5), (TOPIC_AUTHORIZATION_FAILED, 35)] {
        for (key, version, body, position) in [
            (44, 1, &alter_config, 6),
            (91, 0, &alter_offsets, offsets_position),
            (68, 0, &consumer_heartbeat, 5),
        ] {
            let response = consumer.client.call(key, version, body).await;
            assert_eq!(response.slice(position..).get_i16(), expected, "API {key}");
        }
        let acls = vec![allow_acl("carol", AclOperation::All, ResourceKind::Group, "g")];
        api.access.alter_acls(&broker_context(), acls, true).await.unwrap();
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn invalid_topic_name_needs_no_permission_and_does_not_stop_a_consumer() {
    let broker = start().await;
    let api = broker.node.api();
    create_topic(api).await;
    let acls = vec![
        allow_acl("carol", AclOperation::Read, ResourceKind::Group, GROUP),
        allow_acl("carol", AclOperation::Read, ResourceKind::Topic, TOPIC),
    ];
    api.access.alter_acls(&broker_context(), acls, true).await.unwrap();
    for (member, names, assigned) in [("a", [TOPIC, "no such topic"], 1), ("b", ["", ".."], 0)] {
        let (group, topics) = (GROUP.to_owned(), Some(names.map(str::to_owned).to_vec()));
        let join =
            api::ConsumerHeartbeatRequest { group, member: member.into(), topics, ..Default::default() };
        let joined = api.groups.consumer_group_heartbeat(&context_for(cert_principal("carol")), join).await;
        assert_eq!(joined.unwrap().assignment.unwrap().len(), assigned);
    }
}

/// The name of a queue that an operator created.
const OPERATOR_QUEUE: &str = "shipping";

/// Creates a topic with one record, the share group `GROUP` and the queue `OPERATOR_QUEUE`.
async fn create_share_group_and_queue(api: &api::Api) {
    create_topic(api).await;
    let topics = Some(vec![TOPIC.to_owned()]);
    let join =
        ShareHeartbeatRequest { group: GROUP.into(), member: "m".into(), topics, ..Default::default() };
    api.queues.share_group_heartbeat(&broker_context(), join).await.unwrap();
    let update = api::QueueSettingsUpdate { topics: vec![TOPIC.to_owned()], ..Default::default() };
    let queue = api::PutQueueRequest { name: OPERATOR_QUEUE.into(), update, dry_run: false };
    api.queues.create_queue(&broker_context(), queue).await.unwrap();
    call_operation(api, &broker_context(), api::Operation::Produce).await.unwrap();
}

/// Checks that both copied queues run, and that only the share group's workers need `read` on the topic.
async fn check_copied_permissions(api: &api::Api) {
    let grant = async |kind, name: &str| {
        let acls = vec![allow_acl("eve", AclOperation::Read, kind, name)];
        api.access.alter_acls(&broker_context(), acls, true).await.unwrap();
    };
    let receive = async |queue: &str| {
        let (queue, wait) = (queue.to_owned(), Duration::ZERO);
        let request =
            ReceiveRequest { queue, max_records: 1, max_bytes: 0, lease: None, wait, in_order: false };
        let received = api.queues.receive(&context_for(cert_principal("eve")), request, None).await;
        received.map(|response| response.records.len()).map_err(|error| error.code)
    };
    grant(ResourceKind::Group, GROUP).await;
    grant(ResourceKind::Group, OPERATOR_QUEUE).await;
    poll_until(async || receive(OPERATOR_QUEUE).await, |received| *received == Ok(1)).await.unwrap();
    assert_eq!(receive(GROUP).await, Err(ErrorCode::Denied));
    grant(ResourceKind::Topic, TOPIC).await;
    poll_until(async || receive(GROUP).await, |received| *received == Ok(1)).await.unwrap();
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn copy_of_a_share_group_needs_read_on_the_topic_after_each_restore() {
    let ((original, admin, _), (first, first_admin, _), (second, second_admin, _)) =
        tokio::join!(start_with_admin(), start_with_admin(), start_with_admin());
    create_share_group_and_queue(original.node.api()).await;
    for (source, target) in [(&admin, &first_admin), (&first_admin, &second_admin)] {
        let dir = tempfile::tempdir().unwrap();
        source.run(&format!("backup create b --to {}", dir.path().display()));
        target.run(&format!("backup restore b --from {}", dir.path().display()));
    }
    check_copied_permissions(first.node.api()).await;
    check_copied_permissions(second.node.api()).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn copy_of_a_share_group_needs_read_on_the_topic_after_a_switchover() {
    let ((source, _, token), (target, admin, _)) = tokio::join!(start_with_admin(), start_with_admin());
    create_share_group_and_queue(source.node.api()).await;
    let dir = tempfile::tempdir().unwrap();
    let file = dir.path().join("token");
    std::fs::write(&file, token).unwrap();
    admin.run(&format!(
        "mirror create m --topic {TOPIC} --from {} --source-token-file {}",
        source.node.addresses().grpc,
        file.display()
    ));
    let has_queues = |groups: &String| groups.contains(GROUP) && groups.contains(OPERATOR_QUEUE);
    poll_until(async || admin.run("group list -q"), has_queues).await;
    admin.run("mirror switchover m --yes");
    check_copied_permissions(target.node.api()).await;
}
