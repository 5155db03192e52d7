//! How Kafka clients observe the leaders of a cluster with three brokers.

use std::time::Duration;

use api::{RequestContext, TransferLeaderRequest};
use bytes::Buf as _;
use kafka_server::apis::metadata;
use serde_json::json;
use tokio::time::{Instant, timeout};
use wire::ids::BrokerId;
use wire::record::Compression;

use super::fetch_sessions::SessionConsumer;
use crate::support::kafka::{
    METADATA, OFFSET_FOR_LEADER_EPOCH, RawKafkaClient, batch, fenced_epoch_end_body,
};
use crate::support::rest::{cluster_with, get, http, send};
use crate::support::{TEST_TIMEOUT, TestBroker, poll_until};

const NOT_LEADER_OR_FOLLOWER: i16 = 6;
const FENCED_LEADER_EPOCH: i16 = 74;

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn any_broker_describes_the_quorum_and_a_new_leader_fences_idle_sessions() {
    let brokers = cluster_with(3, |_| {}).await;
    let context = || RequestContext::anonymous("test", Instant::now() + TEST_TIMEOUT);
    for broker in &brokers {
        let caught_up_voters = async || {
            let quorum = broker.node.api().describe_quorum(&context()).await.unwrap_or_default();
            let voters =
                quorum.members.iter().filter(|member| member.is_voter && member.last_contact_ms.is_some());
            voters.filter(|voter| voter.log_end >= Some(quorum.committed_end)).count()
        };
        poll_until(caught_up_voters, |count| *count == 3).await;
    }

    let topic = json!({"name": "orders", "partitions": 1, "replication_factor": 3});
    assert_eq!(send(http(&brokers[0]), "POST /api/v1/topics", topic).await.0, 201);
    crate::support::health::wait_until_healthy(&brokers[0]).await;
    let leader = describe_leader(&mut RawKafkaClient::connect(&brokers[0]).await).await;
    let index = usize::try_from(leader - 1).unwrap();
    let mut sessions = Vec::new();
    // The former leader redirects its consumers, and the broker that stays a follower fences them.
    for (broker, error) in
        [(&brokers[index], NOT_LEADER_OR_FOLLOWER), (&brokers[(index + 2) % 3], FENCED_LEADER_EPOCH)]
    {
        let mut consumer = SessionConsumer::new(RawKafkaClient::connect(broker).await);
        fetch_in_current_epoch(broker, &mut consumer).await;
        sessions.push((broker, consumer, error));
    }
    let to = Some(BrokerId(leader.unsigned_abs() % 3 + 1));
    let request =
        TransferLeaderRequest { topic_partition: kafka_server::to_topic_partition("orders", 0), to };
    poll_until(
        async || brokers[0].node.api().transfer_leader(&context(), request.clone()).await,
        Result::is_ok,
    )
    .await
    .unwrap();
    for (broker, mut consumer, error) in sessions {
        let changed = poll_until(async || consumer.fetch(&[]).await, |changed| !changed.is_empty()).await;
        assert_eq!(changed[0].error_code, error);
        let old_epoch = consumer.leader_epoch;
        fetch_in_current_epoch(broker, &mut consumer).await;
        // The leader's response is relayed only to a consumer that has missed a leader change of this topic.
        assert_eq!(request_epoch_end(broker, old_epoch, old_epoch).await, (0, 0));
        for current_epoch in [-1, 0, consumer.leader_epoch] {
            assert_eq!(
                request_epoch_end(broker, current_epoch, old_epoch).await,
                (NOT_LEADER_OR_FOLLOWER, -1)
            );
        }
    }
}

/// Returns the error code and the end offset.
async fn request_epoch_end(broker: &TestBroker, current_epoch: i32, epoch: i32) -> (i16, i64) {
    let body = fenced_epoch_end_body("orders", current_epoch, epoch);
    let response = RawKafkaClient::connect(broker).await.call(OFFSET_FOR_LEADER_EPOCH, 2, &body).await;
    let tail = |len: usize| &response[response.len() - len..];
    (tail(2 + 4 + 4 + 8).get_i16(), tail(8).get_i64())
}

