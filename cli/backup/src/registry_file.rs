//! The file in which a backup run stores the schema registry. It is named after its content, so runs share it while
//! the registry does not change.

use std::collections::BTreeSet;

use aws_lc_rs::digest::{SHA256, digest};
use bytes::Bytes;
use wire::api_error::ApiError;
use wire::error_code::ErrorCode;

use crate::file_naming::schemas_dir;
use crate::registry_snapshot::RegistrySnapshot;
use crate::store::{BackupStore, corrupt_file_error};

/// Stores a snapshot and returns the file's name, or `None` if the snapshot is empty.
pub(crate) async fn save(
    store: &BackupStore,
    backup: &str,
    snapshot: &RegistrySnapshot,
) -> Result<Option<String>, ApiError> {
    if *snapshot == RegistrySnapshot::default() {
        return Ok(None);
    }
    let content = serde_json::to_vec(snapshot).map_err(|error| {
        ApiError::new(ErrorCode::Internal, format!("failed to serialize the schema registry: {error}"))
    })?;
    let name = file_name(store, &content);
    // An existing file is replaced, which also repairs it.
    store.put(format!("{}/{name}", schemas_dir(backup)), Bytes::from(content)).await?;
    Ok(Some(name))
}

/// Reads the snapshot in the file `name`.
///
/// # Errors
/// `DamagedBackup` or `BackupStore`.
pub(crate) async fn read(
    store: &BackupStore,
    backup: &str,
    name: &str,
) -> Result<RegistrySnapshot, ApiError> {
    let file = format!("{}/{name}", schemas_dir(backup));
    if !is_file_name(name) {
        return Err(corrupt_file_error(&file, "the manifest has an invalid file name"));
    }
    let content = store.get(&file).await?.ok_or_else(|| corrupt_file_error(&file, "the file is missing"))?;
    // An encrypted store has authenticated the content together with the name.
    if store.keys().is_none() && file_name(store, &content) != name {
        return Err(corrupt_file_error(&file, "checksum mismatch"));
    }
    serde_json::from_slice(&content).map_err(|error| corrupt_file_error(&file, &error.to_string()))
}

/// Deletes the registry files that no run references.
pub(crate) async fn prune(
    store: &BackupStore,
    backup: &str,
    referenced: &BTreeSet<String>,
) -> Result<(), ApiError> {
    for file in store.list_files(schemas_dir(backup)).await? {
        if is_file_name(&file.name) && !referenced.contains(&file.name) {
            store.remove(format!("{}/{}", schemas_dir(backup), file.name)).await?;
        }
    }
    Ok(())
}

/// In an encrypted store the hash is keyed, so it reveals nothing, and runs with different keys share no file.
fn file_name(store: &BackupStore, content: &[u8]) -> String {
    let digest = digest(&SHA256, content);
    let keyed = store.keys().map(|keys| keys.first().hash_digest(digest.as_ref()));
    let hash = keyed.as_ref().map_or(digest.as_ref(), |keyed| keyed);
    let hash: String = hash.iter().take(16).map(|byte| format!("{byte:02x}")).collect();
    format!("{hash}.json")
}

fn is_file_name(name: &str) -> bool {
    name.strip_suffix(".json")
        .is_some_and(|hash| hash.len() == 32 && hash.bytes().all(|byte| byte.is_ascii_hexdigit()))
}
