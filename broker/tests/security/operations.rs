//! Tests the authorization of every API operation for every kind of caller.

use std::sync::Arc;

use api::{
    CheckRightRequest, DeleteTopicRequest, FetchItem, FetchRequest, Isolation, Login, Operation, Principal,
    Proof, ResourceKind, Right, UndeleteTopicRequest,
};
use wire::error_code::ErrorCode;
use wire::ids::{Offset, PartitionIndex};

use super::ask::{GROUP, TOPIC, ask};
use super::support::PATIENCE;
use super::support::transaction::open_transaction;
use super::{by, by_broker, named, rule, start};

/// Operations that any caller may use, because they only describe the caller.
const OPEN: &[Operation] = &[Operation::WhoAmI, Operation::ListOwnRights];
/// Operations that any authenticated user may call. They return only what that user may see, which may be
/// nothing.
const LISTS: &[Operation] = &[
    Operation::ListGroups,
    Operation::ListQueues,
    Operation::ListScheduled,
    Operation::ListDeletedTopics,
    Operation::NameTopics,
    Operation::ListKafkaGroups,
    Operation::ExplainAll,
];

#[tokio::test(flavor = "multi_thread")]
async fn each_operation_is_refused_without_a_login_and_without_the_right() {
    let broker = start().await;
    let api = broker.node.api();
    for exists in [false, true] {
        if exists {
            broker_topic(api).await;
        }
        for operation in Operation::EVERY.iter().copied().filter(|operation| !OPEN.contains(operation)) {
            let nobody = ask(api, &by(Principal::Anonymous), operation).await;
            let code = nobody.expect_err(&format!("anonymous {operation:?} should fail")).code;
            assert_eq!(code, ErrorCode::LoginRequired, "anonymous {operation:?}, topic exists: {exists}");
            if operation == Operation::InitProducer || LISTS.contains(&operation) {
                continue;
            }
            let eve = ask(api, &by(named("eve")), operation).await;
            let code = eve.expect_err(&format!("{operation:?} by eve should fail")).code;
            // A delayed record that the caller may not see is reported as nonexistent.
            let hidden = operation == Operation::CancelScheduled && code == ErrorCode::UnknownSchedule;
            assert!(
                code == ErrorCode::Denied || hidden,
                "{operation:?} by eve: {code}, topic exists: {exists}"
            );
        }
    }
    for operation in OPEN {
        ask(api, &by(Principal::Anonymous), *operation).await.unwrap();
    }
    for operation in LISTS {
        ask(api, &by(named("eve")), *operation).await.unwrap();
    }
    let seen = api.metadata(&by(named("eve")), &[]).unwrap();
    assert!(seen.topics.is_empty(), "unauthorized topics must not be listed");
}

async fn broker_topic(api: &api::Api) {
    let wait = Some(PATIENCE);
    let request = api::CreateTopicRequest { name: TOPIC.into(), partitions: 1, wait, ..Default::default() };
    api.create_topic(&by_broker(), request).await.unwrap();
}

#[tokio::test(flavor = "multi_thread")]
async fn each_operation_is_let_through_by_its_right_and_by_no_other() {
    let broker = start().await;
    let api = broker.node.api();
    broker_topic(api).await;
    for operation in Operation::EVERY.iter().copied().filter(|operation| !OPEN.contains(operation)) {
        let (right, kind) = (operation.right(), operation.resource());
        let name = match kind {
            ResourceKind::Topic => TOPIC,
            ResourceKind::Group | ResourceKind::Subscription | ResourceKind::TransactionalId => GROUP,
            ResourceKind::Cluster => "*",
        };
        let mut rules = vec![rule("carol", right, kind, name)];
        let reads_topic = [
            Operation::CreateQueue,
            Operation::CreatePausedQueue,
            Operation::UpdateQueue,
            Operation::JoinGroup,
            Operation::HeartbeatAssigned,
        ];
        if reads_topic.contains(&operation) {
            rules.push(rule("carol", Right::Read, ResourceKind::Topic, TOPIC));
        }
        if operation == Operation::CommitInTransaction {
            rules.push(rule("carol", Right::Read, ResourceKind::Group, GROUP));
        }
        api.change_rules(&by_broker(), rules.clone(), true).await.unwrap();
        if let Err(error) = ask(api, &by(named("carol")), operation).await {
            let is_about_rights = [ErrorCode::Denied, ErrorCode::LoginRequired].contains(&error.code);
            assert!(!is_about_rights, "{operation:?} failed despite its permission: {error}");
        }
        let other = Principal::User(Arc::new(Login {
            name: "carol".into(),
            proof: Proof::Password(1),
            until_ms: None,
            roles: Vec::new(),
        }));
        let ended = ask(api, &by(other), operation).await.expect_err("user should not exist");
        assert_eq!(ended.code, ErrorCode::LoginExpired, "{operation:?} of a deleted user");
        api.change_rules(&by_broker(), rules, false).await.unwrap();
    }
}

