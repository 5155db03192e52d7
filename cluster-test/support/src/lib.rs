//! Helpers that the tests of several crates share.

// Included by path, so that the tests of low-level crates do not have to build `local-cluster` and the SDK.
#[path = "../../../broker/local/src/supervise/port_reservation.rs"]
mod port_reservation;

use std::fmt::Display;
use std::io::Write as _;
use std::net::SocketAddr;
use std::time::Duration;

pub use port_reservation::{PortReservation, free_addresses};
use tokio::time::Instant;

/// Timeout for any single wait of a test with brokers in its own process. A healthy machine never reaches it.
pub const TEST_TIMEOUT: Duration = Duration::from_secs(90);

/// Waits until a condition holds.
///
/// # Panics
/// Panics after [`TEST_TIMEOUT`].
pub async fn wait_until(description: &str, mut condition: impl FnMut() -> bool) {
    let deadline = Instant::now() + TEST_TIMEOUT;
    while !condition() {
        assert!(Instant::now() < deadline, "timed out waiting until {description}");
        tokio::time::sleep(Duration::from_millis(5)).await;
    }
}

/// Returns a loopback address on which nothing is listening, and reserves it until this process exits. Use it
/// instead of port 0 if the test needs the address while no listener is bound to it.
///
/// # Panics
/// Panics if no port is free.
#[must_use]
pub fn free_address() -> SocketAddr {
    free_addresses(1).unwrap_or_else(|error| panic!("failed to reserve a port: {error}"))[0]
}

/// Reports that the calling test omits checks, because the machine lacks a tool, a privilege or a fixture.
///
/// # Panics
/// Panics if the environment variable `ALTAIR_FORBID_SKIPS` is `1`.
#[track_caller]
pub fn skip(reason: impl Display) {
    let is_forbidden = std::env::var_os("ALTAIR_FORBID_SKIPS").is_some_and(|value| value == "1");
    assert!(!is_forbidden, "ALTAIR_FORBID_SKIPS is set, but this test cannot run: {reason}");
    // The test harness captures only the print macros. It may be in the middle of a line of its own.
    let line = format!("\nskipped: {}: {reason}\n", std::thread::current().name().unwrap_or("a test"));
    drop(std::io::stderr().write_all(line.as_bytes()));
}
