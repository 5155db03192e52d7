//! Encryption at rest: root keys, the keyring and a disk that encrypts every file.
//!
//! ```text
//! root key      from a file, the environment or a command; never stored
//!   └ data keys     in the keyring of a data directory, sealed with the root key; one per rotation
//!       └ file key      derived from a data key and the salt in the file's header
//! ```
//!
//! [`unlock_data_dir`] returns an [`EncryptedDisk`], which wraps any `Disk`, so the code that stores data
//! needs no knowledge of encryption. [`DataDirConversion`] copies a data directory into or out of this format, and
//! [`sealed`] encrypts objects that are written once, such as backup files. All ciphers come from aws-lc.
//!
//! **Invariants:** a data key is never removed, and is used only once the keyring is durable. The header of a
//! file never changes. No error and no `Debug` output contains a key.

mod conversion;
mod data_dir;
mod encrypted_disk;
mod encrypted_file;
mod error;
mod file_header;
mod file_keys;
mod key_source;
mod keyring;
mod parallel;
mod root_key;
pub mod sealed;
mod xts;

pub use conversion::{ConversionReport, DataDirConversion};
pub use data_dir::{check_data_dir, read_data_dir, unlock_data_dir};
pub use encrypted_disk::{EncryptedDisk, KeyStatus};
pub use error::EncryptionError;
pub use key_source::{KEY_SOURCE_TIMEOUT, KeySource};
pub use root_key::{
    RandomBytes, RootKey, RootKeyId, RootKeys, generate_key_line, redact_keys, system_random,
};
pub use xts::BLOCK_BYTES;
