//! Helpers that the tests of several crates share.

// Included by path, so that the tests of low-level crates do not have to build `local-cluster` and the SDK.
#[path = "../../../broker/local/src/supervise/port_reservation.rs"]
mod port_reservation;

use std::net::SocketAddr;

pub use port_reservation::{PortReservation, free_addresses};

/// Returns a loopback address on which nothing is listening, and reserves it until this process exits. Use it
/// instead of port 0 if the test needs the address while no listener is bound to it.
///
/// # Panics
/// Panics if no port is free.
#[must_use]
pub fn free_address() -> SocketAddr {
    free_addresses(1).unwrap_or_else(|error| panic!("failed to reserve a port: {error}"))[0]
}
