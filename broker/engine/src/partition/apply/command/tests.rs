//! Tests the encoding of partition commands.

use partition_log::{AppendTimeRange, RemoteSegment};
use proptest::prelude::*;
use wire::record::{Compression, RecordBatchBuilder};

use super::*;

#[test]
fn append_matches_golden_bytes() {
    let command = Command::Append {
        time_ms: 0x0102_0304_0506_0708,
        idle_policy: IdleProducerAction::Expire,
        batches: vec![Bytes::from_static(b"ab"), Bytes::from_static(b"c")],
    };
    let golden = [1, 1, 0, 0, 8, 7, 6, 5, 4, 3, 2, 1, 2, 0, 0, 0, 2, 0, 0, 0, b'a', b'b', 1, 0, 0, 0, b'c'];
    assert_eq!(command.encode().as_ref(), golden);
    assert_eq!(Command::decode(&Bytes::copy_from_slice(&golden)), Ok(command));
}

#[test]
fn append_with_checksums_matches_golden_bytes_and_its_crc() {
    let (checksum, batch) = (ContentChecksum::from_bits(0x8403_0201), Bytes::from_static(b"a"));
    let (checksums, batches) = (vec![checksum, None], vec![batch.clone(); 2]);
    let command = Command::AppendWithChecksums { time_ms: 1, bounds_conflicts: false, checksums, batches };
    let mut golden = vec![1, 1, 2, 0, 1, 0, 0, 0, 0, 0, 0, 0, 3, 0, 0, 0];
    golden.extend([8, 0, 0, 0, 1, 2, 3, 0x84, 0, 0, 0, 0, 1, 0, 0, 0, b'a', 1, 0, 0, 0, b'a']);
    assert_eq!(command.encode().as_ref(), golden);
    assert_eq!(Command::decode(&Bytes::from(golden)), Ok(command));
    let too_many = encode_append_with_checksums(1, true, &[checksum; 2_000], &[batch]);
    assert_eq!(too_many.body[..4], [1, 1, 10, 0]);
    assert_eq!(too_many.crc, Some(crc32c::crc32c(&too_many.body)));
    assert_eq!(Command::decode(&too_many.body), Err(CommandDecodeError::Malformed));
}

#[test]
fn append_at_matches_golden_bytes_and_requires_its_offset() {
    let command =
        Command::AppendAt { time_ms: 1, offset: Offset(258), batches: vec![Bytes::from_static(b"ab")] };
    let mut golden = vec![1, 10, 0, 0, 1, 0, 0, 0, 0, 0, 0, 0, 2, 0, 0, 0];
    golden.extend([8, 0, 0, 0, 2, 1, 0, 0, 0, 0, 0, 0, 2, 0, 0, 0, b'a', b'b']);
    assert_eq!(command.encode().as_ref(), golden);
    assert_eq!(Command::decode(&Bytes::from(golden)), Ok(command));
    let without_offset = encode_header(KIND_APPEND_AT, 0, 1, 0, 0).freeze();
    assert_eq!(Command::decode(&without_offset), Err(CommandDecodeError::Malformed));
}

#[test]
fn mirror_commands_match_golden_bytes() {
    let command = Command::SetWriteMode { time_ms: 1, mode: WriteMode::Mirroring, generation: 258 };
    let mut golden = vec![1, 11, 0, 0, 1, 0, 0, 0, 0, 0, 0, 0, 1, 0, 0, 0];
    golden.extend([9, 0, 0, 0, 2, 2, 1, 0, 0, 0, 0, 0, 0]);
    assert_eq!(command.encode().as_ref(), golden);
    assert_eq!(Command::decode(&Bytes::from(golden.clone())), Ok(command));
    golden[20] = 3;
    assert_eq!(Command::decode(&Bytes::from(golden)), Err(CommandDecodeError::Malformed));

    let (offset, log_start, batches) = (Offset(4), Offset(5), vec![Bytes::from_static(b"ab")]);
    let copy = |has_sdk_kinds| Command::Copy {
        time_ms: 1,
        generation: 3,
        offset,
        log_start,
        has_sdk_kinds,
        batches: batches.clone(),
    };
    let mut golden = vec![1, 12, 0, 0, 1, 0, 0, 0, 0, 0, 0, 0, 2, 0, 0, 0, 24, 0, 0, 0];
    golden.extend([3, 0, 0, 0, 0, 0, 0, 0, 4, 0, 0, 0, 0, 0, 0, 0, 5, 0, 0, 0, 0, 0, 0, 0]);
    golden.extend([2, 0, 0, 0, b'a', b'b']);
    for (flags, command) in [(0, copy(false)), (4, copy(true))] {
        golden[2] = flags;
        assert_eq!(command.encode().as_ref(), golden);
        assert_eq!(Command::decode(&Bytes::from(golden.clone())), Ok(command));
    }
}

