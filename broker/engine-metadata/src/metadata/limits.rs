//! The limits on replicated state that fills over time, and how much of each the metadata uses.
//!
//! The state machine enforces the limits that all builds know. `check_command` enforces the others before a
//! command is proposed, so replicas never disagree about them, and concurrent commands can exceed them slightly.

use wire::api_error::ApiError;
use wire::error_code::ErrorCode;

use super::command::{Command, SecurityEntryWrite, SerializedQueue};
use super::cron::CRONS_MAX;
use super::feature_level::CLUSTER_LIMITS;
use super::image::MetadataImage;
use super::mirror::{MIRROR_TOPICS_MAX, MIRRORS_MAX};
use super::remote_storage::RemoteStorageCommand;
use super::secret_text::SecretText;

use crate::queue::{QUEUES_MAX, QueueDefinition};
use crate::schema::REGISTRY_BYTES_MAX;
use crate::transaction::{ID_EXPIRY_MS, INTERNAL_ID_PREFIX, MAX_TRANSACTIONAL_IDS, TransactionCommand};

/// Maximum number of claims. Every broker keeps them in memory.
pub(crate) const CLAIMS_MAX: u32 = 200_000;
/// The share of a limit from which operators are warned.
const WARNING_PERCENT: usize = 80;
/// Evicting an entry that was used within this time can turn a retry into a duplicate.
pub const RETRY_WINDOW_MS: i64 = 15 * 60 * 1000;
/// Updates can exceed a limit in bytes by this share, so that a queue can be paused or a password changed.
const UPDATE_RESERVE_PERCENT: usize = 5;
/// An entry can always be updated to this size, even in a cluster that was above the limit before it applied.
const SMALL_ENTRY_BYTES: usize = 2 << 10;

/// A limit on one collection.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct StateLimit {
    /// The value of the metric's `limit` label.
    pub name: &'static str,
    /// The maximum.
    pub max: usize,
    /// What is counted, as a plural noun phrase.
    pub unit: &'static str,
    /// What an operator can do.
    pub remedy: &'static str,
}

/// Defines [`StateLimit`] constants, each from its name, maximum, unit and remedy.
#[macro_export]
macro_rules! state_limits {
    ($($constant:ident: $name:literal, $max:expr, $unit:literal,
       $remedy:literal;)*) => {
        $(#[doc = concat!("The limit on ", $unit, ".")]
        pub const $constant: StateLimit = StateLimit { name: $name, max: $max, unit: $unit, remedy: $remedy };)*
    };
}

state_limits! {
    // `cluster_usage` replaces the first three maximums with the cluster's settings.
    GROUPS: "consumer_groups", 0, "consumer groups",
        "delete unused groups or raise limits.consumer_groups, because at the limit new groups are rejected";
    GROUP_BYTES: "consumer_group_bytes", 0, "bytes of group members and committed offsets",
        "delete unused groups or offsets, or raise limits.consumer_group_bytes";
    TRANSACTIONAL_IDS: "transactional_ids", 0, "transactional IDs",
        "reuse IDs or raise limits.transactional_ids, because above it IDs are evicted before they expire";
    GROUP_CONFIGS: "group_configs", 20_000, "group IDs with settings", "delete the settings of unused groups";
    QUEUES: "queues", QUEUES_MAX, "queues", "delete unused queues and subscriptions";
    QUEUE_BYTES: "queue_bytes", 128 << 20, "bytes of queue settings", "delete unused queues and subscriptions";
    CRONS: "crons", CRONS_MAX, "cron schedules", "delete unused cron schedules";
    SECURITY_ENTRIES: "security_entries", 100_000, "users, ACLs, quotas and API tokens", "delete unused ones";
    SECURITY_BYTES: "security_bytes", 128 << 20, "bytes of users, ACLs, quotas and API tokens",
        "delete unused ones";
    OWNED_RESOURCES: "owned_resources", CLAIMS_MAX as usize, "resources with an owner",
        "prune or release unused resources";
    SCHEMA_BYTES: "schema_bytes", REGISTRY_BYTES_MAX, "bytes of schemas", "permanently delete unused schemas";
    MIRRORS: "mirrors", MIRRORS_MAX, "mirrors", "delete unused mirrors";
    MIRROR_TOPICS: "mirror_topics", MIRROR_TOPICS_MAX, "topics in one mirror", "use several mirrors";
    ATOMIC_BATCH_KEYS: "atomic_batch_keys", MAX_TRANSACTIONAL_IDS, "idempotency keys of atomic batches",
        "send fewer and larger batches, because a retry with an evicted key writes duplicates";
    TRANSACTIONS: "transactions", 50_000, "transactions in progress", "commit or abort transactions sooner";
    TRANSACTION_BYTES: "transaction_bytes", 128 << 20, "bytes of partitions and offsets in transactions",
        "commit or abort transactions sooner";
    BROKERS: "brokers", 100_000, "current and removed brokers", "replace brokers under their existing IDs";
    REMOTE_KEYS: "remote_keys", 10_000, "encryption keys for remote storage", "rotate the key less often";
    REMOTE_PURGES: "remote_purges", 1_000_000, "deleted topics that still have remote objects",
        "let the brokers delete objects in remote storage";
}

