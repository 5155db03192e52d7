//! Goal: the two sides of a switchover are never both writable, and no mirror command discards data.

use uuid::Uuid;
use wire::ids::{GroupId, PartitionIndex, ProducerId, TopicId, TopicIdPartition};

use super::test_fixture::{MetadataFixture, new_topic};
use crate::group::{GroupCommand, Subscription};
use crate::metadata::claim::{ClaimBatch, ClaimKind};
use crate::metadata::command::{Command, SerializedQueue};
use crate::metadata::command_error::MetadataCommandError;
use crate::metadata::feature_level;
use crate::metadata::mirror::{
    Mirror, MirrorChange, MirrorCommand, MirrorError, MirrorFence, MirrorId, MirrorSpec, MirrorState,
    MirrorTopic, MirrorTopicState, NewCopy, SealToken, TopicOrigin, TopicRole,
};
use crate::metadata::storage::codec;
use crate::queue::{QueueDefinition, QueueId, QueueSettings};
use crate::schema::SchemaCommand;

const MIRROR: MirrorId = MirrorId(Uuid::from_u128(9));
const ORDERS: TopicId = TopicId(Uuid::from_u128(1));

fn command(command: MirrorCommand) -> Command {
    Command::Mirror { command, time_ms: 5 }
}

fn change(change: MirrorChange) -> Command {
    command(MirrorCommand::Change(MIRROR, change))
}

fn add_copy(id: u128, factor: u32, replace: bool) -> Command {
    let (topic, origin) = (new_topic(id, "orders", 1, factor), TopicOrigin::default());
    change(MirrorChange::AddTopic(Box::new(NewCopy {
        topic,
        tagged_fields: Default::default(),
        origin,
        replace,
    })))
}

fn stop() -> Command {
    change(MirrorChange::StopTopic { name: "orders".into(), local: Some(ORDERS), reason: "diverged".into() })
}

fn target() -> MetadataFixture {
    let mut cluster = MetadataFixture::with_brokers(1);
    let spec = MirrorSpec { topics: vec!["orders".into()], schemas: true, ..MirrorSpec::default() };
    let mirror = Box::new(Mirror::new(MIRROR, "m".into(), spec, "source".into(), 0));
    cluster.apply_ok(command(MirrorCommand::Create { mirror, failback: Vec::new() }));
    cluster.apply_ok(add_copy(1, 1, false));
    cluster
}

fn role(cluster: &MetadataFixture) -> TopicRole {
    cluster.state.image().mirrors.role(ORDERS)
}

fn begin_switchover(cluster: &mut MetadataFixture) -> u64 {
    cluster.apply_ok(change(MirrorChange::BeginSwitchover { force: false }));
    let state = cluster.state.image().mirrors.by_id(MIRROR).unwrap().state;
    let MirrorState::Switching { attempt, .. } = state else { panic!("{state:?}") };
    attempt
}

// Limit: Mirrors
#[test]
fn mirrors_and_their_topics_are_refused_beyond_the_limits() {
    let mut cluster = MetadataFixture::with_brokers(1);
    let create = |number: u128| {
        let spec = MirrorSpec { topics: vec!["orders".into(), "extra".into()], ..MirrorSpec::default() };
        let mut mirror = Box::new(Mirror::new(
            MirrorId(Uuid::from_u128(number)),
            format!("m{number}"),
            spec,
            "source".into(),
            0,
        ));
        if mirror.id == MIRROR {
            let state = MirrorTopicState::Stopped(String::new());
            let stopped = MirrorTopic { local: None, state, checkpoints: Default::default() };
            mirror.topics.extend((1..10_000).map(|number| (format!("t{number}"), stopped.clone())));
        }
        command(MirrorCommand::Create { mirror, failback: Vec::new() })
    };
    for number in 0..64 {
        cluster.apply_ok(create(number));
    }
    assert!(cluster.apply_err(create(64)).to_string().contains("at most 64 mirrors"));
    cluster.apply_ok(add_copy(1, 1, false));
    let (topic, origin) = (new_topic(2, "extra", 1, 1), TopicOrigin::default());
    let copy = NewCopy { topic, tagged_fields: Default::default(), origin, replace: false };
    let error = cluster.apply_err(change(MirrorChange::AddTopic(Box::new(copy))));
    assert!(error.to_string().contains("at most 10000 topics"), "{error}");
    assert!(cluster.state.image().topic("extra").is_none());
}

