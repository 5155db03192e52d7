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
//! | 10 | all commands from [`Command::RaiseLevel`] on and the state that they store; [`super::storage::tagged_fields`] on stored structures |
//! | 10 | membership changes of a consumer group within one log entry share one rebalance |
//! | 10 | new partitions are placed by [`super::placement::even`], on fenced brokers too if necessary |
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
//! | 11 | connection options for webhook endpoints: [`crate::queue::WebhookConnectionOptions`] |
//! | 11 | read filters that partition leaders apply |
//! | 11 | routes (queues that write to a topic) |
//! | 12 | commit markers identify their transaction, which stores its decision time and uses it for its offset commits |
//! | 12 | brokers register a replica limit, which the state machine enforces |
//! | 12 | the topic setting `key_index`, and partition entries that append only at a given offset |
//! | 12 | the topic settings that add partitions automatically |
//! | 12 | a completed reassignment stores the requested order of the replicas |
//! | 12 | ACLs for the settings of the cluster and of groups |
//! | 12 | the schema registry, ACLs on subjects, and the topic settings that validate records |
//! | 12 | batches with idempotency keys carry a checksum, or are marked as written by the broker |
//! | 12 | leases list the offsets that were delivered with them |
//! | 12 | the state machine rejects queues whose routes and dead-letter topics form a cycle |
//! | 12 | consumer groups keep a total of the records that were removed before they committed them |
//! | 12 | a replica writes a journal before it installs a snapshot |
//! | 12 | mirrors, topic roles, and partition entries that set a write mode or append copied batches |
//!
//! No distributed build uses the levels between 1 and 10. Levels up to 12 are frozen, because distributed builds
//! support them, so a new feature needs level 13.

use std::collections::BTreeSet;

use wire::ids::BrokerId;

use super::command::Command;
use super::image::MetadataImage;

/// The level of a newly formed cluster, and of a broker whose handshake does not announce one.
pub const FIRST: u32 = 1;
/// The level of the second release.
pub const SECOND_RELEASE: u32 = 10;
/// The highest level that this build supports.
pub const NEWEST: u32 = 12;

