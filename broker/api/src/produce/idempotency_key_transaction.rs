//! Maps the idempotency key of an atomic request to a transactional id, under which the metadata keeps a checksum of the request.
//!
//! The metadata outlives topics, so the checksum includes their ids: a request to a recreated topic never counts as a duplicate.

use std::collections::BTreeMap;

use engine::metadata::feature_level;
use engine::metadata::image::MetadataImage;
use engine::transaction::{INTERNAL_ID_PREFIX, TransactionMetadata, TxnOutcome, TxnState};
use wire::collect_map::CollectMap;
use wire::ids::TopicId;

use crate::{CommitOffsetsRequest, Principal, ProduceItem, ProducePayload};

/// The transaction of an atomic request with an idempotency key.
pub(crate) struct IdempotencyKeyTransaction {
    /// The transactional id.
    pub(crate) id: String,
    /// Equal for all attempts of the same request.
    pub(crate) checksum: u32,
    /// True if a request, this one or another, is committed or in progress under the id.
    pub(crate) is_used: bool,
}

impl IdempotencyKeyTransaction {
    pub(crate) fn new(
        image: &MetadataImage,
        principal: &Principal,
        key: &str,
        items: &[ProduceItem],
        commit: Option<&CommitOffsetsRequest>,
    ) -> Self {
        let with_id = |id: String, checksum| {
            let is_used = image.transactions.get(&id).is_some_and(|txn| is_used(txn));
            Self { id, checksum, is_used }
        };
        let id = transactional_id(principal, key);
        let (txn, by_name) = (image.transactions.get(&id), request_checksum(items, commit, None));
        if image.feature_level < feature_level::KEY_CHECKSUMS
            || txn.is_some_and(|txn| txn.request_checksum == Some(by_name))
        {
            return with_id(id, by_name);
        }
        let topics = items.iter().filter_map(|item| image.topic(&item.topic));
        let created_ms: BTreeMap<TopicId, i64> =
            topics.map(|topic| (topic.id, topic.created_ms)).collect_map();
        let topic_ids = created_ms.keys().fold(0, |sum, id| crc32c::crc32c_append(sum, id.0.as_bytes()));
        let checksum = request_checksum(items, commit, Some(topic_ids));
        // The key is free again if all topics are newer than its last use. If only some are, the request is rejected, because it would
        // write to the others twice. A retry is recognised by its checksum alone, so clock skew cannot cause a duplicate.
        let is_reusable = txn.is_some_and(|txn| {
            is_used(txn)
                && txn.request_checksum != Some(checksum)
                && created_ms.values().min().is_some_and(|oldest_ms| *oldest_ms > txn.changed_ms)
        });
        // No key contains a space.
        let successor = format!("{id} {topic_ids:08x}");
        let has_successor = image.transactions.get(&successor).is_some();
        with_id(if is_reusable || has_successor { successor } else { id }, checksum)
    }

    /// True if an atomic request has used the key for these topics. Cheap if no atomic request has used it at all.
    pub(crate) fn is_key_used(
        image: &MetadataImage,
        principal: &Principal,
        key: &str,
        items: &[ProduceItem],
    ) -> bool {
        image.transactions.get(&transactional_id(principal, key)).is_some()
            && Self::new(image, principal, key, items, None).is_used
    }
}

pub(crate) fn transactional_id(principal: &Principal, key: &str) -> String {
    format!("{INTERNAL_ID_PREFIX}key/{}/{key}", principal.name())
}

fn is_used(transaction: &TransactionMetadata) -> bool {
    transaction.last_outcome == Some(TxnOutcome::Commit) || matches!(transaction.state, TxnState::Open { .. })
}

/// A checksum of what a request writes and commits, without the timestamps of its records. It is stored, so it must never change.
///
/// Without `topic_ids` it is the checksum used below [`feature_level::KEY_CHECKSUMS`]. With them, it does not depend on how a frontend split the
/// records into items.
fn request_checksum(
    items: &[ProduceItem],
    commit: Option<&CommitOffsetsRequest>,
    topic_ids: Option<u32>,
) -> u32 {
    let mut sum = topic_ids.unwrap_or(0);
    let mut add = |part: &[u8]| {
        sum = crc32c::crc32c_append(sum, &part.len().to_le_bytes());
        sum = crc32c::crc32c_append(sum, part);
    };
    let mut previous = None;
    for item in items {
        let target = Some((&item.topic, item.partition));
        if topic_ids.is_none() || previous != target {
            add(item.topic.as_bytes());
            add(&item.partition.map_or(u32::MAX, |partition| partition.0).to_le_bytes());
        }
        previous = target;
        let ProducePayload::Records(records) = &item.payload else { continue };
        for record in records {
            for part in [&record.key, &record.value] {
                add(&[u8::from(part.is_some())]);
                add(part.as_deref().unwrap_or_default());
            }
            for (name, value) in &record.headers {
                add(name.as_bytes());
                add(value);
            }
        }
    }
    commit.iter().for_each(|commit| add(commit.group.as_bytes()));
    for commit in commit.iter().flat_map(|commit| &commit.offsets) {
        add(commit.topic_partition.topic.as_bytes());
        add(&commit.topic_partition.partition.0.to_le_bytes());
        add(&commit.offset.0.to_le_bytes());
    }
    sum
}
