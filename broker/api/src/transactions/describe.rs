//! Describes transactions to operators, and finds long-running transactions that block consumers.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use engine::metadata::image::MetadataImage;
use engine::queue::QueueDefinition;
use engine::security::ResourceKind;
use engine::transaction::{INTERNAL_ID_PREFIX, TransactionMetadata, TxnState};
use wire::api_error::ApiError;
use wire::collect_map::CollectMap;
use wire::ids::{TopicId, TopicIdPartition, TopicPartition};

use crate::groups::group_topics;
use crate::transactions::TransactionLayer;
use crate::{Operation, RequestContext};

/// Minimum time before a transaction is reported as stuck.
const STUCK_AFTER_MS: i64 = 10_000;
/// Maximum number of stuck transactions that are reported.
const MAX_REPORTED_TRANSACTIONS: usize = 5;
/// Maximum number of partitions, and of consumers, listed in one finding.
const MAX_LISTED_NAMES: usize = 3;

/// The state of one transactional id.
#[derive(Debug, Clone)]
pub struct TransactionDescription {
    /// The transactional id.
    pub id: String,
    /// The current producer and the state of its transaction.
    pub state: Arc<TransactionMetadata>,
    /// The partitions in the current transaction.
    pub partitions: Vec<TopicPartition>,
    /// The groups and queues that consume these partitions and are blocked until the transaction ends.
    pub blocked_groups: Vec<String>,
}

/// The transactional IDs that a request describes.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum TransactionSelection<'a> {
    /// Every ID.
    All,
    /// The IDs whose transaction is open or ending.
    InProgress,
    /// One ID.
    Id(&'a str),
}

impl TransactionLayer {
    /// Describes the selected transactional ids.
    ///
    /// # Errors
    /// Only the errors common to all requests.
    pub fn describe_transactions(
        &self,
        context: &RequestContext,
        selection: TransactionSelection<'_>,
    ) -> Result<Vec<TransactionDescription>, ApiError> {
        let name = if let TransactionSelection::Id(id) = selection { Some(id) } else { None };
        self.access.admit(context, Operation::DescribeTransactions, name.as_slice())?;
        let image = self.access.deps().metadata.image();
        let registry = &image.transactions;
        let mut selected: Vec<_> = match selection {
            TransactionSelection::All => registry.iter().collect(),
            TransactionSelection::InProgress => {
                registry.open().chain(registry.ending()).map(|(id, txn)| (id.as_str(), txn)).collect()
            }
            TransactionSelection::Id(id) => Vec::from_iter(registry.get(id).map(|txn| (id, txn))),
        };
        selected.retain(|(id, _)| name.is_some() || !id.starts_with(INTERNAL_ID_PREFIX));
        let is_visible = |kind: ResourceKind, name: &str| self.access.may_describe(context, kind, name);
        let visible = selected.into_iter().filter(|(id, _)| is_visible(ResourceKind::TransactionalId, id));
        let described = visible.map(|(id, txn)| {
            let (partitions, blocked_groups) = visible_partitions_and_readers(&image, txn, &is_visible);
            TransactionDescription { id: id.to_owned(), state: txn.clone(), partitions, blocked_groups }
        });
        Ok(described.collect())
    }
}

/// Returns a one-line health finding for each of the oldest stuck transactions: those that have been open for
/// more than half of their timeout, or that cannot finish ending. The findings name only the resources that
/// are visible to the caller.
pub(crate) fn stuck_transaction_findings(
    image: &MetadataImage,
    now_ms: i64,
    is_visible: &impl Fn(ResourceKind, &str) -> bool,
) -> Vec<String> {
    let open = image.transactions.open().filter_map(|(id, txn)| match txn.state {
        TxnState::Open { began_ms, .. } => {
            let threshold_ms = STUCK_AFTER_MS.max(i64::from(txn.timeout_ms) / 2);
            Some((id, txn, "been open", began_ms, threshold_ms))
        }
        _ => None,
    });
    let ending = image.transactions.ending();
    let ending = ending.map(|(id, txn)| (id, txn, "been ending", txn.changed_ms, STUCK_AFTER_MS));
    let is_stuck = |(_, txn, _, since_ms, threshold_ms): &(_, &Arc<TransactionMetadata>, _, i64, i64)| {
        now_ms - since_ms > *threshold_ms && txn.state.partitions().next().is_some()
    };
    let mut stuck: Vec<_> = open.chain(ending).filter(is_stuck).collect();
    stuck.sort_by_key(|(_, _, _, since_ms, _)| *since_ms);
    let findings = stuck.into_iter().take(MAX_REPORTED_TRANSACTIONS).map(|(id, txn, status, since_ms, _)| {
        let (partitions, blocked_groups) = visible_partitions_and_readers(image, txn, is_visible);
        let partitions: Vec<String> =
            partitions.iter().map(|tp| format!("{}/{}", tp.topic, tp.partition)).collect();
        let partitions =
            if partitions.is_empty() { "its partitions".to_owned() } else { format_name_list(&partitions) };
        let age = Duration::from_secs(u64::try_from((now_ms - since_ms) / 1_000).unwrap_or_default());
        let subject = match id.strip_prefix(INTERNAL_ID_PREFIX) {
            Some(_) => "an atomic produce request".to_owned(),
            None if !is_visible(ResourceKind::TransactionalId, id) => "a transaction".to_owned(),
            None => {
                format!("transaction {id:?} (producer {}, epoch {})", txn.producer.id.0, txn.producer.epoch)
            }
        };
        let blocked_groups = match blocked_groups {
            groups if groups.is_empty() => String::new(),
            groups => format!(", including {}", format_name_list(&groups)),
        };
        let age = humantime::format_duration(age);
        format!("{subject} has {status} for {age} and blocks consumers of {partitions}{blocked_groups}")
    });
    findings.collect()
}

