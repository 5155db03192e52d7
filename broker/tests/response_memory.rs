//! Readers of every protocol get all records, in order, from brokers that have memory for only a few responses.

use std::sync::Arc;

use broker::frontends::frontends;
use engine::runtime::{Clock, Env, MemoryBudget, MemoryUse, TcpNet};
use futures::future::{join, join_all, join3};
use serde_json::{Value, json};
use wire::pb;
use wire::record::split_batches;

use crate::support::kafka::RawKafkaClient;
use crate::support::{self, TestBroker, poll_until, rest};

const RECORDS: u64 = 40;
const VALUE_BYTES: usize = 100_000;
const READERS: usize = 8;

/// Starts two brokers that each have 256 KiB for responses.
async fn start_cluster() -> Vec<(TestBroker, MemoryBudget)> {
    let peers = local_cluster::supervise::free_addresses(2).unwrap();
    let seeds: Vec<String> = peers.iter().map(ToString::to_string).collect();
    let started = (1..).zip(&peers).map(async |(id, peer)| {
        let mut config = support::config();
        (config.node.id, config.peer.addr) = (id, *peer);
        (config.cluster.seeds, config.cluster.bootstrap_expect) = (seeds.clone(), Some(2));
        let memory = MemoryBudget::new(2 << 20, config.limits.in_flight_bytes);
        let disk = Arc::new(disk::faulty::FaultyDisk::without_crashes());
        let env =
            Env { memory: memory.clone(), ..support::environment(disk, Clock::system(), Arc::new(TcpNet)) };
        (support::start_in(frontends(&config), config, env).await.unwrap(), memory)
    });
    join_all(started).await
}

fn offsets_of(batches: bytes::Bytes) -> impl Iterator<Item = u64> {
    split_batches(batches).flat_map(|batch| {
        let (header, _) = batch.unwrap();
        header.base_offset..header.next_offset().0
    })
}

async fn read_with_kafka(broker: &TestBroker) -> Vec<u64> {
    let (mut connection, mut offsets) = (RawKafkaClient::connect(broker).await, Vec::new());
    while (offsets.len() as u64) < RECORDS {
        let (error, batches) = connection.fetch("backlog", offsets.len().try_into().unwrap()).await;
        assert_eq!(error, 0);
        offsets.extend(offsets_of(batches));
    }
    offsets
}

async fn read_with_grpc(broker: &TestBroker) -> Vec<u64> {
    let partitions = vec![pb::PartitionFetch { topic: "backlog".into(), ..Default::default() }];
    let request = pb::FetchRequest { partitions, gaps: true, ..Default::default() };
    let (mut stream, mut offsets) = (broker.broker().await.fetch_stream(request).await.unwrap(), Vec::new());
    while (offsets.len() as u64) < RECORDS {
        let partition = stream.get_mut().message().await.unwrap().unwrap().partitions.remove(0);
        assert_eq!(partition.error, None);
        offsets.extend(offsets_of(partition.batches));
    }
    offsets
}

async fn read_pages(broker: &TestBroker) -> Vec<u64> {
    let (mut from, mut offsets) = (json!("earliest"), Vec::new());
    while let Some(cursor) = from.as_str() {
        let (status, page) =
            rest::get(rest::http(broker), &format!("/api/v1/topics/backlog/messages?from={cursor}")).await;
        assert_eq!(status, 200, "{page}");
        let messages = page["messages"].as_array().unwrap();
        assert!(messages.len() <= 3, "a page has {} records", messages.len());
        offsets.extend(messages.iter().map(|message| message["offset"].as_u64().unwrap()));
        from = page["next"].clone();
    }
    offsets
}

async fn read_ndjson(broker: &TestBroker) -> Vec<u64> {
    let request = "GET /api/v1/topics/backlog/messages?from=earliest";
    let (_, _, body) = rest::call(rest::http(broker), request, "accept: application/x-ndjson\r\n", "").await;
    let records = serde_json::Deserializer::from_str(&body).into_iter::<Value>();
    records.map(|record| record.unwrap()["offset"].as_u64().unwrap()).collect()
}

// Limit: Memory for responses that clients have not read yet
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn concurrent_readers_get_every_record_in_small_responses() {
    let brokers = start_cluster().await;
    let http = rest::http(&brokers[0].0);
    let topic = json!({ "name": "backlog", "partitions": 1, "replication_factor": 1 });
    assert_eq!(rest::send(http, "POST /api/v1/topics", topic).await.0, 201);
    for _ in 0..RECORDS {
        let message = json!({ "topic": "backlog", "value": "x".repeat(VALUE_BYTES) });
        assert_eq!(rest::send(http, "POST /api/v1/messages", message).await.0, 200);
    }
    let leader_id = rest::get(http, "/api/v1/topics/backlog").await.1["partitions"][0]["leader"].clone();
    let (leader, other) =
        if leader_id == 1 { (&brokers[0].0, &brokers[1].0) } else { (&brokers[1].0, &brokers[0].0) };
    let read = async |_| {
        let forwarded = join(read_pages(other), read_ndjson(other));
        let ((kafka, grpc, local), (pages, ndjson)) =
            join(join3(read_with_kafka(leader), read_with_grpc(leader), read_pages(leader)), forwarded).await;
        [kafka, grpc, local, pages, ndjson]
    };
    for offsets in join_all((0..READERS).map(read)).await.into_iter().flatten() {
        assert_eq!(offsets, Vec::from_iter(0..RECORDS));
    }
    for (_, memory) in &brokers {
        poll_until(async || memory.used(MemoryUse::Responses), |used| *used == 0).await;
    }
}
