//! Opens the object store that the `remote_storage` section names.

use std::sync::Arc;

use engine::config::RemoteStorageConfig;
use object_storage::{BucketSettings, ObjectStore, StoreLocation, StoreOptions};
use wire::api_error::ApiError;
use wire::error_code::ErrorCode;

/// Opens the store without contacting it. Returns `None` if no URL is set.
///
/// # Errors
/// If the settings or the environment variables for S3 are invalid.
pub fn open_remote_store(config: &RemoteStorageConfig) -> Result<Option<Arc<dyn ObjectStore>>, ApiError> {
    if config.url.is_empty() {
        return Ok(None);
    }
    let location = StoreLocation::parse_url(&config.url)
        .map_err(|message| ApiError::new(ErrorCode::InvalidConfig, message))?;
    location.open(bucket_settings(config), StoreOptions::BROKER).map(Some)
}

pub(super) fn bucket_settings(config: &RemoteStorageConfig) -> BucketSettings<'_> {
    let [endpoint, addressing_style, server_side_encryption, kms_key_id] =
        [&config.endpoint, &config.addressing_style, &config.server_side_encryption, &config.kms_key_id]
            .map(|value| Some(value.as_str()).filter(|value| !value.is_empty()));
    BucketSettings { endpoint, addressing_style, server_side_encryption, kms_key_id }
}
