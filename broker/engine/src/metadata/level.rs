//! Feature levels: what every broker of the cluster understands, so that brokers of two versions can live together.
//!
//! A build says in its greeting which level it knows. The cluster has one level, replicated in the image; nothing above it
//! is proposed, sent or stored. It rises when somebody says so ([`Command::RaiseLevel`]) and every broker knows the new one.
//! A cluster that has nothing yet rises by itself: nobody could want to go back.
//!
//! | level | what it allows |
//! |---|---|
//! | 1 | all that had no level of its own |
//! | 10 | all commands from [`Command::RaiseLevel`] on, and what they store; [`super::fields`] beside stored structures |
//! | 10 | changes of a consumer group's members that stand in one entry share one rebalance |
//! | 10 | new partitions are placed by [`super::spread`], if need be on brokers that are away as well |
//! | 10 | a topic that a wrong clock deleted in the future is dated back |
//! | 10 | entries of partitions that forget or adopt producers, leave silent ones alone, or change the ledgers of queues |
//! | 10 | the offer of a partition's segments says when their records were taken |
//! | 10 | ballots among brokers that found a cluster, asked of those whose greeting names the level |
//! | 11 | users' topics whose names begin with `__` |
//! | 11 | idempotency keys belong to the user who sends them |
//! | 11 | delayed records name the identity of their topic |
//! | 11 | leases of queues prove the identity of their topic |
//! | 11 | consumer groups know which partitions came after them |
//! | 11 | topics whose records are compacted by their keys |
//! | 11 | rules have rights that only Kafka's tools know |
//! | 11 | transactions of producers |
//! | 12 | producers continue after a transaction timeout; producer ids are tagged with their user |
//! | 11 | how endpoints are reached: [`crate::queue::PushTerms`] |
//! | 11 | filters of readers, which leaders apply |
//! | 11 | queues that write to a topic |
//! | 12 | commit markers identify their transaction, which keeps the time of its decision and dates its offsets with it |
//! | 12 | brokers register a replica limit, which the state machine enforces |
//! | 12 | a completed reassignment stores the requested order of the replicas |
//! | 12 | ACLs for the settings of the cluster and of groups |
//! | 12 | batches under idempotency keys carry a checksum, or are marked as the broker's own |
//! | 12 | leases name the offsets that were delivered with them |
//! | 12 | the metadata refuses queues whose routes and dead-letter topics form a cycle |
//! | 12 | consumer groups keep a total of the records that were removed before they committed them |
//! | 12 | a replica writes a journal before it installs a snapshot |
//!
//! No build that anybody has knows a level between 1 and 10.

use std::collections::BTreeSet;

use wire::ids::BrokerId;

use super::command::Command;
use super::image::MetadataImage;

/// Level of a cluster that has just been formed, and of a broker that names none in its greeting.
pub const FIRST: u32 = 1;
/// Level of the second release.
pub const SECOND: u32 = 10;
/// The highest level that this build understands.
pub const NEWEST: u32 = 12;

