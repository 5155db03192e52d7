//! The broker's interfaces to its environment: tasks, time, randomness, network, disk threads and fatal
//! shutdown.
//!
//! All other modules get these dependencies from one [`Env`]. A simulation injects its own implementations
//! and so controls the whole broker.
//!
//! **Invariant:** no other module spawns a task, reads a clock, opens a socket or generates a random number
//! directly. Sleeps and timeouts use `tokio::time`, which a paused runtime controls.

mod accept_loop;
mod disk_io;
mod distinguished_name;
mod dns;
mod fan_out_limiter;
mod fatal_shutdown;
mod fd_limit;
mod http_executor;
mod liveness_checked_stream;
mod memory_budget;
mod net;
mod openraft_async_runtime;
mod openraft_queue_channel;
mod openraft_watch_channel;
mod periodic_task;
mod process_memory_limit;
mod random;
mod remote_storage_tuning;
mod simulation_event_reporter;
mod task_failures;
mod task_scope;
mod tls;
mod wall_clock;
mod worker_standby;

use std::sync::Arc;

pub use accept_loop::AcceptLoop;
pub use disk_io::disk_io;
pub use disk_scheduler::{DiskScheduler, DiskWork};
pub use fan_out_limiter::FanOutLimiter;
pub use fatal_shutdown::{FatalShutdown, format_error_chain};
pub use fd_limit::{FileDescriptorBudget, check_open_files, open_files_max, required_open_files};
pub use http_executor::HttpExecutor;
pub use memory_budget::{MemoryBudget, MemoryReservation, MemoryUse};
pub use net::{BoxStream, Duplex, Listener, Net, TcpNet};
pub use openraft_async_runtime::{RaftRuntime, RaftTaskError, RaftTaskHandle, set_raft_seed};
pub use periodic_task::TaskInterval;
pub use process_memory_limit::{MemoryLimit, default_replica_limit, memory_limit, memory_used};
pub use random::Random;
pub use remote_storage_tuning::RemoteStorageTuning;
pub use simulation_event_reporter::ReplicaEventReporter;
pub use simulation_event_reporter::{BrokerEventReporter, InternalBrokerEvent};
pub use task_failures::{FailingTask, TaskFailures, TaskSubject};
pub use task_scope::{SchedulingGate, TaskScope};
pub use tls::{
    AcceptedConnection, BrokerTlsContext, CertUserNameField, CertificateExpiry, CertificateLog,
    CertificateReport, CertificateSighting, CertificateUser, TlsCertLoadError, TlsMode, TlsPeerNetwork,
    TlsPeers, TlsPemContents, TlsProblem, TlsReloader, WideTrust, connect_for_health_probe,
    pem_allows_client_auth,
};
pub use wall_clock::Clock;
pub use worker_standby::WorkerStandbys;

/// Returns the number of worker threads of the current runtime, or 1 outside a runtime. Limits that grow with
/// the machine use this instead of the host's cores, so that a simulation behaves the same on every host.
#[must_use]
pub fn worker_count() -> usize {
    tokio::runtime::Handle::try_current().map_or(1, |runtime| runtime.metrics().num_workers())
}

/// A broker's injected dependencies: disk, network, clock, randomness and tasks. Cheap to clone.
#[derive(Clone)]
pub struct Env {
    /// The file system.
    pub disk: Arc<dyn disk::Disk>,
    /// Runs blocking `disk` calls for async code.
    pub io: disk::BlockingIoRunner,
    /// Runs the `disk` calls that move much data, and shares the disk among them and the WAL.
    pub disk_scheduler: DiskScheduler,
    /// The budget for requests, responses and queues.
    pub memory: MemoryBudget,
    /// The network.
    pub net: Arc<dyn Net>,
    /// The local wall clock. Used only as an input to cluster time.
    pub clock: Clock,
    /// Seeded randomness and ids.
    pub random: Random,
    /// The scope that owns all tasks.
    pub tasks: TaskScope,
    /// Stops the broker after an unrecoverable error.
    pub fatal: FatalShutdown,
    /// Selects how the WAL writer runs.
    pub wal: WalDriver,
    /// Observer of internal events; none in production.
    pub probe: BrokerEventReporter,
    /// The store at `remote_storage.url`. If it is `None`, the broker opens that URL when it starts.
    pub remote_store: Option<Arc<dyn object_storage::ObjectStore>>,
    /// The sizes and intervals of tiered storage.
    pub remote_tuning: RemoteStorageTuning,
}

/// Selects whether the single writer of the write-ahead log runs on a thread or as a task.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub enum WalDriver {
    /// A dedicated thread that blocks on disk I/O.
    #[default]
    Thread,
    /// A task in [`TaskScope`]. Used by simulations, which have no threads and a non-blocking disk.
    Task,
}
