//! Feature levels, which let brokers of different versions run in one cluster during a rolling upgrade.
//!
//! Each broker announces the highest level that it supports in its handshake. The cluster has a single level,
//! which is replicated in the image, and nothing above that level is proposed, sent or stored. The level is
//! raised on request ([`Command::RaiseLevel`]) once every broker supports the new one. An unused cluster
//! raises its level automatically, because there is no reason to downgrade it.
//!
//! | level | what it enables |
//! |---|---|
//! | 1 | everything that predates feature levels |
//! | 10 | all commands from [`Command::RaiseLevel`] on and the state that they store; [`super::fields`] on stored structures |
//! | 10 | membership changes of a consumer group within one log entry share one rebalance |
//! | 10 | new partitions are placed by [`super::spread`], on fenced brokers too if necessary |
//! | 10 | a topic deletion time that a wrong clock set in the future is corrected |
//! | 10 | partition entries that expire or adopt producers, retain idle producers, or change the ack state of queues |
//! | 10 | a partition's snapshot offer includes the append times of its segments |
//! | 10 | Paxos ballots for cluster bootstrap, sent to peers whose handshake announces this level |
//! | 11 | user topics whose names start with `__` |
//! | 11 | idempotency keys are scoped to the user who sends them |
//! | 11 | delayed records include their topic id |
//! | 11 | queue leases are bound to their topic id |
//! | 11 | consumer groups track which partitions were created after them |
//! | 11 | compacted topics |
//! | 11 | ACL operations that only Kafka tools use |
//! | 11 | producer transactions |
//! | 12 | producers continue after a transaction timeout; producer ids are tagged with their user |
//! | 11 | connection options for webhook endpoints: [`crate::queue::PushTerms`] |
//! | 11 | read filters that partition leaders apply |
//! | 11 | routes (queues that write to a topic) |
//! | 12 | commit markers identify their transaction, which stores its decision time and uses it for its offset commits |
//! | 12 | brokers register a replica limit, which the state machine enforces |
//! | 12 | a completed reassignment stores the requested order of the replicas |
//! | 12 | ACLs for the settings of the cluster and of groups |
//! | 12 | batches with idempotency keys carry a checksum, or are marked as written by the broker |
//! | 12 | leases list the offsets that were delivered with them |
//! | 12 | the state machine rejects queues whose routes and dead-letter topics form a cycle |
//! | 12 | consumer groups keep a total of the records that were removed before they committed them |
//! | 12 | a replica writes a journal before it installs a snapshot |
//!
//! No distributed build uses the levels between 1 and 10.

use std::collections::BTreeSet;

use wire::ids::BrokerId;

use super::command::Command;
use super::image::MetadataImage;

/// The level of a newly formed cluster, and of a broker whose handshake does not announce one.
pub const FIRST: u32 = 1;
/// The level of the second release.
pub const SECOND: u32 = 10;
/// The highest level that this build supports.
pub const NEWEST: u32 = 12;

/// From this level on idempotency keys use the epochs of [`wire::record::ProducerStamp`], and atomic requests identify their topics by id.
pub const KEY_CHECKSUMS: u32 = 12;
/// From this level on, a lease lists the offsets that it covers. Older brokers cannot parse such a lease.
pub const LEASE_OFFSETS: u32 = 12;
/// From this level on, queue settings that would create a cycle are rejected when they are applied.
pub const CYCLE_CHECK: u32 = 12;
/// The level that introduces queues.
pub const QUEUES: u32 = SECOND;
/// The level that introduces users, ACLs and API keys.
pub const SECURED: u32 = SECOND;
/// From this level on, deleted topics can be restored.
pub const UNDELETED: u32 = SECOND;
/// From this level on, replicas can be added, removed and moved, and brokers can be decommissioned.
pub const MOVES: u32 = SECOND;
/// The level that introduces consumer groups for Kafka clients.
pub const KAFKA_GROUPS: u32 = SECOND;
/// From this level on, topics can use the broker's append time as the record timestamp.
pub const APPEND_TIME: u32 = SECOND;
/// From this level on a partition's leader may propose `partition::Command::Adopt`.
pub const ADOPTED: u32 = SECOND;
/// From this level on, user topic names may start with `__`.
pub const UNDERSCORES: u32 = 11;
/// From this level on, idempotency keys are scoped to their user. This needs a level because all brokers must
/// map a key to the same batch.
pub const KEYS_OF_USERS: u32 = 11;
/// From this level on, leases are bound to their topic id. An older broker, which could become the next
/// leader, expects the topic name.
pub const LEASES_OF_TOPICS: u32 = 11;
/// From this level on, delayed records include their topic id. Older brokers would not strip it from the
/// record.
pub const SCHEDULED_TOPICS: u32 = 11;
/// From this level on, ACLs may use the operations in `security::Right::OF_KAFKA`. Older brokers cannot parse
/// them.
pub const RIGHTS_OF_KAFKA: u32 = 11;
/// From this level on, consumer groups track which partitions were created after them.
pub(crate) const GROUP_BEGINNINGS: u32 = 11;
/// From this level on topics may be compacted.
pub const COMPACTED: u32 = 11;
/// The level that introduces producer transactions.
pub const TRANSACTIONS: u32 = 11;
/// From this level on, a producer can continue after its transaction has timed out.
pub const TRANSACTION_EXPIRY: u32 = 12;
/// From this level on, producer ids are tagged with their user, and transactional ids are evicted by user.
pub const PRODUCER_OWNERS: u32 = 12;
/// From this level on, webhook subscriptions may have [`crate::queue::PushTerms`].
pub const PUSH_TERMS: u32 = 11;
/// From this level on, the partition leader applies a consumer's filter. Older brokers would return all
/// records.
pub const FILTERED_READS: u32 = 11;
/// From this level on, a queue may write its records to a topic. Older brokers would treat the topic as an
/// endpoint address and deliver nothing.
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

