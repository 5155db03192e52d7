//! Computes which links a network partition breaks, and which brokers it leaves in a minority.

use std::collections::BTreeSet;

use crate::chaos::fabric::{LinkEndpoint, LinkState};
use crate::chaos::fault::NetworkPartitionShape;

/// Returns the links that a network partition around the `target` broker breaks.
pub(super) fn broken_links(
    kind: NetworkPartitionShape,
    target: u32,
    brokers: u32,
) -> Vec<(LinkEndpoint, LinkEndpoint)> {
    let others: Vec<u32> = (1..=brokers).filter(|id| *id != target).collect();
    let inbound = others.iter().map(|id| (LinkEndpoint::Broker(*id), LinkEndpoint::Broker(target)));
    let outbound = inbound.clone().map(|(peer, target)| (target, peer));
    let clients = std::iter::once((LinkEndpoint::Clients, LinkEndpoint::Broker(target)));
    match kind {
        NetworkPartitionShape::Isolate => inbound.chain(outbound).chain(clients).collect(),
        NetworkPartitionShape::IsolateFromBrokers => inbound.chain(outbound).collect(),
        NetworkPartitionShape::Inbound => inbound.collect(),
        NetworkPartitionShape::Outbound => outbound.collect(),
        NetworkPartitionShape::Clients => clients.collect(),
        NetworkPartitionShape::Minority => {
            let side = largest_minority(target, brokers);
            let (left, right): (Vec<u32>, _) = (1..=brokers).partition(|id| side.contains(id));
            links_between(&left, &right)
        }
        NetworkPartitionShape::Bridge => {
            let (left, right) = others.split_at(others.len() / 2);
            links_between(left, right)
        }
    }
}

/// Returns the brokers that a network partition separates from the majority while clients can still reach
/// them. May be empty.
pub(super) fn reachable_minority(
    kind: NetworkPartitionShape,
    state: LinkState,
    target: u32,
    brokers: u32,
) -> BTreeSet<u32> {
    match kind {
        // A slow link still replicates.
        _ if matches!(state, LinkState::Shaped(_)) => BTreeSet::new(),
        NetworkPartitionShape::IsolateFromBrokers | NetworkPartitionShape::Outbound => [target].into(),
        NetworkPartitionShape::Minority => largest_minority(target, brokers),
        _ => BTreeSet::new(),
    }
}

/// Returns the largest minority that contains `target`: the target and the brokers with the next IDs,
/// wrapping around.
fn largest_minority(target: u32, brokers: u32) -> BTreeSet<u32> {
    let size = brokers.saturating_sub(1) / 2;
    (0..size).map(|step| (target - 1 + step) % brokers + 1).collect()
}

/// Returns every link between two groups of brokers, in both directions.
fn links_between(left: &[u32], right: &[u32]) -> Vec<(LinkEndpoint, LinkEndpoint)> {
    let pairs = left
        .iter()
        .flat_map(|a| right.iter().map(move |b| (LinkEndpoint::Broker(*a), LinkEndpoint::Broker(*b))));
    pairs.flat_map(|(a, b)| [(a, b), (b, a)]).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn broken_pairs(kind: NetworkPartitionShape, target: u32, brokers: u32) -> Vec<(u32, u32)> {
        let id = |end| if let LinkEndpoint::Broker(id) = end { id } else { 0 };
        let mut pairs: Vec<_> =
            broken_links(kind, target, brokers).into_iter().map(|(from, to)| (id(from), id(to))).collect();
        pairs.sort_unstable();
        pairs
    }

    #[test]
    fn isolation_cuts_peer_links_and_optionally_client_links() {
        assert_eq!(
            broken_pairs(NetworkPartitionShape::IsolateFromBrokers, 2, 3),
            [(1, 2), (2, 1), (2, 3), (3, 2)]
        );
        assert_eq!(
            broken_pairs(NetworkPartitionShape::Isolate, 2, 3),
            [(0, 2), (1, 2), (2, 1), (2, 3), (3, 2)]
        );
        assert_eq!(
            reachable_minority(NetworkPartitionShape::IsolateFromBrokers, LinkState::Reset, 2, 3),
            [2].into()
        );
        assert!(reachable_minority(NetworkPartitionShape::Isolate, LinkState::Reset, 2, 3).is_empty());
    }

    #[test]
    fn slow_links_leave_no_broker_in_a_minority() {
        let slow = LinkState::Shaped(Default::default());
        assert!(reachable_minority(NetworkPartitionShape::IsolateFromBrokers, slow, 2, 3).is_empty());
    }

    #[test]
    fn minority_partition_separates_the_largest_minority() {
        assert_eq!(
            reachable_minority(NetworkPartitionShape::Minority, LinkState::Reset, 5, 5),
            [1, 5].into()
        );
        let links = broken_pairs(NetworkPartitionShape::Minority, 5, 5);
        assert_eq!(links.len(), 12);
        assert!(links.contains(&(1, 2)) && links.contains(&(4, 5)) && !links.contains(&(1, 5)));
        assert_eq!(reachable_minority(NetworkPartitionShape::Minority, LinkState::Reset, 3, 3), [3].into());
    }

    #[test]
    fn one_way_partition_breaks_one_direction() {
        assert_eq!(broken_pairs(NetworkPartitionShape::Inbound, 1, 3), [(2, 1), (3, 1)]);
        assert_eq!(broken_pairs(NetworkPartitionShape::Outbound, 1, 3), [(1, 2), (1, 3)]);
    }

    #[test]
    fn bridge_broker_stays_connected_to_both_halves() {
        let links = broken_pairs(NetworkPartitionShape::Bridge, 3, 5);
        assert_eq!(links.len(), 8);
        assert!(links.iter().all(|(from, to)| *from != 3 && *to != 3), "{links:?}");
        assert_eq!(broken_pairs(NetworkPartitionShape::Bridge, 3, 3), [(1, 2), (2, 1)]);
    }
}
