//! The `netns` fabric. Each broker runs in its own network namespace, connected to a central router by a veth
//! pair. The harness's namespace is the router and also runs the clients.
//!
//! Broken links are implemented as firewall rules, which are computed from the states of all links and
//! replaced as a whole. Packets on slow, lossy or held links go through a netfilter queue to the
//! [`PacketShaper`], because minimal kernels, such as those of some virtual machines, lack `netem`.
//!
//! Use this fabric only inside the [`namespace_sandbox`](crate::chaos::namespace_sandbox): it uses fixed names and addresses,
//! which cannot conflict with anything there.

use std::collections::BTreeMap;
use std::fmt::Write as _;
use std::net::SocketAddr;

use anyhow::{Context, Result};
use local_cluster::supervise::{BrokerAddresses, LocalBrokerOverrides};

use super::link_backend::{
    FaultInjectionCapability, LinkControlBackend, LinkEndpoint, LinkState, LinkStates,
};
use super::netns_addresses::{GRPC_PORT, HTTP_PORT, KAFKA_PORT, PEER_PORT, endpoint_ip};
use super::packet_shaper::{NFQUEUE_NUMBER, PacketShaper};
use crate::chaos::system_command;

#[derive(Debug)]
struct NetnsNetwork {
    brokers: u32,
    /// The packet shaper, or the reason why packets cannot be shaped.
    shaper: Result<PacketShaper, String>,
}

/// Creates the namespaces and veth pairs. Returns the network, and for each broker the spec that runs it in
/// its namespace.
pub(super) fn create_network(
    brokers: u32,
    seed: u64,
) -> Result<(Box<dyn LinkControlBackend>, BTreeMap<u32, LocalBrokerOverrides>)> {
    // Clear any rules left by an earlier cluster.
    system_command::run("iptables-restore", &[], &iptables_rules(&LinkStates::new()))
        .context("failed to set up the firewall")?;
    let shaper =
        PacketShaper::start(seed).map_err(|error| format!("failed to open the netfilter queue: {error}"));
    let network = NetnsNetwork { brokers, shaper };
    let mut broker_specs = BTreeMap::new();
    for id in 1..=brokers {
        create_namespace(id)
            .with_context(|| format!("failed to create the network namespace of broker {id}"))?;
        let socket_addr = |port| SocketAddr::from((endpoint_ip(LinkEndpoint::Broker(id), id), port));
        let addresses = BrokerAddresses {
            grpc: socket_addr(GRPC_PORT),
            http: socket_addr(HTTP_PORT),
            kafka: socket_addr(KAFKA_PORT),
            peer: socket_addr(PEER_PORT),
        };
        let wrapper = vec!["nsenter".to_owned(), format!("--net=/run/netns/n{id}")];
        broker_specs.insert(
            id,
            LocalBrokerOverrides { addresses: Some(addresses), wrapper, ..LocalBrokerOverrides::default() },
        );
    }
    Ok((Box::new(network), broker_specs))
}

/// Creates the network namespace of broker `id`, a veth pair that connects it to the router, and its default
/// route.
fn create_namespace(id: u32) -> Result<()> {
    let (namespace, interface) = (format!("n{id}"), format!("b{id}"));
    let (router_ip, broker_ip) =
        (endpoint_ip(LinkEndpoint::Clients, id), endpoint_ip(LinkEndpoint::Broker(id), id));
    let router_commands = format!(
        "netns add {namespace}\nlink add {interface} type veth peer name eth0 netns {namespace}\n\
         addr add {router_ip}/24 dev {interface}\nlink set {interface} up\n"
    );
    system_command::run("ip", &["-batch", "-"], &router_commands)?;
    let broker_commands = format!(
        "link set lo up\naddr add {broker_ip}/24 dev eth0\nlink set eth0 up\nroute add default via {router_ip}\n"
    );
    system_command::run("ip", &["-n", &namespace, "-batch", "-"], &broker_commands)?;
    Ok(())
}

impl Drop for NetnsNetwork {
    fn drop(&mut self) {
        for id in 1..=self.brokers {
            // The kernel keeps the namespace until its last process exits, but its name and its veth pair are
            // removed immediately.
            let _ = system_command::run("ip", &["link", "del", &format!("b{id}")], "");
            let _ = system_command::run("ip", &["netns", "del", &format!("n{id}")], "");
        }
    }
}

