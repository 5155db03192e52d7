//! SCRAM (RFC 5802 and 7677): a login in which neither side sends the password, and the server keeps only what checks it.
//!
//! ```text
//! client → n,,n=alice,r=NONCE                      client first
//! server → r=NONCE+MORE,s=SALT,i=ITERATIONS        server first
//! client → c=biws,r=NONCE+MORE,p=PROOF             client last
//! server → v=SIGNATURE                             server last
//! ```
//!
//! Pure: nonces and salts come from the caller. Passwords are taken as the bytes that they are, as Kafka's clients take them.

use std::num::NonZeroU32;
use std::ops::RangeInclusive;

use aws_lc_rs::{constant_time, digest, hmac, pbkdf2};
use base64::Engine as _;
use base64::engine::general_purpose::STANDARD as BASE64;
use serde::{Deserialize, Serialize};

/// No message of a login is longer.
pub const MESSAGE_BYTES_MAX: usize = 4 << 10;
/// Iterations of the key derivation for new passwords: three times what RFC 7677 asks for, and some milliseconds of the client's time.
pub const ITERATIONS: u32 = 15_000;
/// A server that asks for more would only keep its client busy.
const ITERATIONS_MAX: u32 = 1_000_000;
/// Iterations of a password that somebody else has salted, as many as Kafka takes.
const SALTED_ITERATIONS: RangeInclusive<u32> = 4_096..=16_384;
/// Length of the salts that brokers make.
pub const SALT_BYTES: usize = 16;
/// Longest salt of such a password. Unit: bytes.
const SALT_BYTES_MAX: usize = 256;
/// What stands before each client first message: no channel binding, and no other name to act for.
const HEADER: &str = "n,,";
/// The same in base64, as the last message repeats it.
const HEADER_AGAIN: &str = "biws";

/// The hash that a login uses.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Hash {
    /// `SCRAM-SHA-256`
    Sha256,
    /// `SCRAM-SHA-512`
    Sha512,
}

impl Hash {
    /// Name of the mechanism, as SASL registers it.
    #[must_use]
    pub const fn mechanism(self) -> &'static str {
        match self {
            Self::Sha256 => "SCRAM-SHA-256",
            Self::Sha512 => "SCRAM-SHA-512",
        }
    }

    /// The hash of a mechanism.
    #[must_use]
    pub fn of_mechanism(name: &str) -> Option<Self> {
        [Self::Sha256, Self::Sha512].into_iter().find(|hash| hash.mechanism() == name)
    }

    fn bytes(self) -> usize {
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

    fn salted(self, password: &[u8], salt: &[u8], iterations: u32) -> Vec<u8> {
        let algorithm = match self {
            Self::Sha256 => pbkdf2::PBKDF2_HMAC_SHA256,
            Self::Sha512 => pbkdf2::PBKDF2_HMAC_SHA512,
        };
        let iterations = NonZeroU32::new(iterations).unwrap_or(NonZeroU32::MIN);
        let mut salted = vec![0; self.bytes()];
        pbkdf2::derive(algorithm, iterations, salt, password, &mut salted);
        salted
    }
}

/// Why a login ends. What is wrong with a name or password is not told apart.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum ScramError {
    /// A message breaks the rules.
    #[error("malformed SCRAM message: {0}")]
    Malformed(&'static str),
    /// The proof or the signature is wrong.
    #[error("invalid username or password")]
    Wrong,
}

