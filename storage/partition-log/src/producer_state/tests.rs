//! Tests of the producer table.

use super::*;

#[test]
fn adopt_sets_next_sequence_only_for_unknown_producers() {
    let mut state = ProducerStateTable::default();
    let producer = (stamp(0, 0, 0).id, 0);
    state.adopt(producer, 7, Offset(40), 1);
    assert_eq!(state.check(&stamp(0, 7, 9), None), SequenceCheckResult::Append);
    assert_eq!(
        state.check(&stamp(0, 6, 6), None),
        SequenceCheckResult::OutOfOrder { expected: 7 },
        "the batch should not be treated as a duplicate"
    );
    state.record(&stamp(0, 7, 9), None, Offset(40), 2);
    state.adopt(producer, 3, Offset(43), 3);
    assert_eq!(state.check(&stamp(0, 10, 10), None), SequenceCheckResult::Append);
    state = ProducerStateTable::default();
    state.adopt(producer, 0, Offset(0), 1);
    assert_eq!(state.check(&stamp(0, 0, 0), None), SequenceCheckResult::Append);
}

fn stamp(epoch: u16, first_sequence: u32, last_sequence: u32) -> ProducerStamp {
    ProducerStamp { id: ProducerId(7), epoch, first_sequence, last_sequence }
}

/// A producer that wrote batches of two records, sequences 0–1, 2–3, …, at offsets 100, 102, ….
fn state_with_batches(batches: u32) -> ProducerStateTable {
    let mut state = ProducerStateTable::default();
    for n in 0..batches {
        let stamp = stamp(3, 2 * n, 2 * n + 1);
        assert_eq!(state.check(&stamp, None), SequenceCheckResult::Append);
        state.record(&stamp, None, Offset(100 + u64::from(2 * n)), i64::from(n));
    }
    state
}

#[test]
fn unknown_producer_must_start_at_sequence_zero() {
    let state = ProducerStateTable::default();
    assert_eq!(state.check(&stamp(0, 0, 4), None), SequenceCheckResult::Append);
    assert_eq!(state.check(&stamp(9, 0, 4), None), SequenceCheckResult::Append);
    assert_eq!(state.check(&stamp(0, 1, 4), None), SequenceCheckResult::UnknownProducer);
}

#[test]
fn only_tracked_batches_are_detected_as_duplicates() {
    let state = state_with_batches(18);
    for n in 2..18 {
        let base_offset = Offset(100 + u64::from(2 * n));
        assert_eq!(
            state.check(&stamp(3, 2 * n, 2 * n + 1), None),
            SequenceCheckResult::Duplicate { base_offset }
        );
    }
    assert_eq!(state.check(&stamp(3, 2, 3), None), SequenceCheckResult::OutOfOrder { expected: 36 });
    assert_eq!(state.check(&stamp(3, 34, 34), None), SequenceCheckResult::OutOfOrder { expected: 36 });
}

#[test]
fn different_content_closes_the_epoch_but_retries_are_still_recognized() {
    let [stored, other] = [u32::MAX, 1 << 31].map(ContentChecksum::from_bits);
    let duplicate = |offset| SequenceCheckResult::Duplicate { base_offset: Offset(offset) };
    let mut state = state_with_batches(1);
    state.record(&stamp(3, 2, 3), stored, Offset(102), 1);
    assert_eq!(state.check(&stamp(3, 0, 1), other), duplicate(100), "stored without a checksum");
    assert_eq!(state.check(&stamp(3, 2, 3), None), duplicate(102), "retried without a checksum");
    for reused in [stamp(3, 2, 3), stamp(3, 0, 3)] {
        assert_eq!(state.check(&reused, other), SequenceCheckResult::Conflict);
    }
    state.record_conflict(ProducerId(7));
    assert_eq!(state.check(&stamp(3, 4, 4), other), SequenceCheckResult::Conflict);
    assert_eq!(state.check(&stamp(3, 2, 3), stored), duplicate(102));
    for next in [stamp(4, 0, 0), stamp(4, 1, 1)] {
        assert_eq!(state.check(&next, other), SequenceCheckResult::Append);
        state.record(&next, other, Offset(104), 2);
    }
}

#[test]
fn internal_key_stores_each_source_record_once() {
    let source = |number, checksum| key(number, ProducerStamp::INTERNAL_KEY_EPOCH, checksum, checksum);
    let duplicate = |offset| SequenceCheckResult::Duplicate { base_offset: Offset(offset) };
    let mut state = ProducerStateTable::default();
    let client = key(0, ProducerStamp::CHECKSUM_KEY_EPOCH, 5, 5);
    for (offset, stamp) in (0..).zip([client, source(0, 8), source(0, 9), source(1, 0)]) {
        assert_eq!(state.check(&stamp, None), SequenceCheckResult::Append);
        state.record(&stamp, None, Offset(offset), 1);
    }
    let retries = [source(0, 8), source(0, 9), source(0, 0), source(1, 8)];
    assert_eq!(retries.map(|retry| state.check(&retry, None)), [1, 2, 1, 3].map(duplicate));
    assert_eq!(state.count(ProducerKind::InternalKey), 2);
}

