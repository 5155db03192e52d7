//! SCRAM authentication (RFC 5802 and RFC 7677). The password is never sent, and the server stores only a
//! verifier.
//!
//! ```text
//! client → n,,n=alice,r=NONCE                      client first
//! server → r=NONCE+MORE,s=SALT,i=ITERATIONS        server first
//! client → c=biws,r=NONCE+MORE,p=PROOF             client last
//! server → v=SIGNATURE                             server last
//! ```
//!
//! This module is deterministic: the caller supplies nonces and salts. As in Kafka clients, passwords are
//! used as raw bytes, without SASLprep normalization.

use std::num::NonZeroU32;
use std::ops::RangeInclusive;

use aws_lc_rs::{constant_time, digest, hmac, pbkdf2};
use base64::Engine as _;
use base64::engine::general_purpose::STANDARD as BASE64;
use serde::{Deserialize, Serialize};

/// Maximum size of a SCRAM message.
pub const MESSAGE_BYTES_MAX: usize = 4 << 10;
/// The PBKDF2 iteration count for new passwords. It is over three times the RFC 7677 minimum and costs the
/// client a few milliseconds.
pub const ITERATIONS: u32 = 15_000;
/// Maximum iteration count that a client accepts, so that a server cannot make it waste CPU time.
const ITERATIONS_MAX: u32 = 1_000_000;
/// Allowed iteration counts for a password salted by the client, the same range as in Kafka.
const PRESALTED_ITERATION_RANGE: RangeInclusive<u32> = 4_096..=16_384;
/// Length in bytes of the salts that brokers generate.
pub const SALT_BYTES: usize = 16;
/// Maximum salt length in bytes for a password salted by the client.
const SALT_BYTES_MAX: usize = 256;
/// The GS2 header of the client-first message: no channel binding and no authorization identity.
const GS2_HEADER: &str = "n,,";
/// The GS2 header in base64, as repeated in the client-final message.
const GS2_HEADER_BASE64: &str = "biws";

/// The hash function of a SCRAM mechanism.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Hash {
    /// `SCRAM-SHA-256`
    Sha256,
    /// `SCRAM-SHA-512`
    Sha512,
}

impl Hash {
    /// The registered SASL mechanism name.
    #[must_use]
    pub const fn mechanism(self) -> &'static str {
        match self {
            Self::Sha256 => "SCRAM-SHA-256",
            Self::Sha512 => "SCRAM-SHA-512",
        }
    }

    /// Returns the hash function for a SASL mechanism name.
    #[must_use]
    pub fn of_mechanism(name: &str) -> Option<Self> {
        [Self::Sha256, Self::Sha512].into_iter().find(|hash| hash.mechanism() == name)
    }

    fn output_len(self) -> usize {
        match self {
            Self::Sha256 => digest::SHA256_OUTPUT_LEN,
            Self::Sha512 => digest::SHA512_OUTPUT_LEN,
        }
    }

    fn digest(self, data: &[u8]) -> Vec<u8> {
        let algorithm = match self {
            Self::Sha256 => &digest::SHA256,
            Self::Sha512 => &digest::SHA512,
        };
        digest::digest(algorithm, data).as_ref().to_vec()
    }

    fn hmac(self, key: &[u8], data: &[u8]) -> Vec<u8> {
        let algorithm = match self {
            Self::Sha256 => hmac::HMAC_SHA256,
            Self::Sha512 => hmac::HMAC_SHA512,
        };
        hmac::sign(&hmac::Key::new(algorithm, key), data).as_ref().to_vec()
    }

    fn salt_password(self, password: &[u8], salt: &[u8], iterations: u32) -> Vec<u8> {
        let algorithm = match self {
            Self::Sha256 => pbkdf2::PBKDF2_HMAC_SHA256,
            Self::Sha512 => pbkdf2::PBKDF2_HMAC_SHA512,
        };
        let iterations = NonZeroU32::new(iterations).unwrap_or(NonZeroU32::MIN);
        let mut salted = vec![0; self.output_len()];
        pbkdf2::derive(algorithm, iterations, salt, password, &mut salted);
        salted
    }
}

/// A SCRAM authentication failure. An unknown user and a wrong password are deliberately indistinguishable.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum ScramError {
    /// A message violates the protocol.
    #[error("malformed SCRAM message: {0}")]
    Malformed(&'static str),
    /// The proof or the signature is wrong.
    #[error("invalid username or password")]
    Wrong,
}

