//! The `proxy` fabric, which needs no privileges. Brokers listen on loopback behind TCP proxies and advertise
//! the proxies' addresses, so every connection from another broker or from a client passes through a proxy.

mod connection;
mod socket_owner;
#[cfg(test)]
mod tests;

use std::collections::BTreeMap;
use std::net::{Ipv4Addr, SocketAddr};
use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;

use anyhow::{Context, Result, bail};
use local_cluster::supervise::{BrokerAddresses, LocalBrokerOverrides, PortReservation};
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::watch;
use tokio::task::JoinSet;

use super::link_backend::{
    FaultInjectionCapability, LinkControlBackend, LinkEndpoint, LinkState, LinkStates,
};

/// Timeout for connecting to a broker on this machine. Exceeding it means that the broker's accept queue is
/// full.
const CONNECT_TIMEOUT: Duration = Duration::from_secs(2);
/// The reason why this fabric does not support the `unplug` fault.
const UNPLUG_UNSUPPORTED: &str = "brokers on loopback have no network interface to take down";

/// Maps process IDs to broker IDs, including those of processes that have exited.
type BrokerPids = Arc<Mutex<BTreeMap<u32, u32>>>;

/// The proxies of all brokers. Dropping it closes the listeners and all connections.
#[derive(Debug)]
struct ProxyNetwork {
    links: watch::Sender<LinkStates>,
    pids: BrokerPids,
    /// Address of each broker's client proxy, by broker ID.
    grpc: BTreeMap<u32, SocketAddr>,
    _tasks: JoinSet<()>,
    _ports: PortReservation,
}

/// Starts the proxies. Returns the network, and for each broker the spec that makes it listen behind them.
/// `seed` determines the jitter of slow links.
pub(super) async fn create_network(
    brokers: u32,
    seed: u64,
) -> Result<(Box<dyn LinkControlBackend>, BTreeMap<u32, LocalBrokerOverrides>)> {
    let (links, pids, mut tasks) = (watch::Sender::default(), BrokerPids::default(), JoinSet::new());
    let (mut broker_specs, mut peers, mut grpc) = (BTreeMap::new(), Vec::new(), BTreeMap::new());
    let mut ports = PortReservation::default();
    let free = ports.reserve(brokers as usize * 4).context("failed to find free ports")?;
    for (id, broker_ports) in (1..=brokers).zip(free.as_chunks().0) {
        let [grpc_listener, http, kafka, peer_listener] = *broker_ports;
        let mut proxy =
            TcpProxy { broker: id, target: grpc_listener, peer_pids: None, links: links.subscribe(), seed };
        let client_proxy = proxy.clone().start(&mut tasks).await?;
        (proxy.target, proxy.peer_pids) = (peer_listener, Some(pids.clone()));
        let peer_proxy = proxy.start(&mut tasks).await?;
        let addresses = Some(BrokerAddresses { grpc: grpc_listener, http, kafka, peer: peer_listener });
        let settings = [("peer.advertise", peer_proxy), ("grpc.advertise", client_proxy)]
            .map(|(key, proxy)| (key.to_owned(), format!("\"{proxy}\"")));
        broker_specs.insert(
            id,
            LocalBrokerOverrides { addresses, settings: settings.into(), ..LocalBrokerOverrides::default() },
        );
        peers.push(format!("\"{peer_proxy}\""));
        grpc.insert(id, client_proxy);
    }
    let seeds = format!("[{}]", peers.join(", "));
    for broker in broker_specs.values_mut().filter(|_| brokers > 1) {
        broker.settings.insert("cluster.seeds".to_owned(), seeds.clone());
    }
    Ok((Box::new(ProxyNetwork { links, pids, grpc, _tasks: tasks, _ports: ports }), broker_specs))
}

