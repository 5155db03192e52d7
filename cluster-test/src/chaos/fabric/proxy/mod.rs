//! The `proxy` fabric, which needs no privileges. Brokers listen on loopback behind TCP proxies and advertise
//! the proxies' addresses, so every connection from another broker or from a client passes through a proxy.

mod connection;
mod dialler;
#[cfg(test)]
mod tests;

use std::collections::BTreeMap;
use std::net::{Ipv4Addr, SocketAddr};
use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;

use anyhow::{Context, Result, bail};
use local_cluster::supervise::{BrokerAddresses, BrokerSpec, free_addresses};
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::watch;
use tokio::task::JoinSet;

use super::{Ability, End, LinkState, Links, Network};

/// Timeout for connecting to a broker on this machine. Exceeding it means that the broker's accept queue is
/// full.
const DIAL: Duration = Duration::from_secs(2);
/// The reason why this fabric does not support the `unplug` fault.
const NO_CABLES: &str = "brokers on loopback have no network interface to take down";

/// Maps process IDs to broker IDs, including those of processes that have exited.
type Pids = Arc<Mutex<BTreeMap<u32, u32>>>;

/// The proxies of all brokers. Dropping it closes the listeners and all connections.
#[derive(Debug)]
struct Proxies {
    links: watch::Sender<Links>,
    pids: Pids,
    /// Address of each broker's client proxy, by broker ID.
    grpc: BTreeMap<u32, SocketAddr>,
    _doors: JoinSet<()>,
}

/// Starts the proxies. Returns the network, and for each broker the spec that makes it listen behind them.
/// `seed` determines the jitter of slow links.
pub(super) async fn open(brokers: u32, seed: u64) -> Result<(Box<dyn Network>, BTreeMap<u32, BrokerSpec>)> {
    let (links, pids, mut doors) = (watch::Sender::default(), Pids::default(), JoinSet::new());
    let (mut own, mut peers, mut grpc) = (BTreeMap::new(), Vec::new(), BTreeMap::new());
    let free = free_addresses(brokers as usize * 4).context("failed to find free ports")?;
    for (id, at) in (1..=brokers).zip(free.as_chunks().0) {
        let [to_clients, http, kafka, to_peers] = *at;
        let mut door = Door { broker: id, target: to_clients, callers: None, links: links.subscribe(), seed };
        let client_door = door.clone().open(&mut doors).await?;
        (door.target, door.callers) = (to_peers, Some(pids.clone()));
        let peer_door = door.open(&mut doors).await?;
        let addresses = Some(BrokerAddresses { grpc: to_clients, http, kafka, peer: to_peers });
        let settings = [("peer.advertise", peer_door), ("grpc.advertise", client_door)]
            .map(|(key, door)| (key.to_owned(), format!("\"{door}\"")));
        own.insert(id, BrokerSpec { addresses, settings: settings.into(), ..BrokerSpec::default() });
        peers.push(format!("\"{peer_door}\""));
        grpc.insert(id, client_door);
    }
    let seeds = format!("[{}]", peers.join(", "));
    for broker in own.values_mut().filter(|_| brokers > 1) {
        broker.settings.insert("cluster.seeds".to_owned(), seeds.clone());
    }
    Ok((Box::new(Proxies { links, pids, grpc, _doors: doors }), own))
}

impl Network for Proxies {
    fn can(&self, ability: Ability) -> Result<(), String> {
        match ability {
            Ability::Loss => {
                Err("proxies forward byte streams and cannot drop individual packets".to_owned())
            }
            Ability::Unplug => Err(NO_CABLES.to_owned()),
            _ => Ok(()),
        }
    }

    fn grpc(&self, id: u32) -> SocketAddr {
        // For an unknown broker, return an address that nothing listens on.
        self.grpc.get(&id).copied().unwrap_or_else(|| SocketAddr::from((Ipv4Addr::LOCALHOST, 0)))
    }

    fn apply(&self, links: &Links) -> Result<()> {
        self.links.send_replace(links.clone());
        Ok(())
    }

    fn plug(&self, _id: u32, _plugged: bool) -> Result<()> {
        bail!(NO_CABLES)
    }

    fn started(&self, id: u32, pid: u32) {
        self.pids.lock().unwrap_or_else(PoisonError::into_inner).insert(pid, id);
    }
}

/// A TCP proxy in front of one of a broker's listeners.
#[derive(Debug, Clone)]
struct Door {
    broker: u32,
    /// Address of the broker's listener.
    target: SocketAddr,
    /// For a peer proxy, the process IDs that identify the connecting broker. `None` for a client proxy.
    callers: Option<Pids>,
    links: watch::Receiver<Links>,
    seed: u64,
}

impl Door {
    /// Starts the proxy on a free loopback port and returns its address.
    async fn open(self, doors: &mut JoinSet<()>) -> Result<SocketAddr> {
        let listener =
            TcpListener::bind((Ipv4Addr::LOCALHOST, 0)).await.context("failed to bind the proxy's port")?;
        let address = listener.local_addr()?;
        doors.spawn(self.serve(listener));
        Ok(address)
    }

    async fn serve(self, listener: TcpListener) {
        let mut open = JoinSet::new();
        loop {
            tokio::select! {
                accepted = listener.accept() => match accepted {
                    Ok((stream, from)) => _ = open.spawn(self.clone().admit(stream, from)),
                    // The process ran out of file descriptors, or the connection was closed while in the
                    // accept queue. Continue with the next connection.
                    Err(error) => tracing::warn!(error = %error, "proxy failed to accept a connection"),
                },
                Some(_) = open.join_next() => {}
            }
        }
    }

    async fn admit(self, stream: TcpStream, from: SocketAddr) {
        match self.lead_on(&stream, from).await {
            Some((link, target)) => {
                connection::carry(stream, target, (link, self.links), self.seed ^ u64::from(from.port()))
                    .await;
            }
            // Reset the connection instead of closing it cleanly, as the caller would see without a proxy.
            // This fails harmlessly if the socket is already closed.
            None => _ = stream.set_zero_linger(),
        }
    }

    /// Identifies the link of a new connection and connects to the broker. Returns `None` if the connection
    /// must be reset.
    async fn lead_on(&self, stream: &TcpStream, from: SocketAddr) -> Option<((End, End), TcpStream)> {
        let caller = match &self.callers {
            None => End::Clients,
            Some(pids) => {
                let pids = pids.lock().unwrap_or_else(PoisonError::into_inner).clone();
                End::Broker(*pids.get(&dialler::owner(from, stream.local_addr().ok()?, pids.keys())?)?)
            }
        };
        let link = (caller, End::Broker(self.broker));
        if connection::state(&self.links.borrow(), link) == LinkState::Reset {
            return None;
        }
        let target = tokio::time::timeout(DIAL, TcpStream::connect(self.target)).await.ok()?.ok()?;
        Some((link, target))
    }
}
