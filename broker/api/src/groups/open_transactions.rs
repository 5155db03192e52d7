//! Describes transactions to operators, and finds long-running transactions that block consumers.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use engine::metadata::image::MetadataImage;
use engine::queue::Queue;
use engine::security::ResourceKind;
use engine::transaction::{ONCE, State, Transaction};
use wire::api_error::ApiError;
use wire::ids::{TopicId, TopicIdPartition, TopicPartition};

use crate::groups::ConsumerGroups;
use crate::groups::describe::topics_of;
use crate::{Operation, RequestContext};

/// Minimum time before a transaction is reported as stuck.
const STUCK_AFTER_MS: i64 = 10_000;
/// Maximum number of stuck transactions that are reported.
const STUCK_TOLD_MAX: usize = 5;
/// Maximum number of partitions, and of consumers, listed in one finding.
const NAMED_MAX: usize = 3;

/// The state of one transactional id.
#[derive(Debug, Clone)]
pub struct TransactionDescription {
    /// The transactional id.
    pub id: String,
    /// The current producer and the state of its transaction.
    pub state: Arc<Transaction>,
    /// The partitions in the current transaction.
    pub partitions: Vec<TopicPartition>,
    /// The groups and queues that consume these partitions and are blocked until the transaction ends.
    pub waiting: Vec<String>,
}

impl ConsumerGroups {
    /// Describes the given transactional ids, or all of them if `ids` is empty.
    ///
    /// # Errors
    /// Only the errors common to all requests.
    pub fn describe_transactions(
        &self,
        context: &RequestContext,
        ids: &[String],
    ) -> Result<Vec<TransactionDescription>, ApiError> {
        let named: Vec<&str> = ids.iter().map(String::as_str).collect();
        self.admit(context, Operation::DescribeTransactions, &named)?;
        let image = self.parts().metadata.image();
        let selected: Vec<_> = if ids.is_empty() {
            image.transactions.iter().filter(|(id, _)| !id.starts_with(ONCE)).collect()
        } else {
            ids.iter().filter_map(|id| Some((id, image.transactions.get(id)?))).collect()
        };
        let is_visible = |kind: ResourceKind, name: &str| self.sees(context, kind, name);
        let seen = selected.into_iter().filter(|(id, _)| is_visible(ResourceKind::TransactionalId, id));
        let described = seen.map(|(id, one)| {
            let (partitions, waiting) = visible_partitions_and_readers(&image, one, &is_visible);
            TransactionDescription { id: id.clone(), state: one.clone(), partitions, waiting }
        });
        Ok(described.collect())
    }
}

/// Returns a one-line health finding for each of the oldest stuck transactions: those that have been open for
/// more than half of their timeout, or that cannot finish ending. The findings name only the resources that
/// are visible to the caller.
pub(crate) fn stuck(
    image: &MetadataImage,
    now_ms: i64,
    is_visible: &impl Fn(ResourceKind, &str) -> bool,
) -> Vec<String> {
    let open = image.transactions.open().filter_map(|(id, one)| match one.state {
        State::Open { began_ms, .. } => {
            let patience_ms = STUCK_AFTER_MS.max(i64::from(one.timeout_ms) / 2);
            Some((id, one, "been open", began_ms, patience_ms))
        }
        _ => None,
    });
    let ending = image.transactions.ending();
    let ending = ending.map(|(id, one)| (id, one, "been ending", one.changed_ms, STUCK_AFTER_MS));
    let is_stuck = |(_, one, _, since_ms, patience_ms): &(_, &Arc<Transaction>, _, i64, i64)| {
        now_ms - since_ms > *patience_ms && one.state.partitions().next().is_some()
    };
    let mut stuck: Vec<_> = open.chain(ending).filter(is_stuck).collect();
    stuck.sort_by_key(|(_, _, _, since_ms, _)| *since_ms);
    let told = stuck.into_iter().take(STUCK_TOLD_MAX).map(|(id, one, what, since_ms, _)| {
        let (partitions, waiting) = visible_partitions_and_readers(image, one, is_visible);
        let partitions: Vec<String> =
            partitions.iter().map(|of| format!("{}/{}", of.topic, of.partition)).collect();
        let partitions = if partitions.is_empty() { "its partitions".to_owned() } else { first(&partitions) };
        let since = Duration::from_secs(u64::try_from((now_ms - since_ms) / 1_000).unwrap_or_default());
        let whose = match id.strip_prefix(ONCE) {
            Some(_) => "an atomic produce request".to_owned(),
            None if !is_visible(ResourceKind::TransactionalId, id) => "a transaction".to_owned(),
            None => {
                format!("transaction {id:?} (producer {}, epoch {})", one.producer.id.0, one.producer.epoch)
            }
        };
        let waiting = match waiting {
            none if none.is_empty() => String::new(),
            some => format!(", including {}", first(&some)),
        };
        let since = humantime::format_duration(since);
        format!("{whose} has {what} for {since} and blocks consumers of {partitions}{waiting}")
    });
    told.collect()
}

