//! Queues in a broker whose memory budget is small.

use std::net::SocketAddr;
use std::sync::Arc;

use broker::frontends::frontends;
use disk::faulty::FaultyDisk;
use engine::runtime::{Clock, Env, MemoryBudget, MemoryUse, TcpNet};
use serde_json::{Value, json};

use super::job_fixture::{act, column, finish, read_topic, wait_for_backlog};
use super::rest::{durable_config, post, produce, receive, restart, wait_for};
use crate::support::cli::{run, run_ok};
use crate::support::rest::{get, http};
use crate::support::{TestBroker, environment, poll_until, start_in, start_with};

/// Queues get 1.25 MiB of this, which is enough for about 3,000 leased or blocked records.
const BROKER_BYTES: u64 = 8 << 20;

async fn start_small(disk: Arc<dyn disk::Disk>) -> (TestBroker, MemoryBudget) {
    let (config, memory) = (durable_config(), MemoryBudget::new(BROKER_BYTES, 64 << 20));
    let env = Env { memory: memory.clone(), ..environment(disk, Clock::system(), Arc::new(TcpNet)) };
    (Box::pin(start_in(frontends(&config), config, env)).await.unwrap(), memory)
}

/// Creates a topic with one partition, and a queue of the same name whose backoff outlasts the test.
async fn create_queue(broker: &TestBroker, name: &str, options: &str) {
    broker.topic(name, 1).await;
    run_ok(broker, format!("queue create {name} --topic {name} --backoff 20m..1h {options}").trim_end())
        .await;
}

async fn fail(address: SocketAddr, queue: &str, jobs: &[Value], reason: &str) {
    post(
        address,
        &format!("queues/{queue}/settle"),
        json!({"failed": column(jobs, "lease"), "reason": reason}),
    )
    .await;
}