/// User-facing descriptions of the features that each level enables.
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

/// The released versions, each with the highest level that it supports. Every release adds an entry.
const RELEASED: [(&str, u32); 1] = [("0.1.0", 1)];

/// Returns the features that this build knows to be enabled by raising the level from `from` to `to`.
pub fn gains(from: u32, to: u32) -> impl Iterator<Item = (u32, &'static str)> {
    BRINGS.iter().copied().filter(move |(level, _)| (from + 1..=to).contains(level))
}

/// Returns the oldest released version that can join a cluster at `level`, or `None` if no such version has
/// been released.
pub fn oldest_let_in(level: u32) -> Option<&'static str> {
    RELEASED.into_iter().find(|(_, known)| *known >= level).map(|(version, _)| version)
}

/// The environment variable that lowers the level that a broker announces. It is used to test mixed-version
/// clusters.
const LOWERED: &str = "ALTAIR_FEATURE_LEVEL";

/// Returns the highest level that this broker supports.
pub fn known() -> u32 {
    let lowered = std::env::var(LOWERED).ok().and_then(|level| level.parse().ok());
    lowered.map_or(NEWEST, |level: u32| level.clamp(FIRST, NEWEST))
}

/// Returns the highest level that every broker in the cluster supports, at most [`NEWEST`].
///
/// # Errors
/// The brokers whose level is unknown. A broker that is down might return with an older build.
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

/// Returns the brokers that support a lower level than this build.
pub fn behind(image: &MetadataImage, level_of: impl Fn(BrokerId) -> Option<u32>) -> Vec<BrokerId> {
    brokers(image)
        .into_iter()
        .filter(|broker| level_of(*broker).is_some_and(|level| level < NEWEST))
        .collect()
}

/// Returns all brokers that replicate the metadata: registered brokers, and initial voters that have not
/// registered yet.
pub fn brokers(image: &MetadataImage) -> BTreeSet<BrokerId> {
    let members = image.metadata_voters.iter().chain(&image.metadata_learners);
    members.map(|member| member.broker).chain(image.brokers.keys().copied()).collect()
}

/// Returns true if the cluster has never had replicas or producers and has no consumer groups, so there is no
/// reason to downgrade it.
pub fn is_unused(image: &MetadataImage) -> bool {
    let nothing_placed = image.next_replica.0 <= 1 && image.next_producer.0 <= 1;
    nothing_placed && image.consumer_groups.all().is_empty()
}

/// Returns the command that raises an unused cluster to the highest level that all of its brokers support.
pub(crate) fn raise_unused(
    image: &MetadataImage,
    level_of: impl Fn(BrokerId) -> Option<u32>,
) -> Option<Command> {
    if !is_unused(image) || image.feature_level >= NEWEST {
        return None;
    }
    // An image that predates the initial membership lists no brokers whose level could be checked.
    if brokers(image).is_empty() {
        return None;
    }
    let level = common(image, level_of).ok()?;
    // A build that only supports level 1 cannot decode this command.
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
