//! The diagnostic rules, with one file per kind of subject. Each rule finds causes in the facts independently
//! of the others. Ranking happens later.

mod brokers;
mod clients;
mod delayed;
mod found;
mod groups;
mod lag;
mod outage;
mod queues;
mod transactions;
mod writes;

use std::collections::BTreeSet;

use crate::facts::{Facts, topic_of};
use crate::{Cause, Code, Kind, Subject, Weight};

pub(crate) use found::Found;

/// When a specific subject is diagnosed, it counts as lagging once its oldest unconsumed record is this old,
/// in milliseconds.
const ASKED_LATE_MS: u64 = 10_000;
/// The lag threshold when the whole cluster is diagnosed, in milliseconds.
const LATE_MS: u64 = 60_000;

pub(crate) fn found(facts: &Facts, subject: &Subject) -> Found {
    let name = subject.name.as_str();
    match subject.kind {
        Kind::Cluster => cluster(facts),
        Kind::Broker => match name.parse() {
            Ok(id) => brokers::one(facts, id),
            Err(_) => Found::default(),
        },
        Kind::Topic => {
            let partitions: BTreeSet<&str> = facts.of_topic(name).map(|(name, _)| name.as_str()).collect();
            let mut found = topic(facts, name, &partitions);
            found.causes.extend(delayed::of_topic(facts, name));
            found
        }
        Kind::Partition => topic(facts, topic_of(name), &BTreeSet::from([name])),
        Kind::Group if !facts.groups.contains_key(name) => queues::one(facts, name, ASKED_LATE_MS),
        Kind::Group => groups::one(facts, name, ASKED_LATE_MS),
        Kind::Queue | Kind::Subscription => queues::one(facts, name, ASKED_LATE_MS),
    }
}

/// Returns the names of all subjects of the given kind that appear in the facts.
pub(crate) fn names(facts: &Facts, kind: Kind) -> Vec<String> {
    match kind {
        Kind::Cluster => vec![String::new()],
        Kind::Broker => facts.brokers.keys().map(u32::to_string).collect(),
        Kind::Topic => {
            let mut topics: BTreeSet<&str> = facts.partitions.keys().map(|name| topic_of(name)).collect();
            topics.extend(facts.rejected_delayed.keys().map(String::as_str));
            topics.into_iter().map(str::to_owned).collect()
        }
        Kind::Partition => facts.partitions.keys().cloned().collect(),
        Kind::Group => facts.groups.keys().cloned().collect(),
        Kind::Queue => facts.queues.keys().cloned().collect(),
        Kind::Subscription => {
            let pushed = facts.queues.iter().filter(|(_, queue)| queue.endpoint.is_some());
            pushed.map(|(name, _)| name.clone()).collect()
        }
    }
}

fn cluster(facts: &Facts) -> Found {
    let mut found = outage::all(facts).with(brokers::all(facts)).with(writes::all(facts));
    // A cause that stops one group or queue only counts as slowing the cluster.
    let of_one = |thing: String, one: Found| {
        // An outage is reported once for the whole cluster.
        let first =
            one.causes.into_iter().filter(|cause| !outage::is_outage(cause)).min_by_key(|cause| cause.weight);
        first.map(|cause| {
            let weight = cause.weight.max(Weight::Slows);
            cause.weighs(weight).of(thing)
        })
    };
    let groups = facts.groups.keys();
    let groups = groups.filter_map(|name| of_one(format!("group {name}"), groups::one(facts, name, LATE_MS)));
    let queues = facts.queues.keys();
    let queues = queues.filter_map(|name| of_one(format!("queue {name}"), queues::one(facts, name, LATE_MS)));
    found.causes.extend(groups.chain(queues));
    let partitions = facts.partitions.keys().map(String::as_str);
    found.causes.extend(transactions::causes(facts, partitions, LATE_MS, Weight::Slows));
    let overdue = facts.rejected_delayed.keys().filter_map(|topic| delayed::of_topic(facts, topic));
    found.causes.extend(overdue.map(|cause| cause.weighs(Weight::Slows)));
    let known: BTreeSet<(String, String)> =
        found.causes.iter().map(|cause| (cause.code.clone(), cause.text.clone())).collect();
    let of_clients = clients::all(facts).into_iter().map(confine_to_client);
    found
        .causes
        .extend(of_clients.filter(|cause| !known.contains(&(cause.code.clone(), cause.text.clone()))));
    found
}

/// Downgrades a rejection: it stops only the client that receives it, not the cluster or topic that others
/// use.
fn confine_to_client(cause: Cause) -> Cause {
    if cause.weight != Weight::Stops {
        return cause;
    }
    cause.weighs(Weight::Threatens).effects(vec!["only this client is affected".to_owned()])
}

/// Diagnoses a topic, or some of its partitions.
fn topic(facts: &Facts, name: &str, partitions: &BTreeSet<&str>) -> Found {
    let mut found = outage::of(facts, partitions).with(writes::of(facts, partitions));
    let rejections = clients::about(facts, "topic", &BTreeSet::from([name])).into_iter();
    // The size limit is a setting of the topic, whereas a permission belongs to the client.
    let is_denial = |cause: &Cause| cause.code == Code::MissingRight.name();
    found
        .causes
        .extend(rejections.map(|cause| if is_denial(&cause) { confine_to_client(cause) } else { cause }));
    found.causes.extend(transactions::causes(
        facts,
        partitions.iter().copied(),
        ASKED_LATE_MS,
        Weight::Slows,
    ));
    // Include the problems of every broker that leads or hosts one of these partitions.
    let carriers: BTreeSet<u32> = partitions
        .iter()
        .filter_map(|name| facts.partitions.get(*name))
        .flat_map(|one| one.replicas.iter().copied().chain(one.leader))
        .collect();
    found.with(brokers::some(facts, &carriers))
}