/// The stored credential that a server uses to verify a password. It does not reveal the password and cannot
/// be used to authenticate.
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Verifier {
    /// The hash function that the keys were derived with.
    pub hash: Hash,
    /// The PBKDF2 iteration count.
    pub iterations: u32,
    #[serde(with = "base64_bytes")]
    salt: Vec<u8>,
    #[serde(with = "base64_bytes")]
    stored_key: Vec<u8>,
    #[serde(with = "base64_bytes")]
    server_key: Vec<u8>,
}

impl std::fmt::Debug for Verifier {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "Verifier({})", self.hash.mechanism())
    }
}

impl Verifier {
    /// Derives the verifier for a password. Takes a few milliseconds.
    #[must_use]
    pub fn new(hash: Hash, password: &str, salt: Vec<u8>, iterations: u32) -> Self {
        let salted = hash.salt_password(password.as_bytes(), &salt, iterations);
        Self::from_salted_unchecked(hash, &salted, salt, iterations)
    }

    /// Creates a verifier from a password that the client has already salted. Returns `None` if its length
    /// differs from the hash length, the salt is empty or longer than 256 bytes, or the iteration count is
    /// outside 4,096 to 16,384.
    #[must_use]
    pub fn of_salted(hash: Hash, salted: &[u8], salt: Vec<u8>, iterations: u32) -> Option<Self> {
        let is_valid = salted.len() == hash.output_len()
            && (1..=SALT_BYTES_MAX).contains(&salt.len())
            && PRESALTED_ITERATION_RANGE.contains(&iterations);
        is_valid.then(|| Self::from_salted_unchecked(hash, salted, salt, iterations))
    }

    fn from_salted_unchecked(hash: Hash, salted: &[u8], salt: Vec<u8>, iterations: u32) -> Self {
        let stored_key = hash.digest(&hash.hmac(salted, b"Client Key"));
        Self { hash, iterations, salt, stored_key, server_key: hash.hmac(salted, b"Server Key") }
    }

    /// Creates a dummy verifier that matches no password. It is used for unknown users, so that clients
    /// cannot tell whether a user exists.
    #[must_use]
    pub fn dummy(hash: Hash, salt: Vec<u8>, iterations: u32) -> Self {
        let (stored_key, server_key) = (vec![0; hash.output_len()], vec![0; hash.output_len()]);
        Self { hash, iterations, salt, stored_key, server_key }
    }

    /// Deprecated alias of [`dummy`](Self::dummy).
    #[deprecated(note = "use `dummy`")]
    #[must_use]
    pub fn of_nobody(hash: Hash, salt: Vec<u8>, iterations: u32) -> Self {
        Self::dummy(hash, salt, iterations)
    }

    /// The length of the salt in bytes.
    #[must_use]
    pub fn salt_bytes(&self) -> usize {
        self.salt.len()
    }

    /// Returns true if `password` matches this verifier. Takes a few milliseconds.
    #[must_use]
    pub fn matches_password(&self, password: &str) -> bool {
        let candidate = Self::new(self.hash, password, self.salt.clone(), self.iterations);
        constant_time::verify_slices_are_equal(&candidate.stored_key, &self.stored_key).is_ok()
    }

    /// Deprecated alias of [`matches_password`](Self::matches_password).
    #[deprecated(note = "use `matches_password`")]
    #[must_use]
    pub fn fits(&self, password: &str) -> bool {
        self.matches_password(password)
    }

    /// Builds the server-first message. `nonce` must start with the client's nonce.
    #[must_use]
    pub fn server_first(&self, nonce: &str) -> String {
        format!("r={nonce},s={},i={}", BASE64.encode(&self.salt), self.iterations)
    }

    /// Verifies the proof in the client-final message and returns the server-final message.
    ///
    /// # Errors
    /// [`ScramError`] if the proof is wrong. The caller must check the nonce itself.
    pub fn finish(&self, first: &ClientFirst<'_>, last: &ClientLast<'_>) -> Result<String, ScramError> {
        let auth_message = format!("{},{},{}", first.bare, self.server_first(last.nonce), last.without_proof);
        let signature = self.hash.hmac(&self.stored_key, auth_message.as_bytes());
        if last.proof.len() != signature.len() {
            return Err(ScramError::Wrong);
        }
        let client_key: Vec<u8> = last.proof.iter().zip(&signature).map(|(a, b)| a ^ b).collect();
        constant_time::verify_slices_are_equal(&self.hash.digest(&client_key), &self.stored_key)
            .map_err(|_| ScramError::Wrong)?;
        Ok(format!("v={}", BASE64.encode(self.hash.hmac(&self.server_key, auth_message.as_bytes()))))
    }
}