/// What checks a password. It does not tell the password, and nobody can log in with it.
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Verifier {
    /// The hash that it belongs to.
    pub hash: Hash,
    /// How often the password was hashed.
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
    /// The verifier of a new password. Takes some milliseconds.
    #[must_use]
    pub fn new(hash: Hash, password: &str, salt: Vec<u8>, iterations: u32) -> Self {
        let salted = hash.salted(password.as_bytes(), &salt, iterations);
        Self::with(hash, &salted, salt, iterations)
    }

    /// The verifier of a password that its owner has salted; `None` if it does not have the length of the hash, has no salt or a very long
    /// one, or was hashed fewer than 4,096 or more than 16,384 times.
    #[must_use]
    pub fn of_salted(hash: Hash, salted: &[u8], salt: Vec<u8>, iterations: u32) -> Option<Self> {
        let is_fine = salted.len() == hash.bytes()
            && (1..=SALT_BYTES_MAX).contains(&salt.len())
            && SALTED_ITERATIONS.contains(&iterations);
        is_fine.then(|| Self::with(hash, salted, salt, iterations))
    }

    fn with(hash: Hash, salted: &[u8], salt: Vec<u8>, iterations: u32) -> Self {
        let stored_key = hash.digest(&hash.hmac(salted, b"Client Key"));
        Self { hash, iterations, salt, stored_key, server_key: hash.hmac(salted, b"Server Key") }
    }

    /// One that no password fits, for names that nobody has: who asks cannot tell.
    #[must_use]
    pub fn of_nobody(hash: Hash, salt: Vec<u8>, iterations: u32) -> Self {
        let (stored_key, server_key) = (vec![0; hash.bytes()], vec![0; hash.bytes()]);
        Self { hash, iterations, salt, stored_key, server_key }
    }

    /// Length of its salt.
    #[must_use]
    pub fn salt_bytes(&self) -> usize {
        self.salt.len()
    }

    /// True if it is this password's. Takes some milliseconds.
    #[must_use]
    pub fn fits(&self, password: &str) -> bool {
        let other = Self::new(self.hash, password, self.salt.clone(), self.iterations);
        constant_time::verify_slices_are_equal(&other.stored_key, &self.stored_key).is_ok()
    }

    /// The server's first message, for a nonce that begins with the client's.
    #[must_use]
    pub fn server_first(&self, nonce: &str) -> String {
        format!("r={nonce},s={},i={}", BASE64.encode(&self.salt), self.iterations)
    }

    /// Checks the client's last message, and makes the server's.
    ///
    /// # Errors
    /// [`ScramError`]; the caller has to check the nonce itself.
    pub fn finish(&self, first: &ClientFirst<'_>, last: &ClientLast<'_>) -> Result<String, ScramError> {
        let agreed = format!("{},{},{}", first.bare, self.server_first(last.nonce), last.without_proof);
        let signature = self.hash.hmac(&self.stored_key, agreed.as_bytes());
        if last.proof.len() != signature.len() {
            return Err(ScramError::Wrong);
        }
        let client_key: Vec<u8> = last.proof.iter().zip(&signature).map(|(a, b)| a ^ b).collect();
        constant_time::verify_slices_are_equal(&self.hash.digest(&client_key), &self.stored_key)
            .map_err(|_| ScramError::Wrong)?;
        Ok(format!("v={}", BASE64.encode(self.hash.hmac(&self.server_key, agreed.as_bytes()))))
    }
}

/// The first message of a client.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ClientFirst<'m> {
    /// Who wants to log in.
    pub user: String,
    /// The client's nonce.
    pub nonce: &'m str,
    bare: &'m str,
}

impl<'m> ClientFirst<'m> {
    /// Reads the message.
    ///
    /// # Errors
    /// [`ScramError::Malformed`].
    pub fn parse(message: &'m str) -> Result<Self, ScramError> {
        if message.len() > MESSAGE_BYTES_MAX {
            return Err(ScramError::Malformed("the message is too long"));
        }
        // `y` says that the client could bind the login to the channel, and that the server cannot.
        let bare = message.strip_prefix(HEADER).or_else(|| message.strip_prefix("y,,"));
        let bare = bare
            .ok_or(ScramError::Malformed("channel binding and authorization identities are not supported"))?;
        let (user, rest) = field(bare, "n=").ok_or(ScramError::Malformed("the username is missing"))?;
        let (nonce, _) = field(rest, "r=").ok_or(ScramError::Malformed("the nonce is missing"))?;
        if nonce.is_empty() {
            return Err(ScramError::Malformed("the nonce is empty"));
        }
        Ok(Self { user: unescaped(user)?, nonce, bare })
    }
}

