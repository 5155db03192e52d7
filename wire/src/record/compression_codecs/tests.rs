//! Compares the decoders with new instances of the libraries' stream decoders, which released brokers and SDKs use.

use std::io::Read;

use lz4_flex::frame::{BlockMode, BlockSize, FrameEncoder, FrameInfo};
use proptest::prelude::*;
use proptest::sample::Index;

use super::*;

const LIMIT: usize = 400_000;

fn decode(compression: Compression, block: &[u8], limit: usize) -> Option<Vec<u8>> {
    decompress_with_limit(compression, block, limit, ZSTD_WINDOW_LOG_MAX).ok().map(|out| out.to_vec())
}

fn decode_as_released(compression: Compression, block: &[u8]) -> Option<Vec<u8>> {
    let decoder: Box<dyn Read> = match compression {
        Compression::Lz4 => Box::new(released_lz4::frame::FrameDecoder::new(block)),
        Compression::Gzip => Box::new(flate2::read::MultiGzDecoder::new(block)),
        _ => {
            let mut decoder = zstd::Decoder::with_buffer(block).unwrap();
            decoder.window_log_max(ZSTD_WINDOW_LOG_MAX).unwrap();
            Box::new(decoder)
        }
    };
    let mut out = Vec::new();
    (decoder.take(LIMIT as u64 + 1).read_to_end(&mut out).ok()? <= LIMIT).then_some(out)
}

/// Returns `len` bytes that repeat only after `period` bytes.
fn content(len: usize, period: usize) -> Vec<u8> {
    let noise =
        (0..period).map(|index| twox_hash::XxHash32::oneshot(0, &index.to_le_bytes()).to_le_bytes()[0]);
    noise.collect::<Vec<_>>().repeat(len.div_ceil(period))[..len].to_vec()
}

fn lz4(content: &[u8], info: FrameInfo) -> Vec<u8> {
    let mut encoder = FrameEncoder::with_frame_info(info, Vec::new());
    encoder.write_all(content).unwrap();
    encoder.finish().unwrap()
}

fn zstd(content: &[u8], window_log: u32, has_size: bool) -> Vec<u8> {
    let mut encoder = zstd::Encoder::new(Vec::new(), 1).unwrap();
    encoder.window_log(window_log).unwrap();
    encoder.set_pledged_src_size(has_size.then_some(content.len() as u64)).unwrap();
    encoder.write_all(content).unwrap();
    encoder.finish().unwrap()
}

fn encoded_block() -> impl Strategy<Value = (Compression, Vec<u8>)> {
    let len = prop_oneof![4 => 0..100_usize, 4 => 0..5000_usize, 1 => 0..300_000_usize];
    (len, 1..2000_usize, 0..6, any::<[bool; 5]>(), 19..26_u32).prop_map(
        |(len, period, format, options, window_log)| {
            let (content, [has_size, is_linked, is_large, block_checksums, content_checksum]) =
                (content(len, period), options);
            let info = FrameInfo::new()
                .content_size(has_size.then_some(len as u64))
                .block_mode(if is_linked { BlockMode::Linked } else { BlockMode::Independent })
                .block_size(if is_large { BlockSize::Max256KB } else { BlockSize::Max64KB })
                .block_checksums(block_checksums)
                .content_checksum(content_checksum);
            match format {
                0 => (Compression::Gzip, compress_gzip(&content).unwrap()),
                1 | 2 => (Compression::Zstd, zstd(&content, window_log, has_size)),
                _ => (Compression::Lz4, lz4(&content, info)),
            }
        },
    )
}

proptest! {
    #[test]
    fn decoders_accept_the_same_blocks_as_the_released_ones((compression, block) in encoded_block(), position: Index, bit in 0..8_u8) {
        let flipped = |position: usize| {
            let mut block = block.clone();
            // The zstd decoders differ if a frame understates its window.
if compression != Compression::Zstd || !(4..=5).contains(&position) { block[position] ^= 1_u8 << bit; }
            block
        };
        let (anywhere, near_edge) = (position.index(block.len()), position.index(block.len().min(16)));
        let [short, without_end] = [anywhere, block.len() - near_edge].map(|len| block[..len].to_vec());
        for block in [flipped(anywhere), flipped(near_edge), short, without_end, block.repeat(2), block.clone()] {
            prop_assert!(decode(compression, &block, LIMIT) == decode_as_released(compression, &block));
        }
    }
}