impl LinkControlBackend for ProxyNetwork {
    fn check_capability(&self, capability: FaultInjectionCapability) -> Result<(), String> {
        match capability {
            FaultInjectionCapability::PacketLoss => {
                Err("proxies forward byte streams and cannot drop individual packets".to_owned())
            }
            FaultInjectionCapability::Unplug => Err(UNPLUG_UNSUPPORTED.to_owned()),
            _ => Ok(()),
        }
    }

    fn grpc_address(&self, id: u32) -> SocketAddr {
        // For an unknown broker, return an address that nothing listens on.
        self.grpc.get(&id).copied().unwrap_or_else(|| SocketAddr::from((Ipv4Addr::LOCALHOST, 0)))
    }

    fn apply(&self, links: &LinkStates) -> Result<()> {
        self.links.send_replace(links.clone());
        Ok(())
    }

    fn set_interface_up(&self, _id: u32, _up: bool) -> Result<()> {
        bail!(UNPLUG_UNSUPPORTED)
    }

    fn on_broker_started(&self, id: u32, pid: u32) {
        self.pids.lock().unwrap_or_else(PoisonError::into_inner).insert(pid, id);
    }
}

/// A TCP proxy in front of one of a broker's listeners.
#[derive(Debug, Clone)]
struct TcpProxy {
    broker: u32,
    /// Address of the broker's listener.
    target: SocketAddr,
    /// For a peer proxy, the process IDs that identify the connecting broker. `None` for a client proxy.
    peer_pids: Option<BrokerPids>,
    links: watch::Receiver<LinkStates>,
    seed: u64,
}

impl TcpProxy {
    /// Starts the proxy on a free loopback port and returns its address.
    async fn start(self, tasks: &mut JoinSet<()>) -> Result<SocketAddr> {
        let listener =
            TcpListener::bind((Ipv4Addr::LOCALHOST, 0)).await.context("failed to bind the proxy's port")?;
        let address = listener.local_addr()?;
        tasks.spawn(self.serve(listener));
        Ok(address)
    }

    async fn serve(self, listener: TcpListener) {
        let mut connections = JoinSet::new();
        loop {
            tokio::select! {
                accepted = listener.accept() => match accepted {
                    Ok((stream, from)) => _ = connections.spawn(self.clone().handle_connection(stream, from)),
                    // The process ran out of file descriptors, or the connection was closed while in the
                    // accept queue. Continue with the next connection.
                    Err(error) => tracing::warn!(error = %error, "proxy failed to accept a connection"),
                },
                Some(_) = connections.join_next() => {}
            }
        }
    }

    async fn handle_connection(self, stream: TcpStream, from: SocketAddr) {
        match self.connect_upstream(&stream, from).await {
            Some((link, target)) => {
                connection::forward(stream, target, (link, self.links), self.seed ^ u64::from(from.port()))
                    .await;
            }
            // Reset the connection instead of closing it cleanly, as the caller would see without a proxy.
            // This fails harmlessly if the socket is already closed.
            None => _ = stream.set_zero_linger(),
        }
    }

    /// Identifies the link of a new connection and connects to the broker. Returns `None` if the connection
    /// must be reset.
    async fn connect_upstream(
        &self,
        stream: &TcpStream,
        from: SocketAddr,
    ) -> Option<((LinkEndpoint, LinkEndpoint), TcpStream)> {
        let caller = match &self.peer_pids {
            None => LinkEndpoint::Clients,
            Some(pids) => {
                let pids = pids.lock().unwrap_or_else(PoisonError::into_inner).clone();
                LinkEndpoint::Broker(*pids.get(&socket_owner::find_owner_pid(
                    from,
                    stream.local_addr().ok()?,
                    pids.keys(),
                )?)?)
            }
        };
        let link = (caller, LinkEndpoint::Broker(self.broker));
        if connection::link_state(&self.links.borrow(), link) == LinkState::Reset {
            return None;
        }
        let target =
            tokio::time::timeout(CONNECT_TIMEOUT, TcpStream::connect(self.target)).await.ok()?.ok()?;
        Some((link, target))
    }
}
