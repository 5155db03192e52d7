//! Tests a cluster in which the disk I/O of some brokers is slow or does not return.

use std::sync::{Arc, Mutex};
use std::time::Duration;

use broker::frontends::frontends;
use disk::faulty::FaultyDisk;
use disk::{BlockingExecutor, BlockingIoRunner, locked};
use engine::runtime::{Clock, TcpNet};
use futures::future::join_all;
use serde_json::json;

use crate::kafka::follower_fetch;
use crate::support::cli::run;
use crate::support::health::{wait_for, wait_for_condition, wait_until_healthy};
use crate::support::kafka::{RawKafkaClient, encode_string};
use crate::support::rest::{call, get, http, send};
use crate::support::{self, TestBroker, poll_until};

type DiskJob = Box<dyn FnOnce() + Send>;

/// Runs a broker's disk jobs, delays them, or holds them back.
struct HangingDevice {
    runtime: tokio::runtime::Handle,
    held: Mutex<Option<Vec<DiskJob>>>,
    latency: Mutex<Duration>,
    disk: Arc<FaultyDisk>,
}

impl BlockingExecutor for HangingDevice {
    fn submit(&self, job: DiskJob) {
        let latency = *locked(&self.latency);
        match &mut *locked(&self.held) {
            Some(held) => held.push(job),
            None => drop(self.runtime.spawn_blocking(move || {
                std::thread::sleep(latency);
                job();
            })),
        }
    }
}

impl HangingDevice {
    fn set_hanging(&self, is_hanging: bool) {
        let held = std::mem::replace(&mut *locked(&self.held), is_hanging.then(Vec::new));
        held.into_iter().flatten().for_each(|job| self.submit(job));
    }
}

/// Starts three brokers, each of which leads one partition of the topic `t`.
async fn start_cluster(demotes_slow_brokers: bool) -> (Vec<TestBroker>, Vec<Arc<HangingDevice>>) {
    let peers = local_cluster::supervise::free_addresses(3).unwrap();
    let start = async |(id, peer)| {
        let mut config = support::config();
        (config.node.id, config.peer.addr, config.peer.dead_ms) = (id, peer, 60_000);
        config.cluster.seeds = peers.iter().map(ToString::to_string).collect();
        config.cluster.bootstrap_expect = Some(3);
        config.cluster.demote_slow_brokers = demotes_slow_brokers;
        config.node.rack = format!("zone-{id}");
        let device = Arc::new(HangingDevice {
            runtime: tokio::runtime::Handle::current(),
            held: Mutex::default(),
            latency: Mutex::default(),
            disk: Arc::new(FaultyDisk::without_crashes()),
        });
        let mut env = support::environment(device.disk.clone(), Clock::system(), Arc::new(TcpNet));
        env.io = BlockingIoRunner::new(device.clone());
        env.disk_scheduler = engine::runtime::DiskScheduler::new(env.io.clone());
        (Box::pin(support::start_in(frontends(&config), config, env)).await.unwrap(), device)
    };
    let (brokers, devices): (Vec<_>, _) =
        join_all((1..).zip(peers.clone()).map(start)).await.into_iter().unzip();
    wait_until_healthy(&brokers[0]).await;
    let topic = json!({ "name": "t", "partitions": 3, "replication_factor": 3 });
    assert_eq!(send(http(&brokers[0]), "POST /api/v1/topics", topic).await.0, 201);
    wait_until_balanced(&brokers).await;
    (brokers, devices)
}

async fn wait_until_balanced(brokers: &[TestBroker]) {
    wait_until_healthy(&brokers[0]).await;
    for (index, broker) in brokers.iter().enumerate() {
        wait_for(broker, "/api/v1/cluster", |body| body["brokers"][index]["leaders"] == 1).await;
        wait_until_healthy(broker).await;
    }
}

