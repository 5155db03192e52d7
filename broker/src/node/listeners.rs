//! Binds the listeners of a broker's protocol frontends, and the listener for other brokers.

use std::net::SocketAddr;

use super::start_error::BrokerStartError;
use crate::config::BrokerConfig;
use api::{BoundFrontend, UnboundFrontend};
use engine::runtime::{Env, Listener};

/// The addresses that a running broker is bound to.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct ListenAddresses {
    /// The gRPC listener for clients and tools.
    pub grpc: SocketAddr,
    /// The HTTP listener for health checks, metrics and REST.
    pub http: SocketAddr,
    /// The listener for Kafka clients. `None` if its port was in use by another process.
    pub kafka: Option<SocketAddr>,
    /// The listener for other brokers.
    pub peer: SocketAddr,
}

/// The broker's bound listeners.
pub(super) struct BoundListeners {
    pub(super) frontends: Vec<BoundFrontend>,
    pub(super) peer: Box<dyn Listener>,
    pub(super) addresses: ListenAddresses,
    /// The address settings and addresses of the optional listeners whose ports were taken.
    pub(super) missing: Vec<(&'static str, SocketAddr)>,
}

pub(super) async fn bind_listeners(
    mut frontends: Vec<UnboundFrontend>,
    config: &BrokerConfig,
    env: &Env,
    peer_env: &Env,
) -> Result<BoundListeners, BrokerStartError> {
    let bind_error = |setting: &str, address: SocketAddr| {
        BrokerStartError::wrap(None, format!("cannot listen on {address} ({setting})"))
    };
    let (mut bound, mut missing) = (Vec::new(), Vec::new());
    // Bind explicitly configured listeners first, so that an optional listener on a default port cannot take
    // one of their ports.
    frontends.sort_by_key(UnboundFrontend::is_optional);
    for frontend in frontends {
        let (listener, address, is_optional) = (frontend.name(), frontend.address(), frontend.is_optional());
        // In messages, a frontend without an address setting is identified by its name.
        let setting = config
            .listeners()
            .iter()
            .find(|entry| entry.name == listener)
            .map_or(listener, |entry| entry.addr_key);
        match frontend.bind(env.net.as_ref()).await {
            Ok(frontend) => bound.push(frontend),
            Err(error) if is_optional && error.kind() == std::io::ErrorKind::AddrInUse => {
                missing.push((setting, address));
                tracing::warn!(%address, "port is in use by another process; starting without the {listener} listener (set \
                     {setting} to use another port)");
            }
            Err(error) => return Err(bind_error(setting, address)(error)),
        }
    }
    let bind_error = || bind_error("peer.addr", config.peer.addr);
    let peer = peer_env.net.listen(config.peer.addr).await.map_err(bind_error())?;
    let bound_address =
        |name: &str| bound.iter().find(|frontend| frontend.name() == name).map(BoundFrontend::address);
    let addresses = ListenAddresses {
        grpc: bound_address("grpc").unwrap_or(config.grpc.addr),
        http: bound_address("http").unwrap_or(config.http.addr),
        kafka: bound_address("kafka"),
        peer: peer.local_addr().map_err(bind_error())?,
    };
    Ok(BoundListeners { frontends: bound, peer, addresses, missing })
}
