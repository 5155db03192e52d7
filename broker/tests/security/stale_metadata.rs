//! Tests that a broker whose metadata may be stale does not report a change as already made.

use std::collections::BTreeMap;
use std::time::Duration;

use api::{
    AclOperation, PauseQueueRequest, PutUserRequest, RequestContext, ResourceKind, UpdateTopicRequest,
};
use serde_json::json;
use tokio::time::Instant;
use wire::error_code::ErrorCode;

use super::{allow_acl, broker_context};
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
        let (user, scram, acl, queue, topic) = tokio::join!(
            api.access.put_user(&context, user(true)),
            api.access.alter_scram_credentials(&context, "bob".into(), BTreeMap::new()),
            api.access.alter_acls(&context, vec![acl], false),
            api.queues.pause_queue(&context, PauseQueueRequest { name: "q".into(), paused: false }),
            api.topics.update_topic(&context, topic),
        );
        [user.err(), scram.err(), acl.err(), queue.err(), topic.err()]
            .map(|error| error.map(|error| error.code))
    };
    assert_eq!(error_codes(broker_context()).await, [None; 5]);
    for other in brokers {
        other.stop().await;
    }
    let context = RequestContext::internal("test", Instant::now() + Duration::from_secs(2));
    let remove_by_id = call(http(&broker), "DELETE /api/v1/rules/0123456789ab", "", "");
    let (codes, (_, _, response)) = tokio::join!(error_codes(context), remove_by_id);
    assert_eq!(codes, [Some(ErrorCode::NoQuorum); 5]);
    assert!(response.contains(ErrorCode::NoQuorum.code()), "{response}");
}
