//! The keyring, which holds the data keys of one data directory.

use std::path::{Path, PathBuf};

use disk::framed_file::{self, FramedFileError, read_framed, write_framed};
use disk::{Disk, OpenOptions};
use mutant::Mutant;
use raft_store::data_dir_layout::keyring_files;
use zeroize::Zeroizing;

use crate::error::EncryptionError;
use crate::root_key::{KEY_BYTES, RandomBytes, RootKey, RootKeyId, RootKeys};
use crate::sealed::{self, UnsealError};

const MAGIC: [u8; 8] = *b"ALTRKEYS";
const VERSION: u16 = 1;
/// The name with which both copies are sealed.
const SEALED_NAME: &str = "keyring";
const ENTRY_BYTES: usize = 8 + KEY_BYTES;

/// A key from which the keys of files are derived.
#[derive(Clone, PartialEq, Eq)]
pub(crate) struct DataKey {
    /// A random number, so that the keyring of another directory is never mistaken for the right one.
    pub(crate) id: u64,
    pub(crate) secret: Zeroizing<[u8; KEY_BYTES]>,
}

/// All data keys that a directory has ever used. It is stored twice, because losing it loses the directory.
/// Each copy is a framed file whose payload is a sealed object with this content:
///
/// | offset | size | field, little endian |
/// |---|---|---|
/// | 0 | 8 | when the newest key was created, in Unix milliseconds |
/// | 8 | 40 each | the keys, oldest first: 8 bytes of ID and 32 bytes of key |
#[derive(Clone, PartialEq, Eq)]
pub(crate) struct Keyring {
    /// The root key that seals the keyring.
    pub(crate) root_key: RootKeyId,
    pub(crate) rotated_ms: i64,
    /// Never empty.
    keys: Vec<DataKey>,
    /// The payload of the stored copies. It restores a copy without the root key, which a broker does not keep.
    sealed: Vec<u8>,
}

/// A keyring as it was found on disk.
pub(crate) struct StoredKeyring {
    pub(crate) keyring: Keyring,
    /// False if the other copy is missing, corrupt or from before an interrupted rotation.
    pub(crate) copies_match: bool,
}

impl Keyring {
    /// Creates a keyring with the keys of `previous`, if any, and a new current key.
    pub(crate) fn new(
        previous: Option<&Self>,
        root_key: &RootKey,
        random: &RandomBytes,
        now_ms: i64,
    ) -> Self {
        let mut keys = previous.map(|previous| previous.keys.clone()).unwrap_or_default();
        let id = u64::from_le_bytes(random().as_chunks().0[0]);
        keys.push(DataKey { id, secret: Zeroizing::new(random()) });
        Self { root_key: root_key.id(), rotated_ms: now_ms, keys, sealed: Vec::new() }
    }

    /// Returns the key for new files.
    pub(crate) fn current(&self) -> &DataKey {
        &self.keys[self.keys.len() - 1]
    }

    pub(crate) fn get(&self, id: u64) -> Option<&DataKey> {
        self.keys.iter().rfind(|key| key.id == id)
    }

    pub(crate) fn has_old_keys(&self) -> bool {
        self.keys.len() > 1
    }

    /// Durably replaces both copies, one after the other.
    pub(crate) fn save(
        &mut self,
        disk: &dyn Disk,
        root: &Path,
        root_key: &RootKey,
        random: &RandomBytes,
    ) -> disk::Result<()> {
        assert_eq!(self.root_key, root_key.id(), "the keyring must be sealed with the key that it names");
        let mut content = Zeroizing::new(Vec::with_capacity(8 + self.keys.len() * ENTRY_BYTES));
        content.extend_from_slice(&self.rotated_ms.to_le_bytes());
        for key in &self.keys {
            content.extend_from_slice(&key.id.to_le_bytes());
            content.extend_from_slice(key.secret.as_slice());
        }
        self.sealed = sealed::seal(root_key, SEALED_NAME, &content, random);
        keyring_files(root).iter().try_for_each(|path| {
            if mutant::is_active(Mutant::KeyUsedBeforeSync) && self.has_old_keys() {
                let file = disk.open(path, OpenOptions { write: true, ..OpenOptions::default() })?;
                return file.write_at(&framed_file::encode(MAGIC, VERSION, &self.sealed), 0);
            }
            write_framed(disk, path, MAGIC, VERSION, &self.sealed)
        })
    }