/// From this level on idempotency keys use the epochs of [`wire::record::ProducerStamp`], and atomic requests identify their topics by id.
pub const KEY_CHECKSUMS: u32 = 12;
/// From this level on a lease names the offsets that it covers: older brokers cannot parse it.
pub const LEASE_OFFSETS: u32 = 12;
/// From this level on applying a queue's settings fails if they close a cycle.
pub const CYCLE_CHECK: u32 = 12;
/// From this level on there are queues.
pub const QUEUES: u32 = SECOND;
/// From this level on there are users, rules and keys.
pub const SECURED: u32 = SECOND;
/// From this level on deleted topics can come back.
pub const UNDELETED: u32 = SECOND;
/// From this level on replicas come, go and move, and brokers leave.
pub const MOVES: u32 = SECOND;
/// From this level on Kafka's clients have groups.
pub const KAFKA_GROUPS: u32 = SECOND;
/// From this level on topics may want the broker's time in their records.
pub const APPEND_TIME: u32 = SECOND;
/// From this level on a partition's leader may propose `partition::Command::Adopt`.
pub const ADOPTED: u32 = SECOND;
/// From this level on names of users' topics may begin with `__`.
pub const UNDERSCORES: u32 = 11;
/// From this level on an idempotency key belongs to its user: all brokers have to find the same batch under it.
pub const KEYS_OF_USERS: u32 = 11;
/// From this level on leases prove the identity of their topic: older brokers, which may lead next, look for its name.
pub const LEASES_OF_TOPICS: u32 = 11;
/// From this level on delayed records name the identity of their topic: older brokers would leave that in them.
pub const SCHEDULED_TOPICS: u32 = 11;
/// From this level on rules may have a right of `security::Right::OF_KAFKA`: older brokers would not read them.
pub const RIGHTS_OF_KAFKA: u32 = 11;
/// From this level on consumer groups know which partitions came after them.
pub(crate) const GROUP_BEGINNINGS: u32 = 11;
/// From this level on topics may be compacted.
pub const COMPACTED: u32 = 11;
/// From this level on producers have transactions.
pub const TRANSACTIONS: u32 = 11;
/// From this level on, a producer can continue after its transaction has timed out.
pub const TRANSACTION_EXPIRY: u32 = 12;
/// From this level on, producer ids are tagged with their user, and transactional ids are evicted by user.
pub const PRODUCER_OWNERS: u32 = 12;
/// From this level on subscriptions may have [`crate::queue::PushTerms`].
pub const PUSH_TERMS: u32 = 11;
/// From this level on the leader of a partition applies a reader's filter: older brokers would answer with everything.
pub const FILTERED_READS: u32 = 11;
/// From this level on a queue may write its records to a topic: older brokers take the topic for an address, and send nothing there.
pub const ROUTES: u32 = 11;
/// From this level on commit markers carry a [`wire::record::CommitStamp`], so that a backup can keep transactions atomic.
pub const COMMIT_STAMPS: u32 = 12;
/// From this level on brokers register their replica limit: older brokers would accept topics that exceed it.
pub(crate) const REPLICA_LIMITS: u32 = 12;
/// From this level on a completed reassignment stores the replicas in the requested order.
pub(crate) const REPLICA_ORDER: u32 = 12;
/// From this level on `DescribeConfigs` and `AlterConfigs` can be granted on the cluster and on groups. Older brokers would treat them as
/// `Describe` and `Alter`.
pub const CONFIG_ACLS: u32 = 12;
/// From this level on leaders propose [`crate::group::GroupCommand::RecordLoss`], and groups store the total.
pub const GROUP_LOSSES: u32 = 12;
/// From this level on a replica journals a snapshot installation, so that the next start can complete it.
pub(crate) const INSTALL_JOURNAL: u32 = 12;

/// What each level brings, as users know it.
const BRINGS: &[(u32, &str)] = &[
    (SECOND, "detection of old copies of a data directory and of wrong clocks"),
    (SECOND, "idempotent producers write no duplicates even after being idle for a long time"),
    (SECOND, "clients discover all listeners of a broker"),
    (SECOND, "partitions of new topics are distributed evenly across the brokers"),
    (SECOND, "queues, subscriptions, dead letters and delayed records"),
    (SECOND, "users, ACLs, API tokens and quotas"),
    (SECOND, "deleted topics can be restored"),
    (SECOND, "replicas can be reassigned between brokers"),
    (SECOND, "brokers can be decommissioned"),
    (SECOND, "consumer groups for Kafka clients"),
    (SECOND, "topics that use the broker's append time as the record timestamp"),
    (SECOND, "Kafka producers continue after a topic is deleted and recreated"),
    (11, "topic names that start with two underscores, as used by Kafka ecosystem tools"),
    (11, "idempotency keys are scoped to each user"),
    (11, "delayed records are delivered to a topic that was restored under a different name"),
    (
        11,
        "consumer groups that start at the latest offset miss no records in partitions that are added later",
    ),
    (11, "compacted topics, which keep the latest record of each key, as required by Kafka tools"),
    (11, "transactions: atomic writes to several partitions, together with the consumed offsets"),
    (12, "transactional producers can continue after a transaction timeout"),
    (12, "users cannot write under each other's producer ids or evict each other's transactional ids"),
    (11, "limits on the pending requests to a webhook endpoint, and connection keepalive checks"),
    (11, "server-side record filters for consumers and consumer groups"),
    (11, "routes, which copy records from one topic to another"),
    (12, "backups that contain each transaction completely or not at all"),
    (12, "partitions that exceed a broker's replica limit are rejected"),
    (12, "reassignments keep the requested order of the replicas"),
    (12, "Kafka ACLs that allow reading the settings of brokers"),
    (12, "idempotency keys are not affected by compaction, recreated topics or the brokers' own writes"),
    (12, "a lease settles only the records delivered with it, also after a leader change"),
    (12, "routes that are created at the same time cannot form a cycle"),
    (GROUP_LOSSES, "consumer groups keep their count of lost records after they commit again"),
    (12, "a replica that crashes while it installs a snapshot resumes instead of being rebuilt"),
];