impl StateLimit {
    /// Returns the usage of a table that holds `used` units.
    pub fn usage(self, used: usize) -> LimitUsage {
        LimitUsage { limit: self, used, needs_attention: used * 100 >= self.max * WARNING_PERCENT }
    }

    /// Returns the usage of a table that evicts idle entries. Being full is normal for it, so only the entries that
    /// clients may still need count toward a warning.
    pub fn usage_with_eviction(self, used: usize, count_recent: impl FnOnce() -> usize) -> LimitUsage {
        let needs_attention = self.usage(used).needs_attention && self.usage(count_recent()).needs_attention;
        LimitUsage { limit: self, used, needs_attention }
    }

    /// Returns how much of an entry's change in size counts toward the limit.
    fn counted_growth(self, used: usize, before: Option<usize>, after: usize) -> usize {
        let has_reserve = used * 100 < self.max * (100 + UPDATE_RESERVE_PERCENT);
        match before {
            None => after,
            Some(_) if has_reserve || after <= SMALL_ENTRY_BYTES => 0,
            Some(before) => after.saturating_sub(before),
        }
    }

    /// Refuses growth beyond the limit. A collection that already exceeds it can still change and shrink.
    pub fn check(self, used: usize, added: usize) -> Result<(), ApiError> {
        if added == 0 || used + added <= self.max {
            return Ok(());
        }
        let message = format!("the request would exceed the limit of {} {}", self.max, self.unit);
        Err(ApiError::new(ErrorCode::InvalidRequest, message).hint(self.remedy))
    }
}

/// How much of a limit is in use.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct LimitUsage {
    /// The limit.
    pub limit: StateLimit,
    /// The current size, which can exceed the limit.
    pub used: usize,
    /// True if clients will soon be affected.
    pub needs_attention: bool,
}

/// Returns the usage of each cluster-wide limit at the cluster time `now_ms`.
pub fn cluster_usage(image: &MetadataImage, now_ms: i64) -> Vec<LimitUsage> {
    let transactions = &image.transactions;
    let id_usage = |limit: StateLimit, internal, window_ms: i64| {
        limit.usage_with_eviction(transactions.id_count(internal), || {
            transactions.count_changed_since(internal, now_ms - window_ms)
        })
    };
    let (groups, max_ids) =
        (&image.consumer_groups, transactions.configured_limit.unwrap_or(MAX_TRANSACTIONAL_IDS));
    let configured = |limit: StateLimit, max| {
        let is_final = image.feature_level >= CLUSTER_LIMITS;
        StateLimit {
            max,
            remedy: if is_final {
                limit.remedy
            } else {
                "finalize the upgrade, which makes this limit a setting"
            },
            ..limit
        }
    };
    vec![
        configured(GROUPS, groups.limits.groups).usage(groups.all().len()),
        configured(GROUP_BYTES, groups.limits.bytes).usage(groups.bytes()),
        GROUP_CONFIGS.usage(image.group_configs.len()),
        QUEUES.usage(image.queues.len()),
        QUEUE_BYTES.usage(image.queue_bytes),
        CRONS.usage(image.crons.len()),
        SECURITY_ENTRIES.usage(image.security_entries.len()),
        SECURITY_BYTES.usage(image.security_bytes),
        OWNED_RESOURCES.usage(image.claims.len()),
        SCHEMA_BYTES.usage(image.schemas.stored_bytes()),
        MIRRORS.usage(image.mirrors.all().count()),
        MIRROR_TOPICS.usage(image.mirrors.all().map(|mirror| mirror.topics.len()).max().unwrap_or(0)),
        id_usage(configured(TRANSACTIONAL_IDS, max_ids), false, ID_EXPIRY_MS),
        id_usage(ATOMIC_BATCH_KEYS, true, RETRY_WINDOW_MS),
        TRANSACTIONS.usage(transactions.in_progress_count()),
        TRANSACTION_BYTES.usage(transactions.in_progress_bytes()),
        BROKERS.usage(image.brokers.len() + image.removed_brokers.len()),
        REMOTE_KEYS.usage(image.remote_storage.keys.len()),
        REMOTE_PURGES.usage(image.remote_storage.purged_topics.len()),
    ]
}

