//! The list of a broker's listeners. Startup, configuration validation, `altair doctor` and logging all use
//! this one list.

use std::net::SocketAddr;
use std::ops::RangeInclusive;

use super::BrokerConfig;

/// Kafka's standard port, which is the default for a broker that uses the first of `GRPC_PORTS`.
const KAFKA_PORT: u16 = 9092;
const GRPC_PORTS: RangeInclusive<u16> = 7400..=7499;

/// The configured settings of one listener.
#[derive(Debug, Clone, Copy)]
pub struct ListenerSettings<'a> {
    /// The listener's name, for example `grpc`.
    pub name: &'static str,
    /// The configuration key of the listen address.
    pub addr_key: &'static str,
    /// The listen address. Port 0 selects a free port.
    pub address: SocketAddr,
    /// The configuration key of the advertised address.
    pub advertise_key: &'static str,
    /// The advertised `host:port`. If empty, it is derived from the listen address.
    pub advertise: &'a str,
    /// True if the address was not configured explicitly. If its port is in use, the broker starts without
    /// this listener.
    pub is_optional: bool,
}

fn listener<'a>(
    name: &'static str,
    [addr_key, advertise_key]: [&'static str; 2],
    address: SocketAddr,
    advertise: &'a str,
) -> ListenerSettings<'a> {
    ListenerSettings { name, addr_key, address, advertise_key, advertise, is_optional: false }
}

impl BrokerConfig {
    /// Returns all listeners: first those for clients, then the peer listener.
    pub fn listeners(&self) -> Vec<ListenerSettings<'_>> {
        let Self { grpc, http, kafka, peer, .. } = self;
        let port = match grpc.addr.port() {
            0 => 0,
            // Brokers that share a machine use consecutive gRPC ports, so offset the Kafka port by the same
            // amount.
            port if GRPC_PORTS.contains(&port) => KAFKA_PORT + (port - GRPC_PORTS.start()),
            _ => KAFKA_PORT,
        };
        let kafka_addr = kafka.addr.unwrap_or(SocketAddr::new(grpc.addr.ip(), port));
        let kafka_keys = ["kafka.addr", "kafka.advertise"];
        let mut all = vec![
            listener("grpc", ["grpc.addr", "grpc.advertise"], grpc.addr, &grpc.advertise),
            listener("http", ["http.addr", "http.advertise"], http.addr, &http.advertise),
            // A Kafka listener on its default address must not prevent a second broker from starting on the
            // same machine.
            ListenerSettings {
                is_optional: kafka.addr.is_none(),
                ..listener("kafka", kafka_keys, kafka_addr, &kafka.advertise)
            },
        ];
        if let Some(address) = kafka.internal_addr {
            let keys = ["kafka.internal_addr", "kafka.internal_advertise"];
            all.push(listener("kafka-internal", keys, address, &kafka.internal_advertise));
        }
        all.push(listener("peer", ["peer.addr", "peer.advertise"], peer.addr, &peer.advertise));
        all
    }
}
