//! Checks the broker's listen ports, the DNS resolution of its advertised addresses, and whether the seeds
//! are reachable. No data is sent to a seed: the connection is closed as soon as it is established.

use std::io;
use std::net::SocketAddr;
use std::time::Duration;

use broker::config::{BrokerConfig, ListenerSettings};
use futures::future::join_all;
use tokio::net::{TcpSocket, TcpStream, lookup_host};
use tokio::time::timeout;

use super::finding::{Checked, Finding, ok, problem, warning};
use super::running::Running;
use crate::commands::health;

/// Timeout for a DNS lookup or a connection attempt.
const WITHIN: Duration = Duration::from_secs(3);

pub(super) fn look(config: &BrokerConfig, running: Option<&Running>) -> Vec<Checked> {
    let runtime = match tokio::runtime::Builder::new_current_thread().enable_all().build() {
        Ok(runtime) => runtime,
        Err(error) => return vec![("port", problem(format!("cannot open sockets: {error}"), ""))],
    };
    let found = runtime.block_on(async {
        let ports = ports(config, running).await.into_iter().map(|found| ("port", found));
        let names = names(config).await.into_iter().map(|found| ("name", found));
        let seeds = seeds(config, running.is_some()).await.into_iter().map(|found| ("seed", found));
        ports.chain(names).chain(seeds).collect()
    });
    // Do not wait for lookups that are still blocked on an unresponsive DNS server.
    runtime.shutdown_background();
    found
}

async fn ports(config: &BrokerConfig, running: Option<&Running>) -> Vec<Finding> {
    let tried: Vec<_> =
        config.listeners().into_iter().map(|listener| (listener, bind(listener.address))).collect();
    let is_taken = |error: &io::Error| error.kind() == io::ErrorKind::AddrInUse;
    let is_any_taken = tried.iter().any(|(_, bound)| bound.as_ref().is_err_and(is_taken));
    let is_altair = is_any_taken && running.is_none() && health::is_alive(config.http.addr, WITHIN).await;
    let judge = |(listener, bound): (ListenerSettings<'_>, io::Result<()>)| {
        let (key, address) = (listener.addr_key, listener.address);
        let seen = format!("{address} ({key})");
        let other = format!(
            "set {key} to another port, or stop the process that uses this one (find it with ss -ltnp)"
        );
        match bound {
            Ok(()) if running.is_some() && listener.is_optional => {
                let without = listener.name;
                let seen = format!(
                    "{seen} is free although the broker is running: it started without the {without} \
                         listener"
                );
                warning(seen, "restart the broker if it should serve these clients")
            }
            Ok(()) if running.is_some() => problem(
                format!("{seen} is free although the broker is running"),
                "check whether the broker is running with a different configuration",
            ),
            Ok(()) => ok(format!("{seen} is free")),
            Err(error) if is_taken(&error) && running.is_some() => {
                ok(format!("{seen} is in use by the running broker"))
            }
            Err(error) if is_taken(&error) && is_altair => warning(
                format!("{seen} is in use by an Altair broker in another container or data directory"),
                other,
            ),
            Err(error) if is_taken(&error) && listener.is_optional => {
                let without = listener.name;
                let seen = format!(
                    "{seen} is in use by another process: the broker would start without the {without} \
                         listener"
                );
                warning(seen, other)
            }
            Err(error) if is_taken(&error) => problem(format!("{seen} is in use by another process"), other),
            Err(error) if error.kind() == io::ErrorKind::AddrNotAvailable => problem(
                format!("{seen} is not an address of this machine"),
                format!("set {key} to 0.0.0.0:{}, or to an address that `ip address` lists", address.port()),
            ),
            Err(error) => problem(format!("{seen}: {error}"), "use port 1024 or higher"),
        }
    };
    tried.into_iter().map(judge).collect()
}

/// Binds an address without listening on it. A broker that starts at the same moment can still bind it,
/// because both set `SO_REUSEADDR`.
fn bind(address: SocketAddr) -> io::Result<()> {
    let socket = if address.is_ipv4() { TcpSocket::new_v4() } else { TcpSocket::new_v6() }?;
    socket.set_reuseaddr(true)?;
    socket.bind(address)
}

async fn resolve(address: &str) -> Result<Vec<SocketAddr>, String> {
    match timeout(WITHIN, lookup_host(address)).await {
        Ok(Ok(found)) => Ok(found.collect()),
        Ok(Err(error)) => Err(format!("cannot be resolved: {error}")),
        Err(_) => Err("cannot be resolved: DNS lookup timed out".to_owned()),
    }
}

