//! Tagged fields, which extend a stored or transmitted structure after its format has been released.
//!
//! Structures are encoded positionally, without field names, so no field can be added to them. New fields are
//! stored next to the structure instead, each in its own envelope under a tag number that is never reused.
//! Unknown fields are preserved unchanged, so that brokers of different versions store identical state.

use std::collections::BTreeMap;

use raft_store::codec::CodecError;
use serde::de::DeserializeOwned;
use serde::{Deserialize, Deserializer, Serialize, Serializer};

use super::codec;
use crate::raft::{GRPC, HTTP, Listeners};

/// Encoded field values, keyed by tag number.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Fields(BTreeMap<u32, Vec<u8>>);

impl Fields {
    /// Adds a field, replacing any existing value for the tag.
    ///
    /// # Errors
    /// If the encoded value exceeds 16 MiB.
    pub(crate) fn with<T: Serialize>(mut self, number: u32, value: &T) -> Result<Self, CodecError> {
        self.0.insert(number, codec::encode(codec::FIELD, value)?);
        Ok(self)
    }

    /// Decodes a field. Returns `None` if it is absent or is not a valid `T`.
    pub fn get<T: DeserializeOwned>(&self, number: u32) -> Option<T> {
        self.0.get(&number).and_then(|value| codec::decode(codec::FIELD, value).ok())
    }

    /// Removes and decodes a field. Returns `None` if it was absent or was not a valid `T`.
    pub(crate) fn take<T: DeserializeOwned>(&mut self, number: u32) -> Option<T> {
        let found = self.get(number);
        self.0.remove(&number);
        found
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

    pub(crate) fn serialize<S: Serializer>(listeners: &Listeners, to: S) -> Result<S::Ok, S::Error> {
        [GRPC, HTTP].map(|name| listeners.address(name).unwrap_or_default()).serialize(to)
    }

    pub(crate) fn deserialize<'de, D: Deserializer<'de>>(from: D) -> Result<Listeners, D::Error> {
        let addresses = <[String; 2]>::deserialize(from)?;
        Ok([GRPC, HTTP].into_iter().zip(addresses).collect())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn fields_have_these_bytes_and_one_that_is_not_known_stays_as_it_came() {
        let fields = Fields::default().with(2, &4_u32).unwrap();
        let bytes = codec::encode(codec::GAINED, &fields).unwrap();
        // The field count (1), the tag (2) and the envelope length (13). The value is at the end of the
        // envelope.
        assert_eq!((&bytes[12..15], bytes.last()), (&[1, 2, 13][..], Some(&4)));

        let newer = fields.with(900, &"a later version's").unwrap();
        let bytes = codec::encode(codec::GAINED, &newer).unwrap();
        let read: Fields = codec::decode(codec::GAINED, &bytes).unwrap();
        assert_eq!((read.get(2), read.get::<u32>(900), read.get::<u32>(7)), (Some(4_u32), None, None));
        assert_eq!(codec::encode(codec::GAINED, &read).unwrap(), bytes);
    }
}
