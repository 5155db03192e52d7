//! Reserves loopback TCP ports for servers that bind them later, or again after a restart.
//!
//! A port that is found by binding port 0 is not safe once that socket is closed: the kernel can assign it to
//! any other listener or outgoing connection. Reserved ports therefore lie below the default ephemeral range
//! of Linux and macOS. They are divided into blocks, and a process owns a block while it has a UDP socket
//! bound to the block's first port. This lock works across users and languages, leaves the TCP port free, and
//! is released when the process dies.
//!
//! `clients/real-broker.js`, `clients/go/internal/testcluster/ports.go` and `cluster-test/harness/ports.py`
//! implement the same protocol, and must use the same blocks.

use std::hash::{BuildHasher as _, RandomState};
use std::io;
use std::net::{Ipv4Addr, SocketAddr, UdpSocket};
use std::ops::Range;
use std::sync::{Mutex, PoisonError};

use tokio::net::TcpSocket;

/// Above port 10080, which browsers refuse to connect to, and above the ports of Kubernetes components.
const FIRST_PORT: u16 = 10_300;
const PORTS_PER_BLOCK: u16 = 10;
const BLOCK_COUNT: u16 = 270;

/// Loopback TCP ports that no other reservation returns until this one is dropped.
#[derive(Debug, Default)]
pub struct PortReservation {
    block_locks: Vec<UdpSocket>,
    /// The remaining ports of the most recently locked block.
    unused_ports: Range<u16>,
}

impl PortReservation {
    /// Reserves `count` more addresses on which nothing is listening.
    ///
    /// # Errors
    /// Fails if all blocks are reserved or a socket cannot be created.
    pub fn reserve(&mut self, count: usize) -> io::Result<Vec<SocketAddr>> {
        let mut addresses = Vec::new();
        while addresses.len() < count {
            match self.unused_ports.next().map(|port| SocketAddr::from((Ipv4Addr::LOCALHOST, port))) {
                Some(address) => addresses.extend(is_bindable(address)?.then_some(address)),
                None => self.lock_block()?,
            }
        }
        Ok(addresses)
    }

    fn lock_block(&mut self) -> io::Result<()> {
        // The order is random, because clients may still be reconnecting to a block that was just released.
        let order = RandomState::new();
        let mut first_ports: Vec<u16> =
            (0..BLOCK_COUNT).map(|block| FIRST_PORT + block * PORTS_PER_BLOCK).collect();
        first_ports.sort_by_cached_key(|port| order.hash_one(port));
        for port in first_ports {
            match UdpSocket::bind((Ipv4Addr::LOCALHOST, port)) {
                Ok(lock) => {
                    self.block_locks.push(lock);
                    self.unused_ports = port..port + PORTS_PER_BLOCK;
                    return Ok(());
                }
                Err(error) if error.kind() == io::ErrorKind::AddrInUse => {}
                Err(error) => return Err(error),
            }
        }
        let last_port = FIRST_PORT + BLOCK_COUNT * PORTS_PER_BLOCK - 1;
        Err(io::Error::new(
            io::ErrorKind::AddrInUse,
            format!("all ports from {FIRST_PORT} to {last_port} are in use"),
        ))
    }
}

/// Detects servers that do not follow the protocol. The probe does not listen, so that it cannot block the port
/// if a child process that is being spawned holds a copy of it.
fn is_bindable(address: SocketAddr) -> io::Result<bool> {
    let probe = TcpSocket::new_v4()?;
    probe.set_reuseaddr(true)?;
    Ok(probe.bind(address).is_ok())
}

/// Reserves `count` loopback addresses until this process exits. Use a [`PortReservation`] instead if the
/// number of calls is not bounded.
///
/// # Errors
/// See [`PortReservation::reserve`].
pub fn free_addresses(count: usize) -> io::Result<Vec<SocketAddr>> {
    static RESERVATION: Mutex<Option<PortReservation>> = Mutex::new(None);
    RESERVATION.lock().unwrap_or_else(PoisonError::into_inner).get_or_insert_default().reserve(count)
}

#[cfg(test)]
mod tests {
    use std::net::TcpListener;

    use super::*;

    #[test]
    fn port_of_an_unrelated_server_is_not_returned() {
        let mut reservation = PortReservation::default();
        let occupied = reservation.reserve(1).unwrap()[0];
        let _server = TcpListener::bind(occupied).unwrap();
        reservation.unused_ports.start = occupied.port();
        assert_ne!(reservation.reserve(1).unwrap(), [occupied]);
    }

    #[test]
    fn dropped_reservation_releases_its_blocks() {
        for _ in 0..=BLOCK_COUNT {
            PortReservation::default().reserve(1).unwrap();
        }
    }
}
