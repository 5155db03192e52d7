//! The health conditions of broken links between brokers.

use std::collections::BTreeSet;

use diagnostics::{Code, ConditionScope, HealthCondition};
use engine::raft::BrokenLink;

/// A lost route between two zones breaks a link for every pair of their brokers.
const MAX_REPORTED_LINKS: usize = 10;

/// Returns a condition for each pair of brokers. All brokers use the same words, so the cluster lists it once.
pub(super) fn link_conditions(links: &BTreeSet<BrokenLink>) -> impl Iterator<Item = HealthCondition> {
    let messages = links.iter().filter_map(|&BrokenLink { from, to }| {
        if links.contains(&BrokenLink { from: to, to: from }) {
            (from < to)
                .then(|| format!("brokers {from} and {to} are running, but cannot connect to each other"))
        } else {
            Some(format!("broker {from} cannot connect to broker {to}, but the opposite direction works"))
        }
    });
    messages.take(MAX_REPORTED_LINKS).map(|message| {
        HealthCondition::degraded(Code::LinkBroken, message).with_scope(ConditionScope::Cluster)
    })
}
