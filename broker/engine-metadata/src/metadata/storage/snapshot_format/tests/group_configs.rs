//! Goal: group settings round-trip through snapshots, have a stable format, and reject stale updates.

use super::*;
use crate::metadata::command::PutGroupConfig;
use crate::metadata::group_config::GroupConfig;
use crate::queue::QueueSettings;

fn delivery_limit(value: &str) -> GroupConfig {
    let (mut config, change) =
        (GroupConfig::new(), ("share.delivery.count.limit".to_owned(), Some(value.to_owned())));
    config.alter(&mut QueueSettings::default(), &[change]).unwrap();
    config
}

fn put(expected: GroupConfig, config: GroupConfig, queue: Option<SerializedQueue>) -> Command {
    Command::PutGroupConfig(Box::new(PutGroupConfig { group: GroupId("x".into()), expected, config, queue }))
}

#[test]
fn group_configs_round_trip_in_a_stable_format() {
    let mut applied = sample_state();
    let (index, before) = (applied.state.image().version, applied.encode_snapshot().unwrap());
    let command = put(GroupConfig::new(), delivery_limit("7"), None);
    applied.state.apply(index, &command).unwrap();
    let bytes = applied.encode_snapshot().unwrap();
    assert_same_state(&AppliedMetadataState::decode_snapshot(&bytes).unwrap(), &applied);
    assert_eq!(codec::take_part(&mut &bytes[before.len()..]).unwrap().kind, 19);
    assert!(bytes.ends_with(b"\x01x\x01\x1ashare.delivery.count.limit\x017"));
    let entry = encode_commands(&[command]).unwrap();
    assert!(entry.ends_with(b"\x2a\x01x\x00\x01\x1ashare.delivery.count.limit\x017\x00"), "{entry:?}");
    applied.state.apply(index, &put(delivery_limit("7"), GroupConfig::new(), None)).unwrap();
    assert_eq!(applied.encode_snapshot().unwrap(), before);
}

#[test]
fn setting_is_not_lost_when_its_queue_is_created_concurrently() {
    let (name, id, settings) = (GroupId("x".into()), QueueId(Uuid::nil()), SecretText("{}".into()));
    let queue = SerializedQueue { name, id, version: 1, created_ms: 0, settings };
    let create = put(GroupConfig::new(), GroupConfig::new(), Some(queue));
    let configure = put(GroupConfig::new(), delivery_limit("7"), None);
    for (first, second) in [(&create, &configure), (&configure, &create)] {
        let mut cluster = MetadataFixture::with_brokers(1);
        let accepted = [first, first, second].map(|command| cluster.apply(command.clone()).is_ok());
        assert_eq!(accepted, [true, true, false]);
    }
}
