//! Tests of the Rust SDK's worker against a single broker, for behaviour that the conformance suite in
//! `cluster-test/workers` cannot observe.

use std::sync::{Arc, Mutex};
use std::time::Duration;

use client::{
    Client, ClientConfig, ClientError, NewQueue, ProducerConfig, ProducerRecord, QueueRecord, QueueWorker,
};
use futures::FutureExt as _;
use futures::future::BoxFuture;
use tokio::sync::Semaphore;
use tokio::time::timeout;
use wire::pb;

use crate::support::{TEST_TIMEOUT, TestBroker, poll_until, start};

/// Starts a broker with the topic `dead`, and a topic and a queue for each name.
async fn start_with_queues(names: &[&str], configure: fn(NewQueue) -> NewQueue) -> (TestBroker, Client) {
    let broker = start().await;
    let client =
        Client::connect(ClientConfig::new([broker.node.addresses().grpc.to_string()])).await.unwrap();
    broker.topic("dead", 1).await;
    for name in names {
        broker.topic(name, 1).await;
        let queue =
            NewQueue::new(*name).topic(*name).backoff(Duration::from_millis(1)..=Duration::from_millis(1));
        client.queues().create_queue(configure(queue)).await.unwrap();
    }
    (broker, client)
}

/// Writes records with the same key.
async fn send(client: &Client, topic: &str, count: usize) {
    let producer = client.producer(ProducerConfig::default()).unwrap();
    for _ in 0..count {
        // Any send failure is reported by `close`.
        drop(producer.send(ProducerRecord::new(topic, "job").key("a")).await.unwrap());
    }
    producer.close().await.unwrap();
}

async fn describe(client: &Client, queue: &str) -> pb::QueueDescription {
    client.queues().describe_queue(pb::DescribeQueueRequest { name: queue.into() }).await.unwrap()
}

async fn wait_until_empty(client: &Client, queues: &[&str]) {
    for queue in queues {
        poll_until(async || describe(client, queue).await.open, |open| *open == 0).await;
    }
}

/// Runs `work` until `check` has completed. `run_until` cannot take a check itself, because it is not `Send`.
async fn work_during<F: Future<Output = Result<(), ClientError>>>(
    check: impl Future<Output = ()>,
    work: impl FnOnce(BoxFuture<'static, ()>) -> F,
) {
    let (stop, stopped) = tokio::sync::oneshot::channel::<()>();
    let work = timeout(TEST_TIMEOUT, work(stopped.map(drop).boxed()));
    let (result, ()) = tokio::join!(work, check.map(|()| drop(stop)));
    result.unwrap().unwrap();
}

#[tokio::test]
async fn invalid_options_fail_at_once() {
    let (broker, client) = start_with_queues(&[], |queue| queue).await;
    let problem = async |worker: QueueWorker| match worker.run(|_| async {}).await {
        Err(ClientError::Config(problems)) => problems.to_string(),
        other => panic!("{other:?}"),
    };
    assert!(problem(client.queue("a").time_limit(Duration::ZERO)).await.starts_with("time_limit: "));
    assert_eq!(problem(client.queue("a").then("b").then("a")).await, "then: queue `a` is listed twice");
    assert_eq!(problem(client.queue("a").then("")).await, "queue: the name must not be empty");
    assert!(matches!(client.queue("a").then("b").receive().await, Err(ClientError::Config(_))));
    broker.stop().await;
}

#[tokio::test]
async fn worker_runs_last_attempts_concurrently() {
    const QUEUES: [&str; 2] = ["urgent", "bulk"];
    let (broker, client) = start_with_queues(&QUEUES, |queue| queue.dead_letters(2, "dead")).await;
    for queue in QUEUES {
        send(&client, queue, 1).await;
        let record = client.queue(queue).receive().await.unwrap().remove(0);
        assert!(!record.is_last_attempt());
        record.fail("once").await.unwrap();
    }
    let (events, gate) = (Arc::new(Mutex::new(Vec::new())), Arc::new(Semaphore::new(0)));
    let handler = {
        let (events, gate) = (Arc::clone(&events), Arc::clone(&gate));
        move |record: QueueRecord| {
            events.lock().unwrap().push((record.queue().to_owned(), record.is_last_attempt()));
            let gate = Arc::clone(&gate);
            async move { drop(gate.acquire().await) }
        }
    };
    let check = async {
        poll_until(async || events.lock().unwrap().len(), |started| *started == 2).await;
        gate.add_permits(2);
        wait_until_empty(&client, &QUEUES).await;
    };
    let worker = client.queue("urgent").then("bulk").parallel(4);
    work_during(check, |stop| worker.run_until(handler, stop)).await;
    events.lock().unwrap().sort();
    assert_eq!(*events.lock().unwrap(), [("bulk".to_owned(), true), ("urgent".to_owned(), true)]);
    broker.stop().await;
}

#[tokio::test]
async fn slow_handlers_get_no_records_that_they_would_release() {
    let run = async |configure: fn(NewQueue) -> NewQueue, parallel| {
        let (broker, client) = start_with_queues(&["slow"], configure).await;
        send(&client, "slow", 3).await;
        let attempts = Arc::new(Mutex::new(Vec::new()));
        let seen = Arc::clone(&attempts);
        let handler = move |record: QueueRecord| {
            seen.lock().unwrap().push(record.attempt());
            tokio::time::sleep(Duration::from_millis(1_300))
        };
        let worker = client.queue("slow").parallel(parallel);
        work_during(wait_until_empty(&client, &["slow"]), |stop| worker.run_until(handler, stop)).await;
        assert_eq!(*attempts.lock().unwrap(), [1, 1, 1]);
        broker.stop().await;
    };
    tokio::join!(Box::pin(run(|queue| queue, 1)), Box::pin(run(NewQueue::keyed, 4)));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn handler_that_blocks_its_thread_fails_at_the_limit_and_does_not_delay_a_stop() {
    check_blocked_handler::<1>("time limit of 200ms exceeded").await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn handler_that_keeps_blocking_uses_up_the_attempts_of_its_record() {
    check_blocked_handler::<3>("still runs after its time limit").await;
}

async fn check_blocked_handler<const MAX_ATTEMPTS: u32>(reason: &str) {
    let (broker, client) =
        start_with_queues(&["stuck"], |queue| queue.dead_letters(MAX_ATTEMPTS, "dead")).await;
    send(&client, "stuck", 1).await;
    let (unblock, blocked) = std::sync::mpsc::channel::<()>();
    let blocked = Arc::new(Mutex::new(blocked));
    let handler = move |_: QueueRecord| {
        let blocked = Arc::clone(&blocked);
        async move { tokio::task::block_in_place(|| blocked.lock().unwrap().recv()) }
    };
    let worker = client
        .queue("stuck")
        .parallel(if MAX_ATTEMPTS == 1 { 1 } else { 2 })
        .time_limit(Duration::from_millis(200));
    work_during(wait_until_empty(&client, &["stuck"]), |stop| worker.run_until(handler, stop)).await;
    drop(unblock);
    let request = pb::ListDeadLettersRequest { topic: "dead".into(), ..Default::default() };
    let letters = client.queues().list_dead_letters(request).await.unwrap().letters;
    assert!(format!("{letters:?}").contains(reason), "{letters:?}");
    broker.stop().await;
}
