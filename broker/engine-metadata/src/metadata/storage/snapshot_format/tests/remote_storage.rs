//! Goal: the state machine enforces the rules of tiered storage, and stores its state in a stable format.

use super::*;
use crate::metadata::remote_storage::{RemoteLocation, RemoteStorageCommand};
use crate::metadata::topic::config::parse_setting;

const ID: TopicId = TopicId(Uuid::from_u128(900));
const ENABLE: &str = "remote_storage_enable=true";
const DISABLE: &str = "remote_storage_enable=false kafka/remote.log.delete.on.disable=TRUE";

fn set_location(url: &str, marker: u64) -> Command {
    Command::RemoteStorage(RemoteStorageCommand::SetLocation(RemoteLocation { url: url.to_owned(), marker }))
}

fn add_key(key: &str, known_keys: u64) -> Command {
    Command::RemoteStorage(RemoteStorageCommand::AddKey { key: SecretText(key.to_owned()), known_keys })
}

/// Builds a change from `key=value` pairs, which are settings, labels or the protection.
fn change(pairs: &str) -> Command {
    let (mut set, mut attributes) = (Vec::new(), TopicAttributesChange::default());
    for (key, value) in pairs.split(' ').filter_map(|pair| pair.split_once('=')) {
        match key {
            "protected" => attributes.protected = value.parse().ok(),
            _ if key.contains('/') => _ = attributes.labels.insert(key.to_owned(), Some(value.to_owned())),
            _ => set.push(parse_setting(key, value).unwrap()),
        }
    }
    Command::ChangeTopic(ChangeTopic { id: ID, set, reset: Vec::new(), attributes })
}

fn cluster_after(changes: &[&str]) -> MetadataFixture {
    let mut cluster = MetadataFixture::with_brokers(1);
    cluster.apply_ok(Command::CreateTopic(new_topic(900, "t", 1, 1)));
    assert!(cluster.apply_err(change(ENABLE)).to_string().contains("no remote storage"));
    cluster.apply_ok(set_location("s3://a", 1));
    for pairs in changes {
        cluster.apply_ok(change(pairs));
    }
    cluster
}

#[test]
fn conflicting_changes_are_rejected_in_either_order() {
    for (other, expected) in [
        ("cleanup_policy=compact,delete", "compacted"),
        ("retention_ms=5 kafka/local.retention.ms=6", "cannot exceed retention_ms (5)"),
        ("retention_bytes=5 kafka/local.retention.bytes=-1", "cannot exceed retention_bytes (5)"),
        (
            "kafka/remote.log.copy.disable=true kafka/local.retention.bytes=0",
            "equal to retention_bytes (none)",
        ),
        ("kafka/local.retention.ms=soon", "expected a duration"),
    ] {
        for (first, second) in [(ENABLE, other), (other, ENABLE)] {
            let error = cluster_after(&[first]).apply_err(change(second)).to_string();
            assert!(error.contains(expected), "{first}, then {second}: {error}");
        }
    }
    cluster_after(&[ENABLE, "cleanup_policy=none"]);
    cluster_after(&[ENABLE, "kafka/remote.log.copy.disable=true retention_ms=5 kafka/local.retention.ms=5"]);
}

#[test]
fn switching_off_needs_confirmation_and_no_protection() {
    let policy = |cluster: &MetadataFixture| cluster.state.image().topic("t").unwrap().tiering();
    let mut cluster = cluster_after(&["kafka/remote.storage.enable=true retention_bytes=9"]);
    assert_eq!((policy(&cluster).enabled, policy(&cluster).epoch), (false, 0));
    cluster.apply_ok(change("remote_storage_enable=true protected=true"));
    let before = cluster.state.image().clone();
    cluster.apply_ok(change("kafka/local.retention.ms=0"));
    assert_eq!(cluster.state.image().groups_changed_since(&before).len(), 1);
    assert_eq!(
        (policy(&cluster).local_retention_ms, policy(&cluster).local_retention_bytes),
        (Some(0), Some(9))
    );
    assert!(cluster.apply_err(change(DISABLE)).to_string().contains("is protected"));
    cluster.apply_ok(change("protected=false"));
    assert!(
        cluster.apply_err(change("remote_storage_enable=false")).to_string().contains("delete_on_disable")
    );
    cluster.apply_ok(change(DISABLE));
    assert_eq!((policy(&cluster).enabled, policy(&cluster).epoch), (false, 2));
}

#[test]
fn only_a_purge_lists_a_topic_that_was_ever_tiered() {
    for (changes, expected) in [(vec![], 0), (vec![ENABLE], 1), (vec![ENABLE, DISABLE], 1)] {
        let mut cluster = cluster_after(&changes);
        cluster.apply_ok(Command::DeleteTopic { id: ID, time_ms: 9 });
        assert!(cluster.state.image().remote_storage.purged_topics.is_empty());
        cluster.apply_ok(Command::PurgeTopic { id: ID });
        assert_eq!(cluster.state.image().remote_storage.purged_topics.len(), expected, "{changes:?}");
        cluster.apply_ok(Command::RemoteStorage(RemoteStorageCommand::CompletePurge(vec![ID])));
        assert!(cluster.state.image().remote_storage.purged_topics.is_empty());
    }
}

#[test]
fn marker_is_fixed_while_a_tiered_topic_can_be_undeleted() {
    let mut cluster = cluster_after(&[ENABLE]);
    cluster.apply_ok(Command::DeleteTopic { id: ID, time_ms: 9 });
    cluster.apply_ok(set_location("s3://a", 2));
    cluster.apply_err(set_location("s3://b", 2));
    cluster.apply_ok(set_location("s3://b", 1));
    cluster.apply_ok(Command::PurgeTopic { id: ID });
    cluster.apply_ok(set_location("s3://c", 3));
}

#[test]
fn state_round_trips_in_a_stable_format_and_hides_its_keys() {
    let mut applied = sample_state();
    let index = applied.state.image().version;
    let commands = [
        Command::CreateTopic(new_topic(900, "tiered", 1, 1)),
        set_location("u", 7),
        change(ENABLE),
        add_key("planted", 0),
        add_key("concurrent", 0),
        add_key("new", 1),
    ];
    assert!(applied.state.apply_all(index, &commands).iter().all(Result::is_ok));
    let bytes = applied.encode_snapshot().unwrap();
    let decoded = AppliedMetadataState::decode_snapshot(&bytes).unwrap();
    assert_same_state(&decoded, &applied);
    assert!(decoded.state.image().topic("tiered").unwrap().is_tiered());
    assert!(bytes.ends_with(b"\x01\x01u\x07\x02\x03new\x07planted\x00"));
    assert!(!format!("{commands:?} {decoded:?}").contains("planted"));

    let complete = Command::RemoteStorage(RemoteStorageCommand::CompletePurge(Vec::new()));
    let entry = encode_commands(&[set_location("u", 7), add_key("k", 1), complete]).unwrap();
    assert!(entry.ends_with(b"\x2d\x00\x01u\x07\x2d\x01\x01k\x01\x2d\x02\x00"), "{entry:?}");
}