#[test]
fn switchover_attempt_is_either_cancelled_or_promoted() {
    let mut cluster = target();
    let cancel = |attempt| change(MirrorChange::CancelSwitchover { attempt, reason: String::new() });
    let promote =
        |attempt, topics: &[TopicId]| change(MirrorChange::Promote { attempt, topics: topics.to_vec() });
    let first = begin_switchover(&mut cluster);
    cluster.apply_ok(cancel(first));
    assert_eq!(cluster.state.image().mirrors.by_id(MIRROR).unwrap().pending_unseal, Some(first));
    cluster.apply_err(promote(first, &[ORDERS]));
    let second = begin_switchover(&mut cluster);
    cluster.apply_ok(cancel(first));
    cluster.apply_err(promote(first, &[ORDERS]));
    cluster.apply_err(promote(second, &[]));
    cluster.apply_err(change(MirrorChange::Delete { delete_topics: true }));
    assert_eq!(role(&cluster), TopicRole::Copy);
    cluster.apply_ok(promote(second, &[ORDERS]));
    cluster.apply_err(cancel(second));
    assert_eq!(role(&cluster), TopicRole::Writable);
    assert_eq!(cluster.state.image().mirrors.by_id(MIRROR).unwrap().pending_unseal, None);
}

#[test]
fn delayed_seal_and_unseal_requests_have_no_effect() {
    let mut cluster = MetadataFixture::with_brokers(1);
    cluster.apply_ok(Command::CreateTopic(new_topic(1, "orders", 1, 1)));
    let (id, name) = (QueueId(Uuid::nil()), GroupId("work".into()));
    let topics = Subscription { topics: ["orders".to_owned()].into(), ..Subscription::default() };
    let settings = QueueSettings { topics, ..QueueSettings::default() };
    let queue = QueueDefinition { id, name: name.clone(), version: 1, created_ms: 0, settings };
    cluster.apply_ok(Command::PutQueue(SerializedQueue::new(&queue).unwrap()));
    let state = |cluster: &MetadataFixture| {
        (role(cluster), cluster.state.image().queues.get(&name).unwrap().settings.paused.is_some())
    };
    let seal = |mirror, attempt| command(MirrorCommand::Seal(SealToken { mirror, attempt }, vec![ORDERS]));
    let unseal =
        |mirror, attempt| command(MirrorCommand::Unseal(SealToken { mirror, attempt }, vec![ORDERS]));
    let other = MirrorId(Uuid::nil());

    cluster.apply_ok(unseal(MIRROR, 1));
    cluster.apply_err(seal(MIRROR, 1));
    cluster.apply_ok(seal(MIRROR, 2));
    cluster.apply_ok(unseal(MIRROR, 1));
    cluster.apply_ok(unseal(other, 7));
    cluster.apply_err(seal(other, 8));
    cluster.apply_err(Command::DeleteTopic { id: ORDERS, time_ms: 6 });
    cluster.apply_err(Command::AddPartitions { id: ORDERS, total: 2 });
    assert_eq!(state(&cluster), (TopicRole::Sealed, true));
    cluster.apply_ok(unseal(MIRROR, 3));
    assert_eq!(state(&cluster), (TopicRole::Writable, false));
}

