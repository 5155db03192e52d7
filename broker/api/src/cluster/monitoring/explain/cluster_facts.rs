//! Derives diagnostic facts from the metadata image and the brokers' status reports.

use std::collections::{BTreeMap, BTreeSet};

use diagnostics::{Broker, BrokerLiveness, Facts, ReplicationStatus};
use engine::metadata::image::{BrokerState, MetadataImage, Partition};
use engine::partition::PartitionHealth;
use wire::ids::{BrokerId, PartitionIndex, TopicPartition};

use crate::cluster::broker_status::BrokerStatusOutcome;
use crate::cluster::status::partition_health;
use crate::routing::describe_brokers;
use crate::routing::usable_leaders::UnusableBrokers;

/// Maximum number of unhealthy partitions that are listed individually. The counts by status cover all of
/// them.
const MAX_LISTED_PARTITIONS: usize = 1_000;

/// Each broker's response to the status request.
pub(super) type BrokerStatuses = BTreeMap<BrokerId, BrokerStatusOutcome>;

/// Builds the facts about all brokers, and about the partitions that are unhealthy or selected by
/// `is_wanted`.
pub(super) fn build_facts(
    image: &MetadataImage,
    statuses: &BrokerStatuses,
    unusable: &UnusableBrokers,
    time_ms: i64,
    is_wanted: impl Fn(&str, PartitionIndex) -> bool,
) -> Facts {
    let mut facts = Facts::empty_at(time_ms);
    for broker in image.brokers.values() {
        facts.brokers.insert(broker.id.0, self::broker_facts(image, statuses, broker.id));
    }
    let mut listed = 0;
    for topic in image.live_topics() {
        for partition in &topic.partitions {
            let health = partition_health(partition, statuses, unusable);
            let (status, unconfirmed) =
                (replication_status(health), health == Some(PartitionHealth::Unknown));
            *facts.standings.entry(status).or_default() += 1;
            for replica in partition.replicas.iter().filter(|_| status < ReplicationStatus::UnderMinIsr) {
                if is_unwritable_without(
                    partition,
                    replica.broker,
                    statuses,
                    topic.effective_min_insync_replicas(),
                ) {
                    let broker = facts.brokers.entry(replica.broker.0).or_default();
                    broker.carries_alone = Some(broker.carries_alone.unwrap_or(0) + 1);
                }
            }
            let is_wanted = is_wanted(&topic.name, partition.index);
            if !is_wanted
                && ((status == ReplicationStatus::InSync && !unconfirmed) || listed >= MAX_LISTED_PARTITIONS)
            {
                continue;
            }
            listed += usize::from(!is_wanted);
            let has_lag =
                matches!(status, ReplicationStatus::UnderReplicated | ReplicationStatus::UnderMinIsr);
            let lagging = partition.replicas.iter().filter(|replica| {
                has_lag && !partition.isr.contains(&replica.id) && !is_unreachable(statuses, replica.broker)
            });
            let partition_facts = diagnostics::Partition {
                leader: unusable.usable_leader(partition).map(|broker| broker.0),
                replicas: partition.brokers().map(|broker| broker.0).collect(),
                standing: status,
                unconfirmed,
                out_of_sync: lagging.map(|replica| replica.broker.0).collect(),
                min_in_sync: Some(topic.effective_min_insync_replicas().into()),
                ..diagnostics::Partition::default()
            };
            let name = TopicPartition { topic: topic.name.clone(), partition: partition.index };
            facts.partitions.insert(name.to_string(), partition_facts);
        }
    }
    facts
}

fn replication_status(health: Option<PartitionHealth>) -> ReplicationStatus {
    match health {
        None => ReplicationStatus::Leaderless,
        Some(PartitionHealth::NoMajority) => ReplicationStatus::NoMajority,
        Some(PartitionHealth::UnderMinIsr) => ReplicationStatus::UnderMinIsr,
        Some(PartitionHealth::UnderReplicated) => ReplicationStatus::UnderReplicated,
        Some(PartitionHealth::Healthy | PartitionHealth::Unknown) => ReplicationStatus::InSync,
    }
}

fn is_unreachable(statuses: &BrokerStatuses, broker: BrokerId) -> bool {
    statuses.get(&broker).is_none_or(|status| *status == BrokerStatusOutcome::Unreachable)
}

/// Returns true if the partition would reject writes should `broker` fail now.
fn is_unwritable_without(
    partition: &Partition,
    broker: BrokerId,
    statuses: &BrokerStatuses,
    min_insync: u32,
) -> bool {
    let remains_in_sync = |replica: &&engine::metadata::image::Replica| {
        replica.broker != broker
            && !is_unreachable(statuses, replica.broker)
            && partition.isr.contains(&replica.id)
    };
    let remaining = partition.replicas.iter().filter(remains_in_sync).count();
    remaining <= partition.replicas.len() / 2 || remaining < usize::try_from(min_insync).unwrap_or(usize::MAX)
}