/// Resolves each advertised address that is set in the configuration.
async fn names(config: &BrokerConfig) -> Vec<Finding> {
    let has_others = config.cluster.seeds.iter().any(|seed| !is_loopback_name(seed));
    let look = async |listener: ListenerSettings<'_>| {
        let name = format!("{} ({})", listener.advertise, listener.advertise_key);
        match resolve(listener.advertise).await {
            Err(why) => {
                let advice = "add the name to DNS, or to /etc/hosts on every machine that needs it";
                warning(format!("{name} {why}"), advice)
            }
            Ok(found) if has_others && found.iter().all(|address| address.ip().is_loopback()) => {
                let seen = format!(
                    "{name} resolves to a loopback address on this machine (through /etc/hosts or DNS)"
                );
                warning(seen, "check that the other machines resolve it to an address that they can reach")
            }
            Ok(found) => ok(format!("{name} resolves to {}", list(&found))),
        }
    };
    join_all(config.listeners().into_iter().filter(|listener| !listener.advertise.is_empty()).map(look)).await
}

fn is_loopback_name(address: &str) -> bool {
    let host = address.rsplit_once(':').map_or(address, |(host, _)| host).trim_matches(['[', ']']);
    host == "localhost" || host.parse::<std::net::IpAddr>().is_ok_and(|ip| ip.is_loopback())
}

fn list(addresses: &[SocketAddr]) -> String {
    let mut all: Vec<String> = addresses.iter().map(|address| address.ip().to_string()).collect();
    all.dedup();
    all.join(", ")
}

async fn seeds(config: &BrokerConfig, is_running: bool) -> Vec<Finding> {
    let own = config.advertised([], config.peer.addr).peer;
    let look = async |seed: &String| match resolve(seed).await {
        Err(why) => {
            warning(format!("{seed} {why}"), "check cluster.seeds and this machine's DNS configuration")
        }
        Ok(_) if *seed == own && !is_running => ok(format!("{seed} is this broker")),
        Ok(found) => reach(seed, &found).await,
    };
    join_all(config.cluster.seeds.iter().map(look)).await
}

async fn reach(seed: &str, addresses: &[SocketAddr]) -> Finding {
    match timeout(WITHIN, TcpStream::connect(addresses)).await {
        Ok(Ok(_)) => ok(format!("{seed} accepts connections")),
        Ok(Err(error)) if error.kind() == io::ErrorKind::ConnectionRefused => warning(
            format!("{seed} refused the connection: nothing is listening on that port"),
            "start the broker on that host; a new cluster needs cluster.bootstrap_expect brokers \
                 running at the same time",
        ),
        Ok(Err(error)) => warning(format!("{seed} is unreachable: {error}"), "check the network"),
        Err(_) => warning(
            format!("connection to {seed} timed out"),
            "open that port in the firewall, for the other brokers only",
        ),
    }
}

#[cfg(test)]
mod tests {
    use std::net::TcpListener;

    use super::super::finding::State;
    use super::*;

    /// Returns a configuration that uses the addresses of the given listeners.
    fn config(listeners: &[TcpListener; 4]) -> BrokerConfig {
        let [grpc, http, kafka, peer] = listeners.each_ref().map(|listener| listener.local_addr().unwrap());
        let mut config = BrokerConfig::default();
        (config.grpc.addr, config.http.addr, config.peer.addr) = (grpc, http, peer);
        config.kafka.addr = Some(kafka);
        config
    }

    fn listeners<const N: usize>() -> [TcpListener; N] {
        [0; N].map(|port| TcpListener::bind(("127.0.0.1", port)).unwrap())
    }

    #[tokio::test]
    async fn a_port_is_free_held_by_the_broker_or_taken() {
        let taken = listeners();
        let config = config(&taken);
        let states = |found: Vec<Finding>| found.iter().map(|finding| finding.state).collect::<Vec<_>>();
        let running = Running { pid: 1 };
        assert_eq!(states(ports(&config, Some(&running)).await), [State::Ok; 4]);
        // The listeners never respond to HTTP, so they are not mistaken for a broker.
        assert_eq!(states(ports(&config, None).await), [State::Problem; 4]);
        drop(taken);
        assert_eq!(states(ports(&config, None).await), [State::Ok; 4]);
        assert_eq!(states(ports(&config, Some(&running)).await), [State::Problem; 4]);
    }

    #[test]
    fn an_address_that_was_looked_at_can_be_listened_on_meanwhile() {
        let [grpc] = listeners();
        let address = grpc.local_addr().unwrap();
        drop(grpc);
        let socket =
            rustix::net::socket(rustix::net::AddressFamily::INET, rustix::net::SocketType::STREAM, None)
                .unwrap();
        rustix::net::sockopt::set_socket_reuseaddr(&socket, true).unwrap();
        rustix::net::bind(&socket, &address).unwrap();
        TcpListener::bind(address).unwrap();
    }

    #[tokio::test]
    async fn seeds_answer_or_are_named() {
        let [answers, silent, own] = listeners();
        let address = |listener: &TcpListener| listener.local_addr().unwrap().to_string();
        let mut config = BrokerConfig::default();
        config.peer.addr = own.local_addr().unwrap();
        config.cluster.seeds = [&answers, &silent, &own].map(address).to_vec();
        drop((silent, own));
        let found = seeds(&config, false).await;
        let states: Vec<State> = found.iter().map(|finding| finding.state).collect();
        assert_eq!(states, [State::Ok, State::Warning, State::Ok], "{found:?}");
        assert!(found[1].seen.contains("nothing is listening"), "{found:?}");
    }
}
