//! A safe wrapper around AES-256-XTS of aws-lc, which `aws-lc-rs` does not provide.
//!
//! XTS needs no nonce, so a position can be rewritten, and it encrypts each 16-byte block independently, so a
//! prefix of a data unit has the same ciphertext as in the complete unit.

#![expect(unsafe_code, reason = "no crate offers a safe wrapper for the XTS functions of aws-lc")]

use std::ptr::{NonNull, null, null_mut};
use std::sync::Mutex;

use aws_lc_sys::{
    EVP_CIPHER_CTX, EVP_CIPHER_CTX_free, EVP_CIPHER_CTX_new, EVP_CipherInit_ex, EVP_CipherUpdate,
    EVP_aes_256_xts,
};
use disk::locked;
use zeroize::Zeroizing;

/// Size of a cipher block in bytes. The disk must write aligned blocks of this size atomically.
pub const BLOCK_BYTES: usize = 16;
/// Size of a data unit in bytes. The tweak of a unit is its index in the file.
pub(crate) const UNIT_BYTES: usize = 4096;
/// Length of an XTS key in bytes: two AES-256 keys.
pub(crate) const XTS_KEY_BYTES: usize = 64;

/// Selects one of the two key schedules. The values are those of the `enc` parameter in aws-lc.
#[derive(Debug, Clone, Copy)]
pub(crate) enum CipherDirection {
    Decrypt = 0,
    Encrypt = 1,
}

/// The cipher of one file. Threads use it concurrently, each with a context from a pool, so a key schedule is
/// computed once and no lock is held while data is processed.
pub(crate) struct XtsCipher {
    key: Zeroizing<[u8; XTS_KEY_BYTES]>,
    /// The unused contexts of each direction. There are at most as many as threads that used the file at once.
    idle: [Mutex<Vec<XtsContext>>; 2],
}

impl XtsCipher {
    pub(crate) fn new(key: Zeroizing<[u8; XTS_KEY_BYTES]>) -> Self {
        Self { key, idle: Default::default() }
    }

    /// Runs `work` with a context that no other thread uses.
    pub(crate) fn with_context<T>(
        &self,
        direction: CipherDirection,
        work: impl FnOnce(&mut XtsContext) -> T,
    ) -> T {
        let idle = &self.idle[direction as usize];
        let context = locked(idle).pop();
        let mut context = context.unwrap_or_else(|| XtsContext::new(&self.key, direction));
        let result = work(&mut context);
        locked(idle).push(context);
        result
    }
}

/// A key schedule for one direction.
pub(crate) struct XtsContext(NonNull<EVP_CIPHER_CTX>);

// SAFETY: the context is heap memory that this value owns exclusively and that is not tied to a thread.
unsafe impl Send for XtsContext {}

impl XtsContext {
    fn new(key: &[u8; XTS_KEY_BYTES], direction: CipherDirection) -> Self {
        aws_lc_rs::init();
        // SAFETY: the function has no preconditions.
        let Some(pointer) = NonNull::new(unsafe { EVP_CIPHER_CTX_new() }) else {
            std::alloc::handle_alloc_error(std::alloc::Layout::new::<EVP_CIPHER_CTX>());
        };
        let context = Self(pointer);
        // SAFETY: the context is valid, and `key` has the 64 bytes that this cipher reads.
        let status = unsafe {
            EVP_CipherInit_ex(
                pointer.as_ptr(),
                EVP_aes_256_xts(),
                null_mut(),
                key.as_ptr(),
                null(),
                direction as i32,
            )
        };
        assert_eq!(status, 1, "aws-lc must accept a derived key");
        context
    }

    /// Encrypts or decrypts `input`, which is a whole number of blocks from the start of the data unit with
    /// this index, into the start of `output`.
    pub(crate) fn process_unit(&mut self, index: u64, input: &[u8], output: &mut [u8]) {
        assert!(
            input.len().is_multiple_of(BLOCK_BYTES) && input.len() <= output.len().min(UNIT_BYTES),
            "the input must consist of whole blocks of one unit, and must fit in the output"
        );
        let (context, tweak) = (self.0.as_ptr(), u128::from(index).to_le_bytes());
        let (len, mut written) = (i32::try_from(input.len()).unwrap_or(0), 0);
        // SAFETY: the context is valid and borrowed exclusively, and `tweak` has the 16 bytes of an IV. With a
        // null cipher and key and the direction -1, the first call changes only the IV. XTS does not buffer, so
        // the second call writes exactly `len` bytes, which fit in `output`; the borrows rule out an overlap.
        let succeeded = unsafe {
            EVP_CipherInit_ex(context, null(), null_mut(), null(), tweak.as_ptr(), -1) == 1
                && EVP_CipherUpdate(context, output.as_mut_ptr(), &raw mut written, input.as_ptr(), len) == 1
        };
        assert!(succeeded && written == len, "aws-lc must process a valid data unit");
    }
}