/// Released versions, each with the highest level that it knows. A release adds its own.
const RELEASED: [(&str, u32); 1] = [("0.1.0", 1)];

/// What a cluster gains that rises from one level to another; as far as this build knows.
pub fn gains(from: u32, to: u32) -> impl Iterator<Item = (u32, &'static str)> {
    BRINGS.iter().copied().filter(move |(level, _)| (from + 1..=to).contains(level))
}

/// The oldest released version that a cluster of this level lets in; `None` if there is none yet.
pub fn oldest_let_in(level: u32) -> Option<&'static str> {
    RELEASED.into_iter().find(|(_, known)| *known >= level).map(|(version, _)| version)
}

/// Makes a broker pass for one that knows no more than this level: for tests of clusters with brokers of two versions.
const LOWERED: &str = "ALTAIR_FEATURE_LEVEL";

/// The highest level that this broker knows.
pub fn known() -> u32 {
    let lowered = std::env::var(LOWERED).ok().and_then(|level| level.parse().ok());
    lowered.map_or(NEWEST, |level: u32| level.clamp(FIRST, NEWEST))
}

/// The level that every broker of the cluster knows, at most [`NEWEST`].
///
/// # Errors
/// Brokers that cannot be asked: whoever is away may come back with an old build.
pub fn common(
    image: &MetadataImage,
    level_of: impl Fn(BrokerId) -> Option<u32>,
) -> Result<u32, Vec<BrokerId>> {
    let (mut common, mut away) = (NEWEST, Vec::new());
    for broker in brokers(image) {
        match level_of(broker) {
            Some(level) => common = common.min(level),
            None => away.push(broker),
        }
    }
    if away.is_empty() { Ok(common) } else { Err(away) }
}

/// Brokers that know less than this build does.
pub fn behind(image: &MetadataImage, level_of: impl Fn(BrokerId) -> Option<u32>) -> Vec<BrokerId> {
    brokers(image)
        .into_iter()
        .filter(|broker| level_of(*broker).is_some_and(|level| level < NEWEST))
        .collect()
}

/// Whoever has the metadata: registered brokers, and founders that are about to register.
pub fn brokers(image: &MetadataImage) -> BTreeSet<BrokerId> {
    let members = image.metadata_voters.iter().chain(&image.metadata_learners);
    members.map(|member| member.broker).chain(image.brokers.keys().copied()).collect()
}

/// True for a cluster that has nothing yet, so that nobody wants to go back.
pub fn is_unused(image: &MetadataImage) -> bool {
    let nothing_placed = image.next_replica.0 <= 1 && image.next_producer.0 <= 1;
    nothing_placed && image.consumer_groups.all().is_empty()
}

