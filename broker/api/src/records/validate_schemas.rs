//! Validates plain records against the schema registry. Batches are validated in [`super::validate_batches`].
//!
//! Each write path calls this where its records enter, before they are split by partition or delay. An error
//! therefore names the record by its position in the request, and a delayed record is not validated again.

use engine::partition::run_blocking_in_place;
use tokio::time::Instant;
use wire::api_error::ApiError;

use crate::UnencodedRecord;
use crate::records::RecordsLayer;

impl RecordsLayer {
    /// Fails with `SchemaViolation` for the first record that `topic` does not accept. An unknown topic is an
    /// error too, because it could be created with validation before the records are appended.
    pub(crate) fn validate_schemas(
        &self,
        topic: &str,
        records: &[UnencodedRecord],
        deadline: Instant,
    ) -> Result<(), ApiError> {
        let image = self.access.deps().metadata.image();
        let validator = self.schemas.validator(&image, self.routing.topic(&image, topic)?, deadline);
        let Some(mut validator) = validator else { return Ok(()) };
        let is_cpu_bound = validator.is_cpu_bound();
        let mut validate_all = || {
            records.iter().try_for_each(|UnencodedRecord { key, value, headers, .. }| {
                let header =
                    |name: &str| headers.iter().rfind(|(key, _)| key == name).map(|(_, value)| &value[..]);
                validator.check((key.as_deref(), value.as_deref()), header)
            })
        };
        if is_cpu_bound { run_blocking_in_place(validate_all) } else { validate_all() }
    }
}