    /// Rewrites the stored copies that differ from this keyring, and returns their paths.
    pub(crate) fn repair_copies(&self, disk: &dyn Disk, root: &Path) -> disk::Result<Vec<PathBuf>> {
        let mut repaired = Vec::new();
        for path in keyring_files(root) {
            disk::evict_from_cache(disk, &path);
            if !read_framed(disk, &path, MAGIC).is_ok_and(|(_, payload)| payload == self.sealed) {
                write_framed(disk, &path, MAGIC, VERSION, &self.sealed)?;
                repaired.push(path);
            }
        }
        Ok(repaired)
    }

    /// Loads the newest copy that `keys` can decrypt. If an interrupted rotation left the copies different,
    /// either one is complete, because the new data key has not been used yet.
    pub(crate) fn load(
        disk: &dyn Disk,
        root: &Path,
        keys: Option<&RootKeys>,
    ) -> Result<StoredKeyring, EncryptionError> {
        let [first, second] = keyring_files(root).map(|path| Self::load_copy(disk, &path, keys));
        let errors = match (first, second) {
            (Ok(first), Ok(second)) => {
                let copies_match = first == second;
                let keyring = if second.keys.len() > first.keys.len() { second } else { first };
                return Ok(StoredKeyring { keyring, copies_match });
            }
            (Ok(keyring), Err(_)) | (Err(_), Ok(keyring)) => {
                return Ok(StoredKeyring { keyring, copies_match: false });
            }
            (Err(first), Err(second)) => [first, second],
        };
        let root = root.display();
        Err(match errors {
            [KeyringCopyError::MissingKey(id), _] | [_, KeyringCopyError::MissingKey(id)] => {
                let given =
                    keys.map_or("no keys were given".to_owned(), |keys| format!("the given keys are {keys}"));
                EncryptionError::Key(format!("{root} is encrypted and needs the root key {id}, but {given}"))
            }
            [KeyringCopyError::Disk(error), _] | [_, KeyringCopyError::Disk(error)] => error.into(),
            [KeyringCopyError::Unusable(first), KeyringCopyError::Unusable(second)] => {
                EncryptionError::Key(format!(
                    "both copies of the keyring are unusable ({first}; {second}): restore one of them, or, if other \
                 brokers hold replicas of all its data, move the contents of {root} aside so that this broker replicates the data again"
                ))
            }
        })
    }

    fn load_copy(disk: &dyn Disk, path: &Path, keys: Option<&RootKeys>) -> Result<Self, KeyringCopyError> {
        let unseal_error = |error| match error {
            UnsealError::MissingKey(id) => KeyringCopyError::MissingKey(id),
            error => KeyringCopyError::Unusable(format!("{}: {error}", path.display())),
        };
        let payload = match read_framed(disk, path, MAGIC) {
            Ok((VERSION, payload)) => payload,
            Ok(_) => return Err(unseal_error(UnsealError::UnsupportedVersion)),
            Err(FramedFileError::Disk(error)) => return Err(KeyringCopyError::Disk(error)),
            Err(error) => return Err(KeyringCopyError::Unusable(error.to_string())),
        };
        let root_key = sealed::key_id(&payload).map_err(unseal_error)?;
        let keys = keys.ok_or(KeyringCopyError::MissingKey(root_key))?;
        let content =
            Zeroizing::new(sealed::unseal(keys, SEALED_NAME, payload.clone()).map_err(unseal_error)?);
        Self::decode(root_key, &content, payload)
            .ok_or_else(|| unseal_error(UnsealError::Corrupt("it has no data key")))
    }

    fn decode(root_key: RootKeyId, content: &[u8], sealed: Vec<u8>) -> Option<Self> {
        let (rotated_ms, entries) = content.split_first_chunk()?;
        let decode_key = |entry: &[u8; ENTRY_BYTES]| {
            Some(DataKey {
                id: u64::from_le_bytes(*entry.first_chunk()?),
                secret: Zeroizing::new(*entry.last_chunk()?),
            })
        };
        let keys: Vec<DataKey> = entries.as_chunks().0.iter().map(decode_key).collect::<Option<_>>()?;
        (!keys.is_empty()).then_some(Self {
            root_key,
            rotated_ms: i64::from_le_bytes(*rotated_ms),
            keys,
            sealed,
        })
    }
}

/// The reason why one copy of the keyring cannot be used.
enum KeyringCopyError {
    MissingKey(RootKeyId),
    Unusable(String),
    Disk(disk::DiskError),
}