fn format_name_list(names: &[String]) -> String {
    let listed = names.iter().take(MAX_LISTED_NAMES).cloned().collect::<Vec<_>>().join(", ");
    match names.len().saturating_sub(MAX_LISTED_NAMES) {
        0 => listed,
        more => format!("{listed} and {more} more"),
    }
}

/// The partitions of an unfinished transaction and the groups and queues that read them, as far as they are visible to the caller.
fn visible_partitions_and_readers(
    image: &MetadataImage,
    transaction: &TransactionMetadata,
    is_visible: &impl Fn(ResourceKind, &str) -> bool,
) -> (Vec<TopicPartition>, Vec<String>) {
    let resolved = transaction.state.partitions().filter_map(|partition_id| {
        Some((*partition_id, to_topic_partition_including_deleted(image, partition_id)?))
    });
    let (ids, partitions): (Vec<_>, Vec<_>) =
        resolved.filter(|(_, tp)| is_visible(ResourceKind::Topic, &tp.topic)).unzip();
    let mut readers = groups_consuming(image, &ids);
    readers.retain(|group| is_visible(ResourceKind::Group, group));
    (partitions, readers)
}

/// Returns the non-empty groups and the queues that consume the topics of these partitions.
fn groups_consuming(image: &MetadataImage, partitions: &[TopicIdPartition]) -> Vec<String> {
    if partitions.is_empty() {
        // Fast path: there can be many transactional ids, and most have no open transaction.
        return Vec::new();
    }
    let topics: BTreeMap<TopicId, &String> = partitions
        .iter()
        .filter_map(|partition_id| Some((partition_id.topic, &image.topic_by_id(partition_id.topic)?.name)))
        .collect_map();
    let groups = image
        .consumer_groups
        .with_members()
        .filter(|(_, group)| group_topics(image, group).keys().any(|topic| topics.contains_key(topic)));
    let reads_topic =
        |queue: &&Arc<QueueDefinition>| topics.values().any(|topic| queue.settings.topics.covers(topic));
    let queues = image.queues.values().filter(reads_topic).map(|queue| &queue.name);
    let all: BTreeSet<String> =
        groups.map(|(name, _)| name).chain(queues).map(|name| name.0.clone()).collect();
    all.into_iter().collect()
}

/// Resolves a partition's topic id to the topic name, even if the topic is deleted.
pub(super) fn to_topic_partition_including_deleted(
    image: &MetadataImage,
    partition_id: &TopicIdPartition,
) -> Option<TopicPartition> {
    let topic = image.topic_by_id(partition_id.topic)?.name.clone();
    Some(TopicPartition { topic, partition: partition_id.partition })
}

#[cfg(test)]
mod tests {
    use engine::metadata::command::{Command, CommandReply};
    use engine::metadata::feature_level;
    use engine::metadata::state::test_fixture::{MetadataFixture, new_topic};
    use engine::transaction::{TransactionCommand, TransactionReply, TxnOutcome};
    use wire::ids::PartitionIndex;

    use super::*;

    #[test]
    fn stuck_transaction_is_reported_with_its_producer() {
        let mut cluster = MetadataFixture::with_brokers(1);
        cluster.apply_ok(Command::RaiseLevel { level: feature_level::NEWEST });
        cluster.apply_ok(Command::CreateTopic(new_topic(1, "orders", 1, 1)));
        let partition_id = TopicIdPartition {
            topic: cluster.state.image().topic("orders").unwrap().id,
            partition: PartitionIndex(0),
        };
        let mut apply = |command| {
            let reply = cluster.apply(Command::Transaction { id: "pay-7".to_owned(), command });
            let Ok(CommandReply::Transaction(reply)) = reply else { panic!("{reply:?}") };
            (reply, cluster.state.image().clone())
        };
        let begin = TransactionCommand::InitProducer {
            previous: None,
            timeout_ms: 60_000,
            time_ms: 0,
            request_checksum: None,
        };
        let (TransactionReply::Initialized(producer), _) = apply(begin) else {
            panic!("expected the producer to be initialized")
        };
        let join = TransactionCommand::AddPartitions {
            producer,
            last_ended: 0,
            partitions: vec![partition_id],
            time_ms: 1_000,
        };
        let (_, open) = apply(join);
        let anonymized = "a transaction has been open for 31s and blocks consumers of its partitions";
        assert_eq!(stuck_transaction_findings(&open, 32_000, &|_, _| false), [anonymized]);
        let stuck = |image: &MetadataImage, now_ms| stuck_transaction_findings(image, now_ms, &|_, _| true);
        assert!(stuck(&open, 31_000).is_empty(), "half of the timeout has not elapsed yet");
        let findings = stuck(&open, 32_000);
        assert!(findings.len() == 1, "{findings:?}");
        for part in ["\"pay-7\" (producer ", "been open for 31s", "orders/0"] {
            assert!(findings[0].contains(part), "{findings:?}");
        }
        let end = TransactionCommand::End {
            producer,
            last_ended: 0,
            outcome: TxnOutcome::Commit,
            bump_epoch: false,
            time_ms: 33_000,
        };
        let (_, ending) = apply(end);
        assert!(stuck(&ending, 40_000).is_empty());
        assert!(stuck(&ending, 50_000)[0].contains("been ending for 17s"));
    }
}
