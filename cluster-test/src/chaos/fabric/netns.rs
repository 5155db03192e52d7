//! The `netns` fabric. Each broker runs in its own network namespace, connected to a central router by a veth
//! pair. The harness's namespace is the router and also runs the clients.
//!
//! Broken links are implemented as firewall rules, which are computed from the states of all links and
//! replaced as a whole. Packets on slow, lossy or held links go through a netfilter queue to the
//! [`PacketShaper`], because minimal kernels, such as those of some virtual machines, lack `netem`.
//!
//! Use this fabric only inside the [`sandbox`](crate::chaos::sandbox): it uses fixed names and addresses,
//! which cannot conflict with anything there.

use std::collections::BTreeMap;
use std::fmt::Write as _;
use std::net::{Ipv4Addr, SocketAddr};

use anyhow::{Context, Result};
use local_cluster::supervise::{BrokerAddresses, BrokerSpec};

use super::shaper::Shaper;
use super::{Ability, End, LinkState, Links, Network};
use crate::chaos::tool;

/// Port on which brokers accept gRPC clients.
pub(super) const GRPC_PORT: u16 = 7400;
/// Ports for the harness's health checks and for Kafka clients. Link faults never affect them.
const HTTP_PORT: u16 = 8080;
const KAFKA_PORT: u16 = 9092;
/// Port on which brokers accept connections from other brokers.
pub(super) const PEER_PORT: u16 = 7500;
/// Number of the netfilter queue that the packet shaper reads.
pub(super) const QUEUE: u16 = 1;

#[derive(Debug)]
struct Netns {
    brokers: u32,
    /// The packet shaper, or the reason why packets cannot be shaped.
    shaper: Result<Shaper, String>,
}

/// Creates the namespaces and veth pairs. Returns the network, and for each broker the spec that runs it in
/// its namespace.
pub(super) fn lay(brokers: u32, seed: u64) -> Result<(Box<dyn Network>, BTreeMap<u32, BrokerSpec>)> {
    // Clear any rules left by an earlier cluster.
    tool::run("iptables-restore", &[], &rules(&Links::new())).context("failed to set up the firewall")?;
    let shaper = Shaper::start(seed).map_err(|error| format!("failed to open the netfilter queue: {error}"));
    let network = Netns { brokers, shaper };
    let mut own = BTreeMap::new();
    for id in 1..=brokers {
        cable(id).with_context(|| format!("failed to create the network namespace of broker {id}"))?;
        let at = |port| SocketAddr::from((address(End::Broker(id), id), port));
        let addresses = BrokerAddresses {
            grpc: at(GRPC_PORT),
            http: at(HTTP_PORT),
            kafka: at(KAFKA_PORT),
            peer: at(PEER_PORT),
        };
        let wrapper = vec!["nsenter".to_owned(), format!("--net=/run/netns/n{id}")];
        own.insert(id, BrokerSpec { addresses: Some(addresses), wrapper, ..BrokerSpec::default() });
    }
    Ok((Box::new(network), own))
}

/// Creates the network namespace of broker `id`, a veth pair that connects it to the router, and its default
/// route.
fn cable(id: u32) -> Result<()> {
    let (namespace, plug) = (format!("n{id}"), format!("b{id}"));
    let (router, own) = (address(End::Clients, id), address(End::Broker(id), id));
    let outside = format!(
        "netns add {namespace}\nlink add {plug} type veth peer name eth0 netns {namespace}\n\
         addr add {router}/24 dev {plug}\nlink set {plug} up\n"
    );
    tool::run("ip", &["-batch", "-"], &outside)?;
    let inside = format!(
        "link set lo up\naddr add {own}/24 dev eth0\nlink set eth0 up\nroute add default via {router}\n"
    );
    tool::run("ip", &["-n", &namespace, "-batch", "-"], &inside)?;
    Ok(())
}

impl Drop for Netns {
    fn drop(&mut self) {
        for id in 1..=self.brokers {
            // The kernel keeps the namespace until its last process exits, but its name and its veth pair are
            // removed immediately.
            let _ = tool::run("ip", &["link", "del", &format!("b{id}")], "");
            let _ = tool::run("ip", &["netns", "del", &format!("n{id}")], "");
        }
    }
}

impl Network for Netns {
    fn can(&self, ability: Ability) -> Result<(), String> {
        match ability {
            Ability::Delay | Ability::Loss => self.shaper.as_ref().map(drop).map_err(Clone::clone),
            _ => Ok(()),
        }
    }

