//! Queue calls that fall back to other RPCs if a broker lacks theirs. A request that those RPCs cannot express
//! fails, so that no part of it is ignored.

use wire::api_error::ApiError;
use wire::delivery_rate::DeliveryRate;
use wire::error_code::ErrorCode;
use wire::pb;

use super::queues::{QueueAdmin, REDRIVE_TIMEOUT};
use crate::any_broker_rpc::call_any_broker;
use crate::error::ClientError;

const SELECTION_BY_QUEUE: &str = "selecting dead letters by queue";
/// The most dead letters that one request of a redrive or drop handles.
const DEAD_LETTERS_PER_REQUEST: u32 = 100_000;

impl QueueAdmin {
    /// Creates a queue from a [`NewQueue`](crate::NewQueue) with any options, or creates or updates one from the raw
    /// protocol request.
    ///
    /// # Errors
    /// Same as [`create_queue`](Self::create_queue). The code is `UnsupportedVersion` or `NotSupported` if the
    /// request needs an upgrade of the cluster.
    pub async fn put_queue(
        &self,
        queue: impl Into<pb::PutQueueRequest>,
    ) -> Result<pb::QueueDetails, ClientError> {
        let request: pb::PutQueueRequest = queue.into();
        let result = call_any_broker!(self.core, IfDefinite, queues.put_queue(request.clone()));
        if let Some(result) = if_supported(result) {
            return result;
        }
        Box::pin(self.put_without_options(request)).await.map(details_from_description)
    }

    /// Like [`describe_queue`](Self::describe_queue), with every property that the broker has. A subscription's rate
    /// per second is in its push settings, and any other rate is in the options.
    ///
    /// # Errors
    /// Same as [`describe_queue`](Self::describe_queue).
    pub async fn get_queue(&self, request: pb::GetQueueRequest) -> Result<pb::QueueDetails, ClientError> {
        let result = call_any_broker!(self.core, Always, queues.get_queue(request.clone()));
        if let Some(result) = if_supported(result) {
            return result;
        }
        self.describe_queue(pb::DescribeQueueRequest { name: request.name })
            .await
            .map(details_from_description)
    }

    /// Like [`list_dead_letters`](Self::list_dead_letters), but can select the dead letters of one queue.
    ///
    /// # Errors
    /// Same as [`list_dead_letters`](Self::list_dead_letters). The code is `UnsupportedVersion` if the request names
    /// a queue and the broker cannot select by queue.
    pub async fn find_dead_letters(
        &self,
        request: pb::FindDeadLettersRequest,
    ) -> Result<pb::FindDeadLettersResponse, ClientError> {
        let result = call_any_broker!(self.core, Always, queues.find_dead_letters(request.clone()));
        if let Some(result) = if_supported(result) {
            return result;
        }
        if !request.queue.is_empty() {
            return Err(unsupported(SELECTION_BY_QUEUE));
        }
        let mut response = pb::FindDeadLettersResponse::default();
        response.page = Some(self.list_dead_letters(request.selection.unwrap_or_default()).await?);
        Ok(response)
    }

    /// Like [`settle_dead_letters`](Self::settle_dead_letters), but can redrive to one queue, and returns warnings
    /// that name the other readers of the redriven records.
    ///
    /// Without a `limit`, it sends as many requests as the selection needs. With one, the caller continues from `next`.
    ///
    /// # Errors
    /// Same as [`settle_dead_letters`](Self::settle_dead_letters). The code is `UnsupportedVersion` or
    /// `NotSupported` if the request names a queue and the cluster needs an upgrade. Dead letters that were handled
    /// before an error stay handled, so the call can be repeated.
    pub async fn resolve_dead_letters(
        &self,
        mut request: pb::ResolveDeadLettersRequest,
    ) -> Result<pb::ResolveDeadLettersResponse, ClientError> {
        if request.limit > 0 {
            return self.resolve_page(request).await;
        }
        request.limit = DEAD_LETTERS_PER_REQUEST;
        let mut total = pb::ResolveDeadLettersResponse::default();
        loop {
            let mut page = self.resolve_page(request.clone()).await?;
            page.warnings.retain(|warning| !total.warnings.contains(warning));
            total.warnings.append(&mut page.warnings);
            total.letters += page.letters;
            if page.next.is_empty() {
                return Ok(total);
            }
            request.after = page.next;
        }
    }

    async fn resolve_page(
        &self,
        request: pb::ResolveDeadLettersRequest,
    ) -> Result<pb::ResolveDeadLettersResponse, ClientError> {
        let result = call_any_broker!(
            self.core,
            IfDefinite,
            queues.resolve_dead_letters(request.clone()),
            REDRIVE_TIMEOUT
        );
        if let Some(result) = if_supported(result) {
            return result;
        }
        if !request.queue.is_empty() {
            return Err(unsupported(SELECTION_BY_QUEUE));
        }
        let mut response = pb::ResolveDeadLettersResponse::default();
        response.letters = self.settle_dead_letters(request.selection.unwrap_or_default()).await?.letters;
        Ok(response)
    }