#[test]
fn resync_renames_the_old_copy_or_changes_nothing() {
    let mut cluster = target();
    cluster.apply_err(add_copy(2, 1, true));
    begin_switchover(&mut cluster);
    cluster.apply_ok(stop());
    cluster.apply_err(change(MirrorChange::BeginSwitchover { force: true }));
    cluster.apply_ok(change(MirrorChange::Resync(vec!["orders".into()])));
    cluster.apply_err(add_copy(2, 3, true));
    cluster.apply_ok(add_copy(2, 1, true));
    cluster.apply_ok(add_copy(2, 1, true));
    cluster.apply_ok(stop());
    begin_switchover(&mut cluster);
    let image = cluster.state.image();
    assert_eq!(image.topic("orders.diverged-19700101T0000").unwrap().id, ORDERS);
    assert_eq!(role(&cluster), TopicRole::Detached);
    assert_eq!(image.mirrors.role(image.topic("orders").unwrap().id), TopicRole::Copy);
}

#[test]
fn resync_of_a_deleted_source_topic_keeps_the_copy_and_allows_a_switchover() {
    let mut cluster = target();
    let remove = || change(MirrorChange::RemoveTopic("orders".into()));
    cluster.apply_ok(stop());
    cluster.apply_ok(remove());
    assert_eq!(role(&cluster), TopicRole::Copy);
    cluster.apply_ok(change(MirrorChange::Resync(vec!["orders".into()])));
    cluster.apply_ok(remove());
    cluster.apply_ok(stop());
    begin_switchover(&mut cluster);
    assert_eq!(cluster.state.image().topic("orders.diverged-19700101T0000").unwrap().id, ORDERS);
    assert_eq!(role(&cluster), TopicRole::Detached);
}

#[test]
fn resync_keeps_the_claim_only_if_a_new_copy_takes_the_name() {
    let remove = change(MirrorChange::RemoveTopic("orders".into()));
    for (outcome, claims) in [(add_copy(2, 1, true), 1), (remove, 0)] {
        let mut cluster = target();
        let resources = vec![ClaimKind::Topic.named("orders")];
        cluster.apply_ok(Command::ClaimResources(ClaimBatch { owner: "shop".into(), resources }));
        cluster.apply_ok(stop());
        cluster.apply_ok(change(MirrorChange::Resync(vec!["orders".into()])));
        cluster.apply_ok(outcome);
        assert_eq!(cluster.state.image().claims.len(), claims);
    }
}

#[test]
fn topic_that_leaves_its_mirror_stays_read_only_until_it_is_released() {
    let mut cluster = target();
    let release = || command(MirrorCommand::Release(vec![ORDERS]));
    cluster.apply_err(release());
    cluster.apply_err(change(MirrorChange::Delete { delete_topics: false }));
    cluster.apply_ok(change(MirrorChange::Update(Box::default())));
    cluster.apply_ok(change(MirrorChange::Delete { delete_topics: true }));
    assert!(cluster.state.image().topic("orders").is_some());
    assert_eq!(role(&cluster), TopicRole::Detached);
    cluster.apply_ok(release());
    assert_eq!(role(&cluster), TopicRole::Writable);
}

#[test]
fn failover_leaves_room_for_the_ids_of_the_source() {
    let mut cluster = target();
    assert!(cluster.state.image().mirrors.check_schemas_writable().is_err());
    cluster.apply_ok(change(MirrorChange::Failover));
    cluster.apply_ok(change(MirrorChange::Failover));
    let image = cluster.state.image();
    assert_eq!((image.schemas.last_id(), image.mirrors.check_schemas_writable()), (10_000, Ok(())));
    assert!(image.mirrors.is_foreign_producer(ProducerId(1)));
    assert!(!image.mirrors.is_foreign_producer(image.next_producer));
}

