//! The header of an encrypted file, which holds everything but the data key that is needed to decrypt it.

use std::io;

use disk::framed_file::{self, FRAME_HEADER_LEN};
use disk::{DIRECT_ALIGN, DiskError, DiskFile};

use crate::root_key::KEY_BYTES;
use crate::xts::BLOCK_BYTES;

const MAGIC: [u8; 8] = *b"ALTRCRYP";
/// Size of one header block in bytes. It keeps direct I/O aligned.
const HEADER_BYTES: usize = DIRECT_ALIGN;
/// Number of bytes by which a file with one header block is longer than its content, including the padding.
pub(crate) const MIN_OVERHEAD_BYTES: u64 = (HEADER_BYTES + BLOCK_BYTES) as u64;
/// Distance between the copies of the header, in bytes.
const COPY_STRIDE: usize = HEADER_BYTES / 4;
const COPY_BYTES: usize = FRAME_HEADER_LEN + 8 + KEY_BYTES;

/// The header of an encrypted file. Each header block stores it four times, at multiples of 1,024 bytes.
///
/// | offset | size | field |
/// |---|---|---|
/// | 0 | 24 | header of a framed file, with the magic `ALTRCRYP` and a checksum of the copy |
/// | 24 | 8 | ID of the data key, little endian |
/// | 32 | 32 | random salt |
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct FileHeader {
    pub(crate) data_key: u64,
    pub(crate) salt: [u8; KEY_BYTES],
    /// The number of header blocks, 1 or 2. It is stored as the version of the frame.
    pub(crate) blocks: u16,
}

impl FileHeader {
    /// Returns the stored position of the first byte of the content.
    pub(crate) fn content_start(&self) -> u64 {
        u64::from(self.blocks) * HEADER_BYTES as u64
    }

    /// Returns the number of bytes by which the stored file is longer than its content.
    pub(crate) fn overhead(&self) -> u64 {
        self.content_start() + BLOCK_BYTES as u64
    }

    /// Returns the bytes of an empty encrypted file.
    pub(crate) fn encode(&self) -> Vec<u8> {
        let copy =
            framed_file::encode(MAGIC, self.blocks, &[&self.data_key.to_le_bytes()[..], &self.salt].concat());
        let mut bytes = vec![0; disk::saturating_usize(self.overhead())];
        for slot in bytes.as_chunks_mut::<COPY_STRIDE>().0 {
            slot[..COPY_BYTES].copy_from_slice(&copy);
        }
        bytes
    }

    /// Reads the header of a stored file. Returns `None` if no copy is valid or the file is too short.
    pub(crate) fn read(file: &dyn DiskFile) -> disk::Result<Option<Self>> {
        let len = file.len()?;
        if len < MIN_OVERHEAD_BYTES {
            return Ok(None);
        }
        // The blocks are read separately, because a bad sector fails every read that includes it.
        let header = match Self::read_block(file, 0) {
            Ok(Some(header)) => Some(header),
            first => match Self::read_block(file, HEADER_BYTES as u64)? {
                Some(header) => Some(header),
                None => first?,
            },
        };
        Ok(header.filter(|header| len >= header.overhead()))
    }

    /// Returns true if the file stores bytes that cannot be decrypted because no copy of its header is valid.
    pub(crate) fn is_corrupt(file: &dyn DiskFile) -> disk::Result<bool> {
        Ok(file.len()? > 0 && Self::read(file)?.is_none())
    }

    /// Returns the intact content of the header blocks if the stored ones differ, but one copy is still valid.
    pub(crate) fn find_damaged_copy(file: &dyn DiskFile) -> Option<Vec<u8>> {
        file.release_cache(0, 2 * HEADER_BYTES as u64).ok()?;
        let header = Self::read(file).ok()??;
        let mut intact = header.encode();
        intact.truncate(disk::saturating_usize(header.content_start()));
        let mut stored = vec![0; intact.len()];
        (file.read_exact_at(&mut stored, 0).is_err() || stored != intact).then_some(intact)
    }

    fn read_block(file: &dyn DiskFile, position: u64) -> disk::Result<Option<Self>> {
        let mut bytes = [0; HEADER_BYTES];
        let read = file.read_at(&mut bytes, position)?;
        let mut slots = bytes[..read].as_chunks::<COPY_STRIDE>().0.iter();
        match slots.find_map(|slot| framed_file::decode(&slot[..COPY_BYTES], MAGIC).ok()) {
            None => Ok(None),
            Some((blocks @ (1 | 2), payload)) => {
                let fields = payload.first_chunk().zip(payload.last_chunk());
                Ok(fields.map(|(id, salt)| Self { data_key: u64::from_le_bytes(*id), salt: *salt, blocks }))
            }
            Some(_) => Err(decryption_error(file, "the file was encrypted by a newer version of Altair")),
        }
    }
}

/// Returns the error for an intact file that this broker cannot decrypt.
pub(crate) fn decryption_error(file: &dyn DiskFile, reason: &'static str) -> DiskError {
    DiskError::Io { operation: "decrypt", path: file.path().to_owned(), source: io::Error::other(reason) }
}
