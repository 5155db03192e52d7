//! Root keys, their text format, and key derivation.

use std::fmt;
use std::sync::Arc;

use aws_lc_rs::hkdf;
use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use zeroize::Zeroizing;

/// Length of a root key, a data key and a salt, in bytes.
pub(crate) const KEY_BYTES: usize = 32;
/// Number of base64 characters of a key, without the padding.
const KEY_CHARS: usize = 43;

/// A source of unpredictable bytes. The simulator injects a seeded one.
pub type RandomBytes = Arc<dyn Fn() -> [u8; KEY_BYTES] + Send + Sync>;

/// The public name of a root key, derived from the key. It is displayed as eight hex digits.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub struct RootKeyId(pub u32);

impl fmt::Display for RootKeyId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:08x}", self.0)
    }
}

/// A key that the operator provides. `Debug` shows only its ID.
#[derive(Clone)]
pub struct RootKey {
    id: RootKeyId,
    secret: Zeroizing<[u8; KEY_BYTES]>,
}

impl RootKey {
    /// Returns the key's ID.
    #[must_use]
    pub fn id(&self) -> RootKeyId {
        self.id
    }

    /// Returns a keyed hash of a checksum, which can be published without revealing the checksum.
    #[must_use]
    pub fn hash_checksum(&self, checksum: u32) -> u32 {
        u32::from_be_bytes(*self.derive(&checksum.to_le_bytes(), "altair checksum"))
    }

    /// Like [`RootKey::hash_checksum`], for a digest whose keyed hash must not collide with another.
    #[must_use]
    pub fn hash_digest(&self, digest: &[u8]) -> [u8; 16] {
        *self.derive(digest, "altair digest")
    }

    pub(crate) fn derive<const N: usize>(&self, salt: &[u8], purpose: &str) -> Zeroizing<[u8; N]> {
        derive_key(&self.secret, salt, purpose)
    }

    fn parse(text: &str) -> Option<Self> {
        let bytes = Zeroizing::new(STANDARD.decode(text).ok()?);
        let secret = Zeroizing::new(<[u8; KEY_BYTES]>::try_from(bytes.as_slice()).ok()?);
        Some(Self { id: RootKeyId(u32::from_be_bytes(*derive_key(&secret, &[], "altair key id"))), secret })
    }
}

impl fmt::Debug for RootKey {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "RootKey({})", self.id)
    }
}

/// The keys of one source; never empty. The first key encrypts, and all keys decrypt. `Display` lists their
/// IDs.
#[derive(Debug, Clone)]
pub struct RootKeys(Vec<RootKey>);

impl RootKeys {
    /// Parses one key per line, in any encoding that editors produce. Blank lines and `#` comments are
    /// ignored.
    ///
    /// # Errors
    /// Returns a description of the problem, which quotes no part of the input.
    pub fn parse(bytes: &[u8]) -> Result<Self, String> {
        let text = text_encoding::decode(bytes).map_err(|_| "the content is not text".to_owned())?;
        let text = Zeroizing::new(text);
        let mut keys = Vec::new();
        for (number, line) in (1..).zip(text.lines()) {
            let line = line.split('#').next().unwrap_or_default();
            // Concatenating files leaves the byte-order mark of the second file at the start of a line.
            let line = line.trim_start_matches('\u{feff}').trim();
            if !line.is_empty() {
                keys.push(RootKey::parse(line).ok_or_else(|| {
                    format!(
                        "line {number} is not a key: expected 32 bytes in base64 (44 characters), as \
                         `altair encryption create-key` prints"
                    )
                })?);
            }
        }
        if keys.is_empty() { Err("it contains no key".to_owned()) } else { Ok(Self(keys)) }
    }

    /// Returns the key that encrypts.
    #[must_use]
    pub fn first(&self) -> &RootKey {
        &self.0[0]
    }

    /// Returns all keys, in order.
    pub fn iter(&self) -> impl Iterator<Item = &RootKey> {
        self.0.iter()
    }

    /// Returns the key with this ID.
    #[must_use]
    pub fn get(&self, id: RootKeyId) -> Option<&RootKey> {
        self.0.iter().find(|key| key.id == id)
    }
}

impl fmt::Display for RootKeys {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.0.iter().map(|key| key.id.to_string()).collect::<Vec<_>>().join(", "))
    }
}

/// Generates a root key and returns it as a line of a key file, without the line break.
#[must_use]
pub fn generate_key_line(random: &RandomBytes) -> String {
    STANDARD.encode(random())
}

/// Returns the random number generator of aws-lc, which the operating system seeds.
#[must_use]
pub fn system_random() -> RandomBytes {
    Arc::new(|| {
        let mut bytes = [0; KEY_BYTES];
        assert!(aws_lc_rs::rand::fill(&mut bytes).is_ok(), "aws-lc aborts if it cannot get random bytes");
        bytes
    })
}