/// A parsed SCRAM client-first message.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ClientFirst<'m> {
    /// The name of the user to authenticate.
    pub user: String,
    /// The client's nonce.
    pub nonce: &'m str,
    bare: &'m str,
}

impl<'m> ClientFirst<'m> {
    /// Parses a client-first message.
    ///
    /// # Errors
    /// [`ScramError::Malformed`].
    pub fn parse(message: &'m str) -> Result<Self, ScramError> {
        if message.len() > MESSAGE_BYTES_MAX {
            return Err(ScramError::Malformed("the message is too long"));
        }
        // The `y` flag means that the client supports channel binding but believes that the server does not.
        let bare = message.strip_prefix(GS2_HEADER).or_else(|| message.strip_prefix("y,,"));
        let bare = bare
            .ok_or(ScramError::Malformed("channel binding and authorization identities are not supported"))?;
        let (user, rest) =
            parse_attribute(bare, "n=").ok_or(ScramError::Malformed("the username is missing"))?;
        let (nonce, _) = parse_attribute(rest, "r=").ok_or(ScramError::Malformed("the nonce is missing"))?;
        if nonce.is_empty() {
            return Err(ScramError::Malformed("the nonce is empty"));
        }
        Ok(Self { user: unescape_username(user)?, nonce, bare })
    }
}

/// A parsed SCRAM client-final message.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ClientLast<'m> {
    /// The combined client and server nonce.
    pub nonce: &'m str,
    proof: Vec<u8>,
    without_proof: &'m str,
}

impl<'m> ClientLast<'m> {
    /// Parses a client-final message.
    ///
    /// # Errors
    /// [`ScramError::Malformed`].
    pub fn parse(message: &'m str) -> Result<Self, ScramError> {
        if message.len() > MESSAGE_BYTES_MAX {
            return Err(ScramError::Malformed("the message is too long"));
        }
        let (without_proof, proof) =
            message.rsplit_once(",p=").ok_or(ScramError::Malformed("the proof is missing"))?;
        let (binding, rest) = parse_attribute(without_proof, "c=")
            .ok_or(ScramError::Malformed("the channel binding attribute is missing"))?;
        if ![GS2_HEADER_BASE64, "eSws"].contains(&binding) {
            return Err(ScramError::Malformed("the channel binding is not supported"));
        }
        let (nonce, _) = parse_attribute(rest, "r=").ok_or(ScramError::Malformed("the nonce is missing"))?;
        let proof =
            BASE64.decode(proof).map_err(|_| ScramError::Malformed("the proof is not valid base64"))?;
        Ok(Self { nonce, proof, without_proof })
    }
}

/// A cache of the most recent salted password. The server sends the same salt until the password changes, so
/// a client that keeps this cache derives the key only once (RFC 5802, section 5.1).
#[derive(Clone, Default)]
pub struct SaltedPassword {
    /// The inputs that `salted` was derived from: hash function, password, salt and iteration count.
    inputs: Option<(Hash, String, Vec<u8>, u32)>,
    salted: Vec<u8>,
}

/// The client side of a SCRAM exchange.
pub struct Login {
    hash: Hash,
    bare: String,
    nonce: String,
    password: String,
}

impl Login {
    /// Starts an exchange. `nonce` must be unpredictable printable text without commas.
    #[must_use]
    pub fn new(hash: Hash, user: &str, password: &str, nonce: &str) -> Self {
        let name = user.replace('=', "=3D").replace(',', "=2C");
        Self {
            hash,
            bare: format!("n={name},r={nonce}"),
            nonce: nonce.to_owned(),
            password: password.to_owned(),
        }
    }

    /// Returns the client-first message.
    #[must_use]
    pub fn first(&self) -> String {
        format!("{GS2_HEADER}{}", self.bare)
    }

    /// Processes the server-first message. Returns the client-final message and the expected server-final
    /// message. Takes a few milliseconds.
    ///
    /// # Errors
    /// [`ScramError::Malformed`].
    pub fn last(&self, server_first: &str) -> Result<(String, String), ScramError> {
        self.last_with(server_first, &mut SaltedPassword::default())
    }

