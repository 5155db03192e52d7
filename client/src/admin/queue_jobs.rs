//! Retries and cancels single jobs, and cancels delayed records.

use wire::api_error::ApiError;
use wire::error_code::ErrorCode;
use wire::pb;

use super::queue_fallbacks::{if_supported, unsupported};
use super::queues::{QueueAdmin, REDRIVE_TIMEOUT};
use crate::any_broker_rpc::call_any_broker;
use crate::error::ClientError;

impl QueueAdmin {
    /// Ends the backoff of jobs, and delivers finished jobs again, only to this queue. Each position has its own
    /// result.
    ///
    /// # Errors
    /// Returns [`ClientError::Failed`] if the request definitely had no effect, and [`ClientError::Unknown`] if it
    /// may have taken effect.
    pub async fn retry_jobs(
        &self,
        request: pb::RetryJobsRequest,
    ) -> Result<pb::JobActionResponse, ClientError> {
        let result = call_any_broker!(self.core, IfDefinite, queues.retry_jobs(request), REDRIVE_TIMEOUT);
        if_supported(result).unwrap_or_else(|| Err(unsupported("retrying single jobs")))
    }

    /// Acknowledges jobs without a lease. A worker that holds one loses its lease. Each position has its own result.
    ///
    /// # Errors
    /// Same as [`retry_jobs`](Self::retry_jobs).
    pub async fn cancel_jobs(
        &self,
        request: pb::CancelJobsRequest,
    ) -> Result<pb::JobActionResponse, ClientError> {
        let result = call_any_broker!(self.core, IfDefinite, queues.cancel_jobs(request));
        if_supported(result).unwrap_or_else(|| Err(unsupported("cancelling single jobs")))
    }

    /// Like [`cancel_jobs`](Self::cancel_jobs), but leaves the jobs alone that a worker has or has had.
    ///
    /// # Errors
    /// Same as [`retry_jobs`](Self::retry_jobs). The code is `UnsupportedVersion` or `NotSupported` if the cluster
    /// needs an upgrade.
    pub async fn cancel_waiting_jobs(
        &self,
        request: pb::CancelJobsRequest,
    ) -> Result<pb::JobActionResponse, ClientError> {
        let result = call_any_broker!(self.core, IfDefinite, queues.cancel_waiting_jobs(request));
        if_supported(result).unwrap_or_else(|| Err(unsupported("cancelling only waiting jobs")))
    }

    /// Cancels a job unless it has started. `job` is a position such as `jobs/5@8`, or a
    /// [schedule ID](crate::Delivery::schedule_id). Returns `cancelled`, or the state of a job that is left alone:
    /// `running`, `retrying` or `finished`.
    ///
    /// # Errors
    /// Same as [`cancel_waiting_jobs`](Self::cancel_waiting_jobs). The code is `UnknownSchedule` if no job is known
    /// under the schedule ID, and `NotReady` if a new leader cannot tell yet whether the job is running.
    pub async fn cancel_waiting_job(
        &self,
        queue: impl Into<String>,
        job: impl Into<String>,
    ) -> Result<String, ClientError> {
        let mut request = pb::CancelJobsRequest::default();
        (request.queue, request.positions) = (queue.into(), vec![job.into()]);
        single_outcome(self.cancel_waiting_jobs(request).await?)
    }

    /// Retries the job at a position such as `jobs/5@8`. Returns `retried` if its backoff has ended, `redelivered`
    /// if it was finished and is delivered again, and `running` or `waiting` if nothing has changed.
    ///
    /// # Errors
    /// Same as [`retry_jobs`](Self::retry_jobs). The code is `OffsetOutOfRange` if there is no such record.
    pub async fn retry_job(
        &self,
        queue: impl Into<String>,
        position: impl Into<String>,
    ) -> Result<String, ClientError> {
        let mut request = pb::RetryJobsRequest::default();
        (request.queue, request.positions) = (queue.into(), vec![position.into()]);
        single_outcome(self.retry_jobs(request).await?)
    }

    /// Cancels the job at a position such as `jobs/5@8`, or with a schedule ID, even if it is running. Returns
    /// false if it was already finished.
    ///
    /// # Errors
    /// Same as [`retry_job`](Self::retry_job).
    pub async fn cancel_job(
        &self,
        queue: impl Into<String>,
        position: impl Into<String>,
    ) -> Result<bool, ClientError> {
        let mut request = pb::CancelJobsRequest::default();
        (request.queue, request.positions) = (queue.into(), vec![position.into()]);
        Ok(single_outcome(self.cancel_jobs(request).await?)? == "cancelled")
    }

    /// Cancels the delayed record with this [schedule ID](crate::Delivery::schedule_id). Returns false if no such
    /// record is pending, for example because it has already been delivered or cancelled.
    ///
    /// # Errors
    /// Same as [`cancel_scheduled`](Self::cancel_scheduled).
    pub async fn cancel_delayed(&self, id: impl Into<String>) -> Result<bool, ClientError> {
        match self.cancel_scheduled(pb::CancelScheduledRequest { id: id.into() }).await {
            Err(error) if error.code() == ErrorCode::UnknownSchedule => Ok(false),
            result => result.map(|_| true),
        }
    }
}

fn single_outcome(mut response: pb::JobActionResponse) -> Result<String, ClientError> {
    let missing = || ClientError::Unknown(ApiError::new(ErrorCode::Internal, "the response has no result"));
    let result = response.results.pop().ok_or_else(missing)?;
    match result.error.map(ApiError::from) {
        None => Ok(result.outcome),
        Some(error) if error.definite() => Err(ClientError::Failed(error)),
        Some(error) => Err(ClientError::Unknown(error)),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn error_of_a_position_shows_whether_it_may_have_taken_effect() {
        let outcome = |code: ErrorCode| {
            let (mut response, mut result) =
                (pb::JobActionResponse::default(), pb::JobActionResult::default());
            result.error = Some(ApiError::new(code, "failed").into());
            response.results.push(result);
            single_outcome(response)
        };
        assert!(matches!(outcome(ErrorCode::OffsetOutOfRange), Err(ClientError::Failed(_))));
        assert!(matches!(outcome(ErrorCode::OutcomeUnknown), Err(ClientError::Unknown(_))));
    }
}
