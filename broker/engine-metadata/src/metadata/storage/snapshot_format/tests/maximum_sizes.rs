//! Goal: every kind of snapshot part decodes at its maximum size. A list is tested with full parts, and a value
//! without a size limit with more than an envelope holds.

use raft_store::envelope_codec::{PART_BYTES, PAYLOAD_MAX, fixed_width_size, split_first};
use wire::ids::{MemberEpoch, MemberId, Offset, PartitionIndex, ProducerId, TopicIdPartition};

use super::*;
use crate::group::classic::{ClassicGroup, ClassicMember};
use crate::group::{
    ClassicMembership, ConsumerGroupRegistry, GROUP_BYTES_MAX, Group, GroupWithOffsets, Member,
    OffsetAndMetadata, OwningGroupMember, PartitionOwnership, Subscription,
};
use crate::metadata::claim::ClaimKind;
use crate::metadata::command_error::MetadataCommandError;
use crate::metadata::feature_level::TRANSACTION_GROUP_LIMIT;
use crate::metadata::group_config::GROUP_SETTINGS;
use crate::metadata::mirror::{Mirror, MirrorId, MirrorSpec, TopicMirrorState, TopicOrigin};
use crate::queue::QueueSettings;
use crate::schema::{REGISTRY_BYTES_MAX, RegisterVersion, SchemaCommand, VersionOrigin};
use crate::transaction::{
    MAX_PENDING_OFFSET_BYTES, PARTITIONS_MAX, PendingOffsets, ProducerIdentity, TransactionCommand,
    TransactionError, TxnState,
};

const PRODUCER: ProducerIdentity = ProducerIdentity { id: ProducerId(1), epoch: 0 };
const MEMBER: MemberId = MemberId(Uuid::nil());

/// Returns a name of the maximum length.
fn name(number: u32) -> String {
    "n".repeat(241) + &format!("{number:08}")
}

pub(super) fn topic_id(number: u32) -> TopicId {
    TopicId(Uuid::from_u128(1_000 + u128::from(number)))
}

pub(super) fn partition_id(number: u32) -> TopicIdPartition {
    TopicIdPartition { topic: topic_id(number), partition: PartitionIndex(0) }
}

/// Builds a value with private fields from another value that has the same encoding.
fn from_encoding<T: serde::de::DeserializeOwned>(value: &impl Serialize) -> T {
    let mut bytes = Vec::new();
    codec::append(codec::FIELD, value, &mut bytes).unwrap();
    codec::take_part(&mut bytes.as_slice()).unwrap().decode().unwrap()
}

pub(super) fn state_with(fill: impl FnOnce(&mut MetadataImage)) -> AppliedMetadataState {
    let applied = sample_state();
    let mut image = applied.state.image().clone();
    fill(&mut image);
    AppliedMetadataState { state: MetadataState::from_image(image, applied.state.counters()), ..applied }
}

/// The kind and the payload size of each part of a snapshot.
#[derive(Debug)]
struct PartSizes(Vec<(u8, usize)>);

impl PartSizes {
    fn by_kind(&self, kind: u8) -> impl Iterator<Item = usize> {
        self.0.iter().filter(move |part| part.0 == kind).map(|part| part.1)
    }

    fn largest(&self, kind: u8) -> usize {
        self.by_kind(kind).max().unwrap()
    }

    /// Asserts that a list has several parts, which are small enough for every released build.
    #[track_caller]
    fn assert_closed_by_size(&self, kind: u8) {
        assert!(self.by_kind(kind).count() > 1 && self.largest(kind) <= PART_BYTES, "kind {kind}: {self:?}");
    }

    #[track_caller]
    fn assert_fragmented(&self, kind: u8) {
        assert!(self.largest(kind) > PAYLOAD_MAX, "kind {kind}: {self:?}");
    }
}

fn round_trip(applied: &AppliedMetadataState) -> PartSizes {
    let bytes = applied.encode_snapshot().unwrap();
    let restored = AppliedMetadataState::decode_snapshot(&bytes).unwrap();
    assert!(restored.state.image() == applied.state.image(), "the restored image differs");
    let (mut rest, mut sizes) = (bytes.as_slice(), Vec::new());
    while !rest.is_empty() {
        let before = rest.len();
        sizes.push((codec::take_part(&mut rest).unwrap().kind, before - rest.len() - 12));
    }
    PartSizes(sizes)
}

