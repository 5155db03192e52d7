//! Warns if the loss of one zone would stop the metadata group or a partition.

use std::collections::BTreeMap;

use diagnostics::format::pluralize;
use diagnostics::{Code, HealthCondition};
use engine::metadata::image::{MetadataImage, Partition, Topic};
use engine::metadata::placement::zone_spread::ZoneSpread;

/// The operator of a cluster with one zone or none does not expect it to survive that loss, and gets no warning.
const MIN_ZONES: usize = 2;

/// Why a Raft group depends on one zone.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum ZoneRisk {
    TooFewZones,
    TooFewMembers,
    MinInSyncTooHigh,
    TooFewBrokers,
    /// The controller corrects this by itself.
    NotSpreadYet,
}

pub(super) fn zone_conditions(image: &MetadataImage) -> Vec<HealthCondition> {
    let brokers = ZoneSpread::of_cluster(image);
    if brokers.named_zone_count() < MIN_ZONES {
        return Vec::new();
    }
    let voters = ZoneSpread::new(image, image.metadata_voters.iter().map(|voter| voter.broker));
    let metadata = find_risk(&brokers, &voters, 1).map(|(risk, zone)| {
        let advice = match risk {
            ZoneRisk::TooFewMembers => "set cluster.metadata_voters to 3",
            ZoneRisk::TooFewBrokers => "add brokers in the other zones, or set cluster.metadata_voters to 3",
            risk => risk.advice(),
        };
        warning(zone, "the metadata group and all clients", advice)
    });
    let partitions = partition_conditions(image, |_| true);
    find_doubtful_rack(image).into_iter().chain(metadata).chain(partitions).collect()
}

/// A warning names only the first of the affected partitions, so the diagnosis of one topic needs warnings of its own.
pub(super) fn restrict_to_topic(conditions: &mut Vec<HealthCondition>, image: &MetadataImage, name: &str) {
    conditions.retain(|condition| !condition.is(Code::ZoneDependency) || condition.topic.is_none());
    if ZoneSpread::of_cluster(image).named_zone_count() >= MIN_ZONES {
        conditions.extend(partition_conditions(image, |topic| topic.name == name));
    }
}

/// Returns one warning for each cause.
fn partition_conditions(image: &MetadataImage, is_selected: impl Fn(&Topic) -> bool) -> Vec<HealthCondition> {
    let brokers = ZoneSpread::of_cluster(image);
    let mut affected: BTreeMap<ZoneRisk, (u64, &str, &Topic, &Partition)> = BTreeMap::new();
    for topic in image.live_topics().filter(|topic| is_selected(topic)) {
        for partition in &topic.partitions {
            let replicas = ZoneSpread::new(image, partition.replicas.iter().map(|replica| replica.broker));
            let min_in_sync = topic.effective_min_insync_replicas() as usize;
            if let Some((risk, zone)) = find_risk(&brokers, &replicas, min_in_sync) {
                let is_growing = partition.replicas.len() < topic.replication_factor as usize;
                let risk =
                    if is_growing && risk != ZoneRisk::TooFewZones { ZoneRisk::NotSpreadYet } else { risk };
                affected.entry(risk).or_insert((0, zone, topic, partition)).0 += 1;
            }
        }
    }
    let partitions = affected.into_iter().map(|(risk, (count, zone, topic, partition))| {
        let subject = match count - 1 {
            0 => "this partition".to_owned(),
            others => format!("this partition, and {} on one zone too", depend(others)),
        };
        warning(zone, &subject, risk.advice()).with_topic(&topic.name, Some(partition.index.0))
    });
    partitions.collect()
}

/// A missing or misspelt rack counts as a further zone, so two replicas of a partition may share a real one.
fn find_doubtful_rack(image: &MetadataImage) -> Option<HealthCondition> {
    let mut spellings = BTreeMap::new();
    let message = image.brokers.values().filter(|broker| !image.is_leaving(broker.id)).find_map(|broker| {
        let (id, rack) = (broker.id, &broker.rack);
        let first = *spellings.entry(rack.trim().to_lowercase()).or_insert(rack);
        if rack.is_empty() {
            Some(format!("broker {id} has no rack, so replicas may share its zone; set its node.rack"))
        } else {
            (first != rack).then(|| {
                format!("the rack {rack:?} of broker {id} and the rack {first:?} count as two zones; correct node.rack")
            })
        }
    })?;
    Some(HealthCondition::warning(Code::ZoneDependency, message))
}