/// From this level on idempotency keys use the epochs of [`wire::record::ProducerStamp`], and atomic requests identify their topics by id.
pub const KEY_CHECKSUMS: u32 = 12;
/// From this level on, a lease lists the offsets that it covers. Older brokers cannot parse such a lease.
pub const LEASE_OFFSETS: u32 = 12;
/// From this level on, queue settings that would create a cycle are rejected when they are applied.
pub const CYCLE_CHECK: u32 = 12;
/// The level that introduces queues.
pub const QUEUES: u32 = SECOND_RELEASE;
/// The level that introduces users, ACLs and API keys.
pub const SECURITY: u32 = SECOND_RELEASE;
/// From this level on, deleted topics can be restored.
pub const TOPIC_UNDELETE: u32 = SECOND_RELEASE;
/// From this level on, replicas can be added, removed and moved, and brokers can be decommissioned.
pub const REPLICA_MOVES: u32 = SECOND_RELEASE;
/// The level that introduces consumer groups for Kafka clients.
pub const KAFKA_GROUPS: u32 = SECOND_RELEASE;
/// From this level on, topics can use the broker's append time as the record timestamp.
pub const APPEND_TIME: u32 = SECOND_RELEASE;
/// From this level on a partition's leader may propose `partition::Command::AdoptProducer`.
pub const PRODUCER_ADOPTION: u32 = SECOND_RELEASE;
/// From this level on, user topic names may start with `__`.
pub const UNDERSCORE_TOPICS: u32 = 11;
/// From this level on, idempotency keys are scoped to their user. This needs a level because all brokers must
/// map a key to the same batch.
pub const PER_USER_IDEMPOTENCY: u32 = 11;
/// From this level on, leases are bound to their topic id. An older broker, which could become the next
/// leader, expects the topic name.
pub const LEASE_TOPIC_IDS: u32 = 11;
/// From this level on, delayed records include their topic id. Older brokers would not strip it from the
/// record.
pub const DELAYED_TOPIC_IDS: u32 = 11;
/// From this level on, ACLs may use the operations in `security::AclOperation::KAFKA_SPECIFIC`. Older brokers cannot
/// parse them.
pub const KAFKA_ACL_OPERATIONS: u32 = 11;
/// From this level on, consumer groups track which partitions were created after them.
pub(crate) const GROUP_CREATION_POINT: u32 = 11;
/// From this level on topics may be compacted.
pub const COMPACTION: u32 = 11;
/// The level that introduces producer transactions.
pub const TRANSACTIONS: u32 = 11;
/// From this level on, a producer can continue after its transaction has timed out.
pub const TRANSACTION_EXPIRY: u32 = 12;
/// From this level on, producer ids are tagged with their user, and transactional ids are evicted by user.
pub const PRODUCER_OWNERS: u32 = 12;
/// From this level on, webhook subscriptions may have [`crate::queue::WebhookConnectionOptions`].
pub const PUSH_CONNECTION_OPTIONS: u32 = 11;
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
/// From this level on topics may have a key index, and leaders may propose `partition::Command::AppendAt`.
pub const KEY_INDEX: u32 = 12;
/// From this level on topics may have the settings that add partitions automatically.
pub const AUTO_PARTITIONS: u32 = 12;
/// From this level on a completed reassignment stores the replicas in the requested order.
pub(crate) const REPLICA_ORDER: u32 = 12;
/// From this level on `DescribeConfigs` and `AlterConfigs` can be granted on the cluster and on groups. Older brokers would treat them as
/// `Describe` and `Alter`.
pub const CONFIG_ACLS: u32 = 12;
/// The level that introduces the schema registry, ACLs on subjects and schema validation.
pub const SCHEMAS: u32 = 12;
/// The level that introduces Kafka share groups and queues that discard records. Older brokers would drop
/// both settings when they update a queue.
pub const SHARE_GROUPS: u32 = 12;
/// From this level on leaders propose [`crate::group::GroupCommand::RecordLoss`], and groups store the total.
pub const GROUP_LOSSES: u32 = 12;
/// From this level on brokers that do not depend on each other exchange fewer heartbeats.
pub const SLOW_HEARTBEATS: u32 = crate::raft::SLOW_HEARTBEATS_LEVEL;
/// From this level on a replica journals a snapshot installation, so that the next start can complete it.
pub(crate) const INSTALL_JOURNAL: u32 = 12;
/// The level that introduces mirrors, in the target cluster and in an Altair source.
pub const MIRRORS: u32 = 12;

/// User-facing descriptions of the features that each level enables.
const FEATURES: &[(u32, &str)] = &[
    (SECOND_RELEASE, "detection of old copies of a data directory and of wrong clocks"),
    (SECOND_RELEASE, "idempotent producers write no duplicates even after being idle for a long time"),
    (SECOND_RELEASE, "clients discover all listeners of a broker"),
    (SECOND_RELEASE, "partitions of new topics are distributed evenly across the brokers"),
    (SECOND_RELEASE, "queues, subscriptions, dead letters and delayed records"),
    (SECOND_RELEASE, "users, ACLs, API tokens and quotas"),
    (SECOND_RELEASE, "deleted topics can be restored"),
    (SECOND_RELEASE, "replicas can be reassigned between brokers"),
    (SECOND_RELEASE, "brokers can be decommissioned"),
    (SECOND_RELEASE, "consumer groups for Kafka clients"),
    (SECOND_RELEASE, "topics that use the broker's append time as the record timestamp"),
    (SECOND_RELEASE, "Kafka producers continue after a topic is deleted and recreated"),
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
    (KEY_INDEX, "key lookups and conditional writes on compacted topics"),
    (AUTO_PARTITIONS, "topics that gain partitions automatically under sustained load"),
    (12, "reassignments keep the requested order of the replicas"),
    (12, "Kafka ACLs that allow reading the settings of brokers"),
    (SHARE_GROUPS, "Kafka share groups, and queues that discard records instead of dead-lettering them"),
    (SCHEMAS, "the schema registry, and topics that validate their records against it"),
    (MIRRORS, "mirrors of other clusters, with switchover and failover"),
    (12, "idempotency keys are not affected by compaction, recreated topics or the brokers' own writes"),
    (12, "a queue lease applies only to the records that were delivered with it, even after a leader change"),
    (12, "topic-to-topic routes cannot form a cycle, even if they are created at the same time"),
    (GROUP_LOSSES, "consumer groups keep their count of lost records after they commit again"),
    (12, "a replica that crashes while it installs a snapshot resumes instead of being rebuilt"),
];

