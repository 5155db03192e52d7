//! Computes the addresses that this broker advertises to clients and peers.

use std::net::SocketAddr;

use engine::raft::Listeners;

use super::BrokerConfig;

/// The advertised addresses of this broker's listeners, each as `host:port`.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Advertised {
    /// The addresses for clients and tools, keyed by listener name.
    pub listeners: Listeners,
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
    ) -> Advertised {
        // `validate` rejects a wildcard peer address without `peer.advertise` in a cluster. A standalone
        // broker is reached through loopback.
        let peer = tell(&self.peer.advertise, peer, "127.0.0.1");
        let host = peer.rsplit_once(':').map_or("127.0.0.1", |(host, _)| host);
        let told = |(name, advertise, bound)| (name, tell(advertise, bound, host));
        Advertised { listeners: listeners.into_iter().map(told).collect(), peer }
    }
}

fn tell(advertise: &str, bound: SocketAddr, host: &str) -> String {
    match advertise {
        "" if bound.ip().is_unspecified() => format!("{host}:{}", bound.port()),
        "" => bound.to_string(),
        set => set.to_owned(),
    }
}

#[cfg(test)]
mod tests {
    use engine::raft::{GRPC, HTTP};

    use super::*;

    #[test]
    fn a_listener_on_every_interface_is_told_by_the_host_that_peers_use() {
        let bound = |text: &str| text.parse::<SocketAddr>().unwrap();
        let told = |config: &BrokerConfig, peer| {
            let grpc = (GRPC, config.grpc.advertise.as_str(), bound("0.0.0.0:7400"));
            let http = (HTTP, config.http.advertise.as_str(), bound("[::]:8080"));
            config.advertised([grpc, http], bound(peer))
        };
        let mut config = BrokerConfig::default();
        assert_eq!(told(&config, "10.0.0.1:7500").listeners.address(GRPC), Some("10.0.0.1:7400"));
        assert_eq!(told(&config, "[fd00::1]:7500").listeners.address(HTTP), Some("[fd00::1]:8080"));
        assert_eq!(told(&config, "0.0.0.0:7500").peer, "127.0.0.1:7500");
        config.peer.advertise = "altair-1:7500".to_owned();
        config.http.advertise = "web:80".to_owned();
        let all = Advertised {
            listeners: [(GRPC, "altair-1:7400"), (HTTP, "web:80")].into_iter().collect(),
            peer: "altair-1:7500".to_owned(),
        };
        assert_eq!(told(&config, "0.0.0.0:7500"), all);
    }
}
