//! Goal: a recreated topic starts at a higher offset, even after a purge, a snapshot and a clock correction.

use super::*;
use crate::metadata::feature_level::INITIAL_OFFSETS;

/// Creates and purges an indexed topic three times, and returns its initial offsets.
fn initial_offsets(level: u32) -> [u64; 3] {
    let mut applied = sample_state();
    let mut apply = |command: Command| {
        applied.state.apply(applied.state.image().version, &command).unwrap();
        applied = AppliedMetadataState::decode_snapshot(&applied.encode_snapshot().unwrap()).unwrap();
        applied.state.image().topic("locks").map_or(0, |topic| topic.attributes.initial_offset.0)
    };
    apply(Command::RaiseLevel { level });
    [(900, 1), (901, 1_000_000_000), (902, 1)].map(|(number, time_ms)| {
        let mut topic = new_topic(number, "locks", 1, 1);
        topic.overridden.extend(["cleanup_policy=compact", "key_index=true"].map(String::from));
        topic.time_ms = time_ms;
        let (id, offset) = (topic.id, apply(Command::CreateTopic(topic)));
        apply(Command::DeleteTopic { id, time_ms });
        apply(Command::PurgeTopic { id });
        offset
    })
}

#[test]
fn initial_offsets_increase_from_their_feature_level_on() {
    assert_eq!(initial_offsets(INITIAL_OFFSETS - 1), [0; 3]);
    assert_eq!(initial_offsets(INITIAL_OFFSETS), [0, 1_000_000_000_000, 1_000_000_000_000 + (1 << 32)]);
}
