//! Topics that are filled out of a backup.

use engine::metadata::image::{MetadataImage, Topic};
use engine::metadata::level;
use wire::api_error::ApiError;
use wire::error_code::ErrorCode;

/// Pause of whoever waits for a topic that is being restored. Unit: ms.
const RESTORED_AFTER_MS: u32 = 1_000;

/// Fails while a topic is filled out of a backup: who would write would take an offset that belongs to an old record, and who would
/// read would take a part for the whole.
pub(crate) fn not_while_restoring(topic: &Topic) -> Result<(), ApiError> {
    if !topic.is_restoring() {
        return Ok(());
    }
    Err(ApiError::new(ErrorCode::NotReady, format!("topic {:?} is being restored from a backup", topic.name))
        .reason("the topic cannot be written or read until the restore is complete")
        .hint("wait for the restore to finish; if it was interrupted, run it again")
        .retry_after_ms(RESTORED_AFTER_MS))
}

/// Fails while there are brokers that do not know what restoring is.
pub(crate) fn check_level(image: &MetadataImage) -> Result<(), ApiError> {
    if image.feature_level >= level::MOVES {
        return Ok(());
    }
    Err(ApiError::new(ErrorCode::NotSupported, "the cluster does not support restoring topics yet")
        .reason("the brokers were upgraded, but the upgrade is not finalized")
        .hint("finalize the cluster upgrade"))
}