/// Adds topics with three replicas and the longest name and description.
fn add_topics(image: &mut MetadataImage, topics: u32, partitions: u32, attributes: TopicAttributes) {
    let mut template = Topic::clone(image.topic("orders").unwrap());
    (template.config.description, template.attributes) = ("d".repeat(1_000), Arc::new(attributes));
    for number in 0..topics {
        let mut topic = Topic {
            id: topic_id(number),
            name: name(number),
            partitions: std::iter::empty().collect(),
            ..template.clone()
        };
        for index in (0..partitions).map(PartitionIndex) {
            let group = RaftGroupId(100 + u64::from(number * partitions + index.0));
            topic.partitions.push(Arc::new(Partition {
                index,
                group,
                ..Partition::clone(&template.partitions[0])
            }));
            Arc::make_mut(&mut image.groups).insert(group, (topic.id, index));
        }
        Arc::make_mut(&mut image.names).insert(topic.name.clone(), topic.id);
        Arc::make_mut(&mut image.topics).insert(topic.id, Arc::new(topic));
    }
}

#[test]
fn topology_that_older_builds_wrote_but_could_not_read_decodes() {
    let applied = state_with(|image| add_topics(image, 10, 10_000, TopicAttributes::default()));
    let bytes = applied.encode_snapshot().unwrap();
    let topology: TopologySnapshotPart =
        codec::decode(codec::SNAPSHOT, split_first(&bytes).unwrap().0).unwrap();
    assert!(fixed_width_size(&topology) > PAYLOAD_MAX);
    assert!(AppliedMetadataState::decode_snapshot(&bytes).unwrap().state.image() == applied.state.image());
}

#[test]
fn topology_spans_envelopes() {
    let applied = state_with(|image| {
        add_topics(image, 12_000, 1, TopicAttributes::default());
        image.purged = Arc::new((100_000..200_000).map(|number| (topic_id(number), 1)).collect());
    });
    round_trip(&applied).assert_fragmented(codec::SNAPSHOT);
}

#[test]
fn topics_with_all_labels_and_kafka_settings_are_split_by_size() {
    let labels = (0..62).map(|key| (format!("{key:063}"), "v".repeat(255))).collect();
    let applied = state_with(|image| add_topics(image, 850, 1, TopicAttributes::new(labels, true)));
    round_trip(&applied).assert_closed_by_size(codec::TAGGED_FIELDS);
}

#[test]
fn offsets_of_many_topics_are_split_by_a_size_that_includes_the_group_name() {
    let committed =
        OffsetAndMetadata { offset: Offset(1), leader_epoch: None, metadata: String::new(), time_ms: 1 };
    let committed = Arc::new(crate::group::TopicOffsets::from_iter([(PartitionIndex(0), committed)]));
    let offsets = (0..1_000).map(|number| (topic_id(number), committed.clone())).collect();
    let entry = GroupWithOffsets::new(Group::default(), offsets);
    let groups = (0..64).map(|number| (GroupId(name(number)), entry.clone())).collect();
    let applied = state_with(|image| image.consumer_groups = ConsumerGroupRegistry::from_stored(groups));
    round_trip(&applied).assert_closed_by_size(codec::GROUPS);
}

#[test]
fn assignment_that_grew_with_its_topics_spans_envelopes() {
    let epoch = MemberEpoch(u64::MAX);
    let owner = OwningGroupMember { member: MEMBER, assigned_epoch: epoch, revoke_epoch: Some(epoch) };
    let slot = PartitionOwnership { owner: Some(owner), target: Some(MEMBER) };
    let slots: Vec<_> = (0..235_000).map(|number| (partition_id(number), slot)).collect();
    let group = Group { assignment: from_encoding(&slots), ..Group::default() };
    let groups = [(GroupId(name(0)), GroupWithOffsets::new(group, BTreeMap::new()))].into();
    let applied = state_with(|image| image.consumer_groups = ConsumerGroupRegistry::from_stored(groups));
    round_trip(&applied).assert_fragmented(codec::GROUPS);
}