/// The released versions, each with the highest level that it supports. Every release adds an entry.
const RELEASED: [(&str, u32); 1] = [("0.1.0", 1)];

/// Returns the features that this build knows to be enabled by raising the level from `from` to `to`.
pub fn features_between(from: u32, to: u32) -> impl Iterator<Item = (u32, &'static str)> {
    FEATURES.iter().copied().filter(move |(level, _)| (from + 1..=to).contains(level))
}

/// Returns the oldest released version that can join a cluster at `level`, or `None` if no such version has
/// been released.
pub fn oldest_compatible_release(level: u32) -> Option<&'static str> {
    RELEASED.into_iter().find(|(_, supported)| *supported >= level).map(|(version, _)| version)
}

/// The environment variable that lowers the level that a broker announces. It is used to test mixed-version
/// clusters.
const LEVEL_OVERRIDE_ENV: &str = "ALTAIR_FEATURE_LEVEL";

/// Returns the highest level that this broker supports.
pub fn supported() -> u32 {
    let lowered = std::env::var(LEVEL_OVERRIDE_ENV).ok().and_then(|level| level.parse().ok());
    lowered.map_or(NEWEST, |level: u32| level.clamp(FIRST, NEWEST))
}

/// Returns the highest level that every broker in the cluster supports, at most [`NEWEST`].
///
/// # Errors
/// The brokers whose level is unknown. A broker that is down might return with an older build.
pub fn common_level(
    image: &MetadataImage,
    level_of: impl Fn(BrokerId) -> Option<u32>,
) -> Result<u32, Vec<BrokerId>> {
    let (mut common, mut unreachable) = (NEWEST, Vec::new());
    for broker in all_brokers(image) {
        match level_of(broker) {
            Some(level) => common = common.min(level),
            None => unreachable.push(broker),
        }
    }
    if unreachable.is_empty() { Ok(common) } else { Err(unreachable) }
}

/// Returns the brokers that support a lower level than this build.
pub fn outdated_brokers(image: &MetadataImage, level_of: impl Fn(BrokerId) -> Option<u32>) -> Vec<BrokerId> {
    all_brokers(image)
        .into_iter()
        .filter(|broker| level_of(*broker).is_some_and(|level| level < NEWEST))
        .collect()
}

