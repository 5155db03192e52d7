//! The fixed IP addresses and ports of the `netns` fabric.

use std::net::Ipv4Addr;

use super::link_backend::LinkEndpoint;

/// Port on which brokers accept gRPC clients.
pub(super) const GRPC_PORT: u16 = 7400;
/// Ports for the harness's health checks and for Kafka clients. Link faults never affect them.
pub(super) const HTTP_PORT: u16 = 8080;
pub(super) const KAFKA_PORT: u16 = 9092;
/// Port on which brokers accept connections from other brokers.
pub(super) const PEER_PORT: u16 = 7500;

/// Returns the IP address of an endpoint. Clients run on the router, which has a separate address on each
/// broker's subnet, so their address depends on the broker `subnet` from which they are seen.
pub(super) fn endpoint_ip(endpoint: LinkEndpoint, subnet: u32) -> Ipv4Addr {
    let (net, host) = match endpoint {
        LinkEndpoint::Broker(id) => (id, 2),
        LinkEndpoint::Clients => (subnet, 1),
    };
    Ipv4Addr::new(10, 231, u8::try_from(net).unwrap_or(u8::MAX), host)
}

/// Returns the endpoint that an IP address belongs to.
pub(super) fn endpoint_for_ip(address: Ipv4Addr) -> Option<LinkEndpoint> {
    match address.octets() {
        [10, 231, id, 2] => Some(LinkEndpoint::Broker(u32::from(id))),
        [10, 231, _, 1] => Some(LinkEndpoint::Clients),
        _ => None,
    }
}
