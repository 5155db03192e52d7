//! Tests that messages round-trip and that untrusted input cannot cause allocations out of proportion to its
//! size.

use bytes::Bytes;
use proptest::prelude::*;

use super::{Field, Malformed, Reader, Records, Version, Writer, length_of};

messages! {
    struct Answer {
        topics: Option<Vec<Topic>> = ..;
    }

    struct Topic {
        name: String = ..;
        start: i64 = 5.. => -1;
        records: Records = ..;
    }
    tags {
        0 leader: i32 = 10.. => -1;
    }
}

fn version(number: i16, flexible: i16) -> Version {
    Version { number, is_flexible: number >= flexible }
}

fn written(message: &impl Field, version: Version) -> Vec<u8> {
    let mut writer = Writer::new(version);
    message.write(&mut writer);
    writer.done().concat()
}

fn read<T: Field>(bytes: &[u8], version: Version) -> Result<T, Malformed> {
    T::read(&mut Reader::new(Bytes::copy_from_slice(bytes), version))
}

#[test]
fn a_field_that_a_version_lacks_is_left_out_and_a_tagged_one_travels_when_it_says_something() {
    let topic = Topic { name: "orders".into(), start: 5, leader: 2, ..Default::default() };
    let full = Answer { topics: Some(vec![topic]) };
    let told = |number| {
        let again = read::<Answer>(&written(&full, version(number, 9)), version(number, 9)).unwrap();
        let topic = again.topics.unwrap().remove(0);
        (topic.name, topic.start, topic.leader)
    };
    assert_eq!(told(10), ("orders".to_owned(), 5, 2));
    assert_eq!(told(9), ("orders".to_owned(), 5, -1));
    assert_eq!(told(3), ("orders".to_owned(), -1, -1));
}

#[test]
fn large_batches_are_passed_on_and_not_copied() {
    let batch = Bytes::from(vec![7; 100_000]);
    let topic = Topic { records: Records(vec![batch.clone(), batch.clone()]), ..Default::default() };
    let answer = Answer { topics: Some(vec![topic]) };
    for number in [8, 9] {
        let mut writer = Writer::new(version(number, 9));
        answer.write(&mut writer);
        let pieces = writer.done();
        assert_eq!(pieces.iter().filter(|piece| piece.as_ptr() == batch.as_ptr()).count(), 2);
        assert!(length_of(&pieces) < 200_200, "{}", length_of(&pieces));
    }
}

#[test]
fn a_count_without_elements_is_refused_before_any_room_is_made() {
    let asked = |count: i32| [count.to_be_bytes().as_slice(), &[0; 3]].concat();
    let refused = |count| read::<Answer>(&asked(count), version(4, 9));
    assert_eq!(refused(1_000_000_000), Err(Malformed::Short));
    assert_eq!(refused(-2), Err(Malformed::Number));
    assert_eq!(refused(-1).map(|answer| answer.topics), Ok(None));
    // A varint length that exceeds the input, and a varint that overflows.
    assert_eq!(read::<String>(&[0xff, 0xff, 0xff, 0xff, 0x0f], version(9, 9)), Err(Malformed::Short));
    assert_eq!(read::<String>(&[0xff; 9], version(9, 9)), Err(Malformed::Number));
}

#[test]
fn a_million_topics_in_a_request_are_too_many() {
    let topics = 1_000_000_i32;
    let mut bytes = topics.to_be_bytes().to_vec();
    bytes.extend((0..topics).flat_map(|_| [0, 1, b'a']));
    assert_eq!(read::<Answer>(&bytes, version(1, 9)), Err(Malformed::Elements));
}

proptest! {
    #[test]
    fn texts_and_lists_survive(texts in proptest::collection::vec(".{0,40}", 0..20), is_flexible: bool) {
        let version = Version { number: 1, is_flexible };
        prop_assert_eq!(read::<Vec<String>>(&written(&texts, version), version), Ok(texts));
    }
}
