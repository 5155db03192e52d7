//! Reads an LZ4 frame, as specified in <https://github.com/lz4/lz4/blob/dev/doc/lz4_Frame_format.md>.
//!
//! The frame decoder of `lz4_flex` clears a buffer of the declared block size, which Go clients set to 4 MiB even for
//! one small record. Released brokers and SDKs use that decoder, so this one accepts the same frames. In particular,
//! the end mark may be missing, and everything after it or after an empty block is ignored.

use lz4_flex::block::{DecompressError, decompress_into, decompress_into_with_dict};
use twox_hash::XxHash32;

use super::decompression_buffer::{DecompressionBuffer, DecompressionError};

const MAGIC: u32 = 0x184d_2204;
const LEGACY_MAGIC: u32 = 0x184c_2102;
const LEGACY_BLOCK_BYTES: usize = 8 << 20;
const VERSION_1: u8 = 0x40;
const INDEPENDENT_BLOCKS: u8 = 0x20;
const BLOCK_CHECKSUMS: u8 = 0x10;
const CONTENT_SIZE: u8 = 0x08;
const CONTENT_CHECKSUM: u8 = 0x04;
/// Set in the size field of a block that is stored without compression.
const UNCOMPRESSED_BLOCK: u32 = 1 << 31;
/// A block does not declare its decompressed size. It first gets this multiple of its size as space, and the space
/// grows by the same factor until the block fits.
const GROWTH_FACTOR: usize = 8;
const MIN_MATCH_BYTES: usize = 4;
/// The block format requires this many literals after the last match.
const MIN_FINAL_LITERALS: usize = 5;
/// The block format requires this many bytes from the start of the last match to the end of the output.
const MIN_LAST_MATCH_DISTANCE: usize = 12;

struct FrameDescriptor {
    flags: u8,
    max_block_bytes: usize,
    content_size: Option<u64>,
}

impl FrameDescriptor {
    fn read(input: &mut &[u8]) -> Result<Self, DecompressionError> {
        match u32::from_le_bytes(take(input)?) {
            MAGIC => {}
            LEGACY_MAGIC => {
                return Ok(Self {
                    flags: INDEPENDENT_BLOCKS,
                    max_block_bytes: LEGACY_BLOCK_BYTES,
                    content_size: None,
                });
            }
            _ => return Err(DecompressionError::invalid("the magic number is wrong")),
        }
        let descriptor = *input;
        let [flags, block_size] = take(input)?;
        let options = INDEPENDENT_BLOCKS | BLOCK_CHECKSUMS | CONTENT_SIZE | CONTENT_CHECKSUM;
        require(flags & !options == VERSION_1, "the frame has an unsupported version or flag")?;
        let max_block_bytes = match block_size {
            0x40 => 64 << 10,
            0x50 => 256 << 10,
            0x60 => 1 << 20,
            0x70 => 4 << 20,
            _ => return Err(DecompressionError::invalid("the maximum block size is invalid")),
        };
        let content_size =
            (flags & CONTENT_SIZE != 0).then(|| take(input)).transpose()?.map(u64::from_le_bytes);
        let [_, expected, ..] = checksum(&descriptor[..descriptor.len() - input.len()]);
        require(take(input)? == [expected], "the frame header's checksum does not match")?;
        Ok(Self { flags, max_block_bytes, content_size })
    }

    fn has(&self, flag: u8) -> bool {
        self.flags & flag != 0
    }
}

/// Decompresses a frame into the empty buffer `out`.
pub(super) fn decompress(mut input: &[u8], out: &mut DecompressionBuffer) -> Result<(), DecompressionError> {
    if matches!(input.len(), 0 | 4) {
        // A frame that ends before its descriptor is empty.
        return Ok(());
    }
    let frame = FrameDescriptor::read(&mut input)?;
    while let Ok(size) = take(&mut input).map(u32::from_le_bytes) {
        if size == 0 {
            require(
                frame.content_size.is_none_or(|size| size == out.len() as u64),
                "the content size does not match",
            )?;
            let is_intact = !frame.has(CONTENT_CHECKSUM) || take(&mut input)? == checksum(out);
            return require(is_intact, "the content checksum does not match");
        }
        let block = input.split_off(..(size & !UNCOMPRESSED_BLOCK) as usize).ok_or_else(truncated)?;
        require(block.len() <= frame.max_block_bytes, "a block exceeds the maximum block size")?;
        let is_intact = !frame.has(BLOCK_CHECKSUMS) || take(&mut input)? == checksum(block);
        require(is_intact, "a block's checksum does not match")?;
        let previous_len = out.len();
        if size & UNCOMPRESSED_BLOCK == 0 {
            decompress_block(&frame, block, out)?;
        } else {
            out.read_from(block)?;
        }
        if out.len() == previous_len {
            break;
        }
    }
    Ok(())
}