/// Returns all brokers that replicate the metadata: registered brokers, and initial voters that have not
/// registered yet.
pub fn all_brokers(image: &MetadataImage) -> BTreeSet<BrokerId> {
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
pub(crate) fn raise_if_unused(
    image: &MetadataImage,
    level_of: impl Fn(BrokerId) -> Option<u32>,
) -> Option<Command> {
    if !is_unused(image) || image.feature_level >= NEWEST {
        return None;
    }
    // An image that predates the initial membership lists no brokers whose level could be checked.
    if all_brokers(image).is_empty() {
        return None;
    }
    let level = common_level(image, level_of).ok()?;
    // A build that only supports level 1 cannot decode this command.
    (level > image.feature_level.max(FIRST)).then_some(Command::RaiseLevel { level })
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::metadata::command_error::MetadataCommandError;
    use crate::metadata::image::LEVEL_TAG;
    use crate::metadata::state::tests::{MetadataFixture, new_topic, registration};
    use crate::metadata::storage::tagged_fields::TaggedFields;

    #[test]
    fn level_is_raised_automatically_only_for_an_unused_cluster() {
        let mut cluster = MetadataFixture::with_brokers(3);
        let all_newest = |_| Some(NEWEST);
        assert_eq!(
            raise_if_unused(&MetadataImage::default(), all_newest),
            None,
            "the initial voters are not known yet"
        );
        let raise = raise_if_unused(cluster.state.image(), all_newest);
        assert_eq!(raise, Some(Command::RaiseLevel { level: NEWEST }));
        let one_is_old = |broker: BrokerId| Some(if broker.0 == 2 { FIRST } else { NEWEST });
        assert_eq!(raise_if_unused(cluster.state.image(), one_is_old), None);
        let one_is_down = |broker: BrokerId| (broker.0 != 3).then_some(NEWEST);
        assert_eq!(raise_if_unused(cluster.state.image(), one_is_down), None);
        cluster.apply_ok(Command::CreateTopic(new_topic(1, "t", 1, 3)));
        assert_eq!(
            raise_if_unused(cluster.state.image(), all_newest),
            None,
            "the operator may want to downgrade a used cluster"
        );
    }

    #[test]
    fn common_level_is_limited_by_the_oldest_broker() {
        let cluster = MetadataFixture::with_brokers(3);
        let one_is_old = |broker: BrokerId| Some(if broker.0 == 2 { FIRST } else { NEWEST + 1 });
        assert_eq!(common_level(cluster.state.image(), one_is_old), Ok(FIRST));
        assert_eq!(outdated_brokers(cluster.state.image(), one_is_old), [BrokerId(2)]);
        let one_is_down = |broker: BrokerId| (broker.0 != 3).then_some(NEWEST);
        assert_eq!(common_level(cluster.state.image(), one_is_down), Err(vec![BrokerId(3)]));
    }

    #[test]
    fn every_level_has_a_feature_description() {
        let described: BTreeSet<u32> = features_between(FIRST, NEWEST).map(|(level, _)| level).collect();
        assert_eq!(described, (SECOND_RELEASE..=NEWEST).collect::<BTreeSet<_>>());
        assert!(
            features_between(FIRST, SECOND_RELEASE).all(|(level, _)| level == SECOND_RELEASE)
                && features_between(NEWEST, NEWEST).next().is_none()
        );
        assert_eq!(
            (oldest_compatible_release(FIRST), oldest_compatible_release(NEWEST + 1)),
            (Some("0.1.0"), None)
        );
    }

    #[test]
    fn level_never_decreases() {
        let mut cluster = MetadataFixture::with_brokers(1);
        assert_eq!(
            cluster.state.image().feature_level,
            FIRST,
            "older builds derive this level from the same entry"
        );
        cluster.apply_ok(Command::RaiseLevel { level: SECOND_RELEASE });
        cluster.apply_ok(Command::RaiseLevel { level: FIRST });
        assert_eq!(cluster.state.image().feature_level, SECOND_RELEASE);
    }

    #[test]
    fn level_cannot_exceed_a_brokers_registered_level() {
        let mut cluster = MetadataFixture::with_brokers(2);
        cluster.apply_ok(Command::RaiseLevel { level: SECOND_RELEASE });
        let register = |supported: u32| {
            let tagged_fields = TaggedFields::default().with(LEVEL_TAG, &supported).unwrap();
            Command::RegisterBrokerWithFields { broker: registration(2, 2), tagged_fields, time_ms: 1 }
        };
        cluster.apply_ok(register(SECOND_RELEASE));
        let raise = Command::RaiseLevel { level: NEWEST };
        let error = cluster.apply(raise.clone()).unwrap_err();
        assert!(
            matches!(error, MetadataCommandError::UnsupportedLevel { broker: BrokerId(2), .. }),
            "{error}"
        );
        assert_eq!(cluster.state.image().feature_level, SECOND_RELEASE);
        cluster.apply_ok(register(NEWEST));
        cluster.apply_ok(raise);
        assert_eq!(cluster.state.image().feature_level, NEWEST);
    }
}
