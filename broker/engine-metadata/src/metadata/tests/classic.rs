//! Goal: a group that uses Kafka's classic protocol survives a coordinator change. Members do not have to
//! rejoin, and waiting members are told to find the new coordinator.

use wire::api_error::ApiError;
use wire::ids::{GroupId, MemberId};

use super::*;
use crate::group::classic::{
    ClassicJoinRequest, ClassicLeaveRequest, ClassicMember, ClassicResponse, ClassicSyncRequest,
    SupportedProtocol,
};
use crate::metadata::{ClassicMemberKey, ClassicRequest};

fn group() -> GroupId {
    GroupId("g".into())
}

fn member(n: u128) -> MemberId {
    MemberId(Uuid::from_u128(n))
}

fn join(n: u128, has_member_id: bool) -> ClassicRequest {
    ClassicRequest::Join(ClassicJoinRequest {
        member: has_member_id.then(|| member(n)),
        new_member_id: member(n),
        requires_known_member_id: false,
        supports_skip_assignment: true,
        protocol_type: "consumer".into(),
        details: ClassicMember {
            session_timeout_ms: 30_000,
            rebalance_timeout_ms: 30_000,
            protocols: vec![SupportedProtocol { name: "range".into(), metadata: Vec::new() }],
            ..ClassicMember::default()
        },
    })
}

fn sync(n: u128, generation: i32, assignees: &[u128]) -> ClassicRequest {
    ClassicRequest::Sync(ClassicSyncRequest {
        member: member(n),
        instance: None,
        generation,
        protocol_type: None,
        protocol: None,
        assignments: assignees.iter().map(|n| (member(*n), n.to_string().into_bytes())).collect(),
    })
}

async fn call(broker: &TestBroker, call: ClassicRequest) -> Result<ClassicResponse, ApiError> {
    broker.metadata.handle_classic_request(group(), call, Instant::now() + TEST_TIMEOUT).await
}

fn heartbeat(broker: &TestBroker, n: u128, generation: i32) -> Result<(), ErrorCode> {
    let identity = ClassicMemberKey { member: member(n), instance: None, generation };
    broker.metadata.classic_heartbeat(&group(), &identity).map_err(|error| error.code)
}

fn synced_assignment(response: Result<ClassicResponse, ApiError>) -> Vec<u8> {
    match response {
        Ok(ClassicResponse::Synced { assignment, .. }) => assignment,
        other => panic!("{other:?}"),
    }
}

/// Waits until a broker is the coordinator, and returns its index.
async fn wait_for_coordinator(brokers: &[TestBroker]) -> usize {
    let is_coordinator = |broker: &TestBroker| heartbeat(broker, 99, 1) == Err(ErrorCode::UnknownMember);
    wait_until("a broker is the coordinator", || brokers.iter().any(is_coordinator)).await;
    brokers.iter().position(is_coordinator).unwrap()
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn classic_group_survives_coordinator_failover() {
    let (_dir, roots) = data_dirs(3);
    let (mut brokers, _) = start_three_brokers(&roots).await;
    wait_until("the feature level supports classic groups", || {
        brokers.iter().all(|broker| {
            broker.metadata.image().feature_level >= crate::metadata::feature_level::KAFKA_GROUPS
        })
    })
    .await;
    let first = wait_for_coordinator(&brokers).await;
    let other = (first + 1) % 3;
    assert_eq!(call(&brokers[other], join(1, false)).await.unwrap_err().code, ErrorCode::NotCoordinator);
    let join_responses =
        tokio::join!(call(&brokers[first], join(1, false)), call(&brokers[first], join(2, false)));
    let (Ok(ClassicResponse::Joined(one)), Ok(ClassicResponse::Joined(two))) = join_responses else {
        panic!("{join_responses:?}")
    };
    assert_eq!((one.generation, two.generation, one.leader), (1, 1, two.leader));
    let leader = one.leader.0.as_u128();
    let sync_responses = tokio::join!(
        call(&brokers[first], sync(leader, 1, &[1, 2])),
        call(&brokers[first], sync(3 - leader, 1, &[]))
    );
    assert_eq!(
        (synced_assignment(sync_responses.0), synced_assignment(sync_responses.1)),
        (leader.to_string().into_bytes(), (3 - leader).to_string().into_bytes())
    );

    // A third member is waiting for the others to rejoin when the coordinator steps down.
    let third_join = call(&brokers[first], join(3, false));
    let step_down = async {
        wait_until("the other members are told to rejoin", || {
            heartbeat(&brokers[first], 1, 1) == Err(ErrorCode::RebalanceInProgress)
        })
        .await;
        brokers[first].metadata.transfer_leadership(TEST_TIMEOUT).await;
    };
    let (joined, ()) = tokio::join!(third_join, step_down);
    assert_eq!(joined.unwrap_err().code, ErrorCode::NotCoordinator);
    let second = wait_for_coordinator(&brokers).await;
    assert_ne!(second, first);
    assert_eq!((heartbeat(&brokers[second], 1, 1), heartbeat(&brokers[second], 2, 1)), (Ok(()), Ok(())));

    brokers.remove(second).kill().await;
    let third = wait_for_coordinator(&brokers).await;
    assert_eq!((heartbeat(&brokers[third], 1, 1), heartbeat(&brokers[third], 2, 1)), (Ok(()), Ok(())));
    assert_eq!(synced_assignment(call(&brokers[third], sync(2, 1, &[])).await), b"2");
    let leave =
        |n| ClassicRequest::Leave(vec![ClassicLeaveRequest { member: Some(member(n)), instance: None }]);
    for n in [1, 2] {
        let Ok(ClassicResponse::Left(results)) = call(&brokers[third], leave(n)).await else {
            panic!("the member failed to leave")
        };
        assert_eq!(results, [Ok(())]);
    }
    let image = brokers[third].metadata.image();
    assert_eq!(
        image.consumer_groups.get(&group()).unwrap().member_count(),
        0,
        "the leave must be stored before the response is sent"
    );
}
