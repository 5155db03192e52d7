//! How the members of a Raft group are spread over zones. A broker without a `node.rack` counts as a zone of its own.

use std::collections::BTreeMap;

use wire::ids::BrokerId;

use crate::metadata::image::MetadataImage;

/// The number of brokers in each zone, for some set of brokers.
#[derive(Debug, Default)]
pub struct ZoneSpread<'a> {
    by_zone: BTreeMap<&'a str, usize>,
    without_zone: usize,
}

impl<'a> ZoneSpread<'a> {
    /// Counts the given brokers.
    pub fn new(image: &'a MetadataImage, brokers: impl IntoIterator<Item = BrokerId>) -> Self {
        let mut spread = Self::default();
        for broker in brokers {
            match zone_of(image, broker) {
                Some(zone) => *spread.by_zone.entry(zone).or_default() += 1,
                None => spread.without_zone += 1,
            }
        }
        spread
    }

    /// Counts the brokers that are not being removed, including those that are down.
    pub fn of_cluster(image: &'a MetadataImage) -> Self {
        Self::new(image, image.brokers.keys().copied().filter(|broker| !image.is_leaving(*broker)))
    }

    /// Returns the number of brokers.
    pub fn broker_count(&self) -> usize {
        self.by_zone.values().sum::<usize>() + self.without_zone
    }

    /// Returns the number of different values of `node.rack`.
    pub fn named_zone_count(&self) -> usize {
        self.by_zone.len()
    }

    /// Returns the named zone with the most brokers, and their number.
    pub fn largest_zone(&self) -> Option<(&'a str, usize)> {
        self.by_zone.iter().rev().map(|(zone, count)| (*zone, *count)).max_by_key(|(_, count)| *count)
    }

    /// Returns true if a group of `members` can be placed on these brokers so that `required` of them survive the loss
    /// of any zone.
    pub fn can_spread(&self, members: usize, required: usize) -> bool {
        let max_per_zone = members.saturating_sub(required);
        let in_named_zones: usize = self.by_zone.values().map(|count| max_per_zone.min(*count)).sum();
        in_named_zones + self.without_zone * max_per_zone.min(1) >= members
    }

    /// Like [`ZoneSpread::can_spread`], for a group that requires a majority.
    pub fn can_spread_majority(&self, members: usize) -> bool {
        self.can_spread(members, members / 2 + 1)
    }
}

/// Returns the zone of a registered broker that has one.
pub(crate) fn zone_of(image: &MetadataImage, broker: BrokerId) -> Option<&str> {
    image.broker(broker).map(|entry| entry.rack.as_str()).filter(|zone| !zone.is_empty())
}
