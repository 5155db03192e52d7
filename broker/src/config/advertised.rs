//! Computes the addresses that this broker advertises to clients and peers.

use std::net::SocketAddr;

use engine::raft::AdvertisedListeners;

use super::BrokerConfig;

/// The advertised addresses of this broker's listeners, each as `host:port`.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct AdvertisedAddresses {
    /// The addresses for clients and tools, keyed by listener name.
    pub listeners: AdvertisedListeners,
    /// The address for other brokers.
    pub peer: String,
}

impl BrokerConfig {
    /// Computes the advertised addresses. Each item of `listeners` is a listener's name, its `advertise`
    /// setting and its bound address. The setting is used if it is not empty, and the bound address
    /// otherwise. A listener on a wildcard address is advertised with the host of the advertised peer
    /// address.
    pub fn advertised<'a>(
        &self,
        listeners: impl IntoIterator<Item = (&'a str, &'a str, SocketAddr)>,
        peer: SocketAddr,
    ) -> AdvertisedAddresses {
        // `validate` rejects a wildcard peer address without `peer.advertise` in a cluster. A standalone
        // broker is reached through loopback.
        let peer = advertised_address(&self.peer.advertise, peer, "127.0.0.1");
        let host = peer.rsplit_once(':').map_or("127.0.0.1", |(host, _)| host);
        let advertise_listener =
            |(name, advertise, bound)| (name, advertised_address(advertise, bound, host));
        AdvertisedAddresses { listeners: listeners.into_iter().map(advertise_listener).collect(), peer }
    }
}

fn advertised_address(advertise: &str, bound: SocketAddr, host: &str) -> String {
    match advertise {
        "" if bound.ip().is_unspecified() => format!("{host}:{}", bound.port()),
        "" => bound.to_string(),
        configured => configured.to_owned(),
    }
}

#[cfg(test)]
mod tests {
    use engine::raft::{GRPC_LISTENER, HTTP_LISTENER};

    use super::*;

    #[test]
    fn wildcard_listener_is_advertised_with_the_peer_host() {
        let bound = |text: &str| text.parse::<SocketAddr>().unwrap();
        let advertised = |config: &BrokerConfig, peer| {
            let grpc = (GRPC_LISTENER, config.grpc.advertise.as_str(), bound("0.0.0.0:7400"));
            let http = (HTTP_LISTENER, config.http.advertise.as_str(), bound("[::]:8080"));
            config.advertised([grpc, http], bound(peer))
        };
        let mut config = BrokerConfig::default();
        assert_eq!(
            advertised(&config, "10.0.0.1:7500").listeners.address(GRPC_LISTENER),
            Some("10.0.0.1:7400")
        );
        assert_eq!(
            advertised(&config, "[fd00::1]:7500").listeners.address(HTTP_LISTENER),
            Some("[fd00::1]:8080")
        );
        assert_eq!(advertised(&config, "0.0.0.0:7500").peer, "127.0.0.1:7500");
        config.peer.advertise = "altair-1:7500".to_owned();
        config.http.advertise = "web:80".to_owned();
        let expected = AdvertisedAddresses {
            listeners: [(GRPC_LISTENER, "altair-1:7400"), (HTTP_LISTENER, "web:80")].into_iter().collect(),
            peer: "altair-1:7500".to_owned(),
        };
        assert_eq!(advertised(&config, "0.0.0.0:7500"), expected);
    }
}
