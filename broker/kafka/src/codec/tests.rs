//! Tests that messages round-trip and that untrusted input cannot cause allocations out of proportion to its
//! size.

use bytes::Bytes;
use proptest::prelude::*;

use super::{DecodeError, FetchedRecordBatches, MessageVersion, Reader, WireField, Writer, total_len};

messages! {
    struct TestMessage {
        topics: Option<Vec<Topic>> = ..;
    }

    struct TestTopicPartitions {
        name: String = ..;
        partitions: Vec<i32> = ..;
    }

    struct Topic {
        name: String = ..;
        start: i64 = 5.. => -1;
        records: FetchedRecordBatches = ..;
    }
    tags {
        0 leader: i32 = 10.. => -1;
    }
}

fn version(number: i16, flexible: i16) -> MessageVersion {
    MessageVersion { number, is_flexible: number >= flexible }
}

fn encode(message: &impl WireField, version: MessageVersion) -> Vec<u8> {
    let mut writer = Writer::new(version);
    message.write(&mut writer);
    writer.into_chunks().concat()
}

fn decode<T: WireField>(bytes: &[u8], version: MessageVersion) -> Result<T, DecodeError> {
    T::read(&mut Reader::new(Bytes::copy_from_slice(bytes), version))
}

#[test]
fn fields_are_encoded_only_in_their_declared_versions() {
    let topic = Topic { name: "orders".into(), start: 5, leader: 2, ..Default::default() };
    let full = TestMessage { topics: Some(vec![topic]) };
    let round_trip = |number| {
        let decoded = decode::<TestMessage>(&encode(&full, version(number, 9)), version(number, 9)).unwrap();
        let topic = decoded.topics.unwrap().remove(0);
        (topic.name, topic.start, topic.leader)
    };
    assert_eq!(round_trip(10), ("orders".to_owned(), 5, 2));
    assert_eq!(round_trip(9), ("orders".to_owned(), 5, -1));
    assert_eq!(round_trip(3), ("orders".to_owned(), -1, -1));
}

#[test]
fn large_batches_are_encoded_without_copying() {
    let batch = Bytes::from(vec![7; 100_000]);
    let topic =
        Topic { records: FetchedRecordBatches(vec![batch.clone(), batch.clone()]), ..Default::default() };
    let message = TestMessage { topics: Some(vec![topic]) };
    for number in [8, 9] {
        let mut writer = Writer::new(version(number, 9));
        message.write(&mut writer);
        let chunks = writer.into_chunks();
        assert_eq!(chunks.iter().filter(|chunk| chunk.as_ptr() == batch.as_ptr()).count(), 2);
        assert!(total_len(&chunks) < 200_200, "{}", total_len(&chunks));
    }
}

#[test]
fn invalid_array_count_is_rejected_before_allocation() {
    let with_count = |count: i32| [count.to_be_bytes().as_slice(), &[0; 3]].concat();
    let decode_count = |count| decode::<TestMessage>(&with_count(count), version(4, 9));
    assert_eq!(decode_count(1_000_000_000), Err(DecodeError::Truncated));
    assert_eq!(decode_count(-2), Err(DecodeError::InvalidNumber));
    assert_eq!(decode_count(-1).map(|message| message.topics), Ok(None));
    // A varint length that exceeds the input, and a varint that overflows.
    assert_eq!(decode::<String>(&[0xff, 0xff, 0xff, 0xff, 0x0f], version(9, 9)), Err(DecodeError::Truncated));
    assert_eq!(decode::<String>(&[0xff; 9], version(9, 9)), Err(DecodeError::InvalidNumber));
}

#[test]
fn request_with_too_many_elements_is_rejected() {
    let topics = 1_000_000_i32;
    let mut bytes = topics.to_be_bytes().to_vec();
    bytes.extend((0..topics).flat_map(|_| [0, 1, b'a']));
    assert_eq!(decode::<TestMessage>(&bytes, version(1, 9)), Err(DecodeError::TooManyElements));
}

#[test]
fn overlong_topic_name_cannot_be_multiplied_by_its_partitions() {
    let too_many = Some(DecodeError::TooManyElements);
    for (name_len, partitions, expected) in
        [(249, 99_999, None), (30_000, 10, None), (30_000, 10_000, too_many), (1 << 20, 100, too_many)]
    {
        let topic = TestTopicPartitions { name: "x".repeat(name_len), partitions: vec![0; partitions] };
        let decoded = decode::<TestTopicPartitions>(&encode(&topic, version(9, 9)), version(9, 9));
        assert_eq!(decoded.err(), expected, "{name_len} bytes, {partitions} partitions");
    }
}

proptest! {
    #[test]
    fn string_arrays_round_trip(strings in proptest::collection::vec(".{0,40}", 0..20), is_flexible: bool) {
        let version = MessageVersion { number: 1, is_flexible };
        prop_assert_eq!(decode::<Vec<String>>(&encode(&strings, version), version), Ok(strings));
    }
}
