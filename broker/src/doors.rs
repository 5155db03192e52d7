//! Builds the broker's protocol frontends (gRPC, HTTP and Kafka) from its configuration.

use api::Door;

use crate::config::BrokerConfig;

/// Returns a frontend for each configured client listener. To add a protocol, write a crate on top of `api`,
/// and add an entry both here and in [`BrokerConfig::listeners`].
pub fn doors(config: &BrokerConfig) -> Vec<Door> {
    let doors = config.listeners().into_iter().filter_map(|of| match of.name {
        "grpc" => Some(grpc_server::door(&config.grpc, &config.limits)),
        "http" => Some(http_server::door(&config.http, &config.limits)),
        "peer" => None,
        // The Kafka listener, and the internal Kafka listener if one is configured.
        name => {
            let listener = (name, of.address, of.advertise);
            Some(kafka_server::door(listener, &config.kafka, &config.limits).optional(of.is_optional))
        }
    });
    doors.collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_door_stands_in_the_list_that_checks_go_by() {
        for addr in [None, Some("127.0.0.1:19092".parse().unwrap())] {
            let mut config = BrokerConfig::default();
            (config.kafka.addr, config.kafka.internal_addr) = (addr, addr);
            let doors = doors(&config);
            let doors = doors.iter().map(|door| (door.name(), door.address(), door.is_optional()));
            let mut listed: Vec<_> =
                config.listeners().iter().map(|of| (of.name, of.address, of.is_optional)).collect();
            assert_eq!(listed.pop(), Some(("peer", config.peer.addr, false)));
            assert_eq!(doors.collect::<Vec<_>>(), listed);
        }
    }
}
