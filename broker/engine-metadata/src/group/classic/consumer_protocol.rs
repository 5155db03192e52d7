//! The consumer protocol embedded in classic group messages: Kafka's `ConsumerProtocolSubscription` and
//! `ConsumerProtocolAssignment`. Each version is a prefix of all later ones, so trailing fields are ignored.

use wire::ids::PartitionIndex;

/// The protocol type of groups whose members use this embedded protocol.
pub const CONSUMER_PROTOCOL_TYPE: &str = "consumer";
/// The newest version of an assignment. All versions up to it have the same fields.
const ASSIGNMENT_VERSION_MAX: i16 = 3;

/// Topic names, each with some of the topic's partitions.
pub type PartitionsByTopicName = Vec<(String, Vec<PartitionIndex>)>;

/// The metadata that a consumer sends in `JoinGroup`.
#[derive(Debug)]
pub(crate) struct ConsumerSubscription {
    pub(crate) version: i16,
    pub(crate) topics: Vec<String>,
    /// The partitions that a cooperative consumer continues to read during the rebalance.
    pub(crate) owned: PartitionsByTopicName,
}

impl ConsumerSubscription {
    /// Returns `None` if the bytes are not a consumer subscription.
    pub(crate) fn decode(metadata: &[u8]) -> Option<Self> {
        let mut reader = ConsumerProtocolReader(metadata);
        let (version, topics) = (reader.read_version()?, reader.read_topics()?);
        reader.skip_user_data()?;
        // Some eager clients declare version 1 but omit the owned partitions.
        let owned =
            if version == 0 || reader.0.is_empty() { Vec::new() } else { reader.read_partitions()? };
        Some(Self { version, topics, owned })
    }
}

/// Decodes the topics that a consumer subscribes to. Returns `None` if the bytes are not a consumer
/// subscription.
#[must_use]
pub fn member_topics(metadata: &[u8]) -> Option<Vec<String>> {
    let mut reader = ConsumerProtocolReader(metadata);
    reader.read_version()?;
    reader.read_topics()
}

/// Decodes the partitions assigned to a consumer, by topic. Returns `None` if the bytes are not a consumer
/// assignment.
#[must_use]
pub fn assigned_partitions(assignment: &[u8]) -> Option<PartitionsByTopicName> {
    if assignment.is_empty() {
        return Some(Vec::new());
    }
    let mut reader = ConsumerProtocolReader(assignment);
    reader.read_version()?;
    reader.read_partitions()
}

/// True if the group leader has attached user data to a consumer assignment.
pub(crate) fn has_assignor_data(assignment: &[u8]) -> bool {
    let mut reader = ConsumerProtocolReader(assignment);
    reader.read_version().is_some()
        && reader.read_partitions().is_some()
        && reader.skip_user_data().is_some_and(|length| length > 0)
}

/// Encodes an assignment without user data, for a consumer whose subscription has the given version.
pub(crate) fn encode_assignment(version: i16, topics: &PartitionsByTopicName) -> Vec<u8> {
    let array_len = |length: usize| i32::try_from(length).unwrap_or(i32::MAX).to_be_bytes();
    let mut bytes = version.min(ASSIGNMENT_VERSION_MAX).to_be_bytes().to_vec();
    bytes.extend(array_len(topics.len()));
    for (name, partitions) in topics {
        bytes.extend(i16::try_from(name.len()).unwrap_or(i16::MAX).to_be_bytes());
        bytes.extend(name.as_bytes());
        bytes.extend(array_len(partitions.len()));
        bytes.extend(partitions.iter().flat_map(|partition| partition.0.to_be_bytes()));
    }
    bytes.extend((-1_i32).to_be_bytes());
    bytes
}

struct ConsumerProtocolReader<'a>(&'a [u8]);

impl ConsumerProtocolReader<'_> {
    fn read_topics(&mut self) -> Option<Vec<String>> {
        (0..self.read_array_len()?).map(|_| self.read_string()).collect()
    }

    fn read_partitions(&mut self) -> Option<PartitionsByTopicName> {
        let mut topics = Vec::new();
        for _ in 0..self.read_array_len()? {
            let topic = self.read_string()?;
            let partitions =
                (0..self.read_array_len()?).map(|_| u32::try_from(self.read_i32()?).ok().map(PartitionIndex));
            topics.push((topic, partitions.collect::<Option<Vec<_>>>()?));
        }
        Some(topics)
    }

    /// Returns the length of the skipped data, which is 0 for null.
    fn skip_user_data(&mut self) -> Option<usize> {
        let length = usize::try_from(self.read_i32()?).unwrap_or(0);
        self.0 = self.0.get(length..)?;
        Some(length)
    }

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
        assert_eq!(encode_assignment(1, &expected), assignment);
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
