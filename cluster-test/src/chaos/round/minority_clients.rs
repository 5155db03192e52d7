//! Clients that can reach only the minority side of a network partition. None of their `acks=all` writes may
//! be acknowledged while the partition lasts.

use std::collections::BTreeSet;
use std::ops::Range;
use std::sync::Arc;
use std::time::Duration;

use anyhow::{Context, Result};
use client::{ClientConfig, ProducerConfig};
use tokio::task::JoinSet;
use tokio_util::sync::CancellationToken;
use verify::history::{CallOutcome, History, HistoryRecorder, Op};
use verify::workload::{PartitioningStrategy, Workload, WorkloadSpec, WorkloadTopic, WriterSpec};

/// Delivery timeout of these writes. It is short, so that several writes are attempted while the network is
/// partitioned.
const DELIVERY_TIMEOUT_MS: u32 = 1_500;
/// Maximum time for these clients to finish after they are stopped.
const SHUTDOWN_TIMEOUT: Duration = Duration::from_secs(2);

/// The running clients on the minority side of a network partition.
#[derive(Debug)]
pub(super) struct MinoritySideClients {
    writes: MinoritySideWriteFilter,
    stop: CancellationToken,
    task: JoinSet<()>,
}

/// Identifies the writes that were attempted on the minority side of a network partition.
#[derive(Debug, Clone)]
pub(super) struct MinoritySideWriteFilter {
    brokers: BTreeSet<u32>,
    /// The topic partitions for which these brokers do not hold a majority of the replicas.
    partitions: BTreeSet<u32>,
    workers: Range<u32>,
    /// Time until which the network partition was certainly in effect, in nanoseconds since the start of the
    /// round.
    until_ns: u64,
}

impl MinoritySideClients {
    /// Starts one writer for each of `partitions`, with a client that can reach only the minority side. The
    /// producers are not idempotent, because allocating a producer ID requires a majority.
    pub(super) fn start(
        client: ClientConfig,
        topic: WorkloadTopic,
        (brokers, partitions): (BTreeSet<u32>, BTreeSet<u32>),
        first_worker: u32,
        recorder: HistoryRecorder,
    ) -> Result<Self> {
        let writer = |partition: &u32| WriterSpec {
            producer: ProducerConfig {
                idempotent: Some(false),
                delivery_timeout_ms: DELIVERY_TIMEOUT_MS,
                max_block_ms: DELIVERY_TIMEOUT_MS,
                ..ProducerConfig::default()
            },
            partitioning: PartitioningStrategy::Pinned(*partition),
            interval: Duration::from_millis(50),
            ..WriterSpec::default()
        };
        let clients =
            Arc::new(move |worker: u32| ClientConfig { random_seed: Some(worker.into()), ..client.clone() });
        let mut spec = WorkloadSpec::new(u64::from(first_worker), clients, vec![topic]);
        spec.first_worker = first_worker;
        spec.writers = partitions.iter().map(writer).collect();
        spec.readers.clear();
        spec.observers.clear();
        spec.shutdown_timeout = SHUTDOWN_TIMEOUT;
        let workers = first_worker..first_worker + spec.workers();
        let workload =
            Workload::new(spec, recorder).context("failed to start the clients on the minority side")?;
        let (stop, mut task) = (CancellationToken::new(), JoinSet::new());
        let stopped = stop.clone();
        task.spawn(async move {
            workload.run(stopped).await;
        });
        let writes = MinoritySideWriteFilter { brokers, partitions, workers, until_ns: u64::MAX };
        Ok(Self { writes, stop, task })
    }

    /// Records that the network partition is about to be healed. Later acknowledgements are legitimate.
    pub(super) fn mark_healed(&mut self, now_ns: u64) {
        self.writes.until_ns = now_ns;
    }

    /// Stops the clients and returns their writes.
    pub(super) async fn finish(self) -> MinoritySideWriteFilter {
        self.stop.cancel();
        self.task.join_all().await;
        self.writes
    }
}

impl MinoritySideWriteFilter {
    /// Returns the first worker ID that these clients did not use.
    pub(super) fn next_worker(&self) -> u32 {
        self.workers.end
    }

    /// Returns the number of attempted writes, and a finding for each write that was acknowledged while the
    /// network was partitioned.
    pub(super) fn check(&self, history: &History) -> (u64, Vec<String>) {
        let mut attempted = 0;
        let mut findings = Vec::new();
        for call in history.calls.iter().filter(|call| self.workers.contains(&call.worker)) {
            let Op::Send(send) = &call.op else { continue };
            if !self.partitions.contains(&send.part) || call.invoked.t >= self.until_ns {
                continue;
            }
            attempted += 1;
            let acked = matches!(call.outcome, CallOutcome::Ok(_))
                && call.completed.is_some_and(|at| at.t < self.until_ns);
            if acked {
                findings.push(format!(
                    "minority-ack: call {} to partition {} was acknowledged with acks=all by brokers \
                         {:?}, which were cut off from the majority",
                    history.call_name(call),
                    send.part,
                    self.brokers
                ));
            }
        }
        (attempted, findings)
    }
}

#[cfg(test)]
mod tests {
    use verify::history::{AckLevel, Response, SendCall, SendResponse, value};

    use super::*;

    /// Builds a history with one write by `worker` to `partition`, acknowledged at time `acked_at`.
    fn history_with_ack(worker: u32, partition: u32, acked_at: u64) -> History {
        let now = Arc::new(std::sync::atomic::AtomicU64::new(10));
        let clock = Arc::clone(&now);
        let recorder =
            HistoryRecorder::memory(Arc::new(move || clock.load(std::sync::atomic::Ordering::Relaxed)));
        let (producer, vals) = (u64::from(worker), vec![value(worker, 0)]);
        let send = SendCall {
            topic: "t".into(),
            part: partition,
            producer,
            idem: false,
            acks: AckLevel::All,
            seq: 0,
            vals,
        };
        let call = recorder.invoke(worker, Op::Send(send));
        now.store(acked_at, std::sync::atomic::Ordering::Relaxed);
        recorder.ok(call, Response::Send(SendResponse { off: vec![0], ..SendResponse::default() }));
        recorder.history().unwrap()
    }

    #[test]
    fn ack_from_the_minority_side_is_a_finding() {
        let writes = MinoritySideWriteFilter {
            brokers: [2].into(),
            partitions: [1].into(),
            workers: 100..103,
            until_ns: 500,
        };
        let (attempted, findings) = writes.check(&history_with_ack(101, 1, 400));
        assert_eq!((attempted, findings.len()), (1, 1));
        assert!(findings[0].contains("partition 1") && findings[0].contains("{2}"), "{findings:?}");
    }

    #[test]
    fn acks_after_healing_or_for_other_clients_or_partitions_are_not_findings() {
        let writes = MinoritySideWriteFilter {
            brokers: [2].into(),
            partitions: [1].into(),
            workers: 100..103,
            until_ns: 500,
        };
        for (worker, partition, acked_at) in [(101, 1, 600), (7, 1, 400), (101, 0, 400)] {
            assert!(
                writes.check(&history_with_ack(worker, partition, acked_at)).1.is_empty(),
                "{worker} {partition} {acked_at}"
            );
        }
    }
}
