//! Goal: a group that uses Kafka's classic protocol survives a coordinator change. Members do not have to
//! rejoin, and waiting members are told to find the new coordinator.

use wire::api_error::ApiError;
use wire::ids::{GroupId, MemberId};

use super::*;
use crate::group::classic::{Answer, ClassicMember, ClassicProtocol, JoinCall, LeaveCall, SyncCall};
use crate::metadata::{ClassicCall, ClassicIdentity};

fn group() -> GroupId {
    GroupId("g".into())
}

fn member(n: u128) -> MemberId {
    MemberId(Uuid::from_u128(n))
}

fn join(n: u128, known: bool) -> ClassicCall {
    ClassicCall::Join(JoinCall {
        member: known.then(|| member(n)),
        fresh: member(n),
        takes_id_first: false,
        takes_skip: true,
        protocol_type: "consumer".into(),
        details: ClassicMember {
            session_timeout_ms: 30_000,
            rebalance_timeout_ms: 30_000,
            protocols: vec![ClassicProtocol { name: "range".into(), metadata: Vec::new() }],
            ..ClassicMember::default()
        },
    })
}

fn sync(n: u128, generation: i32, work: &[u128]) -> ClassicCall {
    ClassicCall::Sync(SyncCall {
        member: member(n),
        instance: None,
        generation,
        protocol_type: None,
        protocol: None,
        assignments: work.iter().map(|n| (member(*n), n.to_string().into_bytes())).collect(),
    })
}

async fn call(broker: &Broker, call: ClassicCall) -> Result<Answer, ApiError> {
    broker.metadata.call_classic(group(), call, Instant::now() + PATIENCE).await
}

fn hear(broker: &Broker, n: u128, generation: i32) -> Result<(), ErrorCode> {
    let identity = ClassicIdentity { member: member(n), instance: None, generation };
    broker.metadata.hear_classic(&group(), &identity).map_err(|error| error.code)
}

fn work(answer: Result<Answer, ApiError>) -> Vec<u8> {
    match answer {
        Ok(Answer::Synced { assignment, .. }) => assignment,
        other => panic!("{other:?}"),
    }
}

/// Waits until a broker is the coordinator, and returns its index.
async fn coordinator(brokers: &[Broker]) -> usize {
    let leads = |broker: &Broker| hear(broker, 99, 1) == Err(ErrorCode::UnknownMember);
    until("a broker is the coordinator", || brokers.iter().any(leads)).await;
    brokers.iter().position(leads).unwrap()
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_group_goes_on_where_its_dead_coordinator_left_it() {
    let (_dir, roots) = roots(3);
    let (mut brokers, _) = three(&roots).await;
    until("the feature level supports classic groups", || {
        brokers
            .iter()
            .all(|broker| broker.metadata.image().feature_level >= crate::metadata::level::KAFKA_GROUPS)
    })
    .await;
    let first = coordinator(&brokers).await;
    let other = (first + 1) % 3;
    assert_eq!(call(&brokers[other], join(1, false)).await.unwrap_err().code, ErrorCode::NotCoordinator);
    let met = tokio::join!(call(&brokers[first], join(1, false)), call(&brokers[first], join(2, false)));
    let (Ok(Answer::Joined(one)), Ok(Answer::Joined(two))) = met else { panic!("{met:?}") };
    assert_eq!((one.generation, two.generation, one.leader), (1, 1, two.leader));
    let leader = one.leader.0.as_u128();
    let shared = tokio::join!(
        call(&brokers[first], sync(leader, 1, &[1, 2])),
        call(&brokers[first], sync(3 - leader, 1, &[]))
    );
    assert_eq!(
        (work(shared.0), work(shared.1)),
        (leader.to_string().into_bytes(), (3 - leader).to_string().into_bytes())
    );

    // A third member is waiting for the others to rejoin when the coordinator steps down.
    let joins = call(&brokers[first], join(3, false));
    let deposed = async {
        until("the other members are told to rejoin", || {
            hear(&brokers[first], 1, 1) == Err(ErrorCode::RebalanceInProgress)
        })
        .await;
        brokers[first].metadata.hand_over(PATIENCE).await;
    };
    let (joined, ()) = tokio::join!(joins, deposed);
    assert_eq!(joined.unwrap_err().code, ErrorCode::NotCoordinator);
    let second = coordinator(&brokers).await;
    assert_ne!(second, first);
    assert_eq!((hear(&brokers[second], 1, 1), hear(&brokers[second], 2, 1)), (Ok(()), Ok(())));

    brokers.remove(second).kill().await;
    let third = coordinator(&brokers).await;
    assert_eq!((hear(&brokers[third], 1, 1), hear(&brokers[third], 2, 1)), (Ok(()), Ok(())));
    assert_eq!(work(call(&brokers[third], sync(2, 1, &[])).await), b"2");
    let leave = |n| ClassicCall::Leave(vec![LeaveCall { member: Some(member(n)), instance: None }]);
    for n in [1, 2] {
        let Ok(Answer::Left(results)) = call(&brokers[third], leave(n)).await else {
            panic!("the member failed to leave")
        };
        assert_eq!(results, [Ok(())]);
    }
    let image = brokers[third].metadata.image();
    assert_eq!(
        image.consumer_groups.get(&group()).unwrap().members(),
        0,
        "the leave must be stored before the response is sent"
    );
}
