//! Selects the brokers that are eligible to host the replicas of new partitions.

use std::cmp::Reverse;
use std::sync::Arc;

use crate::metadata::feature_level;
use crate::metadata::image::{BrokerEntry, MetadataImage};

/// Returns the candidate brokers for partitions with `factor` replicas. The result has fewer than `factor`
/// brokers if there are not enough.
///
/// Only live, non-draining brokers are used if there are enough of them. Otherwise fenced brokers make up the
/// difference, provided that a majority of the replicas would be on live brokers. Without this, a topic
/// created during a broker restart would permanently lack a replica.
pub fn candidate_brokers(image: &MetadataImage, factor: u32) -> Vec<&Arc<BrokerEntry>> {
    let factor = usize::try_from(factor).unwrap_or(usize::MAX);
    let (mut chosen, others): (Vec<_>, Vec<_>) =
        image.brokers.values().partition(|broker| broker.is_eligible());
    if chosen.len() < factor
        && factor / 2 < chosen.len()
        && image.feature_level >= feature_level::SECOND_RELEASE
    {
        let mut fenced: Vec<_> = others.into_iter().filter(|broker| !broker.draining).collect();
        // The most recently fenced brokers are the most likely to return.
        fenced.sort_by_key(|broker| (Reverse(broker.since_ms), broker.id));
        fenced.truncate(factor - chosen.len());
        chosen.extend(fenced);
    }
    chosen
}

/// Returns the highest replication factor that a new partition can have, up to `requested`.
pub fn max_replication_factor(image: &MetadataImage, requested: u32) -> u32 {
    let is_possible = |factor: &u32| {
        candidate_brokers(image, *factor).len() >= usize::try_from(*factor).unwrap_or(usize::MAX)
    };
    (1..=requested).rev().find(is_possible).unwrap_or(1)
}
