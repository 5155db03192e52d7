//! Fuzz target that parses arbitrary bytes as an index, a chunk and a description, and as the name of an object.

#![no_main]
#![expect(clippy::disallowed_types, reason = "`fuzz_target!` can write its input to a file")]

use remote_log::{
    ChunkInfo, RemotePartitionDescription, RemoteTopicDescription, SegmentIndex, SegmentName,
    decode_description,
};

libfuzzer_sys::fuzz_target!(|bytes: &[u8]| {
    let _ = SegmentIndex::decode(bytes);
    // The fuzzer cannot guess the checksum of the frame.
    let framed = disk::framed_file::encode(*b"ALTRRIDX", 1, bytes);
    if let Ok(index) = SegmentIndex::decode(&framed) {
        assert_eq!(index.encode(), framed);
    }
    let _ = ChunkInfo::from_batches(&bytes.to_vec().into());
    let framed = disk::framed_file::encode(*b"ALTRRDSC", 1, bytes);
    let _ = decode_description::<RemoteTopicDescription>("", framed.clone().into(), None);
    let _ = decode_description::<RemotePartitionDescription>("", framed.into(), None);
    let name = String::from_utf8_lossy(bytes);
    let _ = (SegmentName::parse(&name), remote_log::is_segment_object(&name));
});