#[test]
fn tiering_commands_match_golden_bytes_and_reject_other_lengths() {
    let segment = RemoteSegment {
        base: Offset(2),
        next: Offset(3),
        size_bytes: 4,
        max_timestamp: -5,
        append_times: AppendTimeRange { first_ms: 6, last_ms: 7 },
        upload_id: 8,
        index_crc: 9,
    };
    let add = [vec![1], [258, 2, 3, 4, -5, 6, 7, 8].map(i64::to_le_bytes).concat(), vec![9, 0, 0, 0]];
    let discard = TieringChange::DiscardRemoteSegments { revision: 258, log_start: Offset(3) };
    for (change, item) in [
        (TieringChange::AddRemoteSegment { revision: 258, segment }, add.concat()),
        (TieringChange::SetLocalStart(Offset(258)), vec![2, 2, 1, 0, 0, 0, 0, 0, 0]),
        (TieringChange::FenceUploads, vec![3]),
        (discard, vec![4, 2, 1, 0, 0, 0, 0, 0, 0, 3, 0, 0, 0, 0, 0, 0, 0]),
    ] {
        let mut golden: Vec<u8> = vec![1, 13, 0, 0, 1, 0, 0, 0, 0, 0, 0, 0, 1, 0, 0, 0];
        golden.extend([u8::try_from(item.len()).unwrap(), 0, 0, 0]);
        golden.extend_from_slice(&item);
        let command = Command::Tiering { time_ms: 1, change };
        assert_eq!(command.encode().as_ref(), golden);
        assert_eq!(Command::decode(&Bytes::from(golden)), Ok(command));
        for len in (0..80).filter(|len| *len != item.len()) {
            let mut resized = item.clone();
            resized.resize(len, 0);
            let body = encode_item(KIND_TIERING, 1, &resized);
            assert_eq!(Command::decode(&body), Err(CommandDecodeError::Malformed));
        }
    }
}

#[test]
fn keep_idle_producers_flag_is_valid_only_on_append() {
    let command = Command::Append { time_ms: 1, idle_policy: IdleProducerAction::Keep, batches: Vec::new() };
    let golden = [1, 1, 1, 0, 1, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0];
    assert_eq!(command.encode().as_ref(), golden);
    assert_eq!(Command::decode(&Bytes::copy_from_slice(&golden)), Ok(command));
    let mut other = Command::SetLogStart { time_ms: 1, log_start: Offset(1) }.encode().to_vec();
    other[2] = 1;
    assert_eq!(Command::decode(&Bytes::from(other)), Err(CommandDecodeError::Flags(1)));
}

#[test]
fn append_checksum_matches_encoded_body() {
    let batch = |size: usize| {
        let mut builder = RecordBatchBuilder::new(Compression::None);
        builder.push(5, Some(b"key"), Some(&vec![7; size]), &[]);
        builder.build().expect("batch should build")
    };
    let data = encode_append(
        1_700_000_000_000,
        IdleProducerAction::Keep,
        &[batch(100), batch(100_000), Bytes::from_static(b"x")],
    );
    assert_eq!(data.crc, Some(crc32c::crc32c(&data.body)));
}

#[test]
fn set_log_start_matches_golden_bytes() {
    let command = Command::SetLogStart { time_ms: 1, log_start: Offset(258) };
    let golden = [1, 2, 0, 0, 1, 0, 0, 0, 0, 0, 0, 0, 1, 0, 0, 0, 8, 0, 0, 0, 2, 1, 0, 0, 0, 0, 0, 0];
    assert_eq!(command.encode().as_ref(), golden);
    assert_eq!(Command::decode(&Bytes::copy_from_slice(&golden)), Ok(command));
}

#[test]
fn compact_matches_golden_bytes() {
    let target = CompactionBounds { end: Offset(3), tombstone_end: Offset(2) };
    let command = Command::Compact { time_ms: 4, target, completed_by_all: Offset(258) };
    let golden = [
        &[1, 7, 0, 0, 4, 0, 0, 0, 0, 0, 0, 0, 1, 0, 0, 0, 24, 0, 0, 0][..],
        &[3, 0, 0, 0, 0, 0, 0, 0],
        &[2, 0, 0, 0, 0, 0, 0, 0],
        &[2, 1, 0, 0, 0, 0, 0, 0],
    ]
    .concat();
    assert_eq!(command.encode().as_ref(), golden);
    assert_eq!(Command::decode(&Bytes::from(golden)), Ok(command));
}

#[test]
fn expire_internal_keys_matches_golden_bytes() {
    let command = Command::ExpireInternalKeys { time_ms: 1, before_ms: 2 };
    let golden = [1, 9, 0, 0, 1, 0, 0, 0, 0, 0, 0, 0, 1, 0, 0, 0, 8, 0, 0, 0, 2, 0, 0, 0, 0, 0, 0, 0];
    assert_eq!(command.encode().as_ref(), golden);
    assert_eq!(Command::decode(&Bytes::copy_from_slice(&golden)), Ok(command));
}

