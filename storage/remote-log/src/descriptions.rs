//! The objects with which a topic can be restored without its cluster. Brokers overwrite them when something changes,
//! and never rely on them.
//!
//! A description is a framed file with JSON, and is sealed like a chunk. Fields may only be added, with a default.

use std::collections::BTreeMap;
use std::fmt::Display;

use bytes::Bytes;
use disk::framed_file;
use encryption::RootKeys;
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use wire::ids::TopicId;

use crate::object_encoding::{
    EncodedObject, ObjectError, SealingKey, decrypt_object, encode_object, require_sealed,
};
use crate::object_names::topic_dir;

const MAGIC: [u8; 8] = *b"ALTRRDSC";
const VERSION: u16 = 1;

/// The name and the settings of a topic.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct RemoteTopicDescription {
    /// The topic's name.
    pub name: String,
    /// Creation time in Unix milliseconds, which orders the topics that have had one name.
    pub created_ms: i64,
    /// True if the topic was deleted.
    pub is_deleted: bool,
    /// Number of partitions.
    pub partitions: u32,
    /// Number of replicas per partition.
    pub replication_factor: u32,
    /// The effective value of every setting.
    pub config: BTreeMap<String, String>,
    /// Keys of the settings that were set explicitly.
    pub overridden: Vec<String>,
    /// User-defined labels.
    pub labels: BTreeMap<String, String>,
    /// True if the topic is protected from deletion.
    pub protected: bool,
}

/// A committed state of a partition. Segments may have been uploaded since.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct RemotePartitionDescription {
    /// The log start offset.
    pub log_start: u64,
    /// The base offset, next offset, upload ID and index checksum of each segment, oldest first.
    pub segments: Vec<(u64, u64, u64, u32)>,
    /// Every transaction with records below this offset is either committed or in `aborted`.
    pub stable_offset: u64,
    /// The producer ID, first offset and marker offset of each aborted transaction.
    pub aborted: Vec<(u64, u64, u64)>,
}

/// Returns the directory of a topic's descriptions.
#[must_use]
pub fn descriptions_dir(cluster: impl Display, topic: TopicId) -> String {
    format!("{}/descriptions", topic_dir(cluster, topic))
}

/// Returns the name of a partition's description, or that of the topic's description if `partition` is `None`.
#[must_use]
pub fn description_object(cluster: impl Display, topic: TopicId, partition: Option<u32>) -> String {
    let file = partition.map_or_else(|| "topic".to_owned(), |index| format!("partition-{index}"));
    format!("{}/{file}", descriptions_dir(cluster, topic))
}

/// Encodes a description.
pub fn encode_description(
    name: String,
    description: &impl Serialize,
    key: Option<&SealingKey>,
) -> EncodedObject {
    let json = serde_json::to_vec(description).unwrap_or_default();
    encode_object(name, framed_file::encode(MAGIC, VERSION, &json).into(), key).0
}

/// Decodes a description, which must be encrypted if there are keys.
///
/// # Errors
/// [`ObjectError`].
pub fn decode_description<T: DeserializeOwned>(
    name: &str,
    stored: Bytes,
    keys: Option<&RootKeys>,
) -> Result<T, ObjectError> {
    if keys.is_some() {
        require_sealed(&stored)?;
    }
    match framed_file::decode(&decrypt_object(name, stored, keys)?, MAGIC).map_err(ObjectError::Corrupt)? {
        (VERSION, json) => {
            serde_json::from_slice(json).map_err(|_| ObjectError::Corrupt("invalid description"))
        }
        _ => Err(ObjectError::UnsupportedVersion),
    }
}

#[cfg(test)]
mod tests {
    use encryption::{generate_key_line, system_random};
    use proptest::prelude::*;

    use super::*;

    fn decode_json<T: DeserializeOwned>(json: &[u8]) -> Result<T, ObjectError> {
        decode_description("a", framed_file::encode(*b"ALTRRDSC", 1, json).into(), None)
    }

    #[test]
    fn descriptions_match_golden_text() {
        let topic = r#"{"name":"t","created_ms":1,"is_deleted":false,"partitions":2,"replication_factor":3,"config":{"a":"b"},"overridden":["a"],"labels":{},"protected":true}"#;
        let decoded: RemoteTopicDescription = decode_json(topic.as_bytes()).unwrap();
        assert_eq!(serde_json::to_string(&decoded).unwrap(), topic);
        let partition = r#"{"log_start":1,"segments":[[0,9,7,8]],"stable_offset":5,"aborted":[[6,2,3]]}"#;
        let decoded: RemotePartitionDescription = decode_json(partition.as_bytes()).unwrap();
        assert_eq!(serde_json::to_string(&decoded).unwrap(), partition);
    }

    proptest! {
        #[test]
        fn only_an_unmodified_description_decodes(
            log_start: u64, segments: Vec<(u64, u64, u64, u32)>, aborted: Vec<(u64, u64, u64)>, is_sealed: bool,
            at: prop::sample::Index,
        ) {
            let keys = RootKeys::parse(generate_key_line(&system_random()).as_bytes()).unwrap();
            let key = SealingKey { key: keys.first().clone(), random: system_random() };
            let description = RemotePartitionDescription { log_start, segments, stable_offset: 1, aborted };
            let stored = encode_description("a".into(), &description, is_sealed.then_some(&key)).content;
            let decode = |stored, has_keys: bool| decode_description("a", stored, has_keys.then_some(&keys));
            prop_assert_eq!(decode(stored.clone(), is_sealed), Ok(description));
            prop_assert!(decode(stored.clone(), !is_sealed).is_err());
            let (mut flipped, bit) = (stored.to_vec(), at.index(stored.len() * 8));
            flipped[bit / 8] ^= 1 << (bit % 8);
            for stored in [flipped.into(), stored.slice(..bit / 8)] {
                prop_assert!(decode(stored, is_sealed).is_err());
            }
        }

        #[test]
        fn arbitrary_bytes_are_no_description_and_no_chunk(bytes: Vec<u8>) {
            prop_assert!(decode_json::<RemoteTopicDescription>(&bytes).is_err());
            prop_assert!(crate::ChunkInfo::from_batches(&bytes.into()).is_err());
        }
    }
}