#[test]
fn a_late_retry_or_a_gap_is_no_rewind() {
    let state = state_with_batches(18);
    for (first, created_ms, expected) in
        [(0, 0, false), (2, 99, false), (37, 99, false), (0, 99, true), (33, 0, true)]
    {
        assert_eq!(
            state.is_rewound(&stamp(3, first, first), created_ms),
            expected,
            "{first} at {created_ms}"
        );
    }
}

#[test]
fn sequence_gap_is_out_of_order() {
    assert_eq!(
        state_with_batches(2).check(&stamp(3, 5, 5), None),
        SequenceCheckResult::OutOfOrder { expected: 4 }
    );
    assert_eq!(state_with_batches(2).check(&stamp(3, 4, 4), None), SequenceCheckResult::Append);
}

#[test]
fn older_epoch_is_fenced_and_newer_epoch_starts_at_zero() {
    let mut state = state_with_batches(2);
    assert_eq!(state.check(&stamp(2, 4, 4), None), SequenceCheckResult::Fenced { current: 3 });
    assert_eq!(state.check(&stamp(4, 4, 4), None), SequenceCheckResult::OutOfOrder { expected: 0 });
    assert_eq!(state.check(&stamp(4, 0, 1), None), SequenceCheckResult::Append);
    state.record(&stamp(4, 0, 1), None, Offset(200), 9);
    // In a new epoch, a sequence of the old epoch is not a duplicate.
    assert_eq!(state.check(&stamp(4, 2, 3), None), SequenceCheckResult::Append);
    assert_eq!(state.check(&stamp(3, 2, 3), None), SequenceCheckResult::Fenced { current: 4 });
}

#[test]
fn sequences_wrap_at_i32_max() {
    let mut state = ProducerStateTable::default();
    state.record(&stamp(0, SEQUENCE_MAX - 1, SEQUENCE_MAX), None, Offset(1), 0);
    assert_eq!(state.check(&stamp(0, 0, 3), None), SequenceCheckResult::Append);
    let mut state = ProducerStateTable::default();
    state.record(&stamp(0, SEQUENCE_MAX, 1), None, Offset(1), 0);
    assert_eq!(state.check(&stamp(0, 2, 3), None), SequenceCheckResult::Append);
    assert_eq!(state.check(&stamp(0, 0, 3), None), SequenceCheckResult::OutOfOrder { expected: 2 });
}

#[test]
fn idle_producers_expire() {
    let mut state = state_with_batches(3);
    state.expire(2);
    assert_eq!(state.len(), 1);
    state.expire(3);
    assert!(state.is_empty());
}

#[test]
fn entries_are_compact_and_clones_share_unchanged_chunks() {
    assert_eq!(size_of::<(u64, ProducerEntry)>(), 48);
    let mut state = ProducerStateTable::default();
    let stamp_for = |id| ProducerStamp { id: ProducerId(id), ..stamp(0, 0, 0) };
    for id in 0..10 * IDS_PER_CHUNK {
        state.record(&stamp_for(id), None, Offset(id), 5);
    }
    let copy = state.clone();
    state.record(&stamp_for(3 * IDS_PER_CHUNK), None, Offset(9), 6);
    let shared = |(original, cloned): (&Arc<ProducerEntryChunk>, &Arc<ProducerEntryChunk>)| {
        Arc::ptr_eq(original, cloned)
    };
    let pairs = state.chunks.values().zip(copy.chunks.values());
    assert_eq!(pairs.map(shared).filter(|shared| !shared).count(), 1);
    assert_eq!((copy.oldest_ms(), copy.len()), (Some(5), state.len()));
    state.expire(6);
    assert_eq!((state.len(), copy.len()), (1, usize::try_from(10 * IDS_PER_CHUNK).unwrap()));
}

#[test]
fn producer_limit_evicts_only_the_longest_idle() {
    let mut state = ProducerStateTable::default();
    let limit = u64::try_from(PRODUCERS_MAX).unwrap();
    for id in 0..=limit {
        let stamp = ProducerStamp { id: ProducerId(id), ..stamp(0, 0, 0) };
        state.record(&stamp, None, Offset(id), 5);
    }
    assert_eq!(state.len(), PRODUCERS_MAX + 1 - PRODUCERS_MAX / 16);
    assert_eq!(state.iter().next().unwrap().0, ProducerId(limit / 16));
}

fn key(number: u64, epoch: u16, first_sequence: u32, last_sequence: u32) -> ProducerStamp {
    let id = ProducerId(ProducerStamp::FIRST_KEY_ID + number);
    ProducerStamp { id, epoch, first_sequence, last_sequence }
}