    async fn put_without_options(
        &self,
        request: pb::PutQueueRequest,
    ) -> Result<pb::QueueDescription, ClientError> {
        let settings = self.settings_with_options(&request).await?;
        let needs_put_webhook =
            !request.secret.is_empty() || (request.allows_unresolved_host && settings.push.is_some());
        let pb::PutQueueRequest { name, exists, dry_run, paused, requires_topic_read, secret, .. } = request;
        let settings = Some(settings);
        if paused && !exists && !needs_put_webhook {
            let request = pb::CreateQueueRequest { name, settings, dry_run };
            match requires_topic_read {
                true => self.create_requiring_topic_read(request).await,
                false => self.create_paused(request).await,
            }
        } else if paused || requires_topic_read {
            Err(unsupported("`paused` or `requires_topic_read` with the other fields of this request"))
        } else if needs_put_webhook {
            let request = pb::PutWebhookRequest { name, settings, secret, exists, dry_run };
            call_any_broker!(self.core, IfDefinite, provisioning.put_webhook(request))
        } else if exists {
            self.update_queue(pb::UpdateQueueRequest { name, settings, dry_run }).await
        } else {
            self.create_queue(pb::CreateQueueRequest { name, settings, dry_run }).await
        }
    }

    async fn settings_with_options(
        &self,
        request: &pb::PutQueueRequest,
    ) -> Result<pb::QueueSettings, ClientError> {
        let mut settings = request.settings.clone().unwrap_or_default();
        let options = request.options.clone().unwrap_or_default();
        if request.exists && options.rate.is_some() && settings.push.is_none() {
            // The request does not show whether the queue is a subscription.
            let current =
                self.describe_queue(pb::DescribeQueueRequest { name: request.name.clone() }).await?;
            settings.push =
                current.settings.and_then(|current| current.push).map(|_| pb::PushSettings::default());
        }
        merge_options(settings, options)
    }
}

/// Expresses the options as settings. This is possible for a subscription's rate per second, and for removals.
fn merge_options(
    mut settings: pb::QueueSettings,
    options: pb::QueueOptions,
) -> Result<pb::QueueSettings, ClientError> {
    let invalid = |message: String| ClientError::Failed(ApiError::new(ErrorCode::InvalidRequest, message));
    if options.log_topic.is_some_and(|topic| !topic.is_empty()) {
        return Err(unsupported("a log topic"));
    }
    let Some(rate) = options.rate else { return Ok(settings) };
    match (DeliveryRate::parse(&rate).map_err(invalid)?, &mut settings.push) {
        (None, None) => {}
        (None, Some(push)) => push.rate = push.rate.or(Some(0)),
        (Some(_), None) => return Err(unsupported("a rate for a queue without an endpoint")),
        (Some(_), Some(push)) if push.rate.is_some_and(|rate| rate > 0) => {
            return Err(invalid(
                "the request has a rate in both its options and its push settings".to_owned(),
            ));
        }
        (Some(rate), Some(push)) => {
            push.rate = Some(rate.as_per_second().ok_or_else(|| unsupported("a rate per minute or hour"))?);
        }
    }
    Ok(settings)
}

fn details_from_description(description: pb::QueueDescription) -> pb::QueueDetails {
    let mut details = pb::QueueDetails::default();
    details.description = Some(description);
    details.options = Some(pb::QueueOptions::default());
    details
}

/// Returns `None` if the broker lacks the RPC.
pub(super) fn if_supported<T>(result: Result<T, ClientError>) -> Option<Result<T, ClientError>> {
    match result {
        Err(ClientError::Failed(error)) if error.code == ErrorCode::UnsupportedVersion => None,
        result => Some(result),
    }
}

pub(super) fn unsupported(feature: &str) -> ClientError {
    let error =
        ApiError::new(ErrorCode::UnsupportedVersion, format!("the broker does not support {feature}"));
    ClientError::Failed(error.hint("upgrade all brokers, and finalize the upgrade"))
}

#[cfg(test)]
mod tests {
    use super::super::queues::NewQueue;
    use super::*;

    fn merged_rate(queue: impl Into<pb::PutQueueRequest>) -> Result<Option<u32>, ErrorCode> {
        let request: pb::PutQueueRequest = queue.into();
        let merged = merge_options(request.settings.unwrap(), request.options.unwrap_or_default());
        merged.map(|settings| settings.push.and_then(|push| push.rate)).map_err(|error| error.code())
    }

    #[test]
    fn options_become_settings_or_fail() {
        let queue = || NewQueue::new("q");
        let webhook = || queue().endpoint("https://shop.example/hook");
        assert_eq!(merged_rate(webhook()), Ok(None));
        assert_eq!(merged_rate(webhook().rate("10/s")), Ok(Some(10)));
        assert_eq!(merged_rate(webhook().rate("").log_topic("")), Ok(Some(0)));
        assert_eq!(merged_rate(queue().rate("")), Ok(None));
        assert_eq!(merged_rate(webhook().rate("fast")), Err(ErrorCode::InvalidRequest));
        for request in [queue().rate("10"), webhook().rate("10/m"), webhook().log_topic("log").rate("10")] {
            assert_eq!(merged_rate(request), Err(ErrorCode::UnsupportedVersion));
        }
    }
}