#[test]
fn patterns_skip_a_detached_topic_until_it_is_released() {
    let mut cluster = target();
    let patterns = [wire::topic_pattern::TopicPattern::parse(">").unwrap()].into();
    let by_pattern = Subscription { patterns, ..Subscription::default() };
    let by_name = Subscription { topics: ["orders".to_owned()].into(), ..by_pattern.clone() };
    let queue_and_group_topics = |cluster: &MetadataFixture, topics: &Subscription| {
        let image: &crate::metadata::image::MetadataImage = cluster.state.image();
        (image.covered_topics(topics).len(), topics.resolve(image).len())
    };
    cluster.apply_ok(change(MirrorChange::Update(Box::default())));
    assert_eq!(queue_and_group_topics(&cluster, &by_pattern), (0, 1), "older brokers assign the topic");
    cluster.apply_ok(Command::RaiseLevel { level: feature_level::DETACHED_TOPICS });
    assert_eq!(queue_and_group_topics(&cluster, &by_pattern), (0, 0));
    assert_eq!(queue_and_group_topics(&cluster, &by_name), (1, 1));
    cluster.apply_ok(command(MirrorCommand::Release(vec![ORDERS])));
    assert_eq!(queue_and_group_topics(&cluster, &by_pattern), (1, 1));
}

#[test]
fn stopped_topic_keeps_its_checkpoints_once_all_brokers_do() {
    for (level, kept) in [(feature_level::MIRRORS, 0), (feature_level::MIRROR_STOP_HISTORY, 1)] {
        let mut cluster = target();
        cluster.apply_ok(Command::RaiseLevel { level });
        let partition = TopicIdPartition { topic: ORDERS, partition: PartitionIndex(0) };
        cluster.apply_ok(change(MirrorChange::Checkpoint(vec![(partition, Default::default())])));
        cluster.apply_ok(stop());
        assert_eq!(
            cluster.state.image().mirrors.by_id(MIRROR).unwrap().topics["orders"].checkpoints.len(),
            kept
        );
    }
}

fn fenced(command: Command) -> Command {
    Command::Fenced(MirrorFence { mirror: MIRROR, state: MirrorState::Active }, Box::new(command))
}

#[test]
fn write_is_fenced_once_the_mirror_changes_state_or_releases_the_resource() {
    let offsets = GroupCommand::DeleteOffsets {
        partitions: vec![TopicIdPartition { topic: ORDERS, partition: PartitionIndex(0) }],
    };
    let offsets = Command::Group { id: GroupId("g".into()), command: offsets };
    let remove_all = MirrorChange::Update(Box::default());
    for (write, release) in [
        (Command::AlterTopic { id: ORDERS, set: Vec::new(), reset: Vec::new() }, remove_all.clone()),
        (Command::Schema(SchemaCommand::ReserveIds(5)), remove_all.clone()),
        (offsets.clone(), remove_all),
        (offsets, MirrorChange::ExcludeGroups(["g".to_owned()].into())),
        (Command::UpdateSecurity(Vec::new()), MirrorChange::CopyUsers(false)),
    ] {
        let (switch, delete) =
            (MirrorChange::BeginSwitchover { force: false }, MirrorChange::Delete { delete_topics: true });
        for event in [release, MirrorChange::Failover, MirrorChange::SetPaused(true), switch, delete] {
            let (mut cluster, rejection) = (target(), Err(MetadataCommandError::Mirror(MirrorError::Fenced)));
            cluster.apply_ok(change(MirrorChange::CopyUsers(true)));
            assert_ne!(cluster.apply(fenced(write.clone())), rejection, "{write:?}");
            cluster.apply_ok(change(event.clone()));
            assert_eq!(cluster.apply(fenced(write.clone())), rejection, "{write:?} after {event:?}");
        }
    }
}

#[test]
fn fenced_command_has_a_stable_encoding() {
    let bytes = codec::encode(codec::COMMANDS, &fenced(Command::RaiseLevel { level: 14 })).unwrap();
    assert_eq!(bytes[12..], [&[46, 16][..], &[0; 15], &[9, 0, 18, 14]].concat());
}