/// Replaces everything in `text` that has the form of a root key. Use it on text that is not supposed to
/// contain a key but may by mistake, such as a path or the error output of a command.
#[must_use]
pub fn redact_keys(text: &str) -> String {
    let is_base64 = |character: char| character.is_ascii_alphanumeric() || matches!(character, '+' | '/');
    let redact =
        |part: &str| match part.strip_suffix('=').map(|part| (part, part.trim_end_matches(is_base64))) {
            Some((part, prefix)) if part.len() - prefix.len() >= KEY_CHARS => format!("{prefix}(key)"),
            _ => part.to_owned(),
        };
    text.split_inclusive('=').map(redact).collect()
}

/// Derives `N` bytes from `secret` with HKDF-SHA-256.
pub(crate) fn derive_key<const N: usize>(
    secret: &[u8; KEY_BYTES],
    salt: &[u8],
    purpose: &str,
) -> Zeroizing<[u8; N]> {
    struct OutputLength(usize);
    impl hkdf::KeyType for OutputLength {
        fn len(&self) -> usize {
            self.0
        }
    }
    let mut key = Zeroizing::new([0; N]);
    let derived = hkdf::Salt::new(hkdf::HKDF_SHA256, salt)
        .extract(secret)
        .expand(&[purpose.as_bytes()], OutputLength(N))
        .and_then(|output| output.fill(key.as_mut_slice()));
    assert!(derived.is_ok(), "HKDF must be able to produce {N} bytes");
    key
}

#[cfg(test)]
pub(crate) mod tests {
    use proptest::prelude::*;

    use super::*;

    /// The bytes 0 to 31.
    pub(crate) const KEY: &str = "AAECAwQFBgcICQoLDA0ODxAREhMUFRYXGBkaGxwdHh8=";
    const OTHER_KEY: &str = "+/+/+/+/+/+/+/+/+/+/+/+/+/+/+/+/+/+/+/+/+/8=";

    #[test]
    fn key_id_and_checksum_hash_match_golden_values() {
        let keys = RootKeys::parse(KEY.as_bytes()).unwrap();
        assert_eq!(format!("{keys} {keys:?}"), "79d782c8 RootKeys([RootKey(79d782c8)])");
        assert_eq!(keys.first().hash_checksum(7), 0x9250_8ff0);
    }

    #[test]
    fn files_from_any_editor_give_the_same_keys() {
        let text = format!("# keys\n\n  {OTHER_KEY}  # new\n{KEY}\n");
        let expected = RootKeys::parse(text.as_bytes()).unwrap().to_string();
        assert!(expected.ends_with(", 79d782c8"), "{expected}");
        let windows = format!("\u{feff}{}", text.replace('\n', "\r\n"));
        let utf16: Vec<u8> = windows.encode_utf16().flat_map(u16::to_le_bytes).collect();
        let concatenated = format!("{OTHER_KEY}\n\u{feff}{KEY}\r\n");
        for bytes in [windows.as_bytes(), &utf16, concatenated.as_bytes()] {
            assert_eq!(RootKeys::parse(bytes).unwrap().to_string(), expected);
        }
    }

    #[test]
    fn malformed_keys_are_reported_without_their_content() {
        let hex = "ab".repeat(32);
        for line in [&KEY[1..], &KEY[4..], &KEY[..43], &hex, &KEY.repeat(2), &format!("\"{KEY}\"")] {
            let error = RootKeys::parse(format!("{OTHER_KEY}\n{line}").as_bytes()).unwrap_err();
            assert!(error.starts_with("line 2 is not a key") && !error.contains(&line[5..15]), "{error}");
        }
        assert_eq!(RootKeys::parse(b"\n# none\n").unwrap_err(), "it contains no key");
        assert_eq!(RootKeys::parse(&[0x80; 32]).unwrap_err(), "the content is not text");
    }

    proptest! {
        #[test]
        fn generated_key_parses_and_is_redacted(secret: [u8; KEY_BYTES], around in "[ -~é]{0,20}") {
            let line = generate_key_line(&(Arc::new(move || secret) as RandomBytes));
            let keys = RootKeys::parse(line.as_bytes()).unwrap();
            prop_assert_eq!(*keys.first().secret, secret);
            let redacted = redact_keys(&format!("{around}{line}{around}"));
            prop_assert!(!redacted.contains(&line[..20]));
            prop_assert_eq!(redact_keys(&around), around);
        }

        #[test]
        fn arbitrary_bytes_are_rejected(bytes: Vec<u8>) {
            prop_assert!(RootKeys::parse(&bytes).is_err());
        }
    }
}