#[test]
fn expire_producers_matches_golden_bytes() {
    let command = Command::ExpireProducers { time_ms: 1, before_ms: -2 };
    let golden =
        [1, 3, 0, 0, 1, 0, 0, 0, 0, 0, 0, 0, 1, 0, 0, 0, 8, 0, 0, 0, 254, 255, 255, 255, 255, 255, 255, 255];
    assert_eq!(command.encode().as_ref(), golden);
    assert_eq!(Command::decode(&Bytes::copy_from_slice(&golden)), Ok(command));
}

#[test]
fn set_initial_offset_matches_golden_bytes() {
    let command = Command::SetInitialOffset { time_ms: 1, offset: Offset(258) };
    let golden = [1, 5, 0, 0, 1, 0, 0, 0, 0, 0, 0, 0, 1, 0, 0, 0, 8, 0, 0, 0, 2, 1, 0, 0, 0, 0, 0, 0];
    assert_eq!(command.encode().as_ref(), golden);
    assert_eq!(Command::decode(&Bytes::copy_from_slice(&golden)), Ok(command));
}

#[test]
fn adopt_producer_matches_golden_bytes() {
    let command =
        Command::AdoptProducer { time_ms: 1, producer: ProducerId(258), epoch: 3, next_sequence: 4 };
    let mut golden = vec![1, 6, 0, 0, 1, 0, 0, 0, 0, 0, 0, 0, 1, 0, 0, 0, 14, 0, 0, 0];
    golden.extend([2, 1, 0, 0, 0, 0, 0, 0, 3, 0, 4, 0, 0, 0]);
    assert_eq!(command.encode().as_ref(), golden);
    assert_eq!(Command::decode(&Bytes::from(golden)), Ok(command));
}

#[test]
fn queues_command_matches_golden_bytes() {
    let command = Command::Queues { time_ms: 1, changes: Bytes::from_static(b"abc") };
    let golden = [1, 4, 0, 0, 1, 0, 0, 0, 0, 0, 0, 0, 1, 0, 0, 0, 3, 0, 0, 0, b'a', b'b', b'c'];
    assert_eq!(command.encode().as_ref(), golden);
    assert_eq!(Command::decode(&Bytes::copy_from_slice(&golden)), Ok(command));
}

#[test]
fn transactions_command_matches_golden_bytes() {
    let command = Command::Transactions { time_ms: 1, changes: Bytes::from_static(b"abc") };
    let golden = [1, 8, 0, 0, 1, 0, 0, 0, 0, 0, 0, 0, 1, 0, 0, 0, 3, 0, 0, 0, b'a', b'b', b'c'];
    assert_eq!(command.encode().as_ref(), golden);
    assert_eq!(Command::decode(&Bytes::copy_from_slice(&golden)), Ok(command));
}

#[test]
fn oversized_item_count_is_rejected_before_allocation() {
    let mut body =
        Command::Append { time_ms: 0, idle_policy: IdleProducerAction::Expire, batches: Vec::new() }
            .encode()
            .to_vec();
    body[12..16].copy_from_slice(&u32::MAX.to_le_bytes());
    assert!(matches!(Command::decode(&Bytes::from(body)), Err(CommandDecodeError::Truncated { .. })));
}

#[test]
fn newer_version_is_reported_in_error() {
    let mut body = Command::SetLogStart { time_ms: 0, log_start: Offset(1) }.encode().to_vec();
    body[0] = 2;
    assert_eq!(Command::decode(&Bytes::from(body)), Err(CommandDecodeError::Version(2)));
}

proptest! {
    #[test]
    fn decoding_random_bytes_never_panics(body in proptest::collection::vec(any::<u8>(), 0..256)) {
        drop(Command::decode(&Bytes::from(body)));
    }

    #[test]
    fn decoding_corrupt_body_never_panics(at in 0usize..40, value in any::<u8>()) {
        let command = Command::Append {
            time_ms: 7,
            idle_policy: IdleProducerAction::Expire,
            batches: vec![Bytes::from_static(b"0123456789")],
        };
        let mut body = command.encode().to_vec();
        if let Some(byte) = body.get_mut(at) {
            *byte = value;
        }
        drop(Command::decode(&Bytes::from(body)));
    }

    #[test]
    fn append_round_trips(
        time_ms in any::<i64>(),
        batches in proptest::collection::vec(proptest::collection::vec(any::<u8>(), 0..64), 0..8),
    ) {
        let batches = batches.into_iter().map(Bytes::from).collect();
        let command = Command::Append { time_ms, idle_policy: IdleProducerAction::Keep, batches };
        prop_assert_eq!(Command::decode(&command.encode()), Ok(command));
    }
}
