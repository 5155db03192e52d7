//! Finds the individual records for which a batch was rejected, so that a producer can resend the others.
//!
//! This is a second pass over a rejected batch. The validation of accepted batches does not pay for it.

use bytes::Bytes;
use engine::partition::run_blocking_in_place;
use wire::api_error::ApiError;
use wire::error_code::ErrorCode;
use wire::record::{RecordView, admit_and_visit, split_batches};

use crate::records::RecordsLayer;
use crate::records::produce_types::PartitionProduceOutcome;
use crate::records::record_checks::{RecordChecks, RecordViolations};
use crate::records::validate_batches::RequestBudget;
use crate::schemas::validator::is_unknown_id;

/// Maximum number of invalid records that are reported for one request, which bounds the size of its response.
const MAX_REPORTED_RECORDS: usize = 10_000;

/// The work that the search for the invalid records of one request may still cause.
#[derive(Default)]
pub struct InvalidRecordBudget {
    validation: RequestBudget,
    reported: usize,
}

impl RecordsLayer {
    /// Returns the index and the error of each invalid record in the `batches` that had this outcome. Returns
    /// nothing if they were rejected for another reason.
    pub fn find_invalid_records(
        &self,
        outcome: &PartitionProduceOutcome,
        batches: &Bytes,
        budget: &mut InvalidRecordBudget,
    ) -> Vec<(usize, ApiError)> {
        let image = self.access.deps().metadata.image();
        let rejection = outcome.result.as_ref().err().filter(|error| is_record_error(error));
        let (Some(rejection), Some(topic)) = (rejection, image.topic(&outcome.topic)) else {
            return Vec::new();
        };
        // An unknown schema id is certain only if a quorum has confirmed that the local registry is current.
        let is_certain =
            |error: &ApiError| is_record_error(error) && (is_unknown_id(rejection) || !is_unknown_id(error));
        let mut schemas = self.schemas.validator(&image, topic, budget.validation.deadline);
        let checks = RecordChecks::new(topic, outcome.partition, outcome.received_ms);
        let capacity = MAX_REPORTED_RECORDS - budget.reported;
        let (mut invalid, mut index) = (Vec::<(usize, ApiError)>::new(), 0);
        run_blocking_in_place(|| {
            for batch in split_batches(batches.clone()).map_while(Result::ok) {
                let mut check = |record: &RecordView<'_>| {
                    if invalid.len() < capacity {
                        let mut found = RecordViolations::default();
                        checks.check_record(&batch.0, record, schemas.as_mut(), &mut found);
                        invalid.extend(found.into_error().filter(is_certain).map(|error| (index, error)));
                    }
                    index += 1;
                };
                if admit_and_visit(batch.clone(), &mut budget.validation.decompress_bytes, &mut check)
                    .is_err()
                {
                    break;
                }
            }
        });
        budget.reported += invalid.len();
        invalid
    }
}

fn is_record_error(error: &ApiError) -> bool {
    matches!(error.code, ErrorCode::InvalidRecord | ErrorCode::InvalidTimestamp | ErrorCode::SchemaViolation)
}
