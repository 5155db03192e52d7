//! Opens the object store that the `remote_storage` section names.

use std::sync::Arc;

use engine::config::RemoteStorageConfig;
use object_storage::{ObjectStore, StoreLocation, StoreOptions};
use wire::api_error::ApiError;
use wire::error_code::ErrorCode;

/// Opens the store without contacting it. Returns `None` if no URL is set.
///
/// # Errors
/// If the URL, the endpoint or the environment variables for S3 are invalid.
pub fn open_remote_store(config: &RemoteStorageConfig) -> Result<Option<Arc<dyn ObjectStore>>, ApiError> {
    if config.url.is_empty() {
        return Ok(None);
    }
    let location = StoreLocation::parse_url(&config.url)
        .map_err(|message| ApiError::new(ErrorCode::InvalidConfig, message))?;
    let endpoint = Some(config.endpoint.as_str()).filter(|endpoint| !endpoint.is_empty());
    location.open(endpoint, StoreOptions::BROKER).map(Some)
}
