//! Goal: cron schedules are bounded, change only by compare-and-set, and have a stable format.

use super::*;
use crate::metadata::command_error::MetadataCommandError;
use crate::metadata::cron::{CronAdvance, CronCommand, CronSettings};

fn cron(number: u128, bytes: usize) -> Cron {
    let settings =
        Arc::new(CronSettings { value: Some(vec![7; bytes - "UTC".len()]), ..CronSettings::default() });
    let (name, id) = (number.to_string(), Uuid::from_u128(number));
    Cron { name, id, version: 1, settings, next_ms: 10, ..Cron::default() }
}

fn put(cron: Cron, expected_next_ms: i64) -> Command {
    Command::Cron(CronCommand::put(cron, expected_next_ms))
}

fn advance(cron: &Cron, to_ms: i64) -> Command {
    let Cron { name, id, version, next_ms: from_ms, .. } = cron.clone();
    let advance =
        CronAdvance { name, id, version, from_ms, to_ms, is_written: true, skipped: 2, skip_reason: None };
    Command::Cron(CronCommand::Advance { advances: vec![advance], time_ms: 11 })
}

// Limit: Cron schedules
#[test]
fn full_cron_table_survives_a_snapshot_and_allows_only_updates_and_deletions() {
    let mut applied = sample_state();
    let index = applied.state.image().version;
    let error = applied.state.apply(index, &put(cron(0, (16 << 10) + 1), 0)).unwrap_err();
    assert!(error.to_string().contains("16384"), "{error}");
    for number in 0..1_000 {
        applied.state.apply(index, &put(cron(number, 16 << 10), 0)).unwrap();
    }
    let mut restored =
        AppliedMetadataState::decode_snapshot(&applied.encode_snapshot().unwrap()).unwrap().state;
    assert!(restored.image() == applied.state.image(), "the restored image differs");
    let error = restored.apply(index, &put(cron(1_000, 3), 0)).unwrap_err();
    assert!(error.to_string().contains("between 1 and 1000"), "{error}");
    let delete = Command::Cron(CronCommand::Delete { name: "2".into(), id: Uuid::from_u128(2) });
    for command in [put(Cron { version: 2, ..cron(1, 3) }, 10), delete, put(cron(1_000, 3), 0)] {
        restored.apply(index, &command).unwrap();
    }
}

#[test]
fn outdated_cron_commands_change_nothing() {
    let (mut cluster, first) = (MetadataFixture::with_brokers(1), cron(1, 3));
    let predecessor = Cron { id: Uuid::nil(), ..first.clone() };
    for command in [
        put(first.clone(), 0),
        advance(&predecessor, 99),
        advance(&first, 20),
        advance(&first, 99),
        put(first.clone(), 0),
        Command::Cron(CronCommand::Delete { name: "1".into(), id: predecessor.id }),
    ] {
        cluster.apply_ok(command);
    }
    let advanced = Cron { next_ms: 20, evaluated_ms: 11, last_ms: Some(10), skipped: 2, ..first.clone() };
    assert_eq!(cluster.state.image().crons.get("1"), Some(&advanced));
    assert!(matches!(cluster.apply(put(predecessor, 0)), Err(MetadataCommandError::CronExists { .. })));
    let raced = cluster.apply(put(Cron { version: 2, ..first }, 10));
    assert!(matches!(raced, Err(MetadataCommandError::CronChanged { .. })));
    let updated = Cron { version: 2, ..advanced.clone() };
    cluster.apply_ok(put(updated.clone(), 20));
    cluster.apply_ok(advance(&advanced, 99));
    assert_eq!(cluster.state.image().crons.get("1"), Some(&updated));
}

#[test]
fn cron_update_keeps_the_ticks_that_precede_it() {
    let (mut cluster, first) = (MetadataFixture::with_brokers(1), cron(1, 3));
    let new = Cron { version: 2, paused: true, set_by: Some("ann".into()), ..cron(1, 4) };
    let update = |cron: &Cron, next_ms_max| Command::Cron(CronCommand::update(cron.clone(), next_ms_max));
    let conflicts = |cluster: &mut MetadataFixture, command| {
        matches!(cluster.apply(command), Err(MetadataCommandError::CronChanged { .. }))
    };
    assert!(conflicts(&mut cluster, update(&new, 20)), "the schedule does not exist");
    cluster.apply_ok(put(first.clone(), 0));
    cluster.apply_ok(advance(&first, 20));
    assert!(conflicts(&mut cluster, update(&new, 19)), "the next tick is too late");
    assert!(conflicts(&mut cluster, update(&Cron { id: Uuid::nil(), ..new.clone() }, 20)));
    cluster.apply_ok(update(&new, 20));
    assert!(conflicts(&mut cluster, update(&new, 20)), "the version is outdated");
    let expected = Cron { next_ms: 20, evaluated_ms: 11, last_ms: Some(10), skipped: 2, ..new.clone() };
    assert_eq!(cluster.state.image().crons.get("1"), Some(&expected));
    assert!(encode_commands(&[update(&new, 20)]).unwrap().ends_with(b"\x01\x14\0\0\0\0\x28\x01\x03ann"));
}

#[test]
fn crons_have_a_stable_format() {
    let mut applied = sample_state();
    let (index, before) = (applied.state.image().version, applied.encode_snapshot().unwrap());
    applied.state.apply(index, &put(cron(1, 4), 0)).unwrap();
    let bytes = applied.encode_snapshot().unwrap();
    assert_eq!(codec::take_part(&mut &bytes[before.len()..]).unwrap().kind, 25);
    let golden = b"\x01\x01\0\0\x03UTC\0\x01\x01\x07\0\0\xfb\x60\xea\0\x14\0\0\0\0";
    assert!(bytes.ends_with(golden), "{:x?}", &bytes[before.len()..]);
    let entry = encode_commands(&[advance(&cron(1, 4), 20)]).unwrap();
    assert!(entry.ends_with(b"\x01\x01\x14\x28\x01\x02\0\x16"), "{entry:?}");
}

#[test]
fn cron_user_has_a_stable_format_and_survives_a_tick_and_a_snapshot() {
    let (mut applied, cron) = (sample_state(), Cron { set_by: Some("ann".into()), ..cron(1, 4) });
    assert!(encode_commands(&[put(cron.clone(), 0)]).unwrap().ends_with(b"\x14\0\0\0\0\0\x03ann"));
    let index = applied.state.image().version;
    for command in [put(cron.clone(), 0), advance(&cron, 20)] {
        applied.state.apply(index, &command).unwrap();
    }
    let bytes = applied.encode_snapshot().unwrap();
    assert!(bytes.ends_with(b"\x01\x011\x03ann"));
    let restored = AppliedMetadataState::decode_snapshot(&bytes).unwrap().state;
    assert_eq!(restored.image().crons.get("1").unwrap().set_by, cron.set_by);
}