/// The command that raises a cluster which has nothing yet to what all its brokers know.
pub(crate) fn raise_unused(
    image: &MetadataImage,
    level_of: impl Fn(BrokerId) -> Option<u32>,
) -> Option<Command> {
    if !is_unused(image) || image.feature_level >= NEWEST {
        return None;
    }
    // An image that is older than its own founders names nobody who could be asked.
    if brokers(image).is_empty() {
        return None;
    }
    let level = common(image, level_of).ok()?;
    // A build that knows level 1 only does not even know the command.
    (level > image.feature_level.max(FIRST)).then_some(Command::RaiseLevel { level })
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::metadata::error::MetaError;
    use crate::metadata::fields::Fields;
    use crate::metadata::image::LEVEL;
    use crate::metadata::state::tests::{Cluster, create, registration};

    #[test]
    fn cluster_without_anything_rises_by_itself_and_a_used_one_does_not() {
        let mut cluster = Cluster::of(3);
        let all_know = |_| Some(NEWEST);
        assert_eq!(
            raise_unused(&MetadataImage::default(), all_know),
            None,
            "the initial voters are not known yet"
        );
        let raise = raise_unused(cluster.state.image(), all_know);
        assert_eq!(raise, Some(Command::RaiseLevel { level: NEWEST }));
        let one_is_old = |broker: BrokerId| Some(if broker.0 == 2 { FIRST } else { NEWEST });
        assert_eq!(raise_unused(cluster.state.image(), one_is_old), None);
        let one_is_away = |broker: BrokerId| (broker.0 != 3).then_some(NEWEST);
        assert_eq!(raise_unused(cluster.state.image(), one_is_away), None);
        cluster.fine(Command::CreateTopic(create(1, "t", 1, 3)));
        assert_eq!(
            raise_unused(cluster.state.image(), all_know),
            None,
            "the operator may want to downgrade a used cluster"
        );
    }

    #[test]
    fn level_is_that_of_the_oldest_broker_and_names_it() {
        let cluster = Cluster::of(3);
        let one_is_old = |broker: BrokerId| Some(if broker.0 == 2 { FIRST } else { NEWEST + 1 });
        assert_eq!(common(cluster.state.image(), one_is_old), Ok(FIRST));
        assert_eq!(behind(cluster.state.image(), one_is_old), [BrokerId(2)]);
        let one_is_away = |broker: BrokerId| (broker.0 != 3).then_some(NEWEST);
        assert_eq!(common(cluster.state.image(), one_is_away), Err(vec![BrokerId(3)]));
    }

    #[test]
    fn every_level_says_what_it_brings() {
        let told: BTreeSet<u32> = gains(FIRST, NEWEST).map(|(level, _)| level).collect();
        assert_eq!(told, (SECOND..=NEWEST).collect::<BTreeSet<_>>());
        assert!(
            gains(FIRST, SECOND).all(|(level, _)| level == SECOND) && gains(NEWEST, NEWEST).next().is_none()
        );
        assert_eq!((oldest_let_in(FIRST), oldest_let_in(NEWEST + 1)), (Some("0.1.0"), None));
    }

    #[test]
    fn level_never_goes_back() {
        let mut cluster = Cluster::of(1);
        assert_eq!(
            cluster.state.image().feature_level,
            FIRST,
            "older builds derive this level from the same entry"
        );
        cluster.fine(Command::RaiseLevel { level: SECOND });
        cluster.fine(Command::RaiseLevel { level: FIRST });
        assert_eq!(cluster.state.image().feature_level, SECOND);
    }

    #[test]
    fn level_does_not_rise_above_what_a_broker_has_registered() {
        let mut cluster = Cluster::of(2);
        cluster.fine(Command::RaiseLevel { level: SECOND });
        let register = |known: u32| {
            let gained = Fields::default().with(LEVEL, &known).unwrap();
            Command::Register { broker: registration(2, 2), gained, time_ms: 1 }
        };
        cluster.fine(register(SECOND));
        let raise = Command::RaiseLevel { level: NEWEST };
        let refused = cluster.apply(raise.clone()).unwrap_err();
        assert!(matches!(refused, MetaError::LevelUnknown { broker: BrokerId(2), .. }), "{refused}");
        assert_eq!(cluster.state.image().feature_level, SECOND);
        cluster.fine(register(NEWEST));
        cluster.fine(raise);
        assert_eq!(cluster.state.image().feature_level, NEWEST);
    }
}