#[test]
fn internal_keys_do_not_evict_clients() {
    let mut state = ProducerStateTable::default();
    let clients = [stamp(1, 0, 0), key(0, 0, 0, 0), key(1, ProducerStamp::CHECKSUM_KEY_EPOCH, 9, 9)];
    clients.iter().for_each(|client| state.record(client, None, Offset(3), 1));
    for number in (2..).take(PRODUCERS_MAX + 1) {
        state.record(&key(number, ProducerStamp::INTERNAL_KEY_EPOCH, 0, 0), None, Offset(number), 2);
    }
    assert_eq!(state.count(ProducerKind::InternalKey), PRODUCERS_MAX + 1 - PRODUCERS_MAX / 16);
    let mut restored = ProducerStateTable::default();
    state.iter().for_each(|(id, entry)| restored.push(id, entry.clone()));
    assert!(restored == state, "the restored state should count the same internal keys");
    assert_eq!(state.oldest_internal_ms(), Some(2));
    state.expire_internal(3);
    assert_eq!((state.len(), state.count(ProducerKind::InternalKey)), (clients.len(), 0));
    for client in clients {
        assert_eq!(state.check(&client, None), SequenceCheckResult::Duplicate { base_offset: Offset(3) });
    }
}

#[test]
fn idempotency_key_matches_by_checksum_and_across_feature_levels() {
    let (internal, checksum) = (ProducerStamp::INTERNAL_KEY_EPOCH, ProducerStamp::CHECKSUM_KEY_EPOCH);
    let retry = |first: ProducerStamp, second: ProducerStamp| {
        let mut state = ProducerStateTable::default();
        assert_eq!(state.check(&first, None), SequenceCheckResult::Append);
        state.record(&first, None, Offset(5), 1);
        state.check(&second, None)
    };
    let (old, new) = (key(0, 0, 0, 1), key(0, checksum, SEQUENCE_MAX, 0));
    let internal_key = key(0, internal, 0, 1);
    for (first, second) in [(new, new), (old, new), (new, old), (old, internal_key), (internal_key, old)] {
        assert_eq!(retry(first, second), SequenceCheckResult::Duplicate { base_offset: Offset(5) });
    }
    let others =
        [key(0, checksum, 1, 2), key(0, checksum, SEQUENCE_MAX, 1), key(0, 0, 0, 0), key(0, 0, 7, 8)];
    for other in others {
        assert_eq!(retry(new, other), SequenceCheckResult::OutOfOrder { expected: 0 }, "{other:?}");
    }
}

#[test]
fn sdks_evict_only_entries_of_the_same_kind() {
    let kinds = [
        ProducerKind::Application,
        ProducerKind::HexadecimalKey,
        ProducerKind::GeneratedKey,
        ProducerKind::HttpProducer,
    ];
    for flooded in &kinds[1..] {
        let mut state = ProducerStateTable::default();
        let oldest = kinds.map(|kind| key(kind as u64, kind.epoch(), 9, 9));
        oldest.iter().for_each(|stamp| state.record(stamp, None, Offset(3), 1));
        for number in (10..).take(PRODUCERS_MAX) {
            state.record(&key(number, flooded.epoch(), 0, 0), None, Offset(number), 2);
        }
        let is_evicted = oldest.map(|stamp| state.check(&stamp, None) == SequenceCheckResult::Append);
        assert_eq!(is_evicted, kinds.map(|kind| kind == *flooded));
    }
}

#[test]
fn retry_is_a_duplicate_although_its_key_has_become_another_kind() {
    let epochs = [ProducerKind::Application, ProducerKind::HexadecimalKey, ProducerKind::GeneratedKey]
        .map(ProducerKind::epoch);
    for first in epochs {
        let mut state = ProducerStateTable::default();
        state.record(&key(0, first, 9, 9), None, Offset(3), 1);
        for second in epochs {
            assert_eq!(
                state.check(&key(0, second, 9, 9), None),
                SequenceCheckResult::Duplicate { base_offset: Offset(3) }
            );
            assert_eq!(
                state.check(&key(0, second, 8, 8), None),
                SequenceCheckResult::OutOfOrder { expected: 0 }
            );
        }
    }
}

#[test]
fn http_producer_keeps_only_its_newest_request() {
    let request =
        |number: u16, checksum| key(0, ProducerKind::HttpProducer.epoch() + number, checksum, checksum);
    let mut state = ProducerStateTable::default();
    for sequence in [4, 5, 9] {
        assert_eq!(state.check(&request(sequence, 3), None), SequenceCheckResult::Append);
        state.record(&request(sequence, 3), None, Offset(sequence.into()), 1);
    }
    assert_eq!(state.iter().map(|(_, entry)| entry.batches.len()).collect::<Vec<_>>(), [1]);
    assert_eq!(state.check(&request(9, 3), None), SequenceCheckResult::Duplicate { base_offset: Offset(9) });
    for other in [request(9, 2), request(8, 4), request(5, 3)] {
        assert_eq!(state.check(&other, None), SequenceCheckResult::OutOfOrder { expected: 0 });
    }
}

#[test]
fn kinds_survive_a_restart() {
    let mut state = crate::state_snapshot::LogStateSnapshot::default();
    let epoch = ProducerKind::HexadecimalKey.epoch();
    state.producers.record(&key(0, epoch, 9, 9), None, Offset(0), 1);
    state.producers.record_as(ProducerKind::Application, &key(1, epoch, 9, 9), None, Offset(0), 1);
    assert_eq!(
        crate::state_snapshot::LogStateSnapshot::decode(&state.encode()).unwrap().producers,
        state.producers
    );
}
