//! Checks the broker's listen ports, the DNS resolution of its advertised addresses, and whether the seeds
//! are reachable. No data is sent to a seed: the connection is closed as soon as it is established.

use std::io;
use std::net::SocketAddr;
use std::time::Duration;

use broker::config::{BrokerConfig, ListenerSettings};
use futures::future::join_all;
use tokio::net::{TcpSocket, TcpStream, lookup_host};
use tokio::time::timeout;

use super::finding::{Finding, NamedFinding, ok, problem, warning};
use super::running_broker::DataDirLockHolder;
use crate::commands::health_probe;

/// Timeout for a DNS lookup or a connection attempt.
const NETWORK_TIMEOUT: Duration = Duration::from_secs(3);

pub(super) fn check(config: &BrokerConfig, running: Option<&DataDirLockHolder>) -> Vec<NamedFinding> {
    let runtime = match tokio::runtime::Builder::new_current_thread().enable_all().build() {
        Ok(runtime) => runtime,
        Err(error) => return vec![("port", problem(format!("cannot open sockets: {error}"), ""))],
    };
    let findings = runtime.block_on(async {
        let ports = check_ports(config, running).await.into_iter().map(|finding| ("port", finding));
        let names = check_advertised_names(config).await.into_iter().map(|finding| ("name", finding));
        let seeds = check_seeds(config, running.is_some()).await.into_iter().map(|finding| ("seed", finding));
        ports.chain(names).chain(seeds).collect()
    });
    // Do not wait for lookups that are still blocked on an unresponsive DNS server.
    runtime.shutdown_background();
    findings
}

async fn check_ports(config: &BrokerConfig, running: Option<&DataDirLockHolder>) -> Vec<Finding> {
    let attempts: Vec<_> =
        config.listeners().into_iter().map(|listener| (listener, try_bind(listener.address))).collect();
    let is_taken = |error: &io::Error| error.kind() == io::ErrorKind::AddrInUse;
    let is_any_taken = attempts.iter().any(|(_, bound)| bound.as_ref().is_err_and(is_taken));
    let is_altair =
        is_any_taken && running.is_none() && health_probe::is_alive(config.http.addr, NETWORK_TIMEOUT).await;
    let to_finding = |(listener, bound): (ListenerSettings<'_>, io::Result<()>)| {
        let (key, address) = (listener.addr_key, listener.address);
        let message = format!("{address} ({key})");
        let advice = format!(
            "set {key} to another port, or stop the process that uses this port (find the process with \
             ss -ltnp)"
        );
        match bound {
            Ok(()) if running.is_some() && listener.is_optional => {
                let protocol = listener.name;
                let message = format!(
                    "{message} is free although the broker is running: the broker started without the \
                     {protocol} listener"
                );
                warning(message, "restart the broker if it should serve these clients")
            }
            Ok(()) if running.is_some() => problem(
                format!("{message} is free although the broker is running"),
                "check whether the broker is running with a different configuration",
            ),
            Ok(()) => ok(format!("{message} is free")),
            Err(error) if is_taken(&error) && running.is_some() => {
                ok(format!("{message} is in use by the running broker"))
            }
            Err(error) if is_taken(&error) && is_altair => warning(
                format!("{message} is in use by an Altair broker in another container or data directory"),
                advice,
            ),
            Err(error) if is_taken(&error) && listener.is_optional => {
                let protocol = listener.name;
                let message = format!(
                    "{message} is in use by another process: the broker would start without the \
                         {protocol} listener"
                );
                warning(message, advice)
            }
            Err(error) if is_taken(&error) => {
                problem(format!("{message} is in use by another process"), advice)
            }
            Err(error) if error.kind() == io::ErrorKind::AddrNotAvailable => problem(
                format!("{message} is not an address of this machine"),
                format!("set {key} to 0.0.0.0:{}, or to an address that `ip address` lists", address.port()),
            ),
            Err(error) => problem(format!("{message}: {error}"), "use port 1024 or higher"),
        }
    };
    attempts.into_iter().map(to_finding).collect()
}

/// Binds an address without listening on it. A broker that starts at the same moment can still bind it,
/// because both set `SO_REUSEADDR`.
fn try_bind(address: SocketAddr) -> io::Result<()> {
    let socket = if address.is_ipv4() { TcpSocket::new_v4() } else { TcpSocket::new_v6() }?;
    socket.set_reuseaddr(true)?;
    socket.bind(address)
}

