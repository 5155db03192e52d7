//! Tests the authorization of every API operation for every kind of caller.

use std::sync::Arc;

use api::{
    AclOperation, AuthMethod, AuthenticatedUser, CheckPermissionRequest, DeleteTopicRequest, FetchRequest,
    Isolation, Operation, PartitionFetchRequest, Principal, ResourceKind, UndeleteTopicRequest,
};
use wire::error_code::ErrorCode;
use wire::ids::{Offset, PartitionIndex};

use super::sample_requests::{GROUP, TOPIC, call_operation, sample_cron};
use super::{allow_acl, broker_context, cert_principal, context_for, start};
use crate::support::TEST_TIMEOUT;
use crate::support::transaction::open_transaction;

/// Operations that any caller may use, because they only describe the caller.
const PUBLIC_OPERATIONS: &[Operation] = &[Operation::WhoAmI, Operation::ListOwnRights];
/// Operations that any authenticated user may call. They return only what that user may see, which may be
/// nothing.
const FILTERED_OPERATIONS: &[Operation] = &[
    Operation::GetBrokerMetadata,
    Operation::ListGroups,
    Operation::ListClaims,
    Operation::CheckOwners,
    Operation::ValidateResources,
    Operation::ListQueues,
    Operation::ListResourceDetails,
    Operation::ListScheduled,
    Operation::ListCrons,
    Operation::FindHiddenResources,
    Operation::ListDeletedTopics,
    Operation::NameTopics,
    Operation::ListKafkaGroups,
    Operation::ListShareGroups,
    Operation::ListSubjects,
    Operation::ListSchemas,
    Operation::ExplainAll,
];
/// Operations that find a schema by its id, and report one that the caller may not read as nonexistent.
const SCHEMA_ID_OPERATIONS: &[Operation] =
    &[Operation::GetSchema, Operation::DecodeRecord, Operation::ListSchemaUsage];

#[tokio::test(flavor = "multi_thread")]
async fn every_operation_requires_authentication_and_permission() {
    let broker = start().await;
    let api = broker.node.api();
    for exists in [false, true] {
        if exists {
            create_topic(api).await;
            api.queues
                .create_cron(&broker_context(), GROUP.into(), sample_cron(), false, false)
                .await
                .unwrap();
            // The first schedule creates the schedule topic, whose partitions then elect their leaders.
            let cancel = async || call_operation(api, &broker_context(), Operation::CancelScheduled).await;
            crate::support::poll_until(cancel, |result| {
                result.as_ref().is_err_and(|error| error.code == ErrorCode::UnknownSchedule)
            })
            .await
            .unwrap_err();
        }
        for operation in
            Operation::ALL.iter().copied().filter(|operation| !PUBLIC_OPERATIONS.contains(operation))
        {
            let anonymous = call_operation(api, &context_for(Principal::Anonymous), operation).await;
            let code = anonymous.expect_err(&format!("anonymous {operation:?} should fail")).code;
            assert_eq!(code, ErrorCode::LoginRequired, "anonymous {operation:?}, topic exists: {exists}");
            if operation == Operation::InitProducer || FILTERED_OPERATIONS.contains(&operation) {
                continue;
            }
            let unauthorized = call_operation(api, &context_for(cert_principal("eve")), operation).await;
            let code = unauthorized.expect_err(&format!("{operation:?} by eve should fail")).code;
            // A delayed record or a cron schedule that the caller may not see is reported as nonexistent.
            let hidden = operation == Operation::CancelScheduled && code == ErrorCode::UnknownSchedule
                || code == ErrorCode::UnknownCron
                || SCHEMA_ID_OPERATIONS.contains(&operation) && code == ErrorCode::UnknownSchema;
            assert!(
                code == ErrorCode::Denied || hidden,
                "{operation:?} by eve: {code}, topic exists: {exists}"
            );
        }
    }
    for operation in PUBLIC_OPERATIONS {
        call_operation(api, &context_for(Principal::Anonymous), *operation).await.unwrap();
    }
    for operation in FILTERED_OPERATIONS {
        call_operation(api, &context_for(cert_principal("eve")), *operation).await.unwrap();
    }
    let metadata = api.records.metadata(&context_for(cert_principal("eve")), &[]).unwrap();
    assert!(metadata.topics.is_empty(), "unauthorized topics must not be listed");
}

pub async fn create_topic(api: &api::Api) {
    let wait = Some(TEST_TIMEOUT);
    let request = api::CreateTopicRequest { name: TOPIC.into(), partitions: 1, wait, ..Default::default() };
    api.topics.create_topic(&broker_context(), request).await.unwrap();
}