/// The last message of a client.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ClientLast<'m> {
    /// The nonce of both sides.
    pub nonce: &'m str,
    proof: Vec<u8>,
    without_proof: &'m str,
}

impl<'m> ClientLast<'m> {
    /// Reads the message.
    ///
    /// # Errors
    /// [`ScramError::Malformed`].
    pub fn parse(message: &'m str) -> Result<Self, ScramError> {
        if message.len() > MESSAGE_BYTES_MAX {
            return Err(ScramError::Malformed("the message is too long"));
        }
        let (without_proof, proof) =
            message.rsplit_once(",p=").ok_or(ScramError::Malformed("the proof is missing"))?;
        let (binding, rest) = field(without_proof, "c=")
            .ok_or(ScramError::Malformed("the channel binding attribute is missing"))?;
        if ![HEADER_AGAIN, "eSws"].contains(&binding) {
            return Err(ScramError::Malformed("the channel binding is not supported"));
        }
        let (nonce, _) = field(rest, "r=").ok_or(ScramError::Malformed("the nonce is missing"))?;
        let proof =
            BASE64.decode(proof).map_err(|_| ScramError::Malformed("the proof is not valid base64"))?;
        Ok(Self { nonce, proof, without_proof })
    }
}

/// A password as it was hashed last. The server names the same salt until the password changes, so a client that keeps this hashes
/// it once (RFC 5802, section 5.1).
#[derive(Clone, Default)]
pub struct SaltedPassword {
    /// What it was made of: hash, password, salt and iterations.
    of: Option<(Hash, String, Vec<u8>, u32)>,
    salted: Vec<u8>,
}

/// The client's side of a login.
pub struct Login {
    hash: Hash,
    bare: String,
    nonce: String,
    password: String,
}

impl Login {
    /// Begins a login. `nonce` is printable text without commas that nobody can guess.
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

    /// The first message.
    #[must_use]
    pub fn first(&self) -> String {
        format!("{HEADER}{}", self.bare)
    }

    /// The answer to the server's first message, and what the server's last one must be. Takes some milliseconds.
    ///
    /// # Errors
    /// [`ScramError::Malformed`].
    pub fn last(&self, server_first: &str) -> Result<(String, String), ScramError> {
        self.last_with(server_first, &mut SaltedPassword::default())
    }

    /// As [`Login::last`], in microseconds if an earlier login with this password and salt has left `known`.
    ///
    /// # Errors
    /// [`ScramError::Malformed`].
    pub fn last_with(
        &self,
        server_first: &str,
        known: &mut SaltedPassword,
    ) -> Result<(String, String), ScramError> {
        let (nonce, rest) = field(server_first, "r=").ok_or(ScramError::Malformed("the nonce is missing"))?;
        if nonce.len() <= self.nonce.len() || !nonce.starts_with(&self.nonce) {
            return Err(ScramError::Malformed("the server nonce does not extend the client nonce"));
        }
        let (salt, rest) = field(rest, "s=").ok_or(ScramError::Malformed("the salt is missing"))?;
        let salt = BASE64.decode(salt).map_err(|_| ScramError::Malformed("the salt is not valid base64"))?;
        let (iterations, _) =
            field(rest, "i=").ok_or(ScramError::Malformed("the iteration count is missing"))?;
        let iterations = iterations.parse().ok().filter(|count| (1..=ITERATIONS_MAX).contains(count));
        let iterations = iterations.ok_or(ScramError::Malformed("the iteration count is out of range"))?;

        let of = Some((self.hash, self.password.clone(), salt.clone(), iterations));
        if known.of != of {
            *known =
                SaltedPassword { of, salted: self.hash.salted(self.password.as_bytes(), &salt, iterations) };
        }
        let client_key = self.hash.hmac(&known.salted, b"Client Key");
        let without_proof = format!("c={HEADER_AGAIN},r={nonce}");
        let agreed = format!("{},{server_first},{without_proof}", self.bare);
        let signature = self.hash.hmac(&self.hash.digest(&client_key), agreed.as_bytes());
        let proof: Vec<u8> = client_key.iter().zip(&signature).map(|(a, b)| a ^ b).collect();
        let server_key = self.hash.hmac(&known.salted, b"Server Key");
        let expected = format!("v={}", BASE64.encode(self.hash.hmac(&server_key, agreed.as_bytes())));
        Ok((format!("{without_proof},p={}", BASE64.encode(proof)), expected))
    }
}

