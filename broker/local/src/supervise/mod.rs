//! Supervises brokers as child processes on the local machine. `altair dev`, `altair demo` and the cluster
//! tests use it to start, kill and restart brokers. It is not part of the broker: it works with real
//! processes, ports and files, and never runs inside a simulation.

mod cluster;
mod http_probe;
mod port_reservation;
mod ports;
mod process;

pub(crate) use cluster::broker_data_dir;
pub use cluster::{
    LocalBrokerOverrides, LocalCluster, LocalClusterError, LocalClusterSpec, allow_local_webhooks,
};
pub use http_probe::{ProbeResponse, http_get, http_get_over};
pub use port_reservation::{PortReservation, free_addresses};
pub use ports::{BrokerAddresses, PortAllocationMode};
pub use process::ProcessState;
