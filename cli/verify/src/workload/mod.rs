//! A workload of real SDK clients that records every call and its outcome in a history.
//!
//! Writers send unique values, readers poll and seek, observers query offsets and metadata, consumer group
//! members consume and commit, raw writers bypass the SDK's producer, and queue workers receive and settle
//! records. No worker stops because of an error. All random choices derive from one seed and all timing uses
//! `tokio::time`, so a workload behaves the same in a simulation as against real brokers.
//!
//! ```no_run
//! # async fn example(recorder: verify::history::HistoryRecorder) -> Result<(), Box<dyn std::error::Error>> {
//! use std::sync::Arc;
//! use client::ClientConfig;
//! use tokio_util::sync::CancellationToken;
//! use verify::workload::{FinalReadSpec, WorkloadTopic, Workload, WorkloadSpec, final_read};
//!
//! let topics = vec![WorkloadTopic::new("orders", 3)];
//! let clients = Arc::new(|_worker| ClientConfig::new(["127.0.0.1:7400"]));
//! let workload = Workload::new(WorkloadSpec::new(7, clients, topics.clone()), recorder.clone())?;
//! let (progress, stop) = (workload.progress(), CancellationToken::new());
//! // Elsewhere: poll progress.snapshot(), inject faults, and finally call stop.cancel().
//! workload.run(stop).await;
//! let read = final_read(&FinalReadSpec::new(ClientConfig::new(["127.0.0.1:7400"]), topics), &recorder).await?;
//! assert!(read.problems.is_empty());
//! recorder.finish()?;
//! # drop(progress); Ok(())
//! # }
//! ```

mod common_worker_state;
mod final_read;
mod group_member;
mod partition_observer;
mod progress_counters;
mod queue_lifecycle;
mod queue_worker;
mod raw_writer;
mod reader;
mod replica_reader;
mod rng;
mod spec;
mod value_encoding;
mod writer;

use std::sync::Arc;

use tokio::task::JoinSet;
use tokio_util::sync::CancellationToken;

use self::common_worker_state::{CommonWorkerState, WorkloadPartition};
use self::group_member::GroupMember;
use self::partition_observer::OffsetAndLeaderObserver;
use self::queue_worker::QueueWorker;
use self::raw_writer::RawProduceRpcWriter;
use self::reader::PollingReaderWorker;
use self::rng::WorkerRng;
use self::writer::SdkWriterWorker;
use crate::history::HistoryRecorder;

pub use self::final_read::{FinalReadSpec, FinalReadSummary, LaggingOrUnreadableReplica, final_read};
pub use self::group_member::{GroupOrQueueDrainError, drain_group};
pub use self::progress_counters::{
    PartitionProgress, ProgressCountersHandle, WorkerProgress, WorkerRole, WorkloadProgressSnapshot,
};
pub use self::queue_lifecycle::{create_queue, drain_queue};
pub use self::spec::{
    ClientConfigFactory, GroupDrainSpec, GroupMemberSpec, ObserverSpec, PartitioningStrategy, QueueDrainSpec,
    QueueSpec, QueueWorkerSpec, RawWriterSpec, ReaderSpec, SpecError, WorkloadSpec, WorkloadTopic,
    WriterSpec,
};
pub use self::value_encoding::{decode as decode_value, encode as encode_value};

/// A workload that is ready to run.
#[derive(Debug)]
pub struct Workload {
    spec: WorkloadSpec,
    recorder: HistoryRecorder,
    progress: ProgressCountersHandle,
}

impl Workload {
    /// Validates the spec and creates the workload without starting it.
    ///
    /// # Errors
    /// Returns an error that lists every invalid option.
    pub fn new(spec: WorkloadSpec, recorder: HistoryRecorder) -> Result<Self, SpecError> {
        spec.validate()?;
        let progress = ProgressCountersHandle::new(&spec);
        Ok(Self { spec, recorder, progress })
    }

    /// Returns a handle to the progress counters, which can be read at any time.
    pub fn progress(&self) -> ProgressCountersHandle {
        self.progress.clone()
    }

    /// Runs until `stop` is cancelled, then waits up to the spec's `shutdown_timeout` for in-flight sends.
    /// Sends that are still pending are recorded with an unknown outcome. Returns the final counters.
    ///
    /// # Cancel safety
    /// Dropping the future stops all workers immediately. Their in-flight calls have no outcome in the
    /// history, which counts as unknown.
    pub async fn run(self, stop: CancellationToken) -> WorkloadProgressSnapshot {
        let Self { spec, recorder, progress } = self;
        let partitions: Arc<[WorkloadPartition]> = WorkloadPartition::all(&spec.topics).into();
        let mut numbers = spec.first_worker..;
        let mut new_worker = || {
            let number = numbers.next().unwrap_or(u32::MAX);
            CommonWorkerState {
                number,
                config: (spec.clients)(number),
                recorder: recorder.clone(),
                progress: progress.clone(),
                rng: WorkerRng::new(spec.seed, number),
                partitions: Arc::clone(&partitions),
            }
        };
        let mut workers = JoinSet::new();
        for writer in &spec.writers {
            workers.spawn(
                SdkWriterWorker::new(new_worker(), writer.clone()).run(stop.clone(), spec.shutdown_timeout),
            );
        }
        for reader in &spec.readers {
            workers.spawn(PollingReaderWorker::new(new_worker(), *reader).run(stop.clone()));
        }
        for observer in &spec.observers {
            workers.spawn(OffsetAndLeaderObserver::new(new_worker(), *observer).run(stop.clone()));
        }
        for member in &spec.members {
            workers.spawn(GroupMember::new(new_worker(), member.clone()).run(stop.clone()));
        }
        for raw_writer in &spec.raw_writers {
            workers.spawn(RawProduceRpcWriter::new(new_worker(), *raw_writer).run(stop.clone()));
        }
        for queue_worker in &spec.queue_workers {
            workers.spawn(QueueWorker::new(new_worker(), queue_worker.clone()).run(stop.clone()));
        }
        while let Some(result) = workers.join_next().await {
            if let Err(error) = result
                && let Ok(panic) = error.try_into_panic()
            {
                // Propagate the panic so that a crashed worker is not mistaken for a completed run.
                std::panic::resume_unwind(panic);
            }
        }
        progress.snapshot()
    }
}

#[cfg(test)]
mod tests;