    /// Like [`Login::last`], but takes only microseconds if `cache` holds the result of an earlier exchange
    /// with the same password and salt.
    ///
    /// # Errors
    /// [`ScramError::Malformed`].
    pub fn last_with(
        &self,
        server_first: &str,
        cache: &mut SaltedPassword,
    ) -> Result<(String, String), ScramError> {
        let (nonce, rest) =
            parse_attribute(server_first, "r=").ok_or(ScramError::Malformed("the nonce is missing"))?;
        if nonce.len() <= self.nonce.len() || !nonce.starts_with(&self.nonce) {
            return Err(ScramError::Malformed("the server nonce does not extend the client nonce"));
        }
        let (salt, rest) = parse_attribute(rest, "s=").ok_or(ScramError::Malformed("the salt is missing"))?;
        let salt = BASE64.decode(salt).map_err(|_| ScramError::Malformed("the salt is not valid base64"))?;
        let (iterations, _) =
            parse_attribute(rest, "i=").ok_or(ScramError::Malformed("the iteration count is missing"))?;
        let iterations = iterations.parse().ok().filter(|count| (1..=ITERATIONS_MAX).contains(count));
        let iterations = iterations.ok_or(ScramError::Malformed("the iteration count is out of range"))?;

        let inputs = Some((self.hash, self.password.clone(), salt.clone(), iterations));
        if cache.inputs != inputs {
            *cache = SaltedPassword {
                inputs,
                salted: self.hash.salt_password(self.password.as_bytes(), &salt, iterations),
            };
        }
        let client_key = self.hash.hmac(&cache.salted, b"Client Key");
        let without_proof = format!("c={GS2_HEADER_BASE64},r={nonce}");
        let auth_message = format!("{},{server_first},{without_proof}", self.bare);
        let signature = self.hash.hmac(&self.hash.digest(&client_key), auth_message.as_bytes());
        let proof: Vec<u8> = client_key.iter().zip(&signature).map(|(a, b)| a ^ b).collect();
        let server_key = self.hash.hmac(&cache.salted, b"Server Key");
        let expected = format!("v={}", BASE64.encode(self.hash.hmac(&server_key, auth_message.as_bytes())));
        Ok((format!("{without_proof},p={}", BASE64.encode(proof)), expected))
    }
}

/// Parses the attribute `name` at the start of `message`. Returns its value and the rest of the message.
fn parse_attribute<'m>(message: &'m str, name: &str) -> Option<(&'m str, &'m str)> {
    let value = message.strip_prefix(name)?;
    Some(value.split_once(',').unwrap_or((value, "")))
}

fn unescape_username(name: &str) -> Result<String, ScramError> {
    let mut parts = name.split('=');
    let mut user = parts.next().unwrap_or_default().to_owned();
    for part in parts {
        let (character, rest) = match (part.strip_prefix("2C"), part.strip_prefix("3D")) {
            (Some(rest), _) => (',', rest),
            (_, Some(rest)) => ('=', rest),
            _ => return Err(ScramError::Malformed("the username contains an invalid escape sequence")),
        };
        user.push(character);
        user.push_str(rest);
    }
    Ok(user)
}

mod base64_bytes {
    use base64::Engine as _;
    use serde::{Deserialize as _, Deserializer, Serializer, de};

    pub(super) fn serialize<S: Serializer>(bytes: &[u8], serializer: S) -> Result<S::Ok, S::Error> {
        serializer.serialize_str(&super::BASE64.encode(bytes))
    }