#[tokio::test(flavor = "multi_thread")]
async fn every_operation_is_allowed_by_its_required_permission() {
    let broker = start().await;
    let api = broker.node.api();
    create_topic(api).await;
    for operation in Operation::ALL.iter().copied().filter(|operation| !PUBLIC_OPERATIONS.contains(operation))
    {
        let (permission, kind) = (operation.permission(), operation.resource());
        let name = match kind {
            ResourceKind::Topic | ResourceKind::Subject => TOPIC,
            ResourceKind::Group | ResourceKind::Subscription | ResourceKind::TransactionalId => GROUP,
            ResourceKind::Cluster => "*",
        };
        let mut acls = vec![allow_acl("carol", permission, kind, name)];
        let reads_topic = [
            Operation::CreateQueue,
            Operation::CreatePausedQueue,
            Operation::UpdateQueue,
            Operation::JoinGroup,
            Operation::HeartbeatAssigned,
        ];
        if reads_topic.contains(&operation) {
            acls.push(allow_acl("carol", AclOperation::Read, ResourceKind::Topic, TOPIC));
        }
        if operation == Operation::CommitInTransaction {
            acls.push(allow_acl("carol", AclOperation::Read, ResourceKind::Group, GROUP));
        }
        api.access.alter_acls(&broker_context(), acls.clone(), true).await.unwrap();
        if let Err(error) = call_operation(api, &context_for(cert_principal("carol")), operation).await {
            let is_auth_error = [ErrorCode::Denied, ErrorCode::LoginRequired].contains(&error.code);
            assert!(!is_auth_error, "{operation:?} failed despite its permission: {error}");
        }
        let deleted_user = Principal::User(Arc::new(AuthenticatedUser {
            name: "carol".into(),
            auth_method: AuthMethod::Password(1),
            expires_ms: None,
            roles: Vec::new(),
        }));
        let rejection = call_operation(api, &context_for(deleted_user), operation)
            .await
            .expect_err("user should not exist");
        assert_eq!(rejection.code, ErrorCode::LoginExpired, "{operation:?} of a deleted user");
        api.access.alter_acls(&broker_context(), acls, false).await.unwrap();
    }
}

