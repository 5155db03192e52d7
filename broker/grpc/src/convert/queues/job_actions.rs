//! Protobuf conversion for the results of retrying and cancelling jobs.

use api::JobActionResponse;
use wire::pb;

pub(crate) fn job_action_response(
    JobActionResponse { results, warnings }: JobActionResponse,
) -> pb::JobActionResponse {
    let mut response = pb::JobActionResponse::default();
    response.warnings = warnings;
    for (position, outcome) in results {
        let mut result = pb::JobActionResult::default();
        result.position = position;
        match outcome {
            Ok(outcome) => {
                result.outcome = outcome.name().to_owned();
                result.previous_state = outcome.previous_state().unwrap_or_default().to_owned();
            }
            Err(error) => result.error = Some(error.into()),
        }
        response.results.push(result);
    }
    response
}
