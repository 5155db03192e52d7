//! Tests of the registry state machine.

use std::collections::BTreeMap;
use std::sync::Arc;

use proptest::prelude::*;
use uuid::Uuid;
use wire::api_error::ApiError;

use super::*;

/// A schema whose content is identified by `content`.
pub(crate) fn schema(content: u8, references: &[(&str, u32)]) -> Arc<StoredSchema> {
    let reference = |(subject, version): &(&str, u32)| SchemaReference {
        name: "used".to_owned(),
        subject: (*subject).to_owned(),
        version: *version,
    };
    Arc::new(StoredSchema {
        format: SchemaFormat::Protobuf,
        compressed_text: vec![content],
        references: references.iter().map(reference).collect(),
        guid: Uuid::from_bytes([content; 16]),
        fingerprint: [content; 32],
    })
}

const ASSIGNED: VersionOrigin = VersionOrigin::Client { id: None, version: None };

#[derive(Default)]
struct Fixture {
    registry: SchemaRegistry,
    index: u64,
}

impl Fixture {
    /// Returns the reply, or Confluent's error code.
    fn apply(&mut self, command: SchemaCommand) -> Result<SchemaReply, u32> {
        self.index += 1;
        let before = self.registry.clone();
        let result = self.registry.apply(self.index, &command).map_err(|error| error.kind.confluent_code());
        assert!(result.is_ok() || self.registry == before, "a rejected command must change nothing");
        result
    }

    fn add(
        &mut self,
        subject: &str,
        schema: Arc<StoredSchema>,
        origin: VersionOrigin,
    ) -> Result<(u32, u32), u32> {
        let register =
            RegisterVersion { subject: subject.to_owned(), schema, checked_at: self.index, origin };
        match self.apply(SchemaCommand::Register(register))? {
            SchemaReply::Registered { id, version } => Ok((id, version)),
            other => panic!("unexpected reply {other:?}"),
        }
    }

    fn register(&mut self, subject: &str, content: u8) -> Result<(u32, u32), u32> {
        self.add(subject, schema(content, &[]), ASSIGNED)
    }

    fn delete(&mut self, subject: &str, version: Option<u32>, permanent: bool) -> Result<SchemaReply, u32> {
        let version = version.map(VersionSelector::Number);
        self.apply(SchemaCommand::Delete(DeleteVersions { subject: subject.to_owned(), version, permanent }))
    }

    fn set_mode(
        &mut self,
        subject: Option<&str>,
        mode: RegistryMode,
        force: bool,
    ) -> Result<SchemaReply, u32> {
        let set = RegistrySettings { mode: Some(mode), ..RegistrySettings::default() };
        let subject = subject.map(str::to_owned);
        self.apply(SchemaCommand::Configure(SettingsChange { subject, set, force, ..Default::default() }))
    }
}

#[test]
fn ids_and_version_numbers_are_never_reused() {
    let mut fixture = Fixture::default();
    assert_eq!([fixture.register("a", 1), fixture.register("a", 2)], [Ok((1, 1)), Ok((2, 2))]);
    assert_eq!([fixture.register("a", 1), fixture.register("b", 2)], [Ok((1, 1)), Ok((2, 1))]);
    assert_eq!(fixture.delete("a", Some(1), true), Err(40407));
    assert_eq!(fixture.delete("a", Some(1), false), Ok(SchemaReply::Deleted(vec![1])));
    assert_eq!(fixture.delete("a", Some(1), false), Err(40406));
    assert_eq!(fixture.register("a", 1), Ok((1, 3)), "a soft-deleted schema keeps its id");
    assert_eq!(
        [fixture.delete("a", None, true), fixture.delete("a", Some(9), false)],
        [Err(40405), Err(40402)]
    );
    assert_eq!(fixture.delete("a", None, false), Ok(SchemaReply::Deleted(vec![2, 3])));
    assert_eq!(fixture.delete("a", None, false), Err(40404));
    assert_eq!(fixture.delete("a", None, true), Ok(SchemaReply::Deleted(vec![1, 2, 3])));
    assert_eq!(fixture.delete("a", None, true), Err(40401));
    assert!(fixture.registry.schema(1).is_none() && fixture.registry.schema(2).is_some());
    assert_eq!(fixture.register("a", 1), Ok((3, 4)));
}

#[test]
fn registration_is_stale_after_a_change_to_its_subject_a_reference_or_the_global_settings() {
    type Change = fn(&mut Fixture);
    let changes: [(Change, bool); 4] = [
        (|fixture| _ = fixture.register("a", 7), true),
        (|fixture| _ = fixture.delete("used", None, false), true),
        (|fixture| _ = fixture.set_mode(None, RegistryMode::ReadWrite, false), true),
        (|fixture| _ = fixture.register("unrelated", 7), false),
    ];
    for (change, is_stale) in changes {
        let mut fixture = Fixture::default();
        fixture.register("used", 1).unwrap();
        let (schema, checked_at) = (schema(2, &[("used", 1)]), fixture.index);
        let register = RegisterVersion { subject: "a".to_owned(), schema, checked_at, origin: ASSIGNED };
        change(&mut fixture);
        let reply = fixture.apply(SchemaCommand::Register(register.clone()));
        assert_eq!(reply == Ok(SchemaReply::Stale), is_stale, "{reply:?}");
        assert_eq!(fixture.apply(SchemaCommand::Register(register)), reply, "a retry has the same result");
    }
}

