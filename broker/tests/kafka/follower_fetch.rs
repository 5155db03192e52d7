//! Follower fetching for consumers that set `client.rack` (KIP-392).

use bytes::{Buf as _, BufMut as _, BytesMut};
use serde_json::json;
use tokio::time::timeout;
use wire::record::Compression;

use super::fetch_sessions::SessionConsumer;
use crate::support::kafka::{FETCH, RawKafkaClient, batch, encode_string};
use crate::support::rest::{cluster_with, get, http, send};
use crate::support::{TEST_TIMEOUT, TestBroker};

const OFFSET_OUT_OF_RANGE: i16 = 1;
const NOT_LEADER_OR_FOLLOWER: i16 = 6;

/// The error code, the preferred read replica, and whether the response contains records.
type RackFetchOutcome = (i16, i32, bool);

/// Fetches partition 0 of `orders` with Fetch version 11, the first that has a rack.
async fn fetch(broker: &TestBroker, rack: &str, offset: i64) -> RackFetchOutcome {
    let mut body = BytesMut::new();
    // Replica id, maximum wait, minimum bytes and maximum bytes.
    [-1, 100, 1, 1 << 20].into_iter().for_each(|field| body.put_i32(field));
    body.put_i8(0);
    // Session id, session epoch and the number of topics.
    [0, -1, 1].into_iter().for_each(|field| body.put_i32(field));
    body.put_slice(&encode_string("orders"));
    // The number of partitions, the partition and its leader epoch.
    [1, 0, -1].into_iter().for_each(|field| body.put_i32(field));
    body.put_i64(offset);
    body.put_i64(-1);
    body.put_i32(1 << 20);
    body.put_i32(0);
    body.put_slice(&encode_string(rack));
    let mut response = RawKafkaClient::connect(broker).await.call(FETCH, 11, &body).await;
    response.advance(4 + 2 + 4 + 4 + 2 + "orders".len() + 4 + 4);
    let error = response.get_i16();
    response.advance(8 + 8 + 8 + 4);
    (error, response.get_i32(), response.get_i32() > 0)
}

pub async fn wait_for_outcome(broker: &TestBroker, rack: &str, expected: RackFetchOutcome) {
    let poll = async { while fetch(broker, rack, 0).await != expected {} };
    timeout(TEST_TIMEOUT, poll).await.unwrap_or_else(|_| panic!("no fetch for {rack} returned {expected:?}"));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn consumer_reads_from_the_in_sync_replica_in_its_rack() {
    let mut brokers = cluster_with(3, |config| config.node.rack = format!("zone-{}", config.node.id)).await;
    let topic = json!({"name": "orders", "partitions": 1, "replication_factor": 3});
    assert_eq!(send(http(&brokers[0]), "POST /api/v1/topics", topic).await.0, 201);
    let (_, described) = get(http(&brokers[0]), "/api/v1/topics/orders").await;
    let leader_id = usize::try_from(described["partitions"][0]["leader"].as_u64().unwrap()).unwrap();
    brokers.rotate_left(leader_id - 1);
    let [leader, follower, other] = <[TestBroker; 3]>::try_from(brokers).ok().unwrap();
    let follower_id = i32::try_from(leader_id % 3 + 1).unwrap();
    let (follower_rack, other_rack) =
        (format!("zone-{follower_id}"), format!("zone-{}", follower_id % 3 + 1));
    let record = batch(&["a"], Compression::None);
    assert_eq!(RawKafkaClient::connect(&leader).await.produce("orders", 0, -1, &record).await, (0, 0));

    wait_for_outcome(&leader, &follower_rack, (0, follower_id, false)).await;
    wait_for_outcome(&follower, &follower_rack, (0, -1, true)).await;
    for rack in ["", "unknown-zone", &format!("zone-{leader_id}")] {
        assert_eq!(fetch(&leader, rack, 0).await, (0, -1, true), "rack {rack:?}");
    }
    assert_eq!(fetch(&leader, &follower_rack, 9).await, (OFFSET_OUT_OF_RANGE, -1, false));

    let mut session = SessionConsumer::new(RawKafkaClient::connect(&follower).await);
    session.request.rack_id.clone_from(&follower_rack);
    assert_eq!(session.fetch(&[(0, 1)]).await.len(), 1);

    other.stop().await;
    wait_for_outcome(&leader, &other_rack, (0, -1, true)).await;
    leader.node.kill();
    wait_for_outcome(&follower, &follower_rack, (NOT_LEADER_OR_FOLLOWER, -1, false)).await;
    assert_eq!(
        session.fetch(&[]).await[0].error_code,
        NOT_LEADER_OR_FOLLOWER,
        "an idle partition of a session"
    );
    follower.stop().await;
}
