//! Looks up queues and their topics, for the commands that show them.

use futures::{StreamExt, TryStreamExt};
use wire::pb;
use wire::topic_pattern::TopicPattern;

use super::extended_properties::ExtendedQueueProperties;
use crate::context::CommandContext;
use crate::exit_codes::CommandFailure;

/// Maximum number of concurrent `GetQueue` requests. Each one queries the leaders of the queue's
/// partitions.
const MAX_CONCURRENT_DESCRIBES: usize = 16;

/// Returns a note that lists the topics that do not exist yet. A queue may be created before its topics, but
/// the name could also be a typo.
pub(crate) async fn missing_topics_note(context: &CommandContext, topics: &[String]) -> Option<String> {
    let literal_names: Vec<String> =
        topics.iter().filter(|name| !TopicPattern::is_pattern(name)).cloned().collect();
    if literal_names.is_empty() {
        return None;
    }
    // The queue has already been created, so a failed lookup is not an error.
    let known = context.client().ok()?.admin().metadata(literal_names.clone()).await.ok()?.topics;
    let is_missing = |name: &&String| known.iter().all(|topic| topic.name != **name || topic.error.is_some());
    let missing: Vec<&str> = literal_names.iter().filter(is_missing).map(String::as_str).collect();
    (!missing.is_empty()).then(|| {
        format!(
            "these topics do not exist yet and will be read once they are created: {}",
            missing.join(", ")
        )
    })
}

/// Describes the queues and their current state, in the order of `names`.
///
/// # Errors
/// Fails if a name does not exist or is not a queue.
pub(crate) async fn describe_queues(
    context: &CommandContext,
    names: &[String],
) -> Result<(Vec<pb::QueueDescription>, Vec<ExtendedQueueProperties>), CommandFailure> {
    let queues = &context.client()?.queues();
    let describe = |name: &String| {
        let mut request = pb::GetQueueRequest::default();
        request.name.clone_from(name);
        let request = context.log_request("Queues/GetQueue", request);
        async move { Ok(ExtendedQueueProperties::split(queues.get_queue(request).await?)) }
    };
    futures::stream::iter(names.iter().map(describe)).buffered(MAX_CONCURRENT_DESCRIBES).try_collect().await
}
