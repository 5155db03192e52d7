//! The names of objects, relative to the URL of the remote storage.
//!
//! The parsers accept only the exact names that a broker writes, because cleanup deletes what they accept.

use std::fmt;

use partition_log::{RemoteSegment, RemoteSegmentList};
use wire::ids::{Offset, TopicId};

const INDEX_FILE: &str = "index";

/// Identifies one upload of an offset range. `Display` gives the name of its directory.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct SegmentName {
    /// The first offset of the range.
    pub base: Offset,
    /// The offset after the range.
    pub next: Offset,
    /// Distinguishes the uploads of one range.
    pub upload_id: u64,
}

impl SegmentName {
    /// Parses the name of a subdirectory of a partition's directory.
    #[must_use]
    pub fn parse(dir_name: &str) -> Option<Self> {
        let mut fields = dir_name.split('-');
        let mut field = |radix| u64::from_str_radix(fields.next()?, radix).ok();
        let name = Self { base: Offset(field(10)?), next: Offset(field(10)?), upload_id: field(16)? };
        (name.to_string() == dir_name).then_some(name)
    }

    /// Returns true if the list has this upload.
    #[must_use]
    pub fn is_in(&self, list: &RemoteSegmentList) -> bool {
        list.find(self.base).is_some_and(|segment| Self::from(segment) == *self)
    }

    /// Returns the directory of the segment's objects.
    #[must_use]
    pub fn dir(&self, partition_dir: &str) -> String {
        format!("{partition_dir}/{self}")
    }

    /// Returns the name of the segment's index.
    #[must_use]
    pub fn index_object(&self, partition_dir: &str) -> String {
        format!("{partition_dir}/{self}/{INDEX_FILE}")
    }

    /// Returns the name of the chunk at this position in the index.
    #[must_use]
    pub fn chunk_object(&self, partition_dir: &str, chunk: usize) -> String {
        format!("{partition_dir}/{self}/{}", chunk_file(chunk))
    }
}

impl From<&RemoteSegment> for SegmentName {
    fn from(segment: &RemoteSegment) -> Self {
        Self { base: segment.base, next: segment.next, upload_id: segment.upload_id }
    }
}

impl fmt::Display for SegmentName {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:020}-{:020}-{:016x}", self.base.0, self.next.0, self.upload_id)
    }
}

/// Returns the directory of the cluster's keys. Each object in it is a key file that is sealed with a root key.
#[must_use]
pub fn keys_dir(cluster: impl fmt::Display) -> String {
    format!("{cluster}/keys")
}

/// Returns the directory of a topic's objects. `cluster` is the cluster ID.
#[must_use]
pub fn topic_dir(cluster: impl fmt::Display, topic: TopicId) -> String {
    format!("{cluster}/{topic}")
}

/// Returns the directory of a partition's objects.
#[must_use]
pub fn partition_dir(cluster: impl fmt::Display, topic: TopicId, partition: u32) -> String {
    format!("{}/{partition}", topic_dir(cluster, topic))
}

/// Returns true if a name within a segment's directory is that of a chunk or of the index.
#[must_use]
pub fn is_segment_object(file_name: &str) -> bool {
    file_name == INDEX_FILE || file_name.parse().is_ok_and(|chunk| chunk_file(chunk) == file_name)
}

fn chunk_file(chunk: usize) -> String {
    format!("{chunk:06}")
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    const DIR: &str = "00000000000000000007-00000000000000000300-0000000000000abc";

    #[test]
    fn names_match_golden_text() {
        let partition = partition_dir("cluster", TopicId(uuid::Uuid::from_u128(0x70)), 3);
        assert_eq!(partition, "cluster/00000000-0000-0000-0000-000000000070/3");
        let name = SegmentName { base: Offset(7), next: Offset(300), upload_id: 0xabc };
        assert_eq!(name.chunk_object("p", 12), format!("p/{DIR}/000012"));
        assert_eq!(name.index_object("p"), format!("p/{DIR}/index"));
    }

    #[test]
    fn similar_names_are_rejected() {
        for dir in [&DIR[1..], &DIR.to_uppercase(), &format!("{DIR}-copy"), &DIR.replacen('0', "+", 1), ""] {
            assert_eq!(SegmentName::parse(dir), None, "{dir}");
        }
        for file in ["12", "+00012", "0000012", "000012.bak", "copy/index", "../index", ""] {
            assert!(!is_segment_object(file), "{file}");
        }
    }

    proptest! {
        #[test]
        fn written_names_are_accepted(base: u64, next: u64, upload_id: u64, chunk in 0..2_000_000_usize) {
            let name = SegmentName { base: Offset(base), next: Offset(next), upload_id };
            prop_assert_eq!(SegmentName::parse(&name.to_string()), Some(name));
            prop_assert!(is_segment_object(&chunk_file(chunk)));
        }
    }
}