#[test]
fn largest_classic_and_mixed_groups_decode() {
    let details = ClassicMember { assignment: vec![1; GROUP_BYTES_MAX], ..ClassicMember::default() };
    let classic = ClassicGroup { members: [(MEMBER, details.clone())].into(), ..ClassicGroup::default() };
    let classic = GroupWithOffsets::new(Group::default(), BTreeMap::new()).with_classic(Some(classic));
    let epoch = MemberEpoch(1);
    let member = Member {
        instance: None,
        client_id: name(0),
        host: name(0),
        subscription: Arc::new(Subscription::default()),
        assignor: None,
        session_timeout_ms: 1,
        join_epoch: epoch,
        epoch,
        joined_ms: 1,
        is_away: false,
        is_kafka_reader: false,
        regex: None,
        classic: Some(Arc::new(ClassicMembership { details, generation: 1, epoch, is_revoking: false })),
    };
    let mixed = GroupWithOffsets::new(
        Group { members: [(MEMBER, member)].into_iter().collect(), ..Group::default() },
        BTreeMap::new(),
    );
    let groups = [(GroupId(name(0)), classic), (GroupId(name(1)), mixed)].into();
    let parts =
        round_trip(&state_with(|image| image.consumer_groups = ConsumerGroupRegistry::from_stored(groups)));
    assert!(parts.largest(codec::CLASSIC).min(parts.largest(codec::MIXED_GROUP)) > GROUP_BYTES_MAX);
}

#[test]
fn starts_security_entries_claims_and_topic_roles_are_split_by_size() {
    let parts = round_trip(&state_with(|image| {
        let start = |broker| {
            (broker, RegisteredBrokerStart { broker, incarnation: Uuid::nil(), number: 1, token: 1 })
        };
        image.starts = Arc::new((0..100_000).map(BrokerId).map(start).collect());
        let entry = SecretText("s".repeat(64 << 10));
        image.security_entries = Arc::new((0..260).map(|number| (name(number), entry.clone())).collect());
        let origin = TopicOrigin { upstream: (0..70).map(name).collect(), ..TopicOrigin::default() };
        let role = TopicMirrorState { origin: Some(origin), ..TopicMirrorState::default() };
        image.mirrors.topics = Arc::new((0..1_000).map(|number| (topic_id(number), role.clone())).collect());
        for resource in (0..14_000).map(|number| ClaimKind::Subject.named(&name(number).repeat(4))) {
            Arc::make_mut(&mut image.claims)
                .insert(resource.clone(), Claim { resource, owner: name(0), applied: true });
        }
    }));
    for kind in [codec::STARTS, codec::SECURITY, codec::MIRRORS, codec::CLAIMS] {
        parts.assert_closed_by_size(kind);
    }
}

#[test]
fn largest_queue_and_group_config_decode() {
    let parts = round_trip(&state_with(|image| {
        let (group, mut settings) = (GroupId(name(0)), QueueSettings::default());
        settings.topics.topics = (0..1_050).map(name).collect();
        let queue = QueueDefinition {
            id: QueueId(Uuid::nil()),
            name: group.clone(),
            version: 1,
            created_ms: 1,
            settings,
        };
        Arc::make_mut(&mut image.queues).insert(group.clone(), Arc::new(queue));
        let config: Vec<_> = GROUP_SETTINGS.iter().map(|setting| (setting.name, name(0))).collect();
        Arc::make_mut(&mut image.group_configs).insert(group, from_encoding(&config));
    }));
    assert!(parts.largest(codec::QUEUE) > crate::queue::SETTINGS_BYTES_MAX);
}

#[test]
fn full_schema_registry_is_split_by_size() {
    let mut applied = sample_state();
    for number in 0..32 {
        let mut schema = crate::schema::tests::schema(number, &[]);
        Arc::make_mut(&mut schema).compressed_text = vec![number; REGISTRY_BYTES_MAX / 32 - 1_000];
        let origin = VersionOrigin::Client { id: None, version: None };
        let register = RegisterVersion { subject: name(number.into()), schema, checked_at: 250, origin };
        let index = applied.state.image().version;
        applied.state.apply(index, &Command::Schema(SchemaCommand::Register(register))).unwrap();
    }
    round_trip(&applied).assert_closed_by_size(codec::SCHEMAS);
}

#[test]
fn jobs_fenced_replicas_remote_storage_and_a_mirror_span_envelopes() {
    let parts = round_trip(&state_with(|image| {
        let start =
            StartJob { id: Uuid::nil(), spec: JobSpec::Rebalance, started_by: name(0).repeat(7), time_ms: 1 };
        let job = |number| (number, Arc::new(Job { number, start: start.clone(), end: None }));
        image.jobs = Arc::new((0..10_000).map(job).collect());
        let fenced = FencedReplicas { below: ReplicaId(u64::MAX), except: ReplicaId(1 << 40) };
        image.fenced_replicas =
            Arc::new((1..630_000).map(|number| (RaftGroupId(number << 32), fenced)).collect());
        Arc::make_mut(&mut image.remote_storage).keys = vec![SecretText(name(0)); 68_000];
        let mut mirror = Mirror::new(MirrorId(Uuid::nil()), name(0), MirrorSpec::default(), name(0), 1);
        mirror.queues = (0..68_000).map(|number| (name(number), true)).collect();
        image.mirrors.put(Arc::new(mirror));
    }));
    for kind in [codec::JOBS, codec::FENCED_REPLICAS, codec::REMOTE_STORAGE, codec::MIRRORS] {
        parts.assert_fragmented(kind);
    }
}