async fn resolve(address: &str) -> Result<Vec<SocketAddr>, String> {
    match timeout(NETWORK_TIMEOUT, lookup_host(address)).await {
        Ok(Ok(resolved)) => Ok(resolved.collect()),
        Ok(Err(error)) => Err(format!("cannot be resolved: {error}")),
        Err(_) => Err("cannot be resolved: DNS lookup timed out".to_owned()),
    }
}

/// Resolves each advertised address that is set in the configuration.
async fn check_advertised_names(config: &BrokerConfig) -> Vec<Finding> {
    let has_remote_seeds = config.cluster.seeds.iter().any(|seed| !is_loopback_name(seed));
    let check_one = async |listener: ListenerSettings<'_>| {
        let name = format!("{} ({})", listener.advertise, listener.advertise_key);
        match resolve(listener.advertise).await {
            Err(reason) => {
                let advice = "add the name to DNS, or to /etc/hosts on every machine that needs it";
                warning(format!("{name} {reason}"), advice)
            }
            Ok(resolved) if has_remote_seeds && resolved.iter().all(|address| address.ip().is_loopback()) => {
                let message = format!(
                    "{name} resolves to a loopback address on this machine (through /etc/hosts or DNS)"
                );
                warning(message, "check that the other machines resolve this name to a reachable address")
            }
            Ok(resolved) => ok(format!("{name} resolves to {}", format_ips(&resolved))),
        }
    };
    join_all(config.listeners().into_iter().filter(|listener| !listener.advertise.is_empty()).map(check_one))
        .await
}

fn is_loopback_name(address: &str) -> bool {
    let host = address.rsplit_once(':').map_or(address, |(host, _)| host).trim_matches(['[', ']']);
    host == "localhost" || host.parse::<std::net::IpAddr>().is_ok_and(|ip| ip.is_loopback())
}

fn format_ips(addresses: &[SocketAddr]) -> String {
    let mut ips: Vec<String> = addresses.iter().map(|address| address.ip().to_string()).collect();
    ips.dedup();
    ips.join(", ")
}

async fn check_seeds(config: &BrokerConfig, is_running: bool) -> Vec<Finding> {
    let own_address = config.advertised([], config.peer.addr).peer;
    let check_one = async |seed: &String| match resolve(seed).await {
        Err(reason) => {
            warning(format!("{seed} {reason}"), "check cluster.seeds and this machine's DNS configuration")
        }
        Ok(_) if *seed == own_address && !is_running => ok(format!("{seed} is this broker")),
        Ok(resolved) => probe_seed(seed, &resolved).await,
    };
    join_all(config.cluster.seeds.iter().map(check_one)).await
}

async fn probe_seed(seed: &str, addresses: &[SocketAddr]) -> Finding {
    match timeout(NETWORK_TIMEOUT, TcpStream::connect(addresses)).await {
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

    use super::super::finding::Severity;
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
        std::array::from_fn(|_| TcpListener::bind(test_support::free_address()).unwrap())
    }

    #[tokio::test]
    async fn ports_are_classified_as_free_owned_or_in_use() {
        let taken = listeners();
        let config = config(&taken);
        let states =
            |findings: Vec<Finding>| findings.iter().map(|finding| finding.severity).collect::<Vec<_>>();
        let running = DataDirLockHolder { pid: 1 };
        assert_eq!(states(check_ports(&config, Some(&running)).await), [Severity::Ok; 4]);
        // The listeners never respond to HTTP, so they are not mistaken for a broker.
        assert_eq!(states(check_ports(&config, None).await), [Severity::Problem; 4]);
        drop(taken);
        assert_eq!(states(check_ports(&config, None).await), [Severity::Ok; 4]);
        assert_eq!(states(check_ports(&config, Some(&running)).await), [Severity::Problem; 4]);
    }

    #[test]
    fn port_check_does_not_block_a_starting_broker() {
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
    async fn unreachable_seed_causes_a_warning() {
        let [listening, closed, own_address] = listeners();
        let address = |listener: &TcpListener| listener.local_addr().unwrap().to_string();
        let mut config = BrokerConfig::default();
        config.peer.addr = own_address.local_addr().unwrap();
        config.cluster.seeds = [&listening, &closed, &own_address].map(address).to_vec();
        drop((closed, own_address));
        let findings = check_seeds(&config, false).await;
        let states: Vec<Severity> = findings.iter().map(|finding| finding.severity).collect();
        assert_eq!(states, [Severity::Ok, Severity::Warning, Severity::Ok], "{findings:?}");
        assert!(findings[1].message.contains("nothing is listening"), "{findings:?}");
    }
}
