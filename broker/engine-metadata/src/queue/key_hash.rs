//! Hashes record keys for per-key ordering in keyed queues.

use std::hash::{BuildHasher, BuildHasherDefault, DefaultHasher};

/// Hashes a record key; `None` if the record has no key. Collisions (about 1 in 10¹⁹ per pair) only make two
/// keys wait for each other.
#[must_use]
pub fn key_hash(key: Option<&[u8]>) -> Option<u64> {
    key.map(|key| BuildHasherDefault::<DefaultHasher>::default().hash_one(key))
}