fn broker_facts(image: &MetadataImage, statuses: &BrokerStatuses, id: BrokerId) -> Broker {
    let state = image.broker(id).map_or(BrokerState::Fenced, |broker| broker.state());
    let presence = match (statuses.get(&id), state) {
        (Some(BrokerStatusOutcome::Reported(_)), BrokerState::Draining) => BrokerLiveness::Draining,
        (Some(BrokerStatusOutcome::Reported(_)), _)
        | (Some(BrokerStatusOutcome::Unsupported), BrokerState::Alive) => BrokerLiveness::Alive,
        _ => BrokerLiveness::Down,
    };
    let write_rejection = match statuses.get(&id) {
        Some(BrokerStatusOutcome::Reported(status)) => status.write_rejection.clone(),
        _ => None,
    };
    let all_partitions = || image.live_topics().flat_map(|topic| &topic.partitions);
    let leaders = all_partitions().filter(|partition| partition.leader_broker() == Some(id)).count();
    let spare: BTreeSet<BrokerId> = image
        .brokers
        .values()
        .filter(|other| other.is_eligible() && !is_unreachable(statuses, other.id))
        .map(|other| other.id)
        .collect();
    let has_spare = |partition: &Partition| spare.iter().any(|other| partition.replica_on(*other).is_none());
    let mut hosted = all_partitions().filter(|partition| partition.replica_on(id).is_some());
    let is_down = presence == BrokerLiveness::Down;
    Broker {
        presence,
        since_ms: image.broker(id).filter(|broker| broker.fenced == is_down).map(|broker| broker.since_ms),
        refuses: write_rejection,
        leaders: u64::try_from(leaders).ok(),
        // `replaceable` applies only to a broker that is down, and `carries_alone` only to one that is up.
        replaceable: is_down.then(|| hosted.all(|partition| has_spare(partition))),
        carries_alone: (!is_down).then_some(0),
        ..Broker::default()
    }
}

/// Returns all partitions of the given topics.
pub(super) fn topic_partitions<'a>(
    image: &'a MetadataImage,
    topics: impl IntoIterator<Item = &'a str>,
) -> Vec<TopicPartition> {
    let topics = topics.into_iter().filter_map(|name| image.topic(name));
    topics
        .flat_map(|topic| {
            topic.partitions.iter().map(|partition| describe_brokers::topic_partition(topic, partition))
        })
        .collect()
}

#[cfg(test)]
mod tests {
    use engine::metadata::command::{Command, LeaderReport};
    use engine::metadata::state::test_fixture::{MetadataFixture, new_topic};
    use wire::ids::{LeaderEpoch, RaftGroupId};

    use super::*;
    use crate::cluster::broker_status::BrokerSelfReport;

    #[test]
    fn down_brokers_are_reported_as_the_cause_of_an_outage() {
        let mut cluster = MetadataFixture::with_brokers(3);
        cluster.apply_ok(Command::CreateTopic(new_topic(1, "t", 1, 3)));
        let before = cluster.state.image().clone();
        let (_, partition) = before.group(RaftGroupId(1)).unwrap();
        let replica = partition.replicas[0];
        let report = LeaderReport { group: RaftGroupId(1), replica: replica.id, epoch: LeaderEpoch(1) };
        cluster.apply_ok(Command::ReportLeaders(vec![report]));
        let image = cluster.state.image();
        let mut statuses: BrokerStatuses = (1..=3)
            .map(|id| (BrokerId(id), BrokerStatusOutcome::Reported(BrokerSelfReport::default())))
            .collect();
        let diagnose = |statuses: &BrokerStatuses| {
            let facts = build_facts(image, statuses, &UnusableBrokers::default(), 5, |_, _| false);
            diagnostics::explain(
                &facts,
                &diagnostics::DiagnosisSubject {
                    kind: diagnostics::SubjectKind::Cluster,
                    name: String::new(),
                },
            )
        };
        assert_eq!(diagnose(&statuses).state, diagnostics::SubjectHealth::Ok);
        let other = partition.replicas[1].broker;
        statuses.insert(other, BrokerStatusOutcome::Unreachable);
        let diagnosis = diagnose(&statuses);
        assert_eq!(
            (diagnosis.causes.len(), diagnosis.causes[0].code.as_str()),
            (1, "broker-down"),
            "{diagnosis:?}"
        );
        assert!(
            diagnosis.lines.iter().any(|line| line.contains("1 partition rejects writes")),
            "{:?}",
            diagnosis.lines
        );
        statuses.insert(replica.broker, BrokerStatusOutcome::Unreachable);
        assert_eq!(diagnose(&statuses).causes[0].code, "no-majority");
    }
}
