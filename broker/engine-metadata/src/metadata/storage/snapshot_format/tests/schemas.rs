//! Goal: the schema registry round-trips through snapshots, and its stored and replicated formats are stable.

use super::*;
use crate::metadata::command::CommandReplies;
use crate::metadata::command_error::MetadataCommandError;
use crate::metadata::feature_level;
use crate::metadata::topic::schema_validation::{RecordPart, SchemaValidation};
use crate::schema::tests::schema;
use crate::schema::{
    CompatibilityLevel, CompatibilityPolicy, DeleteVersions, RegisterVersion, RegistryMode, RegistrySettings,
    SchemaCommand, SchemaErrorKind, SchemaReply, SettingsChange, VersionOrigin, VersionSelector,
};

fn schema_commands() -> Vec<Command> {
    let register = |subject: &str, schema, origin| {
        SchemaCommand::Register(RegisterVersion {
            subject: subject.to_owned(),
            schema,
            checked_at: 250,
            origin,
        })
    };
    let set = RegistrySettings {
        compatibility: Some(CompatibilityLevel::FullTransitive),
        policy: Some(CompatibilityPolicy::Lenient),
        mode: Some(RegistryMode::Import),
    };
    let version = Some(VersionSelector::Number(7));
    let commands = [
        register("a", schema(1, &[]), VersionOrigin::Client { id: None, version: Some(1) }),
        register("b", schema(2, &[("a", 1)]), VersionOrigin::Copy { id: 9, version: 7, deleted: false }),
        SchemaCommand::Delete(DeleteVersions { subject: "b".to_owned(), version, permanent: false }),
        SchemaCommand::Configure(SettingsChange {
            subject: Some("a".to_owned()),
            set,
            force: true,
            ..Default::default()
        }),
    ];
    commands.map(Command::Schema).into()
}

fn digest(bytes: &[u8]) -> (usize, u32) {
    (bytes.len(), crc32c::crc32c(bytes))
}

#[test]
fn registry_round_trips_in_parts_that_follow_the_older_ones() {
    let mut applied = sample_state();
    let before = applied.encode_snapshot().unwrap();
    let index = applied.state.image().version;
    assert!(applied.state.apply_all(index, &schema_commands()).iter().all(Result::is_ok));
    let bytes = applied.encode_snapshot().unwrap();
    assert_same_state(&AppliedMetadataState::decode_snapshot(&bytes).unwrap(), &applied);
    assert_eq!(digest(bytes.strip_prefix(before.as_slice()).unwrap()), GOLDEN_PARTS);
}

#[test]
fn config_flags_survive_a_snapshot_and_have_stable_bytes() {
    let flags = crate::schema::ConfigFlags { normalize: Some(true), validate_fields: None };
    let commands = [Some("a".to_owned()), None].map(|subject| {
        SchemaCommand::ConfigureWithFlags(SettingsChange { subject, ..Default::default() }, flags)
    });
    assert_eq!(codec::encode(codec::FIELD, &commands[1]).unwrap()[12..], [4, 0, 0, 0, 0, 0, 0, 0, 1, 1, 0]);
    let mut applied = sample_state();
    let index = applied.state.image().version;
    assert!(applied.state.apply_all(index, &commands.map(Command::Schema)).iter().all(Result::is_ok));
    let bytes = applied.encode_snapshot().unwrap();
    assert!(bytes.ends_with(&[3, 2, 1, 1, b'a', 1, 1, 0, 0, 1, 1, 0]));
    assert_same_state(&AppliedMetadataState::decode_snapshot(&bytes).unwrap(), &applied);
}

#[test]
fn schema_command_reply_and_setting_encodings_are_stable() {
    let bytes = encode_commands(&schema_commands()).unwrap();
    assert_eq!(decode_commands(&bytes).unwrap(), schema_commands());
    let replies =
        [SchemaReply::Registered { id: 9, version: 7 }, SchemaReply::Stale, SchemaReply::Deleted(vec![7])];
    let replies =
        replies.into_iter().chain([SchemaReply::Configured]).map(|reply| Ok(CommandReply::Schema(reply)));
    let errors =
        SchemaErrorKind::ALL.iter().map(|kind| MetadataCommandError::Schema(kind.error(format!("{kind:?}"))));
    let replies = CommandReplies { index: 1, results: replies.chain(errors.map(Err)).collect() };
    let setting = TopicSetting::SchemaValidation(RecordPart::Value, SchemaValidation::Full);
    let (replies, setting) =
        (codec::encode(codec::RESPONSE, &replies), codec::encode(codec::FIELD, &setting));
    assert_eq!([digest(&bytes), digest(&replies.unwrap()), digest(&setting.unwrap())], GOLDEN_MESSAGES);
}

#[test]
fn unclean_recovery_skips_schema_ids_once_the_cluster_has_a_registry() {
    let mut cluster = MetadataFixture::with_brokers(1);
    cluster.apply_ok(Command::SkipIds { count: 5 });
    assert!(
        cluster.state.image().schemas.to_parts().is_empty(),
        "older brokers must be able to read the snapshot"
    );
    cluster.apply_ok(Command::RaiseLevel { level: feature_level::SCHEMAS });
    cluster.apply_ok(Command::SkipIds { count: 5 });
    let registered = cluster.apply(schema_commands().remove(0)).unwrap();
    assert_eq!(registered, CommandReply::Schema(SchemaReply::Registered { id: 100_001, version: 1 }));
}

const GOLDEN_PARTS: (usize, u32) = (187, 496_807_995);
const GOLDEN_MESSAGES: [(usize, u32); 3] = [(167, 2_312_564_022), (354, 2_344_912_467), (15, 156_996_142)];
