//! Authenticated encryption of objects that are written once: the keyring and backup files.
//!
//! | offset | size | field |
//! |---|---|---|
//! | 0 | 24 | header of a framed file, with the magic `ALTRSEAL` and a checksum of bytes 0..60 |
//! | 24 | 4 | ID of the root key, big endian |
//! | 28 | 32 | random salt |
//! | 60 | … | the content, encrypted with AES-256-GCM |
//! | end − 16 | 16 | authentication tag, which also covers the object's name |
//!
//! Each object has its own key, derived from the root key and the salt, so the nonce is constant. The checksum
//! distinguishes a corrupt key ID from a key that the caller does not have.

use aws_lc_rs::aead::{AES_256_GCM, Aad, LessSafeKey, NONCE_LEN, Nonce, UnboundKey};
use disk::framed_file::{self, FRAME_HEADER_LEN};

use crate::root_key::{KEY_BYTES, RandomBytes, RootKey, RootKeyId, RootKeys};

const MAGIC: [u8; 8] = *b"ALTRSEAL";
const VERSION: u16 = 1;
const HEADER_BYTES: usize = FRAME_HEADER_LEN + 4 + KEY_BYTES;
/// Number of bytes by which a sealed object is longer than its content.
pub const OVERHEAD_BYTES: usize = HEADER_BYTES + 16;

/// The reason why an object cannot be decrypted.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
pub enum UnsealError {
    /// The object is corrupt, was stored under another name, or was never sealed.
    #[error("{0}")]
    Corrupt(&'static str),
    /// The object was sealed with a key that the caller does not have.
    #[error("it is encrypted with key {0}")]
    MissingKey(RootKeyId),
    /// The object has a later format.
    #[error("it was written by a newer version of Altair")]
    UnsupportedVersion,
}

/// Encrypts `content`. The result can be decrypted only with the same `name`.
#[must_use]
pub fn seal(key: &RootKey, name: &str, content: &[u8], random: &RandomBytes) -> Vec<u8> {
    let salt = random();
    let mut sealed = framed_file::encode(MAGIC, VERSION, &[&key.id().0.to_be_bytes()[..], &salt].concat());
    sealed.reserve_exact(content.len() + OVERHEAD_BYTES - HEADER_BYTES);
    sealed.extend_from_slice(content);
    let tag = object_cipher(key, &salt).and_then(|cipher| {
        cipher.seal_in_place_separate_tag(nonce(), Aad::from(name), &mut sealed[HEADER_BYTES..]).ok()
    });
    assert!(tag.is_some(), "AES-GCM must accept every object that fits in memory");
    sealed.extend(tag.iter().flat_map(|tag| tag.as_ref()));
    sealed
}

/// Authenticates and decrypts an object, reusing its buffer.
///
/// # Errors
/// [`UnsealError`].
pub fn unseal(keys: &RootKeys, name: &str, mut sealed: Vec<u8>) -> Result<Vec<u8>, UnsealError> {
    let (id, salt) = decode_header(&sealed)?;
    let cipher = object_cipher(keys.get(id).ok_or(UnsealError::MissingKey(id))?, salt);
    let len = cipher
        .and_then(|cipher| cipher.open_in_place(nonce(), Aad::from(name), &mut sealed[HEADER_BYTES..]).ok())
        .ok_or(UnsealError::Corrupt("authentication failed: the file was modified or renamed"))?
        .len();
    sealed.truncate(HEADER_BYTES + len);
    sealed.drain(..HEADER_BYTES);
    Ok(sealed)
}

/// Returns the ID of the key that an object was sealed with.
///
/// # Errors
/// [`UnsealError`] if the object has no valid header.
pub fn key_id(sealed: &[u8]) -> Result<RootKeyId, UnsealError> {
    decode_header(sealed).map(|(id, _)| id)
}

fn decode_header(sealed: &[u8]) -> Result<(RootKeyId, &[u8]), UnsealError> {
    let header = sealed.get(..HEADER_BYTES).unwrap_or_default();
    let (version, payload) = framed_file::decode(header, MAGIC).map_err(UnsealError::Corrupt)?;
    let (id, salt) =
        payload.split_first_chunk().filter(|_| version == VERSION).ok_or(UnsealError::UnsupportedVersion)?;
    Ok((RootKeyId(u32::from_be_bytes(*id)), salt))
}

fn object_cipher(key: &RootKey, salt: &[u8]) -> Option<LessSafeKey> {
    let object_key = key.derive::<KEY_BYTES>(salt, "altair sealed object");
    UnboundKey::new(&AES_256_GCM, object_key.as_slice()).ok().map(LessSafeKey::new)
}

fn nonce() -> Nonce {
    Nonce::assume_unique_for_key([0; NONCE_LEN])
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use proptest::prelude::*;

    use super::*;
    use crate::root_key::tests::KEY;
    use crate::root_key::{generate_key_line, system_random};
    use crate::xts::tests::hex;

    #[test]
    fn sealed_object_matches_golden_bytes() {
        let keys = RootKeys::parse(KEY.as_bytes()).unwrap();
        let sealed = seal(keys.first(), "name", b"content", &(Arc::new(|| [7_u8; KEY_BYTES]) as RandomBytes));
        let golden = "414c54525345414c010018009dfbb721240000000000000079d782c8070707070707070707070707\
             0707070707070707070707070707070707070707fb81ad401ed282128bb6cb56be3b1533172d2f9d\
             4f2381";
        assert_eq!(sealed, hex(golden));
        let other = RootKeys::parse(generate_key_line(&system_random()).as_bytes()).unwrap();
        assert_eq!(unseal(&other, "name", sealed), Err(UnsealError::MissingKey(keys.first().id())));
    }

    proptest! {
        #[test]
        fn every_modification_is_reported_as_corruption(content: Vec<u8>, at: prop::sample::Index) {
            let keys = RootKeys::parse(KEY.as_bytes()).unwrap();
            let sealed = seal(keys.first(), "a", &content, &system_random());
            prop_assert_eq!(sealed.len(), content.len() + OVERHEAD_BYTES);
            prop_assert_eq!(unseal(&keys, "a", sealed.clone()), Ok(content.clone()));
            let (mut flipped, bit) = (sealed.clone(), at.index(sealed.len() * 8));
            flipped[bit / 8] ^= 1 << (bit % 8);
            let truncated = sealed[..bit / 8].to_vec();
            for (name, bytes) in [("b", sealed), ("a", flipped), ("a", truncated), ("a", content)] {
                prop_assert!(matches!(unseal(&keys, name, bytes), Err(UnsealError::Corrupt(_))));
            }
        }
    }
}
