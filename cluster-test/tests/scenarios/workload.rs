//! Runs the workload that all test harnesses share against real brokers, and checks that its history matches
//! the data in the cluster.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use anyhow::{Context, Result};
use client::{Acks, ClientConfig, ProducerConfig};
use cluster_test::harness::{TestCluster, eventually};
use tokio::time::Instant;
use tokio_util::sync::CancellationToken;
use verify::history::{AckLevel, CallOutcome, History, HistoryRecorder, Op, Response};
use verify::workload::{
    FinalReadSpec, PartitioningStrategy, ProgressCountersHandle, Workload, WorkloadProgressSnapshot,
    WorkloadSpec, WorkloadTopic, WriterSpec, final_read,
};

const TIMEOUT: Duration = Duration::from_secs(30);

fn workload_spec(bootstrap: Vec<String>, topics: Vec<WorkloadTopic>) -> WorkloadSpec {
    let clients = Arc::new(move |worker| ClientConfig {
        random_seed: Some(u64::from(worker)),
        ..ClientConfig::new(bootstrap.clone())
    });
    let mut spec = WorkloadSpec::new(11, clients, topics);
    let writer_with_acks = |acks| WriterSpec {
        producer: ProducerConfig { acks, ..WriterSpec::default().producer },
        partitioning: PartitioningStrategy::Random,
        ..WriterSpec::default()
    };
    spec.writers[0].restart_after = Some(150);
    spec.writers[1].partitioning = PartitioningStrategy::Keyed(20);
    spec.writers.extend([writer_with_acks(Acks::Leader), writer_with_acks(Acks::None)]);
    spec
}

async fn wait_for_progress(progress: &ProgressCountersHandle) -> Result<()> {
    let before = progress.snapshot();
    let has_progressed = |current: &WorkloadProgressSnapshot| {
        current.idle_workers(&before).is_empty() && current.idle_partitions(&before).is_empty()
    };
    eventually("progress of every worker and partition", TIMEOUT, || async {
        has_progressed(&progress.snapshot()).then_some(())
    })
    .await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn workload_survives_a_leader_failure_and_all_replicas_hold_acked_records() -> Result<()> {
    let mut cluster = TestCluster::start(3).await?;
    let client = cluster.client().await?;
    cluster.create_topic(&client, "orders", 3, 3).await?;
    let topics = vec![WorkloadTopic::new("orders", 3)];
    let started_at = Instant::now();
    let recorder = HistoryRecorder::memory(Arc::new(move || {
        u64::try_from(started_at.elapsed().as_nanos()).unwrap_or(u64::MAX)
    }));
    let workload =
        Workload::new(workload_spec(cluster.brokers.bootstrap(), topics.clone()), recorder.clone())?;
    let (progress, stop) = (workload.progress(), CancellationToken::new());
    let faults = async {
        wait_for_progress(&progress).await?;
        let victim = cluster.wait_for_leader(&client, "orders", 0, None).await?;
        cluster.brokers.kill(victim).await?;
        wait_for_progress(&progress).await.context("with one broker down")?;
        cluster.restart(victim).await?;
        wait_for_progress(&progress).await.context("after the broker restarted")?;
        eventually("enough committed records for the check", TIMEOUT, || async {
            let current = progress.snapshot();
            (current.partitions.values().map(|partition| partition.acked).sum::<u64>() > 100).then_some(())
        })
        .await
    };
    let inject_faults_then_stop = async {
        let outcome = faults.await;
        stop.cancel();
        outcome
    };
    let (_, faults) = tokio::join!(workload.run(stop.clone()), inject_faults_then_stop);
    faults?;

    let spec = FinalReadSpec::new(ClientConfig::new(cluster.brokers.bootstrap()), topics);
    let read = final_read(&spec, &recorder).await?;
    assert!(read.problems.is_empty(), "{:?}", read.problems);
    assert_eq!(read.replicas, 9);
    assert_replicas_hold_acked_records(&recorder.history()?);
    Ok(())
}

/// Checks that every committed record is at its offset on every replica, and that all replicas are identical.
fn assert_replicas_hold_acked_records(history: &History) {
    let mut contents = BTreeMap::new();
    let mut committed = Vec::new();
    let mut polled = BTreeSet::new();
    for call in &history.calls {
        match (&call.op, &call.outcome) {
            (Op::FinalRead(op), CallOutcome::Ok(Response::FinalRead(read))) => {
                contents.insert((op.part, op.replica), read);
            }
            (Op::Send(op), CallOutcome::Ok(Response::Send(receipt))) if op.acks == AckLevel::All => {
                committed.push((op.part, receipt.off[0], op.vals[0]));
            }
            (Op::Poll(_), CallOutcome::Ok(Response::Poll(response))) => {
                let records = response.parts.iter().flat_map(|part| part.recs.iter());
                polled.extend(records.map(|(_, value)| *value));
            }
            _ => {}
        }
    }
    assert!(committed.len() > 50);
    for (part, offset, value) in &committed {
        for (_, read) in contents.range((*part, 0)..(*part + 1, 0)) {
            let found = read.recs.iter().find(|record| record.off == *offset).map(|record| record.val);
            assert_eq!(found, Some(*value), "partition {part}, offset {offset}");
        }
    }
    for part in 0..3 {
        let replicas: Vec<_> = contents.range((part, 0)..(part + 1, 0)).collect();
        assert_eq!(replicas.len(), 3);
        assert!(
            replicas.windows(2).all(|pair| pair[0].1 == pair[1].1),
            "the replicas of partition {part} differ"
        );
    }
    let seen = committed.iter().filter(|(_, _, value)| polled.contains(value)).count();
    assert!(seen > 0, "the consumers read none of the {} committed records", committed.len());
}