/// Returns the cause and the zone if fewer than a majority of a group, or than `min_in_sync`, would survive.
fn find_risk<'a>(
    brokers: &ZoneSpread<'_>,
    members: &ZoneSpread<'a>,
    min_in_sync: usize,
) -> Option<(ZoneRisk, &'a str)> {
    let (count, (zone, lost)) = (members.broker_count(), members.largest_zone()?);
    let required = min_in_sync.max(count / 2 + 1);
    let risk = if count - lost >= required {
        return None;
    } else if !brokers.can_spread_majority(3) {
        ZoneRisk::TooFewZones
    } else if count < 3 {
        ZoneRisk::TooFewMembers
    } else if !brokers.can_spread_majority(count) {
        ZoneRisk::TooFewBrokers
    } else if !brokers.can_spread(count, required) {
        ZoneRisk::MinInSyncTooHigh
    } else {
        ZoneRisk::NotSpreadYet
    };
    Some((risk, zone))
}

impl ZoneRisk {
    fn advice(self) -> &'static str {
        match self {
            Self::TooFewZones => "add a broker in a third zone",
            Self::TooFewMembers => "raise the replication factor to 3",
            Self::MinInSyncTooHigh => "lower min_insync_replicas",
            Self::TooFewBrokers => "add brokers in the other zones, or set the replication factor to 3",
            Self::NotSpreadYet => {
                "the controller corrects this when a broker in another zone is up, has space and is not draining"
            }
        }
    }
}

fn depend(partitions: u64) -> String {
    format!(
        "{} {}",
        pluralize(partitions, "other partition"),
        if partitions == 1 { "depends" } else { "depend" }
    )
}

fn warning(zone: &str, subject: &str, advice: &str) -> HealthCondition {
    HealthCondition::warning(
        Code::ZoneDependency,
        format!("the loss of zone {zone:?} would stop {subject}; {advice}"),
    )
}

#[cfg(test)]
mod tests {
    use engine::metadata::command::Command;
    use engine::metadata::image::MetadataGroupMember;
    use engine::metadata::state::test_fixture::{MetadataFixture, new_topic};
    use wire::ids::{BrokerId, ReplicaId};

    use super::*;

    /// The first `voters` brokers vote, and the topic has two partitions.
    fn warnings(zones: &str, voters: u32, replicas: u32, min_in_sync: u32) -> Vec<String> {
        let mut cluster = MetadataFixture::with_zones(zones);
        let mut topic = new_topic(1, "t", 2, replicas);
        topic.config.min_insync_replicas = min_in_sync;
        cluster.apply_ok(Command::CreateTopic(topic));
        let member =
            |id| MetadataGroupMember { replica: ReplicaId(u64::from(id) * 1000), broker: BrokerId(id) };
        cluster.state.set_membership((1..=voters).map(member).collect(), Vec::new());
        zone_conditions(cluster.state.image()).iter().map(HealthCondition::text).collect()
    }

    #[test]
    fn cluster_that_survives_each_zone_or_has_only_one_gets_no_warning() {
        for (zones, replicas) in [("abc", 3), ("abca", 3), ("aaa", 3), ("---", 1), ("--a", 1)] {
            assert_eq!(warnings(zones, 3, replicas, 1), [""; 0], "{zones}");
        }
    }

    #[test]
    fn diagnosis_of_a_topic_gets_a_warning_that_names_it() {
        let mut cluster = MetadataFixture::with_zones("abc");
        for (id, name) in [(1, "first"), (2, "second")] {
            cluster.apply_ok(Command::CreateTopic(new_topic(id, name, 1, 1)));
        }
        for name in ["first", "second"] {
            let mut conditions = zone_conditions(cluster.state.image());
            restrict_to_topic(&mut conditions, cluster.state.image(), name);
            assert_eq!(Vec::from_iter(conditions.iter().filter_map(|found| found.topic.as_deref())), [name]);
        }
    }

    #[test]
    fn warning_names_the_zone_and_what_to_change() {
        assert_eq!(
            warnings("bba", 3, 3, 1),
            [
                "the loss of zone \"b\" would stop the metadata group and all clients; add a broker in a third zone",
                "t/0: the loss of zone \"b\" would stop this partition, and 1 other partition depends on one zone too; \
                 add a broker in a third zone"
            ]
        );
        for (zones, voters, replicas, min_in_sync, advice) in [
            ("aabc", 3, 3, 1, "the controller corrects this"),
            ("abc-", 3, 3, 1, "broker 4 has no rack"),
            ("abcA", 3, 3, 1, "the rack \"A\" of broker 4 and the rack \"a\""),
            ("abc", 1, 3, 1, "; set cluster.metadata_voters to 3"),
            ("aaabc", 5, 3, 1, "add brokers in the other zones, or set cluster.metadata_voters to 3"),
            ("abc", 3, 2, 1, "raise the replication factor to 3"),
            ("abc", 3, 3, 3, "lower min_insync_replicas"),
            ("abca", 3, 4, 1, "add brokers in the other zones, or set the replication factor to 3"),
        ] {
            let found = warnings(zones, voters, replicas, min_in_sync);
            assert!(matches!(&found[..], [only] if only.contains(advice)), "{zones}: {found:?}");
        }
    }
}
