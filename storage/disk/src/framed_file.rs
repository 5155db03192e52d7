//! Checksummed files that are replaced atomically: checkpoints, state files and identity files.
//!
//! | offset | size | field |
//! |---|---|---|
//! | 0 | 8 | magic of the kind of file |
//! | 8 | 2 | version of the payload, little endian |
//! | 10 | 2 | header length = 24, little endian |
//! | 12 | 4 | CRC-32C of bytes 0..12 and 16.., little endian |
//! | 16 | 8 | payload length, little endian |
//! | 24 | … | payload, to the end of the file |
//!
//! A write goes to `<name>.tmp`, which is synced and renamed over the old file; then the directory is synced.
//! After a crash the file has either the old or the new content, never a mix.

use std::path::{Path, PathBuf};

use crate::{Disk, DiskError, OpenOptions};

/// Length of the header in bytes.
pub const FRAME_HEADER_LEN: usize = 24;

const HEADER_LEN_FIELD: u16 = 24;
/// A larger payload is written in several steps, so that it is never copied as a whole.
const MAX_WRITE_BYTES: usize = 4 << 20;

/// An error from reading a framed file.
#[derive(Debug, thiserror::Error)]
pub enum FramedFileError {
    /// The file does not exist.
    #[error("{path} does not exist")]
    Missing {
        /// The file.
        path: PathBuf,
    },
    /// The file failed validation.
    #[error("{path} is corrupt: {reason}")]
    Corrupt {
        /// The file.
        path: PathBuf,
        /// The check that failed.
        reason: &'static str,
    },
    /// A disk operation failed.
    #[error("failed to access framed file")]
    Disk(#[source] DiskError),
}

/// Encodes a framed file: the header followed by `payload`.
#[must_use]
pub fn encode(magic: [u8; 8], version: u16, payload: &[u8]) -> Vec<u8> {
    [&encode_header(magic, version, payload), payload].concat()
}

fn encode_header(magic: [u8; 8], version: u16, payload: &[u8]) -> Vec<u8> {
    let mut bytes = Vec::with_capacity(FRAME_HEADER_LEN);
    bytes.extend_from_slice(&magic);
    bytes.extend_from_slice(&version.to_le_bytes());
    bytes.extend_from_slice(&HEADER_LEN_FIELD.to_le_bytes());
    bytes.extend_from_slice(&[0; 4]);
    bytes.extend_from_slice(&(payload.len() as u64).to_le_bytes());
    let crc = crc32c::crc32c_append(checksum(&bytes), payload);
    bytes[12..16].copy_from_slice(&crc.to_le_bytes());
    bytes
}

/// Validates a framed file and returns its version and payload.
///
/// # Errors
/// Returns a description of the check that failed.
pub fn decode(bytes: &[u8], magic: [u8; 8]) -> Result<(u16, &[u8]), &'static str> {
    let (header, payload) =
        bytes.split_first_chunk::<FRAME_HEADER_LEN>().ok_or("file is shorter than its header")?;
    let [m0, m1, m2, m3, m4, m5, m6, m7, v0, v1, h0, h1, c0, c1, c2, c3, length @ ..] = *header;
    if [m0, m1, m2, m3, m4, m5, m6, m7] != magic {
        return Err("invalid magic bytes");
    }
    if u16::from_le_bytes([h0, h1]) != HEADER_LEN_FIELD {
        return Err("invalid header length");
    }
    if u64::from_le_bytes(length) != payload.len() as u64 {
        return Err("payload length mismatch");
    }
    if u32::from_le_bytes([c0, c1, c2, c3]) != checksum(bytes) {
        return Err("checksum mismatch");
    }
    Ok((u16::from_le_bytes([v0, v1]), payload))
}

