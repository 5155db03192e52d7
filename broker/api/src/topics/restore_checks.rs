//! Checks for topics that are being restored from a backup.

use engine::metadata::feature_level;
use engine::metadata::image::{MetadataImage, Topic};
use wire::api_error::ApiError;
use wire::error_code::ErrorCode;

/// The retry delay suggested to clients of a topic that is being restored.
const RESTORE_RETRY_AFTER_MS: u32 = 1_000;

/// Fails while a topic is being restored from a backup. A producer would take offsets that belong to restored
/// records, and a consumer would mistake partial data for the whole topic.
pub(crate) fn reject_if_restoring(topic: &Topic) -> Result<(), ApiError> {
    if !topic.is_restoring() {
        return Ok(());
    }
    Err(ApiError::new(ErrorCode::NotReady, format!("topic {:?} is being restored from a backup", topic.name))
        .reason("the topic cannot be written or read until the restore is complete")
        .hint("wait for the restore to finish; if it was interrupted, run it again")
        .retry_after_ms(RESTORE_RETRY_AFTER_MS))
}

/// Fails if the cluster's feature level does not support restoring topics.
pub(crate) fn check_restore_supported(image: &MetadataImage) -> Result<(), ApiError> {
    if image.feature_level >= feature_level::REPLICA_MOVES {
        return Ok(());
    }
    Err(ApiError::new(
        ErrorCode::NotSupported,
        "restoring topics from a backup is not available until the cluster upgrade is finalized",
    )
    .reason("the brokers were upgraded, but the upgrade is not finalized")
    .hint("finalize the cluster upgrade"))
}