async fn stdout(broker: &TestBroker, args: &str) -> String {
    String::from_utf8(run(broker, args, "").await.stdout).unwrap()
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn failed_jobs_fit_into_the_budget_and_block_no_job_before_or_after_a_restart() {
    const JOBS: usize = 10_000;
    let (broker, memory) = start_small(Arc::new(FaultyDisk::without_crashes())).await;
    let address = http(&broker);
    create_queue(&broker, "q", "").await;
    for round in 0..JOBS / 500 {
        produce(address, "q", &["failing"; 500]).await;
        fail(address, "q", &receive(address, "q", 500).await, &format!("{round:01000}")).await;
    }
    produce(address, "q", &["healthy"]).await;
    assert_eq!(finish(address, "q", 1).await, ["healthy"]);
    let used = memory.used(MemoryUse::QueueState);
    assert!((JOBS * 10..JOBS * 48).contains(&used), "{used}");

    let disk = broker.disk.clone();
    broker.stop().await;
    let (broker, memory) = start_small(disk).await;
    let address = http(&broker);
    wait_for_backlog(address, "q", JOBS as u64).await;
    assert!(memory.used(MemoryUse::QueueState) > JOBS * 4, "the ack state should be charged");
    produce(address, "q", &["healthy"]).await;
    assert_eq!(finish(address, "q", 1).await, ["healthy"]);
    assert!(memory.used(MemoryUse::QueueState) < JOBS * 48);
    assert_eq!(act(address, "q", "retry", &["q/0@7"]).await, ["retried"]);
    assert_eq!(column(&receive(address, "q", 1).await, "attempt"), [2]);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn blocked_key_stops_only_its_queue_and_is_reported_until_it_is_freed() {
    let (broker, memory) = start_small(Arc::new(FaultyDisk::without_crashes())).await;
    let address = http(&broker);
    create_queue(&broker, "keyed", "--mode keyed-queue").await;
    create_queue(&broker, "other", "").await;
    produce(address, "keyed", &["stuck"; 1_000]).await;
    produce(address, "keyed", &["free"]).await;
    fail(address, "keyed", &receive(address, "keyed", 1).await, "down").await;
    let queue =
        wait_for(address, "queues/keyed", |queue| queue["memory_limited_records"].as_u64() > Some(0)).await;
    let untried = &queue["memory_limited_records"];
    assert!(
        stdout(&broker, "queue describe keyed").await.contains(&format!("{untried} records never tried"))
    );
    let explanation = stdout(&broker, "explain queue keyed").await;
    assert!(
        explanation.contains("memory limit for queues") && explanation.contains("never tried"),
        "{explanation}"
    );
    let mut workers = tokio::task::JoinSet::new();
    workers.spawn(finish(address, "keyed", 1));
    let is_reported = async || stdout(&broker, "cluster health").await.contains("memory for queues");
    poll_until(is_reported, |is_reported| *is_reported).await;

    let mut rest = memory.reservation(MemoryUse::QueueState);
    rest.resize(8 << 20);
    let mut read_ahead = memory.reservation(MemoryUse::QueueReadAhead);
    read_ahead.resize(8 << 20);
    post(
        address,
        "messages/batch",
        json!({"topic": "other", "messages": [{"value": "later", "delay": "1s"}]}),
    )
    .await;
    assert_eq!(finish(address, "other", 1).await, ["later"]);
    drop((rest, read_ahead));

    let positions: Vec<_> = (0..1_000).rev().map(|offset| format!("keyed/0@{offset}")).collect();
    for chunk in positions.chunks(100) {
        act(address, "keyed", "cancel", &chunk.iter().map(String::as_str).collect::<Vec<_>>()).await;
    }
    assert_eq!(workers.join_next().await.unwrap().unwrap(), ["free"]);
    poll_until(is_reported, |is_reported| !is_reported).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn waiting_worker_gets_jobs_when_others_release_memory() {
    let (broker, memory) = start_small(Arc::new(FaultyDisk::without_crashes())).await;
    let address = http(&broker);
    create_queue(&broker, "q", "--lease 1h").await;
    produce(address, "q", &["job"; 1_000]).await;
    let mut others = memory.reservation(MemoryUse::QueueState);
    others.resize(8 << 20);
    let mut leased = 0;
    while let page = post(address, "queues/q/receive", json!({"max": 1_000})).await
        && let count @ 1.. = page["messages"].as_array().unwrap().len()
    {
        leased += count;
    }
    assert!((1..1_000).contains(&leased), "{leased}");
    assert_eq!(get(address, "/api/v1/queues/q").await.1["memory_limited_records"], 1_000 - leased);
    let release = async move {
        wait_for(address, "queues/q", |queue| queue["leased_records"] == leased).await;
        drop(others);
    };
    tokio::join!(receive(address, "q", 1_000 - leased), release);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn retry_that_a_new_leader_has_not_read_still_expires() {
    let broker = Box::pin(start_with(durable_config())).await;
    broker.topic("q.dlq", 1).await;
    create_queue(&broker, "q", "--dlq q.dlq").await;
    let (address, messages) = (http(&broker), json!([{"value": "short", "ttl": "4s"}, {"value": "long"}]));
    post(address, "messages/batch", json!({"topic": "q", "messages": messages})).await;
    let jobs = receive(address, "q", 2).await;
    fail(address, "q", &jobs, "down").await;
    let broker = restart(broker).await;
    let address = http(&broker);
    wait_for_backlog(address, "q", 2).await;
    // The delayed record shows that the TTL has passed.
    post(address, "messages/batch", json!({"topic": "q", "messages": [{"value": "clock", "delay": "4s"}]}))
        .await;
    assert_eq!(finish(address, "q", 1).await, ["clock"]);
    act(address, "q", "retry", &["q/0@0", "q/0@1"]).await;
    assert_eq!(finish(address, "q", 1).await, ["long"]);
    assert_eq!(column(&read_topic(address, "q.dlq", 1).await, "value"), ["short"]);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn full_schedule_delivers_a_later_record_that_is_due_sooner_and_recovers() {
    let (broker, memory) = start_small(Arc::new(FaultyDisk::without_crashes())).await;
    let address = http(&broker);
    create_queue(&broker, "q", "").await;
    let mut others = memory.reservation(MemoryUse::QueueState);
    others.resize(8 << 20);
    // The key selects the partition of the schedule.
    let delayed = |value, delay: String| json!({"key": "k", "value": value, "delay": delay});
    let deliver_one = async || {
        let messages = [delayed("sooner", "100ms".to_owned())];
        post(address, "messages/batch", json!({"topic": "q", "messages": messages})).await;
        assert_eq!(finish(address, "q", 1).await, ["sooner"]);
    };
    deliver_one().await;
    // The listing waits until every partition of the schedule has a leader.
    get(address, "/api/v1/schedules").await;
    let reminders = 4_000;
    let messages: Vec<_> = (0..reminders).map(|index| delayed("later", format!("{}m", 60 + index))).collect();
    post(address, "messages/batch", json!({"topic": "q", "messages": messages})).await;
    deliver_one().await;
    let is_reported = async || stdout(&broker, "cluster health").await.contains("only some delayed records");
    poll_until(is_reported, |is_reported| *is_reported).await;

    drop(others);
    poll_until(is_reported, |is_reported| !is_reported).await;
    let is_complete = |page: &Value| page["messages"].as_array().is_some_and(|all| all.len() == reminders);
    wait_for(address, "schedules?limit=10000", is_complete).await;
}