    fn grpc(&self, id: u32) -> SocketAddr {
        SocketAddr::from((address(End::Broker(id), id), GRPC_PORT))
    }

    fn apply(&self, links: &Links) -> Result<()> {
        if let Ok(shaper) = &self.shaper {
            shaper.set(links);
        }
        tool::run("iptables-restore", &[], &rules(links)).map(drop)
    }

    fn plug(&self, id: u32, plugged: bool) -> Result<()> {
        let state = if plugged { "up" } else { "down" };
        tool::run("ip", &["link", "set", &format!("b{id}"), state], "").map(drop)
    }
}

/// Returns the IP address of an endpoint. Clients run on the router, which has a separate address on each
/// broker's subnet, so their address depends on the broker `subnet` from which they are seen.
fn address(end: End, beside: u32) -> Ipv4Addr {
    let (net, host) = match end {
        End::Broker(id) => (id, 2),
        End::Clients => (beside, 1),
    };
    Ipv4Addr::new(10, 231, u8::try_from(net).unwrap_or(u8::MAX), host)
}

/// Returns the endpoint that an IP address belongs to.
pub(super) fn end(address: Ipv4Addr) -> Option<End> {
    match address.octets() {
        [10, 231, id, 2] => Some(End::Broker(u32::from(id))),
        [10, 231, _, 1] => Some(End::Clients),
        _ => None,
    }
}

/// Builds the input for `iptables-restore` that replaces all rules with the rules for these links. The link
/// from A to B is matched by port: packets from A to a listening port of B, and packets from that port back
/// to A.
fn rules(links: &Links) -> String {
    let mut text = "*filter\n".to_owned();
    for ((from, to), state) in links {
        let End::Broker(id) = to else { continue };
        let target = match state {
            LinkState::Whole => continue,
            LinkState::BlackHole => "-j DROP".to_owned(),
            // Exempt RST packets, because the generated resets pass through the same rules.
            LinkState::Reset => "! --tcp-flags RST RST -j REJECT --reject-with tcp-reset".to_owned(),
            LinkState::Shaped(_) | LinkState::Held => {
                format!("-j NFQUEUE --queue-num {QUEUE} --queue-bypass")
            }
        };
        let (port, there, back) = match from {
            End::Clients => (GRPC_PORT, "OUTPUT", "INPUT"),
            End::Broker(_) => (PEER_PORT, "FORWARD", "FORWARD"),
        };
        let (caller, called) = (address(*from, *id), address(*to, *id));
        let _ = writeln!(text, "-A {there} -s {caller} -d {called} -p tcp --dport {port} {target}");
        let _ = writeln!(text, "-A {back} -s {called} -d {caller} -p tcp --sport {port} {target}");
    }
    text.push_str("COMMIT\n");
    text
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_cut_link_drops_both_directions_of_its_own_connections_only() {
        let text = rules(&[((End::Broker(1), End::Broker(2)), LinkState::BlackHole)].into());
        assert!(text.contains("FORWARD -s 10.231.1.2 -d 10.231.2.2 -p tcp --dport 7500 -j DROP"), "{text}");
        assert!(text.contains("FORWARD -s 10.231.2.2 -d 10.231.1.2 -p tcp --sport 7500 -j DROP"), "{text}");
        assert_eq!(text.matches("-A").count(), 2, "{text}");
    }

    #[test]
    fn clients_are_cut_at_the_router_itself_and_the_resets_reach_them() {
        let text = rules(&[((End::Clients, End::Broker(3)), LinkState::Reset)].into());
        let reject = "! --tcp-flags RST RST -j REJECT --reject-with tcp-reset";
        let there = format!("OUTPUT -s 10.231.3.1 -d 10.231.3.2 -p tcp --dport 7400 {reject}");
        let back = format!("INPUT -s 10.231.3.2 -d 10.231.3.1 -p tcp --sport 7400 {reject}");
        assert!(text.contains(&there) && text.contains(&back), "{text}");
        assert!(!text.contains("8080"), "the health port must stay reachable: {text}");
    }

    #[test]
    fn addresses_lead_back_to_their_end() {
        for end_of in [End::Broker(1), End::Broker(9), End::Clients] {
            assert_eq!(end(address(end_of, 4)), Some(end_of));
        }
        assert_eq!(end(Ipv4Addr::LOCALHOST), None);
    }
}
