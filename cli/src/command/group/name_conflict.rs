//! Keeps `--if-not-exists` from skipping a resource whose name belongs to another kind of resource. Consumer groups,
//! queues, webhooks and routes share their names.

use wire::api_error::ApiError;
use wire::pb;

use super::group_kind_lookup::list_queues;
use crate::context::CommandContext;
use crate::exit_codes::CommandFailure;

/// Creates a queue, webhook or route.
pub(crate) async fn create_queue(
    context: &CommandContext,
    request: pb::PutQueueRequest,
) -> Result<pb::QueueDetails, CommandFailure> {
    match Box::pin(context.client()?.queues().put_queue(request.clone())).await {
        Ok(queue) => Ok(queue),
        Err(error) => {
            check_same_kind(context, &request.name, request.settings.as_ref(), &error.clone().into_api())
                .await?;
            Err(error.into())
        }
    }
}

/// Fails if `error` would be ignored although `name` is not of the `requested` kind. `None` is a consumer group.
pub(super) async fn check_same_kind(
    context: &CommandContext,
    name: &str,
    requested: Option<&pb::QueueSettings>,
    error: &ApiError,
) -> Result<(), CommandFailure> {
    if !context.existence_flag.ignores(error) {
        return Ok(());
    }
    let existing = match list_queues(context, name).await?.iter().find(|queue| queue.name == name) {
        Some(queue) => kind_name(queue.settings.as_ref()),
        // The caller may create the queue, but not describe it.
        None if error.message.ends_with("queue") => return Ok(()),
        None => kind_name(None),
    };
    let requested = kind_name(requested);
    if existing == requested {
        return Ok(());
    }
    let error = ApiError::new(error.code, format!("{name:?} is a {existing}, not a {requested}"));
    Err(error.hint("choose another name").into())
}

fn kind_name(settings: Option<&pb::QueueSettings>) -> &'static str {
    match settings.map(|settings| &settings.push) {
        None => "consumer group",
        Some(None) => "queue",
        Some(Some(_)) => "subscription",
    }
}