    pub(super) fn deserialize<'de, D: Deserializer<'de>>(deserializer: D) -> Result<Vec<u8>, D::Error> {
        super::BASE64.decode(String::deserialize(deserializer)?).map_err(de::Error::custom)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The example of RFC 7677, section 3.
    #[test]
    fn exchange_matches_rfc_7677_example() {
        let salt = BASE64.decode("W22ZaJ0SNY7soEsUEjb6gQ==").unwrap();
        let verifier = Verifier::new(Hash::Sha256, "pencil", salt, 4096);
        let login = Login::new(Hash::Sha256, "user", "pencil", "rOprNGfwEbeRWgbNEkqO");
        assert_eq!(login.first(), "n,,n=user,r=rOprNGfwEbeRWgbNEkqO");
        let nonce = "rOprNGfwEbeRWgbNEkqO%hvYDpWUa2RaTCAfuxFIlj)hNlF$k0";
        let server_first = verifier.server_first(nonce);
        assert_eq!(server_first, format!("r={nonce},s=W22ZaJ0SNY7soEsUEjb6gQ==,i=4096"));
        let (last, expected) = login.last(&server_first).unwrap();
        assert_eq!(last, format!("c=biws,r={nonce},p=dHzbZapWIk4jUhN+Ute9ytag9zjfMHgsqmmiz7AndVQ="));
        let first = login.first();
        let (first, last) = (ClientFirst::parse(&first).unwrap(), ClientLast::parse(&last).unwrap());
        assert_eq!((first.user.as_str(), last.nonce), ("user", nonce));
        assert_eq!(verifier.finish(&first, &last).unwrap(), expected);
        assert_eq!(expected, "v=6rriTRBi23WpRR/wtup+mMhUZUn/dB5nLTJRsjl95G4=");
    }

    #[test]
    fn verifier_accepts_only_the_correct_password() {
        for hash in [Hash::Sha256, Hash::Sha512] {
            let verifier = Verifier::new(hash, "pass,wörd=", b"salt".to_vec(), 10);
            assert!(verifier.matches_password("pass,wörd=") && !verifier.matches_password("password"));
            let finish = |password: &str, verifier: &Verifier| {
                let login = Login::new(hash, "a,b=c", password, "abc");
                let (first, (last, _)) =
                    (login.first(), login.last(&verifier.server_first("abcdef")).unwrap());
                let first = ClientFirst::parse(&first).unwrap();
                assert_eq!(first.user, "a,b=c");
                verifier.finish(&first, &ClientLast::parse(&last).unwrap())
            };
            assert!(finish("pass,wörd=", &verifier).is_ok());
            assert_eq!(finish("password", &verifier), Err(ScramError::Wrong));
            assert_eq!(
                finish("", &Verifier::dummy(hash, b"salt".to_vec(), ITERATIONS)),
                Err(ScramError::Wrong)
            );
            let stored = serde_json::to_string(&verifier).unwrap();
            assert_eq!(serde_json::from_str::<Verifier>(&stored).unwrap(), verifier);
            assert!(!stored.contains("wörd") && !format!("{verifier:?}").contains("salt"));
        }
    }

    #[test]
    fn salted_password_is_recomputed_only_when_inputs_change() {
        let login = |password| Login::new(Hash::Sha256, "user", password, "abc");
        let challenge = |salt: &[u8], iterations| {
            Verifier::dummy(Hash::Sha256, salt.to_vec(), iterations).server_first("abcdef")
        };
        let mut cache = SaltedPassword::default();
        for (password, challenge) in [
            ("one", challenge(b"salt", 10)),
            ("one", challenge(b"salt", 10)),
            ("one", challenge(b"pepper", 10)),
            ("one", challenge(b"pepper", 11)),
            ("two", challenge(b"pepper", 11)),
        ] {
            assert_eq!(login(password).last_with(&challenge, &mut cache), login(password).last(&challenge));
        }
        cache.salted[0] ^= 1;
        let (login, challenge) = (login("two"), challenge(b"pepper", 11));
        assert_ne!(
            login.last_with(&challenge, &mut cache),
            login.last(&challenge),
            "the cached salted password must be used"
        );
    }

    #[test]
    fn presalted_password_yields_the_same_verifier() {
        for hash in [Hash::Sha256, Hash::Sha512] {
            let salted = hash.salt_password(b"pencil", b"salt", 4_096);
            let from_salted = |salted, salt: &[u8], iterations| {
                Verifier::of_salted(hash, salted, salt.to_vec(), iterations)
            };
            assert_eq!(
                from_salted(&salted, b"salt", 4_096),
                Some(Verifier::new(hash, "pencil", b"salt".to_vec(), 4_096))
            );
            assert_eq!(from_salted(&salted[1..], b"salt", 4_096), None);
            assert_eq!(from_salted(&salted, b"", 4_096), None);
            assert_eq!(from_salted(&salted, &[7; 257], 4_096), None);
            assert_eq!(
                (from_salted(&salted, b"salt", 4_095), from_salted(&salted, b"salt", 16_385)),
                (None, None)
            );
        }
    }

    #[test]
    fn malformed_messages_are_rejected() {
        for first in
            ["", "n,,", "n,,n=a", "n,,n=a,r=", "p=tls-unique,,n=a,r=b", "n,a=x,n=a,r=b", "n,,n=a=2D,r=b"]
        {
            assert!(ClientFirst::parse(first).is_err(), "{first:?}");
        }
        for last in ["", "c=biws,r=a", "c=biws,p=YQ==", "c=eHh4,r=a,p=YQ==", "c=biws,r=a,p=*"] {
            assert!(ClientLast::parse(last).is_err(), "{last:?}");
        }
        let login = Login::new(Hash::Sha256, "a", "b", "abc");
        for first in
            ["", "r=abc,s=YQ==,i=1", "r=xabcd,s=YQ==,i=1", "r=abcd,s=*,i=1", "r=abcd,s=YQ==,i=99999999"]
        {
            assert!(login.last(first).is_err(), "{first:?}");
        }
        let long = format!("n,,n=a,r={}", "x".repeat(MESSAGE_BYTES_MAX));
        assert!(ClientFirst::parse(&long).is_err());
    }
}