impl Drop for XtsContext {
    fn drop(&mut self) {
        // SAFETY: the pointer came from `EVP_CIPHER_CTX_new` and is not used again. aws-lc zeroes the memory.
        unsafe { EVP_CIPHER_CTX_free(self.0.as_ptr()) }
    }
}

#[cfg(test)]
pub(crate) mod tests {
    use aes::Aes256;
    use aes::cipher::KeyInit;
    use proptest::prelude::*;
    use xts_mode::{Xts128, get_tweak_default};

    use super::*;

    pub(crate) fn hex(text: &str) -> Vec<u8> {
        let byte = |pair: &[u8]| u8::from_str_radix(std::str::from_utf8(pair).unwrap(), 16).unwrap();
        text.as_bytes().chunks(2).map(byte).collect()
    }

    fn process(cipher: &XtsCipher, direction: CipherDirection, index: u64, input: &[u8]) -> Vec<u8> {
        let mut output = vec![0; input.len()];
        cipher.with_context(direction, |context| context.process_unit(index, input, &mut output));
        output
    }

    /// Vectors 10 to 14 of IEEE 1619, each with the first and the last block of its 512 bytes of ciphertext.
    #[test]
    fn ciphertext_matches_ieee_1619_vectors() {
        let key = hex("2718281828459045235360287471352662497757247093699959574966967627\
             3141592653589793238462643383279502884197169399375105820974944592");
        let cipher = XtsCipher::new(Zeroizing::new(key.try_into().unwrap()));
        let plaintext: Vec<u8> = (0..=255).chain(0..=255).collect();
        for (index, first, last) in [
            (0xff, "1c3b3a102f770386e4836c99e370cf9b", "c4f36ffda9fcea70b9c6e693e148c151"),
            (0xffff, "77a31251618a15e6b92d1d66dffe7b50", "a4f9e27b42af8100cb9d59cef9645803"),
            (0xff_ffff, "e387aaa58ba483afa7e8eb469778317e", "2263a1eef52dd6888c309f5a7d712826"),
            (0xffff_ffff, "bf53d2dade78e822a4d949a9bc6766b0", "4c82f335abb152c4a93411373aaa8220"),
            (0xff_ffff_ffff, "64497e5a831e4a932c09be3e5393376d", "d609d273ad5b0d59631c531f6a0a57b9"),
        ] {
            let ciphertext = process(&cipher, CipherDirection::Encrypt, index, &plaintext);
            assert_eq!(
                (&ciphertext[..16], &ciphertext[496..]),
                (&hex(first)[..], &hex(last)[..]),
                "{index:x}"
            );
            assert_eq!(process(&cipher, CipherDirection::Decrypt, index, &ciphertext), plaintext);
        }
    }

    proptest! {
        #![proptest_config(ProptestConfig::with_cases(64))]
        #[test]
        fn prefix_of_a_unit_matches_an_independent_implementation(
            key: [[u8; 32]; 2], index: u64, blocks in 1..=UNIT_BYTES / BLOCK_BYTES, step: u8,
        ) {
            let plaintext: Vec<u8> = (0..=255_u8).cycle().take(UNIT_BYTES).map(|byte| byte.wrapping_mul(step)).collect();
            let mut expected = plaintext.clone();
            let [data_cipher, tweak_cipher] = key.map(|half| Aes256::new(&half.into()));
            Xts128::new(data_cipher, tweak_cipher).encrypt_sector(&mut expected, get_tweak_default(index.into()));
            let cipher = XtsCipher::new(Zeroizing::new(key.concat().try_into().unwrap()));
            let (plaintext, expected) = (&plaintext[..blocks * BLOCK_BYTES], &expected[..blocks * BLOCK_BYTES]);
            prop_assert_eq!(process(&cipher, CipherDirection::Encrypt, index, plaintext), expected);
            prop_assert_eq!(process(&cipher, CipherDirection::Decrypt, index, expected), plaintext);
        }
    }
}
