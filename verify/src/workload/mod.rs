//! A workload of real SDK clients that records every call and its outcome in a history.
//!
//! Writers send unique values, readers poll and seek, observers query offsets and metadata, consumer group
//! members consume and commit, raw writers bypass the SDK's producer, and queue workers receive and settle
//! records. No worker stops because of an error. All random choices derive from one seed and all timing uses
//! `tokio::time`, so a workload behaves the same in a simulation as against real brokers.
//!
//! ```no_run
//! # async fn example(recorder: verify::history::Recorder) -> Result<(), Box<dyn std::error::Error>> {
//! use std::sync::Arc;
//! use client::ClientConfig;
//! use tokio_util::sync::CancellationToken;
//! use verify::workload::{FinalReadSpec, TopicTarget, Workload, WorkloadSpec, final_read};
//!
//! let topics = vec![TopicTarget::new("orders", 3)];
//! let clients = Arc::new(|_worker| ClientConfig::new(["127.0.0.1:7400"]));
//! let workload = Workload::new(WorkloadSpec::new(7, clients, topics.clone()), recorder.clone())?;
//! let (progress, stop) = (workload.progress(), CancellationToken::new());
//! // Elsewhere: look at progress.snapshot(), inject faults, and at last stop.cancel().
//! workload.run(stop).await;
//! let read = final_read(&FinalReadSpec::new(ClientConfig::new(["127.0.0.1:7400"]), topics), &recorder).await?;
//! assert!(read.troubles.is_empty());
//! recorder.finish()?;
//! # drop(progress); Ok(())
//! # }
//! ```

mod bare;
mod choices;
mod final_read;
mod member;
mod observer;
mod progress;
mod queue_end;
mod queue_worker;
mod reader;
mod replica;
mod spec;
mod value;
mod worker;
mod writer;

use std::sync::Arc;

use tokio::task::JoinSet;
use tokio_util::sync::CancellationToken;

use self::bare::Bare;
use self::choices::Choices;
use self::member::Member;
use self::observer::Observer;
use self::queue_worker::QueueWorker;
use self::reader::Reader;
use self::worker::{Place, Worker};
use self::writer::Writer;
use crate::history::Recorder;

pub use self::final_read::{FinalReadSpec, FinalReads, Trouble, final_read};
pub use self::member::{NotDrained, drain};
pub use self::progress::{PartitionProgress, Progress, ProgressWatch, Role, WorkerProgress};
pub use self::queue_end::{empty, open_queue};
pub use self::spec::{
    BareSpec, Clients, DrainSpec, EmptySpec, MemberSpec, ObserverSpec, Placement, QueueSpec, QueueWorkerSpec,
    ReaderSpec, SpecError, TopicTarget, WorkloadSpec, WriterSpec,
};
pub use self::value::{decode as value_in, encode as value_bytes};

/// A workload that is ready to run.
#[derive(Debug)]
pub struct Workload {
    spec: WorkloadSpec,
    recorder: Recorder,
    progress: ProgressWatch,
}

impl Workload {
    /// Validates the spec and creates the workload without starting it.
    ///
    /// # Errors
    /// Returns an error that lists every invalid option.
    pub fn new(spec: WorkloadSpec, recorder: Recorder) -> Result<Self, SpecError> {
        spec.validate()?;
        let progress = ProgressWatch::new(&spec);
        Ok(Self { spec, recorder, progress })
    }

    /// Returns a handle to the progress counters, which can be read at any time.
    pub fn progress(&self) -> ProgressWatch {
        self.progress.clone()
    }

    /// Runs until `stop` is cancelled, then waits up to the spec's `shutdown_timeout` for in-flight sends.
    /// Sends that are still pending are recorded with an unknown outcome. Returns the final counters.
    ///
    /// # Cancel safety
    /// Dropping the future stops all workers immediately. Their in-flight calls have no outcome in the
    /// history, which counts as unknown.
    pub async fn run(self, stop: CancellationToken) -> Progress {
        let Self { spec, recorder, progress } = self;
        let places: Arc<[Place]> = Place::all(&spec.topics).into();
        let mut numbers = spec.first_worker..;
        let mut worker = || {
            let number = numbers.next().unwrap_or(u32::MAX);
            Worker {
                number,
                config: (spec.clients)(number),
                recorder: recorder.clone(),
                progress: progress.clone(),
                choices: Choices::new(spec.seed, number),
                places: Arc::clone(&places),
            }
        };
        let mut workers = JoinSet::new();
        for writer in &spec.writers {
            workers.spawn(Writer::new(worker(), writer.clone()).run(stop.clone(), spec.settle));
        }
        for reader in &spec.readers {
            workers.spawn(Reader::new(worker(), *reader).run(stop.clone()));
        }
        for observer in &spec.observers {
            workers.spawn(Observer::new(worker(), *observer).run(stop.clone()));
        }
        for member in &spec.members {
            workers.spawn(Member::new(worker(), member.clone()).run(stop.clone()));
        }
        for bare in &spec.bare {
            workers.spawn(Bare::new(worker(), *bare).run(stop.clone()));
        }
        for hand in &spec.queue_workers {
            workers.spawn(QueueWorker::new(worker(), hand.clone()).run(stop.clone()));
        }
        while let Some(ended) = workers.join_next().await {
            if let Err(error) = ended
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
