//! `queue`: what a worker does from a shell. Queues themselves are made and looked at with `group`.

pub(crate) mod args;
mod receive;
pub(crate) mod rules;
mod settle;
pub(crate) mod shown;

use futures::{StreamExt, TryStreamExt};
use wire::pb;
use wire::pb::settlement::Outcome;
use wire::topic_pattern::TopicPattern;

use self::args::Queue;
use crate::context::{Context, millis};
use crate::exit::Failure;

/// Queues that are asked for at the same time: each asks the leaders of its partitions.
const ASKED_AT_ONCE: usize = 16;

pub(crate) async fn run(context: &Context, command: Queue) -> Result<(), Failure> {
    let (leases, outcome) = match command {
        Queue::Receive(args) => return receive::run(context, &args).await,
        Queue::Ack { leases } => (leases, Outcome::Done(true)),
        Queue::Release { leases, after } => (leases, Outcome::ReleaseAfterMs(u64::from(millis(after)))),
        Queue::Fail { leases, reason } => (leases, Outcome::Failed(reason)),
        Queue::Reject { leases, reason } => (leases, Outcome::Rejected(reason)),
        Queue::Extend { leases, lease } => (leases, Outcome::ExtendMs(millis(lease))),
    };
    settle::run(context, &leases, &outcome).await
}

/// What to say of topics that are not there yet: a queue may be older than they are, and a name may be misspelt.
pub(crate) async fn missing(context: &Context, topics: &[String]) -> Option<String> {
    let named: Vec<String> = topics.iter().filter(|name| !TopicPattern::is_pattern(name)).cloned().collect();
    if named.is_empty() {
        return None;
    }
    // The queue is made: if nobody answers now, that is no failure.
    let known = context.client().ok()?.admin().metadata(named.clone()).await.ok()?.topics;
    let is_missing = |name: &&String| known.iter().all(|topic| topic.name != **name || topic.error.is_some());
    let missing: Vec<&str> = named.iter().filter(is_missing).map(String::as_str).collect();
    (!missing.is_empty()).then(|| {
        format!(
            "these topics do not exist yet and will be read once they are created: {}",
            missing.join(", ")
        )
    })
}

/// Queues, with where they stand, in the order of their names here.
///
/// # Errors
/// One of them does not exist, or is none.
pub(crate) async fn described(
    context: &Context,
    names: &[String],
) -> Result<Vec<pb::QueueDescription>, Failure> {
    let queues = &context.client()?.queues();
    let describe = |name: &String| {
        let request = context.call("Queues/DescribeQueue", pb::DescribeQueueRequest { name: name.clone() });
        async move { Ok(queues.describe_queue(request).await?) }
    };
    futures::stream::iter(names.iter().map(describe)).buffered(ASKED_AT_ONCE).try_collect().await
}
