//! Computes the CRC-32C of data that contains a batch by reusing the batch's own checksum, so that its
//! records are not read again.

use super::BATCH_HEADER_LEN;
use super::batch_header::{CRC_POS, CRC_START};

/// The CRC-32C polynomial in reflected form: the highest bit is the coefficient of x⁰.
const POLYNOMIAL: u32 = 0x82f6_3b78;
/// x to the power of 2⁰, 2¹, 2² and so on, modulo the polynomial.
const POWERS: [u32; 64] = powers();
/// Below this size, checksumming the bytes directly is faster than combining checksums.
const MIN_COMBINE_BYTES: usize = 4 << 10;

/// Extends the checksum `prefix_crc` with a batch, given as its header and its records.
///
/// The batch must have passed [`super::validate_batch`]. For large batches the stored CRC is reused, so if
/// the bytes were corrupted after validation, the result does not match them. A later reader then detects the
/// corruption, which a newly computed checksum would hide.
#[must_use]
pub fn append_checksum(prefix_crc: u32, header: &[u8; BATCH_HEADER_LEN], records: &[u8]) -> u32 {
    if records.len() < MIN_COMBINE_BYTES {
        return crc32c::crc32c_append(crc32c::crc32c_append(prefix_crc, header), records);
    }
    let prefix_crc = crc32c::crc32c_append(prefix_crc, &header[..CRC_START]);
    let covered_len = (BATCH_HEADER_LEN - CRC_START + records.len()) as u64;
    shift(prefix_crc, covered_len) ^ stored_crc(header)
}

/// Like [`append_checksum`], but extends `prefix_crc` only with the records, as they are stored after `header`.
#[must_use]
pub fn append_records_checksum(prefix_crc: u32, header: &[u8; BATCH_HEADER_LEN], records: &[u8]) -> u32 {
    if records.len() < MIN_COMBINE_BYTES {
        return crc32c::crc32c_append(prefix_crc, records);
    }
    // The header's contribution is part of the stored CRC, and adding it again cancels it.
    shift(prefix_crc ^ crc32c::crc32c(&header[CRC_START..]), records.len() as u64) ^ stored_crc(header)
}

fn stored_crc(header: &[u8; BATCH_HEADER_LEN]) -> u32 {
    u32::from_be_bytes(std::array::from_fn(|index| header[CRC_POS + index]))
}

/// Returns the contribution of `checksum` to the checksum of data that is `bytes` bytes longer. Each
/// additional byte multiplies it by x⁸.
fn shift(mut checksum: u32, bytes: u64) -> u32 {
    let mut exponent = bytes * 8;
    while exponent != 0 {
        checksum = multiply(checksum, POWERS[exponent.trailing_zeros() as usize]);
        exponent &= exponent - 1;
    }
    checksum
}

/// Multiplies two polynomials modulo the CRC polynomial.
const fn multiply(mut a: u32, mut b: u32) -> u32 {
    let mut product = 0;
    while a != 0 {
        if a >> 31 == 1 {
            product ^= b;
        }
        a <<= 1;
        b = if b & 1 == 1 { (b >> 1) ^ POLYNOMIAL } else { b >> 1 };
    }
    product
}

const fn powers() -> [u32; 64] {
    let mut powers = [1 << 30; 64];
    let mut index = 1;
    while index < 64 {
        powers[index] = multiply(powers[index - 1], powers[index - 1]);
        index += 1;
    }
    powers
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;
    use crate::record::{Compression, RecordBatchBuilder};

    fn batch(value: &[u8]) -> Vec<u8> {
        let mut builder = RecordBatchBuilder::new(Compression::None);
        builder.push(5, Some(b"key"), Some(value), &[]);
        builder.build().expect("the batch must encode").to_vec()
    }

    fn combined_and_direct_crc(prefix_crc: u32, batch: &[u8]) -> (u32, u32) {
        let (header, records) = batch.split_first_chunk().expect("the batch must have a complete header");
        (append_checksum(prefix_crc, header, records), crc32c::crc32c_append(prefix_crc, batch))
    }

    proptest! {
        #[test]
        fn combined_checksum_equals_direct_checksum(prefix_crc: u32, fill: u8, len in 0..3 * MIN_COMBINE_BYTES) {
            let value: Vec<u8> = (0..len).map(|index| fill.wrapping_mul(index.to_le_bytes()[0])).collect();
            let (appended, direct) = combined_and_direct_crc(prefix_crc, &batch(&value));
            prop_assert_eq!(appended, direct);
        }
    }

    #[test]
    fn corruption_after_validation_remains_detectable() {
        let mut batch = batch(&[7; 2 * MIN_COMBINE_BYTES]);
        batch[MIN_COMBINE_BYTES] ^= 1;
        let (appended, direct) = combined_and_direct_crc(5, &batch);
        assert_ne!(appended, direct);
    }
}