/// Refuses a command that would exceed a limit that the state machine does not enforce.
pub(crate) fn check_command(image: &MetadataImage, command: &Command) -> Result<(), ApiError> {
    match command {
        Command::PutQueue(queue) => check_queue(image, queue),
        Command::PutGroupConfig(change) => {
            change.queue.iter().try_for_each(|queue| check_queue(image, queue))
        }
        Command::UpdateSecurity(changes) => {
            let growth = changes.iter().filter_map(|SecurityEntryWrite { key, text, .. }| {
                let before = image.security_entries.get(key).map(|text| security_entry_bytes(key, text));
                Some(SECURITY_BYTES.counted_growth(
                    image.security_bytes,
                    before,
                    security_entry_bytes(key, text.as_ref()?),
                ))
            });
            SECURITY_BYTES.check(image.security_bytes, growth.sum())
        }
        Command::Transaction {
            id,
            command:
                TransactionCommand::InitProducer { .. } | TransactionCommand::InitProducerWithOwner { .. },
        } => check_new_id(image, id),
        Command::Transaction { id, command } => {
            let transactions = &image.transactions;
            let opens = matches!(command, TransactionCommand::AddPartitions { .. })
                && transactions.get(id).is_none_or(|transaction| transaction.state.number().is_none());
            TRANSACTIONS
                .check(transactions.in_progress_count(), opens.into())
                .and_then(|()| {
                    TRANSACTION_BYTES.check(transactions.in_progress_bytes(), command.added_bytes())
                })
                // Clients retry, and succeed once other transactions have ended.
                .map_err(|error| {
                    ApiError::new(ErrorCode::Overloaded, error.message).hint(TRANSACTIONS.remedy)
                })
        }
        Command::RegisterBroker { broker, .. } if image.broker(broker.id).is_none() => {
            BROKERS.check(image.brokers.len() + image.removed_brokers.len(), 1)
        }
        Command::RemoteStorage(RemoteStorageCommand::AddKey { .. }) => {
            REMOTE_KEYS.check(image.remote_storage.keys.len(), 1)
        }
        Command::WithReplicaAssignment(_, command) => check_command(image, command),
        Command::CreateTopic(_) | Command::CreateTopicWithAttributes { .. } => {
            REMOTE_PURGES.check(image.remote_storage.purged_topics.len(), 1)
        }
        _ => Ok(()),
    }
}

/// Rejects a new transactional ID while eviction is far behind. The margin exceeds the number of IDs that transactions in
/// progress can protect from eviction, so the rejections always end.
fn check_new_id(image: &MetadataImage, id: &str) -> Result<(), ApiError> {
    let transactions = &image.transactions;
    let is_full = |limit| transactions.id_count(false) >= limit + limit / 8 + 2 * TRANSACTIONS.max;
    if transactions.configured_limit.is_some_and(is_full)
        && !id.starts_with(INTERNAL_ID_PREFIX)
        && transactions.get(id).is_none()
    {
        let message = "the cluster accepts new transactional IDs once it has evicted idle ones";
        return Err(ApiError::new(ErrorCode::Overloaded, message).hint(TRANSACTIONAL_IDS.remedy));
    }
    Ok(())
}

fn check_queue(image: &MetadataImage, queue: &SerializedQueue) -> Result<(), ApiError> {
    let before = image.queues.get(&queue.name).map(|queue| queue_bytes(queue));
    QUEUE_BYTES.check(
        image.queue_bytes,
        QUEUE_BYTES.counted_growth(image.queue_bytes, before, queue.settings.0.len()),
    )
}

pub(super) fn queue_bytes(queue: &QueueDefinition) -> usize {
    SerializedQueue::new(queue).map_or(0, |stored| stored.settings.0.len())
}

pub(super) fn security_entry_bytes(key: &str, text: &SecretText) -> usize {
    key.len() + text.0.len()
}