#[test]
fn referenced_version_outlives_the_schemas_that_use_it() {
    let mut fixture = Fixture::default();
    fixture.register("used", 1).unwrap();
    fixture.add("used", schema(2, &[("used", 1)]), ASSIGNED).unwrap();
    fixture.add("user", schema(3, &[("used", 1)]), ASSIGNED).unwrap();
    assert_eq!(fixture.delete("used", None, false), Err(42206));
    fixture.delete("user", None, false).unwrap();
    assert_eq!(fixture.delete("used", Some(1), false), Err(42206), "version 2 uses version 1");
    fixture.delete("used", None, false).unwrap();
    assert_eq!(fixture.delete("used", None, true), Err(42206), "id 3 must stay parsable");
    fixture.delete("user", None, true).unwrap();
    fixture.delete("used", None, true).unwrap();
    assert_eq!(fixture.registry.schema_count(), 0);
}

#[test]
fn modes_restrict_changes() {
    let mut fixture = Fixture::default();
    let import = |id, version| VersionOrigin::Client { id: Some(id), version };
    fixture.register("a", 1).unwrap();
    assert_eq!(fixture.add("a", schema(2, &[]), import(50, None)), Err(42205));
    assert_eq!(fixture.set_mode(None, RegistryMode::Import, false), Err(42205));
    fixture.set_mode(Some("a"), RegistryMode::Import, true).unwrap();
    assert_eq!(fixture.register("a", 2), Err(42205));
    for _ in 0..2 {
        assert_eq!(fixture.add("a", schema(2, &[]), import(50, Some(7))), Ok((50, 7)));
    }
    assert_eq!(fixture.add("a", schema(3, &[]), import(50, None)), Err(42205), "the id is taken");
    assert_eq!(fixture.add("a", schema(3, &[]), import(51, Some(7))), Err(42205), "the version is taken");
    assert_eq!(fixture.add("a", schema(3, &[]), import(ID_MAX, None)), Ok((ID_MAX, 8)));
    assert_eq!(fixture.register("b", 4), Ok((51, 1)), "new ids follow the imported ones");
    fixture.set_mode(None, RegistryMode::ReadOnly, false).unwrap();
    assert_eq!([fixture.register("b", 5), fixture.register("b", 4)], [Err(42205), Ok((51, 1))]);
    assert_eq!(fixture.delete("b", None, false), Err(42205));
    fixture.set_mode(Some("b"), RegistryMode::ReadWrite, false).unwrap();
    assert_eq!(fixture.register("b", 5), Ok((52, 2)));
    fixture.set_mode(None, RegistryMode::ReadOnlyOverride, false).unwrap();
    assert_eq!(fixture.register("b", 6), Err(42205));
}

#[test]
fn full_registry_rejects_schemas_until_some_are_deleted() {
    let mut fixture = Fixture::default();
    let compressed_text = vec![0; REGISTRY_BYTES_MAX / 4];
    let large = |content| {
        Arc::new(StoredSchema { compressed_text: compressed_text.clone(), ..(*schema(content, &[])).clone() })
    };
    for content in 1..=3 {
        fixture.add("a", large(content), ASSIGNED).unwrap();
    }
    assert_eq!(fixture.add("b", large(4), ASSIGNED), Err(42209));
    assert_eq!(fixture.registry.to_parts().len(), 5, "each large schema needs its own part");
    fixture.delete("a", Some(1), false).unwrap();
    fixture.delete("a", Some(1), true).unwrap();
    assert_eq!(fixture.add("b", large(4), ASSIGNED), Ok((4, 1)));
}

#[test]
fn error_kind_survives_the_conversion_to_an_api_error() {
    for kind in SchemaErrorKind::ALL {
        assert_eq!(SchemaErrorKind::from_api_error(&ApiError::from(kind.error("no"))), Some(*kind));
    }
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(64))]

    #[test]
    fn ids_keep_their_meaning_and_indexes_match_a_snapshot(
        steps in proptest::collection::vec((0..5_u8, 0..3_u8, 1..6_u8), 1..60),
    ) {
        let (mut fixture, mut meanings) = (Fixture::default(), BTreeMap::new());
        for (action, subject, number) in steps {
            let subject = subject.to_string();
            match action {
                0 | 1 => {
                    let (id, _) = fixture.register(&subject, number).unwrap();
                    prop_assert_eq!(*meanings.entry(id).or_insert(number), number);
                }
                2 => _ = fixture.delete(&subject, Some(number.into()), false),
                3 => _ = fixture.delete(&subject, Some(number.into()), true),
                _ => _ = fixture.delete(&subject, None, number > 2),
            }
            let mut loaded = SchemaRegistry::default();
            prop_assert!(fixture.registry.to_parts().into_iter().all(|part| loaded.add_part(part)));
            prop_assert_eq!(&loaded, &fixture.registry);
        }
    }
}

#[test]
fn reserved_ids_are_not_assigned() {
    let mut fixture = Fixture::default();
    for last_id in [7, 3] {
        assert_eq!(fixture.apply(SchemaCommand::ReserveIds(last_id)), Ok(SchemaReply::Configured));
    }
    assert_eq!(fixture.register("a", 1), Ok((8, 1)));
}