async fn produce(broker: &TestBroker, partition: u32, acks: &str) {
    let record = json!({ "topic": "t", "partition": partition, "value": "v", "acks": acks });
    poll_until(
        async || send(http(broker), "POST /api/v1/messages", record.clone()).await,
        |(status, _)| *status < 300,
    )
    .await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn controller_with_a_hung_disk_gives_up_its_leaderships_until_the_disk_recovers() {
    let (brokers, devices) = start_cluster(true).await;
    let id = get(http(&brokers[0]), "/api/v1/cluster").await.1["controller_id"].as_u64().unwrap();
    let index = usize::try_from(id - 1).unwrap();
    let (hung, other) = (&brokers[index], &brokers[(index + 1) % 3]);
    devices[index].set_hanging(true);
    produce(other, 0, "all").await;

    wait_for_condition(hung, other, "disk-failing", "has given up its leaderships").await;
    wait_for(other, "/api/v1/cluster", |body| {
        body["health"] == "degraded"
            && body["controller_id"] != id
            && body["brokers"][index]["leaders"] == 0
            && body["under_replicated"] == json!(["t/0", "t/1", "t/2"])
    })
    .await;
    for path in ["/health", "/health/ready", "/api/v1/topics/t"] {
        assert_eq!(hung.get(path).await.0, 503, "{path}");
    }
    for partition in 0..3 {
        produce(other, partition, "all").await;
    }

    devices[index].set_hanging(false);
    wait_until_balanced(&brokers).await;
    let consumed = run(hung, "consume t --from earliest --no-follow -o value", "").await;
    assert_eq!(String::from_utf8_lossy(&consumed.stdout), "v\n".repeat(4));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn no_leadership_moves_if_all_disks_hang() {
    let (brokers, devices) = start_cluster(true).await;
    let epochs = async || {
        let topic = get(http(&brokers[0]), "/api/v1/topics/t").await.1;
        [0, 1, 2].map(|index| topic["partitions"][index]["leader_epoch"].as_u64().unwrap())
    };
    let before = epochs().await;
    devices.iter().for_each(|device| device.set_hanging(true));
    produce(&brokers[0], 0, "none").await;
    for broker in &brokers {
        wait_for_condition(broker, broker, "disk-failing", "too few brokers can take over").await;
    }
    assert_eq!(get(http(&brokers[0]), "/api/v1/cluster/health").await.1["health"], "unhealthy");
    devices.iter().for_each(|device| device.set_hanging(false));
    wait_until_balanced(&brokers).await;
    assert_eq!(epochs().await, before);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn slow_controller_is_demoted_but_keeps_serving() {
    let (brokers, devices) = start_cluster(true).await;
    let id = get(http(&brokers[0]), "/api/v1/cluster").await.1["controller_id"].as_u64().unwrap();
    let index = usize::try_from(id - 1).unwrap();
    let (slow, other) = (&brokers[index], &brokers[(index + 1) % 3]);
    for (name, partitions, replicas) in [("orders", 1, 3), ("single", 3, 1)] {
        let topic = json!({ "name": name, "partitions": partitions, "replication_factor": replicas });
        assert_eq!(send(http(other), "POST /api/v1/topics", topic).await.0, 201);
    }
    *locked(&devices[index].latency) = Duration::from_millis(700);
    let load = async {
        loop {
            produce(other, 0, "all").await;
        }
    };
    let checks = async {
        wait_for_condition(slow, other, "broker-slow", "a write to the disk took").await;
        assert!(slow.get("/health").await.1.contains("it takes them back in "));
        // The broker keeps only the partition that has no other replica.
        wait_for(other, "/api/v1/cluster", |body| {
            body["controller_id"] != id && body["brokers"][index]["leaders"] == 1
        })
        .await;
        for partition in 0..3 {
            let record = json!({ "topic": "single", "partition": partition, "value": "v" });
            assert_eq!(send(http(slow), "POST /api/v1/messages", record).await.0, 200);
        }
        let transfer = run(other, &format!("partition transfer-leader t/0 --to {id}"), "").await;
        assert!(String::from_utf8_lossy(&transfer.stderr).contains("is slow"), "{transfer:?}");
        assert_clients_are_sent_away(&brokers, index).await;
    };
    tokio::select! {
        _ = load => {}
        () = Box::pin(checks) => {}
    }
    *locked(&devices[index].latency) = Duration::ZERO;
    // The topic with one replica keeps its warning.
    let is_recovered = |body: &serde_json::Value| {
        body["conditions"]
            .as_array()
            .is_some_and(|all| all.iter().all(|found| found["kind"] == "zone-dependency"))
    };
    wait_for(slow, "/api/v1/cluster/health", is_recovered).await;
    wait_for(other, "/api/v1/cluster", |body| body["brokers"][index]["leaders"].as_u64() > Some(1)).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn partitions_that_need_the_vote_of_a_demoted_broker_stay_available() {
    let (brokers, devices) = start_cluster(true).await;
    let topic = json!({ "name": "pairs", "partitions": 3, "replication_factor": 2 });
    assert_eq!(send(http(&brokers[1]), "POST /api/v1/topics", topic).await.0, 201);
    wait_for(&brokers[1], "/api/v1/cluster", |body| body["brokers"][0]["leaders"] == 2).await;
    *locked(&devices[0].latency) = Duration::from_millis(700);
    let write_pairs = async || {
        for partition in 0..3 {
            let record = json!({ "topic": "pairs", "partition": partition, "value": "v" });
            assert_eq!(send(http(&brokers[1]), "POST /api/v1/messages", record).await.0, 200);
        }
    };
    let leaderships =
        async || get(http(&brokers[1]), "/api/v1/cluster").await.1["brokers"][0]["leaders"].clone();
    poll_until(
        async || {
            write_pairs().await;
            leaderships().await
        },
        |count| *count != 2,
    )
    .await;
    write_pairs().await;
    assert_eq!(leaderships().await, 1);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn controller_with_a_full_disk_transfers_its_leadership() {
    let (brokers, devices) = start_cluster(false).await;
    let id = get(http(&brokers[0]), "/api/v1/cluster").await.1["controller_id"].as_u64().unwrap();
    let disk = &devices[usize::try_from(id - 1).unwrap()].disk;
    disk.set_capacity(disk.bytes_used() + disk.bytes_used() / 40);
    wait_for(&brokers[0], "/api/v1/cluster", |body| {
        body["controller_id"].as_u64().is_some_and(|new| new != id)
    })
    .await;
}

async fn assert_clients_are_sent_away(brokers: &[TestBroker], slow_index: usize) {
    const END_TXN: i16 = 26;
    const NOT_COORDINATOR: [u8; 2] = [0, 16];
    const NOT_LEADER_OR_FOLLOWER: i16 = 6;
    let (slow, rack) = (&brokers[slow_index], format!("zone-{}", slow_index + 1));
    for (index, broker) in brokers.iter().enumerate() {
        let (status, head, _) = call(http(broker), "GET /health/live", "", "").await;
        assert_eq!((status, head.contains("altair-impaired: true")), (200, index == slow_index));
        let error = if index == slow_index { NOT_LEADER_OR_FOLLOWER } else { 0 };
        follower_fetch::wait_for_outcome(broker, &rack, (error, -1, false)).await;
    }
    let request = [&encode_string("transfers")[..], &[0; 10], &[1]].concat();
    poll_until(
        async || RawKafkaClient::connect(slow).await.call(END_TXN, 0, &request).await,
        |response| response.ends_with(&NOT_COORDINATOR),
    )
    .await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn setting_turns_off_demotion() {
    let (brokers, devices) = start_cluster(false).await;
    devices[0].set_hanging(true);
    produce(&brokers[1], 0, "none").await;
    // A demotion would have come before the withdrawal.
    wait_for_condition(&brokers[0], &brokers[1], "disk-failing", "has given up its leaderships").await;
    devices[0].set_hanging(false);
    let health =
        wait_for(&brokers[0], "/health", |body| !body["conditions"].to_string().contains("disk-failing"))
            .await;
    assert!(!health.to_string().contains("broker-slow"), "{health}");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn scrub_ends_with_the_reason_if_it_waits_for_a_disk() {
    let (brokers, devices) = start_cluster(true).await;
    devices.iter().for_each(|device| device.set_hanging(true));
    produce(&brokers[0], 0, "none").await;
    let id = send(http(&brokers[0]), "POST /api/v1/scrubs", json!({})).await.1["id"].clone();
    let report =
        wait_for(&brokers[0], &format!("/api/v1/scrubs/{id}"), |body| body["running"] == false).await;
    assert!(report.to_string().contains("cannot continue while the disk hangs"), "{report}");
    devices.iter().for_each(|device| device.set_hanging(false));
}
