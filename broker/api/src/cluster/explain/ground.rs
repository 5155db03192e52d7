//! Derives diagnostic facts from the metadata image and the brokers' status reports.

use std::collections::{BTreeMap, BTreeSet};

use engine::metadata::image::{BrokerState, MetadataImage, Partition};
use why::{Broker, Facts, Presence, Standing};
use wire::ids::{BrokerId, PartitionIndex, TopicPartition};

use crate::cluster::broker_status::StatusAnswer;
use crate::cluster::status::standing;
use crate::routes::brokers;

/// Maximum number of unhealthy partitions that are listed individually. The counts by status cover all of
/// them.
const NAMED_MAX: usize = 1_000;

/// Each broker's response to the status request.
pub(super) type Words = BTreeMap<BrokerId, StatusAnswer>;

/// Builds the facts about all brokers, and about the partitions that are unhealthy or selected by
/// `is_wanted`.
pub(super) fn facts(
    image: &MetadataImage,
    words: &Words,
    time_ms: i64,
    is_wanted: impl Fn(&str, PartitionIndex) -> bool,
) -> Facts {
    let mut facts = Facts::at(time_ms);
    for broker in image.brokers.values() {
        facts.brokers.insert(broker.id.0, self::broker(image, words, broker.id));
    }
    let mut named = 0;
    for topic in image.live_topics() {
        for partition in &topic.partitions {
            let standing = of_partition(partition, words);
            *facts.standings.entry(standing).or_default() += 1;
            for replica in partition.replicas.iter().filter(|_| standing < Standing::TooFew) {
                if stops_without(partition, replica.broker, words, topic.config.min_insync_replicas) {
                    let broker = facts.brokers.entry(replica.broker.0).or_default();
                    broker.carries_alone = Some(broker.carries_alone.unwrap_or(0) + 1);
                }
            }
            let is_wanted = is_wanted(&topic.name, partition.index);
            if !is_wanted && (standing == Standing::Whole || named >= NAMED_MAX) {
                continue;
            }
            named += usize::from(!is_wanted);
            let found = why::Partition {
                leader: partition.leader_broker().map(|broker| broker.0),
                replicas: partition.brokers().map(|broker| broker.0).collect(),
                standing,
                min_in_sync: Some(topic.config.min_insync_replicas.into()),
                ..why::Partition::default()
            };
            let name = TopicPartition { topic: topic.name.clone(), partition: partition.index };
            facts.partitions.insert(name.to_string(), found);
        }
    }
    facts
}

fn of_partition(partition: &Partition, words: &Words) -> Standing {
    use engine::partition::Standing as ReportedHealth;
    match standing(partition, words) {
        None => Standing::Leaderless,
        Some(ReportedHealth::NoMajority) => Standing::NoMajority,
        Some(ReportedHealth::TooFew) => Standing::TooFew,
        Some(ReportedHealth::Behind) => Standing::Behind,
        Some(ReportedHealth::Whole | ReportedHealth::Unknown) => Standing::Whole,
    }
}

fn is_silent(words: &Words, broker: BrokerId) -> bool {
    words.get(&broker).is_none_or(|word| *word == StatusAnswer::Silent)
}

/// Returns true if the partition would reject writes should `broker` fail now.
fn stops_without(partition: &Partition, broker: BrokerId, words: &Words, least: u32) -> bool {
    let stays = |replica: &&engine::metadata::image::Replica| {
        replica.broker != broker && !is_silent(words, replica.broker) && partition.isr.contains(&replica.id)
    };
    let left = partition.replicas.iter().filter(stays).count();
    left <= partition.replicas.len() / 2 || left < usize::try_from(least).unwrap_or(usize::MAX)
}

fn broker(image: &MetadataImage, words: &Words, id: BrokerId) -> Broker {
    let state = image.broker(id).map_or(BrokerState::Fenced, |broker| broker.state());
    let presence = match (words.get(&id), state) {
        (Some(StatusAnswer::Told(_)), BrokerState::Draining) => Presence::Draining,
        (Some(StatusAnswer::Told(_)), _) | (Some(StatusAnswer::Nothing), BrokerState::Alive) => {
            Presence::Alive
        }
        _ => Presence::Down,
    };
    let refuses = match words.get(&id) {
        Some(StatusAnswer::Told(word)) => word.refuses.clone(),
        _ => None,
    };
    let all = || image.live_topics().flat_map(|topic| &topic.partitions);
    let leaders = all().filter(|partition| partition.leader_broker() == Some(id)).count();
    let spare: BTreeSet<BrokerId> = image
        .brokers
        .values()
        .filter(|other| other.is_eligible() && !is_silent(words, other.id))
        .map(|other| other.id)
        .collect();
    let has_spare = |partition: &Partition| spare.iter().any(|other| partition.replica_on(*other).is_none());
    let mut carried = all().filter(|partition| partition.replica_on(id).is_some());
    let is_down = presence == Presence::Down;
    Broker {
        presence,
        since_ms: image.broker(id).filter(|broker| broker.fenced == is_down).map(|broker| broker.since_ms),
        refuses,
        leaders: u64::try_from(leaders).ok(),
        // `replaceable` applies only to a broker that is down, and `carries_alone` only to one that is up.
        replaceable: is_down.then(|| carried.all(|partition| has_spare(partition))),
        carries_alone: (!is_down).then_some(0),
        ..Broker::default()
    }
}

/// Returns all partitions of the given topics.
pub(super) fn partitions<'a>(
    image: &'a MetadataImage,
    topics: impl IntoIterator<Item = &'a str>,
) -> Vec<TopicPartition> {
    let topics = topics.into_iter().filter_map(|name| image.topic(name));
    topics
        .flat_map(|topic| topic.partitions.iter().map(|partition| brokers::name_of(topic, partition)))
        .collect()
}

#[cfg(test)]
mod tests {
    use engine::metadata::command::{Command, LeaderReport};
    use engine::metadata::state::testing::{Cluster, create};
    use wire::ids::{LeaderEpoch, RaftGroupId};

    use super::*;
    use crate::cluster::broker_status::BrokerStatus;

    #[test]
    fn a_dead_broker_is_the_cause_of_what_it_stops() {
        let mut cluster = Cluster::of(3);
        cluster.fine(Command::CreateTopic(create(1, "t", 1, 3)));
        let before = cluster.state.image().clone();
        let (_, partition) = before.group(RaftGroupId(1)).unwrap();
        let replica = partition.replicas[0];
        let report = LeaderReport { group: RaftGroupId(1), replica: replica.id, epoch: LeaderEpoch(1) };
        cluster.fine(Command::ReportLeaders(vec![report]));
        let image = cluster.state.image();
        let mut words: Words =
            (1..=3).map(|id| (BrokerId(id), StatusAnswer::Told(BrokerStatus::default()))).collect();
        let ask = |words: &Words| {
            let facts = facts(image, words, 5, |_, _| false);
            why::explain(&facts, &why::Subject { kind: why::Kind::Cluster, name: String::new() })
        };
        assert_eq!(ask(&words).state, why::State::Ok);
        let other = partition.replicas[1].broker;
        words.insert(other, StatusAnswer::Silent);
        let one = ask(&words);
        assert_eq!((one.causes.len(), one.causes[0].code.as_str()), (1, "broker-down"), "{one:?}");
        assert!(one.lines.iter().any(|line| line.contains("1 partition rejects writes")), "{:?}", one.lines);
        words.insert(replica.broker, StatusAnswer::Silent);
        assert_eq!(ask(&words).causes[0].code, "no-majority");
    }
}
