//! Runs zstd with reused contexts. Creating a context costs more than decoding a small batch, especially in a virtual
//! machine, where the hypervisor handles its detection of CPU features.
//!
//! Every frame is decoded with a window that covers the whole size limit. With a smaller one, zstd overwrites its
//! history, and an invalid reference beyond the window then returns leftovers of other users' batches instead of an
//! error. Here, such a reference yields the frame's own data, as it does in zstd's single-pass decoder.

use std::io::{self, Read};

use zstd::bulk::Compressor;
use zstd::stream::read::Decoder;
use zstd::zstd_safe::{
    DCtx, MAGICNUMBER, find_frame_compressed_size, get_error_name, get_frame_content_size,
};

use super::decompression_buffer::{DecompressionBuffer, DecompressionError};
use super::reuse_pool::ReusePool;
use crate::limits::INFLATED_BYTES_MAX;

const LEVEL: i32 = 3;
/// The flag of a frame that has no window descriptor (RFC 8878, section 3.1.1.1).
pub(super) const SINGLE_SEGMENT: u8 = 0x20;
const MAX_HEADER_BYTES: usize = 18;
/// A window descriptor has an exponent above this one in its five high bits (RFC 8878, section 3.1.1.1.2).
const MIN_WINDOW_LOG: u32 = 10;
const MAX_WINDOW_LOG: u32 = 30;
/// Released brokers did not check the window of a first frame of up to this declared size, and did not always check
/// that of later frames.
const UNCHECKED_CONTENT_BYTES: u64 = 32;
/// The tables and block buffers of a decoder.
const DECODER_OVERHEAD_BYTES: usize = 384 << 10;

/// Each decoder with the size of its largest output. The rest of its window has never been touched, and uses no memory.
static DECODERS: ReusePool<(DCtx<'static>, usize)> = ReusePool::new();
static ENCODERS: ReusePool<Compressor<'static>> = ReusePool::new();

pub(super) fn pooled_bytes() -> usize {
    DECODERS.bytes() + ENCODERS.bytes()
}

pub(super) fn compress(raw: &[u8]) -> io::Result<Vec<u8>> {
    let mut encoder = ENCODERS.take(|_| true).map_or_else(|| Compressor::new(LEVEL), Ok)?;
    let compressed = encoder.compress(raw)?;
    let bytes = encoder.context_mut().sizeof();
    ENCODERS.put(encoder, bytes);
    Ok(compressed)
}

pub(super) fn decompress(
    mut frames: &[u8],
    window_log_max: u32,
    out: &mut DecompressionBuffer,
) -> Result<(), DecompressionError> {
    let (mut context, peak_bytes) = DECODERS.take(|_| true).unwrap_or_else(|| (DCtx::create(), 0));
    loop {
        let len = find_frame_compressed_size(frames)
            .map_err(|code| DecompressionError::invalid(get_error_name(code)))?;
        decompress_frame(&mut context, &frames[..len], window_log_max, out)?;
        frames = &frames[len..];
        if frames.is_empty() {
            break;
        }
    }
    let peak_bytes = peak_bytes.max(out.len());
    DECODERS.put((context, peak_bytes), DECODER_OVERHEAD_BYTES + peak_bytes);
    Ok(())
}

fn decompress_frame(
    context: &mut DCtx<'static>,
    frame: &[u8],
    window_log_max: u32,
    out: &mut DecompressionBuffer,
) -> Result<(), DecompressionError> {
    if !frame.starts_with(&MAGICNUMBER.to_le_bytes()) {
        // The only other valid frames are skippable ones.
        return Ok(());
    }
    let content_size = get_frame_content_size(frame).ok().flatten();
    let (head, rest) = frame.split_at(frame.len().min(MAX_HEADER_BYTES));
    let mut head = head.to_vec();
    let exceeds_max_window = match &mut head[..] {
        [_, _, _, _, flags, window, ..] if *flags & SINGLE_SEGMENT == 0 => {
            let covering_log = out.remaining().max(INFLATED_BYTES_MAX).ilog2() + 1;
            std::mem::replace(window, window_descriptor(covering_log)) > window_descriptor(window_log_max)
        }
        _ => content_size > Some(1 << window_log_max),
    };
    if exceeds_max_window && content_size.is_none_or(|size| size > UNCHECKED_CONTENT_BYTES && out.is_empty())
    {
        return Err(DecompressionError::invalid("the frame's window is too large"));
    }
    let (start, mut decoder) = (out.len(), Decoder::with_context(head.chain(rest), context));
    decoder.window_log_max(MAX_WINDOW_LOG)?;
    // Validity must not depend on the size of a reused buffer. zstd omits checks if the content fits into the first
    // read, and it detects an understated content size only by running out of space.
    out.read_from(decoder.by_ref().take(1))?;
    out.read_from(decoder)?;
    if content_size.is_some_and(|size| size < (out.len() - start) as u64) {
        return Err(DecompressionError::invalid("the frame exceeds its content size"));
    }
    Ok(())
}

pub(super) fn window_descriptor(window_log: u32) -> u8 {
    ((window_log.clamp(MIN_WINDOW_LOG, MAX_WINDOW_LOG) - MIN_WINDOW_LOG) << 3).to_le_bytes()[0]
}