fn first(names: &[String]) -> String {
    let named = names.iter().take(NAMED_MAX).cloned().collect::<Vec<_>>().join(", ");
    match names.len().saturating_sub(NAMED_MAX) {
        0 => named,
        more => format!("{named} and {more} more"),
    }
}

/// The partitions of an unfinished transaction and the groups and queues that read them, as far as they are visible to the caller.
fn visible_partitions_and_readers(
    image: &MetadataImage,
    transaction: &Transaction,
    is_visible: &impl Fn(ResourceKind, &str) -> bool,
) -> (Vec<TopicPartition>, Vec<String>) {
    let named = transaction.state.partitions().filter_map(|at| Some((*at, name_of(image, at)?)));
    let (ids, partitions): (Vec<_>, Vec<_>) =
        named.filter(|(_, of)| is_visible(ResourceKind::Topic, &of.topic)).unzip();
    let mut readers = readers(image, &ids);
    readers.retain(|group| is_visible(ResourceKind::Group, group));
    (partitions, readers)
}

/// Returns the non-empty groups and the queues that consume the topics of these partitions.
fn readers(image: &MetadataImage, places: &[TopicIdPartition]) -> Vec<String> {
    if places.is_empty() {
        // Fast path: there can be many transactional ids, and most have no open transaction.
        return Vec::new();
    }
    let topics: BTreeMap<TopicId, &String> =
        places.iter().filter_map(|at| Some((at.topic, &image.topic_by_id(at.topic)?.name))).collect();
    let groups = image.consumer_groups.all().iter().filter(|(_, group)| {
        group.members() > 0 && topics_of(image, group).keys().any(|topic| topics.contains_key(topic))
    });
    let reads = |queue: &&Arc<Queue>| topics.values().any(|topic| queue.settings.topics.covers(topic));
    let queues = image.queues.values().filter(reads).map(|queue| &queue.name);
    let all: BTreeSet<String> =
        groups.map(|(name, _)| name).chain(queues).map(|name| name.0.clone()).collect();
    all.into_iter().collect()
}

/// Resolves a partition's topic id to the topic name, even if the topic is deleted.
pub(super) fn name_of(image: &MetadataImage, at: &TopicIdPartition) -> Option<TopicPartition> {
    let topic = image.topic_by_id(at.topic)?.name.clone();
    Some(TopicPartition { topic, partition: at.partition })
}

#[cfg(test)]
mod tests {
    use engine::metadata::command::{Command, CommandReply};
    use engine::metadata::level;
    use engine::metadata::state::testing::{Cluster, create};
    use engine::transaction::{Outcome, TransactionCommand, TransactionReply};
    use wire::ids::PartitionIndex;

    use super::*;

    #[test]
    fn a_transaction_that_holds_up_readers_is_named_with_its_producer() {
        let mut cluster = Cluster::of(1);
        cluster.fine(Command::RaiseLevel { level: level::NEWEST });
        cluster.fine(Command::CreateTopic(create(1, "orders", 1, 1)));
        let at = TopicIdPartition {
            topic: cluster.state.image().topic("orders").unwrap().id,
            partition: PartitionIndex(0),
        };
        let mut apply = |command| {
            let reply = cluster.apply(Command::Transaction { id: "pay-7".to_owned(), command });
            let Ok(CommandReply::Transaction(reply)) = reply else { panic!("{reply:?}") };
            (reply, cluster.state.image().clone())
        };
        let begin = TransactionCommand::Begin { known: None, timeout_ms: 60_000, time_ms: 0, request: None };
        let (TransactionReply::Begun(by), _) = apply(begin) else {
            panic!("expected the producer to be initialized")
        };
        let join = TransactionCommand::Join { by, after: 0, partitions: vec![at], time_ms: 1_000 };
        let (_, open) = apply(join);
        let anonymized = "a transaction has been open for 31s and blocks consumers of its partitions";
        assert_eq!(stuck(&open, 32_000, &|_, _| false), [anonymized]);
        let stuck = |image: &MetadataImage, now_ms| stuck(image, now_ms, &|_, _| true);
        assert!(stuck(&open, 31_000).is_empty(), "half of the timeout has not elapsed yet");
        let told = stuck(&open, 32_000);
        assert!(told.len() == 1, "{told:?}");
        for part in ["\"pay-7\" (producer ", "been open for 31s", "orders/0"] {
            assert!(told[0].contains(part), "{told:?}");
        }
        let end = TransactionCommand::End {
            by,
            after: 0,
            outcome: Outcome::Commit,
            renews: false,
            time_ms: 33_000,
        };
        let (_, ending) = apply(end);
        assert!(stuck(&ending, 40_000).is_empty());
        assert!(stuck(&ending, 50_000)[0].contains("been ending for 17s"));
    }
}