#[test]
fn limit_is_exact_for_every_codec() {
    let content = content(100_000, 300);
    for compression in (0..5).map(|id| Compression::from_id(id).unwrap()) {
        let block = compress_block(compression, &content).unwrap();
        assert!(decode(compression, &block, content.len()).unwrap() == content, "{compression:?}");
        for limit in [0, 70_000, content.len() - 1] {
            let result = decompress_with_limit(compression, &block, limit, ZSTD_WINDOW_LOG_MAX);
            assert!(matches!(result, Err(RecordError::InflatedTooLarge { .. })), "{compression:?}");
        }
    }
}

#[test]
fn lz4_memory_follows_the_content_instead_of_the_declared_block_size() {
    let content = content(5000, 20);
    let block = lz4_flex::block::compress(&content);
    let legacy =
        [&b"\x02\x21\x4c\x18"[..], &u32::try_from(block.len()).unwrap().to_le_bytes(), &block].concat();
    for frame in [lz4(&content, FrameInfo::new().block_size(BlockSize::Max4MB)), legacy] {
        let mut out = DecompressionBuffer::with_memory(Vec::new(), 16 << 20);
        lz4_frame::decompress(&frame, &mut out).unwrap();
        assert!(*out == content && out.capacity() <= 8 * content.len(), "{} bytes", out.capacity());
    }
}

#[test]
fn lz4_reference_cannot_expose_an_earlier_batch() {
    for (mode, distance) in
        [BlockMode::Linked, BlockMode::Independent].into_iter().flat_map(|mode| [(mode, 0), (mode, 2)])
    {
        // One literal, a reference of 18 bytes, and 20 literals.
        let block = [&[0x1e, b'a', distance, 0, 0xf0, 5][..], &[b'b'; 20]].concat();
        let frame = [&lz4(b"", FrameInfo::new().block_mode(mode))[..7], &[26, 0, 0, 0], &block].concat();
        let mut out = DecompressionBuffer::with_memory(b"secret".repeat(100), LIMIT);
        assert!(lz4_frame::decompress(&frame, &mut out).is_err(), "{:?}", &*out);
    }
}

#[test]
fn zstd_reference_beyond_the_window_cannot_expose_an_earlier_batch() {
    // A header with a window of 1 KiB.
    let header = &b"\x28\xb5\x2f\xfd\0\0"[..];
    assert_eq!(decode(Compression::Zstd, &[header, b"\x1d\0\0\xa1S\0"].concat(), LIMIT).unwrap(), [b'S'; 20]);
    // 3 KiB of "a", one literal, and a reference of 15 bytes at a distance of 3 KiB.
    let frame = [header, &b"\x02\x20\0a".repeat(3), b"\x4d\0\0\x09x\x01\x54\x01\x0b\x0c\x03\x0c"].concat();
    assert_eq!(&decode(Compression::Zstd, &frame, LIMIT).unwrap()[3072..], b"xaaaaaaaaaaaaaaa");
}

#[test]
fn zstd_frame_that_understates_its_size_is_rejected_after_a_larger_frame() {
    let content = content(300_000, 700);
    assert!(decode(Compression::Zstd, &zstd(&content, 10, true), LIMIT).unwrap() == content);
    // A content size of 100, two blocks of 100 bytes, and an empty last block.
    let frame = [&b"\x28\xb5\x2f\xfd\x20\x64"[..], &b"\x22\x03\0a".repeat(2), b"\x01\0\0"].concat();
    assert_eq!(
        [decode(Compression::Zstd, &frame, LIMIT), decode_as_released(Compression::Zstd, &frame)],
        [None, None]
    );
}

#[test]
fn zstd_window_limit_applies_even_if_the_content_fits_the_buffer() {
    let mut frame = zstd(&content(5000, 20), 10, true);
    // The window descriptor for 16 MiB.
    frame[5] = 14 << 3;
    assert!(decompress_with_limit(Compression::Zstd, &frame, LIMIT, PRODUCER_ZSTD_WINDOW_LOG_MAX).is_ok());
    assert!(decode(Compression::Zstd, &frame, LIMIT).is_none());
}
