//! Feature levels, which let brokers of different versions run in one cluster during a rolling upgrade.
//!
//! Each broker announces the highest level that it supports in its handshake. The cluster has a single level,
//! which is replicated in the image, and nothing above that level is proposed, sent or stored. The level is
//! raised on request ([`Command::RaiseLevel`]) once every broker supports the new one. An unused cluster
//! raises its level automatically, because there is no reason to downgrade it.
//!
//! No distributed build uses the levels between 1 and 10. Levels up to 16 are frozen, because distributed builds
//! support them, so a new feature needs level 17.

use std::collections::BTreeSet;

use wire::ids::BrokerId;

use super::command::Command;
use super::image::MetadataImage;

/// The level of a newly formed cluster, and of a broker whose handshake does not announce one.
pub const FIRST: u32 = 1;
/// The highest level that this build supports.
pub const NEWEST: u32 = 17;

/// Declares each feature's level as a constant, and lists the descriptions that `cluster upgrade status` shows. The
/// comment on a row says what older brokers cannot handle, unless that is the whole feature.
macro_rules! features {
    ($($(#[$comment:meta])* $name:ident = $level:expr, $($description:literal),+;)*) => {
        $($(#[doc = concat!("- ", $description)])+ #[doc = ""] $(#[$comment])* pub const $name: u32 = $level;)*
        const FEATURES: &[(u32, &str)] = &[$($(($name, $description),)+)*];
    };
}

features! {
    /// This level adds all commands from [`Command::RaiseLevel`] on, tagged fields on stored structures, Paxos
    /// ballots for the bootstrap and append times in snapshot offers. The membership changes of a consumer group
    /// within one log entry share one rebalance.
    SECOND_RELEASE = 10,
        "detection of old copies of a data directory and of wrong clocks",
        "idempotent producers write no duplicates even after being idle for a long time",
        "clients discover all listeners of a broker",
        "partitions of new topics are distributed evenly across the brokers";
    QUEUES = 10, "queues, subscriptions, dead letters and delayed records";
    SECURITY = 10, "users, ACLs, API tokens and quotas";
    TOPIC_UNDELETE = 10, "deleted topics can be restored";
    REPLICA_MOVES = 10, "replicas can be reassigned between brokers", "brokers can be decommissioned";
    KAFKA_GROUPS = 10, "consumer groups for Kafka clients";
    APPEND_TIME = 10, "topics that use the broker's append time as the record timestamp";
    /// Leaders propose `partition::Command::AdoptProducer`.
    PRODUCER_ADOPTION = 10, "Kafka producers continue after a topic is deleted and recreated";

    UNDERSCORE_TOPICS = 11, "topic names that start with two underscores, as used by Kafka ecosystem tools";
    /// All brokers must map a key to the same batch.
    PER_USER_IDEMPOTENCY = 11, "idempotency keys are scoped to each user";
    /// An older broker, which could become the next leader, expects the topic name in a lease.
    LEASE_TOPIC_IDS = 11, "a queue lease does not apply to a recreated topic";
    /// Older brokers would not strip the topic id from the record.
    DELAYED_TOPIC_IDS = 11, "delayed records are delivered to a topic that was restored under a different name";
    /// Older brokers cannot parse `security::AclOperation::KAFKA_SPECIFIC`.
    KAFKA_ACL_OPERATIONS = 11, "ACL operations that only Kafka tools use";
    GROUP_CREATION_POINT = 11,
        "consumer groups that start at the latest offset miss no records in partitions that are added later";
    COMPACTION = 11, "compacted topics, which keep the latest record of each key, as required by Kafka tools";
    TRANSACTIONS = 11, "transactions: atomic writes to several partitions, together with the consumed offsets";
    PUSH_CONNECTION_OPTIONS = 11,
        "limits on the pending requests to a webhook endpoint, and connection keepalive checks";
    /// Older leaders would return all records.
    FILTERED_READS = 11, "server-side record filters for consumers and consumer groups";
    /// Older brokers would treat the topic as an endpoint address and deliver nothing.
    ROUTES = 11, "routes, which copy records from one topic to another";

    TRANSACTION_EXPIRY = 12, "transactional producers can continue after a transaction timeout";
    PRODUCER_OWNERS = 12, "users cannot write under each other's producer ids or evict each other's transactional ids";
    /// Commit markers carry a [`wire::record::CommitStamp`], and a transaction stores its decision time.
    COMMIT_STAMPS = 12, "backups that contain each transaction completely or not at all";
    REPLICA_LIMITS = 12, "partitions that exceed a broker's replica limit are rejected";
    /// Leaders propose `partition::Command::AppendAt`.
    KEY_INDEX = 12, "key lookups and conditional writes on compacted topics";
    AUTO_PARTITIONS = 12, "topics that gain partitions automatically under sustained load";
    REPLICA_ORDER = 12, "reassignments keep the requested order of the replicas";
    /// On the cluster and on groups, older brokers would treat `DescribeConfigs` and `AlterConfigs` as `Describe`
    /// and `Alter`.
    CONFIG_ACLS = 12, "Kafka ACLs that allow reading the settings of brokers";
    /// Older brokers would drop both settings when they update a queue.
    SHARE_GROUPS = 12, "Kafka share groups, and queues that discard records instead of dead-lettering them";
    SCHEMAS = 12, "the schema registry, and topics that validate their records against it";
    /// Both the target cluster and an Altair source need this level.
    MIRRORS = 12, "mirrors of other clusters, with switchover and failover";
    /// The keys use the epochs of [`wire::record::ProducerStamp`], and atomic requests identify topics by id.
    KEY_CHECKSUMS = 12, "idempotency keys are not affected by compaction, recreated topics or the brokers' own writes";
    /// Older brokers cannot parse a lease that lists its offsets.
    LEASE_OFFSETS = 12,
        "a queue lease applies only to the records that were delivered with it, even after a leader change";
    CYCLE_CHECK = 12, "topic-to-topic routes cannot form a cycle, even if they are created at the same time";
    /// Leaders propose [`crate::group::GroupCommand::RecordLoss`].
    GROUP_LOSSES = 12, "consumer groups keep their count of lost records after they commit again";
    SLOW_HEARTBEATS = crate::raft::SLOW_HEARTBEATS_LEVEL, "brokers that share no partition exchange fewer heartbeats";
    /// The replica writes a journal, from which the next start completes the installation.
    INSTALL_JOURNAL = 12, "a replica that crashes while it installs a snapshot resumes instead of being rebuilt";

    /// New encrypted files have two header blocks, which older versions cannot read.
    SECOND_HEADER_BLOCK = 13, "encrypted files survive a bad sector in their header";
    /// Also, `min_insync_replicas` can exceed the replication factor, and the label limit excludes Kafka's settings.
    WIDER_TOPIC_SETTINGS = 13, "records of up to 11 MiB, and more of the values that Kafka accepts for topic settings";
    /// Needs only the support of every broker. An older leader would return expired keys.
    KEY_EXPIRY = 13, "keys that expire";
    RESOURCE_OWNERS = 13, "owners for the resources that are managed with resource files";
    GROUP_CONFIGS = 13, "group settings that outlive their group, and more settings for Kafka share groups";
    /// Older brokers would store [`crate::group::NO_OFFSET`] as a position.
    OFFSET_CLEARING = 13, "group members and transactions can delete a committed offset by committing a negative one";
    MIXED_GROUPS = 13, "running consumer groups can switch to and from Kafka's classic protocol";
    /// Older brokers would ignore and drop the setting.
    WEBHOOK_DECODING = 13, "webhook subscriptions that decode records with their schemas";
    MIRROR_STOP_HISTORY = 13, "a mirror keeps the lag time of a stopped topic, and records a failover";
    DETACHED_TOPICS = super::mirror::DETACHED_TOPICS_LEVEL, "the topic patterns of consumer groups skip topics that a mirror has detached";
    /// Older brokers would drop [`crate::queue::QueueSettings::origin`] when they update a queue.
    QUEUE_ORIGINS = 13, "mirrored queues keep their webhook IDs and do not deliver records that expired in the source";
    /// Adds [`super::mirror::MirrorChange::ExcludeGroups`].
    MIRROR_EXCLUSIONS = 13, "mirrors that exclude consumer groups and queues";
    MIRRORED_USERS = 13, "mirrors that copy users, API tokens, ACLs and quotas";
    SEAL_PENDING_OFFSETS = 13, "a switchover aborts transactions that would commit offsets of the sealed topics";
    /// Older brokers cannot parse them.
    NONCONFORMING_SCHEMAS = 13, "nonconforming schemas that other registries accept";
    /// Older brokers count the entry types of maps in every schema.
    TEXT_MESSAGE_INDEXES = 13, "new Protobuf schemas number nested messages as Confluent's registry does";
    CONFLUENT_POLICIES = 13, "compatibility policies with the rules of Confluent's schema registry";
    SUBJECT_NAME_STRATEGIES = 13, "schema validation for topics with several record types";
    SCHEMA_CONFIG_FLAGS = 13, "the schema registry stores the options `normalize` and `validateFields`";
    TIERED_STORAGE = 13, "tiered storage, which keeps old records in an object store";

    /// Older brokers would commit the transaction.
    TRANSACTION_GROUP_CAPACITY = 14, "the limits on consumer groups also apply to offsets that a transaction commits";
    /// Older brokers would apply the command that exceeds the limit, and reject a retry at the limit.
    TRANSACTION_GROUP_LIMIT = 14, "group names count toward the size limit of a transaction's offsets";
    /// Replicas pull a manifest in ranges, and replacing a security entry does not count as adding one.
    STATE_LIMITS = 14, "partition snapshots of any size can be transferred", "a partition tracks at most 4,000,000 aborted transactions";
    /// Leaders propose `partition::Command::AppendWithChecksums`, and internal writes carry a checksum of their source.
    CONTENT_CHECKSUMS = 14, "a producer's batch is a duplicate only if its records are the same";
    /// The data directory gets an end marker for the WAL, heartbeats carry the durable end of the WAL, and metadata
    /// snapshots list their terms.
    LOST_DATA_DETECTION = crate::raft::LOST_DATA_DETECTION_LEVEL, "a broker detects missing, truncated and outdated files before it votes";
    /// Replicas read each other's segments, and the data directory gets a file with the progress of the scrub.
    SCRUB = 14, "brokers verify their data, and repair single segments from other copies";
    /// Older brokers would compact the schedule topic by key, and lose pending records.
    SCHEDULE_COMPACTION = 14, "a long delay does not keep other delayed records on disk";
    /// Topics get an initial offset, and metadata snapshots list the names that have had a key index.
    INITIAL_OFFSETS = 14, "a recreated topic does not reuse the offsets of a topic with a key index";
    /// Older brokers would reject a session token that has an issue time and a display name.
    SSO_SESSION_DETAILS = 14, "a single sign-on shows a readable name, and is not revoked by earlier logouts";
    /// Adds a security entry with the clusters from which a mirror's source copies its users.
    USER_MIRROR_CYCLES = 14, "mirrors of users cannot form a cycle through other clusters";
    /// Adds [`Command::Fenced`] and [`crate::queue::AckChange::Copy`].
    MIRROR_FENCING = 14, "a delayed write of a mirror has no effect after a switchover or failover";
    /// Remote storage gets quarantine marks and process markers.
    REMOTE_COPY_DETECTION = 14, "copies of a cluster that share remote storage do not delete each other's objects";
    /// Remote storage gets descriptions and sealed keys, and the committed checksum of an encrypted index is keyed.
    REMOTE_DESCRIPTIONS = 14, "tiered topics can be restored from remote storage without their cluster";
    /// librdkafka stops committing if the epochs of its records decrease, as they would on an older broker.
    TOPIC_RECORD_EPOCHS = 14, "a running Kafka consumer reads a recreated topic from its first record";
    /// Adds the number of renames to a topic's attributes.
    RENAMED_TOPIC_IDS = 14, "a renamed topic has a new ID for Kafka clients";
    /// Adds [`crate::group::CommitterIdentity::KafkaMember`], and group fields for subscriptions and negative offsets.
    KAFKA_GROUP_RULES = 14, "commits, offset resets and the session timeout of consumer groups follow Kafka's rules";
    /// Adds [`crate::group::GroupCommand::JoinAsKafka`] and a snapshot section.
    CONSUMER_PROTOCOL_MEMBERS = 14, "an offset reset is rejected while Kafka consumers with `group.protocol=consumer` would overwrite it";
    /// Adds [`Command::Cron`], a snapshot section, and [`super::claim::ClaimKind::Cron`].
    CRONS = 14, "cron schedules";
    /// Adds [`Command::WithReplicaAssignment`].
    MANUAL_ASSIGNMENTS = 14, "Kafka clients can choose the brokers of new partitions";
    /// Adds [`crate::queue::AckChange::TransferLeases`].
    LEASE_TRANSFER = 14, "the leases of queue workers stay valid when a leader steps down";
    /// Older brokers cannot parse these security entries.
    KAFKA_SECURITY_ENTRIES = 14, "Kafka's ClusterAction ACLs, request time quotas, and quotas for a user with a client ID";
    /// Older brokers would ignore and drop [`crate::queue::QueueSettings::inherits_topic_read`].
    INHERITED_TOPIC_READ = 14, "workers of a restored or mirrored share group need permission to read its topics";
    /// An older coordinator would reject such an ID.
    MEMBER_ID_PREFIXES = 14, "the member IDs of Kafka's classic protocol begin with the instance ID or the client ID";

    /// Heartbeats carry the latencies and the load of their sender.
    SLOW_BROKER_DEMOTION = crate::raft::DEMOTION_LEVEL, "a broker that is much slower than its peers gives up its leaderships";
    /// A topic gets `is_translated_copy` when its mirror stops writing it.
    PROMOTED_COPY_EPOCHS = 15, "running Kafka consumers skip no records after a failover to a copy that an older version created";
    REMOTE_OWNERSHIP = 15, "a cluster on copied data directories deletes no remote objects until an operator confirms that it owns them";
    /// Forwarded receive requests carry the worker's status, and partition leaders list their jobs.
    CRASH_ISOLATION = 15, "queue workers run crash suspects alone, and operators can list the jobs of a queue";
    /// A content checksum in a Raft entry can say that its batch tolerates conflicts.
    STORED_SEQUENCE_CONFLICTS = 15, "KafkaJS and similar producers keep working after they reuse sequence numbers";
    /// Adds a field of the registration, [`Command::EvictTransactionalIds`], [`Command::ReportLogStart`] and a snapshot section.
    CLUSTER_LIMITS = 15, "higher, configurable limits on consumer groups and transactional IDs";

    /// Adds [`Command::RecoverPartition`], [`Command::ReportOffsetGaps`], [`Command::BackdateDeletion`], three snapshot
    /// sections, a topic attribute and a marker file. [`Command::SkipIds`] also fences transactional producers, and
    /// postpones purges.
    OFFSET_GAPS = 16,
        "the offsets that a recovery skips do not count as records, and an operator can choose their number",
        "a recovery aborts open transactions, and can continue from a volume that has returned";
    /// Adds a variant of [`super::mirror::SourceCredentials`].
    MIRROR_CERTIFICATES = 16, "mirrors that log in to their source with a client certificate";
    /// Heartbeats carry the broken links of their sender.
    LINK_REPORTS = crate::raft::LINK_REPORTS_LEVEL, "a broker outside the connected majority sends its clients to other brokers";
    /// Adds a flag of the appends with checksums, and an envelope in a partition's transaction state.
    BOUNDED_SEQUENCE_CONFLICTS = 16, "order and deduplication resume after a producer reuses sequence numbers, and late copies of aborted batches are rejected";
    /// Adds three values of `ProducerKind`, and a flag of the entries that a mirror writes.
    SDK_PRODUCERS = 16, "concurrent SDK calls share requests, and do not evict idempotency keys or Kafka producers";
    /// Changes no format. It waits for the level because a downgrade cannot bring deleted records back.
    RETENTION_SIZE_ROLLS = 16, "partitions stay close to their retention size, so records beyond it are deleted sooner";
    /// Adds [`crate::queue::QueueSettings::set_by`], [`super::cron::CronCommand::PutWithUser`] and a snapshot section.
    SET_BY = 16, "queues, subscriptions and cron schedules show who set their topics or destination";
    /// The queue setting `rate`, and the broker that hands out the permits of a rate limit.
    QUEUE_RATES = 16, "a rate limit for any queue, which webhooks also reach with a single key";
    /// The webhook setting `log_topic`.
    DELIVERY_LOG = 16, "a log of each webhook's delivery attempts in a topic";
    /// Copies of records that only one queue receives, and the requests that retry or cancel a job.
    JOB_ACTIONS = 16, "retrying and cancelling single jobs, and redriving dead letters to one queue";
    /// Adds [`super::cron::CronCommand::Update`].
    CRON_UPDATES = 16, "cron schedules can be paused and updated without delay while they catch up";

    /// A replica rewrites its first segment from the log start on, and erased WAL files get a stamp.
    RECORD_ERASURE = 17, "records that are deleted from the middle of a segment free their space, and are erased";
    /// Older brokers ignore the cursor of a redrive.
    PAGED_REDRIVES = 17, "any number of dead letters can be redriven or dropped at once";
    /// An older leader would take such a cancellation for a retry.
    SELECTIVE_CANCELLATION = 17, "jobs can be cancelled only if they have not started, and by their schedule ID";
    FOLLOWER_PACING = crate::raft::FOLLOWER_PACING_LEVEL, "the heaviest writers wait for a follower whose volume is at its limit";
    PRIORITY_OF_FOLLOW_UP_COPIES = 17, "a leader serves the end of a catch-up before its background work";
    /// Older brokers do not report the progress of their index. Two newer ones do so at any level.
    KEY_INDEX_READINESS = 17, "leadership returns to a broker only once its key index can serve lookups";
    /// Adds [`crate::group::GroupCommand::JoinWithRegex`] and a snapshot section.
    REGEX_SUBSCRIPTIONS = 17, "the regular expression of a Kafka consumer can match more than 1,000 topics";
}

/// The released builds, each with the highest level that it supports. Every release adds an entry. All of them
/// support a rolling upgrade to this build, so every level check is still needed.
const RELEASED: [(&str, u32); 8] = [
    ("0.1.0", 1),
    ("0.1.0+30eb6ad", 10),
    ("0.1.0+83eea651", 11),
    ("0.1.0+c44ff47c", 12),
    ("0.1.0+c17f2893", 13),
    ("0.1.0+4d419b84", 14),
    ("0.1.0+8634c95e", 15),
    ("0.1.0+8ed96b16", 16),
];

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

/// Returns the brokers that support a lower level than this build or than another broker.
pub fn outdated_brokers(image: &MetadataImage, level_of: impl Fn(BrokerId) -> Option<u32>) -> Vec<BrokerId> {
    let highest = all_brokers(image).into_iter().filter_map(&level_of).fold(NEWEST, u32::max);
    all_brokers(image)
        .into_iter()
        .filter(|broker| level_of(*broker).is_some_and(|level| level < highest))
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
        let one_is_newer = |broker: BrokerId| Some(NEWEST + u32::from(broker.0 == 2));
        assert_eq!(outdated_brokers(cluster.state.image(), one_is_newer), [BrokerId(1), BrokerId(3)]);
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
        assert_eq!(oldest_compatible_release(COMPACTION), Some("0.1.0+83eea651"));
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
