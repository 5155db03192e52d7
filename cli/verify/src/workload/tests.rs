//! Tests of workloads without a cluster: every call gets an outcome, no worker exits early, and the same seed
//! produces the same history.

use std::io;
use std::sync::Arc;
use std::time::Duration;

use client::{ByteStream, ClientConfig, Clock, Connect};
use futures::FutureExt;
use futures::future::BoxFuture;
use tokio::time::Instant;
use tokio_util::sync::CancellationToken;

use super::*;
use crate::history::{CallOutcome, History, Op};

/// A connector that refuses every connection.
#[derive(Debug)]
struct RefusingConnector;

impl Connect for RefusingConnector {
    fn connect(&self, _address: &str) -> BoxFuture<'static, io::Result<Box<dyn ByteStream>>> {
        futures::future::ready(Err(io::ErrorKind::ConnectionRefused.into())).boxed()
    }
}

fn spec(seed: u64) -> WorkloadSpec {
    let clients = Arc::new(|worker| ClientConfig {
        connect: Arc::new(RefusingConnector),
        random_seed: Some(u64::from(worker)),
        clock: Clock::from_fn(|| 0),
        ..ClientConfig::default()
    });
    let mut spec = WorkloadSpec::new(seed, clients, vec![WorkloadTopic::new("t", 2)]);
    for writer in &mut spec.writers {
        writer.producer.max_block_ms = 3_000;
        writer.partitioning = PartitioningStrategy::Random;
    }
    spec
}

async fn run(spec: WorkloadSpec, duration: Duration) -> (History, WorkloadProgressSnapshot) {
    let started = Instant::now();
    let clock = move || u64::try_from(started.elapsed().as_nanos()).unwrap();
    let recorder = HistoryRecorder::memory(Arc::new(clock));
    let stop = CancellationToken::new();
    let workload = Workload::new(spec, recorder.clone()).unwrap();
    let stop_handle = stop.clone();
    let (progress, ()) = tokio::join!(workload.run(stop), async move {
        tokio::time::sleep(duration).await;
        stop_handle.cancel();
    });
    (recorder.history().unwrap(), progress)
}

#[tokio::test(start_paused = true)]
async fn sends_fail_definitely_and_writers_keep_running_without_a_cluster() {
    let (history, progress) = run(spec(1), Duration::from_secs(60)).await;
    let sends: Vec<_> = history.calls.iter().filter(|call| matches!(call.op, Op::Send(_))).collect();
    assert!(sends.len() >= 2 * 15, "only {} sends in one minute, with 3 s per send", sends.len());
    for call in &sends {
        assert!(matches!(call.outcome, CallOutcome::Fail(_)), "{call:?}");
        assert!(call.completed.is_some());
    }
    assert_eq!(progress.total(|worker| worker.failed), sends.len() as u64);
    assert_eq!(progress.total(|worker| worker.sent), sends.len() as u64);
    assert_eq!(progress.total(|worker| worker.acked), 0);
    assert!(history.calls.iter().all(|call| call.completed.is_some()), "a call was left without an outcome");
}

#[tokio::test(start_paused = true)]
async fn workload_stops_promptly_while_waiting_for_a_cluster() {
    let started = Instant::now();
    run(spec(1), Duration::from_secs(2)).await;
    assert!(started.elapsed() < Duration::from_secs(3), "{:?}", started.elapsed());
}

#[tokio::test(start_paused = true)]
async fn same_seed_produces_the_same_history() {
    let (first, _) = run(spec(7), Duration::from_secs(20)).await;
    let (repeated, _) = run(spec(7), Duration::from_secs(20)).await;
    let (other, _) = run(spec(8), Duration::from_secs(20)).await;
    assert_eq!(first, repeated);
    assert_ne!(first.calls, other.calls);
}

#[tokio::test(start_paused = true)]
async fn pinned_writer_sends_only_to_its_partition() {
    let mut spec = spec(3);
    spec.writers.truncate(1);
    spec.writers[0].partitioning = PartitioningStrategy::Pinned(1);
    let (history, _) = run(spec, Duration::from_secs(20)).await;
    let parts = history.calls.iter().filter_map(|call| match &call.op {
        Op::Send(send) => Some(send.part),
        _ => None,
    });
    let parts: Vec<u32> = parts.collect();
    assert!(parts.len() > 3 && parts.iter().all(|part| *part == 1), "{parts:?}");
}

#[tokio::test(start_paused = true)]
async fn final_read_fails_in_bounded_time_without_a_cluster() {
    let recorder = HistoryRecorder::memory(Arc::new(|| 0));
    let client = ClientConfig { connect: Arc::new(RefusingConnector), ..ClientConfig::default() };
    let spec = FinalReadSpec {
        catch_up_timeout: Duration::from_secs(5),
        ..FinalReadSpec::new(client, vec![WorkloadTopic::new("t", 1)])
    };
    let started = Instant::now();
    assert!(final_read(&spec, &recorder).await.is_err());
    assert!(started.elapsed() < Duration::from_secs(60), "{:?}", started.elapsed());
}

#[test]
fn invalid_spec_reports_every_problem() {
    let clients = Arc::new(|_| ClientConfig::new(["nowhere"]));
    let mut spec = WorkloadSpec::new(1, clients, Vec::new());
    spec.writers[0].max_in_flight = 0;
    spec.writers[1].partitioning = PartitioningStrategy::Keyed(0);
    spec.writers.push(WriterSpec { partitioning: PartitioningStrategy::Pinned(0), ..WriterSpec::default() });
    let problems = Workload::new(spec, HistoryRecorder::memory(Arc::new(|| 0))).unwrap_err().to_string();
    for fragment in
        ["at least one topic", "in-flight", "one key", "a pinned writer", "`nowhere` is not host:port"]
    {
        assert!(problems.contains(fragment), "{fragment} in {problems}");
    }
}
