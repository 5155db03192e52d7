//! Tagged fields, which extend a stored or transmitted structure after its format has been released.
//!
//! Structures are encoded positionally, without field names, so no field can be added to them. New fields are
//! stored next to the structure instead, each in its own envelope under a tag number that is never reused.
//! Unknown fields are preserved unchanged, so that brokers of different versions store identical state.

use std::collections::BTreeMap;

use raft_store::envelope_codec::CodecError;
use serde::de::DeserializeOwned;
use serde::{Deserialize, Deserializer, Serialize, Serializer};

use super::codec;
use crate::raft::{AdvertisedListeners, GRPC_LISTENER, HTTP_LISTENER};

/// Encoded field values, keyed by tag number.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct TaggedFields(BTreeMap<u32, Vec<u8>>);

impl TaggedFields {
    /// Adds a field, replacing any existing value for the tag.
    ///
    /// # Errors
    /// If the encoded value exceeds 16 MiB.
    pub(crate) fn with<T: Serialize>(mut self, tag: u32, value: &T) -> Result<Self, CodecError> {
        self.0.insert(tag, codec::encode(codec::FIELD, value)?);
        Ok(self)
    }

    /// Decodes a field. Returns `None` if it is absent or is not a valid `T`.
    pub fn get<T: DeserializeOwned>(&self, tag: u32) -> Option<T> {
        self.0.get(&tag).and_then(|value| codec::decode(codec::FIELD, value).ok())
    }

    /// Copies a field from `previous`, unless it is present.
    pub(crate) fn inherit(&mut self, tag: u32, previous: &Self) {
        if let Some(value) = previous.0.get(&tag) {
            self.0.entry(tag).or_insert_with(|| value.clone());
        }
    }

    pub(crate) fn contains(&self, tag: u32) -> bool {
        self.0.contains_key(&tag)
    }

    /// Removes and decodes a field. Returns `None` if it was absent or was not a valid `T`.
    pub(crate) fn take<T: DeserializeOwned>(&mut self, tag: u32) -> Option<T> {
        let value = self.get(tag);
        self.0.remove(&tag);
        value
    }

    /// Returns true if there are no fields.
    pub(crate) fn is_empty(&self) -> bool {
        self.0.is_empty()
    }
}

/// Serializes listeners as the two addresses (gRPC and HTTP) that released formats contain. Other listeners
/// are stored in a tagged field.
pub(crate) mod two_addresses {
    use super::*;

    pub(crate) fn serialize<S: Serializer>(
        listeners: &AdvertisedListeners,
        serializer: S,
    ) -> Result<S::Ok, S::Error> {
        [GRPC_LISTENER, HTTP_LISTENER]
            .map(|name| listeners.address(name).unwrap_or_default())
            .serialize(serializer)
    }

    pub(crate) fn deserialize<'de, D: Deserializer<'de>>(
        deserializer: D,
    ) -> Result<AdvertisedListeners, D::Error> {
        let addresses = <[String; 2]>::deserialize(deserializer)?;
        Ok([GRPC_LISTENER, HTTP_LISTENER].into_iter().zip(addresses).collect())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn encoding_is_stable_and_preserves_unknown_fields() {
        let fields = TaggedFields::default().with(2, &4_u32).unwrap();
        let bytes = codec::encode(codec::TAGGED_FIELDS, &fields).unwrap();
        // The field count (1), the tag (2) and the envelope length (13). The value is at the end of the
        // envelope.
        assert_eq!((&bytes[12..15], bytes.last()), (&[1, 2, 13][..], Some(&4)));

        let newer = fields.with(900, &"a later version's").unwrap();
        let bytes = codec::encode(codec::TAGGED_FIELDS, &newer).unwrap();
        let decoded: TaggedFields = codec::decode(codec::TAGGED_FIELDS, &bytes).unwrap();
        assert_eq!(
            (decoded.get(2), decoded.get::<u32>(900), decoded.get::<u32>(7)),
            (Some(4_u32), None, None)
        );
        assert_eq!(codec::encode(codec::TAGGED_FIELDS, &decoded).unwrap(), bytes);
    }
}
