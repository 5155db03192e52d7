//! Blocks: the unit in which a run is stored, read and checksummed.
//!
//! | offset | size | field, little endian |
//! |---|---|---|
//! | 0 | 4 | CRC-32C of the run's ID and salt, the block's number, and the fields below |
//! | 4 | 1 | number of entries |
//! | 5 | 24 each | entries by ascending hash: hash of the table ID and the key (16), record offset (8) |

use crate::error::KeyIndexError;

/// The size to which a block is padded in a file. sled keeps up to 16,384 pages of about eight blocks in memory
/// beyond its cache size, so blocks must be small.
pub(crate) const BLOCK_LEN: usize = 512;
pub(crate) const ENTRY_LEN: usize = 24;
const HEADER_LEN: usize = 5;
pub(crate) const MAX_BLOCK_ENTRIES: usize = (BLOCK_LEN - HEADER_LEN) / ENTRY_LEN;
/// The offset of an entry whose key is deleted.
pub(crate) const DELETED: u64 = u64::MAX;

/// The offset of the newest record of one key.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct Entry {
    pub(crate) hash: u128,
    pub(crate) offset: u64,
}

/// Identifies the content of a run.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub(crate) struct RunId {
    pub(crate) number: u64,
    /// Random for each start, because a number is used again if a crash has lost the manifest that listed it.
    pub(crate) salt: u32,
}

/// Appends a block of at most [`MAX_BLOCK_ENTRIES`] to `bytes`.
pub(crate) fn encode_block(run: RunId, block: u64, entries: &[Entry], bytes: &mut Vec<u8>) {
    let start = bytes.len();
    bytes.extend([0, 0, 0, 0, u8::try_from(entries.len()).unwrap_or(u8::MAX)]);
    for entry in entries {
        bytes.extend_from_slice(&entry.hash.to_le_bytes());
        bytes.extend_from_slice(&entry.offset.to_le_bytes());
    }
    let crc = checksum(run, block, &bytes[start + 4..]);
    bytes[start..start + 4].copy_from_slice(&crc.to_le_bytes());
}

/// Validates a block, which may be padded, and appends its entries to `entries`.
pub(crate) fn decode_block(
    run: RunId,
    block: u64,
    bytes: &[u8],
    entries: &mut Vec<Entry>,
) -> Result<(), KeyIndexError> {
    let body = bytes.split_first_chunk().and_then(|(crc, rest)| {
        let body = rest.get(..=usize::from(*rest.first()?) * ENTRY_LEN)?;
        (u32::from_le_bytes(*crc) == checksum(run, block, body)).then_some(body)
    });
    let body = body.ok_or(KeyIndexError::Corrupt("a block does not match its checksum"))?;
    entries.extend(body[1..].as_chunks::<ENTRY_LEN>().0.iter().map(|entry| {
        let [hash @ .., o0, o1, o2, o3, o4, o5, o6, o7] = *entry;
        Entry {
            hash: u128::from_le_bytes(hash),
            offset: u64::from_le_bytes([o0, o1, o2, o3, o4, o5, o6, o7]),
        }
    }));
    Ok(())
}

/// Maps a hash to one of `count` slots. Ascending hashes have ascending slots.
pub(crate) fn slot_for(hash: u128, count: u64) -> u64 {
    u64::try_from(((hash >> 64) * u128::from(count)) >> 64).unwrap_or(0)
}

fn checksum(run: RunId, block: u64, body: &[u8]) -> u32 {
    let identity = [run.number, block].map(u64::to_le_bytes);
    crc32c::crc32c_append(crc32c::crc32c_append(run.salt, identity.as_flattened()), body)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn block_is_valid_only_unchanged_and_at_its_own_position() {
        let (run, entry) = (RunId { number: 1, salt: 2 }, Entry { hash: 3 << 120 | 1, offset: 258 });
        let mut bytes = Vec::new();
        encode_block(run, 7, &[entry], &mut bytes);
        assert_eq!(bytes[4..], [&[1, 1][..], &[0; 14], &[3], &[2, 1, 0, 0, 0, 0, 0, 0]].concat());
        let decode = |run, block, bytes: &[u8]| {
            let mut entries = Vec::new();
            decode_block(run, block, bytes, &mut entries).ok().map(|()| entries)
        };
        assert_eq!(decode(run, 7, &bytes), Some(vec![entry]));
        for (run, block) in [(run, 8), (RunId { number: 2, ..run }, 7), (RunId { salt: 3, ..run }, 7)] {
            assert_eq!(decode(run, block, &bytes), None);
        }
        for position in 0..bytes.len() {
            let mut flipped = bytes.clone();
            flipped[position] ^= 1;
            assert_eq!((decode(run, 7, &flipped), decode(run, 7, &bytes[..position])), (None, None));
        }
        assert_eq!(decode(run, 7, &[0; BLOCK_LEN]), None);
    }
}
