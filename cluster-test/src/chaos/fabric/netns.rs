//! Brokers in network namespaces, each with a cable to a router in the middle. The harness is the router and
//! runs the clients.
//!
//! Broken links are firewall rules, computed from all links and replaced as a whole. Slow, lossy or held ones go
//! through a queue to the [`Shaper`], because small kernels, such as those of some virtual machines, have no `netem`.
//!
//! Only for use inside the [`sandbox`](crate::chaos::sandbox): names and addresses are fixed, because nobody
//! else uses them there.

use std::collections::BTreeMap;
use std::fmt::Write as _;
use std::net::{Ipv4Addr, SocketAddr};

use anyhow::{Context, Result};
use local_cluster::supervise::{BrokerAddresses, BrokerSpec};

use super::shaper::Shaper;
use super::{Ability, End, LinkState, Links, Network};
use crate::chaos::tool;

/// Port for clients.
pub(super) const GRPC_PORT: u16 = 7400;
/// Ports for the harness's health checks and for Kafka's clients, which links never affect.
const HTTP_PORT: u16 = 8080;
const KAFKA_PORT: u16 = 9092;
/// Port for other brokers.
pub(super) const PEER_PORT: u16 = 7500;
/// Number of the shaper's packet queue.
pub(super) const QUEUE: u16 = 1;

#[derive(Debug)]
struct Netns {
    brokers: u32,
    /// The error explains why packets cannot be shaped.
    shaper: Result<Shaper, String>,
}

/// Creates namespaces and cables, and says where brokers run.
pub(super) fn lay(brokers: u32, seed: u64) -> Result<(Box<dyn Network>, BTreeMap<u32, BrokerSpec>)> {
    // Clears the rules of an earlier cluster.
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

/// Creates a namespace for broker `id`, a cable from it to the router, and its default route.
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
            // The kernel keeps the namespace until its last process has ended; the name and the cable are
            // removed now.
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

/// Address of an end as seen from a broker: every broker has its own cable to the router in the middle.
fn address(end: End, beside: u32) -> Ipv4Addr {
    let (net, host) = match end {
        End::Broker(id) => (id, 2),
        End::Clients => (beside, 1),
    };
    Ipv4Addr::new(10, 231, u8::try_from(net).unwrap_or(u8::MAX), host)
}

/// The end that an address belongs to.
pub(super) fn end(address: Ipv4Addr) -> Option<End> {
    match address.octets() {
        [10, 231, id, 2] => Some(End::Broker(u32::from(id))),
        [10, 231, _, 1] => Some(End::Clients),
        _ => None,
    }
}

/// Input of `iptables-restore`: replaces all rules by those of these links. A link from A to B is recognised by its
/// ports: packets from A to a port of B, and packets from such a port back to A.
fn rules(links: &Links) -> String {
    let mut text = "*filter\n".to_owned();
    for ((from, to), state) in links {
        let End::Broker(id) = to else { continue };
        let target = match state {
            LinkState::Whole => continue,
            LinkState::BlackHole => "-j DROP".to_owned(),
            // The resets themselves come back through the same rules.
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
