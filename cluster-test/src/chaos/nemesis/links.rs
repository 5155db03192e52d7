//! Computes which links a network partition breaks, and which brokers it leaves in a minority.

use std::collections::BTreeSet;

use crate::chaos::fabric::End;
use crate::chaos::fault::Cut;

/// Returns the links that a network partition around the `target` broker breaks.
pub(super) fn broken(cut: Cut, victim: u32, brokers: u32) -> Vec<(End, End)> {
    let others: Vec<u32> = (1..=brokers).filter(|id| *id != victim).collect();
    let inward = others.iter().map(|id| (End::Broker(*id), End::Broker(victim)));
    let outward = inward.clone().map(|(other, victim)| (victim, other));
    let clients = std::iter::once((End::Clients, End::Broker(victim)));
    match cut {
        Cut::Off => inward.chain(outward).chain(clients).collect(),
        Cut::OffBrokers => inward.chain(outward).collect(),
        Cut::Inward => inward.collect(),
        Cut::Outward => outward.collect(),
        Cut::Clients => clients.collect(),
        Cut::Minority => {
            let side = minority(victim, brokers);
            let (one, other): (Vec<u32>, _) = (1..=brokers).partition(|id| side.contains(id));
            between(&one, &other)
        }
        Cut::Bridge => {
            let (one, other) = others.split_at(others.len() / 2);
            between(one, other)
        }
    }
}

/// Returns the brokers that a network partition separates from the majority while clients can still reach
/// them. May be empty.
pub(super) fn lonely(cut: Cut, victim: u32, brokers: u32) -> BTreeSet<u32> {
    match cut {
        Cut::OffBrokers | Cut::Outward => [victim].into(),
        Cut::Minority => minority(victim, brokers),
        _ => BTreeSet::new(),
    }
}

/// Returns the largest minority that contains `target`: the target and the brokers with the next IDs,
/// wrapping around.
fn minority(victim: u32, brokers: u32) -> BTreeSet<u32> {
    let size = brokers.saturating_sub(1) / 2;
    (0..size).map(|step| (victim - 1 + step) % brokers + 1).collect()
}

/// Returns every link between two groups of brokers, in both directions.
fn between(one: &[u32], other: &[u32]) -> Vec<(End, End)> {
    let pairs = one.iter().flat_map(|a| other.iter().map(move |b| (End::Broker(*a), End::Broker(*b))));
    pairs.flat_map(|(a, b)| [(a, b), (b, a)]).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn pairs(cut: Cut, victim: u32, brokers: u32) -> Vec<(u32, u32)> {
        let id = |end| if let End::Broker(id) = end { id } else { 0 };
        let mut pairs: Vec<_> =
            broken(cut, victim, brokers).into_iter().map(|(from, to)| (id(from), id(to))).collect();
        pairs.sort_unstable();
        pairs
    }

    #[test]
    fn a_broker_is_cut_from_brokers_and_as_asked_from_clients() {
        assert_eq!(pairs(Cut::OffBrokers, 2, 3), [(1, 2), (2, 1), (2, 3), (3, 2)]);
        assert_eq!(pairs(Cut::Off, 2, 3), [(0, 2), (1, 2), (2, 1), (2, 3), (3, 2)]);
        assert_eq!(lonely(Cut::OffBrokers, 2, 3), [2].into());
        assert!(lonely(Cut::Off, 2, 3).is_empty());
    }

    #[test]
    fn the_largest_minority_is_cut_from_the_rest() {
        assert_eq!(lonely(Cut::Minority, 5, 5), [1, 5].into());
        let cut = pairs(Cut::Minority, 5, 5);
        assert_eq!(cut.len(), 12);
        assert!(cut.contains(&(1, 2)) && cut.contains(&(4, 5)) && !cut.contains(&(1, 5)));
        assert_eq!(lonely(Cut::Minority, 3, 3), [3].into());
    }

    #[test]
    fn one_way_cuts_break_one_direction() {
        assert_eq!(pairs(Cut::Inward, 1, 3), [(2, 1), (3, 1)]);
        assert_eq!(pairs(Cut::Outward, 1, 3), [(1, 2), (1, 3)]);
    }

    #[test]
    fn a_bridge_is_reached_by_both_halves() {
        let cut = pairs(Cut::Bridge, 3, 5);
        assert_eq!(cut.len(), 8);
        assert!(cut.iter().all(|(from, to)| *from != 3 && *to != 3), "{cut:?}");
        assert_eq!(pairs(Cut::Bridge, 3, 3), [(1, 2), (2, 1)]);
    }
}