fn decompress_block(
    frame: &FrameDescriptor,
    block: &[u8],
    out: &mut DecompressionBuffer,
) -> Result<(), DecompressionError> {
    let mut space = block.len();
    loop {
        let (history, free) = out.split((space * GROWTH_FACTOR).min(frame.max_block_bytes));
        space = free.len().min(frame.max_block_bytes);
        let result = if frame.has(INDEPENDENT_BLOCKS) {
            decompress_into(block, &mut free[..space])
        } else {
            decompress_into_with_dict(block, &mut free[..space], history)
        };
        match result {
            Ok(written) => return out.advance(written),
            Err(DecompressError::OutputTooSmall { .. }) if space > out.remaining() => {
                return Err(DecompressionError::TooLarge);
            }
            Err(DecompressError::OutputTooSmall { .. }) if space < frame.max_block_bytes => {}
            Err(error) => return Err(DecompressionError::invalid(error)),
        }
    }
}

/// Takes input that [`decompress`] accepts. Returns `None` unless it is exactly one complete frame of independent,
/// non-empty blocks, which is what both Java and librdkafka can read.
pub(super) fn check_portable(mut input: &[u8]) -> Option<()> {
    input.strip_prefix(&MAGIC.to_le_bytes())?;
    let frame = FrameDescriptor::read(&mut input).ok().filter(|frame| frame.has(INDEPENDENT_BLOCKS))?;
    let checksum_len = |flag| if frame.has(flag) { size_of::<u32>() } else { 0 };
    loop {
        let size = u32::from_le_bytes(take(&mut input).ok()?);
        if size == 0 {
            return (input.len() == checksum_len(CONTENT_CHECKSUM)).then_some(());
        }
        let block =
            input.split_off(..(size & !UNCOMPRESSED_BLOCK) as usize).filter(|block| !block.is_empty())?;
        if size & UNCOMPRESSED_BLOCK == 0 {
            check_block_end(block)?;
        }
        input.split_off(..checksum_len(BLOCK_CHECKSUMS))?;
    }
}

/// Returns `None` if a block has no output, or a match too close to its end. Unlike `lz4_flex`, liblz4 rejects that.
fn check_block_end(mut block: &[u8]) -> Option<()> {
    let mut last_match = None;
    loop {
        let token = *block.split_off_first()?;
        let literals = take_length(token >> 4, &mut block)?;
        if literals == block.len() {
            let is_far_enough =
                |len| literals >= MIN_FINAL_LITERALS && len + literals >= MIN_LAST_MATCH_DISTANCE;
            return last_match.map_or(literals > 0, is_far_enough).then_some(());
        }
        block = block.get(literals + size_of::<u16>()..)?;
        last_match = Some(MIN_MATCH_BYTES + take_length(token & 0xf, &mut block)?);
    }
}

/// Reads the rest of a length that starts in one half of a token.
fn take_length(nibble: u8, block: &mut &[u8]) -> Option<usize> {
    let (mut length, mut continues) = (usize::from(nibble), nibble == 0xf);
    while continues {
        let byte = *block.split_off_first()?;
        (length, continues) = (length + usize::from(byte), byte == u8::MAX);
    }
    Some(length)
}

fn checksum(bytes: &[u8]) -> [u8; 4] {
    XxHash32::oneshot(0, bytes).to_le_bytes()
}

fn take<const N: usize>(input: &mut &[u8]) -> Result<[u8; N], DecompressionError> {
    let (field, rest) = input.split_first_chunk().ok_or_else(truncated)?;
    *input = rest;
    Ok(*field)
}

fn truncated() -> DecompressionError {
    DecompressionError::invalid("the frame is truncated")
}

fn require(condition: bool, reason: &'static str) -> Result<(), DecompressionError> {
    if condition { Ok(()) } else { Err(DecompressionError::invalid(reason)) }
}
