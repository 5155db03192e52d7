//! Builds the broker's protocol frontends (gRPC, HTTP and Kafka) from its configuration.

use api::UnboundFrontend;

use crate::config::BrokerConfig;

/// Returns a frontend for each configured client listener. To add a protocol, write a crate on top of `api`,
/// and add an entry both here and in [`BrokerConfig::listeners`].
pub fn frontends(config: &BrokerConfig) -> Vec<UnboundFrontend> {
    let frontends = config.listeners().into_iter().filter_map(|settings| match settings.name {
        "grpc" => Some(grpc_server::frontend(&config.grpc, &config.limits)),
        "http" => Some(http_server::frontend(&config.http, &config.limits)),
        "peer" => None,
        // The Kafka listener, and the internal Kafka listener if one is configured.
        name => {
            let listener = (name, settings.address, settings.advertise);
            Some(
                kafka_server::frontend(listener, &config.kafka, &config.limits)
                    .optional(settings.is_optional),
            )
        }
    });
    frontends.collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn frontends_match_the_configured_listeners() {
        for addr in [None, Some("127.0.0.1:19092".parse().unwrap())] {
            let mut config = BrokerConfig::default();
            (config.kafka.addr, config.kafka.internal_addr) = (addr, addr);
            let frontends = frontends(&config);
            let frontends = frontends
                .iter()
                .map(|frontend| (frontend.name(), frontend.address(), frontend.is_optional()));
            let mut listed: Vec<_> = config
                .listeners()
                .iter()
                .map(|settings| (settings.name, settings.address, settings.is_optional))
                .collect();
            assert_eq!(listed.pop(), Some(("peer", config.peer.addr, false)));
            assert_eq!(frontends.collect::<Vec<_>>(), listed);
        }
    }
}
