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
use verify::history::{History, Op, Outcome, Recorder};
use verify::workload::{Placement, TopicTarget, Workload, WorkloadSpec, WriterSpec};

/// Delivery timeout of these writes. It is short, so that several writes are attempted while the network is
/// partitioned.
const GIVE_UP_MS: u32 = 1_500;
/// Maximum time for these clients to finish after they are stopped.
const SETTLE: Duration = Duration::from_secs(2);

/// The running clients on the minority side of a network partition.
#[derive(Debug)]
pub(super) struct IsolatedClients {
    alone: MinorityWrites,
    stop: CancellationToken,
    task: JoinSet<()>,
}

/// Identifies the writes that were attempted on the minority side of a network partition.
#[derive(Debug, Clone)]
pub(super) struct MinorityWrites {
    side: BTreeSet<u32>,
    /// The topic partitions for which these brokers do not hold a majority of the replicas.
    parts: BTreeSet<u32>,
    workers: Range<u32>,
    /// Time until which the network partition was certainly in effect, in nanoseconds since the start of the
    /// round.
    until_ns: u64,
}

impl IsolatedClients {
    /// Starts one writer for each of `partitions`, with a client that can reach only the minority side. The
    /// producers are not idempotent, because allocating a producer ID requires a majority.
    pub(super) fn start(
        client: ClientConfig,
        topic: TopicTarget,
        (side, parts): (BTreeSet<u32>, BTreeSet<u32>),
        first_worker: u32,
        recorder: Recorder,
    ) -> Result<Self> {
        let writer = |part: &u32| WriterSpec {
            producer: ProducerConfig {
                idempotent: Some(false),
                delivery_timeout_ms: GIVE_UP_MS,
                max_block_ms: GIVE_UP_MS,
                ..ProducerConfig::default()
            },
            placement: Placement::Pinned(*part),
            pace: Duration::from_millis(50),
            ..WriterSpec::default()
        };
        let clients =
            Arc::new(move |worker: u32| ClientConfig { random_seed: Some(worker.into()), ..client.clone() });
        let mut spec = WorkloadSpec::new(u64::from(first_worker), clients, vec![topic]);
        spec.first_worker = first_worker;
        spec.writers = parts.iter().map(writer).collect();
        spec.readers.clear();
        spec.observers.clear();
        spec.settle = SETTLE;
        let workers = first_worker..first_worker + spec.workers();
        let workload =
            Workload::new(spec, recorder).context("failed to start the clients on the minority side")?;
        let (stop, mut task) = (CancellationToken::new(), JoinSet::new());
        let stopped = stop.clone();
        task.spawn(async move {
            workload.run(stopped).await;
        });
        let alone = MinorityWrites { side, parts, workers, until_ns: u64::MAX };
        Ok(Self { alone, stop, task })
    }

    /// Records that the network partition is about to be healed. Later acknowledgements are legitimate.
    pub(super) fn mended(&mut self, now_ns: u64) {
        self.alone.until_ns = now_ns;
    }

    /// Stops the clients and returns their writes.
    pub(super) async fn finish(self) -> MinorityWrites {
        self.stop.cancel();
        self.task.join_all().await;
        self.alone
    }
}

impl MinorityWrites {
    /// Returns the first worker ID that these clients did not use.
    pub(super) fn next_worker(&self) -> u32 {
        self.workers.end
    }

    /// Returns the number of attempted writes, and a finding for each write that was acknowledged while the
    /// network was partitioned.
    pub(super) fn judge(&self, history: &History) -> (u64, Vec<String>) {
        let mut tried = 0;
        let mut findings = Vec::new();
        for call in history.calls.iter().filter(|call| self.workers.contains(&call.worker)) {
            let Op::Send(send) = &call.op else { continue };
            if !self.parts.contains(&send.part) || call.invoked.t >= self.until_ns {
                continue;
            }
            tried += 1;
            let acked = matches!(call.outcome, Outcome::Ok(_))
                && call.completed.is_some_and(|at| at.t < self.until_ns);
            if acked {
                findings.push(format!(
                    "minority-ack: call {} to partition {} was acknowledged with acks=all by brokers \
                         {:?}, which were cut off from the majority",
                    history.call_name(call),
                    send.part,
                    self.side
                ));
            }
        }
        (tried, findings)
    }
}

#[cfg(test)]
mod tests {
    use verify::history::{AckLevel, Answer, Send, SendAnswer, value};

    use super::*;

    /// Builds a history with one write by `worker` to `partition`, acknowledged at time `acked_at`.
    fn acked(worker: u32, part: u32, at: u64) -> History {
        let now = Arc::new(std::sync::atomic::AtomicU64::new(10));
        let clock = Arc::clone(&now);
        let recorder = Recorder::memory(Arc::new(move || clock.load(std::sync::atomic::Ordering::Relaxed)));
        let (producer, vals) = (u64::from(worker), vec![value(worker, 0)]);
        let send = Send { topic: "t".into(), part, producer, idem: false, acks: AckLevel::All, seq: 0, vals };
        let call = recorder.invoke(worker, Op::Send(send));
        now.store(at, std::sync::atomic::Ordering::Relaxed);
        recorder.ok(call, Answer::Send(SendAnswer { off: vec![0], ..SendAnswer::default() }));
        recorder.history().unwrap()
    }

    #[test]
    fn an_ack_by_a_side_that_was_alone_is_found() {
        let alone = MinorityWrites { side: [2].into(), parts: [1].into(), workers: 100..103, until_ns: 500 };
        let (tried, findings) = alone.judge(&acked(101, 1, 400));
        assert_eq!((tried, findings.len()), (1, 1));
        assert!(findings[0].contains("partition 1") && findings[0].contains("{2}"), "{findings:?}");
    }

    #[test]
    fn acks_after_the_mend_of_other_clients_and_of_other_partitions_are_fine() {
        let alone = MinorityWrites { side: [2].into(), parts: [1].into(), workers: 100..103, until_ns: 500 };
        for (worker, part, at) in [(101, 1, 600), (7, 1, 400), (101, 0, 400)] {
            assert!(alone.judge(&acked(worker, part, at)).1.is_empty(), "{worker} {part} {at}");
        }
    }
}