/// Refreshes the consumer's leader epoch until a fetch succeeds.
async fn fetch_in_current_epoch(broker: &TestBroker, consumer: &mut SessionConsumer) {
    let mut client = RawKafkaClient::connect(broker).await;
    let attempt = async || {
        let described: metadata::Response =
            client.call_flexible(METADATA, 9, &metadata::Request::default()).await;
        let partition = &described.topics[0].partitions[0];
        consumer.leader_epoch = partition.leader_epoch;
        (partition.leader_id, consumer.fetch(&[(0, 0)]).await.iter().all(|data| data.error_code == 0))
    };
    poll_until(attempt, |(leader, has_succeeded)| *leader > 0 && *has_succeeded).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn cut_off_leader_makes_producers_refresh_their_metadata() {
    let mut brokers = cluster_with(3, |config| config.cluster.serve_without_quorum = true).await;
    let topic = json!({"name": "orders", "partitions": 1, "replication_factor": 3});
    assert_eq!(send(http(&brokers[0]), "POST /api/v1/topics", topic).await.0, 201);
    let (_, described) = get(http(&brokers[0]), "/api/v1/topics/orders").await;
    let leader =
        brokers.remove(usize::try_from(described["partitions"][0]["leader"].as_u64().unwrap()).unwrap() - 1);
    brokers.into_iter().for_each(|follower| follower.node.kill());
    let is_cut_off =
        async { while get(http(&leader), "/api/v1/cluster").await.1["stale_ms"].as_u64() < Some(2_000) {} };
    timeout(TEST_TIMEOUT, is_cut_off).await.unwrap();
    let (error, _) = RawKafkaClient::connect(&leader)
        .await
        .produce("orders", 0, -1, &batch(&["a"], Compression::None))
        .await;
    assert_eq!(error, NOT_LEADER_OR_FOLLOWER);
    leader.node.kill();
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn producer_that_a_transfer_rejects_finds_the_successor_with_its_next_request() {
    let mut brokers = cluster_with_stable_leader().await;
    let context = || RequestContext::anonymous("test", Instant::now() + TEST_TIMEOUT);
    let records = batch(&["v"], Compression::None);
    for is_stop in [false, false, false, true] {
        crate::support::health::wait_until_healthy(&brokers[0]).await;
        let find_leader = async || {
            let mut client = RawKafkaClient::connect(&brokers[0]).await;
            let index = usize::try_from(describe_leader(&mut client).await - 1).ok()?;
            let mut client = RawKafkaClient::connect(&brokers[index]).await;
            (client.produce("orders", 0, -1, &records).await.0 == 0).then_some(index)
        };
        let index = poll_until(find_leader, Option::is_some).await.unwrap();
        let (mut client, leader) =
            (RawKafkaClient::connect(&brokers[index]).await, u32::try_from(index).unwrap() + 1);
        let produce_until_redirected = async {
            while client.produce("orders", 0, -1, &records).await.0 != NOT_LEADER_OR_FOLLOWER {}
            describe_leader(&mut client).await
        };
        let move_leadership = async {
            if is_stop {
                return brokers.remove(index).stop().await;
            }
            let to = Some(BrokerId(leader % 3 + 1));
            let request =
                TransferLeaderRequest { topic_partition: kafka_server::to_topic_partition("orders", 0), to };
            let transfer =
                async || brokers[index].node.api().transfer_leader(&context(), request.clone()).await;
            poll_until(transfer, Result::is_ok).await.unwrap();
        };
        let (successor, ()) =
            timeout(TEST_TIMEOUT, futures::future::join(produce_until_redirected, move_leadership))
                .await
                .unwrap();
        assert!(successor > 0 && successor.unsigned_abs() != leader, "broker {leader} names {successor}");
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn stopping_leader_waits_for_a_client_that_was_idle_during_the_transfer() {
    let mut brokers = cluster_with_stable_leader().await;
    crate::support::health::wait_until_healthy(&brokers[0]).await;
    let describe = async || get(http(&brokers[0]), "/api/v1/topics/orders").await.1["partitions"][0].clone();
    let partition = poll_until(describe, |found| found["leader"] == found["preferred_leader"]).await;
    let leader = brokers.remove(usize::try_from(partition["leader"].as_u64().unwrap()).unwrap() - 1);
    crate::support::health::wait_until_healthy(&leader).await;
    let mut client = RawKafkaClient::connect(&leader).await;
    let records = batch(&["v"], Compression::None);
    assert_eq!(client.produce("orders", 0, -1, &records).await.0, 0);
    let started_at = Instant::now();
    let wait_until_closed = async {
        assert_eq!(client.receive_frame().await, None);
        started_at.elapsed()
    };
    let (open_for, ()) = futures::future::join(wait_until_closed, leader.stop()).await;
    assert!(open_for >= Duration::from_millis(500), "the connection was closed after {open_for:?}");
}

/// Starts three brokers with the topic `orders`, whose leader is not declared dead on a busy machine.
async fn cluster_with_stable_leader() -> Vec<TestBroker> {
    let brokers = cluster_with(3, |config| config.peer.dead_ms = 30_000).await;
    let topic = json!({"name": "orders", "partitions": 1, "replication_factor": 3});
    assert_eq!(send(http(&brokers[0]), "POST /api/v1/topics", topic).await.0, 201);
    brokers
}

async fn describe_leader(client: &mut RawKafkaClient) -> i32 {
    let described: metadata::Response =
        client.call_flexible(METADATA, 9, &metadata::Request::default()).await;
    described
        .topics
        .iter()
        .find(|topic| topic.name.as_deref() == Some("orders"))
        .map_or(-1, |topic| topic.partitions[0].leader_id)
}