/// A user who may describe a topic gets its diagnosis, but no information about brokers.
#[tokio::test(flavor = "multi_thread")]
async fn an_explanation_tells_nobody_more_than_they_may_see() {
    let broker = start().await;
    let api = broker.node.api();
    broker_topic(api).await;
    let rules = vec![
        rule("eve", Right::Describe, ResourceKind::Topic, TOPIC),
        rule("carol", Right::All, ResourceKind::Topic, TOPIC),
        rule("carol", Right::All, ResourceKind::Cluster, "*"),
    ];
    api.change_rules(&by_broker(), rules, true).await.unwrap();
    let topic = || api::Subject { kind: api::Kind::Topic, name: TOPIC.to_owned() };
    let told = api.explain(&by(named("eve")), topic()).await.unwrap();
    assert!(told.facts.brokers.is_empty() && told.facts.partitions.is_empty(), "{told:?}");
    let whole = api::Subject { kind: api::Kind::Cluster, name: String::new() };
    let refused = api.explain(&by(named("eve")), whole).await.expect_err("cluster should be denied");
    assert_eq!(refused.code, ErrorCode::Denied);
    let refused = api.explain_all(&by(named("eve")), api::Kind::Broker).await.expect_err("should be denied");
    assert_eq!(refused.code, ErrorCode::Denied);
    let told = api.explain(&by(named("carol")), topic()).await.unwrap();
    assert!(told.facts.brokers.values().all(|broker| broker.disk.is_some()), "{told:?}");
    assert_eq!((told.facts.brokers.len(), told.facts.partitions.len()), (1, 1));
    broker.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn explain_shows_a_transactional_id_only_to_callers_who_may_describe_it() {
    let broker = start().await;
    let api = broker.node.api();
    broker_topic(api).await;
    open_transaction(api, &by_broker(), "payroll", TOPIC).await;
    let rules = vec![
        rule("carol", Right::All, ResourceKind::Topic, TOPIC),
        rule("carol", Right::All, ResourceKind::Cluster, "*"),
    ];
    let describe_id = vec![rule("carol", Right::Describe, ResourceKind::TransactionalId, "payroll")];
    for (rules, expected) in [(rules, ""), (describe_id, "payroll")] {
        api.change_rules(&by_broker(), rules, true).await.unwrap();
        let topic = api::Subject { kind: api::Kind::Topic, name: TOPIC.to_owned() };
        let facts = api.explain(&by(named("carol")), topic).await.unwrap().facts;
        let transaction = facts.partitions[&format!("{TOPIC}/0")].transaction.as_ref();
        assert_eq!(transaction.map(|one| one.id.as_str()), Some(expected), "{facts:?}");
    }
    broker.stop().await;
}

/// A long-poll fetch returns no records if its permission was revoked while it waited.
#[tokio::test(flavor = "multi_thread")]
async fn a_right_that_is_gone_holds_for_what_waits() {
    let broker = start().await;
    let api = broker.node.api();
    broker_topic(api).await;
    let rules = vec![rule("eve", Right::Read, ResourceKind::Topic, TOPIC)];
    api.change_rules(&by_broker(), rules.clone(), true).await.unwrap();
    let (topic, partition) = (TOPIC.to_owned(), PartitionIndex(0));
    let item = FetchItem { topic, partition, offset: Offset(0), max_bytes: 9, leader_epoch: None };
    let request = FetchRequest {
        items: vec![item],
        min_bytes: 1,
        max_bytes: 9,
        wait: PATIENCE,
        isolation: Isolation::Committed,
        filter: None,
    };
    let reading = api.fetch(&by(named("eve")), request);
    api.change_rules(&by_broker(), rules, false).await.unwrap();
    ask(api, &by_broker(), Operation::Produce).await.unwrap();
    let read = reading.await.unwrap().pop().unwrap();
    assert_eq!(read.result.unwrap_err().code, ErrorCode::Denied);
    broker.stop().await;
}

/// A user must not gain read access to a topic by undeleting it under another name.
#[tokio::test(flavor = "multi_thread")]
async fn a_deleted_topic_gets_another_name_only_from_who_may_read_it() {
    let broker = start().await;
    let api = broker.node.api();
    broker_topic(api).await;
    let delete = DeleteTopicRequest { name: TOPIC.into(), dry_run: false };
    api.delete_topic(&by_broker(), delete).await.unwrap();
    let allow = async |right, name: &str| {
        let rules = vec![rule("eve", right, ResourceKind::Topic, name)];
        api.change_rules(&by_broker(), rules, true).await.unwrap();
    };
    let new_name = Some("eves".to_owned());
    let request =
        || UndeleteTopicRequest { name: TOPIC.into(), new_name: new_name.clone(), ..Default::default() };
    for (right, name) in [(Right::Create, TOPIC), (Right::All, "eves"), (Right::Read, TOPIC)] {
        let refused = api.undelete_topic(&by(named("eve")), request()).await.unwrap_err();
        assert_eq!(refused.code, ErrorCode::Denied, "before {right:?} {name}");
        allow(right, name).await;
    }
    assert_eq!(api.undelete_topic(&by(named("eve")), request()).await.unwrap().name, "eves");
    broker.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_question_about_rights_tells_whether_there_is_such_a_user() {
    let broker = start().await;
    let ask = |user: &str| {
        let (user, right, kind) = (user.to_owned(), Right::Read, ResourceKind::Topic);
        let request = CheckRightRequest { user, right, kind, name: TOPIC.into() };
        let (decision, is_known) = broker.node.api().check_right(&by_broker(), &request).unwrap();
        (decision.allowed, is_known)
    };
    assert_eq!([ask("admin"), ask("amdin")], [(true, true), (false, false)]);
    broker.stop().await;
}
