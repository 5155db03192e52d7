//! Tests Kafka requests in a cluster that is still at feature level 12.

use std::io::{Read as _, Write as _};
use std::net::{SocketAddr, TcpStream};
use std::path::Path;

use bytes::{Buf as _, Bytes};

use crate::support::kafka::{INIT_PRODUCER_ID, RawKafkaClient, encode_string};
use crate::support::process::{BrokerProcess, serve_command, spawn_broker, wait_for};

const OFFSET_COMMIT: i16 = 8;
const OFFSET_FETCH: i16 = 9;
const JOIN_GROUP: i16 = 11;
const LEAVE_GROUP: i16 = 13;
const SYNC_GROUP: i16 = 14;
const CREATE_TOPICS: i16 = 19;
const ADD_OFFSETS_TO_TXN: i16 = 25;
const END_TXN: i16 = 26;
const TXN_OFFSET_COMMIT: i16 = 28;
const INCREMENTAL_ALTER_CONFIGS: i16 = 44;

const INVALID_CONFIG: i16 = 40;
const GROUP_RESOURCE: &[u8] = &[32];

const ZERO: &[u8] = &0_i32.to_be_bytes();
const ONE: &[u8] = &1_i32.to_be_bytes();
const TIMEOUT_MS: &[u8] = &300_000_i32.to_be_bytes();
const EMPTY_STRING: &[u8] = &[0, 0];
/// The name of the topic, the group, its protocol and the transaction.
const NAME: &[u8] = &[0, 1, b'n'];

async fn start_broker(data_dir: &Path) -> (BrokerProcess, RawKafkaClient) {
    let mut command = serve_command(data_dir);
    command.env("ALTAIR_FEATURE_LEVEL", "12").args(["--set", "groups.initial_rebalance_delay_ms=0"]);
    let (child, _log, started) = spawn_broker(&mut command);
    let broker = BrokerProcess(child);
    let started: serde_json::Value = serde_json::from_str(&started).unwrap();
    let address = |listener: &str| started[listener].as_str().unwrap().parse::<SocketAddr>().unwrap();
    wait_for("the broker to become ready", || check_ready(address("http")));
    (broker, RawKafkaClient::connect_to(address("kafka")).await)
}

fn check_ready(http: SocketAddr) -> Option<()> {
    let (mut stream, mut status) = (TcpStream::connect(http).ok()?, [0; 12]);
    stream.write_all(b"GET /health/ready HTTP/1.1\r\nHost: localhost\r\n\r\n").ok()?;
    stream.read_exact(&mut status).ok()?;
    status.ends_with(b"200").then_some(())
}

/// Sends a request whose response ends with its error code.
async fn call_ok(client: &mut RawKafkaClient, api_key: i16, version: i16, fields: &[&[u8]]) -> Bytes {
    let response = client.call(api_key, version, &fields.concat()).await;
    assert!(response.ends_with(&[0, 0]), "API {api_key} failed: {response:?}");
    response
}

fn encode_offset(offset: i64) -> Vec<u8> {
    [ONE, NAME, ONE, ZERO, &offset.to_be_bytes(), EMPTY_STRING].concat()
}

async fn commit(client: &mut RawKafkaClient, generation: i32, member: &[u8], offset: i64) {
    let (generation, retention) = (generation.to_be_bytes(), (-1_i64).to_be_bytes());
    call_ok(client, OFFSET_COMMIT, 2, &[NAME, &generation, member, &retention, &encode_offset(offset)]).await;
}

async fn fetch_offset(client: &mut RawKafkaClient) -> i64 {
    let partition = [ONE, NAME, ONE, ZERO].concat();
    call_ok(client, OFFSET_FETCH, 1, &[NAME, &partition]).await.slice(partition.len()..).get_i64()
}

/// Returns the generation and the encoded ID of the group's only member.
async fn join(client: &mut RawKafkaClient) -> (i32, Vec<u8>) {
    let request = [NAME, TIMEOUT_MS, EMPTY_STRING, NAME, ONE, NAME, ZERO].concat();
    let mut joined = client.call(JOIN_GROUP, 0, &request).await;
    assert_eq!(joined.get_i16(), 0);
    let generation = joined.get_i32();
    joined.advance(NAME.len());
    let length = usize::from(joined.get_u16());
    let leader = std::str::from_utf8(&joined[..length]).unwrap();
    assert_eq!(length, 36, "an older coordinator accepts only a UUID, not {leader}");
    let leader = encode_string(leader);
    let request = [NAME, &generation.to_be_bytes(), &leader, ZERO].concat();
    assert_eq!(client.call(SYNC_GROUP, 0, &request).await.get_i16(), 0);
    (generation, leader)
}

#[tokio::test]
async fn share_group_configs_that_level_12_accepted_are_still_accepted() {
    let dir = tempfile::tempdir().unwrap();
    let (_broker, mut client) = start_broker(dir.path()).await;
    for (name, value, error) in [
        ("share.heartbeat.interval.ms", "500", 0),
        // This is less than the default interval, which is still in effect.
        ("share.session.timeout.ms", "1000", 0),
        ("share.partition.max.record.locks", "200", 0),
        ("share.renew.acknowledge.enable", "false", 0),
        ("share.session.timeout.ms", "soon", INVALID_CONFIG),
        ("consumer.session.timeout.ms", "60000", INVALID_CONFIG),
    ] {
        let set = [&encode_string(name)[..], &[0], &encode_string(value)].concat();
        let request = [ONE, GROUP_RESOURCE, NAME, ONE, &set, &[0]].concat();
        let response = client.call(INCREMENTAL_ALTER_CONFIGS, 0, &request).await;
        assert_eq!(response.slice(8..).get_i16(), error, "{name}={value}: {response:?}");
    }
}

/// Brokers of level 12 would store a negative offset as a position.
#[tokio::test]
async fn negative_commit_deletes_the_offset_or_leaves_it_unchanged() {
    let dir = tempfile::tempdir().unwrap();
    let (_broker, client) = &mut start_broker(dir.path()).await;
    let topic = [ONE, NAME, ONE, &1_i16.to_be_bytes(), ZERO, ZERO, TIMEOUT_MS, &[0]].concat();
    client.call(CREATE_TOPICS, 2, &topic).await;
    commit(client, -1, EMPTY_STRING, 5).await;

    let producer = client.call(INIT_PRODUCER_ID, 0, &[NAME, TIMEOUT_MS].concat()).await.slice(6..);
    call_ok(client, ADD_OFFSETS_TO_TXN, 0, &[NAME, &producer, NAME]).await;
    call_ok(client, TXN_OFFSET_COMMIT, 0, &[NAME, NAME, &producer, &encode_offset(-1)]).await;
    call_ok(client, END_TXN, 0, &[NAME, &producer, &[1]]).await;
    assert_eq!(fetch_offset(client).await, 5, "a transaction should leave the offset unchanged");

    let (generation, member) = join(client).await;
    commit(client, generation, &member, -1).await;
    assert_eq!(fetch_offset(client).await, 5, "a member should leave the offset unchanged");

    call_ok(client, LEAVE_GROUP, 0, &[NAME, &member]).await;
    commit(client, -1, EMPTY_STRING, -1).await;
    assert_eq!(fetch_offset(client).await, -1, "a group without members should delete the offset");
}