fn state_with_transaction(level: u32, partitions: usize, groups: usize) -> AppliedMetadataState {
    let partitions = (0..).take(partitions).map(partition_id).collect();
    let offsets =
        (0..).take(groups).map(|number| (GroupId(name(number)), PendingOffsets::default())).collect();
    let transaction = TransactionMetadata {
        producer: PRODUCER,
        previous_producer: None,
        timeout_ms: 1,
        changed_ms: 1,
        last_ended: 0,
        last_outcome: None,
        state: TxnState::Open { number: 2, began_ms: 1, partitions, offsets },
        request_checksum: None,
    };
    state_with(|image| {
        image.feature_level = level;
        image.transactions.put("t", transaction);
    })
}

#[test]
fn transaction_from_before_the_group_limit_spans_envelopes() {
    let applied = state_with_transaction(TRANSACTION_GROUP_LIMIT - 1, PARTITIONS_MAX, 60_000);
    round_trip(&applied).assert_fragmented(codec::TRANSACTIONS);
}

// Limit: Transaction size
#[test]
fn transaction_with_the_most_partitions_is_stored_and_ends() {
    let too_many = MetadataCommandError::Transaction(TransactionError::TooManyPartitions { limit: 100_000 });
    let command = |command| Command::Transaction { id: "t".into(), command };
    for (level, retry) in
        [(TRANSACTION_GROUP_LIMIT - 1, Some(too_many.clone())), (TRANSACTION_GROUP_LIMIT, None)]
    {
        let mut applied = state_with_transaction(level, 99_999, 0);
        for number in [77, 78] {
            applied
                .state
                .apply(100, &Command::CreateTopic(new_topic(number, &format!("t{number}"), 1, 1)))
                .unwrap();
        }
        let errors = [77, 78, 77].map(|number| {
            let partitions = vec![TopicIdPartition {
                topic: TopicId(Uuid::from_u128(number)),
                partition: PartitionIndex(0),
            }];
            let add = TransactionCommand::AddPartitions {
                producer: PRODUCER,
                last_ended: 0,
                partitions,
                time_ms: 1,
            };
            applied.state.apply(100, &command(add)).err()
        });
        assert_eq!(errors, [None, Some(too_many.clone()), retry]);
        applied.last = Some(LogPosition { term: 4, index: 100 });
        round_trip(&applied);

        let mut registry = applied.state.image().transactions.clone();
        let TxnState::Open { number, partitions, .. } = registry.get("t").unwrap().state.clone() else {
            panic!("not open")
        };
        registry.apply("t", &TransactionCommand::TimeOut { number, time_ms: 2 }, &[], &mut 9).unwrap();
        let entry = Arc::as_ptr(registry.get("t").unwrap());
        for partition in partitions {
            assert_eq!(Arc::as_ptr(registry.get("t").unwrap()), entry, "a marker copied the transaction");
            registry.on_markers_written(&[(number, partition)]);
        }
        assert!(!registry.is_in_progress(number));
        assert_eq!(registry.in_progress_bytes(), 0);
    }
}

#[test]
fn group_names_count_toward_the_transaction_limit_from_their_feature_level() {
    let groups_max = MAX_PENDING_OFFSET_BYTES / (64 + name(0).len());
    let too_large = MetadataCommandError::Transaction(TransactionError::TooManyOffsets { limit: 4 << 20 });
    for (level, expected) in [(TRANSACTION_GROUP_LIMIT - 1, None), (TRANSACTION_GROUP_LIMIT, Some(too_large))]
    {
        let mut state = state_with_transaction(level, 1, groups_max - 1).state;
        let errors = [100_000, 100_001, 100_000].map(|number| {
            let command = TransactionCommand::AddOffsets {
                producer: PRODUCER,
                last_ended: 0,
                group: GroupId(name(number)),
                member: None,
                requires_ownership: false,
                offsets: Vec::new(),
                time_ms: 1,
            };
            state.apply(100, &Command::Transaction { id: "t".into(), command }).err()
        });
        assert_eq!(errors, [None, expected, None]);
    }
}
