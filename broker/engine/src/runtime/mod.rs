//! Everything through which a broker touches the outside world: tasks, time, randomness, network, disk
//! threads, and the fatal stop.
//!
//! All other modules are built on one [`Seams`]; a simulation passes its own and so controls the whole
//! broker.
//!
//! **Invariant:** no other module spawns a task, reads a clock, opens a socket or draws a random number by
//! itself. Waiting uses `tokio::time`, which a paused runtime controls.

mod accept;
mod accepted;
mod clock;
mod descriptors;
mod disk_io;
mod fatal;
mod http_executor;
mod memory;
mod names;
mod net;
mod probe;
mod raft_runtime;
mod random;
mod tasks;
mod tls;

use std::sync::Arc;

pub use accept::AcceptLoop;
pub use clock::Clock;
pub use descriptors::{check_open_files, open_files_max, open_files_wanted};
pub use disk_io::disk_io;
pub use fatal::{Fatal, causes};
pub use http_executor::HttpExecutor;
pub use memory::{MemoryLimit, default_replica_limit, memory_limit, memory_used};
pub use net::{BoxStream, Duplex, Listener, Net, TcpNet};
pub(crate) use probe::ReplicaProbe;
pub use probe::{Probe, ProbeEvent};
pub use raft_runtime::{RaftRuntime, RaftTask, RaftTaskError, set_raft_seed};
pub use random::Random;
pub use tasks::Tasks;
pub use tls::{Accepted, PeerNet, Tls, TlsError, TlsFiles, TlsMode, UserFrom, lets_in};

/// A broker's access to the outside world; cheap to clone.
#[derive(Clone)]
pub struct Seams {
    /// Files.
    pub disk: Arc<dyn disk::Disk>,
    /// How async code calls `disk`.
    pub io: disk::Io,
    /// Sockets.
    pub net: Arc<dyn Net>,
    /// Wall clock; used only to agree on the time with other brokers.
    pub clock: Clock,
    /// Seeded randomness and ids.
    pub random: Random,
    /// Owner of all tasks.
    pub tasks: Tasks,
    /// Stops the broker for good.
    pub fatal: Fatal,
    /// What runs the write-ahead log's writer.
    pub wal: WalDriver,
    /// Observer of internal events; none in production.
    pub probe: Probe,
}

/// What runs the single writer of the write-ahead log.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub enum WalDriver {
    /// A thread of its own, which blocks on the disk.
    #[default]
    Thread,
    /// A task of [`Tasks`]: a simulation has no threads, and its disk does not block.
    Task,
}