impl LinkControlBackend for NetnsNetwork {
    fn check_capability(&self, capability: FaultInjectionCapability) -> Result<(), String> {
        match capability {
            FaultInjectionCapability::Delay | FaultInjectionCapability::PacketLoss => {
                self.shaper.as_ref().map(drop).map_err(Clone::clone)
            }
            _ => Ok(()),
        }
    }

    fn grpc_address(&self, id: u32) -> SocketAddr {
        SocketAddr::from((endpoint_ip(LinkEndpoint::Broker(id), id), GRPC_PORT))
    }

    fn apply(&self, links: &LinkStates) -> Result<()> {
        if let Ok(shaper) = &self.shaper {
            shaper.set_links(links);
        }
        system_command::run("iptables-restore", &[], &iptables_rules(links)).map(drop)
    }

    fn set_interface_up(&self, id: u32, up: bool) -> Result<()> {
        let state = if up { "up" } else { "down" };
        system_command::run("ip", &["link", "set", &format!("b{id}"), state], "").map(drop)
    }
}

/// Builds the input for `iptables-restore` that replaces all rules with the rules for these links. The link
/// from A to B is matched by port: packets from A to a listening port of B, and packets from that port back
/// to A.
fn iptables_rules(links: &LinkStates) -> String {
    let mut text = "*filter\n".to_owned();
    for ((from, to), state) in links {
        let LinkEndpoint::Broker(id) = to else { continue };
        let target = match state {
            LinkState::Healthy => continue,
            LinkState::BlackHole => "-j DROP".to_owned(),
            // Exempt RST packets, because the generated resets pass through the same rules.
            LinkState::Reset => "! --tcp-flags RST RST -j REJECT --reject-with tcp-reset".to_owned(),
            LinkState::Shaped(_) | LinkState::Held => {
                format!("-j NFQUEUE --queue-num {NFQUEUE_NUMBER} --queue-bypass")
            }
        };
        let (port, request_chain, response_chain) = match from {
            LinkEndpoint::Clients => (GRPC_PORT, "OUTPUT", "INPUT"),
            LinkEndpoint::Broker(_) => (PEER_PORT, "FORWARD", "FORWARD"),
        };
        let (source, destination) = (endpoint_ip(*from, *id), endpoint_ip(*to, *id));
        let _ =
            writeln!(text, "-A {request_chain} -s {source} -d {destination} -p tcp --dport {port} {target}");
        let _ =
            writeln!(text, "-A {response_chain} -s {destination} -d {source} -p tcp --sport {port} {target}");
    }
    text.push_str("COMMIT\n");
    text
}

#[cfg(test)]
mod tests {
    use std::net::Ipv4Addr;

    use super::super::netns_addresses::endpoint_for_ip;
    use super::*;

    #[test]
    fn black_hole_drops_both_directions_of_only_its_own_connections() {
        let text = iptables_rules(
            &[((LinkEndpoint::Broker(1), LinkEndpoint::Broker(2)), LinkState::BlackHole)].into(),
        );
        assert!(text.contains("FORWARD -s 10.231.1.2 -d 10.231.2.2 -p tcp --dport 7500 -j DROP"), "{text}");
        assert!(text.contains("FORWARD -s 10.231.2.2 -d 10.231.1.2 -p tcp --sport 7500 -j DROP"), "{text}");
        assert_eq!(text.matches("-A").count(), 2, "{text}");
    }

    #[test]
    fn client_links_are_reset_in_the_routers_input_and_output_chains() {
        let text =
            iptables_rules(&[((LinkEndpoint::Clients, LinkEndpoint::Broker(3)), LinkState::Reset)].into());
        let reject = "! --tcp-flags RST RST -j REJECT --reject-with tcp-reset";
        let request_rule = format!("OUTPUT -s 10.231.3.1 -d 10.231.3.2 -p tcp --dport 7400 {reject}");
        let response_rule = format!("INPUT -s 10.231.3.2 -d 10.231.3.1 -p tcp --sport 7400 {reject}");
        assert!(text.contains(&request_rule) && text.contains(&response_rule), "{text}");
        assert!(!text.contains("8080"), "the health port must stay reachable: {text}");
    }

    #[test]
    fn ip_address_maps_back_to_its_endpoint() {
        for endpoint in [LinkEndpoint::Broker(1), LinkEndpoint::Broker(9), LinkEndpoint::Clients] {
            assert_eq!(endpoint_for_ip(endpoint_ip(endpoint, 4)), Some(endpoint));
        }
        assert_eq!(endpoint_for_ip(Ipv4Addr::LOCALHOST), None);
    }
}
