//! Decodes the consumer protocol embedded in classic group messages, as far as needed to describe a group. It
//! reads version 0 of Kafka's `ConsumerProtocolSubscription` and `ConsumerProtocolAssignment`, which is a
//! prefix of all later versions.

use wire::ids::PartitionIndex;

/// Decodes the topics that a consumer subscribes to. Returns `None` if the bytes are not a consumer
/// subscription.
#[must_use]
pub fn member_topics(metadata: &[u8]) -> Option<Vec<String>> {
    let mut reader = ConsumerProtocolReader(metadata);
    reader.read_version()?;
    (0..reader.read_array_len()?).map(|_| reader.read_string()).collect()
}

/// Decodes the partitions assigned to a consumer, by topic. Returns `None` if the bytes are not a consumer
/// assignment.
#[must_use]
pub fn assigned_partitions(assignment: &[u8]) -> Option<Vec<(String, Vec<PartitionIndex>)>> {
    if assignment.is_empty() {
        return Some(Vec::new());
    }
    let mut reader = ConsumerProtocolReader(assignment);
    reader.read_version()?;
    let topic = |reader: &mut ConsumerProtocolReader<'_>| {
        let topic = reader.read_string()?;
        let partitions =
            (0..reader.read_array_len()?).map(|_| reader.read_i32().and_then(|n| u32::try_from(n).ok()));
        Some((topic, partitions.map(|partition| partition.map(PartitionIndex)).collect::<Option<_>>()?))
    };
    (0..reader.read_array_len()?).map(|_| topic(&mut reader)).collect()
}

struct ConsumerProtocolReader<'a>(&'a [u8]);

impl ConsumerProtocolReader<'_> {
    fn read_bytes<const N: usize>(&mut self) -> Option<[u8; N]> {
        let (bytes, rest) = self.0.split_first_chunk::<N>()?;
        self.0 = rest;
        Some(*bytes)
    }

    fn read_version(&mut self) -> Option<i16> {
        self.read_bytes().map(i16::from_be_bytes).filter(|version| *version >= 0)
    }

    fn read_i32(&mut self) -> Option<i32> {
        self.read_bytes().map(i32::from_be_bytes)
    }

    /// Reads an array length. Lengths above the number of remaining bytes are rejected, so invalid input
    /// fails quickly.
    fn read_array_len(&mut self) -> Option<usize> {
        self.read_i32().and_then(|count| usize::try_from(count).ok()).filter(|count| *count <= self.0.len())
    }

    fn read_string(&mut self) -> Option<String> {
        let length = usize::try_from(i16::from_be_bytes(self.read_bytes()?)).ok()?;
        let (text, rest) = self.0.split_at_checked(length)?;
        self.0 = rest;
        String::from_utf8(text.to_vec()).ok()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn java_client_encoding_is_decoded_and_invalid_input_is_rejected() {
        // Version 3, topics [a, b], followed by fields that later versions add.
        let subscription = b"\0\x03\0\0\0\x02\0\x01a\0\x01b\xff\xff\xff\xff\0\0\0\0";
        assert_eq!(member_topics(subscription), Some(vec!["a".into(), "b".into()]));
        let assignment = b"\0\x01\0\0\0\x01\0\x02ab\0\0\0\x02\0\0\0\0\0\0\0\x07\xff\xff\xff\xff";
        let expected = vec![("ab".to_owned(), vec![PartitionIndex(0), PartitionIndex(7)])];
        assert_eq!(assigned_partitions(assignment), Some(expected));
        assert_eq!(assigned_partitions(b""), Some(Vec::new()));
        for invalid in [
            &b"\0"[..],
            b"\0\0\x7f\xff\xff\xff",
            b"\xff\xff\0\0\0\0",
            b"\0\0\0\0\0\x01\0\x05a",
            b"connect's own",
        ] {
            assert_eq!((member_topics(invalid), assigned_partitions(invalid)), (None, None), "{invalid:?}");
        }
        for end in 0..assignment.len() - 4 {
            assert_eq!(assigned_partitions(&assignment[..end]).filter(|_| end > 0), None, "{end}");
        }
    }
}