/// A field that has to come now, and what stands behind it.
fn field<'m>(message: &'m str, name: &str) -> Option<(&'m str, &'m str)> {
    let value = message.strip_prefix(name)?;
    Some(value.split_once(',').unwrap_or((value, "")))
}

fn unescaped(name: &str) -> Result<String, ScramError> {
    let mut parts = name.split('=');
    let mut user = parts.next().unwrap_or_default().to_owned();
    for part in parts {
        let (sign, rest) = match (part.strip_prefix("2C"), part.strip_prefix("3D")) {
            (Some(rest), _) => (',', rest),
            (_, Some(rest)) => ('=', rest),
            _ => return Err(ScramError::Malformed("the username contains an invalid escape sequence")),
        };
        user.push(sign);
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
    fn the_example_of_the_standard_comes_out() {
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
    fn only_the_password_of_the_user_fits() {
        for hash in [Hash::Sha256, Hash::Sha512] {
            let verifier = Verifier::new(hash, "pass,wörd=", b"salt".to_vec(), 10);
            assert!(verifier.fits("pass,wörd=") && !verifier.fits("password"));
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
                finish("", &Verifier::of_nobody(hash, b"salt".to_vec(), ITERATIONS)),
                Err(ScramError::Wrong)
            );
            let stored = serde_json::to_string(&verifier).unwrap();
            assert_eq!(serde_json::from_str::<Verifier>(&stored).unwrap(), verifier);
            assert!(!stored.contains("wörd") && !format!("{verifier:?}").contains("salt"));
        }
    }

    #[test]
    fn a_password_is_hashed_again_only_if_something_has_changed() {
        let login = |password| Login::new(Hash::Sha256, "user", password, "abc");
        let told = |salt: &[u8], times| {
            Verifier::of_nobody(Hash::Sha256, salt.to_vec(), times).server_first("abcdef")
        };
        let mut known = SaltedPassword::default();
        for (password, told) in [
            ("one", told(b"salt", 10)),
            ("one", told(b"salt", 10)),
            ("one", told(b"pepper", 10)),
            ("one", told(b"pepper", 11)),
            ("two", told(b"pepper", 11)),
        ] {
            assert_eq!(login(password).last_with(&told, &mut known), login(password).last(&told));
        }
        known.salted[0] ^= 1;
        let (login, told) = (login("two"), told(b"pepper", 11));
        assert_ne!(
            login.last_with(&told, &mut known),
            login.last(&told),
            "the cached salted password must be used"
        );
    }

    #[test]
    fn a_password_that_came_salted_is_the_same_password() {
        for hash in [Hash::Sha256, Hash::Sha512] {
            let salted = hash.salted(b"pencil", b"salt", 4_096);
            let of = |salted, salt: &[u8], times| Verifier::of_salted(hash, salted, salt.to_vec(), times);
            assert_eq!(
                of(&salted, b"salt", 4_096),
                Some(Verifier::new(hash, "pencil", b"salt".to_vec(), 4_096))
            );
            assert_eq!(of(&salted[1..], b"salt", 4_096), None);
            assert_eq!(of(&salted, b"", 4_096), None);
            assert_eq!(of(&salted, &[7; 257], 4_096), None);
            assert_eq!((of(&salted, b"salt", 4_095), of(&salted, b"salt", 16_385)), (None, None));
        }
    }

    #[test]
    fn messages_that_break_the_rules_are_refused() {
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
