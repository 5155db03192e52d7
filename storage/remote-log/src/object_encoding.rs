//! Checksums and encryption of objects.
//!
//! An object is stored as it is, or sealed together with its name. That name is relative to the URL, so the
//! objects can move to another bucket or prefix. Checksums cover the plaintext. A partition can have objects of
//! both kinds, because a cluster can be converted to encryption after its first uploads.
//!
//! A checksum is easy to forge, so plaintext must not pass for a sealed object. The chunks of a sealed index must be
//! sealed. From feature level 14, a partition commits a keyed hash of a sealed index's checksum, which an
//! unencrypted index does not match.

use bytes::Bytes;
use encryption::{RandomBytes, RootKey, RootKeys, sealed};

/// The reason why a downloaded object is unusable.
pub type ObjectError = sealed::UnsealError;

/// The key that encrypts new objects.
pub struct SealingKey {
    /// The cluster's current key.
    pub key: RootKey,
    /// The source of each object's salt.
    pub random: RandomBytes,
}

/// An object that is ready to be uploaded.
#[derive(Debug, Clone)]
pub struct EncodedObject {
    /// The name, relative to the URL.
    pub name: String,
    /// The bytes to store.
    pub content: Bytes,
}

/// Returns the object to store, and the checksum that [`decode_object`] needs.
#[must_use]
pub fn encode_object(name: String, plaintext: Bytes, key: Option<&SealingKey>) -> (EncodedObject, u32) {
    let crc = crc32c::crc32c(&plaintext);
    let content = match key {
        Some(SealingKey { key, random }) => sealed::seal(key, &name, &plaintext, random).into(),
        None => plaintext,
    };
    (EncodedObject { name, content }, crc)
}

/// Decrypts an object if it is sealed. The caller must validate the result, because a sealed object with a corrupt
/// header is returned as it is.
///
/// # Errors
/// [`ObjectError`].
pub fn decrypt_object(name: &str, stored: Bytes, keys: Option<&RootKeys>) -> Result<Bytes, ObjectError> {
    match sealed::key_id(&stored) {
        Ok(id) => Ok(sealed::unseal(keys.ok_or(ObjectError::MissingKey(id))?, name, stored.into())?.into()),
        Err(ObjectError::Corrupt(_)) => Ok(stored),
        Err(error) => Err(error),
    }
}

/// Decrypts an object if it is sealed, and verifies that the plaintext has the CRC-32C `crc`.
///
/// # Errors
/// [`ObjectError`].
pub fn decode_object(
    name: &str,
    stored: Bytes,
    crc: u32,
    keys: Option<&RootKeys>,
) -> Result<Bytes, ObjectError> {
    let hash_keys = keys.filter(|_| require_sealed(&stored).is_ok());
    let plaintext = decrypt_object(name, stored, keys)?;
    if has_checksum(&plaintext, crc, hash_keys) {
        Ok(plaintext)
    } else {
        Err(ObjectError::Corrupt("checksum mismatch"))
    }
}

/// Returns true if `expected` is the checksum of the plaintext, or its hash under one of the keys.
pub(crate) fn has_checksum(plaintext: &[u8], expected: u32, keys: Option<&RootKeys>) -> bool {
    let crc = crc32c::crc32c(plaintext);
    crc == expected || keys.is_some_and(|keys| keys.iter().any(|key| key.hash_checksum(crc) == expected))
}

/// Checks that an object has the header of a sealed object.
///
/// # Errors
/// [`ObjectError::Corrupt`].
pub fn require_sealed(stored: &[u8]) -> Result<(), ObjectError> {
    match sealed::key_id(stored) {
        Err(ObjectError::Corrupt(_)) => {
            Err(ObjectError::Corrupt("it must be encrypted, but has no valid encryption header"))
        }
        _ => Ok(()),
    }
}

/// Returns the words that follow an object's name in a message.
#[must_use]
pub fn describe_object_error(error: ObjectError) -> String {
    match error {
        ObjectError::Corrupt(reason) => format!("is corrupt: {reason}"),
        error => format!("cannot be decoded: {error}"),
    }
}

#[cfg(test)]
mod tests {
    use encryption::{generate_key_line, system_random};
    use proptest::prelude::*;

    use super::*;

    fn new_keys() -> (RootKeys, SealingKey) {
        let keys = RootKeys::parse(generate_key_line(&system_random()).as_bytes()).unwrap();
        let sealing = SealingKey { key: keys.first().clone(), random: system_random() };
        (keys, sealing)
    }

    #[test]
    fn sealed_object_needs_its_key_and_its_name() {
        let (keys, sealing) = new_keys();
        let (object, crc) = encode_object("a/0".into(), Bytes::from("secret"), Some(&sealing));
        assert!(!object.content.windows(6).any(|bytes| bytes == b"secret"));
        let decode =
            |name: &str, keys: Option<&RootKeys>| decode_object(name, object.content.clone(), crc, keys);
        assert!(matches!(decode("b/0", Some(&keys)), Err(ObjectError::Corrupt(_))));
        for other in [None, Some(&new_keys().0)] {
            assert_eq!(decode("a/0", other), Err(ObjectError::MissingKey(keys.first().id())));
        }
    }

    proptest! {
        #[test]
        fn only_an_unmodified_object_decodes(tail: Vec<u8>, is_sealed: bool, at: prop::sample::Index) {
            let (keys, sealing) = new_keys();
            // A chunk begins with an offset, which can equal the magic of a sealed object.
            let plaintext = Bytes::from([&b"ALTRSEAL"[..], &tail].concat());
            let (object, crc) = encode_object("a".into(), plaintext.clone(), is_sealed.then_some(&sealing));
            let decode = |stored: Bytes| decode_object("a", stored, crc, Some(&keys));
            prop_assert_eq!(decode(object.content.clone()), Ok(plaintext));
            let (mut flipped, bit) = (object.content.to_vec(), at.index(object.content.len() * 8));
            flipped[bit / 8] ^= 1 << (bit % 8);
            for stored in [Bytes::from(flipped), object.content.slice(..bit / 8)] {
                prop_assert!(matches!(decode(stored), Err(ObjectError::Corrupt(_))));
            }
        }
    }
}
