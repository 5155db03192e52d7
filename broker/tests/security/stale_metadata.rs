//! Tests that a broker whose metadata may be stale does not report a change as already made.

use std::collections::BTreeMap;
use std::time::Duration;

use api::{
    AclOperation, PauseQueueRequest, PutUserRequest, QuotaKind, RequestContext, ResourceKind,
    UpdateTopicRequest,
};
use serde_json::json;
use tokio::time::Instant;
use wire::error_code::ErrorCode;

use super::sample_requests::generous_quota;
use super::{allow_acl, broker_context};
use crate::support::cli::run_ok;
use crate::support::rest::{call, cluster, http, send};

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn change_that_matches_the_local_metadata_needs_a_quorum() {
    let mut brokers = cluster(3).await;
    let broker = brokers.remove(0);
    broker.topic("t", 1).await;
    let created = send(http(&broker), "POST /api/v1/queues", json!({"name": "q", "topics": ["t"]})).await;
    assert_eq!(created.0, 201, "{created:?}");
    let api = broker.node.api();
    let user = |exists| PutUserRequest { name: "ann".into(), exists, ..Default::default() };
    api.access.put_user(&broker_context(), user(false)).await.unwrap();
    let error_codes = async |context: RequestContext| {
        let acl = allow_acl("ann", AclOperation::Read, ResourceKind::Topic, "t");
        let topic = UpdateTopicRequest { name: "t".into(), partitions: 1, ..Default::default() };
        let (user, scram, acl, queue, topic, quota) = tokio::join!(
            api.access.put_user(&context, user(true)),
            api.access.alter_scram_credentials(&context, "bob".into(), BTreeMap::new()),
            api.access.alter_acls(&context, vec![acl], false),
            api.queues.pause_queue(&context, PauseQueueRequest { name: "q".into(), paused: false }),
            api.topics.update_topic(&context, topic),
            api.access.set_quota(&context, generous_quota(QuotaKind::User, "ann").into()),
        );
        [user.err(), scram.err(), acl.err(), queue.err(), topic.err(), quota.err()]
            .map(|error| error.map(|error| error.code))
    };
    assert_eq!(error_codes(broker_context()).await, [None; 6]);
    for other in brokers {
        other.stop().await;
    }
    let context = RequestContext::internal("test", Instant::now() + Duration::from_secs(2));
    let remove_by_id = call(http(&broker), "DELETE /api/v1/rules/0123456789ab", "", "");
    let (codes, (_, _, response)) = tokio::join!(error_codes(context), remove_by_id);
    assert_eq!(codes, [Some(ErrorCode::NoQuorum); 6]);
    assert!(response.contains(ErrorCode::NoQuorum.code()), "{response}");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn concurrent_quota_commands_keep_each_others_limits() {
    let broker = cluster(1).await.remove(0);
    run_ok(&broker, "quota set --client c --requests 3 --connections 4").await;
    tokio::join!(
        run_ok(&broker, "quota set --client c --produce 1KiB"),
        run_ok(&broker, "quota set --client c --fetch 2KiB"),
        run_ok(&broker, "quota set --client c --requests none"),
    );
    let access = &broker.node.api().access;
    let quota = access.list_quotas(&broker_context()).unwrap().remove(0);
    assert_eq!(
        (quota.produced, quota.fetched, quota.requests, quota.connections),
        (Some(1024), Some(2048), None, Some(4))
    );
    let misspelled = api::QuotaUpdate { quota, remove: vec!["fetch".into()] };
    assert_eq!(
        access.set_quota(&broker_context(), misspelled).await.unwrap_err().code,
        ErrorCode::InvalidRequest
    );
}