/// A user who may describe a topic gets its diagnosis, but no information about brokers.
#[tokio::test(flavor = "multi_thread")]
async fn explain_returns_only_authorized_facts() {
    let broker = start().await;
    let api = broker.node.api();
    create_topic(api).await;
    let acls = vec![
        allow_acl("eve", AclOperation::Describe, ResourceKind::Topic, TOPIC),
        allow_acl("carol", AclOperation::All, ResourceKind::Topic, TOPIC),
        allow_acl("carol", AclOperation::All, ResourceKind::Cluster, "*"),
    ];
    api.access.alter_acls(&broker_context(), acls, true).await.unwrap();
    let topic = || api::DiagnosisSubject { kind: api::SubjectKind::Topic, name: TOPIC.to_owned() };
    let explanation = api.explain(&context_for(cert_principal("eve")), topic()).await.unwrap();
    assert!(
        explanation.facts.brokers.is_empty() && explanation.facts.partitions.is_empty(),
        "{explanation:?}"
    );
    let cluster = api::DiagnosisSubject { kind: api::SubjectKind::Cluster, name: String::new() };
    let error = api
        .explain(&context_for(cert_principal("eve")), cluster)
        .await
        .expect_err("cluster should be denied");
    assert_eq!(error.code, ErrorCode::Denied);
    let error = api
        .explain_all(&context_for(cert_principal("eve")), api::SubjectKind::Broker)
        .await
        .expect_err("should be denied");
    assert_eq!(error.code, ErrorCode::Denied);
    let explanation = api.explain(&context_for(cert_principal("carol")), topic()).await.unwrap();
    assert!(explanation.facts.brokers.values().all(|broker| broker.disk.is_some()), "{explanation:?}");
    assert_eq!((explanation.facts.brokers.len(), explanation.facts.partitions.len()), (1, 1));
    broker.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn explain_shows_a_transactional_id_only_to_callers_who_may_describe_it() {
    let broker = start().await;
    let api = broker.node.api();
    create_topic(api).await;
    open_transaction(api, &broker_context(), "payroll", TOPIC).await;
    let acls = vec![
        allow_acl("carol", AclOperation::All, ResourceKind::Topic, TOPIC),
        allow_acl("carol", AclOperation::All, ResourceKind::Cluster, "*"),
    ];
    let describe_id =
        vec![allow_acl("carol", AclOperation::Describe, ResourceKind::TransactionalId, "payroll")];
    for (acls, expected) in [(acls, ""), (describe_id, "payroll")] {
        api.access.alter_acls(&broker_context(), acls, true).await.unwrap();
        let topic = api::DiagnosisSubject { kind: api::SubjectKind::Topic, name: TOPIC.to_owned() };
        let facts = api.explain(&context_for(cert_principal("carol")), topic).await.unwrap().facts;
        let transaction = facts.partitions[&format!("{TOPIC}/0")].transaction.as_ref();
        assert_eq!(transaction.map(|open| open.id.as_str()), Some(expected), "{facts:?}");
    }
    broker.stop().await;
}

/// A long-poll fetch returns no records if its permission was revoked while it waited.
#[tokio::test(flavor = "multi_thread")]
async fn revoked_permission_applies_to_pending_fetch() {
    let broker = start().await;
    let api = broker.node.api();
    create_topic(api).await;
    let acls = vec![allow_acl("eve", AclOperation::Read, ResourceKind::Topic, TOPIC)];
    api.access.alter_acls(&broker_context(), acls.clone(), true).await.unwrap();
    let (topic, partition) = (TOPIC.to_owned(), PartitionIndex(0));
    let item =
        PartitionFetchRequest { topic, partition, offset: Offset(0), max_bytes: 9, leader_epoch: None };
    let request = FetchRequest {
        items: vec![item],
        min_bytes: 1,
        max_bytes: 9,
        wait: TEST_TIMEOUT,
        isolation: Isolation::Committed,
        filter: None,
    };
    let pending_fetch = api.records.fetch(&context_for(cert_principal("eve")), request);
    api.access.alter_acls(&broker_context(), acls, false).await.unwrap();
    call_operation(api, &broker_context(), Operation::Produce).await.unwrap();
    let fetched = pending_fetch.await.unwrap().pop().unwrap();
    assert_eq!(fetched.result.unwrap_err().code, ErrorCode::Denied);
    broker.stop().await;
}

/// A user must not gain read access to a topic by undeleting it under another name.
#[tokio::test(flavor = "multi_thread")]
async fn undelete_under_new_name_requires_read_permission() {
    let broker = start().await;
    let api = broker.node.api();
    create_topic(api).await;
    let delete = DeleteTopicRequest { name: TOPIC.into(), dry_run: false };
    api.topics.delete_topic(&broker_context(), delete).await.unwrap();
    let allow = async |permission, name: &str| {
        let acls = vec![allow_acl("eve", permission, ResourceKind::Topic, name)];
        api.access.alter_acls(&broker_context(), acls, true).await.unwrap();
    };
    let new_name = Some("eves".to_owned());
    let request =
        || UndeleteTopicRequest { name: TOPIC.into(), new_name: new_name.clone(), ..Default::default() };
    for (permission, name) in
        [(AclOperation::Create, TOPIC), (AclOperation::All, "eves"), (AclOperation::Read, TOPIC)]
    {
        let error =
            api.topics.undelete_topic(&context_for(cert_principal("eve")), request()).await.unwrap_err();
        assert_eq!(error.code, ErrorCode::Denied, "before {permission:?} {name}");
        allow(permission, name).await;
    }
    assert_eq!(
        api.topics.undelete_topic(&context_for(cert_principal("eve")), request()).await.unwrap().name,
        "eves"
    );
    broker.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn permission_check_reports_whether_user_exists() {
    let broker = start().await;
    let check = |user: &str| {
        let (user, permission, kind) = (user.to_owned(), AclOperation::Read, ResourceKind::Topic);
        let request = CheckPermissionRequest { user, permission, kind, name: TOPIC.into() };
        let (decision, is_known) =
            broker.node.api().access.test_permission(&broker_context(), &request).unwrap();
        (decision.allowed, is_known)
    };
    assert_eq!([check("admin"), check("amdin")], [(true, true), (false, false)]);
    broker.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn permission_check_returns_the_id_of_the_deciding_acl() {
    use crate::support::rest::{get, http};

    let broker = crate::support::start().await;
    let acl = allow_acl("anna", AclOperation::Write, ResourceKind::Topic, "t");
    let added = broker.node.api().access.alter_acls(&broker_context(), vec![acl], true).await.unwrap();
    let (_, decision) = get(http(&broker), "/api/v1/rights?user=anna&right=write&name=t").await;
    assert_eq!(get(http(&broker), "/api/v1/permissions?user=anna&permission=write&name=t").await.1, decision);
    for (route, field) in [("acls", "permission"), ("rules", "right")] {
        let acl = serde_json::json!({"principal": "bob", field: "read", "resource": "topic", "name": route});
        let (_, added) =
            crate::support::rest::send(http(&broker), &format!("POST /api/v1/{route}"), acl).await;
        assert_eq!([&added["rules"][0]["permission"], &added["rules"][0]["right"]], ["read"; 2], "{added}");
        let mut copy = added["rules"][0].clone();
        copy.as_object_mut().unwrap().remove("id");
        copy["right"] = "write".into();
        let (status, added) =
            crate::support::rest::send(http(&broker), &format!("POST /api/v1/{route}"), copy).await;
        let expected = if route == "rules" { (200, Some("write")) } else { (400, None) };
        assert_eq!((status, added["rules"][0]["permission"].as_str()), expected, "{added}");
    }
    assert_eq!(decision["rule"]["id"], added[0].0.as_str());
    let [user, right, resource, name] = ["anna", "write", "topic", "t"].map(str::to_owned);
    let mut client = wire::pb::security_client::SecurityClient::new(broker.channel().await);
    let decision = client.check_right(wire::pb::CheckRightRequest { user, right, resource, name }).await;
    assert_eq!(decision.unwrap().into_inner().rule.unwrap().id, added[0].0);
}