/// Replaces the file at `path`, durably and atomically.
///
/// # Errors
/// Returns any disk error. The old file, if any, is not corrupted, but it is unknown which version would
/// survive a crash.
pub fn write_framed(
    disk: &dyn Disk,
    path: &Path,
    magic: [u8; 8],
    version: u16,
    payload: &[u8],
) -> crate::Result<()> {
    let temporary = temporary_path(path);
    let file = disk.open(&temporary, OpenOptions { create: true, write: true, ..OpenOptions::default() })?;
    file.set_len(0)?;
    let mut chunks = payload.chunks(MAX_WRITE_BYTES);
    let first = [&encode_header(magic, version, payload), chunks.next().unwrap_or_default()].concat();
    file.write_at(&first, 0)?;
    for (index, chunk) in chunks.enumerate() {
        file.write_at(chunk, (first.len() + index * MAX_WRITE_BYTES) as u64)?;
    }
    file.sync_data()?;
    drop(file);
    disk.rename(&temporary, path)?;
    disk.sync_dir(path.parent().unwrap_or(Path::new(".")))
}

/// Reads and validates the file at `path`, and returns its version and payload.
///
/// # Errors
/// [`FramedFileError::Missing`], [`FramedFileError::Corrupt`] or [`FramedFileError::Disk`].
pub fn read_framed(disk: &dyn Disk, path: &Path, magic: [u8; 8]) -> Result<(u16, Vec<u8>), FramedFileError> {
    let corrupt = |reason| FramedFileError::Corrupt { path: path.to_path_buf(), reason };
    let file = disk.open(path, OpenOptions::default()).map_err(|error| match error {
        DiskError::NotFound { path } => FramedFileError::Missing { path },
        other => FramedFileError::Disk(other),
    })?;
    let len = file.len().map_err(FramedFileError::Disk)?;
    let len = usize::try_from(len).map_err(|_| corrupt("file is too large to load into memory"))?;
    let mut bytes = vec![0; len];
    file.read_exact_at(&mut bytes, 0).map_err(FramedFileError::Disk)?;
    let (version, _) = decode(&bytes, magic).map_err(corrupt)?;
    bytes.drain(..FRAME_HEADER_LEN);
    Ok((version, bytes))
}

/// Returns the temporary path to which a new version of `path` is written before the rename.
fn temporary_path(path: &Path) -> PathBuf {
    let mut name = path.file_name().unwrap_or_default().to_os_string();
    name.push(".tmp");
    path.with_file_name(name)
}

/// Computes the CRC-32C of all bytes except the checksum field. `bytes` must contain a complete header.
fn checksum(bytes: &[u8]) -> u32 {
    crc32c::crc32c_append(crc32c::crc32c(&bytes[..12]), &bytes[16..])
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    const MAGIC: [u8; 8] = *b"ALTRTEST";

    #[test]
    fn golden_bytes() {
        let bytes = encode(MAGIC, 3, b"abc");
        assert_eq!(bytes, b"ALTRTEST\x03\x00\x18\x00\x45\xd9\x28\x2b\x03\0\0\0\0\0\0\0abc");
    }

    proptest! {
        #[test]
        fn any_single_bit_flip_is_detected(payload in prop::collection::vec(any::<u8>(), 0..64), at in any::<prop::sample::Index>()) {
            let mut bytes = encode(MAGIC, 1, &payload);
            prop_assert_eq!(decode(&bytes, MAGIC), Ok((1, payload.as_slice())));
            let bit = at.index(bytes.len() * 8);
            bytes[bit / 8] ^= 1 << (bit % 8);
            prop_assert!(decode(&bytes, MAGIC).is_err());
        }

        #[test]
        fn garbage_and_truncated_files_are_rejected(payload in prop::collection::vec(any::<u8>(), 0..64), cut in any::<prop::sample::Index>()) {
            prop_assert!(decode(&payload, MAGIC).is_err());
            let bytes = encode(MAGIC, 1, &payload);
            prop_assert!(decode(&bytes[..cut.index(bytes.len())], MAGIC).is_err());
        }
    }
}
