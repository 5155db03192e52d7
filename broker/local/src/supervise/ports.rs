//! Port allocation for brokers that share a machine.

use std::net::{Ipv4Addr, SocketAddr, TcpListener};

use super::port_reservation::PortReservation;

/// First gRPC port of the standard layout. The brokers use consecutive ports starting here.
const GRPC_BASE: u16 = 7400;
/// First HTTP port of the standard layout.
const HTTP_BASE: u16 = 8080;
/// First Kafka port of the standard layout.
const KAFKA_BASE: u16 = 9092;
/// First broker-to-broker port of the standard layout.
const PEER_BASE: u16 = 7500;

/// How ports are allocated to the brokers of a local cluster.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum PortAllocationMode {
    /// Use consecutive ports starting at 7400, 8080, 7500 and 9092. Fall back to free ports if one of them is
    /// in use.
    Standard,
    /// Always use free ports, so that several clusters can run on one machine.
    Free,
}

/// The listen addresses of one broker.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct BrokerAddresses {
    /// The gRPC listener for clients.
    pub grpc: SocketAddr,
    /// The HTTP listener for health checks and metrics.
    pub http: SocketAddr,
    /// The listener for Kafka clients.
    pub kafka: SocketAddr,
    /// The listener for other brokers.
    pub peer: SocketAddr,
}

/// Allocates loopback addresses for `brokers` brokers. The returned flag is true if the standard gRPC, HTTP
/// or peer ports were in use. Kafka ports fall back independently, because another process (often Kafka
/// itself) may hold them.
///
/// Free ports are added to `reservation`. Standard ports cannot be reserved: if another process binds one
/// before the broker does, the broker reports the error.
///
/// # Errors
/// Returns the I/O error if there are not enough free ports.
pub(super) fn allocate(
    brokers: u32,
    choice: PortAllocationMode,
    reservation: &mut PortReservation,
) -> std::io::Result<(Vec<BrokerAddresses>, bool)> {
    let prefers_standard = choice == PortAllocationMode::Standard;
    let mut reserve =
        |bases: &[u16]| match prefers_standard.then(|| bind_standard_ports(bases, brokers)).flatten() {
            Some(listeners) => local_addresses(&listeners).map(|addresses| (addresses, false)),
            None => reservation
                .reserve(bases.len() * brokers as usize)
                .map(|addresses| (addresses, prefers_standard)),
        };
    let (native, used_fallback) = reserve(&[GRPC_BASE, HTTP_BASE, PEER_BASE])?;
    let (kafka, _) = reserve(&[KAFKA_BASE])?;
    let (per_broker, _) = native.as_chunks();
    let per_broker = per_broker.iter().zip(kafka);
    let all = per_broker.map(|(&[grpc, http, peer], kafka)| BrokerAddresses { grpc, http, kafka, peer });
    Ok((all.collect(), used_fallback))
}

fn local_addresses(listeners: &[TcpListener]) -> std::io::Result<Vec<SocketAddr>> {
    listeners.iter().map(TcpListener::local_addr).collect()
}

/// Binds one port per broker and base, counting up from each of `bases`. Returns `None` if any of them is in
/// use.
fn bind_standard_ports(bases: &[u16], brokers: u32) -> Option<Vec<TcpListener>> {
    let numbers = 0..u16::try_from(brokers).ok()?;
    let ports = numbers.flat_map(|number| bases.iter().map(move |base| base.saturating_add(number)));
    ports.map(|port| TcpListener::bind((Ipv4Addr::LOCALHOST, port)).ok()).collect()
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;
    use std::net::UdpSocket;

    use super::*;

    #[test]
    fn free_ports_are_distinct_and_reserved() {
        let mut reservation = PortReservation::default();
        let (addresses, _) = allocate(5, PortAllocationMode::Free, &mut reservation).unwrap();
        let ports: BTreeSet<u16> = addresses
            .iter()
            .flat_map(|a| [a.grpc, a.http, a.kafka, a.peer].map(|address| address.port()))
            .collect();
        assert_eq!(ports.len(), 20);
        for port in ports {
            assert!((10_300..13_000).contains(&port), "port {port} is outside the shared blocks");
            assert!(
                UdpSocket::bind((Ipv4Addr::LOCALHOST, port - port % 10)).is_err(),
                "{port} is not reserved"
            );
            TcpListener::bind((Ipv4Addr::LOCALHOST, port)).unwrap();
        }
    }
}
